//! Keeps the files that a program destroys outside its directory while it runs on a temporary copy of that directory.
//!
//! A move into the copy crosses a mount, so the program copies the file and then removes, empties or overwrites the original.
//! The copy is discarded later, and the original may be the user's only one. The tracer therefore keeps it just before that.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::SystemTime;

use anyhow::Context;
use nix::libc;

use super::beneath::{Beneath, Place};
use super::thread::{Thread, descriptor};
use crate::console::complain;
use crate::trace::found;
use crate::{escape, lock};

/// The one directory in which this process keeps such files, once there are any.
static FOUND: Mutex<Option<PathBuf>> = Mutex::new(None);
/// The files that hold only what the program has written or what is already kept. All runs of this process share it.
static EXPENDABLE: Mutex<BTreeSet<Identity>> = Mutex::new(BTreeSet::new());

/// A file's device and inode numbers, and its birth time, which tells it from a later file with the same numbers.
type Identity = (u64, u64, Option<SystemTime>);

fn identity(file: &Metadata) -> Identity {
    (file.dev(), file.ino(), file.created().ok())
}

/// What a call is about to do to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::record) enum Harm {
    /// It takes a name away, so a hard link preserves the data.
    Unlink,
    /// It changes the data, or allows that.
    Overwrite,
}

#[derive(Debug)]
pub(in crate::record) struct Rescue {
    beneath: Beneath,
}

impl Rescue {
    pub(in crate::record) fn new(beneath: Beneath) -> Self {
        Self { beneath }
    }

    /// The program has opened a file outside for writing.
    pub(super) fn opened(file: &Metadata) {
        lock(&EXPENDABLE).extend((file.len() == 0).then(|| identity(file)));
    }

    /// A thread is about to make a call, with these flags if that opens a file. After an error, it must not go on.
    pub(super) fn begins(&self, thread: Thread, flags: Option<i32>) -> anyhow::Result<()> {
        let Some((Place::Outside(path), harm)) = self.threatened(thread, flags) else { return Ok(()) };
        let Ok(meta) = fs::symlink_metadata(&path) else { return Ok(()) };
        let has_data = meta.len() > 0 && (meta.is_file() || (meta.is_symlink() && harm == Harm::Unlink));
        let is_expendable = match harm {
            Harm::Unlink => lock(&EXPENDABLE).remove(&identity(&meta)),
            Harm::Overwrite => has_data && !lock(&EXPENDABLE).insert(identity(&meta)),
        };
        if !has_data || is_expendable || path.starts_with("/proc") || path.starts_with("/sys") {
            return Ok(());
        }
        keep(&self.beneath.0[0].0, path.strip_prefix("/")?, &path, harm)
            .with_context(|| format!("the command was killed before it destroyed {}", path.display()))
    }

    /// The file whose data a call can destroy.
    fn threatened(&self, thread: Thread, flags: Option<i32>) -> Option<(Place, Harm)> {
        let beneath = &self.beneath;
        let given = match (thread.call, flags) {
            (libc::SYS_unlinkat, _) => return Some((beneath.place(thread, 0, 1)?, Harm::Unlink)),
            (libc::SYS_renameat2, _) if thread.int(4) == 0 => {
                return Some((beneath.place(thread, 2, 3)?, Harm::Unlink));
            }
            (libc::SYS_truncate, _) => Beneath::given(thread, libc::AT_FDCWD, 0)?,
            (libc::SYS_ftruncate, _) => fs::read_link(descriptor(thread.pid, thread.int(0))).ok()?,
            (_, Some(flags)) if can_overwrite(flags) => Beneath::given(thread, thread.int(0), 1)?,
            _ => return None,
        };
        Some((beneath.target(thread, &given)?, Harm::Overwrite))
    }
}

/// Whether opening an existing file with these flags empties it, or allows writes over its data.
fn can_overwrite(flags: i32) -> bool {
    let writes_anywhere = flags & libc::O_ACCMODE != libc::O_RDONLY && flags & libc::O_APPEND == 0;
    flags & libc::O_EXCL == 0 && (flags & libc::O_TRUNC != 0 || writes_anywhere)
}

/// Links or copies a file to a directory next to `dir`, where it gets the relative path `name`.
pub(in crate::record) fn keep(dir: &Path, name: &Path, file: &Path, harm: Harm) -> anyhow::Result<()> {
    let mut found = lock(&FOUND);
    if found.is_none() {
        let mut bases = dir.ancestors().skip(1).chain([Path::new("/var/tmp")]);
        *found = bases.find_map(|base| found::create_in(base).ok());
        if let Some(found) = &*found {
            complain(&format!(
                "the command runs on a temporary copy of {}; the files that it may have moved there are kept in {}",
                escape::path(dir),
                escape::path(found)
            ))?;
        }
    }
    let found = found.as_ref().context("no directory above the recorded one is writable")?;
    let place = found::place_for(found, name)?;
    if harm == Harm::Overwrite || fs::hard_link(file, &place).is_err() {
        match fs::read_link(file) {
            Ok(target) => symlink(target, &place)?,
            Err(_) => _ = fs::copy(file, &place)?,
        }
    }
    Ok(())
}
