//! Records what crashcheck and its checker have made in the user's directory, so that nothing else is deleted there.
//!
//! The user can save a file in the directory while it holds a state. Whatever the ledger does not list is moved aside
//! instead of being removed. The worker appends to the ledger's file, and its supervisor reads that after killing it.

use std::collections::HashSet;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use super::{FOUND, LEDGER};
use crate::trace::found;
use crate::trace::state_dir::attributes::unlock;
use crashcheck_console::names;

/// Something that may be deleted. Paths are relative to the user's directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Made {
    /// A file or link of a state, as long as nobody changes it.
    Version { ino: u64, len: u64, modified: (i64, i64) },
    /// A directory of a state, once it is empty.
    Dir(#[serde(with = "names::as_text")] PathBuf),
    /// A path that the checker creates or writes.
    Path(#[serde(with = "names::as_text")] PathBuf),
    /// A path to which the checker renames something, and all below it.
    Tree(#[serde(with = "names::as_text")] PathBuf),
}

impl Made {
    pub(crate) fn version(meta: &Metadata) -> Self {
        Self::Version { ino: meta.ino(), len: meta.len(), modified: (meta.mtime(), meta.mtime_nsec()) }
    }
}

/// An entry that was moved aside, and that may still turn out to be the checker's.
#[derive(Debug)]
struct Unclaimed {
    path: PathBuf,
    kept_at: PathBuf,
}

#[derive(Debug)]
pub(crate) struct Ledger {
    file: File,
    /// When the file was created, if the file system records that.
    created: Option<SystemTime>,
    made: HashSet<Made>,
    found: PathBuf,
    unclaimed: Vec<Unclaimed>,
}

impl Ledger {
    /// Opens the ledger of a stash. A line that a kill has cut short is ignored.
    pub(crate) fn open(stash: &Path) -> io::Result<Self> {
        let path = stash.join(LEDGER);
        let file = File::options().append(true).open(&path)?;
        let text = fs::read(path)?;
        let lines = text.split(|byte| *byte == b'\n');
        let made = lines.filter_map(|line| serde_json::from_slice(line).ok()).collect();
        let created = file.metadata()?.created().ok();
        Ok(Self { file, created, made, found: stash.join(FOUND), unclaimed: Vec::new() })
    }

    pub(crate) fn add(&mut self, made: Made) -> io::Result<()> {
        if self.made.contains(&made) {
            return Ok(());
        }
        self.file.write_all((serde_json::to_string(&made)? + "\n").as_bytes())?;
        self.made.insert(made);
        Ok(())
    }

    fn is_checkers(&self, path: &Path) -> bool {
        self.made.contains(&Made::Path(path.to_owned()))
            || path.ancestors().any(|tree| self.made.contains(&Made::Tree(tree.to_owned())))
    }

    /// Whether a file existed before the search. The user may have moved it to a path that the checker also writes.
    fn is_older(&self, meta: &Metadata) -> bool {
        !meta.is_dir() && meta.created().is_ok_and(|created| Some(created) < self.created)
    }

    fn lists(&self, path: &Path, meta: &Metadata) -> bool {
        let own = if meta.is_dir() { Made::Dir(path.to_owned()) } else { Made::version(meta) };
        self.made.contains(&own) || (self.is_checkers(path) && !self.is_older(meta))
    }

    /// Takes a file or a whole directory out of `root`. It need not exist.
    pub(crate) fn remove(&mut self, root: &Path, path: &Path) -> io::Result<()> {
        let at = root.join(path);
        let meta = match fs::symlink_metadata(&at) {
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
            meta => meta?,
        };
        if meta.is_dir() {
            // A directory that held anything is recreated around the entries that are moved aside.
            if self.remove_entries(root, path)? > 0 || self.lists(path, &meta) {
                return fs::remove_dir(at);
            }
        } else if self.lists(path, &meta) || !(meta.is_file() || meta.is_symlink()) {
            return fs::remove_file(at);
        }
        fs::rename(at, self.place_for(path, &meta)?)
    }

    /// Empties a directory in `root`, whatever its modes are. Returns the number of its entries.
    pub(crate) fn remove_entries(&mut self, root: &Path, dir: &Path) -> io::Result<usize> {
        unlock(&root.join(dir))?;
        let entries = fs::read_dir(root.join(dir))?.collect::<io::Result<Vec<_>>>()?;
        entries.iter().try_for_each(|entry| self.remove(root, &dir.join(entry.file_name())))?;
        Ok(entries.len())
    }

    /// Copies a file aside that is about to be overwritten, if somebody else has changed it.
    pub(crate) fn keep_edit(&mut self, root: &Path, path: &Path) -> io::Result<()> {
        let at = root.join(path);
        let meta = fs::symlink_metadata(&at)?;
        if !self.lists(path, &meta) {
            unlock(&at)?;
            fs::copy(at, self.place_for(path, &meta)?)?;
        }
        Ok(())
    }

    fn place_for(&mut self, path: &Path, meta: &Metadata) -> io::Result<PathBuf> {
        let kept_at = found::place_for(&self.found, path)?;
        if !self.is_older(meta) {
            self.unclaimed.push(Unclaimed { path: path.to_owned(), kept_at: kept_at.clone() });
        }
        Ok(kept_at)
    }

    /// Whether anything was moved aside since the last [`claim`](Self::claim).
    pub(crate) fn has_unclaimed(&self) -> bool {
        !self.unclaimed.is_empty()
    }

    /// Adds what the checker was seen to change, and deletes those of the entries that were just moved aside.
    pub(crate) fn claim(&mut self, changes: Vec<Made>) -> io::Result<()> {
        changes.into_iter().try_for_each(|made| self.add(made))?;
        for Unclaimed { path, kept_at } in std::mem::take(&mut self.unclaimed) {
            if self.is_checkers(&path) {
                fs::remove_file(&kept_at).or_else(|_| fs::remove_dir(&kept_at))?;
                let mut above = kept_at.ancestors().skip(1).take_while(|dir| *dir != self.found);
                // This stops at the first directory that holds anything else.
                let _ = above.try_for_each(fs::remove_dir);
            }
        }
        Ok(())
    }
}
