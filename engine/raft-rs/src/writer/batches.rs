//! Writes a sequence of operations in as few batches as the engine accepts.
//!
//! The whole sequence is tried as one batch. A batch that is too large or is refused is split in half, between two calls
//! of the writer where possible, and the halves are written in order. When a single operation is refused, its group is
//! marked as refused and the other groups continue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft::Result;
use seawall::vfs::Vfs;
use seawall::{Engine, Entry, EntryKind, Error, GroupId, Incarnation, Index, Ticket, Vote, WriteBatch};

use super::Refused;
use crate::convert::EMPTY_ENTRY_LEN;
use crate::error::{failed, is_recoverable};
use crate::group::Group;
use crate::terms::Terms;

/// One change to a group.
pub(super) enum Op {
    Vote(Vote),
    Truncate(Index),
    Append(Entry),
    Commit(Index),
    Records(Records),
}

/// Changes to a group's records, which are written all or none.
#[derive(Default)]
pub(super) struct Records {
    /// The applied index among the changes, or 0. It is committed with them, so the engine checks that the log has it.
    pub(super) applied: Index,
    /// Each key with its new value, or `None` to delete it.
    pub(super) changes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl Op {
    /// Whether this is a new leader's empty entry or a configuration change. A group cannot commit anything without the
    /// former, or replace a full node without the latter, so they may use the space that is kept for snapshots.
    fn is_urgent(&self) -> bool {
        matches!(self, Self::Append(entry) if entry.kind == EntryKind::Membership || entry.data.len() == EMPTY_ENTRY_LEN)
    }

    /// The last index at which the stored log is known to match raft's if this operation is refused.
    fn matching_if_refused(&self) -> Index {
        match self {
            Self::Truncate(index) => Index(index.0.saturating_sub(1)),
            Self::Append(entry) => Index(entry.id.index.0.saturating_sub(1)),
            Self::Vote(_) | Self::Commit(_) | Self::Records(_) => Index(0),
        }
    }
}

/// An operation, with the call of the writer that added it.
struct Queued {
    call: usize,
    group: GroupId,
    incarnation: Incarnation,
    op: Op,
}

/// Why a group takes no more entries from this writer.
struct Refusal {
    error: raft::Error,
    /// The commit index must not pass this: later entries are missing, or are those of a deposed leader.
    matching: Index,
}

/// The operations that a writer has collected, and the groups that were refused so far.
pub(super) struct Batches<V: Vfs> {
    engine: Arc<Engine<V>>,
    queue: Vec<Queued>,
    /// Records that are not in the queue yet, because they follow their group's last operation.
    records: BTreeMap<(GroupId, Incarnation), Records>,
    refusals: BTreeMap<GroupId, Refusal>,
    terms: BTreeMap<Incarnation, Arc<Terms>>,
}

impl<V: Vfs> Batches<V> {
    pub(super) fn new(engine: Arc<Engine<V>>) -> Self {
        Self {
            engine,
            queue: Vec::new(),
            records: BTreeMap::new(),
            refusals: BTreeMap::new(),
            terms: BTreeMap::new(),
        }
    }

    /// Adds the operations of one call. They stay in one batch unless that batch is refused.
    pub(super) fn push(&mut self, group: &Group<V>, ops: impl IntoIterator<Item = Op>) {
        let call = self.queue.last().map_or(0, |last| last.call + 1);
        self.terms.entry(group.incarnation).or_insert_with(|| group.terms.clone());
        let (group, incarnation) = (group.id, group.incarnation);
        self.queue.extend(ops.into_iter().map(|op| Queued { call, group, incarnation, op }));
    }

    pub(super) fn records(&mut self, group: &Group<V>) -> &mut Records {
        self.records.entry((group.id, group.incarnation)).or_default()
    }

    pub(super) fn pending_applied(&self, group: &Group<V>) -> Index {
        self.records.get(&(group.id, group.incarnation)).map_or(Index(0), |records| records.applied)
    }

    pub(super) fn queue_records_of(&mut self, group: &Group<V>) {
        let records = self.records.remove(&(group.id, group.incarnation));
        self.push(group, records.map(Op::Records));
    }

    /// Adds each group's records to its last call, so that a split between groups does not separate them from it.
    pub(super) fn queue_records(&mut self) {
        if self.records.is_empty() {
            return;
        }
        let last_calls: BTreeMap<_, _> =
            self.queue.iter().map(|queued| ((queued.group, queued.incarnation), queued.call)).collect();
        let new_calls = self.queue.last().map_or(0, |last| last.call + 1)..;
        for (((group, incarnation), records), new_call) in
            std::mem::take(&mut self.records).into_iter().zip(new_calls)
        {
            let call = last_calls.get(&(group, incarnation)).copied().unwrap_or(new_call);
            self.queue.push(Queued { call, group, incarnation, op: Op::Records(records) });
        }
        // The sort is stable, so the records end their call.
        self.queue.sort_by_key(|queued| queued.call);
    }

    /// Submits the queue. The ticket covers all of it that was not refused.
    pub(super) fn write(&mut self) -> Result<Ticket<V>> {
        let queue = std::mem::take(&mut self.queue);
        match self.write_all(&queue)? {
            Some(ticket) => Ok(ticket),
            None => self.submit(WriteBatch::new()).map_err(failed),
        }
    }

    pub(super) fn into_refused(self) -> Vec<Refused> {
        self.refusals
            .into_iter()
            .map(|(group, refusal)| Refused { group: group.0, error: refusal.error })
            .collect()
    }

    /// Returns the ticket of the last batch that was submitted, if any.
    fn write_all(&mut self, ops: &[Queued]) -> Result<Option<Ticket<V>>> {
        let mut batch = self.batch_of(ops);
        if batch.is_empty() {
            return Ok(None);
        }
        let submitted = match ops {
            [only] => self.submit(batch).or_else(|error| self.retry(only, error)),
            _ => self.submit(std::mem::take(batch.divisible())),
        };
        match (submitted.map_err(failed), ops) {
            (Ok(ticket), _) => {
                self.record_terms(ops);
                Ok(Some(ticket))
            }
            (Err(error), _) if !is_recoverable(&error) => Err(error),
            (Err(error), [Queued { group, op, .. }]) => {
                let matching = op.matching_if_refused();
                self.refusals.entry(*group).or_insert(Refusal { error, matching });
                Ok(None)
            }
            (Err(_), _) => {
                let (first, second) = ops.split_at(middle(ops));
                let first = self.write_all(first)?;
                Ok(self.write_all(second)?.or(first))
            }
        }
    }

    /// Records the terms of the entries in a batch that was accepted.
    fn record_terms(&self, ops: &[Queued]) {
        for call in ops.chunk_by(|a, b| a.call == b.call) {
            let Queued { group, incarnation, .. } = call[0];
            if let Some(terms) = self.terms.get(&incarnation).filter(|_| !self.refusals.contains_key(&group))
            {
                let ids = call.iter().filter_map(|queued| match &queued.op {
                    Op::Append(entry) => Some(entry.id),
                    _ => None,
                });
                let durable_last = || self.engine.group(group).map_or(Index(0), |status| status.durable_last);
                terms.appended(ids, durable_last);
            }
        }
    }

    /// Gives a single operation that found no space a second chance.
    fn retry(&self, queued: &Queued, error: Error) -> seawall::Result<Ticket<V>> {
        if !matches!(error, Error::NoSpace { .. }) {
            return Err(error);
        }
        // The engine sets aside space for the worst case of each batch in flight, so there may be room once they are
        // durable. If they fail, the store is poisoned and the next call returns that.
        let _ = self.submit(WriteBatch::new())?.wait();
        let mut batch = self.batch_of(std::slice::from_ref(queued));
        if queued.op.is_urgent() {
            batch.urgent();
        }
        self.submit(batch)
    }

    fn submit(&self, batch: WriteBatch) -> seawall::Result<Ticket<V>> {
        self.engine.write_timeout(batch, Duration::MAX)
    }

    /// The batch for these operations, without those that an earlier refusal rules out.
    fn batch_of(&self, ops: &[Queued]) -> WriteBatch {
        let mut batch = WriteBatch::with_capacity(ops.len() + 1);
        let mut commits = BTreeMap::new();
        // The engine refuses a commit index below the stored one, or below an earlier one in the batch.
        let mut commit = |part: &mut WriteBatch, group: GroupId, index: Index| {
            let stored = || self.engine.group(group).map_or(Index(0), |status| status.commit);
            let highest = commits.entry(group).or_insert_with(stored);
            if index > *highest {
                *highest = index;
                part.commit(group, index);
            }
        };
        for call in ops.chunk_by(|a, b| a.call == b.call) {
            let Queued { group, incarnation, .. } = call[0];
            let (refusal, mut part) = (self.refusals.get(&group), WriteBatch::with_capacity(call.len()));
            for Queued { op, .. } in call {
                match op {
                    // A vote needs no free space, so it is still written after a refused entry.
                    Op::Vote(vote) => _ = part.vote(group, vote.clone()),
                    Op::Commit(index) => {
                        commit(
                            &mut part,
                            group,
                            refusal.map_or(*index, |refusal| refusal.matching.min(*index)),
                        );
                    }
                    _ if refusal.is_some() => {}
                    Op::Truncate(from) => _ = part.truncate_suffix(group, *from),
                    Op::Append(entry) => _ = part.append(group, entry.clone()),
                    Op::Records(Records { applied, changes }) => {
                        commit(&mut part, group, *applied);
                        for (key, value) in changes {
                            match value {
                                Some(value) => part.put_record(group, key, value),
                                None => part.delete_record(group, key),
                            };
                        }
                    }
                }
            }
            if !part.is_empty() {
                batch.expect_incarnation(group, incarnation).join(part);
            }
        }
        batch
    }
}

/// Where to split two or more operations: between calls if there are several, otherwise in the middle.
fn middle(ops: &[Queued]) -> usize {
    let (first, last) = (ops[0].call, ops[ops.len() - 1].call);
    if first == last { ops.len() / 2 } else { ops.partition_point(|op| op.call <= first.midpoint(last)) }
}
