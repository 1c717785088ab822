//! Creates, replaces and deletes preallocated segments (spares), as `policy` decides.
//!
//! Every spare has at least the minimum segment size, and admission accepts only what fits that size, so any spare can
//! serve a rotation or a recovery. The minimum rises only once every reserve segment has the new size, and falls only when
//! an idle store shrinks. Before a spare is replaced, its longer replacement is created, and opened if the old one was
//! open, so an admitted batch never loses its space. A rotation takes the longest spare.

use std::io::ErrorKind;

use seawall_format::control::Group;
use seawall_format::space::{Content, Space};
use seawall_format::types::{Position, Shape};

use super::policy::Spares;
use super::zero_fill::Urgency;
use super::{Catalog, Priority, Segments, alone};
use crate::log::preallocate::{Preallocated, SegmentHandles, drop_zeros, prepare, unshare};
use crate::types::error::{Error, Result};
use crate::types::options::RESERVED_SEGMENTS;

/// The reserve takes at most this fraction of the log's disk space, unless a batch cannot do with less.
const DISK_SHARE: u64 = 4;

/// The shortest segment that holds a batch which overwrites all application records. Spares that have grown are not made
/// shorter than this, because they could not grow again on a full disk.
pub(crate) fn len_for_overwrites<'a>(shape: &Shape, groups: impl Iterator<Item = &'a Group>) -> u64 {
    let of = |group: &Group| Content {
        records: group.records.count() as u64,
        entries: 0,
        payload: group.records.weight(),
    };
    let all = groups.fold(Content::default(), |all, group| all.and(&of(group)));
    shape.shortest(|len| Space::of(shape, len, u64::MAX).fits(&all))
}

impl Catalog {
    /// The lengths of the prepared segments, in the order in which they are taken.
    pub(crate) fn spare_lengths(&self) -> impl Iterator<Item = u64> {
        self.spares.iter().rev().map(|spare| spare.len)
    }

    /// How many of the longest spares, which rotations take first, are open.
    #[must_use]
    pub(crate) fn usable_spares(&self) -> usize {
        let closed = self.spares.iter().rfind(|spare| spare.opened.is_none()).map_or(0, |spare| spare.len);
        self.spares.iter().filter(|spare| spare.opened.is_some() && spare.len >= closed).count()
    }

    /// The spares, counting those in `coming`.
    pub(super) fn spares_with(&self, coming: &[Preallocated]) -> Spares {
        let longest = self.spares.iter().chain(coming).map(|spare| spare.len).max().unwrap_or(0);
        Spares { count: self.spares.len() + coming.len(), longest }
    }

    fn has_surplus(&self) -> bool {
        self.policy.has_surplus(self.spares_with(&[]))
    }
}

impl Segments {
    /// Preallocates a spare. Its name is reserved until it is added to the catalog. The caller holds
    /// `spares_lock`.
    pub(super) fn make_spare(&self, len: u64, pace: Urgency, priority: Priority) -> Result<Preallocated> {
        self.check_headroom(len, priority)?;
        let name = self.catalog().reserve_name();
        let prepared = prepare(&self.vfs, &name, len, &self.zeros(len, pace));
        self.note_progress();
        prepared.inspect_err(|_| self.catalog().release_name(&name))?;
        Ok(Preallocated { name, len, settled: true, is_recycled: false, opened: None })
    }

    /// Opens a spare's handles, and prepares the page cache for the frames that it is likely to get.
    pub(super) fn open_spare(&self, name: &str, len: u64, is_recycled: bool) -> Result<SegmentHandles> {
        let open = || SegmentHandles::of(&self.cache, name, self.sync_handles);
        let replace =
            || prepare(&self.vfs, name, len, &self.zeros(len, Urgency::AtOnce)).and_then(|()| open());
        let opened = match open() {
            // It was deleted or hard-linked from outside, and held no data.
            Err(Error::Io { source, .. }) if source.kind() == ErrorKind::NotFound => replace(),
            Err(Error::Unusual { .. }) => replace(),
            opened => opened,
        }?;
        if !is_recycled && self.catalog().traffic.is_small() {
            drop_zeros(&*opened.file, len, self.shape.unit);
        }
        Ok(opened)
    }

    /// Whether growing the reserve to segments of this length would leave the log too little space. It could not shrink again,
    /// because that needs space too.
    pub(crate) fn would_crowd_disk(&self, len: u64) -> bool {
        let (needed, catalog) = (DISK_SHARE * RESERVED_SEGMENTS as u64 * len, self.catalog());
        let (grows, spares) = (len > catalog.policy.min_segment_len, catalog.spare_lengths().sum());
        drop(catalog);
        grows && self.free_for_log().is_ok_and(|free| free.saturating_add(spares) < needed)
    }

    /// Grows the reserve to match the segments for entries, if there is ample space.
    pub(crate) fn grow_reserve(&self) -> Result<()> {
        let reserve = self.catalog().policy.reserve();
        if self.would_crowd_disk(reserve) {
            return Ok(());
        }
        match self.raise_min_segment_len(reserve, Urgency::Unlikely, Priority::Normal) {
            Err(Error::NoSpace { .. } | Error::OutOfDescriptors { .. }) => Ok(()),
            raised => raised,
        }
    }

    /// Raises the minimum segment size to `len`, which the next log manifest needs. Without ample space, that manifest is
    /// trimmed instead, because votes, compactions and restarts must go on.
    pub(crate) fn make_room_for_manifest(&self, len: u64) -> Result<()> {
        let mut catalog = self.catalog();
        let leader_changes = catalog.index.leader_changes();
        catalog.policy.note_manifest(len, leader_changes);
        let is_long_enough = len <= catalog.policy.min_segment_len;
        drop(catalog);
        if is_long_enough {
            return Ok(());
        }
        let raised = if self.would_crowd_disk(len) {
            Err(Error::NoSpace { doing: "growing the preallocated segments" })
        } else {
            self.raise_min_segment_len(len, Urgency::Unlikely, Priority::Normal)
        };
        match raised {
            Err(e @ (Error::NoSpace { .. } | Error::OutOfDescriptors { .. })) => {
                tracing::warn!(%e, len, "the segments cannot grow, so the log manifest may be trimmed");
                Ok(())
            }
            raised => raised,
        }
    }

    /// The length below which an idle store must not shrink its segments, because of the log manifest.
    pub(crate) fn len_for_manifest(&self) -> u64 {
        let catalog = self.catalog();
        catalog.policy.len_for_manifest(catalog.index.leader_changes())
    }

    /// Replaces every spare that is shorter than `min_segment_len`. After an error, the old minimum still applies and the
    /// reserve is intact.
    pub(crate) fn raise_min_segment_len(
        &self,
        min_segment_len: u64,
        pace: Urgency,
        priority: Priority,
    ) -> Result<()> {
        if self.catalog().policy.min_segment_len >= min_segment_len {
            return Ok(());
        }
        let _alone = alone(&self.spares_lock)?;
        loop {
            let mut catalog = self.catalog();
            let shortest = catalog.spares.first();
            failpoint!(FloorBeforeReserve, let shortest = catalog.spares.last());
            let has_short = shortest.is_some_and(|spare| spare.len < min_segment_len);
            // The reserve must be complete too, because the active segment may be too short to be reused.
            let is_whole = !has_short && catalog.spares.len() >= RESERVED_SEGMENTS;
            if is_whole || catalog.policy.min_segment_len >= min_segment_len {
                catalog.policy.min_segment_len = catalog.policy.min_segment_len.max(min_segment_len);
                return Ok(());
            }
            failpoint!(ReserveGivenUpFirst, catalog.spares.retain(|spare| spare.len >= min_segment_len));
            drop(catalog);
            self.exchange(self.make_spare(min_segment_len, pace, priority)?)?;
        }
    }

    /// Adds a spare, and deletes the shortest one if that is shorter and the reserve is complete.
    fn exchange(&self, mut longer: Preallocated) -> Result<()> {
        let opening = alone(&self.opening)?;
        let len = longer.len;
        // A rotation may take a spare meanwhile, but no other thread opens one.
        let is_open = self.catalog().spares.first().is_some_and(|spare| spare.opened.is_some());
        let opened = is_open.then(|| self.open_spare(&longer.name, len, false)).transpose();
        let opened = opened.map(|opened| longer.opened = opened);
        let mut catalog = self.catalog();
        let is_surplus = catalog.spares.len() >= RESERVED_SEGMENTS && catalog.spares[0].len < len;
        let gone = if opened.is_ok() {
            catalog.add(longer);
            if !is_surplus {
                return Ok(());
            }
            catalog.spares.remove(0)
        } else {
            catalog.release_name(&longer.name);
            longer
        };
        // The name cannot be reused before the deletion, because the caller holds `spares_lock`.
        drop((catalog, opening));
        self.delete(&gone)?;
        opened
    }

    /// Reallocates the blocks that the active segment, the spares, the high-water file and the audit log share with a
    /// reflink copy of the store. Returns `false` if that failed, ignoring missing files and a lack of descriptors.
    pub(crate) fn unshare(&self) -> bool {
        let catalog = self.catalog();
        let spares = catalog.spares.iter().map(|spare| spare.name.clone());
        let names: Vec<String> = std::iter::once(catalog.reader.path.clone()).chain(spares).collect();
        drop(catalog);
        unshare(&self.vfs, names)
    }

    /// Whether the disk is too full for a surplus of spares.
    fn is_nearly_full(&self, spares: Spares) -> bool {
        let needed = self.catalog().policy.min_free_space(spares);
        self.free_for_log().is_ok_and(|free| free < needed)
    }

    /// Whether an unused file of this length should become a spare, counting those in `coming`.
    #[must_use]
    pub(crate) fn wants(&self, len: u64, coming: &[Preallocated]) -> bool {
        let catalog = self.catalog();
        let (policy, spares) = (&catalog.policy, catalog.spares_with(coming));
        let is_long_enough = len >= policy.min_segment_len;
        failpoint!(ShortSegmentKept, let is_long_enough = true);
        let is_wanted = self.shape.has_length(len) && is_long_enough && policy.keeps(len, spares);
        let is_surplus = policy.has_surplus(Spares { count: spares.count + 1, ..spares });
        drop(catalog);
        is_wanted && !(is_surplus && self.is_nearly_full(spares))
    }

    /// Whether the dead segments would only join the pool, so that nobody needs to wait until they are recycled.
    #[must_use]
    pub(crate) fn will_reuse_dead(&self, durable: Position) -> bool {
        let catalog = self.catalog();
        let spares = catalog.spares_with(&[]);
        let has_room = catalog.policy.will_reuse(catalog.due(durable).count(), spares);
        drop(catalog);
        has_room && !self.is_nearly_full(spares)
    }

    /// Whether the disk is nearly full and there are surplus spares that could be deleted.
    #[must_use]
    pub(crate) fn keeps_too_much(&self) -> bool {
        let spares = self.catalog().spares_with(&[]);
        let has_surplus = self.catalog().policy.has_surplus(spares);
        has_surplus && self.is_nearly_full(spares)
    }

    /// Deletes the spares that were kept while the store was busy. `idle` returns a guard that blocks
    /// admission, or `None` if a batch is waiting for a segment.
    pub(crate) fn trim<G>(&self, idle: impl Fn() -> Option<G>) -> Result<()> {
        self.catalog().policy.note_quiet();
        while self.catalog().has_surplus() {
            let (_alone, opening) = (alone(&self.spares_lock)?, alone(&self.opening)?);
            let Some(idle) = idle().filter(|_| self.catalog().has_surplus()) else { break };
            let gone = self.catalog().spares.pop().expect("no rotation runs while idle");
            drop((idle, opening));
            self.delete(&gone)?;
        }
        Ok(())
    }

    /// Deletes the longest spare of a store that will not rotate again. Returns `false` if only the one for the next open is left.
    pub(crate) fn give_up_spare(&self) -> Result<bool> {
        let _alone = alone(&self.spares_lock)?;
        let _opening = alone(&self.opening)?;
        let gone = Some(self.catalog()).filter(|it| it.spares.len() > 1).and_then(|mut it| it.spares.pop());
        gone.map_or(Ok(false), |spare| self.delete(&spare).map(|()| true))
    }

    fn delete(&self, spare: &Preallocated) -> Result<()> {
        match self.vfs.remove(&spare.name) {
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(Error::io("remove", &spare.name)),
        }
    }
}
