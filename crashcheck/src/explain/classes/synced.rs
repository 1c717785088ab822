//! A recording with syncs inserted, for testing a proposed fix.
//!
//! A sync adds no micro-operation, so every state of the new trace is also a state of the original, with the same
//! numbers for what it loses. Only the crash points differ, and the workers can check it without the new trace.

use std::collections::{BTreeMap, BTreeSet};

use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace};
use crashcheck_core::micro::Effect;
use crashcheck_core::trace::{Op, Step};

pub(super) struct Synced {
    pub(super) micro: MicroTrace,
    /// For each original crash point, its position here, before any sync that is inserted there.
    cuts: Vec<usize>,
}

impl Synced {
    /// The first `end` steps, with a sync of what each step in `after` changes right behind it.
    pub(super) fn new(original: &MicroTrace, after: &BTreeSet<usize>, end: usize) -> Self {
        let mut micro = original.clone();
        let (mut steps, mut sites, mut starts, mut cuts) = (Vec::new(), Vec::new(), Vec::new(), vec![0]);
        let (mut synced, mut places) = (BTreeMap::new(), Vec::new());
        for (at, step) in original.steps[..end].iter().enumerate() {
            let ops = original.split.starts[at]..original.split.starts[at + 1];
            places.push(steps.len());
            micro.split.ops[ops.clone()].iter_mut().for_each(|op| op.step = steps.len());
            synced.extend(original.split.synced.get(&at).map(|dir| (steps.len(), *dir)));
            steps.push(Step { since: step.since.map(|since| places[since.min(at)]), ..step.clone() });
            sites.push(original.sites.get(at).copied().unwrap_or(0));
            starts.push(ops.start);
            cuts.push(steps.len());
            if !after.contains(&at) {
                continue;
            }
            let mut syncs = Vec::new();
            if let Op::Write { ino, .. } | Op::SetLen { ino, .. } | Op::Zero { ino, .. } = step.op {
                syncs.push((Op::SyncAll { ino }, None));
            } else if let Some(Effect::Names(names)) =
                original.split.ops[ops.clone()].last().map(|op| &op.effect)
            {
                // The split trace identifies a synced directory by number, so it needs no path.
                let sync = |dir| (Op::SyncDir { path: String::new() }, Some(dir));
                syncs.extend(names.iter().map(|(name, _)| sync(name.dir)));
                syncs.dedup();
            }
            for (sync, dir) in syncs {
                synced.extend(dir.map(|dir| (steps.len(), dir)));
                steps.push(sync.into());
                sites.push(0);
                starts.push(ops.end);
            }
        }
        starts.push(original.split.starts[end]);
        (micro.steps, micro.sites, micro.split.starts, micro.split.synced) = (steps, sites, starts, synced);
        Self { micro, cuts }
    }

    /// The position here of an original crash point.
    pub(super) fn cut(&self, original: usize) -> usize {
        self.cuts[original]
    }

    /// The original crash point with the same contents as one here.
    pub(super) fn original(&self, cut: usize) -> usize {
        self.cuts.partition_point(|own| *own <= cut) - 1
    }

    /// An original state, without the losses that the inserted syncs rule out.
    pub(super) fn remainder(&self, state: &Loss) -> Loss {
        let free = CrashPoint::at(&self.micro, self.cut(state.cut)).free();
        let lost: Vec<u32> = state.lost.iter().copied().filter(|op| free.binary_search(op).is_ok()).collect();
        Loss { cut: state.cut, torn: state.torn.filter(|torn| lost.contains(&torn.op)), lost }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crashcheck_core::profile::{Profile, Unit};
    use crashcheck_core::trace::{Ino, Trace};

    #[test]
    fn inserted_syncs_act_like_recorded_ones() {
        let dir = |path: &str| Op::SyncDir { path: path.to_owned() };
        let program = [
            (Op::CreateDir { path: "d".to_owned() }, vec![dir("")]),
            (Op::Create { path: "d/a".to_owned(), ino: Ino(0) }, vec![dir("d")]),
            (Op::Write { ino: Ino(0), offset: 0, data: [1; 700].into() }, vec![Op::SyncAll { ino: Ino(0) }]),
            (Op::Rename { from: "d/a".to_owned(), to: "b".to_owned() }, vec![dir("d"), dir("")]),
            (dir("d"), vec![]),
            (Op::Mark(0), vec![]),
        ];
        for (profile, chosen) in Profile::ALL.into_iter().flat_map(|one| (0..16).map(move |bits| (one, bits)))
        {
            let split = |after: &BTreeSet<usize>| {
                let ops = program.iter().enumerate().flat_map(|(at, (op, syncs))| {
                    std::iter::once(op).chain(syncs.iter().filter(move |_| after.contains(&at)))
                });
                let steps = ops.cloned().map(Step::from).collect();
                MicroTrace::new(&Trace { steps, ..Trace::default() }, profile, Unit::Sector)
            };
            let after = (0..4).filter(|at| chosen >> at & 1 == 1).collect();
            let (synced, recorded) = (Synced::new(&split(&BTreeSet::new()), &after, 6), split(&after));
            for cut in 0..=recorded.steps.len() {
                let free = |micro| CrashPoint::at(micro, cut).free();
                assert_eq!(free(&synced.micro), free(&recorded), "{profile:?}, {after:?}, {cut}");
            }
            assert!((0..=6).all(|cut| synced.original(synced.cut(cut)) == cut));
        }
    }
}
