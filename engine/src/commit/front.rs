//! The submitted state, the queue and what is in flight: everything under the front's lock.
//!
//! I own the order of the stream and what became of it. (C7) What is submitted joins the last frame that
//! forms, or begins one. (C8) Outcomes are settled in position order. I do not know locks, files or threads.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use smallvec::SmallVec;

use super::Callbacks;
use super::company::{Company, now};
use super::leading::Gate;
use crate::log::{Log, LogTail};
use crate::record::Record;
use crate::report::Lost;
use crate::space::{Content, Space};
use crate::submit::{Draft, SubmittedGroup, SubmittedGroups};
use crate::types::{GroupId, Outcome, Position, SegmentId};
use crate::vfs::Vfs;

/// A frame from its first record until it is settled. It stays in one box while it moves from queue to queue.
#[derive(Default)]
pub(crate) struct Frame {
    pub(super) last: Position,
    /// Changed while the frame forms; then its writer reads them too.
    pub(super) records: Arc<Vec<Record>>,
    pub(crate) content: Content,
    pub(super) gate: Arc<Gate>,
    /// For the delivery thread.
    pub(super) callbacks: Callbacks,
    /// For the thread that settles the frame.
    pub(super) signals: Callbacks,
    /// What its batches ask of the admission window, by the group that each began with.
    loads: Vec<(GroupId, Load)>,
    /// When it took its first batch.
    formed: Option<Instant>,
}

impl Frame {
    fn is_small(&self) -> bool {
        self.content.bytes() < WORTH_A_SYNC
    }

    /// A record of it.
    fn record(&self, position: Position) -> &Record {
        assert!(position <= self.last, "the frame goes as far");
        let back = usize::try_from(self.last.0 - position.0).expect("in memory");
        assert!(back < self.records.len(), "the frame begins before");
        &self.records[self.records.len() - 1 - back]
    }

    /// Takes a batch in.
    #[inline(always)]
    fn take(&mut self, draft: &mut Draft, group: GroupId, last: Position) {
        assert!(self.last < last, "positions ascend");
        self.content = self.content.and(&draft.content());
        let records = Arc::get_mut(&mut self.records).expect("nobody writes a frame that forms");
        if records.is_empty() {
            self.formed = Some(Instant::now());
            std::mem::swap(records, &mut draft.records);
        } else {
            records.append(&mut draft.records);
        }
        assert_eq!(self.content.records, records.len() as u64, "each record is counted");
        self.last = last;
        let load = Load { bytes: draft.bytes, entries: draft.entries };
        match self.loads.last_mut().filter(|(of, _)| *of == group) {
            Some((_, known)) => known.add(&load),
            None => self.loads.push((group, load)),
        }
    }

    /// The frame with room for as much, and nothing in it; `None` if somebody reads its records. Their memory
    /// may take long to give back.
    pub(super) fn emptied(mut self: Box<Self>) -> Option<Box<Self>> {
        // (C5)
        assert!(self.callbacks.is_empty(), "everybody was told");
        assert!(self.signals.is_empty(), "every task was woken");
        Arc::get_mut(&mut self.records)?.clear();
        (self.content, self.gate) = Default::default();
        Some(self)
    }
}

/// A frame that forms.
pub(crate) struct Forming {
    pub(crate) frame: Box<Frame>,
    /// Whether it holds no entry.
    pub(super) control: bool,
    /// What no state up to its end is larger than.
    pub(super) largest_state: u64,
}

/// A frame that was taken to be written and is not acknowledged.
pub(super) struct Flight {
    pub(super) frame: Box<Frame>,
    /// The bytes that it takes, of which [`Space::taken`] is an upper bound.
    pub(super) span: u64,
    pub(super) synced: bool,
    /// The host holds it, and may never sync it.
    pub(super) by_host: bool,
    /// When it began ([`Front::begin`]); `None` once its write failed, or its sync returned and settled nothing.
    pub(super) begun: Option<Instant>,
}

/// The end of the stream that is not durable.
#[derive(Default)]
pub(crate) struct Frames {
    pub(crate) queue: VecDeque<Forming>,
    pub(super) flights: VecDeque<Flight>,
    /// What the frames hold that are queued or being written.
    pub(super) unwritten: Content,
}

impl Frames {
    /// A record that is not durable.
    pub(crate) fn record(&self, position: Position) -> &Record {
        self.iter().find(|frame| frame.last >= position).expect("it is queued or in flight").record(position)
    }

    /// The age of the oldest record that is not durable.
    pub(crate) fn age(&self) -> Option<Duration> {
        Some(self.iter().next()?.formed?.elapsed())
    }

    fn iter(&self) -> impl Iterator<Item = &Frame> {
        let flights = self.flights.iter().map(|flight| &*flight.frame);
        flights.chain(self.queue.iter().map(|forming| &*forming.frame))
    }

    fn iter_mut(&mut self) -> impl Iterator<Item = &mut Frame> {
        let flights = self.flights.iter_mut().map(|flight| &mut *flight.frame);
        flights.chain(self.queue.iter_mut().map(|forming| &mut *forming.frame))
    }

    /// The frame of a position that is not settled.
    #[inline]
    pub(super) fn holding(&mut self, position: Position) -> &mut Frame {
        if self.queue.back().is_some_and(|forming| forming.frame.last == position) {
            return &mut self.queue.back_mut().expect("just seen").frame;
        }
        self.iter_mut().find(|frame| frame.last >= position).expect("it is queued or in flight")
    }
}

/// What is in flight, for admission.
#[derive(Clone, Copy, Default)]
pub(crate) struct Load {
    pub(crate) bytes: u64,
    pub(crate) entries: u64,
}

impl Load {
    fn add(&mut self, more: &Load) {
        self.bytes += more.bytes;
        self.entries += more.entries;
    }
}

/// A frame of which nothing more is needed than who is to be told, and what became of it.
pub(super) type Settled = (Box<Frame>, Outcome);

/// Bytes of a frame that gains more from a sync at once than from the company of the next batches.
const WORTH_A_SYNC: u64 = 64 << 10;

/// Fewer callers do not keep the next leader from a processor: to wake the driver then costs a tenth. Shuttle runs few threads.
const CROWD: u32 = if cfg!(feature = "shuttle") { 1 } else { 8 };

/// Frames whose memory is kept for the next ones: of one that forms, one that is written, one that is synced.
const KEPT_FRAMES: usize = 3;

/// The submitted state: what callers see at once.
pub(crate) struct Front {
    pub(crate) groups: SubmittedGroups,
    /// The batch that is examined.
    pub(crate) draft: Draft,
    pub(crate) frames: Frames,
    pub(crate) submitted: Position,
    /// Positions up to here may have reached the kernel.
    pub(crate) written: Position,
    pub(crate) durable: Position,
    pub(super) writing: bool,
    pub(crate) poison: Option<String>,
    pub(crate) closed: bool,
    /// The host does not wait for what is under way.
    pub(super) abandoned: bool,
    pub(crate) load: Load,
    /// What the state of all groups weighs.
    pub(crate) state: u64,
    /// The most that it has weighed under this handle, where a recovery chooses its segment by that.
    peak: Option<u64>,
    /// What each prepared segment holds.
    pub(crate) space: Space,
    /// The batch that is examined may need a segment of the reserve: it shares no frame with entries.
    pub(super) is_of_reserve: bool,
    /// An urgent batch took the segment that is kept for it. Ordinary entries must not use the rest of it.
    pub(crate) is_in_headroom: bool,
    /// Memory for the next frames.
    spare: SmallVec<[Box<Frame>; KEPT_FRAMES]>,
    /// What the next frames find, as of the last one that was written; there may be more spares by now.
    pub(crate) tail: LogTail,
    /// Threads that wait for any change.
    pub(super) paused: usize,
    /// Whom the next frame waits for.
    company: Company,
    /// Something is queued that the driver is to write.
    pub(super) unattended: bool,
    /// Something may be queued that was deferred, and the driver knows.
    pub(super) lingers: bool,
    /// The reserve is to be filled.
    pub(super) upkeep: bool,
    /// The segment whose successors were asked for.
    pub(super) provided: SegmentId,
    /// What groups lack of what was acknowledged.
    pub(crate) blocked: Vec<Lost>,
    /// Positions up to here are under a mark of the high-water file.
    pub(super) marked: Position,
    /// When what may stall began last.
    pub(super) latest: Instant,
    /// Since when batches wait for room.
    pub(super) without_room: Vec<Instant>,
}

impl Front {
    pub(crate) fn new<V: Vfs>(log: &Log<V>, limits: &Space) -> Self {
        let (groups, position, tail) = (&log.groups, log.position, log.tail());
        let state = groups.iter().map(|(_, group)| group.weight()).sum();
        Self {
            groups: groups.iter().map(|(id, group)| (*id, SubmittedGroup::new(group.clone()))).collect(),
            draft: Draft::default(),
            frames: Frames::default(),
            submitted: position,
            written: position,
            durable: position,
            writing: false,
            poison: None,
            closed: false,
            abandoned: false,
            load: Load::default(),
            state,
            peak: log.shape.grows().then_some(state),
            space: Space::of(&log.shape, log.segments.catalog().lengths.floor, limits.frame),
            is_of_reserve: false,
            is_in_headroom: false,
            spare: SmallVec::new(),
            tail,
            paused: 0,
            company: Company::default(),
            unattended: false,
            lingers: false,
            upkeep: false,
            provided: SegmentId(0),
            blocked: Vec::new(),
            marked: position,
            latest: Instant::now(),
            without_room: Vec::new(),
        }
    }

    /// What became of the stream up to a position, if it is settled.
    pub(crate) fn outcome(&self, position: Position) -> Option<Outcome> {
        if position <= self.durable {
            Some(Outcome::Durable)
        } else if !self.has_ended() {
            None
        } else if position > self.written {
            Some(Outcome::NotDurable)
        } else {
            Some(Outcome::Unknown)
        }
    }

    /// Whether nothing more becomes durable. What a closed store will never write is told after what it still syncs (C8).
    fn has_ended(&self) -> bool {
        self.poison.is_some() || (self.closed && self.frames.flights.is_empty())
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.frames.flights.len()
    }

    /// What is not in the active segment yet.
    pub(crate) fn unwritten(&self) -> Content {
        self.frames.unwritten
    }

    /// Bytes of the active segment that are taken, with room for what the next batches add to the state.
    pub(super) fn taken(&self) -> u64 {
        self.tail.taken + self.space.state()
    }

    /// Takes the right to write (C2).
    pub(super) fn begin_writing(&mut self) {
        assert!(!self.writing, "one thread writes at a time");
        self.writing = true;
    }

    /// Whether the first frame of the queue may be written now. Unless the host says when, one that is
    /// smaller than the one before it, or small at all, waits while that is synced: others will join it.
    pub(super) fn may_write(&self, syncs: usize, by_host: bool) -> bool {
        let Frames { queue, flights, .. } = &self.frames;
        let next = queue.front().filter(|_| !self.writing && !self.closed);
        let Some(Forming { frame: next, .. }) = next else { return false };
        let Some(before) = flights.back() else { return true };
        // What is written above the mark must fit a fresh segment, should a recovery write it again.
        let spans: u64 = flights.iter().map(|flight| flight.span).sum();
        let tables: u64 = flights.iter().map(|flight| flight.frame.content.tables()).sum();
        let spanned = spans + tables + before.frame.content.echo();
        let space = self.peak.map_or(self.space, |peak| self.space.with_state(peak));
        flights.len() < syncs
            && space.spare(&next.content, spanned).is_some()
            && (by_host || next.content.bytes() >= before.frame.content.bytes().max(WORTH_A_SYNC))
    }

    /// Whether a position is in the next frame, that and the one before it are small, and many callers wait for that one.
    pub(super) fn is_behind_crowd(&self, position: Position) -> bool {
        let (Some(before), Some(next)) = (self.frames.flights.back(), self.frames.queue.front()) else {
            return false;
        };
        let (before, next) = (&before.frame, &next.frame);
        let is_next = before.last < position && position <= next.last;
        is_next && next.is_small() && before.is_small() && before.gate.callers.count() >= CROWD
    }

    /// How long the first frame of the queue waits for company at most; `None` if it does not (C17).
    #[inline]
    pub(super) fn patience(&self) -> Option<Duration> {
        self.company
            .patience(now)
            .filter(|_| self.frames.queue.front().is_some_and(|next| next.frame.is_small()))
    }

    /// Takes the batch that was examined into the queue; no frame that forms outgrows a fresh
    /// segment.
    #[inline(always)]
    pub(crate) fn accept(&mut self) {
        let Self { draft, space, frames: Frames { queue, unwritten, .. }, .. } = self;
        let Some(first) = draft.records.first() else { return draft.clear() };
        let (group, control) = (first.name.group, draft.entries == 0);
        assert!(self.written <= self.submitted, "nothing is written before it is submitted");
        self.submitted = Position(self.submitted.0 + draft.records.len() as u64);
        let content = draft.content();
        self.state = self.state.checked_add_signed(draft.growth).expect("no group weighs less than nothing");
        self.peak = self.peak.map(|peak| peak.max(self.state));
        self.load.add(&Load { bytes: draft.bytes, entries: draft.entries });
        // The batch may have removed its first group.
        if let Some(line) = self.groups.get_mut(group) {
            line.share += draft.bytes;
        }
        *unwritten = unwritten.and(&content);
        let may_join = |forming: &Forming| {
            (forming.control || !self.is_of_reserve) && space.fits(&forming.frame.content.and(&content))
        };
        let forming = match queue.back_mut() {
            Some(forming) if may_join(forming) => forming,
            _ => {
                let frame = self.spare.pop().unwrap_or_default();
                queue.push_back(Forming { frame, control: true, largest_state: 0 });
                queue.back_mut().expect("just pushed")
            }
        };
        forming.control &= control;
        forming.largest_state = space.largest_state();
        forming.frame.take(draft, group, self.submitted);
        assert!(forming.frame.content.bytes() <= space.frame, "admission forms no larger frame");
        draft.clear();
    }

    /// The gate of the frame that holds a position, unless it is settled.
    pub(super) fn gate(&mut self, position: Position) -> Option<Arc<Gate>> {
        self.outcome(position).is_none().then(|| self.frames.holding(position).gate.clone())
    }

    /// Raises what is durable over the flights that are synced.
    pub(super) fn advance(&mut self) {
        let durable = self.durable;
        let rest = self.frames.flights.iter().skip_while(|flight| flight.frame.last <= durable);
        if let Some(flight) = rest.take_while(|flight| flight.synced).last() {
            assert!(flight.frame.last > durable, "what is durable never goes back");
            self.durable = flight.frame.last;
        }
        assert!(self.durable <= self.written, "nothing is durable before it is written");
    }

    /// The frames that are settled and were not, in order. Forgets the flights that are durable, and what a
    /// closed store will never write.
    pub(super) fn take_settled(&mut self) -> SmallVec<[Settled; 1]> {
        let mut settled = SmallVec::new();
        let durable = |flight: &Flight, durable| flight.synced && flight.frame.last <= durable;
        while self.frames.flights.front().is_some_and(|flight| durable(flight, self.durable)) {
            let Flight { mut frame, begun, .. } = self.frames.flights.pop_front().expect("just seen");
            // A lone caller is nobody's company, unless another is next.
            let least = if self.frames.queue.is_empty() { 2 } else { 1 };
            if let Some(begun) = begun.filter(|_| frame.gate.callers.count() >= least) {
                let now = now();
                self.company.note(&frame.gate, now - begun, now);
            }
            self.forget(&mut frame);
            // (C8)
            let before = settled.last().map_or(Position(0), |(before, _): &Settled| before.last);
            assert!(before < frame.last, "frames are settled in their order");
            settled.push((frame, Outcome::Durable));
        }
        if self.has_ended() {
            let outcomes: Vec<_> = self.frames.iter().filter_map(|frame| self.outcome(frame.last)).collect();
            let untold = self.frames.iter_mut().zip(outcomes);
            for (frame, outcome) in untold.filter(|(frame, _)| frame.gate.outcome().is_none()) {
                let told = Frame {
                    gate: frame.gate.clone(),
                    callbacks: std::mem::take(&mut frame.callbacks),
                    signals: std::mem::take(&mut frame.signals),
                    ..Frame::default()
                };
                settled.push((Box::new(told), outcome));
            }
        }
        if self.closed && self.has_ended() {
            self.frames.queue.clear();
        }
        settled
    }

    /// Forgets what was kept for a frame that is durable.
    fn forget(&mut self, frame: &mut Frame) {
        for (group, Load { bytes, entries }) in frame.loads.drain(..) {
            assert!(self.load.bytes >= bytes, "the bytes were let in");
            assert!(self.load.entries >= entries, "the entries were let in");
            self.load.bytes -= bytes;
            self.load.entries -= entries;
            if let Some(line) = self.groups.get_mut(group) {
                // The group may have been removed and created again.
                line.share = line.share.saturating_sub(bytes);
            }
        }
    }

    /// Keeps the memory of an empty frame for the next ones.
    pub(super) fn reuse(&mut self, frame: Box<Frame>) {
        assert!(frame.records.is_empty(), "no record is written again");
        if self.spare.len() < KEPT_FRAMES {
            self.spare.push(frame);
        }
    }

    pub(crate) fn poison(&mut self, cause: &str) {
        if self.poison.is_none() {
            tracing::error!(cause, "poisoned");
            metrics::counter!("seawall_poisoned").increment(1);
            self.poison = Some(cause.to_owned());
        }
    }
}
