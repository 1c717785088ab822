//! A batch, as a host makes it.
//!
//! I own its operations, and what they ask of admission, which is added up as they come. I do not know whether they are let
//! through (see submit).

use smallvec::SmallVec;

use crate::space::Content;
use crate::state::{GROUP_WEIGHT, VOTE_ROOM};
use crate::types::{Digest, Entry, GroupId, Incarnation, Index, LogId, SnapshotOwner, SnapshotPointer, Vote};

/// One operation of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Op {
    Append(Entry),
    /// In a box, so that every operation is short.
    Vote(Box<Vote>),
    Commit(Index),
    Truncate(Index),
    Compact(Index),
    Create,
    Remove,
    Snapshot(SnapshotPointer),
    Install(SnapshotPointer),
    /// No record: the engine itself made this batch, which a recovering group may take.
    Vouch,
    /// No record: the batch is refused unless the group is this incarnation.
    Expect(Incarnation),
    /// What is left of an append whose entry became a record.
    Taken,
}

impl Op {
    /// Bytes of the record's data.
    #[inline]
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
    pub(super) ops: SmallVec<Ops>,
    weight: Weight,
}

impl WriteBatch {
    /// An empty batch.
    #[must_use]
    #[inline]
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty batch with memory for so many operations.
    #[must_use]
    pub fn with_capacity(operations: usize) -> Self {
        Self { ops: SmallVec::with_capacity(operations), weight: Weight::default() }
    }

    #[inline]
    pub(crate) fn push(&mut self, group: GroupId, op: Op) -> &mut Self {
        self.weight.add(&op);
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
        self.push(group, Op::Vote(vote.into()))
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

    /// Refuses the whole batch with [`Error::StaleHandle`](crate::Error::StaleHandle) unless the group is this
    /// [incarnation](crate::GroupStatus::incarnation) at this point of the batch. Writes nothing.
    ///
    /// A batch refers to a group by its id alone. Add this guard if the group may be removed and created again before the
    /// batch is submitted.
    pub fn expect_incarnation(&mut self, group: GroupId, incarnation: Incarnation) -> &mut Self {
        self.push(group, Op::Expect(incarnation))
    }

    /// Lets the batch use one more segment when ordinary entries are refused for lack of space. Use it only for the few small entries without
    /// which a node cannot make progress, such as a new leader's empty entry or a membership change.
    pub fn urgent(&mut self) -> &mut Self {
        self.weight.is_urgent = true;
        self
    }

    /// How many operations it holds.
    #[must_use]
    #[inline]
    pub fn len(&self) -> usize {
        self.ops.len()
    }

    /// Takes the operations from `at` on out, as a batch of their own.
    ///
    /// # Panics
    /// If there are fewer.
    #[must_use = "what was taken out is no longer part of the batch"]
    pub fn split_off(&mut self, at: usize) -> Self {
        let later = Self::of(self.ops.drain(at..).collect(), self.weight.is_urgent);
        *self = Self::of(std::mem::take(&mut self.ops), self.weight.is_urgent);
        later
    }

    fn of(ops: SmallVec<Ops>, is_urgent: bool) -> Self {
        let mut weight = Weight { is_urgent, ..Weight::default() };
        ops.iter().for_each(|(_, op)| weight.add(op));
        Self { ops, weight }
    }

    /// Adds the operations of another batch behind its own.
    pub fn join(&mut self, later: Self) -> &mut Self {
        self.weight.is_urgent |= later.weight.is_urgent;
        for (group, op) in later.ops {
            self.push(group, op);
        }
        self
    }

    /// Whether it says nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// What it asks for, for admission.
    #[inline]
    pub(crate) fn weight(&self) -> &Weight {
        &self.weight
    }

    /// Its operations, in their order.
    #[inline]
    pub(crate) fn ops(&self) -> &[(GroupId, Op)] {
        &self.ops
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Weight {
    pub(crate) content: Content,
    /// What it adds to the weight of the state at most.
    pub(crate) growth: u64,
    /// Payload bytes of the largest record.
    pub(crate) largest: u64,
    /// Whether it may use the segment that is kept for urgent batches.
    pub(crate) is_urgent: bool,
}

impl Weight {
    #[inline]
    fn add(&mut self, op: &Op) {
        if let Op::Expect(_) = op {
            return;
        }
        let bytes = op.payload() as u64;
        self.content.records += 1;
        self.content.payload += bytes;
        self.largest = self.largest.max(bytes);
        match op {
            Op::Append(_) => self.content.entries += 1,
            Op::Create => self.growth += GROUP_WEIGHT,
            Op::Vote(vote) => self.growth += vote.data.len().saturating_sub(VOTE_ROOM) as u64,
            _ => {}
        }
    }
}
