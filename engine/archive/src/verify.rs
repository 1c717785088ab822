//! Checks every object of every point against its hash. For a repair, it also replaces damaged blocks from a backup.

use std::collections::{BTreeMap, BTreeSet};

use seawall::Digest;
use seawall::backup::Backup;
use seawall::vfs::read_exact_at;
use serde::Serialize;

use crate::blocks::Block;
use crate::loss::has_suspect_file;
use crate::objects::StoredBlocks;
use crate::point::{LATEST, ListCache, OWNER, Record};
use crate::{Archive, Error, Result};

/// The result of [`Archive::verify`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Verified {
    /// The numbers of the intact points.
    pub whole: Vec<u64>,
    /// The total size of the intact blocks.
    pub bytes: u64,
    /// The corrupt or missing objects, each with what is wrong.
    pub damage: BTreeMap<String, &'static str>,
    /// The numbers of the points that a concurrent prune removed.
    pub pruned: Vec<u64>,
    /// The numbers of the points that were pushed with corrupt entries or snapshots. A restore blocks those groups,
    /// unless another point has the files.
    pub corrupt: Vec<u64>,
}

impl Verified {
    /// Records corruption. Any other error ends the verification.
    fn note<T>(&mut self, read: Result<T>) -> Result<Option<T>> {
        let Err(Error::Damaged { object, what }) = read else { return read.map(Some) };
        self.damage.insert(object, what);
        Ok(None)
    }
}

impl Archive {
    /// Reads every point and every block that it refers to, and checks their hashes. It may run concurrently with a prune.
    pub fn verify(&self) -> Result<Verified> {
        self.verify_and_repair(None).map(|(verified, _)| verified)
    }

    /// Returns the damage that remains, and the bytes that were uploaded. Without a backup, nothing is written.
    pub(crate) fn verify_and_repair(&self, backup: Option<&Backup>) -> Result<(Verified, u64)> {
        let mut verifier =
            Verifier { archive: self, backup, intact: BTreeSet::new(), points: BTreeSet::new(), sent: 0 };
        let mut found = self.retry_if_pruned(|| verifier.check_points(), |found| found.damage.is_empty())?;
        self.warn_if_end_unknown()?;
        let oldest = self.objects.oldest()?;
        found.whole.retain(|number| *number >= oldest);
        found.corrupt.retain(|number| *number >= oldest);
        found.pruned = verifier.points.range(..oldest).copied().collect();
        found.bytes = verifier.intact.iter().map(|block| block.len as u64).sum();
        Ok((found, verifier.sent))
    }
}

/// The state of a verification that is kept when a prune makes it start again.
struct Verifier<'a> {
    archive: &'a Archive,
    backup: Option<&'a Backup>,
    intact: BTreeSet<Block>,
    /// The numbers of all points that were seen.
    points: BTreeSet<u64>,
    sent: u64,
}

impl Verifier<'_> {
    fn check_points(&mut self) -> Result<Verified> {
        let (archive, mut found) = (self.archive, Verified::default());
        let (records, mut lists) = (archive.records()?.collect::<Vec<_>>(), ListCache::new());
        found.note(
            archive.objects.text(OWNER).and_then(|text| text.ok_or(Error::damaged(OWNER, "is missing"))),
        )?;
        // `LATEST` may be missing if the first push, or a prune on a full disk, was interrupted.
        found.note(archive.objects.text(LATEST))?;
        let is_unmarked = |record: &Result<Record>| record.as_ref().is_ok_and(|it| it.has_loss.is_none());
        let last_intact = if records.iter().any(is_unmarked) {
            archive.last_without_loss(&StoredBlocks::of(&archive.objects)?)?
        } else {
            None
        };
        let points = records.len() as u64;
        for (done, record) in (0..).zip(records) {
            let Some(record) = found.note(record)? else { continue };
            self.points.insert(record.number);
            let Some(list) = found.note(archive.files_of(&record, &mut lists))? else { continue };
            let blocks = list.iter().flat_map(|(path, file)| file.blocks.placed().map(move |at| (path, at)));
            let blocks: Vec<_> = blocks.collect();
            let (count, mut is_whole) = (blocks.len() as u64, true);
            for (nth, (path, (offset, block))) in (1..).zip(blocks) {
                is_whole &= found.note(self.check_block(path, offset, block))?.is_some();
                (archive.progress)(done * count + nth, points * count);
            }
            // To open every unmarked point would read the segments that they share again and again.
            let is_suspect = is_whole && (Some(record.number) > last_intact || has_suspect_file(&list));
            let has_loss =
                if is_suspect { archive.has_loss(&record) } else { Ok(record.has_loss == Some(true)) };
            match found.note(has_loss)? {
                Some(true) => found.corrupt.push(record.number),
                Some(false) if is_whole => found.whole.push(record.number),
                _ => {}
            }
        }
        Ok(found)
    }

    fn check_block(&mut self, path: &str, offset: u64, block: &Block) -> Result<()> {
        if self.intact.contains(block) {
            return Ok(());
        }
        match self.archive.objects.block(block) {
            Err(damage @ Error::Damaged { .. }) => {
                let bytes = self.read_backup(path, offset, block).ok_or(damage)?;
                self.archive.objects.put(&block.path(), &bytes)?;
                self.sent += bytes.len() as u64;
            }
            read => drop(read?),
        }
        self.intact.insert(*block);
        Ok(())
    }

    /// The bytes of a block, if the backup has them at the same place.
    fn read_backup(&self, path: &str, offset: u64, block: &Block) -> Option<Vec<u8>> {
        let mut bytes = vec![0; block.len];
        read_exact_at(self.backup?.files().get(path)?, &mut bytes, offset).ok()?;
        (Digest::of(&bytes) == block.hash).then_some(bytes)
    }
}
