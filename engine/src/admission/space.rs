//! The disk-space rules of admission.
//!
//! A batch is admitted only if the shortest preallocated segment can hold both the batch and the groups' state after it,
//! and every segment that the queue may need is preallocated and open. A batch with entries must not use the reserve: the
//! preallocated segments that keep control records (votes, truncations, compactions) working on a full disk.

use seawall_format::space::{Content, Space};

use super::Admission;
use crate::log::{Catalog, LogTail, Segments, reserve};
use crate::types::options::RESERVED_SEGMENTS;

/// The disk space that a batch has to wait for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MissingSpace {
    /// Every preallocated segment must have at least this length.
    SegmentSize(u64),
    /// `total` segments must be preallocated, and `open` of them must be open.
    Segments { total: usize, open: usize },
    /// The space that is kept for the next snapshot must be free again.
    Headroom,
}

/// What admission needs to know about the frames that are not written yet.
pub(crate) trait Backlog {
    /// For each queued frame, oldest first: whether it holds only control records.
    fn queued(&self) -> impl DoubleEndedIterator<Item = bool> + ExactSizeIterator;
    fn is_writing(&self) -> bool;
}

impl Admission {
    /// The space still missing, if any, for the backlog and `batch`. The batch grows the groups' state by at most `growth`.
    #[inline]
    pub(super) fn shortage(
        &mut self,
        segments: &Segments,
        backlog: &impl Backlog,
        batch: &Content,
        growth: u64,
    ) -> Option<MissingSpace> {
        // Applications write an empty batch to wait for earlier ones. That must work without free space or descriptors.
        if batch.records == 0 {
            return None;
        }
        let shape = &segments.shape;
        if shape.grows() {
            // A state that is too large for any segment is refused later, when its exact size is known.
            let state = (self.state_bytes + growth).min(self.longest.state());
            failpoint!(StateOutgrowsReserve, let state = 0);
            let holds = |space: &Space| space.fits(batch) && state <= space.state();
            if !holds(&self.space) {
                let is_enough = |space: Space| space.state() > self.space.state() && holds(&space);
                let len = shape.shortest(|len| is_enough(Space::of(shape, len, self.longest.frame)));
                return Some(MissingSpace::SegmentSize(len));
            }
        }
        self.needs_reserve = false;
        let (control, content) = (batch.is_control(), self.unwritten.and(batch));
        let need = self.space.taken(&content, 1 + backlog.queued().len() as u64);
        if need + self.used() <= self.tail.size && self.has_reserve(control) {
            return None;
        }
        self.missing_segments(&mut segments.catalog(), backlog, &content, control, need)
    }

    /// The slow path of [`Admission::shortage`]. `content` is the backlog with the new batch, and takes `need` bytes.
    fn missing_segments(
        &mut self,
        catalog: &mut Catalog,
        backlog: &impl Backlog,
        content: &Content,
        control: bool,
        need: u64,
    ) -> Option<MissingSpace> {
        let (keep, spares) = (reserve(control), catalog.prepared().0);
        self.tail.spares = spares;
        if need + self.used() <= self.tail.size {
            return (!self.has_reserve(control)).then_some(MissingSpace::Segments { total: keep, open: 0 });
        }
        if !control {
            catalog.policy.ask_for(2 * need);
        }
        let fresh = self.segments_needed(catalog, backlog, content);
        self.needs_reserve = spares < reserve(false) + fresh;
        // The queued entries were admitted with the reserve intact, so a few control frames after them fit in the reserve.
        let after_entries = backlog.queued().rev().take_while(|control| *control).count();
        let fits_in_reserve = control && !content.is_control() && keep + after_entries < RESERVED_SEGMENTS;
        let fresh = if fits_in_reserve { fresh.min(spares.max(RESERVED_SEGMENTS) - keep) } else { fresh };
        let are_open = catalog.usable_spares() >= fresh;
        failpoint!(OpenedWhenWritten, let are_open = true);
        // Ask for one more segment at a time: it may be long enough for everything.
        let total = (keep + fresh).min(spares + 1);
        let open = total.saturating_sub(keep);
        (spares < keep + fresh || !are_open).then_some(MissingSpace::Segments { total, open })
    }

    /// An upper bound on the number of preallocated segments needed for `all`, which is the backlog plus the new batch.
    fn segments_needed(&self, catalog: &Catalog, backlog: &impl Backlog, all: &Content) -> usize {
        let queued = backlog.queued().len();
        let if_all_shortest = |bytes| {
            usize::try_from(self.space.segments(bytes) + u64::from(queued > 0)).expect("a batch is in memory")
        };
        let frames = 1 + queued + usize::from(backlog.is_writing());
        let mut left = self.space.taken(all, frames as u64);
        // A rotation in progress has already taken its segment.
        let rotating = catalog.taken.filter(|(from, _)| *from == self.tail.segment);
        // Fill the segments in rotation order. No frame needs more than one, so `frames` is a bound too.
        let lengths = rotating.map(|(_, len)| (0, len)).into_iter().chain((1..).zip(catalog.spare_lengths()));
        let mut fewest = frames.min(if_all_shortest(left));
        for (count, len) in lengths {
            match self.space.beyond(left, len) {
                Some(more) => left = more,
                None => return fewest.min(count),
            }
            fewest = fewest.min(count + if_all_shortest(left));
        }
        fewest
    }

    /// An entry prevents the recycling of its segment, so it needs a full reserve even if it fits the active segment.
    fn has_reserve(&self, control: bool) -> bool {
        failpoint!(ReserveNotBehindEntries, return true);
        control || self.tail.spares >= reserve(control)
    }

    /// The bytes used in the active segment, plus an allowance for growth of the state.
    fn used(&self) -> u64 {
        self.tail.taken + self.space.state()
    }

    /// Treats the active segment as full until the next [`Admission::set_tail`], because it is about to be sealed. If the
    /// backlog would then lack space, changes nothing and returns the shortage.
    pub(crate) fn treat_active_as_full(
        &mut self,
        segments: &Segments,
        backlog: &impl Backlog,
    ) -> Option<MissingSpace> {
        let (before, entry) = (self.tail, Content { records: 1, entries: 1, payload: 0 });
        self.tail.taken = before.size;
        self.shortage(segments, backlog, &entry, 0).inspect(|_| self.tail = before)
    }

    /// Whether the batch being admitted may join a queued frame. A frame must fit the shortest preallocated segment.
    #[inline(always)]
    pub(crate) fn may_join(&self, frame: &Content, batch: &Content) -> bool {
        (frame.is_control() || !self.needs_reserve) && self.space.fits(&frame.and(batch))
    }

    /// Whether `next` may be written while `unsynced` bytes await an fsync. After a crash, recovery copies both to one segment.
    pub(crate) fn is_recoverable(&self, next: &Content, unsynced: u64) -> bool {
        let space = self.peak_state_bytes.map_or(self.space, |peak| self.space.with_state(peak));
        space.spare(next, unsynced).is_some()
    }

    /// Whether it is time to prepare the successor of the active segment, which is when that is half full.
    pub(crate) fn wants_successor(&self) -> bool {
        self.used() > self.tail.size / 2
    }

    pub(crate) fn space(&self) -> &Space {
        &self.space
    }

    pub(crate) fn tail(&self) -> LogTail {
        self.tail
    }

    /// Records the new end of the log after a write, and subtracts `written` from the backlog. Returns the previous end.
    pub(crate) fn set_tail(&mut self, tail: LogTail, written: &Content) -> LogTail {
        self.unwritten = self.unwritten.without(written);
        std::mem::replace(&mut self.tail, tail)
    }

    pub(crate) fn set_in_headroom(&mut self, is_in_headroom: bool) {
        self.is_in_headroom = is_in_headroom;
    }

    /// The shortest segment length that can hold the groups' state at its largest since the store was opened.
    pub(crate) fn shortest_segment(&self, segments: &Segments) -> u64 {
        let (shape, state) = (&segments.shape, self.peak_state_bytes.unwrap_or(0));
        shape.shortest(|len| Space::of(shape, len, self.longest.frame).state() >= state)
    }

    /// Adopts the current minimum length of the preallocated segments.
    pub(crate) fn update_segment_size(&mut self, segments: &Segments) {
        self.space =
            Space::of(&segments.shape, segments.catalog().policy.min_segment_len, self.longest.frame);
    }
}
