//! Restores points. Nothing here writes to the archive.
//!
//! Each block is checked against its hash, and the engine then validates the files like any backup. A corrupt block of a
//! segment or a snapshot is passed on anyway, because the engine's checksums narrow the damage down to entries or chunks.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use seawall::Position;
use seawall::backup::{Backup, BackupFile, Purpose};
use seawall::vfs::Vfs;

use crate::blocks::Block;
use crate::objects::Objects;
use crate::point::{ListCache, Record};
use crate::{Archive, Error, Result};

impl Archive {
    /// Restores the store as of a position, or of the newest point, into a missing or empty directory. Returns the position
    /// that was reached, which may differ because batches that were synced together are [not split](Backup::rewind).
    ///
    /// A corrupt entry or snapshot chunk does not fail the restore. It is logged, every open of the directory reports it, and
    /// its group is blocked until it is repaired: see [`Backup::write_to`].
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
        self.read_point(&record, position.zip(earlier.as_ref()), call)
    }

    /// Calls `call` with the backup in a point. `rewound` is an earlier position, and the point before it.
    pub(crate) fn read_point<T>(
        &self,
        record: &Record,
        rewound: Option<(Position, &Record)>,
        call: impl FnOnce(&Backup) -> Result<T>,
    ) -> Result<T> {
        let fetcher = Arc::new(Fetcher {
            objects: self.objects.clone(),
            failed: Mutex::default(),
            passed_on: Mutex::default(),
        });
        let oldest_needed = rewound.map_or(record, |(_, earlier)| earlier).number;
        let read = || -> Result<T> {
            let backup = Backup::from_files(self.files(record, &fetcher)?)?;
            if backup.position().0 != record.position {
                let (file, what) = (crate::point::name(record.number), "its log ends at another position");
                return Err(seawall::Error::Damaged { file, offset: 0, what }.into());
            }
            match rewound {
                Some((position, earlier)) => {
                    call(&backup.rewind(position, &earlier.bookmark, &self.files(earlier, &fetcher)?)?)
                }
                None => call(&backup),
            }
        };
        match read().map_err(|e| fetcher.cause_of(e)) {
            Err(damage @ Error::Damaged { .. }) => self.objects.check_kept(oldest_needed).and(Err(damage)),
            result => result,
        }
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

    fn files(&self, record: &Record, fetcher: &Arc<Fetcher>) -> Result<BTreeMap<String, BackupFile>> {
        let (cache, mut files) = (Arc::default(), BTreeMap::new());
        for (path, listed) in self.files_of(record, &mut ListCache::new())? {
            let (fetcher, point, name) = (fetcher.clone(), record.number, path.clone());
            files.insert(
                path,
                listed.blocks.file(Arc::clone(&cache), move |_, block| fetcher.fetch(point, &name, block)),
            );
        }
        Ok(files)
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
    fn fetch(&self, point: u64, path: &str, block: &Block) -> io::Result<Vec<u8>> {
        let error = match self.objects.block(block) {
            Ok(bytes) => return Ok(bytes),
            Err(e) => e,
        };
        let remains =
            if matches!(error, Error::Damaged { .. }) { self.remains(point, path, block) } else { Ok(None) };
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
        let is_snapshot = path.starts_with("snapshots/");
        if !is_snapshot && Path::new(path).extension().is_none_or(|extension| extension != "seg") {
            return Ok(None);
        }
        let bytes = self.objects.get(&block.path())?.filter(|bytes| bytes.len() == block.len);
        Ok(bytes.or_else(|| is_snapshot.then(|| vec![0; block.len])))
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
