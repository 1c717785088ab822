//! What a store knows of its segments in memory, and the segments that are dead or prepared.
//!
//! I own where each written entry is, which segments can be read, and which are prepared: what the writer, the
//! readers and who fills the reserve share. (G8) The catalog is locked for look-ups and changes in memory, never
//! over a call of the file system: whoever looks waits for no sync. (G9) One thread at a time prepares or recycles
//! segments, and nobody else waits for it but who needs what it makes. I do not write frames (see log).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use super::file_cache::FileCache;
use super::pins::{Pins, tell_missed};
use super::readable::Readable;
use super::spares::{Opened, Spare, free_name, settle};
use crate::error::{Error, Result};
use crate::index::{Index, Location};
use crate::options::SEGMENTS_KEPT;
use crate::planted::Bug;
use crate::segment::{self, Seal};
use crate::sync::{Mutex, MutexGuard, Right, Taken, lock};
use crate::types::{Digest, GroupId, Index as EntryIndex, Position, SegmentId, Shape};
use crate::vfs::{File, Vfs};

mod headroom;
mod reserve;
mod zeros;

use headroom::Headroom;
pub(crate) use headroom::Priority;
use reserve::Lengths;
pub(crate) use zeros::Pace;
use zeros::Traffic;

/// Segments that no live entry needs, and the positions that made it so.
type Dead<V> = Vec<(SegmentId, Position, Arc<Readable<V>>)>;

/// What is known in memory.
pub(crate) struct Catalog<V: Vfs> {
    /// Where entries are, as of the last record written.
    pub index: Index,
    /// The segment that is written. Behind a rotation until its start is durable.
    pub active: SegmentId,
    /// Reads it.
    pub reader: Arc<Readable<V>>,
    /// Descriptions of it that no sync holds, each opened before what it will cover (L9).
    pub free: Vec<Arc<V::File>>,
    /// Sealed segments, and one that is being sealed.
    pub sealed: BTreeMap<SegmentId, Arc<Readable<V>>>,
    /// Prepared segments, the shortest first.
    spares: Vec<Spare<V>>,
    /// How long they are.
    pub lengths: Lengths,
    /// What the appends do meanwhile.
    pub traffic: Traffic,
    /// Names of prepared segments that come or go.
    moving: Vec<String>,
    /// Segments without a live entry, and the position that made it so.
    pub dead: BTreeMap<SegmentId, Position>,
    /// The last record that may have dropped entries.
    pub dropped: Position,
    /// Owned snapshots that no pointer names any more, and the position that made it so.
    pub retired: Vec<(Position, Digest)>,
    /// What an archive and backups still need.
    pub pins: Pins,
}

impl<V: Vfs> Catalog<V> {
    /// Goes on from what a recovery found: the entries of other segments, and prepared segments.
    pub(crate) fn begin(&mut self, index: Index, spares: Vec<(String, u64)>, floor: u64) {
        assert!(self.spares.is_empty(), "a recovery is taken over once");
        assert!(self.dead.is_empty(), "nothing is recycled before a recovery is taken over");
        self.index = index;
        self.spares = spares.into_iter().map(|(name, len)| Spare::found(name, len)).collect();
        self.spares.sort_by_key(|spare| spare.len);
        self.lengths.floor = floor;
        self.lengths.ask_for(self.spares.last().map_or(0, |spare| spare.len));
    }

    /// How many segments are prepared, and how many of them are open.
    #[must_use]
    pub(crate) fn prepared(&self) -> (usize, usize) {
        (self.spares.len(), self.spares.iter().filter(|spare| spare.opened.is_some()).count())
    }

    /// Where an entry can be read.
    #[must_use]
    pub(crate) fn locate(&self, group: GroupId, index: EntryIndex) -> Option<(Arc<Readable<V>>, Location)> {
        let location = self.index.locate(group, index)?;
        let reader = match &location {
            Location::Active(..) => self.reader.clone(),
            Location::Sealed(_, segment, _) => self.sealed.get(segment)?.clone(),
        };
        Some((reader, location))
    }

    /// Whether a segment must stay as it is, for an archive or a backup. A "no" holds for as long as who asks has the right
    /// to recycle.
    #[must_use]
    pub(crate) fn is_pinned(&self, id: SegmentId) -> bool {
        self.pins.holds(id)
    }

    /// Ends all pins if they keep a dead segment; says whether they did.
    fn unpin_dead(&mut self) -> bool {
        let is_kept = |id: &SegmentId| *id < self.active && self.is_pinned(*id);
        let any = self.dead.keys().any(is_kept) && !V::planted(Bug::BackupPinsOnFullDisk);
        if any {
            self.pins.give_up(self.active);
        }
        any
    }

    /// Whether a segment can be recycled.
    #[must_use]
    pub(crate) fn has_dead(&self, durable: Position) -> bool {
        let mut free = self.dead.iter().filter(|(id, _)| !self.is_pinned(**id));
        free.any(|(id, at)| *id != self.active && *at <= durable && self.sealed.contains_key(id))
    }

    /// Whether there are files of a snapshot that no pointer names any more.
    #[must_use]
    pub(crate) fn has_retired(&self, durable: Position) -> bool {
        self.retired.first().is_some_and(|(at, _)| *at <= durable)
    }

    /// Notes which segments were left without a live entry by the record at this position.
    #[inline]
    pub(crate) fn note_emptied(&mut self, position: Position) {
        if self.index.has_emptied() {
            self.dead.extend(self.index.take_emptied().into_iter().map(|segment| (segment, position)));
        }
    }

    /// The last of `sources` is now a merged segment with these runs, durably, and the others are needless.
    pub(super) fn merged(&mut self, sources: &[SegmentId], runs: &[segment::Run], reader: Arc<Readable<V>>) {
        let (id, others) = sources.split_last().expect("a merge has a source");
        self.index.merged(sources, runs);
        self.traffic.merged_in = Some(self.active);
        self.sealed.insert(*id, reader);
        self.dead.remove(id);
        self.note_emptied(self.dropped);
        self.dead
            .extend(others.iter().filter(|id| self.sealed.contains_key(id)).map(|id| (*id, Position(0))));
    }

    /// Takes out the first segments that are dead by what is durable. The active one stays, and with it all that a
    /// rotation that is under way needs.
    fn take_dead(&mut self, durable: Position) -> Dead<V> {
        let any = V::planted(Bug::RecycledBeforeDurable);
        let is_due = |id: &SegmentId, at: &Position| *id != self.active && (*at <= durable || any);
        let due = self.dead.iter().filter(|(id, at)| is_due(id, at) && !self.index.is_live(**id));
        let due = due.filter(|(id, _)| !self.is_pinned(**id) && self.sealed.contains_key(id));
        // All that may be kept, one that is removed, and one to see that there are more.
        let due: Vec<_> = due.take(SEGMENTS_KEPT + 2).map(|(id, at)| (*id, *at)).collect();
        let mut taken = Vec::new();
        for (id, at) in due {
            let Some(sealed) = self.sealed.remove(&id) else { continue };
            self.dead.remove(&id);
            taken.push((id, at, sealed));
        }
        taken
    }

    /// A name for a prepared segment, which no other gets until it is given back.
    pub(crate) fn name_spare(&mut self) -> String {
        let is_spare = |name: &String| self.spares.iter().any(|spare| spare.name == *name);
        let path = free_name(|name| is_spare(name) || self.moving.contains(name));
        self.moving.push(path.clone());
        path
    }

    /// Takes the longest prepared segment that is open; nobody else gets its name until it is given back.
    pub(crate) fn take_spare(&mut self) -> Option<(String, u64, Opened<V>)> {
        let at = self.spares.iter().rposition(|spare| spare.opened.is_some())?;
        let Spare { name, len, settled, opened } = self.spares.remove(at);
        assert!(settled, "a length is durable before a byte is written");
        self.moving.push(name.clone());
        self.lengths.taken = Some((self.active, len));
        Some((name, len, opened?))
    }

    /// Takes a prepared segment in, whose name is durable now.
    pub(crate) fn add(&mut self, spare: Spare<V>) {
        self.give_back(&spare.name);
        assert!(self.spares.iter().all(|other| other.name != spare.name), "a name is one segment's");
        self.spares.insert(self.spares.partition_point(|other| other.len <= spare.len), spare);
    }

    /// A name of a prepared segment is free again.
    pub(crate) fn give_back(&mut self, path: &str) {
        let before = self.moving.len();
        self.moving.retain(|name| name != path);
        assert_eq!(self.moving.len() + 1, before, "a name is given back by who took it");
    }
}

/// Why a handle that was given up takes nothing.
pub(crate) const GIVEN_UP: &str = "the host gave the store up";

pub(super) fn alone(right: &Right) -> Result<Taken<'_>> {
    right.take().ok_or_else(|| Error::Poisoned { cause: GIVEN_UP.into() })
}

/// The segments of a store, for who writes, reads, prepares and recycles.
pub(crate) struct Segments<V: Vfs> {
    /// The file system.
    pub vfs: V,
    /// The segments that are open to be read.
    pub cache: Arc<FileCache<V>>,
    /// What never changes.
    pub shape: Shape,
    /// The space that is left free for the next snapshot.
    pub headroom: Headroom,
    /// Descriptions to have ready in each segment.
    descriptions: u32,
    catalog: Mutex<Catalog<V>>,
    /// Of who prepares or recycles.
    pub(super) keeping: Right,
    /// Of who merges.
    pub(super) merging: Right,
    /// Of who puts another file under the name of a sealed segment; taken before `keeping`.
    pub(super) exchanging: Right,
    /// Of who opens prepared ones.
    opening: Right,
    /// When a step of either was done last.
    moved: Mutex<Instant>,
}

impl<V: Vfs> Segments<V> {
    /// Nothing but an active segment.
    pub(crate) fn new(
        cache: Arc<FileCache<V>>,
        shape: Shape,
        active: SegmentId,
        reader: Arc<Readable<V>>,
        descriptions: u32,
    ) -> Result<Self> {
        let Opened { free, .. } = Opened::of(&cache, &reader.path, descriptions)?;
        let catalog = Catalog {
            index: Index::default(),
            active,
            reader,
            free,
            sealed: BTreeMap::new(),
            spares: Vec::new(),
            lengths: Lengths::new(shape),
            traffic: Traffic::default(),
            moving: Vec::new(),
            dead: BTreeMap::new(),
            dropped: Position(0),
            retired: Vec::new(),
            pins: Pins::default(),
        };
        let (vfs, catalog) = (cache.vfs.clone(), Mutex::new(catalog));
        let (headroom, keeping, merging, exchanging, opening) = Default::default();
        let moved = Mutex::new(Instant::now());
        Ok(Self {
            vfs,
            cache,
            shape,
            headroom,
            descriptions,
            catalog,
            keeping,
            merging,
            exchanging,
            opening,
            moved,
        })
    }

    /// What is known in memory. Locked for no call of the file system.
    pub(crate) fn catalog(&self) -> MutexGuard<'_, Catalog<V>> {
        lock(&self.catalog)
    }

    /// Calls while nobody recycles a segment or writes one anew.
    pub(crate) fn undisturbed<T>(&self, call: impl FnOnce() -> T) -> Result<T> {
        alone(&self.keeping).map(|_alone| call())
    }

    /// Whether somebody prepares or recycles segments.
    pub(crate) fn is_tended(&self) -> bool {
        self.keeping.is_taken()
    }

    /// Sends away who waits for somebody that prepares, recycles or opens segments: his call may never return.
    pub(crate) fn give_up(&self) {
        self.keeping.withdraw();
        self.merging.withdraw();
        self.exchanging.withdraw();
        self.opening.withdraw();
    }

    /// When who prepares, recycles or opens segments got on last: a disk that is only busy does not stall.
    pub(crate) fn moved(&self) -> Instant {
        *lock(&self.moved)
    }

    fn note_move(&self) {
        *lock(&self.moved) = Instant::now();
    }

    /// Prepares one more segment, unless there are as many, and makes its name durable. Says whether there are.
    pub(crate) fn add_spare(&self, most: usize, pace: Pace, priority: Priority) -> Result<bool> {
        let _alone = alone(&self.keeping)?;
        let (len, floor) = {
            let catalog = self.catalog();
            if catalog.spares.len() >= most {
                return Ok(true);
            }
            (catalog.next_length(&[]), catalog.lengths.floor)
        };
        let spare = match self.make_spare(len, pace, if len > floor { Priority::Normal } else { priority }) {
            Err(Error::NoSpace { .. }) if len > floor => self.make_spare(floor, pace, priority),
            made => made,
        }?;
        let mut catalog = self.catalog();
        catalog.add(spare);
        Ok(catalog.spares.len() >= most)
    }

    /// Sees to it that so many prepared segments are open, if there are as many. Waits for nobody who prepares one.
    pub(crate) fn open_spares(&self, most: usize) -> Result<()> {
        let _alone = alone(&self.opening)?;
        loop {
            let next = {
                let catalog = self.catalog();
                let closed = catalog.spares.iter().rfind(|spare| spare.opened.is_none());
                closed
                    .filter(|_| catalog.open_in_turn() < most)
                    .map(|spare| (spare.name.clone(), spare.len, spare.settled))
            };
            let Some((path, len, settled)) = next else { return Ok(()) };
            let opened = Opened::of(&self.cache, &path, self.descriptions)?;
            if !settled {
                settle::<V>(&opened.file, &path, len)?;
            }
            self.note_move();
            let mut catalog = self.catalog();
            // Whoever takes one takes one that is open.
            let spare = catalog.spares.iter_mut().find(|spare| spare.name == path).expect("it was not open");
            assert!(spare.opened.is_none(), "one thread opens prepared segments");
            (spare.settled, spare.opened) = (true, Some(opened));
        }
    }

    /// As [`Segments::open_spares`], before a batch is taken that may go there.
    pub(crate) fn open_ahead(&self, most: usize) -> Result<()> {
        if V::planted(Bug::OpenedWhenWritten) { Ok(()) } else { self.open_spares(most) }
    }

    /// Sees to it that so many segments are prepared, of those that are dead and then new ones, and so many of them
    /// open.
    pub(crate) fn provide(
        &self,
        most: usize,
        open: usize,
        durable: Position,
        priority: Priority,
    ) -> Result<()> {
        loop {
            // Waits for nobody who makes one if there are enough.
            if self.catalog().prepared().0 >= most {
                return self.open_ahead(open);
            }
            if self.recycle_some(&alone(&self.keeping)?, durable)? {
                continue;
            }
            match self.add_spare(most, Pace::AtOnce, priority) {
                Err(Error::NoSpace { .. }) if self.catalog().unpin_dead() => {}
                added => drop(added?),
            }
        }
    }

    /// Turns segments without a live entry into prepared ones, oldest first, if what emptied them is
    /// durable. Removes them when there are enough.
    pub(crate) fn recycle(&self, durable: Position) -> Result<()> {
        while self.recycle_some(&alone(&self.keeping)?, durable)? {}
        Ok(())
    }

    /// As [`Segments::recycle`], up to the first file that is removed: that may take long, and who needs room is not to wait
    /// for all. Says whether more are dead.
    pub(super) fn recycle_some(&self, _keeping: &Taken<'_>, durable: Position) -> Result<bool> {
        let dead = self.catalog().take_dead(durable);
        let mut renamed = Vec::new();
        let (mut result, mut removed) = (Ok(()), None);
        let mut dead = dead.into_iter();
        for (id, at, sealed) in dead.by_ref() {
            result = sealed.file().and_then(|file| {
                match self.retire(id, &sealed, &file, &renamed)? {
                    Some(spare) => renamed.push(spare),
                    None => removed = Some(file),
                }
                Ok(())
            });
            self.note_move();
            if result.is_err() {
                let mut catalog = self.catalog();
                catalog.dead.insert(id, at);
                catalog.sealed.insert(id, sealed);
                break;
            }
            self.note_gone(id, false);
            metrics::counter!("seawall_segments_recycled").increment(1);
            if removed.is_some() {
                break;
            }
        }
        // Those before one that could not be opened are prepared all the same.
        let synced = if renamed.is_empty() && removed.is_none() { Ok(()) } else { self.vfs.sync_dir("") };
        let (mut catalog, has_more) = (self.catalog(), dead.len() > 0);
        for (id, at, sealed) in dead {
            catalog.dead.insert(id, at);
            catalog.sealed.insert(id, sealed);
        }
        synced.map_err(Error::io("sync", "the directory"))?;
        renamed.into_iter().for_each(|spare| catalog.add(spare));
        drop(catalog);
        removed.inspect(|file| file.release());
        result.map(|()| has_more)
    }

    /// A segment was recycled, or a merged one has its name.
    pub(super) fn note_gone(&self, id: SegmentId, is_merged: bool) {
        let is_missed = self.catalog().pins.is_missed(id, is_merged);
        if is_missed {
            tell_missed(id);
        }
    }

    /// Gives a dead segment the name of a prepared one, or removes it. The name is not durable yet.
    fn retire(
        &self,
        id: SegmentId,
        sealed: &Readable<V>,
        file: &V::File,
        coming: &[Spare<V>],
    ) -> Result<Option<Spare<V>>> {
        assert_ne!(id, self.catalog().active, "what is written is still needed");
        let path = segment::file_name(id);
        let len = file.len().map_err(Error::io("stat", &path))?;
        let keep = self.catalog().wants(len, coming);
        // Others see through a second name what is written into a file.
        let whole = file.is_shared().and_then(|shared| Ok(!shared && !file.has_hole()?));
        if !whole.map_err(Error::io("stat", &path))? || !keep || self.vfs.unshare_blocks(&path).is_err() {
            self.vfs.remove(&path).map_err(Error::io("remove", &path))?;
            return Ok(None);
        }
        let spare = self.catalog().name_spare();
        self.vfs.rename(&path, &spare).map_err(Error::io("rename", &path))?;
        // A close or a recovery may have shortened it to this length, in the cache alone.
        let settled = len == self.shape.longest() || sealed.trailer.is_some_and(|t| t.seal == Seal::Rotated);
        Ok(Some(Spare { name: spare, len, settled, opened: None }))
    }
}
