//! Keeps the files that a program removes outside its directory while it runs on a temporary copy of that directory.
//!
//! A move into the copy crosses a mount, so the program copies the file and removes the original. The copy is discarded
//! later, and the original may be the user's only one. The tracer therefore keeps it just before it is removed.

use std::collections::HashSet;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use anyhow::Context;
use nix::libc;

use super::device;
use super::thread::{Thread, descriptor};
use crate::console::complain;
use crate::sandbox::links::resolve;
use crate::sandbox::path_fd::named;
use crate::trace::found;
use crate::{escape, lock};

/// The one directory in which this process keeps such files, once there are any.
static FOUND: Mutex<Option<PathBuf>> = Mutex::new(None);

#[derive(Debug)]
pub(in crate::record) struct Rescue {
    /// Each recorded directory, with a descriptor of its contents beneath the recorder.
    dirs: Vec<(PathBuf, File)>,
    /// The device and inode numbers of the files that hold only what the program has written.
    scratch: HashSet<(u64, u64)>,
}

impl Rescue {
    pub(in crate::record) fn new(dirs: Vec<(PathBuf, File)>) -> Self {
        Self { dirs, scratch: HashSet::new() }
    }

    /// The program has opened a file outside for writing.
    pub(super) fn opened(&mut self, file: &fs::Metadata) {
        self.scratch.extend((file.len() == 0).then_some((file.dev(), file.ino())));
    }

    /// A thread is about to call `unlinkat`. After an error, it must not go on.
    pub(super) fn unlinking(&mut self, thread: Thread) -> anyhow::Result<()> {
        let Some(path) = self.outside_path(thread) else { return Ok(()) };
        let Ok(meta) = fs::symlink_metadata(&path) else { return Ok(()) };
        if !meta.is_file() || self.scratch.remove(&(meta.dev(), meta.ino())) || meta.len() == 0 {
            return Ok(());
        }
        keep(&self.dirs[0].0, path.strip_prefix("/")?, &path)
            .with_context(|| format!("the command was killed before it removed {}", path.display()))
    }

    /// The path that the call removes, unless it is in a recorded or a private directory. The tracer must not send a
    /// request to our own FUSE mount, so it follows the links itself.
    fn outside_path(&self, thread: Thread) -> Option<PathBuf> {
        let start = match thread.int(0) {
            libc::AT_FDCWD => PathBuf::from(format!("/proc/{}/cwd", thread.pid)),
            fd => descriptor(thread.pid, fd),
        };
        let given = fs::read_link(start).unwrap_or_default().join(thread.string(1)?);
        let seen = |path: &Path| {
            Some(Path::new(&format!("/proc/{}/root", thread.pid)).join(path.strip_prefix("/").ok()?))
        };
        let beneath = |path: &Path| {
            self.dirs.iter().find_map(|(dir, under)| Some(named(under).join(path.strip_prefix(dir).ok()?)))
        };
        let parent =
            resolve(given.parent()?, |path| fs::read_link(beneath(path).or_else(|| seen(path))?).ok());
        let path = parent.join(given.file_name()?);
        let is_real = beneath(&path).is_none() && device(&seen(&parent)?) == device(&parent);
        is_real.then_some(path)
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
        fs::copy(file, &place)?;
    }
    Ok(())
}
