//! From a point to a store, and whether that would work.
//!
//! I own which points a position needs. Each block is checked against its name here; the engine then judges the files as it
//! judges any backup. I never write to the archive.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, mpsc};

use seawall::Position;
use seawall::backup::{Backup, BackupFile, Purpose};
use seawall::vfs::Vfs;
use serde::Serialize;

use crate::point::{LATEST, OWNER, Record};
use crate::{Archive, Error, Result};

/// What a verification read and found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Verified {
    /// The numbers of the points that are whole.
    pub whole: Vec<u64>,
    /// Bytes of the blocks that hold.
    pub bytes: u64,
    /// The objects that are damaged, and how.
    pub damage: BTreeMap<String, &'static str>,
}

impl Verified {
    /// Notes damage. Any other error ends the verification.
    fn note<T>(&mut self, read: Result<T>) -> Result<Option<T>> {
        let Err(Error::Damaged { object, what }) = read else { return read.map(Some) };
        self.damage.insert(object, what);
        Ok(None)
    }
}

impl Archive {
    /// Reads every point and every block that one names, and checks their hashes.
    pub fn verify(&self) -> Result<Verified> {
        let (mut found, mut sound) = (Verified::default(), BTreeSet::new());
        let records = self.records()?;
        found.note(
            self.objects.text(OWNER).and_then(|text| text.ok_or(Error::damaged(OWNER, "is missing"))),
        )?;
        // The first push may have ended before it.
        found.note(self.objects.text(LATEST))?;
        let points = records.len() as u64;
        for (done, record) in (0..).zip(records) {
            let Some(record) = found.note(record)? else { continue };
            let Some(list) = found.note(self.files_of(&record))? else { continue };
            let blocks: Vec<_> = list
                .values()
                .flat_map(|file| file.blocks.each())
                .map(|(hash, len)| (hash.clone(), len))
                .collect();
            let count = blocks.len() as u64;
            for (nth, block) in (1..).zip(&blocks) {
                if !sound.contains(block) && found.note(self.objects.block(&block.0, block.1))?.is_some() {
                    found.bytes += block.1 as u64;
                    sound.insert(block.clone());
                }
                (self.progress)(done * count + nth, points * count);
            }
            found.whole.extend(blocks.iter().all(|block| sound.contains(block)).then_some(record.number));
        }
        Ok(found)
    }

    /// Writes the store as of a position, or of the newest point, into a directory that is missing or empty. Gives the
    /// position that was reached: batches that were synced together are [not parted](Backup::rewind).
    ///
    /// A replacement is made from a checkpoint in `.seawall-restore*` beside the directory, which takes as much room again.
    /// Where that would be on another file system, or cannot be made, blocks are fetched more often instead.
    pub fn restore(
        &self,
        position: Option<Position>,
        dir: impl AsRef<Path>,
        purpose: Purpose,
    ) -> Result<Position> {
        let dir = std::path::absolute(dir)?;
        self.with_backup(position, |backup| {
            if purpose != Purpose::Replacement {
                return Ok(backup.write_to(&dir, purpose, &self.progress)?);
            }
            // Said before the download, not after it.
            let mut names = dir.read_dir().into_iter().flatten().flatten().map(|entry| entry.file_name());
            if let Some(found) = names.find(|name| name != "lost+found") {
                return Err(seawall::Error::NotEmpty { found: found.to_string_lossy().into() }.into());
            }
            // It is read group by group, which would fetch each block once for each group.
            let beside = dir.ancestors().skip(1).find(|parent| parent.is_dir()).unwrap_or(&dir);
            let device = beside.metadata()?.dev();
            let is_mounted = dir.metadata().is_ok_and(|found| found.dev() != device);
            let near = (!is_mounted).then(|| tempfile::TempDir::with_prefix_in(".seawall-restore", beside));
            let Some(Ok(near)) = near else { return Ok(backup.write_to(&dir, purpose, &self.progress)?) };
            backup.write_to(&near, Purpose::Checkpoint, &self.progress)?;
            Ok(Backup::of(&near)?.write_to(&dir, purpose, &self.progress)?)
        })
    }

    /// As [`Archive::restore`], on any file system, and with no checkpoint between.
    pub fn restore_in<V: Vfs>(
        &self,
        position: Option<Position>,
        vfs: &V,
        purpose: Purpose,
    ) -> Result<Position> {
        self.with_backup(position, |backup| Ok(backup.write_in(vfs, purpose, &self.progress)?))
    }

    fn with_backup<T>(
        &self,
        position: Option<Position>,
        call: impl FnOnce(&Backup) -> Result<T>,
    ) -> Result<T> {
        // To the engine a block that fails is a read that fails. The caller hears why.
        let (failed, why) = mpsc::sync_channel(1);
        let read = || {
            let (record, earlier) = self.around(position)?;
            let backup = Backup::from_files(self.files(&record, &failed)?)?;
            match position.zip(earlier) {
                Some((position, earlier)) => {
                    call(&backup.rewind(position, &earlier.bookmark, &self.files(&earlier, &failed)?)?)
                }
                None => call(&backup),
            }
        };
        read().map_err(|e| why.try_recv().unwrap_or(e))
    }

    /// The point at a position, or else the one after it and the one before.
    fn around(&self, position: Option<Position>) -> Result<(Record, Option<Record>)> {
        let mut records = self.records()?.rev();
        let Some(position) = position else { return Ok((records.next().ok_or(Error::Empty)??, None)) };
        let absent = |nearest: &Record| Error::NotArchived { position, nearest: nearest.point().position };
        // Damage counts only in a point that is needed.
        let mut later: Option<Result<Record>> = None;
        for record in records {
            match record {
                Ok(record) if record.position == position.0 => return Ok((record, None)),
                Ok(record) if record.position < position.0 => {
                    let later = later.ok_or_else(|| absent(&record))??;
                    return if later.unbroken { Ok((later, Some(record))) } else { Err(absent(&later)) };
                }
                Ok(_) | Err(Error::Damaged { .. }) => later = Some(record),
                Err(e) => return Err(e),
            }
        }
        Err(absent(&later.ok_or(Error::Empty)??))
    }

    fn files(
        &self,
        record: &Record,
        failed: &mpsc::SyncSender<Error>,
    ) -> Result<BTreeMap<String, BackupFile>> {
        let (objects, failed, cache) = (self.objects.clone(), failed.clone(), Arc::default());
        let load = move |hash: &str, _, len| {
            objects.block(hash, len).map_err(|e| {
                let said = io::Error::other(e.to_string());
                drop(failed.try_send(e));
                said
            })
        };
        let files = self.files_of(record)?.into_iter();
        Ok(files.map(|(path, file)| (path, file.blocks.file(Arc::clone(&cache), load.clone()))).collect())
    }
}
