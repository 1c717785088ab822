//! Saved positions in the replay of a trace, so that reaching a crash point costs a short replay and not a whole one.
//!
//! A position is saved once the work since the previous one exceeds the cost of copying it. When the saved positions take
//! too much memory, every second one is dropped and the distance between them doubles.

use std::collections::BTreeMap;

use crashcheck_core::doubt::Doubt;

/// The limit on the total [`size`] of the saved positions: about 25 MB.
const MOST: usize = 1 << 19;

#[derive(Debug)]
pub(super) struct Checkpoints<'a> {
    saved: BTreeMap<usize, Doubt<'a>>,
    /// The total size of the saved positions.
    size: usize,
    /// The micro-operations applied or scanned since the last position, and how many justify another.
    work: usize,
    distance: usize,
}

/// Roughly how many words of 48 bytes a copy takes. File data is shared, but the index of a large file may not be.
fn size(doubt: &Doubt<'_>) -> usize {
    1024 + doubt.pending.len() + doubt.base.names.len() + 16 * doubt.base.bodies.len()
}

impl<'a> Checkpoints<'a> {
    pub(super) fn new() -> Self {
        Self { saved: BTreeMap::new(), size: 0, work: 0, distance: 0 }
    }

    /// The last saved position at or before a crash point.
    pub(super) fn before(&self, cut: usize) -> Option<(usize, &Doubt<'a>)> {
        self.saved.range(..=cut).next_back().map(|(at, doubt)| (*at, doubt))
    }

    /// Counts the work of the step that led to a crash point, and saves that position if it is due.
    pub(super) fn passed(&mut self, cut: usize, doubt: &Doubt<'a>, work: usize) {
        if self.saved.last_key_value().is_some_and(|(last, _)| *last >= cut) {
            self.work = 0;
            return;
        }
        self.work += work;
        if self.work < self.distance.max(size(doubt)) {
            return;
        }
        self.saved.insert(cut, doubt.clone());
        (self.work, self.size) = (0, self.size + size(doubt));
        if self.size > MOST {
            let mut keeps = false;
            self.saved.retain(|_, _| {
                keeps = !keeps;
                keeps
            });
            (self.size, self.distance) = (self.size / 2, self.distance.max(size(doubt)) * 2);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::trace::crash_states::{CrashPoint, MicroTrace};
    use crashcheck_core::profile::{Profile, Unit};
    use crashcheck_core::trace::{Ino, Op, Step, Trace};

    #[test]
    fn a_cursor_that_jumps_gives_the_states_of_a_fresh_one() {
        let rng = &mut fastrand::Rng::with_seed(1);
        let mut ops = Vec::new();
        for file in 0..150 {
            let data = vec![rng.u8(1..); 20_000].into();
            ops.push(Op::Create { path: format!("f{file}"), ino: Ino(file) });
            ops.push(Op::Write { ino: Ino(rng.u32(..=file)), offset: rng.u64(..9000), data });
            ops.push(Op::SyncAll { ino: Ino(rng.u32(..=file)) });
            ops.extend((file % 40 == 0).then(|| Op::SyncDir { path: String::new() }));
        }
        let trace = Trace { steps: ops.into_iter().map(Step::from).collect(), ..Trace::default() };
        let micro = MicroTrace::new(&trace, Profile::PosixStrict, Unit::Sector);
        let mut point = CrashPoint::new(&micro);
        for cut in (0..25).map(|_| rng.usize(..=trace.steps.len())).collect::<Vec<_>>() {
            point.go(cut);
            let mut fresh = CrashPoint::at(&micro, cut);
            assert_eq!(point.free(), fresh.free(), "at {cut}");
            let loss = fresh.losing(fresh.free().into_iter().filter(|_| rng.u8(..50) == 0)).unwrap();
            assert_eq!(point.state(&loss).hash(), fresh.state(&loss).hash(), "{loss}");
        }
    }
}
