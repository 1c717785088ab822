//! What a batch may say, and what it becomes: records of the stream. Pure but for look-ups.
//!
//! I own the rules of submission, and the state that they change: what callers see. (B1) A batch is let
//! through whole or refused whole: what a refused one changed is put back under the same lock. (B2) Each
//! operation sees those before it in the batch. (B3) What is there already, the same, becomes no record. I
//! do not know files or threads.

use smallvec::SmallVec;

use crate::by_group::ByGroup;
use crate::error::{Error, Result};
use crate::planted::Bug;
use crate::record::{Kind, Name, Record};
use crate::space::Content;
use crate::state::{GROUP_WEIGHT, Group, VOTE_ROOM};
use crate::transition;
use crate::types::{
    Digest, END, Entry, GroupId, Incarnation, Index, LeaderTag, LogId, Position, SnapshotOwner,
    SnapshotPointer, Term, Vote,
};
use crate::vfs::Vfs;

/// One operation of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Op {
    Append(Entry),
    Vote(Vote),
    Commit(Index),
    Truncate(Index),
    Compact(Index),
    Create,
    Remove,
    Snapshot(SnapshotPointer),
    Install(SnapshotPointer),
    /// No record: the engine itself made this batch, which a recovering group may take.
    Vouch,
    /// What is left of an append whose entry became a record.
    Taken,
}

impl Op {
    /// Bytes of the record's data.
    fn payload(&self) -> usize {
        match self {
            Op::Append(entry) => entry.data.len(),
            Op::Vote(vote) => vote.data.len() + 16,
            Op::Snapshot(_) | Op::Install(_) => 34,
            _ => 0,
        }
    }
}

/// Operations in their order, of which one takes no memory of its own.
type Ops = [(GroupId, Op); 1];

/// Operations over any groups that become durable together or not at all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteBatch {
    pub(crate) ops: SmallVec<Ops>,
}

impl WriteBatch {
    /// An empty batch.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty batch with memory for so many operations.
    #[must_use]
    pub fn with_capacity(operations: usize) -> Self {
        Self { ops: SmallVec::with_capacity(operations) }
    }

    #[inline]
    pub(crate) fn push(&mut self, group: GroupId, op: Op) -> &mut Self {
        self.ops.push((group, op));
        self
    }

    /// Appends an entry at last + 1; the same entry again changes nothing.
    #[inline]
    pub fn append(&mut self, group: GroupId, entry: Entry) -> &mut Self {
        self.push(group, Op::Append(entry))
    }

    /// Stores a vote whose key is above the stored one; the same vote again changes nothing.
    pub fn vote(&mut self, group: GroupId, vote: Vote) -> &mut Self {
        self.push(group, Op::Vote(vote))
    }

    /// Raises the commit index, up to the last index.
    pub fn commit(&mut self, group: GroupId, index: Index) -> &mut Self {
        self.push(group, Op::Commit(index))
    }

    /// Removes the entries from `from` on; none of them may be committed.
    pub fn truncate_suffix(&mut self, group: GroupId, from: Index) -> &mut Self {
        self.push(group, Op::Truncate(from))
    }

    /// Removes the entries up to `upto`, which a snapshot pointer must cover. Beyond the last entry
    /// only the snapshot's own index is allowed; the next entry is then the one after it.
    pub fn compact_prefix(&mut self, group: GroupId, upto: Index) -> &mut Self {
        self.push(group, Op::Compact(upto))
    }

    /// Creates a group.
    pub fn create_group(&mut self, group: GroupId) -> &mut Self {
        self.push(group, Op::Create)
    }

    /// Removes a group with its log, vote and snapshot.
    pub fn remove_group(&mut self, group: GroupId) -> &mut Self {
        self.push(group, Op::Remove)
    }

    /// Records that the host holds a durable snapshot of its own.
    pub fn external_snapshot(&mut self, group: GroupId, id: LogId, digest: Digest) -> &mut Self {
        self.push(group, Op::Snapshot(SnapshotPointer { id, owner: SnapshotOwner::External, digest }))
    }

    /// How many operations it holds.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ops.len()
    }

    /// Takes the operations from `at` on out, as a batch of their own.
    ///
    /// # Panics
    /// If there are fewer.
    #[must_use = "what was taken out is no longer part of the batch"]
    pub fn split_off(&mut self, at: usize) -> Self {
        Self { ops: self.ops.drain(at..).collect() }
    }

    /// Adds the operations of another batch behind its own.
    pub fn join(&mut self, later: Self) -> &mut Self {
        self.ops.extend(later.ops);
        self
    }

    /// Whether it says nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// What it asks for, for admission.
    #[inline]
    pub(crate) fn weight(&self) -> Weight {
        let mut weight = Weight::default();
        weight.content.records = self.ops.len() as u64;
        for (_, op) in &self.ops {
            let bytes = op.payload() as u64;
            weight.content.payload += bytes;
            weight.largest = weight.largest.max(bytes);
            match op {
                Op::Append(_) => weight.content.entries += 1,
                Op::Create => weight.growth += GROUP_WEIGHT,
                Op::Vote(vote) => weight.growth += vote.data.len().saturating_sub(VOTE_ROOM) as u64,
                _ => {}
            }
        }
        weight
    }

    /// The largest payload and what it belongs to.
    pub(crate) fn largest(&self) -> (u64, &'static str) {
        let what = |op: &Op| match op {
            Op::Append(_) => "entry",
            Op::Vote(_) => "vote",
            _ => "record",
        };
        let sizes = self.ops.iter().map(|(_, op)| (op.payload() as u64, what(op)));
        sizes.max_by_key(|(size, _)| *size).unwrap_or((0, "batch"))
    }
}

/// What a batch asks for.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Weight {
    pub(crate) content: Content,
    /// What it adds to the weight of the state at most.
    pub(crate) growth: u64,
    /// Payload bytes of the largest record.
    pub(crate) largest: u64,
}

/// A group as callers see it.
#[derive(Clone, Debug)]
pub(crate) struct SubmittedGroup {
    pub(crate) state: Group,
    /// Its newest entries, among them all that are not durable, as the starts of runs: entries with consecutive
    /// indexes and positions.
    pub(crate) pending: Runs,
    /// Bytes of batches in flight that began with this group.
    pub(crate) share: u64,
    /// The last record that may have replaced entries.
    pub(crate) cut: Position,
}

/// Index and position of the first entry of a run.
pub(crate) type Start = (Index, Position);

/// Runs, of which a group seldom has more than one.
type Runs = SmallVec<[Start; 1]>;

/// Runs that a group keeps room for while it has none.
const KEPT_ROOM: usize = 16;

impl SubmittedGroup {
    pub(crate) fn new(state: Group) -> Self {
        let cut = Position(state.incarnation.0);
        Self { state, pending: Runs::new(), share: 0, cut }
    }

    /// How many runs begin below an index.
    fn runs_below(&self, index: Index) -> usize {
        self.pending.partition_point(|(first, _)| *first < index)
    }

    /// Where an entry that is not durable is in the stream.
    pub(crate) fn pending(&self, index: Index, durable: Position) -> Option<Position> {
        let run = self.runs_below(index.next()).checked_sub(1)?;
        let (first, at) = self.pending[run];
        let position = Position(at.0 + (index.0 - first.0));
        (index <= self.state.last.index && position > durable).then_some(position)
    }

    /// The last entry that is durable.
    pub(crate) fn durable_last(&self, durable: Position) -> Index {
        let (runs, rest) = self.durable_runs(durable);
        let pending = rest.or(self.pending.get(runs).copied());
        pending.map_or(self.state.last.index, |(first, _)| Index(first.0 - 1))
    }

    /// How many runs are durable, and what is not of the one that is so in part.
    fn durable_runs(&self, durable: Position) -> (usize, Option<Start>) {
        let begun = self.pending.partition_point(|(_, at)| *at <= durable);
        let Some(runs) = begun.checked_sub(1) else { return (0, None) };
        let (first, at) = self.pending[runs];
        let end = self.pending.get(begun).map_or(self.state.last.index.next(), |(next, _)| *next);
        let settled = durable.next().0 - at.0;
        let next = Index(first.0 + settled);
        if next < end { (runs, Some((next, Position(at.0 + settled)))) } else { (begun, None) }
    }

    /// The next entry is pending.
    #[inline]
    fn push(&mut self, index: Index, at: Position) {
        match self.pending.last() {
            Some((first, of)) if at.0 - of.0 == index.0 - first.0 => {}
            _ => self.pending.push((index, at)),
        }
    }

    /// Forgets the pending entries that are durable now.
    #[inline]
    fn settle(&mut self, durable: Position) {
        // Most groups have one run, of which all is durable or nothing.
        match self.pending[..] {
            [(_, at)] if at > durable => {}
            [(first, at)]
                if self.state.last.index.0 <= first.0 + (durable.0 - at.0) && !self.pending.spilled() =>
            {
                self.pending.pop();
            }
            _ => self.settle_runs(durable),
        }
    }

    fn settle_runs(&mut self, durable: Position) {
        let (runs, rest) = self.durable_runs(durable);
        if let Some(rest) = rest {
            self.pending[runs] = rest;
        }
        self.pending.drain(..runs);
        if self.pending.is_empty() && self.pending.capacity() > KEPT_ROOM {
            self.pending.shrink_to_fit();
        }
    }
}

/// Every group as callers see it.
pub(crate) type SubmittedGroups = ByGroup<SubmittedGroup>;

/// Where submission finds what was submitted before.
pub(crate) trait Present {
    /// A record that is not durable yet.
    fn pending(&self, position: Position) -> &Record;
    /// The term of an entry that is not pending.
    fn term(&self, group: GroupId, index: Index) -> Result<Term>;
    /// An entry that is not pending.
    fn entry(&self, group: GroupId, index: Index) -> Result<Entry>;
}

/// How a group was before a control record.
enum Before {
    Absent,
    /// Its state, how many pending runs the record left, and those that it took away.
    Changed(Box<Group>, usize, Runs),
    Removed(Box<SubmittedGroup>),
}

/// How a group ended before some appends: its last entry, and how many runs were pending.
type End = (LogId, usize);

/// What a batch became, until it is taken for good.
#[derive(Default)]
pub(crate) struct Draft {
    pub(crate) records: Vec<Record>,
    /// Entries among the records.
    pub(crate) entries: u64,
    /// Payload bytes of the records.
    pub(crate) bytes: u64,
    /// Bytes that the records add to the state of all groups.
    pub(crate) growth: i64,
    /// What to put back, in the order of the batch: an end, or else the next of `changed`.
    undo: Vec<(GroupId, Option<End>)>,
    changed: Vec<Before>,
}

impl Draft {
    /// Ready for the next batch.
    #[inline]
    pub(crate) fn clear(&mut self) {
        self.records.clear();
        self.undo.clear();
        self.changed.clear();
        (self.entries, self.bytes, self.growth) = (0, 0, 0);
    }

    /// Puts back what the batch changed.
    pub(crate) fn take_back(&mut self, groups: &mut SubmittedGroups) {
        for (group, end) in self.undo.drain(..).rev() {
            if let Some((last, kept)) = end {
                let line = groups.get_mut(group).expect("nothing removed it since");
                line.state.last = last;
                line.pending.truncate(kept);
                continue;
            }
            match self.changed.pop().expect("each control record has one") {
                Before::Changed(state, kept, cut) => {
                    let line = groups.get_mut(group).expect("nothing removed it since");
                    line.state = *state;
                    line.pending.truncate(kept);
                    line.pending.extend(cut);
                }
                Before::Absent => drop(groups.remove(group)),
                Before::Removed(line) => groups.insert(group, *line),
            }
        }
        self.clear();
    }

    /// What a frame of the records holds.
    pub(crate) fn content(&self) -> Content {
        Content { records: self.records.len() as u64, entries: self.entries, payload: self.bytes }
    }
}

/// A batch under examination.
struct Examined<'a, P> {
    groups: &'a mut SubmittedGroups,
    present: &'a P,
    durable: Position,
    next: Position,
    draft: &'a mut Draft,
}

/// Checks a batch against the submitted state, changes it and makes the records, the first of which gets
/// the position after `last`; what is `durable` is not pending. The batch is used up; a refusal changes nothing else.
pub(crate) fn examine<V: Vfs, P: Present>(
    groups: &mut SubmittedGroups,
    present: &P,
    durable: Position,
    last: Position,
    batch: &mut WriteBatch,
    draft: &mut Draft,
) -> Result<()> {
    let mut examined = Examined { groups, present, durable, next: last.next(), draft };
    examined.all::<V>(&mut batch.ops).inspect_err(|_| draft.take_back(groups))
}

const EMPTY: [u8; 0] = [];

impl<P: Present> Examined<'_, P> {
    fn all<V: Vfs>(&mut self, mut ops: &mut [(GroupId, Op)]) -> Result<()> {
        while let Some(&(group, ref op)) = ops.first() {
            let mut done = 1;
            match *op {
                Op::Append(_) => done = self.append(ops)?,
                Op::Vote(ref vote) => self.vote::<V>(group, vote)?,
                Op::Commit(index) => self.commit(group, index)?,
                Op::Truncate(from) => self.truncate(group, from)?,
                Op::Compact(upto) => self.compact::<V>(group, upto)?,
                Op::Create => self.create(group)?,
                Op::Remove => self.remove(group)?,
                Op::Snapshot(pointer) => self.snapshot::<V>(group, pointer)?,
                Op::Install(pointer) => self.install::<V>(group, pointer)?,
                Op::Vouch | Op::Taken => {}
            }
            ops = &mut ops[done..];
        }
        Ok(())
    }

    fn line(&self, id: GroupId) -> Result<&SubmittedGroup> {
        self.groups.get(id).ok_or(Error::UnknownGroup { group: id })
    }

    fn group(&self, id: GroupId) -> Result<&Group> {
        Ok(&self.line(id)?.state)
    }

    /// Makes a control record and changes the group as it says.
    fn emit(&mut self, group: GroupId, kind: Kind, id: LogId, data: impl Into<std::sync::Arc<[u8]>>) {
        let position = self.next;
        self.next = position.next();
        let line = self.groups.get_mut(group);
        let incarnation = line.as_ref().map_or(Incarnation(position.0), |line| line.state.incarnation);
        let record = Record {
            name: Name { kind, group, incarnation, id, leader: LeaderTag::NONE },
            data: data.into(),
        };
        let weight = |state: &Group| state.weight().cast_signed();
        let before = match line {
            None => {
                let state = Group::new(incarnation);
                self.draft.growth += weight(&state);
                self.groups.insert(group, SubmittedGroup::new(state));
                Before::Absent
            }
            Some(_) if kind == Kind::RemoveGroup => {
                let line = self.groups.remove(group).expect("just seen");
                self.draft.growth -= weight(&line.state);
                Before::Removed(Box::new(line))
            }
            Some(line) => {
                let state = Box::new(line.state.clone());
                let below = if kind == Kind::Truncate { line.runs_below(id.index) } else { 0 };
                if matches!(kind, Kind::Truncate | Kind::Install) {
                    line.cut = position;
                }
                transition::change(&mut line.state, position, &record);
                self.draft.growth += weight(&line.state) - weight(&state);
                // An install or a compaction beyond the log: the next entry does not follow these.
                let kept = if line.state.last == state.last { line.pending.len() } else { below };
                Before::Changed(state, kept, line.pending.drain(kept..).collect())
            }
        };
        self.draft.undo.push((group, None));
        self.draft.changed.push(before);
        self.draft.bytes += record.data.len() as u64;
        self.draft.records.push(record);
    }

    /// The term at an index within purged..=last.
    fn term(&self, group: GroupId, index: Index) -> Result<Term> {
        let line = self.line(group)?;
        let g = &line.state;
        if index == g.purged.index {
            return Ok(g.purged.term);
        }
        if index == g.last.index {
            return Ok(g.last.term);
        }
        match line.pending(index, self.durable) {
            Some(position) => Ok(self.pending(position).name.id.term),
            None => self.present.term(group, index),
        }
    }

    /// A record that is not durable yet, of this batch or of one before.
    fn pending(&self, position: Position) -> &Record {
        let records = &self.draft.records;
        let back = usize::try_from(self.next.0 - position.0).expect("in memory");
        match records.len().checked_sub(back) {
            Some(n) => &records[n],
            None => self.present.pending(position),
        }
    }

    /// Appends the entry of the first operation, and those after it that go on with its group, index and term. Says how
    /// many these are.
    #[inline]
    fn append(&mut self, ops: &mut [(GroupId, Op)]) -> Result<usize> {
        let [(group, Op::Append(entry)), later @ ..] = &*ops else { unreachable!("the caller has seen it") };
        let (group, id) = (*group, entry.id);
        let Some(line) = self.groups.get_mut(group) else { return Err(Error::UnknownGroup { group }) };
        let last = line.state.last;
        if id.index != last.index.next() || id.term < last.term || id.index > Index::LAST {
            return self.append_elsewhere(group, entry).map(|()| 1);
        }
        let goes_on = |((of, op), index): &(&(GroupId, Op), u64)| {
            *of == group && matches!(op, Op::Append(next) if next.id == LogId::new(*index, id.term.0))
        };
        let more = later.iter().zip(id.index.0 + 1..END).take_while(goes_on).count();
        let Draft { records, entries, bytes, undo, .. } = &mut *self.draft;
        if undo.last().is_none_or(|(of, _)| *of != group) {
            line.settle(self.durable);
            undo.push((group, Some((last, line.pending.len()))));
        }
        line.push(id.index, self.next);
        line.state.last = LogId::new(id.index.0 + more as u64, id.term.0);
        let (incarnation, count) = (line.state.incarnation, 1 + more);
        for (_, op) in &mut ops[..count] {
            let Op::Append(Entry { id, leader, kind, data }) = std::mem::replace(op, Op::Taken) else {
                unreachable!("just seen")
            };
            *bytes += data.len() as u64;
            let name = Name { kind: Kind::of_entry(kind), group, incarnation, id, leader };
            records.push(Record { name, data });
        }
        *entries += count as u64;
        self.next = Position(self.next.0 + count as u64);
        Ok(count)
    }

    /// An entry that is not the next one is refused, unless it is there already.
    #[cold]
    fn append_elsewhere(&self, group: GroupId, entry: &Entry) -> Result<()> {
        let (g, LogId { index, .. }) = (self.group(group)?, entry.id);
        if index < g.first() {
            return Err(Error::Compacted { group, index, first: g.first() });
        }
        if index > g.last.index.next() {
            return Err(Error::Gap { group, index, expected: g.last.index.next() });
        }
        check_index(group, index)?;
        if index > g.last.index {
            return Err(Error::TermRegression { group, offered: entry.id, last: g.last });
        }
        let present = self.term(group, entry.id.index)?;
        if present != entry.id.term {
            return Err(Error::WouldOverwrite { group, offered: entry.id, present });
        }
        let same = match self.line(group)?.pending(entry.id.index, self.durable) {
            Some(position) => self.pending(position).entry().as_ref() == Some(entry),
            None => self.present.entry(group, entry.id.index)? == *entry,
        };
        if same { Ok(()) } else { Err(Error::Conflict { group, id: entry.id }) }
    }

    fn vote<V: Vfs>(&mut self, group: GroupId, vote: &Vote) -> Result<()> {
        if let Some((_, present)) = &self.group(group)?.vote {
            if present == vote {
                return Ok(());
            }
            if vote.key <= present.key && !V::planted(Bug::VoteGoesBack) {
                return Err(Error::StaleVote { group, offered: vote.key, present: present.key });
            }
        }
        let id = LogId { index: Index(0), term: vote.key.term };
        self.emit(group, Kind::Vote, id, Record::vote_data(vote));
        metrics::counter!("seawall_vote_writes").increment(1);
        Ok(())
    }

    fn commit(&mut self, group: GroupId, index: Index) -> Result<()> {
        let g = self.group(group)?;
        if index < g.commit || index > g.last.index {
            let (present, last) = (g.commit, g.last.index);
            return Err(Error::CommitOutOfRange { group, offered: index, present, last });
        }
        if index > g.commit {
            self.emit(group, Kind::Commit, LogId { index, term: Term(0) }, EMPTY);
        }
        Ok(())
    }

    fn truncate(&mut self, group: GroupId, from: Index) -> Result<()> {
        let g = self.group(group)?;
        if from < g.first() {
            return Err(Error::Compacted { group, index: from, first: g.first() });
        }
        if from <= g.commit {
            return Err(Error::Committed { group, index: from, commit: g.commit });
        }
        if from > g.last.index {
            return Ok(());
        }
        let term = self.term(group, Index(from.0 - 1))?;
        self.emit(group, Kind::Truncate, LogId { index: from, term }, EMPTY);
        Ok(())
    }

    fn compact<V: Vfs>(&mut self, group: GroupId, upto: Index) -> Result<()> {
        let g = self.group(group)?;
        if upto <= g.purged.index {
            return Ok(());
        }
        let covered = g.snapshot.map(|(_, p)| p.id);
        let Some(snapshot) = covered.filter(|c| c.index >= upto || V::planted(Bug::CompactedUncovered))
        else {
            return Err(Error::NotCovered { group, index: upto, covered });
        };
        let term = match upto {
            _ if upto <= g.last.index => self.term(group, upto)?,
            _ if upto == snapshot.index => snapshot.term,
            _ => return Err(Error::PastEnd { group, index: upto, last: g.last.index }),
        };
        self.emit(group, Kind::Compact, LogId { index: upto, term }, EMPTY);
        Ok(())
    }

    fn create(&mut self, group: GroupId) -> Result<()> {
        if self.group(group).is_ok() {
            return Err(Error::GroupExists { group });
        }
        self.emit(group, Kind::CreateGroup, LogId::default(), EMPTY);
        Ok(())
    }

    fn remove(&mut self, group: GroupId) -> Result<()> {
        self.group(group)?;
        self.emit(group, Kind::RemoveGroup, LogId::default(), EMPTY);
        Ok(())
    }

    /// Whether a snapshot's last entry is the one that the log has there; `None` above the log.
    fn agrees(&self, group: GroupId, id: LogId) -> Result<Option<bool>> {
        let g = self.group(group)?;
        let floor = g.snapshot.map_or(g.purged, |(_, p)| p.id.max(g.purged));
        if id.index < floor.index {
            return Err(Error::StaleSnapshot { group, offered: id, present: floor });
        }
        if id.index > g.last.index {
            return Ok(None);
        }
        Ok(Some(self.term(group, id.index)? == id.term))
    }

    fn snapshot<V: Vfs>(&mut self, group: GroupId, pointer: SnapshotPointer) -> Result<()> {
        if !V::planted(Bug::NoLastIndex) {
            check_index(group, pointer.id.index)?;
        }
        let known = self.agrees(group, pointer.id)?;
        let g = self.group(group)?;
        if g.snapshot.is_some_and(|(_, p)| p == pointer) {
            return Ok(());
        }
        match known {
            Some(false) => return Err(Error::Conflict { group, id: pointer.id }),
            // What we made ourselves covers only what we have; a host may hold more.
            None if pointer.owner == SnapshotOwner::Owned => {
                return Err(Error::PastEnd { group, index: pointer.id.index, last: g.last.index });
            }
            _ => {}
        }
        self.emit(group, Kind::Snapshot, pointer.id, Record::pointer_data(&pointer, false));
        Ok(())
    }

    fn install<V: Vfs>(&mut self, group: GroupId, pointer: SnapshotPointer) -> Result<()> {
        check_index(group, pointer.id.index)?;
        let keep = self.agrees(group, pointer.id)?;
        let g = self.group(group)?;
        if keep == Some(false) && pointer.id.index <= g.commit {
            return Err(Error::Committed { group, index: pointer.id.index, commit: g.commit });
        }
        let keep = keep == Some(true) || (keep == Some(false) && V::planted(Bug::SuffixKept));
        self.emit(group, Kind::Install, pointer.id, Record::pointer_data(&pointer, keep));
        Ok(())
    }
}

/// What has no next index is refused, as a decoder does.
fn check_index(group: GroupId, index: Index) -> Result<()> {
    if index > Index::LAST { Err(Error::OutOfRange { group, index }) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
