//! Restore points. Each push creates one.
//!
//! A point is put once, after all the blocks that it refers to, and never changed. Numbers count up without a hole from the
//! oldest point that was not pruned. `LATEST` holds the newest number, so that the loss of any point is detected.

use std::collections::{BTreeMap, BTreeSet};

use seawall::Position;
use seawall::backup::Bookmark;
use serde::{Deserialize, Serialize};

use crate::blocks::{Block, Blocks};
use crate::objects::{Objects, with_hash};
use crate::{Archive, Error, Result};

/// The object that holds the identity of the archived store.
pub(crate) const OWNER: &str = "OWNER";
pub(crate) const LATEST: &str = "LATEST";
pub(crate) const POINTS: &str = "points";
/// The version of a point whose blocks are all [plain](Blocks::is_plain), and which every release reads.
const PLAIN: &str = "1";
/// The version of any other point.
pub(crate) const EXTENDED: &str = "1.1";
/// The size limit for a list of files, enough for a million files.
pub(crate) const MAX_LIST_BYTES: u64 = 320 << 20;
/// The size limit for a file of a store.
const MAX_FILE_BYTES: u64 = 4 << 30;

/// A restore point: the state of the store at one push.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Point {
    /// Its number, from 1. A [prune](Archive::prune) skips one.
    pub number: u64,
    /// The last position that it holds.
    pub position: Position,
    /// Whether every record since the previous point is archived, so that positions between the two can be restored.
    pub unbroken: bool,
    /// The total size of its files, most of which are shared with other points.
    pub bytes: u64,
}

/// A point as it is stored.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Record {
    pub owner: String,
    pub number: u64,
    pub position: u64,
    pub unbroken: bool,
    pub bytes: u64,
    pub bookmark: Bookmark,
    pub list: Blocks,
    /// Whether the next push uses the incremental format.
    #[serde(default, skip_serializing_if = "is_default")]
    pub incremental: bool,
    /// Points below this number were pruned.
    #[serde(default, skip_serializing_if = "is_default")]
    pub first: u64,
    /// The number of the last fence, which is the generation of new blocks.
    #[serde(default, skip_serializing_if = "is_default")]
    pub generation: u32,
    /// In the fence of a prune, the number of the point that it is a copy of. A fence is not shown as a point.
    #[serde(default, skip_serializing_if = "is_default")]
    pub repeats: Option<u64>,
    /// Whether entries or snapshots were corrupt in the store already. Releases up to 8781872 do not record that.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_loss: Option<bool>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Record {
    pub(crate) fn point(&self) -> Point {
        let Self { number, position, unbroken, bytes, .. } = *self;
        Point { number: self.repeats.unwrap_or(number), position: Position(position), unbroken, bytes }
    }

    /// The fence that follows this record and prunes the points below `first`.
    pub(crate) fn fence(&self, first: u64) -> Result<Self> {
        let (number, repeats) = (self.number + 1, Some(self.point().number));
        Ok(Self { number, incremental: true, first, generation: short(number)?, repeats, ..self.clone() })
    }

    /// The blocks of its list, and of the files in that list.
    pub(crate) fn blocks(&self, files: &List) -> BTreeSet<Block> {
        files.values().flat_map(|file| &file.blocks.0).chain(&self.list.0).copied().collect()
    }
}

/// The files of a point, by their paths in the store.
pub(crate) type List = BTreeMap<String, Listed>;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Listed {
    pub tag: Option<String>,
    pub blocks: Blocks,
}

/// The blocks of the list that was read last. The next point's list shares most of them.
pub(crate) type ListCache = BTreeMap<Block, Vec<u8>>;

fn short(number: u64) -> Result<u32> {
    u32::try_from(number)
        .map_err(|_| Error::Place { why: "its point numbers are exhausted; push to a new archive" })
}

pub(crate) fn name(number: u64) -> String {
    format!("{POINTS}/{number:010}")
}

impl Archive {
    /// The points, oldest first, each of which may be [damaged](Error::Damaged). Reads no block.
    pub fn list(&self) -> Result<Vec<Result<Point>>> {
        let list = || Ok(self.records()?.map(|record| Ok(record?.point())).collect());
        self.retry_if_pruned(list, |points: &Vec<_>| points.iter().all(Result::is_ok))
    }

    /// For the `seawall` command: whether `LATEST` is missing or corrupt, so that the loss of the newest points would not show.
    /// An interrupted first push leaves the same state, so a missing one is not reported as damage.
    #[doc(hidden)]
    pub fn is_end_unknown(&self) -> Result<bool> {
        Ok(self.objects.unless_damaged(LATEST)?.is_none())
    }

    pub(crate) fn warn_if_end_unknown(&self) -> Result<()> {
        if self.is_end_unknown()? {
            tracing::warn!("LATEST is missing or corrupt, so it is unknown whether newer points were lost");
        }
        Ok(())
    }

    /// Repeats a read that found damage while points were pruned, because the prune may have deleted what it missed.
    pub(crate) fn retry_if_pruned<T>(
        &self,
        mut read: impl FnMut() -> Result<T>,
        is_intact: impl Fn(&T) -> bool,
    ) -> Result<T> {
        loop {
            let (oldest, found) = (self.objects.oldest()?, read());
            let is_suspect = match &found {
                Ok(found) => !is_intact(found),
                Err(error) => matches!(error, Error::Damaged { .. }),
            };
            if !is_suspect || self.objects.oldest()? <= oldest {
                return found;
            }
        }
    }

    /// The points, oldest first, read lazily.
    pub(crate) fn records(&self) -> Result<impl DoubleEndedIterator<Item = Result<Record>>> {
        let numbers = self.objects.numbers()?;
        let oldest = *numbers.first().ok_or(Error::Empty)?;
        // Each point also records the owner.
        let of_points = || numbers.iter().find_map(|number| Some(self.objects.record(*number).ok()?.owner));
        let owner = self.objects.unless_damaged(OWNER)?.or_else(of_points);
        let records = numbers.into_iter().map(move |number| -> Result<Record> {
            let record = self.objects.record(number)?;
            if Some(&record.owner) != owner.as_ref() {
                return Err(Error::damaged(&name(number), "belongs to another store than the archive"));
            }
            Ok(Record { unbroken: record.unbroken && number > oldest, ..record })
        });
        Ok(records.filter(|record| !record.as_ref().is_ok_and(|record| record.repeats.is_some())))
    }

    pub(crate) fn files_of(&self, record: &Record, cache: &mut ListCache) -> Result<List> {
        let (mut json, mut earlier) = (Vec::new(), std::mem::take(cache));
        for block in &record.list.0 {
            let bytes = earlier.remove(block).map_or_else(|| self.objects.block(block), Ok)?;
            json.extend_from_slice(&bytes);
            cache.insert(*block, bytes);
        }
        let adds_up = |list: &List| list.values().all(|file| file.blocks.bytes() <= MAX_FILE_BYTES);
        let list = serde_json::from_slice(&json).ok().filter(adds_up);
        list.ok_or_else(|| Error::damaged(&name(record.number), "has an invalid list of files"))
    }

    /// The commit point of a push or a prune. The caller updates `LATEST` afterwards.
    pub(crate) fn commit(&self, record: &Record, is_plain: bool) -> Result<()> {
        let (number, version) = (record.number, if is_plain { PLAIN } else { EXTENDED });
        short(number)?;
        let text = format!("{version}\n{}\n", serde_json::to_string(record).expect("names and numbers"));
        // If the caller was slow, its number may be free only because another point took it and was pruned since.
        if !self.objects.create(&name(number), &with_hash(&text))? || self.objects.oldest()? > number {
            return Err(Error::Raced { point: number });
        }
        Ok(())
    }

    pub(crate) fn put_latest(&self, number: u64) -> Result<()> {
        self.objects.put(LATEST, &with_hash(&number.to_string()))
    }
}

impl Objects {
    /// The text of an object that restores do not need. Corruption is ignored here: `verify` reports it and a push repairs
    /// it.
    fn unless_damaged(&self, name: &str) -> Result<Option<String>> {
        match self.text(name) {
            Err(Error::Damaged { .. }) => Ok(None),
            text => text,
        }
    }

    /// The numbers of the points and fences that were not pruned. Of each run of missing ones, the last is included.
    pub(crate) fn numbers(&self) -> Result<BTreeSet<u64>> {
        let latest = self.unless_damaged(LATEST)?;
        let names = self.list(POINTS)?.into_keys().chain(latest);
        let stored = names.filter_map(|name| name.parse::<u32>().ok()).map(u64::from);
        let mut numbers: BTreeSet<_> = stored.flat_map(|number| [number.saturating_sub(1), number]).collect();
        numbers.remove(&0);
        let mut records = numbers.iter().rev().map(|number| self.record(*number));
        let newest =
            records.find(|record| !matches!(record, Err(Error::Damaged { .. } | Error::Unsupported { .. })));
        let first = newest.transpose()?.map_or(0, |record| record.first);
        Ok(numbers.split_off(&first))
    }

    /// The lowest of the [numbers](Self::numbers), or 0.
    pub(crate) fn oldest(&self) -> Result<u64> {
        Ok(self.numbers()?.first().copied().unwrap_or(0))
    }

    /// Fails if a point that could be read earlier has been pruned since.
    pub(crate) fn check_kept(&self, point: u64) -> Result<()> {
        // On a full disk, a prune may delete a point before it commits its fence.
        if self.get(&name(point))?.is_none() || point < self.oldest()? {
            return Err(Error::Pruned { point });
        }
        Ok(())
    }

    pub(crate) fn record(&self, number: u64) -> Result<Record> {
        let object = name(number);
        let text = self.text(&object)?.ok_or_else(|| Error::damaged(&object, "is missing"))?;
        let Some((PLAIN | EXTENDED, json)) = text.split_once('\n') else {
            return Err(Error::Unsupported { object });
        };
        let adds_up = |record: &Record| {
            record.number == number
                && record.first.max(record.generation.into()) <= number
                && record.list.bytes() <= MAX_LIST_BYTES
        };
        serde_json::from_str(json)
            .ok()
            .filter(adds_up)
            .ok_or_else(|| Error::damaged(&object, "is not this point"))
    }
}
