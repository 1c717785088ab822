//! Records what crashcheck and its checker have made in the user's directory, so that nothing else is deleted there.
//!
//! The user can save a file in the directory while it holds a state. Whatever the ledger does not list is moved aside
//! instead of being removed. That the checker writes a path proves nothing about what is found there, so such a file is
//! deleted only if two runs on one state have left the same contents, or if a copy is already kept.
//!
//! The worker appends to the ledger's file, and its supervisor reads that after killing it.

use std::collections::{HashMap, HashSet};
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

/// A longer file is known by its length alone once the checker is seen to change it in every run. A server's logs and tables
/// do that, and a copy of them for each state would fill the disk.
const LONGEST_SMALL: u64 = 1 << 20;
/// How many versions of a large file are kept as edits. Further ones show that the checker changes it in some runs, as when it
/// writes the time in seconds.
const MOST_LARGE_EDITS: usize = 4;

/// Something that may be deleted. Paths are relative to the user's directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Made {
    /// A file or link of a state, as long as nobody changes it.
    Version { ino: u64, len: u64, modified: (i64, i64) },
    /// A directory of a state, once it is empty.
    Dir(#[serde(with = "names::as_text")] PathBuf),
    /// A file or link with these contents.
    Contents(Contents),
    /// A path that the checker creates or writes. This allows deleting only what holds no data.
    Path(#[serde(with = "names::as_text")] PathBuf),
    /// A path to which the checker renames something, and all below it.
    Tree(#[serde(with = "names::as_text")] PathBuf),
}

impl Made {
    pub(crate) fn version(meta: &Metadata) -> Self {
        Self::Version { ino: meta.ino(), len: meta.len(), modified: (meta.mtime(), meta.mtime_nsec()) }
    }
}

/// What a path holds.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Contents {
    #[serde(with = "names::as_text")]
    path: PathBuf,
    len: u64,
    /// `None` stands for any bytes of this length.
    hash: Option<[u8; 32]>,
}

impl Contents {
    /// Returns `None` for a directory, and for a file that cannot be read.
    fn of(root: &Path, path: &Path, meta: &Metadata) -> Option<Self> {
        let mut hasher = blake3::Hasher::new();
        if meta.is_symlink() {
            hasher.update(fs::read_link(root.join(path)).ok()?.as_os_str().as_encoded_bytes());
        } else if meta.is_file() {
            hasher.update_reader(File::open(root.join(path)).ok()?).ok()?;
        } else {
            return None;
        }
        Some(Self { path: path.to_owned(), len: meta.len(), hash: Some(hasher.finalize().into()) })
    }

    fn any(path: &Path, len: u64) -> Self {
        Self { path: path.to_owned(), len, hash: None }
    }
}

/// An entry that was moved aside, and that may still turn out to be the checker's.
#[derive(Debug)]
pub(crate) struct Unclaimed {
    path: PathBuf,
    kept_at: PathBuf,
    is_empty: bool,
    contents: Option<Contents>,
}

impl Unclaimed {
    fn is_same(&self, other: &Self) -> bool {
        self.contents.is_some() && self.contents == other.contents
    }

    /// Its length, if it is a large file.
    fn large_len(&self) -> Option<u64> {
        self.contents.as_ref().map(|contents| contents.len).filter(|len| *len > LONGEST_SMALL)
    }
}

fn by_path(entries: &[Unclaimed]) -> HashMap<&Path, &Unclaimed> {
    entries.iter().map(|entry| (&*entry.path, entry)).collect()
}

#[derive(Debug)]
pub(crate) struct Ledger {
    file: File,
    /// When the file was created, if the file system records that.
    created: Option<SystemTime>,
    made: HashSet<Made>,
    found: PathBuf,
    unclaimed: Vec<Unclaimed>,
    /// The checker's paths at which two runs on one state have left different contents.
    varying: HashSet<PathBuf>,
    /// How many versions of each large file of the checker are kept as edits.
    large_edits: HashMap<PathBuf, usize>,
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
        Ok(Self {
            file,
            created,
            made,
            found: stash.join(FOUND),
            unclaimed: Vec::new(),
            varying: HashSet::new(),
            large_edits: HashMap::new(),
        })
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

    fn lists(&self, root: &Path, path: &Path, meta: &Metadata) -> bool {
        let own = if meta.is_dir() { Made::Dir(path.to_owned()) } else { Made::version(meta) };
        if self.made.contains(&own) {
            return true;
        }
        let has = |contents| self.made.contains(&Made::Contents(contents));
        let is_known =
            || has(Contents::any(path, meta.len())) || Contents::of(root, path, meta).is_some_and(has);
        self.is_checkers(path) && !self.is_older(meta) && (is_empty(meta) || is_known())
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
            if self.remove_entries(root, path)? > 0 || self.lists(root, path, &meta) {
                return fs::remove_dir(at);
            }
        } else if self.lists(root, path, &meta) || !(meta.is_file() || meta.is_symlink()) {
            return fs::remove_file(at);
        }
        fs::rename(at, self.place_for(root, path, &meta)?)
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
        if !self.lists(root, path, &meta) {
            unlock(&at)?;
            fs::copy(at, self.place_for(root, path, &meta)?)?;
        }
        Ok(())
    }

    fn place_for(&mut self, root: &Path, path: &Path, meta: &Metadata) -> io::Result<PathBuf> {
        let kept_at = found::place_for(&self.found, path)?;
        if !self.is_older(meta) {
            self.unclaimed.push(Unclaimed {
                path: path.to_owned(),
                kept_at: kept_at.clone(),
                is_empty: is_empty(meta),
                contents: Contents::of(root, path, meta),
            });
        }
        Ok(kept_at)
    }

    /// What was moved aside since the last call.
    pub(crate) fn take_unclaimed(&mut self) -> Vec<Unclaimed> {
        std::mem::take(&mut self.unclaimed)
    }

    /// Whether a second run could show any of these entries to be the checker's.
    pub(crate) fn is_worth_repeating(&self, entries: &[Unclaimed]) -> bool {
        entries.iter().any(|entry| !self.varying.contains(&entry.path))
    }

    /// Whether the checker is known to write the paths of all these entries.
    pub(crate) fn knows_paths(&self, entries: &[Unclaimed]) -> bool {
        entries.iter().all(|entry| self.is_checkers(&entry.path))
    }

    /// Whether two runs have left a large file of the checker with different bytes. Only a third can show whether the user
    /// or the checker caused that.
    pub(crate) fn needs_third_run(&self, first: &[Unclaimed], second: &[Unclaimed]) -> bool {
        let second = by_path(second);
        first.iter().any(|entry| {
            entry.large_len().is_some()
                && self.is_checkers(&entry.path)
                && second.get(&*entry.path).is_some_and(|other| !entry.is_same(other))
        })
    }

    /// Deletes the checker's own entries among those of some runs on one state. The others stay where they were moved.
    pub(crate) fn claim(&mut self, runs: &[Vec<Unclaimed>]) -> io::Result<()> {
        let runs = Vec::from_iter(runs.iter().map(|run| by_path(run)));
        let paths: HashSet<&Path> = runs.iter().flat_map(HashMap::keys).copied().collect();
        for path in paths {
            if self.is_checkers(path) {
                let versions = Vec::from_iter(runs.iter().filter_map(|run| run.get(path).copied()));
                self.claim_path(path, &versions)?;
            }
        }
        Ok(())
    }

    /// `versions` are what the runs have left at one of the checker's paths.
    fn claim_path(&mut self, path: &Path, versions: &[&Unclaimed]) -> io::Result<()> {
        let is_repeated =
            |entry: &Unclaimed| versions.iter().filter(|other| entry.is_same(other)).count() > 1;
        let has_repeated = versions.iter().any(|entry| is_repeated(entry));
        let common_len = versions[0]
            .large_len()
            .filter(|len| versions.len() > 2 && versions.iter().all(|entry| entry.large_len() == Some(*len)));
        if let Some(len) = common_len.filter(|_| !versions.iter().all(|entry| is_repeated(entry))) {
            let edits = self.large_edits.entry(path.to_owned()).or_default();
            *edits += 1;
            if !has_repeated || *edits > MOST_LARGE_EDITS {
                versions.iter().try_for_each(|entry| self.delete(entry))?;
                return self.add(Made::Contents(Contents::any(path, len)));
            }
        }
        for entry in versions {
            if entry.is_empty || is_repeated(entry) {
                self.delete(entry)?;
            } else if versions.len() > 1 && !has_repeated {
                self.varying.insert(path.to_owned());
            }
            // One copy of the same bytes is enough.
            entry.contents.iter().try_for_each(|contents| self.add(Made::Contents(contents.clone())))?;
        }
        Ok(())
    }

    fn delete(&self, entry: &Unclaimed) -> io::Result<()> {
        fs::remove_file(&entry.kept_at).or_else(|_| fs::remove_dir(&entry.kept_at))?;
        let mut above = entry.kept_at.ancestors().skip(1).take_while(|dir| *dir != self.found);
        // This stops at the first directory that holds anything else.
        let _ = above.try_for_each(fs::remove_dir);
        Ok(())
    }
}

/// Whether an entry holds no data of its own.
fn is_empty(meta: &Metadata) -> bool {
    meta.is_dir() || meta.len() == 0
}
