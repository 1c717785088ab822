//! The commit queue's interface to background work: the requests that it raises, and the calls that serve them.
//!
//! The requests are stored under the queue's mutex, so a background thread cannot miss one between checking and going to
//! sleep. No call here holds that mutex across I/O.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use seawall_format::types::{Position, SegmentId};

use super::{CommitQueue, State};
use crate::admission::MissingSpace;
use crate::log::{LogTail, Segments, len_for_overwrites};
use crate::sync::{Condvar, Mutex, lock};
use crate::types::error::Result;

/// What the background threads sleep on. All three condition variables belong to the queue's mutex.
pub(super) struct Signals {
    maintenance: Condvar,
    /// Wakes the rewrite thread each time the log has grown by a quarter of a segment.
    progress: Condvar,
    /// Wakes the stall watchers when the queue closes.
    closed: Condvar,
    rotated_at: Mutex<Instant>,
    /// Whether a simulator serves the maintenance requests in place of the thread.
    is_simulated: AtomicBool,
}

impl Signals {
    pub(super) fn new() -> Self {
        let (maintenance, progress, closed, is_simulated) = Default::default();
        Self { maintenance, progress, closed, rotated_at: Mutex::new(Instant::now()), is_simulated }
    }
}

/// The requests and results of background work.
pub(super) struct BackgroundState {
    needs_maintenance: bool,
    /// The last segment for which a successor was requested.
    successor_of: SegmentId,
    /// The durable watermark that is stored in the high-water file.
    watermark: Position,
    /// The start of the latest operation that may stall.
    last_start: Instant,
    /// The start of each unfinished [`SpaceRequest`].
    space_requests: Vec<Instant>,
    /// The start of a rotation in progress that no frame caused. Batches wait behind it.
    pub(super) rotation: Option<Instant>,
}

impl BackgroundState {
    pub(super) fn new(watermark: Position) -> Self {
        let (successor_of, last_start) = (SegmentId(0), Instant::now());
        Self {
            needs_maintenance: false,
            successor_of,
            watermark,
            last_start,
            space_requests: Vec::new(),
            rotation: None,
        }
    }

    /// Returns the start time of an operation that may stall. No two are equal, so it also identifies the operation.
    pub(super) fn start_operation(&mut self) -> Instant {
        self.last_start = Instant::now().max(self.last_start + Duration::from_nanos(1));
        self.last_start
    }
}

/// A caller's wait for disk space. The stall watchers see it until [`CommitQueue::finish_request`] is called.
#[derive(Clone, Copy)]
pub(crate) struct SpaceRequest {
    pub(crate) shortage: MissingSpace,
    /// The durable position when the request was made. Segments that are dead as of this position may be recycled.
    pub(crate) durable: Position,
    started: Instant,
}

impl SpaceRequest {
    #[cold]
    pub(super) fn register(state: &mut State, shortage: MissingSpace) -> Self {
        let started = state.background.start_operation();
        state.background.space_requests.push(started);
        Self { shortage, durable: state.frames.durable, started }
    }
}

impl State {
    /// The length to which the segments of an idle store can shrink.
    pub(crate) fn shortest_segment(&self, segments: &Segments) -> u64 {
        let for_records =
            len_for_overwrites(&segments.shape, self.groups.iter().map(|(_, group)| &group.state));
        // The room for a log manifest includes the state, and would hide this bug.
        failpoint!(ShrunkBelowState, return for_records);
        self.admission.shortest_segment(segments).max(for_records).max(segments.len_for_manifest())
    }

    /// Takes the maintenance request, if there is one, and returns whether the active segment needs a successor.
    fn take_maintenance(&mut self) -> Option<bool> {
        let is_requested = self.poison.is_none() && std::mem::take(&mut self.background.needs_maintenance);
        is_requested.then(|| self.background.successor_of == self.admission.tail().segment)
    }

    pub(super) fn has_stale_watermark(&self) -> bool {
        self.frames.durable > self.background.watermark
    }

    /// The highest durable watermark that has been written.
    pub(crate) fn watermark(&self) -> Position {
        self.frames.watermark.max(self.background.watermark)
    }

    /// The operations that wait for the disk, as pairs of their start and their last progress. These are the frames that
    /// the engine itself commits, a rotation, and the space requests, which last advanced at `preallocated`.
    pub(crate) fn disk_operations(&self, preallocated: Instant) -> impl Iterator<Item = (Instant, Instant)> {
        let frames = self.frames.in_flight.iter().filter(|sent| !sent.by_application && !sent.is_synced);
        let requests = self.background.space_requests.iter().map(move |at| (*at, preallocated.max(*at)));
        frames
            .filter_map(|sent| sent.started)
            .chain(self.background.rotation)
            .map(|start| (start, start))
            .chain(requests)
    }
}

impl CommitQueue {
    /// Wakes the background threads that a write has made work for. `previous` is the end of the log before that write.
    pub(super) fn note_progress(&self, state: &mut State, previous: LogTail) {
        let tail = state.admission.tail();
        let has_rotated = previous.segment != tail.segment;
        // The bound on a full segment's bytes can exceed its length, which already counts as the next segment's first quarter.
        if has_rotated || previous.quarter() != tail.quarter() {
            self.note_quarter(has_rotated);
        }
        let is_due = state.admission.wants_successor() && state.background.successor_of != tail.segment;
        if is_due && self.has_maintainer() {
            state.background.successor_of = tail.segment;
        }
        if (is_due || has_rotated) && self.has_maintainer() {
            state.background.needs_maintenance = true;
            self.background.maintenance.notify_one();
        }
    }

    #[cold]
    fn note_quarter(&self, has_rotated: bool) {
        if has_rotated {
            let gap = std::mem::replace(&mut *lock(&self.background.rotated_at), Instant::now()).elapsed();
            // Only the rewrite thread would notice when the store becomes quiet again.
            if self.has_threads() && self.options.merge.is_some() {
                self.segments.catalog().policy.note_gap(gap);
            }
        }
        self.background.progress.notify_all();
    }

    /// Wakes the driver and all background threads, which exit when they find the queue closed.
    pub(super) fn wake_threads(&self) {
        let Signals { maintenance, closed, progress, .. } = &self.background;
        for condvar in [&self.driver, maintenance, closed, progress] {
            condvar.notify_all();
        }
    }

    /// Whether maintenance requests are served, so that callers may leave work for later.
    pub(crate) fn has_maintainer(&self) -> bool {
        self.has_threads() || self.background.is_simulated.load(Ordering::Relaxed)
    }

    /// Raises maintenance requests from now on, although there is no thread to serve them.
    #[cfg(feature = "mem")]
    pub(crate) fn simulate_maintainer(&self) {
        self.background.is_simulated.store(true, Ordering::Relaxed);
        self.request_maintenance();
    }

    /// Like [`CommitQueue::next_maintenance`], but returns `None` instead of waiting.
    #[cfg(feature = "mem")]
    pub(crate) fn pending_maintenance(&self) -> Option<bool> {
        self.lock().take_maintenance()
    }

    /// Wakes the maintenance thread. Returns `false` if the store runs without threads.
    pub(crate) fn request_maintenance(&self) -> bool {
        if self.has_maintainer() {
            self.lock().background.needs_maintenance = true;
            self.background.maintenance.notify_one();
        }
        self.has_maintainer()
    }

    /// Waits for a maintenance request, and returns whether the active segment needs a successor. `None` once closed.
    pub(crate) fn next_maintenance(&self) -> Option<bool> {
        let mut state = self.lock();
        while !state.closed {
            if let Some(needs_successor) = state.take_maintenance() {
                return Some(needs_successor);
            }
            state = self.recover(self.background.maintenance.wait(state));
        }
        None
    }

    /// Records that the high-water file now holds this durable watermark.
    pub(crate) fn note_watermark(&self, position: Position) {
        let mut state = self.lock();
        state.background.watermark = state.background.watermark.max(position);
        failpoint!(IdleMarkTooEarly, return);
        assert!(
            state.background.watermark <= state.frames.durable,
            "the watermark covers only durable records"
        );
    }

    pub(crate) fn request_space(&self, shortage: MissingSpace) -> SpaceRequest {
        SpaceRequest::register(&mut self.lock(), shortage)
    }

    pub(crate) fn finish_request(&self, request: SpaceRequest) {
        let mut state = self.lock();
        state.background.space_requests.retain(|started| *started != request.started);
        self.notify(state);
    }

    /// Waits until a request is finished or the store is abandoned.
    pub(crate) fn wait_for_request(&self, request: SpaceRequest) {
        let mut state = self.lock();
        while state.background.space_requests.contains(&request.started) && !state.abandoned {
            state = self.sleep(state, None);
        }
    }

    /// Lets admission know that the preallocated segments may have become longer.
    pub(crate) fn update_segment_size(&self) {
        self.lock().admission.update_segment_size(&self.segments);
    }

    /// Lowers the minimum segment size as far as the state allows, and returns it. Returns `None` unless the log still ends
    /// at `sealed`, the end of a sealed segment, because later frames were admitted for longer segments.
    pub(crate) fn lower_segment_size(&self, sealed: Position) -> Option<u64> {
        let mut state =
            Some(self.lock()).filter(|state| state.frames.is_idle() && state.frames.submitted == sealed)?;
        let shortest = state.shortest_segment(&self.segments);
        let min_segment_len = {
            let policy = &mut self.segments.catalog().policy;
            policy.min_segment_len = policy.min_segment_len.min(shortest);
            policy.forget_growth();
            policy.min_segment_len
        };
        state.admission.update_segment_size(&self.segments);
        Some(min_segment_len)
    }

    pub(crate) fn set_in_headroom(&self, is_in_headroom: bool) {
        self.lock().admission.set_in_headroom(is_in_headroom);
    }

    /// Deletes the extra segments that a busy store kept. Each is chosen under the mutex while nothing is queued, so that
    /// no admitted batch can be counting on it.
    pub(crate) fn trim_segments(&self) -> Result<()> {
        let if_empty =
            || Some(self.lock()).filter(|state| !state.frames.is_writing && state.frames.queued.is_empty());
        self.segments.trim(if_empty).inspect_err(|e| self.poison_on(e))
    }

    pub(crate) fn since_rotation(&self) -> Duration {
        lock(&self.background.rotated_at).elapsed()
    }

    /// Sleeps until the end of the log leaves the quarter segment `seen` (`None` for the current one) or the timeout
    /// expires. Returns the quarter and the durable position. Fails at once if the queue is poisoned or closed.
    pub(crate) fn wait_for_progress(&self, seen: Option<u64>, timeout: Duration) -> Result<(u64, Position)> {
        let mut state = self.lock();
        state.check_writable()?;
        if seen.is_none_or(|seen| seen == state.admission.tail().quarter()) {
            state = self.sleep_on(&self.background.progress, state, timeout);
        }
        Ok((state.admission.tail().quarter(), state.frames.durable))
    }

    /// Waits until a written position is durable, without leading. Returns `false` instead of waiting if the application
    /// may have to sync it, because the calling thread may be the one that holds the flush.
    pub(crate) fn wait_until_durable(&self, position: Position) -> Result<bool> {
        loop {
            let state = self.lock();
            state.check_writable()?;
            let is_durable = state.frames.durable >= position;
            let is_held = state.frames.in_flight.iter().any(|sent| sent.by_application);
            if is_durable || is_held || !self.has_threads() {
                return Ok(is_durable);
            }
            drop(self.sleep(state, None));
        }
    }

    /// Sleeps until the queue is closed or the timeout expires.
    pub(crate) fn wait_for_close(&self, timeout: Duration) {
        let state = self.lock();
        if !state.closed {
            drop(self.sleep_on(&self.background.closed, state, timeout));
        }
    }
}
