//! Keeps the files that a program removes outside its directory while it runs on a temporary copy of that directory.
//!
//! A move into the copy crosses a mount, so the program copies the file and removes the original. The copy is discarded
//! later, and the original may be the user's only one. The tracer therefore keeps it just before it is removed.

use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use anyhow::Context;

use super::beneath::{Beneath, Place};
use super::thread::Thread;
use crate::console::complain;
use crate::trace::found;
use crate::{escape, lock};

/// The one directory in which this process keeps such files, once there are any.
static FOUND: Mutex<Option<PathBuf>> = Mutex::new(None);

#[derive(Debug)]
pub(in crate::record) struct Rescue {
    beneath: Beneath,
    /// The device and inode numbers of the files that hold only what the program has written.
    scratch: HashSet<(u64, u64)>,
}

impl Rescue {
    pub(in crate::record) fn new(beneath: Beneath) -> Self {
        Self { beneath, scratch: HashSet::new() }
    }

    /// The program has opened a file outside for writing.
    pub(super) fn opened(&mut self, file: &fs::Metadata) {
        self.scratch.extend((file.len() == 0).then_some((file.dev(), file.ino())));
    }

    /// A thread is about to call `unlinkat`. After an error, it must not go on.
    pub(super) fn unlinking(&mut self, thread: Thread) -> anyhow::Result<()> {
        let Some(Place::Outside(path)) = self.beneath.place(thread, 0, 1) else { return Ok(()) };
        let Ok(meta) = fs::symlink_metadata(&path) else { return Ok(()) };
        let is_scratch = self.scratch.remove(&(meta.dev(), meta.ino()));
        if !(meta.is_file() || meta.is_symlink()) || is_scratch || meta.len() == 0 {
            return Ok(());
        }
        keep(&self.beneath.0[0].0, path.strip_prefix("/")?, &path)
            .with_context(|| format!("the command was killed before it removed {}", path.display()))
    }
}

/// Links or copies a file to a directory next to `dir`, where it gets the relative path `name`.
pub(in crate::record) fn keep(dir: &Path, name: &Path, file: &Path) -> anyhow::Result<()> {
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
    if fs::hard_link(file, &place).is_err() {
        match fs::read_link(file) {
            Ok(target) => symlink(target, &place)?,
            Err(_) => _ = fs::copy(file, &place)?,
        }
    }
    Ok(())
}
