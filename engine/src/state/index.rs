//! The in-memory index from a group and entry index to the entry's location. Does no I/O.
//!
//! Each group has ascending, non-overlapping runs of consecutive entries. Writing an entry drops any entries
//! at or above its index. A run in a sealed segment takes constant memory, because its offsets stay in the
//! on-disk entry table. Only the active segment needs memory for each entry.

use std::collections::{BTreeMap, BTreeSet};

use seawall_format::control::Groups;
use seawall_format::record::Name;
use seawall_format::segment::{EntryRef, Run, Trailer};
use seawall_format::types::{GroupId, Index as EntryIndex, SegmentId};
use smallvec::SmallVec;

use crate::state::group_map::ByGroup;
use crate::types::report::Lost;

mod leaders;
mod live;

use live::LiveEntries;

/// A run in a sealed segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SealedRun {
    pub segment: SegmentId,
    pub run: Run,
}

impl SealedRun {
    /// The same run with another count, for live-entry accounting.
    fn part(&self, count: u32) -> Self {
        Self { run: Run { count, ..self.run }, ..*self }
    }
}

fn entries(runs: &[Run]) -> u64 {
    runs.iter().map(|run| u64::from(run.count)).sum()
}

#[derive(Clone, Debug, Default)]
struct GroupIndex {
    sealed: Vec<SealedRun>,
    /// The first index of each sealed run that does not continue the previous one under the same leader.
    leader_changes: Vec<EntryIndex>,
    /// Runs in the active segment, which index into `places`. Stored inline, because most groups have one.
    active: SmallVec<Run, 1>,
    places: Vec<EntryRef>,
    /// The active segment at the group's last compaction since the open.
    compacted_in: SegmentId,
    /// The sealed entries below this index are unconfirmed, so no log manifest may name them.
    named_from: EntryIndex,
}

impl GroupIndex {
    #[inline]
    fn first(&self) -> Option<&Name> {
        self.sealed.first().map(|s| &s.run.name).or(self.active.first().map(|run| &run.name))
    }

    #[inline]
    fn last(&self) -> Option<EntryIndex> {
        self.active.last().map(Run::last).or(self.sealed.last().map(|sealed| sealed.run.last()))
    }

    /// Asserts the invariants.
    #[inline]
    fn check(&self) {
        let end = self.active.last().map_or(0, |run| run.start + run.count);
        assert_eq!(end as usize, self.places.len(), "the last run ends at the last location");
        let Some(first) = self.active.first() else { return };
        assert_eq!(first.start, 0, "the first run starts at the first location");
        let sealed = self.sealed.last().map(|sealed| sealed.run.last());
        assert!(sealed < Some(first.name.id.index), "active entries come after sealed entries");
    }

    /// Drops the entries that a new one replaces: those at or above its index, and those of other
    /// incarnations.
    #[inline(never)]
    fn make_way(&mut self, name: &Name, mut dropped: impl FnMut(&SealedRun)) {
        self.truncate(name.id.index, &mut dropped);
        if self.first().is_some_and(|first| first.incarnation != name.incarnation) {
            self.active.clear();
            self.places.clear();
            self.leader_changes.clear();
            self.sealed.drain(..).for_each(|run| dropped(&run));
        }
    }

    /// Appends a run of a sealed segment.
    fn take(&mut self, segment: SegmentId, run: Run) {
        let incarnation = self.first().map_or(run.name.incarnation, |first| first.incarnation);
        assert_eq!(run.name.incarnation, incarnation, "entries of other incarnations were dropped");
        assert!(self.sealed.last().is_none_or(|last| last.run.last() < run.name.id.index), "runs ascend");
        let continues = |last: &SealedRun| {
            last.run.name.has_leader_of(&run.name) && last.run.last().next() == run.name.id.index
        };
        if !self.sealed.last().is_none_or(continues) {
            self.leader_changes.push(run.name.id.index);
        }
        self.sealed.push(SealedRun { segment, run });
        self.check();
    }

    #[inline]
    fn truncate(&mut self, from: EntryIndex, mut dropped: impl FnMut(&SealedRun)) {
        while let Some(last) = self.active.last_mut().filter(|run| run.last() >= from) {
            let kept = last.below(from);
            last.count = kept;
            self.places.truncate((last.start + kept) as usize);
            if kept > 0 {
                break;
            }
            self.active.pop();
        }
        while let Some(last) = self.sealed.last_mut().filter(|sealed| sealed.run.last() >= from) {
            let kept = last.run.below(from);
            dropped(&last.part(last.run.count - kept));
            if kept > 0 {
                last.run.count = kept;
                break;
            }
            self.sealed.pop();
        }
        self.leader_changes.truncate(self.leader_changes.partition_point(|index| *index < from));
        assert!(self.last().is_none_or(|last| last < from), "nothing is left at the index or above");
        self.check();
    }

    fn compact(&mut self, upto: EntryIndex, mut dropped: impl FnMut(&SealedRun)) {
        self.active.drain(..self.active.partition_point(|run| run.last() <= upto));
        if let Some(first) = self.active.first_mut() {
            first.skip_to(upto.next());
        }
        let gone = self.active.first().map_or(self.places.len(), |first| first.start as usize);
        self.places.drain(..gone);
        self.active.iter_mut().for_each(|run| run.start -= count(gone));
        let gone = self.sealed.partition_point(|sealed| sealed.run.last() <= upto);
        self.sealed.drain(..gone).for_each(|run| dropped(&run));
        if let Some(first) = self.sealed.first_mut() {
            dropped(&first.part(first.run.below(upto.next())));
            first.run.skip_to(upto.next());
        }
        self.leader_changes.drain(..self.leader_changes.partition_point(|index| *index <= upto));
        assert!(self.first().is_none_or(|first| first.id.index > upto), "nothing is left up to the index");
        self.check();
    }

    /// Adds entries of the active segment, replacing any at or above their index. Returns whether they start
    /// a new run.
    #[inline]
    fn push(
        &mut self,
        name: &Name,
        places: impl IntoIterator<Item = EntryRef>,
        dropped: impl FnMut(&SealedRun),
    ) -> bool {
        let (last, goes_on) = match self.active.last_mut() {
            Some(last) if last.name.goes_on_with(last.count, name) => (last, true),
            _ => {
                self.make_way(name, dropped);
                self.active.push(Run { name: *name, count: 0, start: count(self.places.len()), step: 0 });
                (self.active.last_mut().expect("just pushed"), false)
            }
        };
        let before = self.places.len();
        assert!((last.start + last.count) as usize == before, "the last run ends at the last location");
        self.places.extend(places);
        assert!(self.places.len() > before, "a run has an entry");
        last.count = count(self.places.len()) - last.start;
        !goes_on
    }
}

#[inline]
fn count(n: usize) -> u32 {
    u32::try_from(n).expect("fits a segment")
}

/// Where an entry is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    /// In the active segment.
    Active(Name, EntryRef),
    /// In a sealed segment, at this row of its entry table.
    Sealed(Name, SegmentId, u32),
}

impl Location {
    /// Goes to the next entry of a sealed run.
    #[inline]
    pub(crate) fn step(&mut self) {
        if let Location::Sealed(name, _, n) = self {
            (name.id.index, *n) = (name.id.index.next(), *n + 1);
        }
    }

    /// The entry's name.
    #[must_use]
    pub(crate) fn name(&self) -> &Name {
        match self {
            Location::Active(name, _) | Location::Sealed(name, ..) => name,
        }
    }
}

/// Where each live entry of every group is.
#[derive(Clone, Debug, Default)]
pub(crate) struct Index {
    groups: ByGroup<GroupIndex>,
    /// Live entries in each sealed segment.
    live: LiveEntries,
    /// The number of runs started in the active segment, including dropped ones.
    pub(crate) begun: usize,
}

impl Index {
    /// Sealed segments that lost their last live run since the last call.
    pub(crate) fn take_emptied(&mut self) -> BTreeSet<SegmentId> {
        std::mem::take(&mut self.live.emptied)
    }

    /// Whether [`Index::take_emptied`] would return any.
    #[must_use]
    pub(crate) fn has_emptied(&self) -> bool {
        !self.live.emptied.is_empty()
    }

    /// How many sealed segments hold a live entry of a group.
    #[must_use]
    pub(crate) fn sealed_segments(&self, group: GroupId) -> usize {
        self.groups.get(group).map_or(0, |of| of.sealed.chunk_by(|a, b| a.segment == b.segment).count())
    }

    /// The oldest sealed segment that holds a live entry of a group.
    #[must_use]
    pub(crate) fn oldest_segment(&self, group: GroupId) -> Option<SegmentId> {
        Some(self.groups.get(group)?.sealed.first()?.segment)
    }

    /// The live runs of a segment. Visits every group.
    pub(crate) fn runs_in(&self, segment: SegmentId, is_active: bool) -> Vec<Run> {
        let mut runs = Vec::new();
        for (_, g) in self.groups.ascending() {
            let sealed = &g.sealed[g.sealed.partition_point(|s| s.segment < segment)..];
            runs.extend(sealed.iter().take_while(|s| s.segment == segment).map(|s| s.run));
            runs.extend(g.active.iter().filter(|_| is_active));
        }
        runs
    }

    /// A group's runs in sealed segments, in ascending order.
    pub(crate) fn sealed_runs(&self, group: GroupId) -> &[SealedRun] {
        self.groups.get(group).map_or(&[], |of| &of.sealed)
    }

    /// Appends a run to its group, from any sealed segment. Afterwards the index is good only for lookups.
    pub(crate) fn extend(&mut self, SealedRun { segment, run }: SealedRun) {
        self.groups.get_or_default(run.name.group).take(segment, run);
    }

    /// Whether a sealed segment holds a live entry.
    #[must_use]
    pub(crate) fn is_live(&self, segment: SegmentId) -> bool {
        self.live.of(segment).is_some()
    }

    /// How many live entries a sealed segment holds, if any.
    #[must_use]
    pub(crate) fn live_entries(&self, segment: SegmentId) -> Option<u64> {
        self.live.of(segment)
    }

    /// Estimates the bytes that compacting every sealed segment would free, in constant time.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.live.bytes()
    }

    /// Includes a sealed segment in [`Index::live_bytes`].
    pub(crate) fn note_size(&mut self, trailer: &Trailer) {
        self.live.set_entry_bytes(trailer.segment, (trailer.cut / trailer.entries.max(1)).into());
    }

    /// The live part of a run from a sealed segment's run table.
    #[must_use]
    pub(crate) fn live_part(&self, segment: SegmentId, run: &Run) -> Option<Run> {
        let sealed = &self.groups.get(run.name.group)?.sealed;
        let found = sealed.get(sealed.partition_point(|s| s.run.last() < run.name.id.index))?;
        (found.segment == segment && (run.start..run.start + run.count).contains(&found.run.start))
            .then_some(found.run)
    }

    /// Records a rewrite: the live entries of the adjacent `sources` are now in the last of them, in these
    /// sorted runs.
    pub(crate) fn merged(&mut self, sources: &[SegmentId], runs: &[Run]) {
        let (first, segment) = (sources[0], sources[sources.len() - 1]);
        let before: u64 = sources.iter().map(|id| self.live.remove(*id)).sum();
        let mut after = 0;
        for runs in runs.chunk_by(|a, b| a.name.group == b.name.group) {
            let Some(GroupIndex { sealed, .. }) = self.groups.get_mut(runs[0].name.group) else { continue };
            let old = sealed.partition_point(|s| s.segment < first)
                ..sealed.partition_point(|s| s.segment <= segment);
            if old.is_empty() {
                continue;
            }
            // Entries are only ever dropped at either end.
            let (from, to) = (sealed[old.start].run.name.id.index, sealed[old.end - 1].run.last());
            let live = runs.iter().filter(|run| run.last() >= from && run.name.id.index <= to).map(|run| {
                let mut run = Run { count: run.below(to.next()), ..*run };
                run.skip_to(from);
                after += u64::from(run.count);
                SealedRun { segment, run }
            });
            sealed.splice(old, live);
        }
        assert_eq!(after, before, "a segment rewrite moves each live entry");
        self.live.insert(segment, after);
    }

    /// Adds consecutive entries of the active segment. `name` is that of the first.
    #[inline]
    pub(crate) fn push(&mut self, name: &Name, places: impl IntoIterator<Item = EntryRef>) {
        let Self { groups, live, begun } = self;
        let group = groups.get_or_default(name.group);
        *begun += usize::from(group.push(name, places, |run| live.drop_run(run)));
    }

    /// Adds a sealed segment's runs. Segments must be added in ascending order.
    pub(crate) fn add_sealed(&mut self, segment: SegmentId, runs: &[Run]) {
        let Self { groups, live, .. } = self;
        assert!(live.newest() < Some(segment), "segments are added in id order");
        // Counted before any of them can be dropped.
        if !runs.is_empty() {
            live.insert(segment, entries(runs));
        }
        for run in runs {
            let group = groups.get_or_default(run.name.group);
            group.make_way(&run.name, |run| live.drop_run(run));
            group.take(segment, *run);
        }
    }

    pub(crate) fn truncate(&mut self, group: GroupId, from: EntryIndex) {
        let Self { groups, live, .. } = self;
        if let Some(g) = groups.get_mut(group) {
            g.truncate(from, |run| live.drop_run(run));
        }
    }

    pub(crate) fn compact(&mut self, group: GroupId, upto: EntryIndex) {
        let Self { groups, live, .. } = self;
        if let Some(g) = groups.get_mut(group) {
            g.compact(upto, |run| live.drop_run(run));
        }
    }

    /// Records that a group compacted while `active` was the active segment.
    pub(crate) fn note_compaction(&mut self, group: GroupId, active: SegmentId) {
        if let Some(g) = self.groups.get_mut(group) {
            g.compacted_in = active;
        }
    }

    /// Whether the group has compacted since `segment` was sealed.
    #[must_use]
    pub(crate) fn has_compacted_after(&self, group: GroupId, segment: SegmentId) -> bool {
        self.groups.get(group).is_some_and(|g| g.compacted_in > segment)
    }

    pub(crate) fn clear(&mut self, group: GroupId) {
        if let Some(g) = self.groups.remove(group) {
            for run in &g.sealed {
                self.live.drop_run(run);
            }
        }
    }

    /// The entry table and run table for the active segment's footer.
    #[must_use]
    pub(crate) fn tables(&self) -> (Vec<EntryRef>, Vec<Run>) {
        let written = self.groups.iter().filter(|(_, g)| !g.active.is_empty());
        let mut written: Vec<_> = written.collect();
        written.sort_unstable_by_key(|(group, _)| **group);
        let mut entries = Vec::with_capacity(written.iter().map(|(_, g)| g.places.len()).sum());
        let mut runs = Vec::new();
        for (_, g) in written {
            let (before, first) = (count(entries.len()), runs.len());
            runs.extend(g.active.iter().map(|run| Run { start: before + run.start, ..*run }));
            if let Some(earlier) =
                g.sealed.last().filter(|earlier| earlier.run.last().next() == g.active[0].name.id.index)
            {
                runs[first].set_term_before(earlier.run.name.id.term);
            }
            entries.extend_from_slice(&g.places);
        }
        assert_eq!(entries.is_empty(), runs.is_empty(), "each entry location belongs to a run");
        (entries, runs)
    }

    /// Turns the active segment's entries into sealed runs. `runs` comes from [`Index::tables`].
    pub(crate) fn seal(&mut self, segment: SegmentId, runs: &[Run]) {
        self.begun = 0;
        for run in runs {
            let g = self.groups.get_or_default(run.name.group);
            g.active.clear();
            g.places.clear();
            g.take(segment, *run);
        }
        self.live.insert(segment, entries(runs));
    }

    /// Where an entry is.
    #[must_use]
    pub(crate) fn locate(&self, group: GroupId, index: EntryIndex) -> Option<Location> {
        let g = self.groups.get(group)?;
        if g.active.first().is_some_and(|first| first.name.id.index <= index) {
            let run = g.active[g.active.partition_point(|run| run.name.id.index <= index) - 1];
            let n = run.number(index)?;
            return Some(Location::Active(run.name.at(n), g.places[(run.start + n) as usize]));
        }
        let after = g.sealed.partition_point(|s| s.run.name.id.index <= index);
        let SealedRun { segment, run } = g.sealed.get(after.checked_sub(1)?)?;
        let n = run.number(index)?;
        Some(Location::Sealed(run.name.at(n), *segment, run.start + n))
    }

    /// The last entry of the sealed run that holds an index.
    #[must_use]
    pub(crate) fn end_of_run(&self, group: GroupId, index: EntryIndex) -> Option<EntryIndex> {
        let sealed = &self.groups.get(group)?.sealed;
        let found = sealed.get(sealed.partition_point(|s| s.run.last() < index))?;
        found.run.number(index).map(|_| found.run.last())
    }

    /// Drops the entries that are not live in `groups`.
    pub(crate) fn settle(&mut self, groups: &Groups) {
        let ids = self.groups.iter().map(|(id, _)| *id);
        let gone: Vec<GroupId> = ids.filter(|id| !groups.contains_key(id)).collect();
        gone.into_iter().for_each(|id| self.clear(id));
        for (id, group) in groups {
            if self.incarnation(*id).is_some_and(|i| i != group.incarnation.0) {
                self.clear(*id);
            }
            self.truncate(*id, group.last.index.next());
            self.compact(*id, group.purged.index);
        }
    }

    /// Lists the entries that `groups` should have but the index lacks. `above` gives, for each group and
    /// incarnation, the first index that is stored elsewhere and so is not checked.
    #[must_use]
    pub(crate) fn holes(&self, groups: &Groups, above: &BTreeMap<(GroupId, u64), EntryIndex>) -> Vec<Lost> {
        let mut lost = Vec::new();
        for (id, group) in groups {
            let incarnation = group.incarnation.0;
            let above = above
                .get(&(*id, incarnation))
                .map_or(group.last.index, |a| EntryIndex(a.0.saturating_sub(1)));
            let end = group.last.index.min(above);
            let mut next = group.first();
            let mut hole = |from: EntryIndex, to: EntryIndex| {
                if from <= to {
                    lost.push(Lost::Entries { group: *id, from, to, term: None });
                }
            };
            if self.incarnation(*id) == Some(incarnation) {
                for (first, last) in self.spans(*id).into_iter().filter(|(_, last)| *last >= group.first()) {
                    hole(next, EntryIndex(first.0.saturating_sub(1)).min(end));
                    next = next.max(last.next());
                }
            }
            hole(next, end);
        }
        lost
    }

    fn incarnation(&self, group: GroupId) -> Option<u64> {
        Some(self.groups.get(group)?.first()?.incarnation.0)
    }

    fn spans(&self, group: GroupId) -> Vec<(EntryIndex, EntryIndex)> {
        let Some(g) = self.groups.get(group) else { return Vec::new() };
        let sealed = g.sealed.iter().map(|s| (s.run.name.id.index, s.run.last()));
        sealed.chain(g.active.iter().map(|run| (run.name.id.index, run.last()))).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use seawall_format::record::Kind;
    use seawall_format::types::{Incarnation, LeaderTag, LogId};

    fn name(index: u64, term: u64) -> Name {
        Name {
            kind: Kind::Command,
            group: GroupId(1),
            incarnation: Incarnation(1),
            id: LogId::new(index, term),
            leader: LeaderTag::NONE,
        }
    }

    fn seal(index: &mut Index, segment: SegmentId) -> Vec<EntryRef> {
        let (entries, runs) = index.tables();
        index.seal(segment, &runs);
        entries
    }

    fn filled(range: std::ops::RangeInclusive<u64>, segment: u64) -> Index {
        let mut index = Index::default();
        for i in range {
            index.push(&name(i, 1), [EntryRef { offset: u32::try_from(i).unwrap(), len: 0, crc: 0 }]);
        }
        seal(&mut index, SegmentId(segment));
        index
    }

    fn at(index: &Index, i: u64) -> Option<u64> {
        index.locate(GroupId(1), EntryIndex(i)).map(|l| match l {
            Location::Active(..) => 0,
            Location::Sealed(_, segment, _) => segment.0,
        })
    }

    #[test]
    fn the_newest_write_of_an_index_wins() {
        let mut index = filled(1..=10, 5);
        index.push(&name(4, 2), [EntryRef { offset: 0, len: 0, crc: 0 }]);
        assert_eq!([3, 4, 5].map(|i| at(&index, i)), [Some(5), Some(0), None]);
        seal(&mut index, SegmentId(6));
        assert_eq!([3, 4, 5].map(|i| at(&index, i)), [Some(5), Some(6), None]);
    }

    #[test]
    fn a_segment_is_emptied_when_its_last_run_goes() {
        let mut index = filled(1..=10, 5);
        index.compact(GroupId(1), EntryIndex(9));
        assert!(index.take_emptied().is_empty() && index.is_live(SegmentId(5)));
        index.truncate(GroupId(1), EntryIndex(10));
        assert!(index.take_emptied().contains(&SegmentId(5)) && !index.is_live(SegmentId(5)));
    }

    /// An operation on one group. Indexes are relative to its first or last entry.
    #[derive(Clone, Debug)]
    enum Step {
        Append { skipped: u64, count: u32, term: u64 },
        Truncate(u64),
        Compact(u64),
        Seal,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let append = (prop_oneof![9 => Just(0), 1 => 1u64..5], 1u32..6, 1u64..3);
        let step = prop_oneof![
            4 => append.prop_map(|(skipped, count, term)| Step::Append { skipped, count, term }),
            1 => (0u64..20).prop_map(Step::Truncate),
            1 => (0u64..20).prop_map(Step::Compact),
            1 => Just(Step::Seal),
        ];
        proptest::collection::vec(step, 1..30)
    }

    proptest! {
        /// Compares the index with a map of every entry. Each entry gets a unique offset.
        #[test]
        fn every_entry_is_where_it_was_put(steps in steps()) {
            let mut index = Index::default();
            let mut model = BTreeMap::<u64, (u64, u32)>::new();
            let (mut pushed, mut next, mut sealed) = (0u32, 1u64, Vec::new());
            for step in steps {
                let first = model.keys().next().copied().unwrap_or(next);
                match step {
                    Step::Append { skipped, count, term } => {
                        next += skipped;
                        let places = (pushed..pushed + count).map(|n| EntryRef { offset: n, len: 0, crc: 0 });
                        index.push(&name(next, term), places);
                        model.extend((0..count).map(|n| (next + u64::from(n), (term, pushed + n))));
                        (pushed, next) = (pushed + count, next + u64::from(count));
                    }
                    Step::Truncate(far) => {
                        index.truncate(GroupId(1), EntryIndex(first + far));
                        drop(model.split_off(&(first + far)));
                        next = next.min(first + far);
                    }
                    Step::Compact(far) => {
                        index.compact(GroupId(1), EntryIndex(first + far));
                        model = model.split_off(&(first + far + 1));
                        next = next.max(first + far + 1);
                    }
                    Step::Seal => sealed.push(seal(&mut index, SegmentId(sealed.len() as u64))),
                }
            }
            for i in 0..next + 3 {
                let found = index.locate(GroupId(1), EntryIndex(i)).map(|found| {
                    let at = match found {
                        Location::Active(_, at) => at,
                        Location::Sealed(_, segment, n) => sealed[usize::try_from(segment.0).unwrap()][n as usize],
                    };
                    assert_eq!(found.name().id.index, EntryIndex(i));
                    (found.name().id.term.0, at.offset)
                });
                prop_assert_eq!(found, model.get(&i).copied(), "at {}", i);
            }
        }
    }

    /// A group that has the entries after `purged` and before `next`.
    fn group(purged: u64, next: u64) -> Groups {
        let mut group = seawall_format::control::Group::new(Incarnation(1));
        (group.purged, group.last) = (LogId::new(purged, 1), LogId::new(next - 1, 1));
        Groups::from([(GroupId(1), group)])
    }

    proptest! {
        /// Reading all run tables reproduces the writer's index.
        #[test]
        fn the_index_can_be_rebuilt_from_run_tables(steps in steps()) {
            let (mut index, mut tables) = (Index::default(), Vec::new());
            let (mut purged, mut next) = (0, 1);
            for step in steps.into_iter().chain([Step::Seal]) {
                match step {
                    Step::Append { skipped, count, term } => {
                        if skipped > 0 {
                            // A snapshot covers more than the log has.
                            (purged, next) = (next + skipped - 1, next + skipped);
                            index.compact(GroupId(1), EntryIndex(purged));
                        }
                        let place = EntryRef { offset: 0, len: 0, crc: 0 };
                        index.push(&name(next, term), (0..count).map(|_| place));
                        next += u64::from(count);
                    }
                    Step::Truncate(far) => {
                        next = next.min(purged + 1 + far);
                        index.truncate(GroupId(1), EntryIndex(next));
                    }
                    Step::Compact(far) => {
                        purged = (purged + far).min(next - 1);
                        index.compact(GroupId(1), EntryIndex(purged));
                    }
                    Step::Seal => {
                        let (_, runs) = index.tables();
                        index.seal(SegmentId(tables.len() as u64), &runs);
                        tables.push(runs);
                    }
                }
            }
            let mut read = Index::default();
            let segments = || (0..).map(SegmentId).zip(&tables);
            segments().for_each(|(segment, runs)| read.add_sealed(segment, runs));
            read.settle(&group(purged, next));
            for i in 0..next + 2 {
                let [found, expected] = [&read, &index].map(|index| index.locate(GroupId(1), EntryIndex(i)));
                prop_assert_eq!(found, expected, "at {}", i);
            }
            let emptied = segments().filter(|(segment, runs)| !runs.is_empty() && !index.is_live(*segment));
            prop_assert_eq!(read.take_emptied(), emptied.map(|(segment, _)| segment).collect());
        }
    }

    #[test]
    fn every_range_of_missing_entries_is_reported() {
        let mut index = filled(3..=5, 5);
        let mut groups = Groups::new();
        let record = seawall_format::record::Record {
            name: Name { kind: Kind::CreateGroup, id: LogId::default(), ..name(0, 0) },
            data: [].into(),
        };
        crate::state::transition::apply(&mut groups, seawall_format::types::Position(1), &record);
        groups.get_mut(&GroupId(1)).unwrap().last = LogId::new(7, 1);
        let hole = |from, to| Lost::Entries {
            group: GroupId(1),
            from: EntryIndex(from),
            to: EntryIndex(to),
            term: None,
        };
        index.settle(&groups);
        assert_eq!(index.holes(&groups, &BTreeMap::new()), [hole(1, 2), hole(6, 7)]);
        let above = BTreeMap::from([((GroupId(1), 1), EntryIndex(7))]);
        assert_eq!(index.holes(&groups, &above), [hole(1, 2), hole(6, 6)]);
    }
}
