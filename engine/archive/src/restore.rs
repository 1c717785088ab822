//! Restores points. Nothing here writes to the archive.
//!
//! Each block is checked against its hash, and the engine then validates the files like any backup. A corrupt block of a
//! segment or a snapshot is passed on anyway, because the engine's checksums narrow the damage down to entries or chunks.
//! A file that the store had lost by the time of a push is taken from another point.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use seawall::Position;
use seawall::backup::{Backup, BackupFile, Purpose};
use seawall::vfs::Vfs;

use crate::blocks::Block;
use crate::objects::{Objects, StoredBlocks};
use crate::point::{List, ListCache, Listed, Record};
use crate::{Archive, Error, Result};

impl Archive {
    /// Restores the store as of a position, or of the newest point, into a missing or empty directory. Returns the position
    /// that was reached, which may differ because batches that were synced together are [not split](Backup::rewind).
    ///
    /// A file that the point lacks or has corrupt is [taken from another point](Backup::completed_from). If none has it, the
    /// restore does not fail. The loss is logged, and the new directory records it: see [`Backup::write_to`].
    pub fn restore(
        &self,
        position: Option<Position>,
        dir: impl AsRef<Path>,
        purpose: Purpose,
    ) -> Result<Position> {
        let dir = std::path::absolute(dir)?;
        let nearest = dir.ancestors().find_map(|dir| dir.canonicalize().ok());
        if nearest.zip(self.objects.dir()).is_some_and(|(nearest, archive)| nearest.starts_with(archive)) {
            return Err(Error::InsideArchive);
        }
        self.with_backup(position, |backup| Ok(backup.write_to(&dir, purpose, &*self.progress)?))
    }

    /// Like [`Archive::restore`], on any file system.
    pub fn restore_in<V: Vfs>(
        &self,
        position: Option<Position>,
        vfs: &V,
        purpose: Purpose,
    ) -> Result<Position> {
        self.with_backup(position, |backup| Ok(backup.write_in(vfs, purpose, &*self.progress)?))
    }

    fn with_backup<T>(
        &self,
        position: Option<Position>,
        call: impl FnOnce(&Backup) -> Result<T>,
    ) -> Result<T> {
        let (record, earlier) = self.retry_if_pruned(|| self.around(position), |_| true)?;
        self.warn_if_end_unknown()?;
        let fetcher = Fetcher::new(&self.objects);
        let read = || {
            let backup = self.completed(&record, &fetcher)?;
            let Some((position, earlier)) = position.zip(earlier.as_ref()) else { return call(&backup) };
            let files = match earlier.has_loss {
                Some(true) => self.completed(earlier, &fetcher)?.files().clone(),
                _ => fetcher.files(earlier, self.files_of(earlier, &mut ListCache::new())?, false),
            };
            call(&backup.rewind(position, &earlier.bookmark, &files)?)
        };
        fetcher.explain(earlier.as_ref().unwrap_or(&record), read())
    }

    /// Calls `call` with the backup in a point, as it was pushed.
    pub(crate) fn read_point<T>(
        &self,
        record: &Record,
        call: impl FnOnce(&Backup) -> Result<T>,
    ) -> Result<T> {
        let fetcher = Fetcher::new(&self.objects);
        let read = || call(&fetcher.backup(record, self.files_of(record, &mut ListCache::new())?)?);
        fetcher.explain(record, read())
    }

    /// The backup in a point, with what other points have of the files that it lacks or has corrupt.
    fn completed(&self, record: &Record, fetcher: &Arc<Fetcher>) -> Result<Backup> {
        let mut lists = ListCache::new();
        let own = self.files_of(record, &mut lists)?;
        let stored = StoredBlocks::of(&self.objects)?;
        let has_blocks = |listed: &Listed| listed.blocks.0.iter().all(|block| stored.has(block));
        let is_intact = record.has_loss == Some(false) && own.values().all(has_blocks);
        // A push gives a tag only to a file that it has verified.
        let verified = own.iter().filter(|(_, listed)| listed.tag.is_some() && has_blocks(listed));
        let verified: BTreeSet<_> = verified.map(|(path, _)| path.clone()).collect();
        let is_whole = |backup: &Backup| {
            let mut others = backup.files().iter().filter(|(path, _)| !verified.contains(*path));
            backup.check_lost().is_ok() && others.all(|(path, file)| backup.check(path, file).is_ok())
        };
        let mut backup = fetcher.backup(record, own)?;
        if is_intact {
            return Ok(backup);
        }
        if is_whole(&backup) {
            if record.has_loss == Some(true) {
                tracing::warn!(
                    point = record.number,
                    "the store was damaged at this push, so it may have lacked its last writes"
                );
            }
            return Ok(backup);
        }
        let mut tried = BTreeSet::new();
        for other in self.records()?.rev() {
            let (other, mut list) =
                match other.and_then(|it| Ok((it.clone(), self.files_of(&it, &mut lists)?))) {
                    Err(Error::Damaged { .. } | Error::Unsupported { .. }) => continue,
                    found => found?,
                };
            // A chunk is not wanted before its manifest is found, so it is offered until the backup has one of that name.
            let is_missing_chunk =
                |path: &String| path.ends_with(".chunk") && !backup.files().contains_key(path);
            list.retain(|path, listed| {
                other.number != record.number
                    && !verified.contains(path)
                    && (is_missing_chunk(path) || tried.insert((path.clone(), listed.blocks.0.clone())))
            });
            if let Some(completed) = backup.completed_from(&fetcher.files(&other, list, true))? {
                tracing::warn!(point = record.number, from = other.number, "took files from another point");
                backup = completed;
                if is_whole(&backup) {
                    break;
                }
            }
        }
        Ok(backup)
    }

    /// The point at a position, or else the one after it and the one before.
    fn around(&self, position: Option<Position>) -> Result<(Record, Option<Record>)> {
        let mut records = self.records()?.rev();
        let Some(position) = position else {
            return Ok((best_of(records.next().ok_or(Error::Empty)??, records), None));
        };
        let absent = |nearest: &Record| Error::NotArchived { position, nearest: nearest.point().position };
        // Damage counts only in a point that is needed.
        let mut later: Option<Result<Record>> = None;
        while let Some(record) = records.next() {
            match record {
                Ok(record) if record.position == position.0 => return Ok((best_of(record, records), None)),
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
}

/// A blocked group writes nothing, so a corrupt point often has the position of an intact one. `earlier` is newest first.
fn best_of(record: Record, earlier: impl Iterator<Item = Result<Record>>) -> Record {
    if record.has_loss != Some(true) {
        return record;
    }
    let mut alike = earlier.map_while(Result::ok).take_while(|other| other.position == record.position);
    alike.find(|other| other.has_loss != Some(true)).unwrap_or(record)
}

/// Fetches the blocks of one restore. It remembers their errors, which are more specific than those of the engine.
struct Fetcher {
    objects: Arc<Objects>,
    /// The first error that the engine saw as a failed read.
    failed: Mutex<Option<Error>>,
    /// The damage of the first block that was passed on to the engine.
    passed_on: Mutex<Option<Error>>,
}

impl Fetcher {
    fn new(objects: &Arc<Objects>) -> Arc<Self> {
        Arc::new(Self { objects: objects.clone(), failed: Mutex::default(), passed_on: Mutex::default() })
    }

    fn backup(self: &Arc<Self>, record: &Record, list: List) -> Result<Backup> {
        let backup = Backup::from_files(self.files(record, list, false))?;
        if backup.position().0 != record.position {
            let (file, what) = (crate::point::name(record.number), "its log ends at another position");
            return Err(seawall::Error::Damaged { file, offset: 0, what }.into());
        }
        Ok(backup)
    }

    /// The listed files of a point. If they `are_optional`, no damage to their blocks is an error.
    fn files(
        self: &Arc<Self>,
        record: &Record,
        list: List,
        are_optional: bool,
    ) -> BTreeMap<String, BackupFile> {
        let (cache, mut files) = (Arc::default(), BTreeMap::new());
        for (path, listed) in list {
            let (fetcher, point, name) = (self.clone(), record.number, path.clone());
            let fetch = move |_, block: &Block| fetcher.fetch(point, &name, block, are_optional);
            files.insert(path, listed.blocks.file(Arc::clone(&cache), fetch));
        }
        files
    }

    fn fetch(&self, point: u64, path: &str, block: &Block, is_optional: bool) -> io::Result<Vec<u8>> {
        let error = match self.objects.block(block) {
            Ok(bytes) => return Ok(bytes),
            Err(e) => e,
        };
        let remains = match error {
            Error::Damaged { .. } if is_optional => Ok(Some(vec![0; block.len])),
            Error::Damaged { .. } => self.remains(point, path, block),
            _ => Ok(None),
        };
        let (slot, error, bytes) = match remains {
            Ok(Some(bytes)) => (&self.passed_on, error, Some(bytes)),
            Ok(None) => (&self.failed, error, None),
            Err(e) => (&self.failed, e, None),
        };
        tracing::error!(%error, path, "a block of the archive cannot be read");
        let fetched = bytes.ok_or_else(|| io::Error::other(error.to_string()));
        slot.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(error);
        fetched
    }

    /// What the engine gets in place of a damaged block, if the damage may be confined to single groups.
    fn remains(&self, point: u64, path: &str, block: &Block) -> Result<Option<Vec<u8>>> {
        self.objects.check_kept(point)?;
        if !path.starts_with("snapshots/")
            && Path::new(path).extension().is_none_or(|extension| extension != "seg")
        {
            return Ok(None);
        }
        let bytes = self.objects.get(&block.path())?.filter(|bytes| bytes.len() == block.len);
        Ok(Some(bytes.unwrap_or_else(|| vec![0; block.len])))
    }

    /// Replaces an error of the engine by its cause. `oldest` is the oldest point that was needed.
    fn explain<T>(&self, oldest: &Record, result: Result<T>) -> Result<T> {
        match result.map_err(|e| self.cause_of(e)) {
            Err(damage @ Error::Damaged { .. }) => self.objects.check_kept(oldest.number).and(Err(damage)),
            result => result,
        }
    }

    fn cause_of(&self, error: Error) -> Error {
        use seawall::Error::{Corrupt, Damaged, NotInBackup, Snapshot};
        let take = |slot: &Mutex<Option<Error>>| slot.lock().unwrap_or_else(PoisonError::into_inner).take();
        let is_damage = matches!(
            error,
            Error::Store(Corrupt { .. } | Damaged { .. } | Snapshot { .. } | NotInBackup { .. })
        );
        take(&self.failed).or_else(|| take(&self.passed_on).filter(|_| is_damage)).unwrap_or(error)
    }
}
