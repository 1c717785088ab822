//! The crash states of a disk with a volatile write cache, derived from a log.
//!
//! A state has every write before the last flush, and any subset of the later ones, applied in order. One write may be
//! torn at a multiple of the tear size. Each choice is listed at the first position where it is possible, and again
//! after each mark, which changes what the checker may require.

use std::ops::ControlFlow;
use std::sync::Arc;

use crate::block::disk::Disk;
use crate::block::log::{END, Entry, START};
use crashcheck_core::choices::{self, Bounds, Order, Tears};
use crashcheck_core::id::{Choice, MAX_FREE};

/// A crash point in a log.
#[derive(Clone, Debug)]
pub struct Place {
    /// How many entries are done.
    pub at: usize,
    /// How many marks of the workload are among them.
    pub marks: usize,
    /// The first entry after the last flush.
    since: usize,
    durable: Arc<Disk>,
    /// Whether the last entry is a write. If so, states without it belong to an earlier crash point.
    fresh: bool,
}

/// The crash points of a log.
#[derive(Debug)]
pub struct Timeline {
    entries: Vec<Entry>,
    /// The places between the marks [`START`] and [`END`], or all without them.
    pub places: Vec<Place>,
    /// The marks of the workload, in order.
    pub marks: Vec<String>,
    /// Writes are torn at multiples of this many bytes.
    tear: Option<usize>,
}

impl Timeline {
    /// Walks a log.
    #[must_use]
    pub fn new(base: &Disk, entries: Vec<Entry>, tear: Option<usize>) -> Self {
        let is = |text: &str| entries.iter().position(|e| matches!(e, Entry::Mark(mark) if mark == text));
        let (start, end) = (is(START).unwrap_or(0), is(END).unwrap_or(entries.len()));
        let mut durable = Arc::new(base.clone());
        let (mut since, mut places, mut marks) = (0, Vec::new(), Vec::new());
        for at in 0..=end {
            let last = at.checked_sub(1).map(|last| &entries[last]);
            match last {
                Some(Entry::Flush) => {
                    // Copy the image only if it changes.
                    for entry in entries[since..at].iter().filter(|entry| entry.changes()) {
                        apply(Arc::make_mut(&mut durable), entry);
                    }
                    since = at;
                }
                Some(Entry::Mark(text)) if at > start && text != START => marks.push(text.clone()),
                _ => {}
            }
            if at >= start {
                let fresh = at > start && last.is_some_and(Entry::changes);
                places.push(Place { at, marks: marks.len(), since, durable: Arc::clone(&durable), fresh });
            }
        }
        Self { entries, places, marks, tear }
    }

    /// The entries between the first crash point and the last.
    pub(crate) fn entries_between(&self) -> impl Iterator<Item = &Entry> {
        let of = |place: Option<&Place>| place.map_or(0, |place| place.at);
        self.entries[of(self.places.first())..of(self.places.last())].iter()
    }

    /// The unflushed writes and discards at a crash point.
    fn pending(&self, place: &Place) -> impl Iterator<Item = &Entry> {
        let since = self.entries[place.since..place.at].iter();
        since.filter(|entry| entry.changes())
    }

    /// The number of unflushed writes and discards at a crash point.
    #[must_use]
    pub fn in_doubt(&self, place: &Place) -> usize {
        self.pending(place).count()
    }

    /// The device's bytes in a state; `None` if there is no such state.
    #[must_use]
    pub fn disk(&self, place: &Place, choice: &Choice) -> Option<Disk> {
        let count = self.in_doubt(place);
        if choice.kept.last().max(choice.tear.map(|tear| tear.bit)).is_some_and(|bit| bit >= count) {
            return None;
        }
        let mut disk = Disk::clone(&place.durable);
        for (bit, entry) in self.pending(place).enumerate() {
            match (choice.tear.filter(|tear| tear.bit == bit), entry) {
                (Some(tear), Entry::Write { offset, data }) => {
                    let (first, second) = data.split_at_checked(tear.at)?;
                    if tear.new_first {
                        disk.write(*offset, first);
                    } else {
                        disk.write(offset + tear.at as u64, second);
                    }
                }
                (Some(_), _) => return None,
                (None, entry) if choice.kept.has(bit) => apply(&mut disk, entry),
                (None, _) => {}
            }
        }
        Some(disk)
    }

    /// The device's bytes at the log's end with nothing lost: after a clean unmount.
    #[must_use]
    pub fn whole(&self) -> Disk {
        let (since, mut disk) = match self.places.last() {
            Some(place) => (place.since, Disk::clone(&place.durable)),
            None => (0, Disk::default()),
        };
        self.entries[since..].iter().for_each(|entry| apply(&mut disk, entry));
        disk
    }

    /// Calls `visit` with every choice within the bounds that is new at this crash point.
    pub fn each(
        &self,
        place: &Place,
        bounds: &Bounds,
        visit: &mut dyn FnMut(&Choice) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let pending: Vec<&Entry> = self.pending(place).take(MAX_FREE).collect();
        let fresh = (place.fresh && pending.len() < MAX_FREE).then(|| pending.len() - 1);
        let order = Order::new(&vec![Vec::new(); pending.len()]);
        let places = pending.iter().map(|entry| match (entry, self.tear) {
            (Entry::Write { data, .. }, Some(unit)) => (unit..data.len()).step_by(unit).collect(),
            _ => Vec::new(),
        });
        choices::each(&order, bounds, fresh, &places.collect::<Vec<_>>(), visit)
    }

    /// Calls `visit` with every state within the bounds, in the order of the crash points.
    pub(crate) fn each_state<'t>(
        &'t self,
        bounds: &Bounds,
        mut visit: impl FnMut(&'t Place, &Choice, Disk) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        self.places.iter().try_for_each(|place| {
            self.each(place, bounds, &mut |choice| {
                visit(place, choice, self.disk(place, choice).expect("valid at this crash point"))
            })
        })
    }

    /// The bounds of each pass, starting with the states most likely to fail.
    #[must_use]
    pub fn passes(&self, most: &Bounds) -> Vec<Bounds> {
        let pass =
            |max_subset_units, omissions, tears| Bounds { max_subset_units, omissions, tears, ..*most };
        let mut passes = vec![pass(0, 0, Tears::None)];
        if most.omissions > 0 {
            passes.push(pass(0, 1, Tears::None));
        }
        passes.push(pass(most.max_subset_units, most.omissions.min(1), Tears::None));
        let tears = if self.tear.is_some() { Tears::One } else { Tears::None };
        if tears == Tears::One {
            passes.push(pass(0, 0, tears));
        }
        passes.push(Bounds { tears, ..*most });
        passes
    }
}

fn apply(disk: &mut Disk, entry: &Entry) {
    match entry {
        Entry::Write { offset, data } => disk.write(*offset, data),
        Entry::Discard { offset, len } => disk.zero(*offset, *len),
        Entry::Flush | Entry::Mark(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn write(block: u64, fill: u8, blocks: usize) -> Entry {
        Entry::Write { offset: block * 4096, data: vec![fill; blocks * 4096].into() }
    }

    fn states(entries: Vec<Entry>, tear: Option<usize>) -> BTreeSet<Vec<u8>> {
        let timeline = Timeline::new(&Disk::zeros(4 * 4096), entries, tear);
        let tears = if tear.is_some() { Tears::One } else { Tears::None };
        let bounds = Bounds { tears, ..Bounds::default() };
        let mut found = BTreeSet::new();
        let _ = timeline.each_state(&bounds, |_, _, disk| {
            let mut bytes = vec![0; 4];
            // The first byte of each block stands for it.
            disk.blocks().iter().for_each(|at| bytes[*at as usize / 4096] = disk.block(*at)[0]);
            found.insert(bytes);
            ControlFlow::Continue(())
        });
        found
    }

    /// With more unflushed writes than a choice can represent, the newest are always lost.
    #[test]
    fn any_number_of_writes_may_be_unflushed() {
        let log: Vec<Entry> = (0..700).map(|n| write(n % 4, u8::try_from(n % 250).unwrap(), 1)).collect();
        let timeline = Timeline::new(&Disk::zeros(4 * 4096), log, None);
        let place = timeline.places.last().unwrap();
        let mut states = 0;
        let _ = timeline.each(place, &Bounds { omissions: 1, ..Bounds::default() }, &mut |choice| {
            assert!(timeline.disk(place, choice).is_some());
            states += 1;
            if states < 50 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        assert!(states > 1);
    }

    #[test]
    fn any_subset_of_unflushed_writes_may_be_lost_but_no_flushed_write() {
        let log = vec![write(0, 1, 1), Entry::Flush, write(1, 2, 1), write(1, 3, 1), write(2, 4, 1)];
        let expected: &[&[u8]] = &[
            &[0, 0, 0, 0],
            &[1, 0, 0, 0],
            &[1, 2, 0, 0],
            &[1, 3, 0, 0],
            &[1, 0, 4, 0],
            &[1, 2, 4, 0],
            &[1, 3, 4, 0],
        ];
        assert_eq!(states(log, None), expected.iter().map(|s| s.to_vec()).collect());
    }

    #[test]
    fn a_long_write_is_torn_at_the_unit() {
        let expected: &[&[u8]] = &[&[0; 4], &[7, 7, 0, 0], &[7, 0, 0, 0], &[0, 7, 0, 0]];
        assert_eq!(states(vec![write(0, 7, 2)], Some(4096)), expected.iter().map(|s| s.to_vec()).collect());
    }

    #[test]
    fn acknowledgement_marks_are_counted_but_the_start_mark_is_not() {
        let mark = |text: &str| Entry::Mark(text.to_owned());
        let log = vec![
            write(0, 1, 1),
            mark(START),
            write(1, 1, 1),
            mark("durable-ack a"),
            mark(END),
            write(2, 1, 1),
        ];
        let timeline = Timeline::new(&Disk::zeros(4 * 4096), log, None);
        assert_eq!(timeline.marks, ["durable-ack a"]);
        let marks: Vec<(usize, usize)> = timeline.places.iter().map(|p| (p.at, p.marks)).collect();
        assert_eq!(marks, [(1, 0), (2, 0), (3, 0), (4, 1)]);
    }
}
