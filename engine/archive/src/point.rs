//! Points: what each push leaves.
//!
//! I own their names and bytes. A point is put once, after all that it names, and never changed. Numbers count from 1
//! without a hole, and `LATEST` says how far they have come: so one that is gone is missed.

use std::collections::{BTreeMap, BTreeSet};

use object_store::PutMode;
use seawall::Position;
use seawall::backup::Bookmark;
use serde::{Deserialize, Serialize};

use crate::objects::{BLOCK, Blocks, block_name, hash, with_hash};
use crate::{Archive, Error, Result};

/// Whose archive it is.
pub(crate) const OWNER: &str = "OWNER";
pub(crate) const LATEST: &str = "LATEST";
pub(crate) const POINTS: &str = "points";
const VERSION: u32 = 1;
/// No list of files is longer: a million files fit.
const MAX_LIST_BYTES: u64 = 320 << 20;
/// No file of a store is longer.
const MAX_FILE_BYTES: u64 = 4 << 30;

/// The store as one push found it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Point {
    /// Its number, from 1.
    pub number: u64,
    /// The last position that it holds.
    pub position: Position,
    /// Whether every record since the point before is archived, so that positions between the two can be restored.
    pub unbroken: bool,
    /// Bytes of its files, most of which other points share.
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
}

impl Record {
    pub(crate) fn point(&self) -> Point {
        let Self { number, position, unbroken, bytes, .. } = *self;
        Point { number, position: Position(position), unbroken, bytes }
    }
}

/// The files of a point, by their paths in the store.
pub(crate) type List = BTreeMap<String, Listed>;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Listed {
    pub tag: Option<String>,
    pub blocks: Blocks,
}

fn name(number: u64) -> String {
    format!("{POINTS}/{number:010}")
}

impl Archive {
    /// The points, oldest first, each of which may be [damaged](Error::Damaged). Reads no block.
    pub fn list(&self) -> Result<Vec<Result<Point>>> {
        Ok(self.records()?.map(|record| Ok(record?.point())).collect())
    }

    /// The points, oldest first, as they are asked for.
    pub(crate) fn records(
        &self,
    ) -> Result<impl DoubleEndedIterator<Item = Result<Record>> + ExactSizeIterator> {
        let numbers = Some(self.numbers()?).filter(|numbers| !numbers.is_empty()).ok_or(Error::Empty)?;
        // Each point says it too.
        let oldest = || numbers.iter().find_map(|number| Some(self.record(*number).ok()?.owner));
        let owner = self.unless_damaged(OWNER)?.or_else(oldest);
        Ok(numbers.into_iter().map(move |number| {
            let record = Some(self.record(number)?).filter(|record| Some(&record.owner) == owner.as_ref());
            record.ok_or_else(|| Error::damaged(&name(number), "is of another store than the archive"))
        }))
    }

    /// The text of an object that no restore needs. A verification names its damage, and a push mends it.
    fn unless_damaged(&self, name: &str) -> Result<Option<String>> {
        match self.objects.text(name) {
            Err(Error::Damaged { .. }) => Ok(None),
            text => text,
        }
    }

    /// The numbers of the points that are there, and of each run of missing ones the last.
    pub(crate) fn numbers(&self) -> Result<BTreeSet<u64>> {
        let latest = self.unless_damaged(LATEST)?;
        let names = self.objects.list(POINTS)?.into_keys().chain(latest);
        let numbers = names.filter_map(|name| name.parse::<u32>().ok()).map(u64::from);
        Ok(numbers
            .flat_map(|number| [number.saturating_sub(1), number])
            .filter(|number| *number > 0)
            .collect())
    }

    pub(crate) fn record(&self, number: u64) -> Result<Record> {
        let object = name(number);
        let rest = self.objects.text(&object)?.ok_or_else(|| Error::damaged(&object, "is missing"))?;
        let Some(json) = rest.strip_prefix(&format!("{VERSION}\n")) else {
            return Err(Error::Unsupported { object });
        };
        let adds_up = |record: &Record| record.number == number && record.list.adds_up(MAX_LIST_BYTES);
        serde_json::from_str(json)
            .ok()
            .filter(adds_up)
            .ok_or_else(|| Error::damaged(&object, "is not this point"))
    }

    pub(crate) fn files_of(&self, record: &Record) -> Result<List> {
        let mut json = Vec::new();
        for (hash, len) in record.list.each() {
            json.extend(self.objects.block(hash, len)?);
        }
        let adds_up = |list: &List| list.values().all(|file| file.blocks.adds_up(MAX_FILE_BYTES));
        let list = serde_json::from_slice(&json).ok().filter(adds_up);
        list.ok_or_else(|| Error::damaged(&name(record.number), "has a list of files that does not add up"))
    }

    /// Puts a list, even if it is there. In a directory that makes durable the names of blocks whose uploader was killed.
    pub(crate) fn put_list(&self, list: &List) -> Result<Blocks> {
        let json = serde_json::to_vec(list).expect("names and numbers");
        let blocks = Blocks { bytes: json.len() as u64, hashes: json.chunks(BLOCK).map(hash).collect() };
        if !blocks.adds_up(MAX_LIST_BYTES) {
            return Err(Error::Place { why: "a point holds about a million files; use larger chunks" });
        }
        for (hash, block) in blocks.hashes.iter().zip(json.chunks(BLOCK)) {
            self.objects.put(&block_name(hash), block, PutMode::Overwrite)?;
        }
        Ok(blocks)
    }

    /// The commit point of a push.
    pub(crate) fn put_record(&self, record: &Record) -> Result<()> {
        if u32::try_from(record.number).is_err() {
            return Err(Error::Place { why: "no number is left for a point; push to a new place" });
        }
        let rest = format!("{VERSION}\n{}\n", serde_json::to_string(record).expect("names and numbers"));
        let (object, text) = (name(record.number), with_hash(&rest));
        // A put whose answer was lost is sent again, and meets itself.
        if self.objects.put(&object, &text, PutMode::Create)? || self.objects.get(&object)? == Some(text) {
            return Ok(());
        }
        Err(Error::Raced { point: record.number })
    }

    pub(crate) fn put_latest(&self, number: u64) -> Result<()> {
        self.objects.put(LATEST, &with_hash(&number.to_string()), PutMode::Overwrite).map(drop)
    }
}
