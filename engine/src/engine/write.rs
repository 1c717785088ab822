//! The engine's write methods. Each submits one batch to the commit queue, and some also wait until it is durable.

use std::time::{Duration, Instant};

use seawall_format::types::{
    Digest, Entry, GroupId, Index, LogId, Outcome, Position, SnapshotOwner, SnapshotPointer, Vote,
};

use super::submitted::EarlierRecords;
use super::{RawEngine, Shared, replacement};
use crate::admission::{self, MissingSpace};
use crate::commit::{Accepted, RawFlush, RawTicket, State, Submission, Validation};
use crate::metadata::identity::Feature;
use crate::state::submit::{Op, WriteBatch, examine};
use crate::types::error::{Error, Result};

impl RawEngine {
    pub(crate) fn write(&self, mut batch: WriteBatch) -> Result<RawTicket> {
        Ok(self.submit(&mut batch)?.ticket())
    }

    pub(crate) fn fits(&self, batch: &WriteBatch) -> bool {
        admission::check_size(batch, &self.shared.space, &self.shared.options).is_ok()
    }

    pub(crate) fn write_then(
        &self,
        mut batch: WriteBatch,
        callback: impl FnOnce(Outcome) + Send + 'static,
    ) -> Result<Position> {
        Ok(self.submit(&mut batch)?.on_durable(callback))
    }

    pub(crate) fn write_timeout(&self, mut batch: WriteBatch, timeout: Duration) -> Result<RawTicket> {
        // `None` if the deadline overflows, which means no timeout.
        let deadline = Instant::now().checked_add(timeout);
        loop {
            match self.submit(&mut batch).map(Accepted::ticket) {
                Err(Error::Overloaded { .. }) => {}
                other => return other,
            }
            let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
            if left.is_some_and(|left| left.is_zero()) {
                return Err(Error::TimedOut { waited: timeout });
            }
            self.shared.queue.wait_for_capacity(left);
        }
    }

    pub(crate) fn begin_flush(&self) -> Result<Option<RawFlush>> {
        self.shared.queue.begin_flush()
    }

    /// Queues a batch. Fails at once on the in-flight limit, leaving the batch intact, but waits for disk space.
    fn submit(&self, batch: &mut WriteBatch) -> Result<Accepted<'_>> {
        let Shared { queue, background, segments, space, options, .. } = &*self.shared;
        admission::check_size(batch, space, options)?;
        if self.shared.compressor.is_active() && !batch.is_encoded() {
            self.encode(batch)?;
            // An entry that starts with the marker grows.
            admission::check_size(batch, space, options)?;
        }
        if batch.weight().has_records && !self.is_feature_durable(Feature::ApplicationRecords) {
            self.enable_records_for(batch)?;
        }
        let group = batch.ops().first().map(|(group, _)| *group).unwrap_or_default();
        let mut weight = *batch.weight();
        loop {
            let request = match queue.submit(group, &weight, |validation| self.validate(batch, validation)) {
                Ok(Submission::Accepted(accepted)) => return Ok(accepted),
                Ok(Submission::NeedsSpace(request)) => request,
                Err(e) => return Err(self.rejected(batch, e)),
            };
            if weight.is_divisible
                && matches!(request.shortage, MissingSpace::SegmentSize(len) if segments.would_crowd_disk(len))
            {
                queue.finish_request(request);
                return Err(Error::NoSpace { doing: "making room for a large batch" });
            }
            let is_for_growth = matches!(request.shortage, MissingSpace::SegmentSize(_)) && weight.growth > 0;
            match background.serve(request, admission::priority(&weight)) {
                // `growth` is an upper bound: a long vote or a record may only replace another. Check again after validation.
                Err(Error::NoSpace { .. }) if is_for_growth => weight.growth = 0,
                Err(Error::NoSpace { .. }) if self.try_end_stale_offers() => {}
                served => served?,
            }
        }
    }

    /// An entry that is appended again is compared with the stored one, which may turn out to be corrupt.
    #[cold]
    fn rejected(&self, batch: &WriteBatch, error: Error) -> Error {
        for (group, op) in batch.ops().iter().filter(|_| matches!(error, Error::Damaged { .. })) {
            if let Op::Append(entry) = op {
                self.shared.recheck_entry(*group, entry.id.index);
            }
        }
        error
    }

    /// Checks a batch against the rules of the Raft log, and turns it into records.
    #[inline(always)]
    pub(super) fn validate(&self, batch: &mut WriteBatch, validation: Validation<'_>) -> Result<()> {
        let Validation { groups, draft, frames } = validation;
        if self.replacement.is_some() {
            replacement::check_recovering(groups, batch)?;
        }
        if self.gate.holds_any() {
            self.gate.check(groups, batch)?;
        }
        let earlier = EarlierRecords { shared: &self.shared, frames };
        examine(groups, &earlier, frames.durable, frames.submitted, batch, draft)
            .inspect_err(count_regression)
    }

    pub(crate) fn create_group(&self, group: GroupId) -> Result<()> {
        self.durably(group, Op::Create)
    }

    pub(crate) fn remove_group(&self, group: GroupId) -> Result<()> {
        self.durably(group, Op::Remove).inspect(|()| self.end_stale_offers())
    }

    pub(crate) fn append(&self, group: GroupId, entries: &[Entry]) -> Result<()> {
        let mut batch = WriteBatch::with_capacity(entries.len());
        for entry in entries {
            batch.append(group, entry.clone());
        }
        self.commit_batch(batch)
    }

    pub(crate) fn save_vote(&self, group: GroupId, vote: Vote) -> Result<()> {
        self.durably(group, Op::Vote(vote.into()))
    }

    pub(crate) fn commit(&self, group: GroupId, index: Index) -> Result<()> {
        self.durably(group, Op::Commit(index))
    }

    pub(crate) fn truncate_suffix(&self, group: GroupId, from: Index) -> Result<()> {
        self.durably(group, Op::Truncate(from))
    }

    pub(crate) fn compact_prefix(&self, group: GroupId, upto: Index) -> Result<()> {
        let _span = tracing::debug_span!("compact", group = group.0, upto = upto.0).entered();
        self.durably(group, Op::Compact(upto))
    }

    pub(crate) fn record_external_snapshot(&self, group: GroupId, id: LogId, digest: Digest) -> Result<()> {
        self.durably(group, Op::Snapshot(SnapshotPointer { id, owner: SnapshotOwner::External, digest }))
    }

    pub(crate) fn durably(&self, group: GroupId, op: Op) -> Result<()> {
        let mut batch = WriteBatch::new();
        batch.push(group, op);
        self.commit_batch(batch)
    }

    pub(crate) fn commit_batch(&self, batch: WriteBatch) -> Result<()> {
        self.await_durable(&self.write(batch)?)
    }

    pub(crate) fn await_durable(&self, ticket: &RawTicket) -> Result<()> {
        let outcome = ticket.wait();
        if outcome == Outcome::Durable {
            self.tidy(ticket.position());
            return Ok(());
        }
        Err(Error::NotAcknowledged { outcome, cause: self.shared.queue.read(State::failure) })
    }
}

/// Counts an attempt to lower the commit index, which means that the application has violated a Raft invariant.
fn count_regression(error: &Error) {
    if let Error::CommitOutOfRange { offered, present, .. } = error
        && offered < present
    {
        metrics::gauge!("commit_index_monotonic").set(0.0);
        metrics::counter!("seawall_invariant_violations").increment(1);
    }
}
