//! Writes a backup into a directory.
//!
//! I own the order. (B1) The identity gets its name last, when each file was read back, checked and synced: a directory
//! is whole, or says that it is not. (B2) What fails gives its space back. I do not know where the bytes come from.

use std::collections::BTreeMap;
use std::io;

use super::files::{Source, small};
use super::{Backup, BackupFile};
use crate::error::{Error, Result};
use crate::facts::{BACKUP, LOST_AND_FOUND};
use crate::identity::{self, NAME, NEW_NAME};
use crate::planted::Bug;
use crate::snapshot::DIR as SNAPSHOTS;
use crate::types::{Digest, Position};
use crate::vfs::{Access, File, Vfs, read_exact_at, write_all_at};

const DOING: &str = "writing a backup";

/// For whoever finds the directory.
const NOTE: &str = "This is a backup of a seawall store. Its node may have voted since: start none from it.\n\
                    `seawall restore` makes a store of it.\n";

/// Bytes copied at once.
const PIECE: u64 = 1 << 20;

/// A directory that is being written.
pub(crate) struct Target<'a, V: Vfs> {
    pub vfs: &'a V,
    /// Whether a writable open is to refuse it.
    pub is_marked: bool,
    /// Gives a file of the store a second name here, if it can.
    pub link: &'a dyn Fn(&str) -> Result<bool>,
    /// Hears how many bytes are done, and of how many.
    pub progress: &'a dyn Fn(u64, u64),
}

impl<V: Vfs> Target<'_, V> {
    /// Makes the directory a copy; durable on return.
    pub(crate) fn write(&self, backup: &Backup) -> Result<Position> {
        let lock = self.claim()?;
        let write = || -> Result<Position> {
            fill::<V>(&lock, NEW_NAME, &backup.files[NAME], &|_| ())?;
            sync_names(self.vfs, "")?;
            self.vfs.create_dir(SNAPSHOTS).map_err(Error::space(DOING, SNAPSHOTS))?;
            if self.is_marked && !V::planted(Bug::BackupNotMarked) {
                self.create(BACKUP, &BackupFile::holding(NOTE.into()), &|_| ())?;
            }
            let mut there = BTreeMap::new();
            let position = backup.with_retries(|backup| self.copy(backup, &mut there))?;
            sync_names(self.vfs, SNAPSHOTS)?;
            if !V::planted(Bug::BackupNamedEarly) {
                sync_names(self.vfs, "")?;
            }
            Ok(position)
        };
        let position = write().inspect_err(|_| clear(self.vfs))?;
        finish(self.vfs).map(|()| position)
    }

    /// Takes a directory that is missing or empty.
    fn claim(&self) -> Result<V::File> {
        self.vfs.create_root().map_err(Error::io("create", "the directory"))?;
        let names = self.vfs.list("").map_err(Error::io("list", "the directory"))?;
        if names.iter().any(|name| name == NEW_NAME) && !names.iter().any(|name| name == NAME) {
            return Err(identity::unfinished(self.vfs));
        }
        if let Some(found) = names.into_iter().find(|name| name != LOST_AND_FOUND) {
            return Err(Error::NotEmpty { found });
        }
        let file = match self.vfs.create(NEW_NAME) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => return Err(Error::Locked),
            file => file.map_err(Error::space(DOING, NEW_NAME))?,
        };
        identity::lock_new::<V>(&file).map(|()| file)
    }

    /// Copies what an earlier attempt has not left `there`, with the tag of each file that was checked.
    fn copy(&self, backup: &Backup, there: &mut BTreeMap<String, Option<Digest>>) -> Result<Position> {
        let files = backup.files.iter().filter(|(path, _)| *path != NAME && backup.needs(path));
        let files: BTreeMap<_, _> = files.collect();
        for (path, tag) in there.clone() {
            if tag.is_none() || tag != files.get(&path).and_then(|file| file.tag()) {
                match self.vfs.remove(&path) {
                    Err(e) if e.kind() != io::ErrorKind::NotFound => {
                        return Err(Error::io("remove", path)(e));
                    }
                    _ => there.remove(&path),
                };
            }
        }
        let (mut done, total) = (0, files.values().map(|file| file.bytes()).sum());
        for (path, file) in files {
            if !there.contains_key(path) {
                there.insert(path.clone(), None);
                if backup.is_sealed(path) && (self.link)(path)? {
                    // The count of its names is an attribute.
                    sync(&self.vfs.open(path, Access::Read).map_err(Error::io("open", path))?, path)?;
                } else {
                    self.create(path, file, &|at| (self.progress)(done + at, total))?;
                }
                if !V::planted(Bug::BackupBelieved) {
                    backup.check(path, &Source::of(self.vfs).file(path)?)?;
                }
                there.insert(path.clone(), file.tag());
            }
            done += file.bytes();
            (self.progress)(done, total);
        }
        Ok(backup.position())
    }

    fn create(&self, path: &str, from: &BackupFile, progress: &dyn Fn(u64)) -> Result<()> {
        fill::<V>(&self.vfs.create(path).map_err(Error::space(DOING, path))?, path, from, progress)
    }
}

/// Writes a file and syncs it.
fn fill<V: Vfs>(to: &V::File, path: &str, from: &BackupFile, progress: &dyn Fn(u64)) -> Result<()> {
    let mut piece = Vec::new();
    for at in (0..from.bytes()).step_by(small(PIECE)) {
        progress(at);
        piece.resize(small(PIECE.min(from.bytes() - at)), 0);
        read_exact_at(from, &mut piece, at).map_err(Error::io("read", path))?;
        write_all_at::<V>(to, &piece, at).map_err(Error::space(DOING, path))?;
        to.begin_sync(at, piece.len() as u64);
    }
    sync(to, path)
}

fn sync(file: &impl File, path: &str) -> Result<()> {
    file.sync_all().map_err(Error::space(DOING, path))
}

fn sync_names<V: Vfs>(vfs: &V, dir: &str) -> Result<()> {
    vfs.sync_dir(dir).map_err(Error::io("sync", "the directory of a backup"))
}

/// Gives the identity its name, durably.
pub(crate) fn finish<V: Vfs>(vfs: &V) -> Result<()> {
    vfs.rename(NEW_NAME, NAME).map_err(Error::io("rename", NEW_NAME))?;
    sync_names(vfs, "")
}

/// Gives the space of an unfinished directory back. It goes on to say that it is unfinished.
pub(crate) fn clear<V: Vfs>(vfs: &V) {
    let Ok(names) = vfs.list("") else { return };
    // Somebody else has finished a store here between our look and our claim.
    if names.iter().any(|name| name == NAME) {
        return;
    }
    let inner = vfs.list(SNAPSHOTS).unwrap_or_default().into_iter().map(|name| format!("{SNAPSHOTS}/{name}"));
    for path in
        inner.chain(names).filter(|path| ![NEW_NAME, SNAPSHOTS, LOST_AND_FOUND].contains(&path.as_str()))
    {
        drop(vfs.remove(&path));
    }
}
