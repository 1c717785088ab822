//! [`WriteBatch`]: a list of operations, with a running total of their size for admission. `submit` validates them.

use std::sync::Arc;

use seawall_format::space::Content;
use seawall_format::state::{GROUP_WEIGHT, VOTE_ROOM};
use seawall_format::types::{
    Digest, Entry, GroupId, Incarnation, Index, LogId, SnapshotOwner, SnapshotPointer, Vote,
};
use smallvec::SmallVec;

use super::EncodedChange;

/// One operation of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Op {
    Append(Entry),
    /// Boxed to keep the enum small.
    Vote(Box<Vote>),
    Record(EncodedChange),
    Commit(Index),
    Truncate(Index),
    Compact(Index),
    Create,
    Remove,
    Snapshot(SnapshotPointer),
    /// Like `Snapshot`, but may go back to any index from which the log continues.
    Rewind(SnapshotPointer),
    Install(SnapshotPointer),
    /// Marks a batch that the engine built itself, and that a recovering group may therefore accept. Writes no record.
    Vouch,
    /// Rejects the batch unless the group has this incarnation. Writes no record.
    Expect(Incarnation),
    /// An append whose entry has been moved into a record.
    Moved,
}

impl Op {
    /// The payload size of the record, in bytes.
    #[inline]
    fn payload(&self) -> usize {
        match self {
            Op::Append(entry) => entry.data.len(),
            Op::Vote(vote) => vote.data.len() + 16,
            Op::Record(change) => change.payload.len(),
            Op::Snapshot(_) | Op::Rewind(_) | Op::Install(_) => 34,
            _ => 0,
        }
    }
}

/// A batch with a single operation needs no allocation.
type Ops = SmallVec<(GroupId, Op), 1>;

/// An atomic batch of operations on any number of groups: after a crash, either all of them are present or none is.
///
/// The operations are validated and applied in order by [`Engine::write`](crate::Engine::write).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteBatch {
    pub(super) ops: Ops,
    weight: BatchSize,
    /// Whether the entries are in their stored form. Only a batch that the engine owns can have this set.
    is_encoded: bool,
}

impl WriteBatch {
    /// An empty batch.
    #[must_use]
    #[inline]
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty batch with capacity for the given number of operations.
    #[must_use]
    #[doc(hidden)]
    pub fn with_capacity(operations: usize) -> Self {
        Self { ops: SmallVec::with_capacity(operations), ..Self::default() }
    }

    #[inline]
    pub(crate) fn push(&mut self, group: GroupId, op: Op) -> &mut Self {
        self.weight.add(&op);
        self.ops.push((group, op));
        self
    }

    /// Appends an entry, whose index must follow the last one. Appending an identical entry again is a no-op.
    #[inline]
    pub fn append(&mut self, group: GroupId, entry: Entry) -> &mut Self {
        self.push(group, Op::Append(entry))
    }

    /// Stores a vote, whose key must be greater than that of the stored vote. Storing an identical vote again is a no-op.
    pub fn vote(&mut self, group: GroupId, vote: Vote) -> &mut Self {
        self.push(group, Op::Vote(vote.into()))
    }

    /// Sets an application record: a small value that the group keeps under a key, as durably as its vote. Setting the
    /// stored value again is a no-op. Keys that start with `seawall/` are reserved for seawall's adapters.
    ///
    /// The batch is refused with [`Error::TooLarge`](crate::Error::TooLarge) if it exceeds
    /// [`MAX_RECORD_KEY_BYTES`](crate::MAX_RECORD_KEY_BYTES), [`MAX_RECORD_VALUE_BYTES`](crate::MAX_RECORD_VALUE_BYTES) or,
    /// after any of its operations, [`MAX_GROUP_RECORD_BYTES`](crate::MAX_GROUP_RECORD_BYTES).
    ///
    /// Submitting a store's first record [enables](crate::Engine::enable_feature)
    /// [`Feature::ApplicationRecords`](crate::Feature::ApplicationRecords), which waits for two fsyncs and cannot be undone.
    ///
    /// ```
    /// # use seawall::{CreateOptions, Engine, Entry, GroupId, Options, Outcome, WriteBatch};
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (dir, group) = (tempfile::tempdir()?, GroupId(1));
    /// # Engine::create(&dir, &CreateOptions::new(1, 1))?;
    /// # let (engine, _) = Engine::open(&dir, Options::default())?;
    /// # engine.create_group(group)?;
    /// let mut batch = WriteBatch::new();
    /// batch.append(group, Entry::command(1, 1, *b"add peer 2")).put_record(group, "peer/2", "10.0.0.2:7000");
    /// assert_eq!(engine.write(batch)?.wait(), Outcome::Durable);
    /// assert_eq!(engine.record(group, "peer/2")?, Some(b"10.0.0.2:7000".to_vec()));
    /// assert_eq!(engine.records(group, "peer/")?.len(), 1);
    /// # Ok(()) }
    /// ```
    pub fn put_record(
        &mut self,
        group: GroupId,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> &mut Self {
        self.push(group, Op::Record(EncodedChange::new(key.as_ref(), Some(value.as_ref()))))
    }

    /// Deletes an [application record](WriteBatch::put_record). Deleting a missing key is a no-op.
    pub fn delete_record(&mut self, group: GroupId, key: impl AsRef<[u8]>) -> &mut Self {
        self.push(group, Op::Record(EncodedChange::new(key.as_ref(), None)))
    }

    /// Advances the commit index, which can neither decrease nor exceed the last index.
    pub fn commit(&mut self, group: GroupId, index: Index) -> &mut Self {
        self.push(group, Op::Commit(index))
    }

    /// Removes the entries at `from` and above, which must be uncommitted.
    pub fn truncate_suffix(&mut self, group: GroupId, from: Index) -> &mut Self {
        self.push(group, Op::Truncate(from))
    }

    /// Removes the entries up to and including `upto`, which a snapshot must cover. If `upto` is past the end of the log,
    /// it must be the snapshot's index, and the log continues after it.
    pub fn compact_prefix(&mut self, group: GroupId, upto: Index) -> &mut Self {
        self.push(group, Op::Compact(upto))
    }

    /// Creates a group.
    pub fn create_group(&mut self, group: GroupId) -> &mut Self {
        self.push(group, Op::Create)
    }

    /// Removes a group with its log, vote, snapshot and application records.
    pub fn remove_group(&mut self, group: GroupId) -> &mut Self {
        self.push(group, Op::Remove)
    }

    /// Records a snapshot that the application stores itself. The snapshot must already be durable.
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

    /// Declares that the caller will split the batch after [`Error::NoSpace`](crate::Error::NoSpace). It is then rejected if
    /// the longer segments that it needs would crowd the disk.
    pub fn divisible(&mut self) -> &mut Self {
        self.weight.is_divisible = true;
        self
    }

    /// The number of operations.
    #[must_use]
    #[inline]
    pub fn len(&self) -> usize {
        self.ops.len()
    }

    /// Removes the operations at `at` and above, and returns them as a new batch.
    ///
    /// # Panics
    /// Panics if `at > len`.
    #[must_use = "what was taken out is no longer part of the batch"]
    #[doc(hidden)]
    pub fn split_off(&mut self, at: usize) -> Self {
        let later = Self::of(self.ops.drain(at..).collect(), self.weight);
        *self = Self::of(std::mem::take(&mut self.ops), self.weight);
        later
    }

    fn of(ops: Ops, BatchSize { is_urgent, is_divisible, .. }: BatchSize) -> Self {
        let mut weight = BatchSize { is_urgent, is_divisible, ..BatchSize::default() };
        ops.iter().for_each(|(_, op)| weight.add(op));
        Self { ops, weight, is_encoded: false }
    }

    /// Appends the operations of another batch.
    #[doc(hidden)]
    pub fn join(&mut self, later: Self) -> &mut Self {
        self.weight.is_urgent |= later.weight.is_urgent;
        self.weight.is_divisible |= later.weight.is_divisible;
        for (group, op) in later.ops {
            self.push(group, op);
        }
        self
    }

    /// Whether the batch has no operations.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// The size of the batch, for admission.
    #[inline]
    pub(crate) fn weight(&self) -> &BatchSize {
        &self.weight
    }

    /// The operations, in order.
    #[inline]
    pub(crate) fn ops(&self) -> &[(GroupId, Op)] {
        &self.ops
    }

    /// The payloads of the entries.
    pub(crate) fn payloads(&self) -> impl Iterator<Item = &[u8]> {
        self.ops
            .iter()
            .filter_map(|(_, op)| if let Op::Append(entry) = op { Some(&*entry.data) } else { None })
    }

    #[inline]
    pub(crate) fn is_encoded(&self) -> bool {
        self.is_encoded
    }

    /// Declares that the entries are in their stored form already.
    pub(crate) fn set_encoded(&mut self) -> &mut Self {
        self.is_encoded = true;
        self
    }

    /// Lets `encode` replace the payloads of the entries with their stored form, and weighs the batch again.
    pub(crate) fn encode(&mut self, encode: impl FnOnce(&mut dyn Iterator<Item = &mut Arc<[u8]>>)) {
        let ops = self.ops.iter_mut();
        encode(
            &mut ops
                .filter_map(|(_, op)| if let Op::Append(entry) = op { Some(&mut entry.data) } else { None }),
        );
        *self = Self { is_encoded: true, ..Self::of(std::mem::take(&mut self.ops), self.weight) };
    }

    /// The size of the largest payload and its kind, for error messages.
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

/// What admission needs to know about a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BatchSize {
    pub(crate) content: Content,
    /// An upper bound on the bytes that the batch adds to the state header.
    pub(crate) growth: u64,
    /// Payload bytes of the largest record.
    pub(crate) largest: u64,
    /// Whether the batch may use the segment that is reserved for urgent batches.
    pub(crate) is_urgent: bool,
    pub(crate) is_divisible: bool,
    /// Whether the batch sets or deletes an application record.
    pub(crate) has_records: bool,
}

impl BatchSize {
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
            Op::Record(change) => {
                self.has_records = true;
                self.growth += change.decode().weight();
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_joined_batch_stays_divisible() {
        let mut later = WriteBatch::new();
        later.divisible();
        assert!(WriteBatch::new().join(later).weight.is_divisible);
    }
}
