//! Removes old points, and the blocks that only they need. It takes no lock.
//!
//! A prune first commits a *fence*: it takes the next point number, with the same conditional put as a push, for a copy of the
//! newest point that also records the oldest point that is kept. Only then does it delete, and only blocks of earlier
//! generations that no kept point refers to.
//!
//! - A push that began before the fence wanted the same number. One of the two loses and starts again.
//! - A push that begins after it refers only to blocks of the point before it, and to new blocks, whose names end with the
//!   fence's number as their generation. No delete of this prune can hit those, however late it arrives.
//! - If a prune is interrupted, readers already ignore the removed points, and the next prune deletes what is left.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use object_store::ObjectMeta;
use serde::Serialize;

use crate::blocks::{BLOCKS, Block};
use crate::objects::{Requests, with_hash};
use crate::point::{EXTENDED, ListCache, POINTS, Record, name};
use crate::{Archive, Error, Result};

/// How often a prune starts again because a push finished first.
const ATTEMPTS: usize = 8;

/// Which points [`Archive::prune`] keeps. It always keeps the newest one.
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
}

struct Plan {
    pruned: Pruned,
    /// To be committed before anything is deleted. `None` if no point is removed.
    fence: Option<Record>,
    /// The objects to delete.
    points: Vec<String>,
    blocks: Vec<String>,
    /// Whether point 1 has yet to be replaced by the [`tombstone`].
    needs_tombstone: bool,
}

/// Replaces point 1 once it is pruned, so that a release without `prune` reports the archive as too new instead of corrupt.
fn tombstone() -> Vec<u8> {
    with_hash(&format!("{EXTENDED}\npruned\n"))
}

impl Archive {
    /// Removes the points that the rule does not keep, and the blocks that no kept point needs. It may run concurrently with
    /// pushes and other prunes. If it is interrupted, every kept point is whole, and the next prune finishes the work.
    ///
    /// Removing points uses up one point number, and makes the archive [incremental](crate::Format::Incremental) for good.
    ///
    /// # Errors
    /// [`Error::Damaged`] if it cannot tell what a kept point needs, or the newest point lacks a block. Nothing is removed then.
    pub fn prune(&self, retention: &Retention) -> Result<Pruned> {
        let mut attempts = 1..ATTEMPTS;
        let plan = loop {
            let plan = self.plan(retention)?;
            match plan.fence.as_ref().map_or(Ok(()), |fence| self.commit(fence, false)) {
                Err(Error::Raced { .. }) if attempts.next().is_some() => {}
                committed => break committed.map(|()| plan)?,
            }
        };
        if plan.needs_tombstone {
            self.objects.put(&name(1), &tombstone())?;
        }
        // Points go first, so that a restore that misses a block can tell a prune from damage.
        let (mut requests, mut done) = (Requests::new(&self.objects), 0);
        let total = (plan.points.len() + plan.blocks.len()) as u64;
        for names in [plan.points, plan.blocks] {
            for name in names {
                requests.delete(name)?;
                done += 1;
                (self.progress)(done, total);
            }
            requests.finish()?;
        }
        Ok(plan.pruned)
    }

    /// What [`Archive::prune`] would remove now. Changes nothing.
    pub fn prune_dry_run(&self, retention: &Retention) -> Result<Pruned> {
        self.plan(retention).map(|plan| plan.pruned)
    }

    fn plan(&self, retention: &Retention) -> Result<Plan> {
        let numbers = self.numbers()?;
        let newest = self.objects.record(*numbers.last().ok_or(Error::Empty)?)?;
        let stored = self.objects.list(POINTS)?.into_iter();
        let stored: BTreeMap<u64, _> =
            stored.filter_map(|(name, point)| Some((name.parse().ok()?, point))).collect();
        let recent =
            stored.iter().find(|(number, point)| numbers.contains(*number) && retention.is_recent(point));
        let recent = recent.map_or(u64::MAX, |(number, _)| *number);

        let (mut pruned, mut first, mut lists) = (Pruned::default(), newest.number, ListCache::new());
        let mut needed = self.blocks_of(&newest, &mut lists)?;
        let there = self.objects.list(BLOCKS)?;
        let is_there =
            |block: &&Block| there.get(&block.name()).is_some_and(|found| found.size == block.len as u64);
        if let Some(block) = needed.iter().find(|block| !is_there(block)) {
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

        let fence = (!pruned.removed.is_empty()).then(|| newest.fence(first)).transpose()?;
        let Record { first, generation, .. } = *fence.as_ref().unwrap_or(&newest);
        let needed: BTreeSet<_> = needed.iter().map(Block::name).collect();
        let mut blocks = Vec::new();
        for (name, found) in there.iter().filter(|(name, _)| !needed.contains(*name)) {
            // A push may be about to commit the blocks of the current generation.
            if let Some(block) = Block::parse(name, 0).filter(|block| block.generation < generation) {
                (pruned.blocks, pruned.bytes) = (pruned.blocks + 1, pruned.bytes + found.size);
                blocks.push(block.path());
            }
        }
        let points = stored.keys().filter(|number| (2..first).contains(*number)).map(|number| name(*number));
        let needs_tombstone =
            first > 1 && stored.get(&1).is_none_or(|point| point.size != tombstone().len() as u64);
        Ok(Plan { pruned, fence, points: points.collect(), blocks, needs_tombstone })
    }

    /// The blocks of a point's files and of its list.
    fn blocks_of(&self, record: &Record, lists: &mut ListCache) -> Result<BTreeSet<Block>> {
        Ok(record.blocks(&self.files_of(record, lists)?))
    }
}
