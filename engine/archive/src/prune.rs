//! Removes old points, and the blocks that only they need.
//!
//! A prune first commits a *fence*: it takes the next point number, with the same conditional put as a push, for a copy of the
//! newest point that also records the oldest point that is kept. Only then does it delete, and only blocks of earlier
//! generations that no kept point refers to.
//!
//! - A push that began before the fence wanted the same number. One of the two loses and starts again.
//! - A push that begins after it refers only to blocks of the point before it, and to new blocks, whose names end with the
//!   fence's number as their generation. No delete of this prune can hit those, however late it arrives.
//! - If a prune is interrupted, readers already ignore the removed points, and the next prune deletes what is left.
//!
//! If the disk has no space for the fence, some deletes have to come first: see [`Archive::commit_on_full_disk`].

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::time::{Duration, SystemTime};

use object_store::ObjectMeta;
use serde::Serialize;

use crate::blocks::Block;
use crate::objects::{Requests, StoredBlocks, with_hash};
use crate::point::{EXTENDED, LATEST, ListCache, POINTS, Record, name};
use crate::{Archive, Error, Result};

/// How often a prune starts again because a push finished first.
const ATTEMPTS: usize = 8;

/// Which points [`Archive::prune`] keeps. It always keeps the newest one, and all since the last that was pushed without
/// corruption. If there is no such point, it keeps all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Retention {
    last: u64,
    within: Option<Duration>,
}

impl Retention {
    /// Keeps this many of the newest points.
    #[must_use]
    pub fn keep_last(points: u64) -> Self {
        Self { last: points, within: None }
    }

    /// Keeps the points that were pushed within this time before now, by the storage's modification times.
    #[must_use]
    pub fn keep_within(age: Duration) -> Self {
        Self { last: 0, within: Some(age) }
    }

    /// Keeps each point that either rule keeps.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self { last: self.last.max(other.last), within: self.within.max(other.within) }
    }

    fn is_recent(&self, point: &ObjectMeta) -> bool {
        let millis = u64::try_from(point.last_modified.timestamp_millis()).unwrap_or(0);
        let age = (SystemTime::UNIX_EPOCH + Duration::from_millis(millis)).elapsed().unwrap_or_default();
        self.within.is_some_and(|within| age < within)
    }
}

/// What a prune removed, or would remove.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Pruned {
    /// The numbers of the removed points, ascending.
    pub removed: Vec<u64>,
    /// How many points are kept.
    pub kept: u64,
    /// How many blocks were deleted.
    pub blocks: u64,
    /// The bytes of those blocks.
    pub bytes: u64,
    /// Whether all points are kept because each was pushed with corruption.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub all_corrupt: bool,
}

struct Plan {
    pruned: Pruned,
    /// To be committed before anything is deleted. `None` if an earlier fence covers all deletes.
    fence: Option<Record>,
    /// The objects to delete.
    points: Vec<String>,
    blocks: Vec<String>,
    /// Whether point 1 has yet to be replaced by the [`tombstone`].
    needs_tombstone: bool,
    /// Whether newer points may be lost. `LATEST` is then not written, or the next prune would take their blocks for garbage.
    is_end_unknown: bool,
}

/// Replaces point 1 once it is pruned, so that a release without `prune` reports the archive as too new instead of corrupt.
fn tombstone() -> Vec<u8> {
    with_hash(&format!("{EXTENDED}\npruned\n"))
}

impl Archive {
    /// Removes the points that the rule does not keep, and the blocks that no kept point needs. It may run concurrently with
    /// pushes and other prunes. If it is interrupted, every kept point is whole, and the next prune finishes the work.
    ///
    /// While `LATEST` is missing or corrupt, blocks that no point lists are kept, because they may belong to a lost point.
    ///
    /// Removing points uses up one point number, and makes the archive [incremental](crate::Format::Incremental) for good.
    ///
    /// # Errors
    /// [`Error::Damaged`] if it cannot tell what a kept point needs, or the newest point lacks a block. Nothing is removed then.
    pub fn prune(&self, retention: &Retention) -> Result<Pruned> {
        let mut attempts = 1..ATTEMPTS;
        let plan = loop {
            let plan = self.plan(retention, self.is_idle())?;
            let committed = match self.commit_fence(&plan) {
                Err(e) if e.is_full() => self.commit_on_full_disk(retention),
                committed => committed.map(|()| plan),
            };
            match committed {
                Err(Error::Raced { .. }) if attempts.next().is_some() => {}
                committed => break committed?,
            }
        };
        let is_deferred = match self.put_tombstone_and_latest(&plan) {
            Err(e) if e.is_full() => true,
            put => put.map(|()| false)?,
        };
        // Points go first, so that a restore that misses a block can tell a prune from damage.
        let (mut requests, mut done) = (Requests::new(&self.objects), 0);
        let total = (plan.points.len() + plan.blocks.len()) as u64;
        for names in [&plan.points, &plan.blocks] {
            for name in names {
                requests.delete(name.clone())?;
                done += 1;
                (self.progress)(done, total);
            }
            requests.finish()?;
        }
        if is_deferred {
            self.put_tombstone_and_latest(&plan)?;
        }
        Ok(plan.pruned)
    }

    /// What [`Archive::prune`] would remove now. Changes nothing.
    pub fn prune_dry_run(&self, retention: &Retention) -> Result<Pruned> {
        self.plan(retention, self.is_idle()).map(|plan| plan.pruned)
    }

    /// Whether it is known that no push is running.
    fn is_idle(&self) -> bool {
        self.objects.lock(File::try_lock).is_ok_and(|lock| lock.is_some())
    }

    fn commit_fence(&self, plan: &Plan) -> Result<()> {
        plan.fence.as_ref().map_or(Ok(()), |fence| self.commit(fence, false))
    }

    /// Deletes one object after another until the fence fits, and returns the plan that was committed.
    ///
    /// The removed points are first, and count as missing until the fence exists. A push could still reuse a block, so blocks
    /// follow only while pushes are locked out. `LATEST` is last, because without it the next prune cannot finish this one.
    fn commit_on_full_disk(&self, retention: &Retention) -> Result<Plan> {
        let lock = self.objects.lock(File::lock)?;
        let plan = self.plan(retention, lock.is_some())?;
        let points = plan.pruned.removed.iter().map(|number| name(*number));
        let blocks = plan.blocks.iter().filter(|_| lock.is_some()).cloned();
        let mut expendable = points.chain(blocks).chain([LATEST.to_owned()]);
        let mut requests = Requests::new(&self.objects);
        loop {
            match self.commit_fence(&plan) {
                Err(full) if full.is_full() => requests.delete(expendable.next().ok_or(full)?)?,
                committed => break committed?,
            }
            requests.finish()?;
        }
        Ok(plan)
    }

    fn put_tombstone_and_latest(&self, plan: &Plan) -> Result<()> {
        if plan.needs_tombstone {
            self.objects.put(&name(1), &tombstone())?;
        }
        let fence = plan.fence.as_ref().filter(|_| !plan.is_end_unknown);
        fence.map_or(Ok(()), |fence| self.put_latest(fence.number))
    }

    fn plan(&self, retention: &Retention, is_idle: bool) -> Result<Plan> {
        self.retry_if_pruned(|| self.plan_once(retention, is_idle), |_| true)
    }

    fn plan_once(&self, retention: &Retention, is_idle: bool) -> Result<Plan> {
        let is_end_unknown = self.is_end_unknown()?;
        let numbers = self.objects.numbers()?;
        let newest = self.objects.record(*numbers.last().ok_or(Error::Empty)?)?;
        let stored = self.objects.list(POINTS)?.into_iter();
        let stored: BTreeMap<u64, _> =
            stored.filter_map(|(name, point)| Some((name.parse().ok()?, point))).collect();
        let recent =
            stored.iter().find(|(number, point)| numbers.contains(*number) && retention.is_recent(point));
        let recent = recent.map_or(u64::MAX, |(number, _)| *number);
        let there = StoredBlocks::of(&self.objects)?;
        let intact =
            if newest.has_loss == Some(false) { Some(u64::MAX) } else { self.last_without_loss(&there)? };
        // If no point is intact, each may have what the others lack.
        let recent = intact.map_or(0, |intact| intact.min(recent));

        let mut pruned = Pruned { all_corrupt: intact.is_none(), ..Pruned::default() };
        let mut first = newest.number;
        let mut lists = ListCache::new();
        let mut needed = self.blocks_of(&newest, &mut lists)?;
        if let Some(block) = needed.iter().find(|block| !there.has(block)) {
            return Err(Error::damaged(&block.path(), "is missing or cut short"));
        }
        for &number in numbers.iter().rev() {
            let is_kept = pruned.kept < retention.last.max(1) || number >= recent;
            match self.objects.record(number) {
                Ok(record) if record.repeats.is_some() => {}
                Ok(record) if is_kept => {
                    needed.extend(self.blocks_of(&record, &mut lists)?);
                    (first, pruned.kept) = (number, pruned.kept + 1);
                }
                Ok(_) | Err(Error::Damaged { .. }) if !is_kept => pruned.removed.push(number),
                unknown => drop(unknown?),
            }
        }
        pruned.removed.reverse();

        let needed: BTreeSet<_> = needed.iter().map(Block::name).collect();
        let unused = there.0.iter().filter(|(name, _)| !needed.contains(*name));
        let mut unused: Vec<_> =
            unused.filter_map(|(name, found)| Some((Block::parse(name, 0)?, found.size))).collect();
        if is_end_unknown {
            // If the newest point was lost with `LATEST`, a block that no point lists may be the last copy of its entries.
            let listed = self.block_names_of(&pruned.removed)?;
            unused.retain(|(block, _)| listed.contains(&block.name()));
        }
        // Failed pushes alone can fill a disk. Their blocks justify a fence, unless it would restart a push or change the format.
        let has_abandoned = is_idle
            && newest.incremental
            && unused.iter().any(|(block, _)| block.generation == newest.generation);
        let fence = (has_abandoned || !pruned.removed.is_empty()).then(|| newest.fence(first)).transpose()?;
        let Record { first, generation, .. } = *fence.as_ref().unwrap_or(&newest);
        let mut blocks = Vec::new();
        // A push may be about to commit the blocks of the current generation.
        for (block, size) in unused.iter().filter(|(block, _)| block.generation < generation) {
            (pruned.blocks, pruned.bytes) = (pruned.blocks + 1, pruned.bytes + size);
            blocks.push(block.path());
        }
        let points = stored.keys().filter(|number| (2..first).contains(*number)).map(|number| name(*number));
        let needs_tombstone =
            first > 1 && stored.get(&1).is_none_or(|point| point.size != tombstone().len() as u64);
        Ok(Plan { pruned, fence, points: points.collect(), blocks, needs_tombstone, is_end_unknown })
    }

    /// The names of the blocks that these points list. Damaged points are skipped.
    fn block_names_of(&self, points: &[u64]) -> Result<BTreeSet<String>> {
        let (mut names, mut lists) = (BTreeSet::new(), ListCache::new());
        for number in points {
            match self.objects.record(*number).and_then(|record| self.blocks_of(&record, &mut lists)) {
                Err(Error::Damaged { .. }) => {}
                blocks => names.extend(blocks?.iter().map(Block::name)),
            }
        }
        Ok(names)
    }

    /// The blocks of a point's files and of its list.
    fn blocks_of(&self, record: &Record, lists: &mut ListCache) -> Result<BTreeSet<Block>> {
        Ok(record.blocks(&self.files_of(record, lists)?))
    }
}
