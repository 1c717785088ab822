//! The in-memory catalog of segments, and the recycling of dead segments (those without live entries) into
//! spares (preallocated files that a rotation can turn into the active segment).
//!
//! The writer, readers and background work share this state. The catalog lock is never held during I/O, so a
//! lookup never waits for an fsync. One thread at a time preallocates or recycles segments, and only a thread
//! that needs the result waits for it.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use seawall_format::envelope::DictionaryTag;
use seawall_format::history::History;
use seawall_format::segment::{self, Seal};
use seawall_format::timeline::Lineage;
use seawall_format::types::{Digest, Epoch, GroupId, Index as EntryIndex, Position, SegmentId, Shape};

use super::Active;
use super::file_cache::FileCache;
use super::pins::{Pins, tell_missed};
use super::preallocate::{NextSegment, Preallocated, SegmentHandles, free_name, sync_length};
use super::reader::SegmentReader;
use super::retained::Retained;
use crate::metadata::highwater::{self, HighWater, HighWaterFile, Slots};
use crate::state::index::{Index, Location};
use crate::sync::{AbortableGuard, AbortableLock, Mutex, MutexGuard, lock};
use crate::types::error::{Error, Result};
use crate::types::options::SEGMENTS_KEPT;
use crate::vfs::bad_sectors::{fails_on_bad_sector, remap};
use crate::vfs::{DynFile, DynVfs, File};

mod headroom;
mod policy;
mod reserve;
mod zero_fill;

use headroom::Headroom;
pub(crate) use headroom::Priority;
use policy::PoolPolicy;
pub(crate) use policy::{Filled, Lull, TRICKLE_RECORDS};
pub(crate) use reserve::len_for_overwrites;
use zero_fill::Traffic;
pub(crate) use zero_fill::Urgency;

/// Dead segments, each with the position of the record that emptied it.
type Dead = Vec<(SegmentId, Position, Arc<SegmentReader>)>;

/// How many dead segments one round of recycling takes from the catalog.
const ROUND: usize = SEGMENTS_KEPT + 2;

/// The segments of a store and the locations of their entries.
pub(crate) struct Catalog {
    /// Entry locations, as of the last record written.
    pub index: Index,
    /// The active segment. During a rotation it changes only once the new segment's headers are durable.
    pub active: SegmentId,
    /// The active segment's reader.
    pub reader: Arc<SegmentReader>,
    /// File handles to the active segment that no fsync is using. They are opened before any write, because an
    /// fsync may not report a writeback error that occurred before its handle was opened.
    pub free: Vec<Arc<DynFile>>,
    /// Sealed segments, and one that is being sealed.
    pub sealed: BTreeMap<SegmentId, Arc<SegmentReader>>,
    /// Preallocated segments, shortest first.
    spares: Vec<Preallocated>,
    pub policy: PoolPolicy,
    /// The segment that the last rotation sealed, and the length of the spare that it took.
    pub taken: Option<(SegmentId, u64)>,
    pub traffic: Traffic,
    /// Spare names that are reserved while a file is being created or renamed.
    reserved_names: Vec<String>,
    /// Segments without live entries, each with the position of the record that emptied it.
    pub dead: BTreeMap<SegmentId, Position>,
    /// The last record that may have dropped entries.
    pub dropped: Position,
    /// Snapshots whose files await deletion, each with the position of the record that replaced or removed it.
    pub retired: Vec<(Position, Digest)>,
    pub pins: Pins,
    pub retained: Retained,
    /// The sealed segments that have not been recycled, and their timelines.
    pub lineage: Lineage,
    /// A copy of the active segment's newest record headers, for the high-water file.
    pub history: History,
    pub written: Option<Written>,
}

/// How far a segment was filled by the last frame.
#[derive(Clone, Copy)]
pub(crate) struct Written {
    pub header: segment::Header,
    pub end: u32,
    pub position: Position,
}

impl Catalog {
    /// Takes over the index and the spares that recovery found. `min_segment_len` is the minimum length of a spare.
    pub(crate) fn begin(&mut self, index: Index, spares: Vec<(String, u64)>, min_segment_len: u64) {
        assert!(self.spares.is_empty(), "recovery's files are adopted once");
        assert!(self.dead.is_empty(), "nothing is recycled during recovery");
        self.index = index;
        self.spares = spares.into_iter().map(|(name, len)| Preallocated::found(name, len)).collect();
        self.spares.sort_by_key(|spare| spare.len);
        self.policy.min_segment_len = min_segment_len;
        self.policy.ask_for(self.spares.last().map_or(0, |spare| spare.len));
    }

    /// The number of spares, and how many of them are open.
    #[must_use]
    pub(crate) fn prepared(&self) -> (usize, usize) {
        (self.spares.len(), self.spares.iter().filter(|spare| spare.opened.is_some()).count())
    }

    /// Where an entry can be read.
    #[must_use]
    pub(crate) fn locate(&self, group: GroupId, index: EntryIndex) -> Option<(Arc<SegmentReader>, Location)> {
        let location = self.index.locate(group, index)?;
        let reader = match &location {
            Location::Active(..) => self.reader.clone(),
            Location::Sealed(_, segment, _) => self.sealed.get(segment)?.clone(),
        };
        Some((reader, location))
    }

    /// Whether a segment must be kept for the archive, a running backup or a recovering group. An unpinned segment cannot
    /// become pinned while the caller holds the `spares_lock` lock.
    #[must_use]
    pub(crate) fn is_pinned(&self, id: SegmentId) -> bool {
        self.pins.holds(id) || self.retained.holds(id)
    }

    /// Drops a group's retained entries, as of the record at `position`.
    pub(super) fn release_retained(&mut self, group: GroupId, position: Position) {
        for id in self.retained.release(group) {
            self.dead.entry(id).and_modify(|emptied_at| *emptied_at = position);
            self.dropped = position;
        }
    }

    /// For a full disk: if a pin prevents recycling a dead segment, releases all pins and returns `true`.
    fn unpin_dead(&mut self) -> bool {
        let is_kept = |id: &SegmentId| *id < self.active && self.pins.holds(*id);
        failpoint!(BackupPinsOnFullDisk, return false);
        let any = self.dead.keys().any(is_kept);
        if any {
            self.pins.give_up(self.active);
        }
        any
    }

    /// The dead segments that can be recycled, oldest first, because their emptying record is durable. The active segment
    /// is never among them, which also protects a rotation in progress.
    fn due(&self, durable: Position) -> impl Iterator<Item = (SegmentId, Position)> {
        let dead = self.dead.iter().map(|(id, at)| (*id, *at));
        dead.filter(move |(id, at)| *id != self.active && *at <= durable && !self.index.is_live(*id))
            .filter(|(id, _)| !self.is_pinned(*id) && self.sealed.contains_key(id))
    }

    /// Whether any segment can be recycled.
    #[must_use]
    pub(crate) fn has_dead(&self, durable: Position) -> bool {
        self.due(durable).next().is_some()
    }

    /// Whether any retired snapshot can be removed.
    #[must_use]
    pub(crate) fn has_retired(&self, durable: Position) -> bool {
        self.retired.first().is_some_and(|(at, _)| *at <= durable)
    }

    /// Marks as dead the segments that the record at `position` emptied.
    #[inline]
    pub(crate) fn note_emptied(&mut self, position: Position) {
        if self.index.has_emptied() {
            self.dead.extend(self.index.take_emptied().into_iter().map(|segment| (segment, position)));
        }
    }

    /// Records a durable rewrite: the last of `sources` now has these runs, and the others are dead.
    pub(super) fn merged(
        &mut self,
        sources: &[SegmentId],
        runs: &[segment::Run],
        reader: Arc<SegmentReader>,
    ) {
        let (id, others) = sources.split_last().expect("a rewrite has a source segment");
        self.index.merged(sources, runs);
        reader.trailer.inspect(|trailer| self.index.note_size(trailer));
        self.sealed.insert(*id, reader);
        self.dead.remove(id);
        self.note_emptied(self.dropped);
        self.dead
            .extend(others.iter().filter(|id| self.sealed.contains_key(id)).map(|id| (*id, Position(0))));
    }

    /// Removes and returns the oldest segments that can be recycled.
    fn take_dead(&mut self, durable: Position) -> Dead {
        failpoint!(RecycledBeforeDurable, let durable = Position(u64::MAX));
        let due: Vec<_> = self.due(durable).take(ROUND).collect();
        if !due.is_empty() {
            self.policy.note_reclaim();
        }
        let mut taken = Vec::new();
        for (id, at) in due {
            let Some(sealed) = self.sealed.remove(&id) else { continue };
            self.dead.remove(&id);
            taken.push((id, at, sealed));
        }
        taken
    }

    /// Reserves a name for a spare, until [`Catalog::release_name`].
    pub(crate) fn reserve_name(&mut self) -> String {
        let is_spare = |name: &String| self.spares.iter().any(|spare| spare.name == *name);
        let path = free_name(|name| is_spare(name) || self.reserved_names.contains(name));
        self.reserved_names.push(path.clone());
        path
    }

    /// Takes the longest open spare. Its name stays reserved until [`Catalog::release_name`].
    pub(crate) fn take_spare(&mut self) -> Option<NextSegment> {
        let at = self.spares.iter().rposition(|spare| spare.opened.is_some())?;
        let Preallocated { name, len, settled, opened, .. } = self.spares.remove(at);
        assert!(settled, "a length is durable before a byte is written");
        self.reserved_names.push(name.clone());
        self.taken = Some((self.active, len));
        Some(NextSegment { name, len, opened: opened? })
    }

    /// Takes back a spare that a rotation has not used, as one that is not open.
    pub(crate) fn return_spare(&mut self, name: String, len: u64) {
        self.taken = None;
        self.add(Preallocated::found(name, len));
    }

    /// Adds a spare whose name is durable.
    pub(crate) fn add(&mut self, spare: Preallocated) {
        self.release_name(&spare.name);
        assert!(self.spares.iter().all(|other| other.name != spare.name), "file names are unique");
        self.spares.insert(self.spares.partition_point(|other| other.len <= spare.len), spare);
    }

    /// Releases a reserved spare name.
    pub(crate) fn release_name(&mut self, path: &str) {
        let before = self.reserved_names.len();
        self.reserved_names.retain(|name| name != path);
        assert_eq!(self.reserved_names.len() + 1, before, "the name was reserved");
    }
}

/// The reason that `Error::Poisoned` gives after the application has called `Engine::abandon`.
pub(crate) const ABANDONED: &str = "the application abandoned the store";

pub(super) fn alone(right: &AbortableLock) -> Result<AbortableGuard<'_>> {
    right.take().ok_or_else(|| Error::Poisoned { cause: ABANDONED.into() })
}

/// The segment state that the writer, readers and background work share.
pub(crate) struct Segments {
    pub vfs: DynVfs,
    pub cache: Arc<FileCache>,
    /// The store's fixed geometry and identity.
    pub shape: Shape,
    /// The space that is left free for the next snapshot.
    pub headroom: Headroom,
    /// Set once the compression dictionary is known to be durable.
    dictionary_tag: OnceLock<DictionaryTag>,
    pub high_water: Arc<HighWaterFile>,
    epoch: Epoch,
    /// How many file handles to open for each segment, so that concurrent fsyncs each have their own.
    sync_handles: u32,
    catalog: Mutex<Catalog>,
    /// Held while segments are preallocated or recycled.
    pub(super) spares_lock: AbortableLock,
    pub(super) rewrite_lock: AbortableLock,
    /// Held while a sealed segment's file is replaced. Taken before `spares_lock`.
    pub(super) replace_lock: AbortableLock,
    opening: AbortableLock,
    /// When preallocation, recycling or opening last made progress.
    moved: Mutex<Instant>,
}

impl Segments {
    pub(crate) fn new(
        cache: Arc<FileCache>,
        shape: Shape,
        active: &Active,
        high_water: Arc<HighWaterFile>,
        sync_handles: u32,
    ) -> Result<Self> {
        let reader = active.reader.clone();
        let mut lineage = active.manifest.lineage.clone();
        lineage.set_timeline(active.header.epoch, active.manifest.stamp.timeline, active.header.cut);
        let SegmentHandles { free, .. } = SegmentHandles::of(&cache, &reader.path, sync_handles)?;
        let catalog = Catalog {
            index: Index::default(),
            active: active.header.segment,
            reader,
            free,
            sealed: BTreeMap::new(),
            spares: Vec::new(),
            policy: PoolPolicy::new(shape),
            taken: None,
            traffic: Traffic::default(),
            reserved_names: Vec::new(),
            dead: BTreeMap::new(),
            dropped: Position(0),
            retired: Vec::new(),
            pins: Pins::default(),
            retained: Retained::default(),
            lineage,
            history: History::default(),
            written: None,
        };
        let (vfs, catalog) = (cache.vfs.clone(), Mutex::new(catalog));
        let (headroom, spares_lock, rewrite_lock, replace_lock, opening) = Default::default();
        let moved = Mutex::new(Instant::now());
        Ok(Self {
            vfs,
            cache,
            shape,
            headroom,
            dictionary_tag: OnceLock::new(),
            high_water,
            epoch: active.header.epoch,
            sync_handles,
            catalog,
            spares_lock,
            rewrite_lock,
            replace_lock,
            opening,
            moved,
        })
    }

    /// The tag for new frames and footers.
    pub(crate) fn dictionary_tag(&self) -> DictionaryTag {
        self.dictionary_tag.get().copied().unwrap_or_default()
    }

    /// Tags all later frames and footers. The dictionary must be durable.
    pub(crate) fn set_dictionary_tag(&self, tag: DictionaryTag) {
        self.dictionary_tag.get_or_init(|| tag);
    }

    /// Locks the catalog. Never hold the guard during I/O.
    pub(crate) fn catalog(&self) -> MutexGuard<'_, Catalog> {
        lock(&self.catalog)
    }

    /// Stores `durable` as the watermark, unless the stored one covers `record`. Call it before freeing what that record has
    /// made obsolete. Otherwise recovery would take damage to the record for a torn write, and need the freed data again.
    pub(crate) fn cover(&self, record: Position, durable: Position) -> Result<()> {
        if record <= self.high_water.position() {
            return Ok(());
        }
        let catalog = self.catalog();
        let high = HighWater { epoch: self.epoch, segment: catalog.active, position: durable, evidence: 0 };
        let history = catalog.history.clone();
        drop(catalog);
        self.high_water.raise(&high, &history, Slots::One).map_err(Error::io("write", highwater::NAME))
    }

    /// Runs `call` while no segment can be recycled or replaced.
    pub(crate) fn without_recycling<T>(&self, call: impl FnOnce() -> T) -> Result<T> {
        alone(&self.spares_lock).map(|_alone| call())
    }

    /// Whether a thread is preallocating or recycling segments.
    pub(crate) fn is_maintained(&self) -> bool {
        self.spares_lock.is_taken()
    }

    /// Fails all threads that wait for the `spares_lock`, `rewrite_lock`, `replace_lock` or `opening` lock, because its holder
    /// may be stuck in a system call.
    pub(crate) fn give_up(&self) {
        self.spares_lock.withdraw();
        self.rewrite_lock.withdraw();
        self.replace_lock.withdraw();
        self.opening.withdraw();
    }

    /// The time of the last progress, with which stall detection tells a busy disk from a hung one.
    pub(crate) fn moved(&self) -> Instant {
        *lock(&self.moved)
    }

    fn note_progress(&self) {
        *lock(&self.moved) = Instant::now();
    }

    /// Preallocates one spare, durably, unless there are `most` already. Returns whether there are that many
    /// now.
    pub(crate) fn add_spare(&self, most: usize, pace: Urgency, priority: Priority) -> Result<bool> {
        let _alone = alone(&self.spares_lock)?;
        let (len, min_segment_len) = {
            let catalog = self.catalog();
            if catalog.spares.len() >= most {
                return Ok(true);
            }
            (catalog.policy.next_length(catalog.spares_with(&[])), catalog.policy.min_segment_len)
        };
        let spare =
            match self.make_spare(len, pace, if len > min_segment_len { Priority::Normal } else { priority })
            {
                Err(Error::NoSpace { .. }) if len > min_segment_len => {
                    self.make_spare(min_segment_len, pace, priority)
                }
                made => made,
            }?;
        let mut catalog = self.catalog();
        catalog.add(spare);
        Ok(catalog.spares.len() >= most)
    }

    /// Opens spares until `most` are open or none is left. Never waits for preallocation.
    pub(crate) fn open_spares(&self, most: usize) -> Result<()> {
        let _alone = alone(&self.opening)?;
        loop {
            let next = {
                let catalog = self.catalog();
                let closed = catalog.spares.iter().rfind(|spare| spare.opened.is_none());
                closed
                    .filter(|_| catalog.usable_spares() < most)
                    .map(|spare| (spare.name.clone(), spare.len, spare.settled, spare.is_recycled))
            };
            let Some((path, len, settled, is_recycled)) = next else { return Ok(()) };
            let opened = self.open_spare(&path, len, is_recycled)?;
            if !settled {
                sync_length(&opened.file, &path, len)?;
            }
            // A spare that was just created has no bad sectors.
            if (is_recycled || !settled) && fails_on_bad_sector(self.shape.unit) {
                remap(&opened.file, 0..len).map_err(Error::io("check the sectors of", &path))?;
            }
            self.note_progress();
            let mut catalog = self.catalog();
            // Only open spares can be taken, so this one is still there.
            let spare = catalog.spares.iter_mut().find(|spare| spare.name == path).expect("nobody took it");
            assert!(spare.opened.is_none(), "one thread opens prepared segments");
            (spare.settled, spare.opened) = (true, Some(opened));
        }
    }

    /// [`Segments::open_spares`], called before admitting a batch that may need a spare.
    pub(crate) fn open_ahead(&self, most: usize) -> Result<()> {
        failpoint!(OpenedWhenWritten, return Ok(()));
        self.open_spares(most)
    }

    /// Ensures that there are `most` spares, `open` of them open. Recycles dead segments before it creates
    /// new ones.
    pub(crate) fn ensure_spares(
        &self,
        most: usize,
        open: usize,
        durable: Position,
        priority: Priority,
    ) -> Result<()> {
        loop {
            // If there are enough, don't wait for a preallocation in progress.
            if self.catalog().prepared().0 >= most {
                return self.open_ahead(open);
            }
            if self.recycle_some(&alone(&self.spares_lock)?, durable)? {
                continue;
            }
            match self.add_spare(most, Urgency::AtOnce, priority) {
                Err(Error::NoSpace { .. }) if self.catalog().unpin_dead() => {}
                added => drop(added?),
            }
        }
    }

    /// Turns dead segments into spares, oldest first, or removes them once there are enough spares. A segment
    /// qualifies when the record that emptied it is at or below `durable`.
    pub(crate) fn recycle(&self, durable: Position) -> Result<()> {
        while self.recycle_some(&alone(&self.spares_lock)?, durable)? {}
        Ok(())
    }

    /// Like [`Segments::recycle`], but stops after the first removal, which can be slow, so that a waiting
    /// writer can proceed. Returns whether segments may remain to be recycled.
    pub(super) fn recycle_some(&self, _keeping: &AbortableGuard<'_>, durable: Position) -> Result<bool> {
        let emptied_at = self.catalog().due(durable).take(ROUND).map(|(_, at)| at).max();
        emptied_at.map_or(Ok(()), |record| self.cover(record, durable))?;
        let dead = self.catalog().take_dead(durable);
        let (mut renamed, is_full_round) = (Vec::new(), dead.len() == ROUND);
        let (mut result, mut removed) = (Ok(()), None);
        let mut dead = dead.into_iter();
        for (id, at, sealed) in dead.by_ref() {
            result = match sealed.file() {
                // Another program has deleted it.
                Err(Error::Damaged { .. }) => Ok(()),
                file => file.and_then(|file| {
                    match self.retire(id, &sealed, &file, &renamed)? {
                        Some(spare) => renamed.push(spare),
                        None => removed = Some(file),
                    }
                    Ok(())
                }),
            };
            self.note_progress();
            if result.is_err() {
                let mut catalog = self.catalog();
                catalog.dead.insert(id, at);
                catalog.sealed.insert(id, sealed);
                break;
            }
            self.catalog().lineage.remove_segment(id);
            self.note_gone(id, false);
            metrics::counter!("seawall_segments_recycled").increment(1);
            if removed.is_some() {
                break;
            }
        }
        // Segments that were renamed before an error still become spares.
        let synced = if renamed.is_empty() && removed.is_none() { Ok(()) } else { self.vfs.sync_dir("") };
        let (mut catalog, has_more) = (self.catalog(), is_full_round || dead.len() > 0);
        for (id, at, sealed) in dead {
            catalog.dead.insert(id, at);
            catalog.sealed.insert(id, sealed);
        }
        synced.map_err(Error::io("sync", "the directory"))?;
        renamed.into_iter().for_each(|spare| catalog.add(spare));
        drop(catalog);
        removed.inspect(|file| self.cache.release(file));
        result.map(|()| has_more)
    }

    /// Logs a warning if archiving is enabled and this segment was recycled or rewritten before it was archived.
    pub(super) fn note_gone(&self, id: SegmentId, is_merged: bool) {
        let is_missed = self.catalog().pins.is_missed(id, is_merged);
        if is_missed {
            tell_missed(id);
        }
    }

    /// Renames a dead segment to a spare, or removes it. The caller syncs the directory.
    fn retire(
        &self,
        id: SegmentId,
        sealed: &SegmentReader,
        file: &DynFile,
        coming: &[Preallocated],
    ) -> Result<Option<Preallocated>> {
        assert_ne!(id, self.catalog().active, "the active segment is never recycled");
        let path = segment::file_name(id);
        let len = file.len().map_err(Error::io("stat", &path))?;
        let keep = self.wants(len, coming);
        // Never reuse a hard-linked file: new writes would show through the other link. Nor one that is deleted or replaced.
        let whole =
            file.is_shared().and_then(|shared| Ok(!shared && !file.has_hole()? && file.is_named(&path)?));
        if !whole.map_err(Error::io("stat", &path))? || !keep || self.vfs.unshare_blocks(&path).is_err() {
            return match self.vfs.remove(&path) {
                Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(Error::io("remove", &path)(e)),
                _ => Ok(None),
            };
        }
        let spare = self.catalog().reserve_name();
        self.vfs.rename(&path, &spare).map_err(Error::io("rename", &path))?;
        // A close or recovery may have truncated the file without that length being durable.
        let settled = len == self.shape.longest() || sealed.trailer.is_some_and(|t| t.seal == Seal::Rotated);
        Ok(Some(Preallocated { name: spare, len, settled, is_recycled: true, opened: None }))
    }
}
