//! The frames that are not durable yet, in position order. No locks, files or threads are involved here.
//!
//! A frame is the unit of group commit: the batches that share one write and one fsync. It is first queued, where new
//! batches join it, and then in flight until it is acknowledged. At all times `durable <= written <= submitted`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use seawall_format::record::Record;
use seawall_format::space::Content;
use seawall_format::types::{GroupId, Position};
use smallvec::SmallVec;

use super::Callbacks;
use super::gate::Gate;
use crate::admission::{Admission, Backlog, Load};
use crate::state::submit::ValidatedBatch;

/// The number of empty frames kept for reuse: one to fill, one to write and one to sync.
const POOL_SIZE: usize = 3;

/// One frame. It is boxed, so that moving it between the lists is cheap.
#[derive(Default)]
pub(super) struct Frame {
    /// The position of its last record.
    pub(super) last: Position,
    /// Extended while the frame is queued. After that, the writing thread reads them without the mutex.
    pub(super) records: Arc<Vec<Record>>,
    pub(super) content: Content,
    /// An upper bound on the encoded state of all groups at any point up to `last`.
    pub(super) largest_state: u64,
    pub(super) gate: Arc<Gate>,
    pub(super) callbacks: Callbacks,
    pub(super) inline_callbacks: Callbacks,
    /// What admission charged for its batches, by the first group of each batch.
    pub(super) loads: Vec<(GroupId, Load)>,
    /// When its first batch arrived.
    created: Option<Instant>,
}

impl Frame {
    #[inline(always)]
    fn append(&mut self, draft: &mut ValidatedBatch, group: GroupId, last: Position) {
        assert!(self.last < last, "positions ascend");
        self.content = self.content.and(&draft.content());
        let records = Arc::get_mut(&mut self.records).expect("a queued frame is not being written");
        if records.is_empty() {
            self.created = Some(Instant::now());
            std::mem::swap(records, &mut draft.records);
        } else {
            records.append(&mut draft.records);
        }
        assert_eq!(self.content.records, records.len() as u64, "each record is counted");
        self.last = last;
        let ValidatedBatch { bytes, entries, .. } = *draft;
        match self.loads.last_mut().filter(|(of, _)| *of == group) {
            Some((_, load)) => *load = Load { bytes: load.bytes + bytes, entries: load.entries + entries },
            None => self.loads.push((group, Load { bytes, entries })),
        }
    }

    /// Moves the waiters of a failed frame into a frame without records. The writing thread may still use the original.
    pub(super) fn take_waiters(&mut self) -> Box<Self> {
        let callbacks = std::mem::take(&mut self.callbacks);
        let inline_callbacks = std::mem::take(&mut self.inline_callbacks);
        Box::new(Self { gate: self.gate.clone(), callbacks, inline_callbacks, ..Self::default() })
    }

    /// Empties the frame for reuse, unless its records are still shared. Freeing them can be slow: hold no lock.
    pub(super) fn cleared(mut self: Box<Self>) -> Option<Box<Self>> {
        assert!(self.callbacks.is_empty() && self.inline_callbacks.is_empty(), "callbacks are drained");
        Arc::get_mut(&mut self.records)?.clear();
        (self.content, self.gate) = Default::default();
        Some(self)
    }
}

/// A frame between the start of its write and its acknowledgement.
pub(super) struct InFlight {
    pub(super) frame: Box<Frame>,
    /// Its length in the segment, or zero until the write has returned.
    pub(super) span: u64,
    pub(super) is_synced: bool,
    /// The application holds it as a [`Flush`](crate::Flush), and may never sync it.
    pub(super) by_application: bool,
    /// When its write began. `None` once its write or fsync has returned without making it durable.
    pub(super) started: Option<Instant>,
}

/// The part of the log that is not durable yet.
#[derive(Default)]
pub(crate) struct Frames {
    pub(crate) submitted: Position,
    /// Records up to here may have reached the kernel.
    pub(crate) written: Position,
    pub(crate) durable: Position,
    /// The durable watermark in the header of the newest frame.
    pub(super) watermark: Position,
    pub(super) queued: VecDeque<Box<Frame>>,
    pub(super) in_flight: VecDeque<InFlight>,
    /// A thread has the exclusive right to change the log.
    pub(super) is_writing: bool,
    pool: SmallVec<Box<Frame>, POOL_SIZE>,
}

impl Frames {
    pub(super) fn after(position: Position) -> Self {
        Self { submitted: position, written: position, durable: position, ..Self::default() }
    }

    /// The record at a position that is not durable yet.
    pub(crate) fn record(&self, position: Position) -> &Record {
        let frame = self.iter().find(|frame| frame.last >= position).expect("it is queued or in flight");
        let from_end = usize::try_from(frame.last.0 - position.0).expect("in memory");
        frame.records.iter().nth_back(from_end).expect("the frame starts at or before the position")
    }

    /// The age of the oldest record that is not durable.
    pub(crate) fn age(&self) -> Option<Duration> {
        Some(self.iter().next()?.created?.elapsed())
    }

    /// Whether everything submitted is durable and no thread is changing the log. An empty `in_flight` would not prove
    /// that, because closing the queue drops the application's unsynced flushes from it.
    pub(crate) fn is_idle(&self) -> bool {
        !self.is_writing && self.durable == self.submitted
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Frame> {
        self.in_flight.iter().map(|sent| &sent.frame).chain(&self.queued).map(|frame| &**frame)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Frame> {
        let in_flight = self.in_flight.iter_mut().map(|sent| &mut sent.frame);
        in_flight.chain(&mut self.queued).map(|frame| &mut **frame)
    }

    /// The frame that holds a position whose outcome is open.
    #[inline]
    pub(super) fn holding(&mut self, position: Position) -> &mut Frame {
        if self.queued.back().is_some_and(|frame| frame.last == position) {
            return self.queued.back_mut().expect("checked above");
        }
        self.iter_mut().find(|frame| frame.last >= position).expect("it is queued or in flight")
    }

    /// Moves the records of a batch into the last queued frame if admission allows it, or else into a new frame.
    #[inline(always)]
    pub(super) fn push(&mut self, draft: &mut ValidatedBatch, group: GroupId, admission: &Admission) {
        assert!(self.written <= self.submitted, "nothing is written before it is submitted");
        self.submitted = Position(self.submitted.0 + draft.records.len() as u64);
        let frame = match self.queued.back_mut() {
            Some(frame) if admission.may_join(&frame.content, &draft.content()) => frame,
            _ => {
                self.queued.push_back(self.pool.pop().unwrap_or_default());
                self.queued.back_mut().expect("just pushed")
            }
        };
        frame.largest_state = admission.space().largest_state();
        frame.append(draft, group, self.submitted);
        assert!(frame.content.bytes() <= admission.space().frame, "admission allows no larger frame");
    }

    pub(super) fn begin_writing(&mut self) {
        assert!(!self.is_writing, "one thread writes at a time");
        self.is_writing = true;
    }

    /// Records a successful fsync, and advances `durable` over all frames that are now synced without a gap.
    pub(super) fn note_synced(&mut self, last: Position) {
        self.in_flight.iter_mut().for_each(|sent| sent.is_synced |= sent.frame.last == last);
        failpoint!(AckOutOfOrder, self.in_flight.iter_mut().for_each(|f| f.is_synced |= f.frame.last < last));
        failpoint!(AckLateWriter, self.durable = self.written);
        let open = self.in_flight.iter().skip_while(|sent| sent.frame.last <= self.durable);
        if let Some(synced) = open.take_while(|sent| sent.is_synced).last() {
            assert!(synced.frame.last > self.durable, "the durable position never goes back");
            self.durable = synced.frame.last;
        }
        assert!(self.durable <= self.written, "nothing is durable before it is written");
    }

    /// Records that no system call for this frame is in progress any more, so that it does not count as a stall.
    pub(super) fn note_returned(&mut self, last: Position) {
        self.in_flight.iter_mut().filter(|sent| sent.frame.last == last).for_each(|sent| sent.started = None);
    }

    pub(super) fn pop_durable(&mut self) -> Option<InFlight> {
        self.in_flight.front().filter(|sent| sent.is_synced && sent.frame.last <= self.durable)?;
        self.in_flight.pop_front()
    }

    pub(super) fn reuse(&mut self, frame: Box<Frame>) {
        assert!(frame.records.is_empty(), "no record is written twice");
        if self.pool.len() < POOL_SIZE {
            self.pool.push(frame);
        }
    }
}

impl Backlog for Frames {
    fn queued(&self) -> impl DoubleEndedIterator<Item = bool> + ExactSizeIterator {
        self.queued.iter().map(|frame| frame.content.is_control())
    }

    fn is_writing(&self) -> bool {
        self.is_writing
    }
}
