//! Everything under the commit queue's mutex, and the read-only view that the rest of the engine gets of it.

use std::time::Duration;

use seawall_format::record::Record;
use seawall_format::space::Space;
use seawall_format::types::{Outcome, Position};
use smallvec::SmallVec;

use super::background::BackgroundState;
use super::frames::{Frame, Frames, InFlight};
use super::policy::BatchingPolicy;
use crate::admission::{Admission, Losses};
use crate::log::Log;
use crate::state::submit::{SubmittedGroup, SubmittedGroups, ValidatedBatch};
use crate::types::error::{Error, Result};
use crate::types::options::Options;

/// Frames whose outcome is known but not yet delivered, in position order.
pub(super) type Completed = SmallVec<(Box<Frame>, Outcome), 1>;

/// The submitted state. Code outside the queue gets only shared references to it.
pub(crate) struct State {
    /// Every group with all submitted batches applied, whether or not they are durable.
    pub(crate) groups: SubmittedGroups,
    pub(crate) frames: Frames,
    pub(crate) admission: Admission,
    pub(crate) losses: Losses,
    /// The first error that left the contents of the disk in doubt.
    pub(crate) poison: Option<String>,
    pub(crate) closed: bool,
    /// Closed without waiting for the calls in progress.
    pub(super) abandoned: bool,
    /// The records of the batch being validated. Kept here to reuse the memory.
    pub(super) draft: ValidatedBatch,
    pub(super) policy: BatchingPolicy,
    pub(super) background: BackgroundState,
    /// The number of threads asleep on the queue's `changed`. While it is zero, notifications are skipped.
    pub(super) sleepers: usize,
    /// The driver thread was asked to commit the queued frames. Cleared when the last of them is taken.
    pub(super) needs_driver: bool,
    /// A deferred batch may be queued, and the driver thread is already timing it.
    pub(super) has_deferred: bool,
}

/// What validation works on: it applies a batch to `groups` and leaves its records in `draft`, or fails and changes nothing.
pub(crate) struct Validation<'a> {
    pub(crate) groups: &'a mut SubmittedGroups,
    pub(crate) draft: &'a mut ValidatedBatch,
    pub(crate) frames: &'a Frames,
}

impl State {
    pub(super) fn new(log: &Log, longest: Space, losses: Losses, options: &Options) -> Self {
        Self {
            groups: log.groups.iter().map(|(id, group)| (*id, SubmittedGroup::new(group.clone()))).collect(),
            frames: Frames::after(log.position),
            admission: Admission::new(log, longest, options),
            losses,
            poison: None,
            closed: false,
            abandoned: false,
            draft: ValidatedBatch::default(),
            policy: BatchingPolicy::default(),
            background: BackgroundState::new(log.position),
            sleepers: 0,
            needs_driver: false,
            has_deferred: false,
        }
    }

    #[inline]
    pub(crate) fn check_poison(&self) -> Result<()> {
        self.poison.as_ref().map_or(Ok(()), |cause| Err(Error::Poisoned { cause: cause.clone() }))
    }

    #[inline]
    pub(super) fn check_writable(&self) -> Result<()> {
        self.check_poison()?;
        if self.closed { Err(Error::Closed) } else { Ok(()) }
    }

    /// Why a batch did not become durable.
    pub(crate) fn failure(&self) -> String {
        self.poison.clone().unwrap_or_else(|| "the handle was closed".into())
    }

    pub(super) fn set_poison(&mut self, cause: &str) {
        if self.poison.is_none() {
            tracing::error!(cause, "poisoned");
            metrics::counter!("seawall_poisoned").increment(1);
            self.poison = Some(cause.to_owned());
        }
    }

    /// The outcome of all records up to `position`, or `None` while it is open.
    pub(super) fn outcome(&self, position: Position) -> Option<Outcome> {
        if position <= self.frames.durable {
            Some(Outcome::Durable)
        } else if !self.has_ended() {
            None
        } else if position > self.frames.written {
            Some(Outcome::NotDurable)
        } else {
            Some(Outcome::Unknown)
        }
    }

    /// Whether nothing more can become durable. A closed queue first waits for its fsyncs, to keep outcomes in order.
    fn has_ended(&self) -> bool {
        self.poison.is_some() || (self.closed && self.frames.in_flight.is_empty())
    }

    /// Validates an admitted batch, applies the rules that depend on its records, and queues it.
    #[inline(always)]
    pub(super) fn enqueue(&mut self, validate: impl FnOnce(Validation) -> Result<()>) -> Result<()> {
        let Self { groups, draft, frames, admission, losses, .. } = self;
        validate(Validation { groups, draft, frames })?;
        if !losses.all().is_empty() || draft.growth > 0 {
            let left = losses.after(&draft.records);
            let left = left.and_then(|left| admission.check_growth(draft.growth).map(|()| left));
            losses.apply(left.inspect_err(|_| draft.take_back(groups))?);
        }
        if let Some(group) = draft.records.first().map(|first| first.name.group) {
            admission.charge(groups, group, draft);
            frames.push(draft, group, admission);
        }
        draft.clear();
        Ok(())
    }

    /// Like [`State::enqueue`], but returns the batch's records instead of queueing them, and changes nothing.
    pub(super) fn dry_run(&mut self, validate: impl FnOnce(Validation) -> Result<()>) -> Result<Vec<Record>> {
        let Self { groups, draft, frames, admission, losses, .. } = self;
        validate(Validation { groups, draft, frames })?;
        let (records, growth) = (std::mem::take(&mut draft.records), draft.growth);
        draft.take_back(groups);
        losses.after(&records)?;
        admission.check_growth_limit(growth).map(|()| records)
    }

    /// Whether the first queued frame may be written now. A flush by the application bypasses the batching policy.
    pub(super) fn may_write(&self, options: &Options, by_application: bool) -> bool {
        let Frames { queued, in_flight, is_writing, .. } = &self.frames;
        let Some(next) = queued.front().filter(|_| !is_writing && !self.closed) else { return false };
        let Some(previous) = in_flight.back() else { return true };
        let unsynced: u64 = in_flight.iter().map(|sent| sent.span + sent.frame.content.tables()).sum();
        in_flight.len() < options.max_syncs_in_flight as usize
            && self.admission.is_recoverable(&next.content, unsynced + previous.frame.content.echo())
            && (by_application || BatchingPolicy::should_overlap(&previous.frame, next))
    }

    /// How long the leader of the first queued frame should still wait for more batches, if at all.
    #[inline]
    pub(super) fn commit_delay(&self) -> Option<Duration> {
        self.policy.commit_delay(self.frames.queued.front().map(|next| &**next))
    }

    /// Removes the frames that have become durable. If the queue has ended, also returns the waiters of all other frames.
    pub(super) fn take_completed(&mut self) -> Completed {
        let mut completed = Completed::new();
        while let Some(InFlight { mut frame, started, .. }) = self.frames.pop_durable() {
            self.policy.note_durable(&frame.gate, started, !self.frames.queued.is_empty());
            for (group, load) in frame.loads.drain(..) {
                self.admission.release(&mut self.groups, group, load);
            }
            let previous = completed.last().map_or(Position(0), |(previous, _)| previous.last);
            assert!(previous < frame.last, "frames complete in order");
            completed.push((frame, Outcome::Durable));
        }
        if self.has_ended() {
            let outcomes: Vec<_> = self.frames.iter().filter_map(|frame| self.outcome(frame.last)).collect();
            let open = self.frames.iter_mut().zip(outcomes).filter(|(it, _)| it.gate.outcome().is_none());
            completed.extend(open.map(|(frame, outcome)| (frame.take_waiters(), outcome)));
        }
        if self.closed && self.has_ended() {
            self.frames.queued.clear();
        }
        completed
    }

    /// Completes every frame of a closed queue, including flushes that the application holds and has not acknowledged.
    pub(super) fn take_all(&mut self) -> Completed {
        let held = std::mem::take(&mut self.frames.in_flight).into_iter().map(|held| held.frame);
        let open = held.filter(|frame| frame.gate.outcome().is_none());
        let complete = |frame: Box<Frame>| self.outcome(frame.last).map(|outcome| (frame, outcome));
        let mut completed: Completed = open.map(complete).collect::<Option<_>>().expect("it is closed");
        completed.extend(self.take_completed());
        assert!(self.frames.queued.is_empty(), "a closed queue keeps no frame");
        completed
    }
}
