//! From submitted to durable: the queue, flushes, outcomes, callbacks.
//!
//! I own who may write and who is told. (C1) Positions are given under one lock, in the order of
//! submission. (C2) One thread writes at a time; syncs overlap, each on a description of its own that
//! was opened before the writes it covers (L9). (C3) A batch is acknowledged when its own sync and
//! those of all earlier ones returned success. (C4) The first failed write or sync poisons: what is
//! not acknowledged is Unknown, what was never written NotDurable, and this handle never says
//! Durable again. (C5) Every callback is called once, in position order, under no lock. (C12) A thread that panics while it
//! writes or syncs, or while it changes the state, poisons like a failed write; nobody else panics for it, and nobody waits
//! for ever. I do not know what a record means, nor which thread writes a frame (see leading).
//!
//! Nobody waits for a write or a sync but who asked for durability, or for room: they are made under no lock but the
//! log's, which the writer alone takes (C13). Lock order: front, then catalog or delivery; log, then catalog.

use std::collections::BTreeSet;
use std::sync::{Arc, LockResult, PoisonError};
use std::time::{Duration, Instant};

use smallvec::SmallVec;

use crate::error::{Error, Result};
use crate::evidence::Journal;
use crate::frame::{self, FrameKind};
use crate::highwater;
use crate::identity::{self, Feature};
use crate::log::merge::Merger;
use crate::log::{Log, LogTail, Segments};
use crate::options::{Driver, Options};
use crate::planted::Bug;
use crate::record::{Kind, Record};
use crate::snapshot::usage::ChunkUse;
use crate::space::{Content, Space};
use crate::sync::{Condvar, Mutex, MutexGuard, Process, Worker, lock, unwound};
use crate::types::{Digest, Epoch, Position, SegmentId};
use crate::vfs::{File, Vfs};

mod awaited;
mod callbacks;
mod company;
mod delivery;
mod findings;
mod flush;
mod front;
mod leading;
mod merging;
mod room;
mod stall;
pub(crate) mod throttle;
mod ticket;
mod upkeep;
mod uptime;

pub use awaited::TicketFuture;
use callbacks::{Callback, Callbacks};
use delivery::{Delivery, call_waiting};
use flush::Written;
pub use flush::{Flush, Synced};
use front::{Flight, Forming, Frame, Settled};
pub(crate) use front::{Frames, Front};
pub(crate) use room::Lack;
pub use ticket::Ticket;

/// A frame that is to be written now.
struct Taken {
    content: Content,
    last: Position,
    mark: Position,
    control: bool,
    largest_state: u64,
    records: Arc<Vec<Record>>,
}

/// Everything that handles, tickets and threads share.
pub(crate) struct Shared<V: Vfs> {
    pub(crate) front: Mutex<Front>,
    /// For threads that wait for room or a turn, and the driver.
    changed: Condvar,
    work: Condvar,
    /// For the thread that does what takes long.
    upkeep: Condvar,
    /// For those that look for a stall.
    watched: Condvar,
    /// For who merges.
    grown: Condvar,
    rotated_at: Mutex<Instant>,
    pub(crate) merger: Merger<V>,
    /// Held by who writes, also over syncs: nobody else waits for it.
    log: Mutex<Log<V>>,
    pub(crate) segments: Arc<Segments<V>>,
    pub(crate) journal: Arc<Journal<V>>,
    high: Arc<highwater::HighWaterFile<V>>,
    epoch: Epoch,
    pub(crate) options: Options,
    /// What the longest segments hold.
    pub(crate) space: Space,
    pub(crate) snapshots: Arc<Mutex<ChunkUse>>,
    /// Chunks that a read found corrupt, and that were not verified since.
    pub(crate) suspect_chunks: Mutex<BTreeSet<Digest>>,
    /// Held while a caller changes the identity or records a finding. A snapshot reader may do that after its handle was
    /// dropped, so the store is not unlocked meanwhile.
    small_files: Mutex<()>,
    threads: Mutex<Threads>,
    process: Process,
    /// Callbacks that may block, and those that may not.
    delivery: Mutex<Delivery>,
    signals: Mutex<Delivery>,
    /// Holds the lock of the store, until the handle goes.
    identity: Mutex<Option<Arc<V::File>>>,
}

#[derive(Default)]
struct Threads {
    driver: Option<Worker>,
    upkeep: Option<Worker>,
    merger: Option<Worker>,
    watchers: Vec<Worker>,
}

impl<V: Vfs> Shared<V> {
    pub(crate) fn new(
        front: Front,
        log: Log<V>,
        options: Options,
        space: Space,
        snapshots: ChunkUse,
        identity: V::File,
    ) -> Self {
        Self {
            front: Mutex::new(front),
            changed: Condvar::new(),
            work: Condvar::new(),
            upkeep: Condvar::new(),
            watched: Condvar::new(),
            grown: Condvar::new(),
            rotated_at: Mutex::new(Instant::now()),
            merger: Merger::new(log.segments.clone(), log.shape),
            segments: log.segments.clone(),
            journal: log.journal.clone(),
            high: log.high.clone(),
            epoch: log.active.header.epoch,
            log: Mutex::new(log),
            options,
            space,
            snapshots: Arc::new(Mutex::new(snapshots)),
            suspect_chunks: Mutex::default(),
            small_files: Mutex::default(),
            threads: Mutex::default(),
            process: Process::this(),
            delivery: Mutex::new(Delivery::on_a_thread()),
            signals: Mutex::new(Delivery::at_hand()),
            identity: Mutex::new(Some(identity.into())),
        }
    }

    pub(crate) fn front(&self) -> MutexGuard<'_, Front> {
        self.unbroken(self.front.lock())
    }

    /// Whether the file that holds the lock still has this name.
    pub(crate) fn lock_is_named(&self, name: &str) -> bool {
        let is_named =
            || lock(&self.identity).as_ref().is_none_or(|file| file.is_named(name).unwrap_or(true));
        // While a feature is being enabled, the name may belong to the next lock file already.
        is_named() || self.small_files.try_lock().map_or(true, |_idle| is_named())
    }

    /// Records a format feature in the identity file, and moves the lock to the new file.
    pub(crate) fn add_feature(&self, feature: Feature) -> Result<()> {
        let _alone = lock(&self.small_files);
        self.check_writable()?;
        let (vfs, old) = (&self.segments.vfs, lock(&self.identity).clone().ok_or(Error::Closed)?);
        let added = identity::replace(vfs, &*old, feature).and_then(|new| {
            *lock(&self.identity) = Some(new.into());
            identity::sync_name(vfs)
        });
        added.inspect_err(|e| self.poison_on(e))
    }

    /// Fails if the handle is poisoned or closed.
    pub(crate) fn check_writable(&self) -> Result<()> {
        let front = self.front();
        match &front.poison {
            Some(cause) => Err(Error::Poisoned { cause: cause.clone() }),
            None if front.closed => Err(Error::Closed),
            None => Ok(()),
        }
    }

    pub(crate) fn log(&self) -> MutexGuard<'_, Log<V>> {
        // A panic of who writes it poisons the handle (C12); what is read of it is checked.
        lock(&self.log)
    }

    /// The front, whose last holder may have panicked. What was under way is then in doubt: the handle is
    /// poisoned, and everybody is told.
    fn unbroken<'a>(&'a self, taken: LockResult<MutexGuard<'a, Front>>) -> MutexGuard<'a, Front> {
        taken.unwrap_or_else(|broken| self.after_panic(broken.into_inner()))
    }

    #[cold]
    fn after_panic<'a>(&'a self, mut front: MutexGuard<'a, Front>) -> MutexGuard<'a, Front> {
        self.front.clear_poison();
        front.draft.clear();
        front.poison("a thread panicked while it changed the state");
        self.announce(front);
        self.front()
    }

    /// Poisons if the error may come from a sync: only a full disk and a refusal say nothing about
    /// what is on disk.
    pub(crate) fn poison_on(&self, error: &Error) {
        if let Error::Io { .. } = error {
            self.poison(&error.to_string());
        }
    }

    pub(crate) fn poison(&self, cause: &str) {
        let mut front = self.front();
        front.poison(cause);
        self.announce(front);
    }

    /// Takes the batch that was examined into the queue.
    #[inline]
    pub(crate) fn accept(&self, front: &mut Front) {
        front.accept();
        let syncs = self.options.max_syncs_in_flight as usize;
        if front.paused > 0 && front.may_write(syncs, false) && front.patience().is_none() {
            self.changed.notify_all();
        }
    }

    /// Tells all who wait for what is settled now.
    fn announce(&self, mut front: MutexGuard<'_, Front>) {
        let settled = front.take_settled();
        self.tell(front, settled);
    }

    /// Tells all who wait for these frames, and drops their records, under no lock of the front: the next caller
    /// waits for that.
    fn tell(&self, front: MutexGuard<'_, Front>, mut settled: SmallVec<[Settled; 1]>) {
        // Locked before the front is given back: callbacks are called in the order in which it settled them.
        let any = |of: fn(&Frame) -> bool| settled.iter().any(|(frame, _)| of(frame));
        let delivery = any(|frame| !frame.callbacks.is_empty()).then(|| lock(&self.delivery));
        let signals = any(|frame| !frame.signals.is_empty()).then(|| lock(&self.signals));
        self.notify(front);
        let mut wait = false;
        if let Some(mut delivery) = delivery {
            for (frame, outcome) in &mut settled {
                wait |= delivery.take(std::mem::take(&mut frame.callbacks), *outcome);
            }
        }
        let signal = signals.is_some();
        if let Some(mut signals) = signals {
            for (frame, outcome) in &mut settled {
                signals.take(std::mem::take(&mut frame.signals), *outcome);
            }
        }
        for (frame, outcome) in &settled {
            frame.gate.tell(*outcome);
        }
        if signal {
            call_waiting(&self.signals);
        }
        if wait {
            call_waiting(&self.delivery);
        }
        for frame in settled.into_iter().filter_map(|(frame, _)| frame.emptied()) {
            self.front().reuse(frame);
        }
    }

    /// Gives the front back, and then wakes the threads that wait for a change: each needs it at once.
    fn notify(&self, front: MutexGuard<'_, Front>) {
        let is_awaited = front.paused > 0;
        drop(front);
        if is_awaited {
            self.changed.notify_all();
        }
    }

    /// Waits for a change, or for as long as `most`.
    pub(crate) fn pause<'a>(
        &'a self,
        mut front: MutexGuard<'a, Front>,
        most: Option<Duration>,
    ) -> MutexGuard<'a, Front> {
        front.paused += 1;
        let mut front = match most {
            None => self.unbroken(self.changed.wait(front)),
            Some(most) => self.pause_on(&self.changed, front, most),
        };
        front.paused -= 1;
        front
    }

    /// Waits for a condition, or for as long as `most`.
    fn pause_on<'a>(
        &'a self,
        condition: &Condvar,
        front: MutexGuard<'a, Front>,
        most: Duration,
    ) -> MutexGuard<'a, Front> {
        match condition.wait_timeout(front, most) {
            Ok((front, _)) => front,
            Err(broken) => self.unbroken(Err(PoisonError::new(broken.into_inner().0))),
        }
    }

    /// Writes what is queued as one frame. `None` if nothing is queued, or as many flushes as are
    /// allowed are under way.
    pub(crate) fn begin(self: &Arc<Self>) -> Result<Option<Flush<V>>> {
        let mut front = self.front();
        if let Some(cause) = &front.poison {
            return Err(Error::Poisoned { cause: cause.clone() });
        }
        let Some(taken) = self.take(&mut front, true) else { return Ok(None) };
        drop(front);
        self.write(taken)
    }

    /// Takes the first frame of the queue, if somebody may write now.
    fn take(&self, front: &mut Front, by_host: bool) -> Option<Taken> {
        if !front.may_write(self.options.max_syncs_in_flight as usize, by_host) {
            return None;
        }
        let Forming { frame, control, largest_state } = front.frames.queue.pop_front()?;
        if front.frames.queue.is_empty() {
            front.unattended = false;
        }
        let mark = if V::planted(Bug::MarkIsWritten) { front.written } else { front.durable };
        let (last, records, content) = (frame.last, frame.records.clone(), frame.content);
        assert!(!records.is_empty(), "a frame holds a batch");
        assert!(mark <= front.written, "a mark is of what was written before");
        let end = Position(front.written.0 + records.len() as u64);
        assert_eq!(end, last, "frames are written in the order of the stream");
        front.written = last;
        front.begin_writing();
        frame.gate.lead();
        let begun = Some(front.begin());
        front.frames.flights.push_back(Flight { frame, span: 0, synced: false, by_host, begun });
        Some(Taken { content, last, mark, control, largest_state, records })
    }

    fn write(self: &Arc<Self>, taken: Taken) -> Result<Option<Flush<V>>> {
        let result = unwound(|| self.write_frame(&taken));
        let result = result.unwrap_or_else(|e| Err(Error::io("write", "the log")(e)));
        let mut front = self.front();
        front.writing = false;
        let (file, segment, span) = match result {
            Ok((file, span, tail)) => {
                let before = std::mem::replace(&mut front.tail, tail);
                if before.quarter() != tail.quarter() {
                    self.note_quarter(before.segment != tail.segment);
                }
                self.look_ahead(&mut front);
                (file, tail.segment, span)
            }
            Err(e) => {
                if V::planted(Bug::WrittenTakenBack) {
                    front.written = front.durable;
                }
                front.note_return(taken.last);
                front.poison(&e.to_string());
                self.announce(front);
                return Err(Error::Poisoned { cause: e.to_string() });
            }
        };
        let Taken { last, records, .. } = taken;
        let early = acked_early::<V>(&records);
        drop(records);
        let Frames { flights, unwritten, .. } = &mut front.frames;
        let flight = flights.back_mut().expect("it stays until it is acknowledged");
        assert_eq!(flight.frame.last, last, "nobody else wrote meanwhile");
        assert_eq!(flight.span, 0, "a frame is written once");
        flight.span = span;
        *unwritten = unwritten.without(&flight.frame.content);
        self.notify(front);
        if early {
            self.complete(last, Ok(()))?;
            return Ok(None);
        }
        Ok(Some(Flush(Some(Written { shared: self.clone(), file, segment, last }))))
    }

    fn write_frame(&self, taken: &Taken) -> Result<(Arc<V::File>, u64, LogTail)> {
        let Taken { content, last, mark, control, largest_state, ref records } = *taken;
        let mut log = self.log();
        let mut encoded = log.encode(records, FrameKind::Batch, mark);
        let before = log.active.reader.clone();
        log.active.largest_state = largest_state;
        if !log.has_room(&encoded, records) {
            log.rotate(control)?;
            log.active.largest_state = largest_state;
            encoded = log.encode(records, FrameKind::Batch, mark);
            assert!(log.has_room(&encoded, records), "a batch that was let through fits a fresh segment");
        }
        // (X2)
        let frame::Header { directory_len, payload_len, .. } = encoded.header;
        assert_eq!(u64::from(payload_len), content.payload, "admission counted each byte");
        assert!(u64::from(directory_len + payload_len) <= content.bytes(), "names are within their bound");
        let file = log.description()?;
        let span = u64::from(encoded.header.span());
        if let Err(e) = log.put(encoded, records, &file) {
            return Err(Error::io("write", &log.active.reader.path)(e));
        }
        assert_eq!(log.position, last, "the queue and the log count alike");
        metrics::histogram!("seawall_frame_bytes").record(span as f64);
        if V::planted(Bug::SyncWrongFile) && before.path != log.active.reader.path {
            before.file()?.sync_data().map_err(Error::io("sync", &before.path))?;
            let (last, tail) = (log.position, log.tail());
            drop(log);
            self.front().durable = last;
            return Ok((file, span, LogTail { segment: SegmentId(0), ..tail }));
        }
        Ok((file, span, log.tail()))
    }

    /// The right to write, for what is no frame.
    ///
    /// # Errors
    /// The handle is poisoned or closed.
    pub(crate) fn turn(&self) -> Result<Turn<'_, V>> {
        let mut front = self.front();
        // Who writes may never return, and then the host gives the store up (C14).
        while front.writing && front.poison.is_none() {
            front = self.pause(front, None);
        }
        if let Some(cause) = &front.poison {
            return Err(Error::Poisoned { cause: cause.clone() });
        }
        if front.closed {
            return Err(Error::Closed);
        }
        front.begin_writing();
        Ok(Turn(self))
    }

    /// Records that a flush was synced, and acknowledges what has no earlier one before it.
    fn complete(&self, last: Position, result: std::io::Result<()>) -> Result<()> {
        let mut front = self.front();
        let failed = match result {
            Err(_) if V::planted(Bug::SyncErrorIgnored) => None,
            Err(e) => Some(format!("a sync failed: {e}")),
            Ok(()) => None,
        };
        if failed.is_some() || front.poison.is_some() {
            front.note_return(last);
        }
        if let Some(cause) = &failed {
            if V::planted(Bug::NotPoisoned) {
                front.frames.flights.retain(|flight| flight.frame.last != last);
            } else {
                front.poison(cause);
            }
        } else if front.poison.is_none() {
            let covers = |at: Position| at == last || (at < last && V::planted(Bug::AckOutOfOrder));
            for flight in front.frames.flights.iter_mut().filter(|flight| covers(flight.frame.last)) {
                flight.synced = true;
            }
            if V::planted(Bug::AckLateWriter) {
                front.durable = front.written;
            }
            let marked = front.durable <= front.marked;
            front.advance();
            if marked && self.options.mark_when_idle.is_some() {
                self.work.notify_one();
            }
        }
        let poison = front.poison.clone();
        self.announce(front);
        poison.map_or(Ok(()), |cause| Err(Error::Poisoned { cause }))
    }

    /// Gives a description back for the next flush into the same segment.
    fn give_back(&self, file: Arc<V::File>, segment: SegmentId) {
        let mut catalog = self.segments.catalog();
        if catalog.active == segment && !V::planted(Bug::SharedDescription) {
            catalog.free.push(file);
            return;
        }
        // Closed under no lock.
        drop(catalog);
        drop(file);
    }

    /// Calls back when the stream is settled up to a position: at once on the thread that settles it, or else on
    /// the delivery thread, if there is one.
    #[inline]
    pub(crate) fn on_durable(
        &self,
        mut front: MutexGuard<'_, Front>,
        position: Position,
        callback: impl Callback,
        at_once: bool,
    ) {
        let at_once = at_once || self.options.driver == Driver::Caller;
        let Some(outcome) = front.outcome(position) else {
            let frame = front.frames.holding(position);
            if at_once { &mut frame.signals } else { &mut frame.callbacks }.insert(position, callback);
            return self.attend_to(front);
        };
        let delivery = if at_once { &self.signals } else { &self.delivery };
        let mut to = lock(delivery);
        drop(front);
        let wait = to.take(Callbacks::one(position, callback), outcome);
        drop(to);
        if wait {
            call_waiting(delivery);
        }
    }

    fn start_driver(self: &Arc<Self>) -> std::io::Result<()> {
        let start = |name: &str, run: fn(Arc<Self>)| {
            let shared = self.clone();
            Worker::start(name, move || run(shared)).map(Some)
        };
        let mut threads = lock(&self.threads);
        threads.driver = start("seawall-driver", Self::drive)?;
        threads.upkeep = start("seawall-upkeep", Self::keep_up)?;
        threads.merger = start("seawall-merge", Self::keep_merging)?;
        Ok(())
    }

    /// Wakes the threads, which end when the store is closed.
    fn end_threads(&self) {
        for waited in [&self.work, &self.upkeep, &self.watched, &self.grown] {
            waited.notify_all();
        }
    }

    /// Answers everything that is outstanding and ends the threads. In a forked child there is neither.
    pub(crate) fn shut(self: &Arc<Self>) {
        if !self.process.is_this() {
            return;
        }
        let mut front = self.front();
        if front.abandoned {
            if V::planted(Bug::GivenUpUnlocked) {
                lock(&self.identity).take();
            }
            return;
        }
        front.closed = true;
        self.end_threads();
        self.announce(front);
        front = self.front();
        while front.writing || (front.poison.is_none() && front.frames.flights.iter().any(|f| !f.by_host)) {
            front = self.pause(front, None);
        }
        let held = std::mem::take(&mut front.frames.flights);
        let unsettled = held.into_iter().map(|flight| flight.frame).filter(|f| f.gate.outcome().is_none());
        let settle = |frame: Box<Frame>| {
            let outcome = front.outcome(frame.last).expect("the store is closed");
            (frame, outcome)
        };
        let mut settled: SmallVec<_> = unsettled.map(settle).collect();
        settled.extend(front.take_settled());
        assert!(front.frames.queue.is_empty(), "a closed store keeps no frame");
        self.tell(front, settled);
        let Threads { driver, upkeep, merger, watchers } = std::mem::take(&mut *lock(&self.threads));
        let threads = [driver, upkeep, merger].into_iter().flatten().chain(watchers);
        // A callback may itself drop the last handle: a thread does not wait for itself.
        for thread in threads.filter(|thread| !thread.is_current()) {
            drop(thread.join());
        }
        delivery::end(&self.delivery);
        drop(lock(&self.small_files));
        lock(&self.identity).take();
    }
}

/// The right to write; nobody else begins a frame meanwhile.
pub(crate) struct Turn<'a, V: Vfs>(&'a Shared<V>);

impl<V: Vfs> Turn<'_, V> {
    /// Changes the files of the log.
    pub(crate) fn change<T>(
        &self,
        doing: &'static str,
        change: impl FnOnce(&mut Log<V>) -> Result<T>,
    ) -> Result<T> {
        let mut log = self.0.log();
        let changed = unwound(|| change(&mut log));
        let changed = changed.unwrap_or_else(|e| Err(Error::io(doing, "a segment")(e)));
        // It may have gone on in a fresh segment.
        let tail = log.tail();
        drop(log);
        let mut front = self.0.front();
        front.tail = tail;
        // Before anybody else writes: the files are in doubt. Who asked for the change tells those who wait.
        if let Err(e @ Error::Io { .. }) = &changed {
            front.poison(&e.to_string());
        }
        changed
    }
}

impl<V: Vfs> Drop for Turn<'_, V> {
    fn drop(&mut self) {
        let mut front = self.0.front();
        front.writing = false;
        self.0.notify(front);
    }
}

/// Whether a planted bug acknowledges these records as they are written.
fn acked_early<V: Vfs>(records: &[Record]) -> bool {
    let only = |kind| records.iter().all(|r| r.name.kind == kind);
    (V::planted(Bug::TruncateAckedEarly) && only(Kind::Truncate))
        || (V::planted(Bug::VoteAckedEarly) && only(Kind::Vote))
}
