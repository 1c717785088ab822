//! Finds the files outside the recorded directory that a program writes. No crash state covers them, so they may explain
//! why a test cannot fail.

use std::collections::{BTreeMap, HashSet};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::libc;
use nix::unistd::Pid;

use super::device;
use super::thread::{Thread, descriptor};
use crate::record::ptrace::Stops;
use crate::sandbox::temp_dirs::{at, named};
use crashcheck_console::names;

/// How many files are followed at once.
const MOST: usize = 256;

/// The files that were opened for writing.
#[derive(Debug)]
pub(in crate::record) struct Elsewhere {
    dir: PathBuf,
    /// The device of the FUSE mount, which also holds any further directories.
    mount: Option<u64>,
    /// The threads that are opening a file for writing.
    opening: HashSet<Pid>,
    /// A handle of each file, by device and inode number. It follows the file through renames.
    files: BTreeMap<(u64, u64), File>,
}

impl Elsewhere {
    pub(in crate::record) fn new(dir: &Path, stops: Stops) -> Self {
        let mount = device(dir).ok().filter(|_| stops == Stops::Syncs);
        Self { dir: dir.to_owned(), mount, opening: HashSet::new(), files: BTreeMap::new() }
    }

    /// A thread is about to make a call. Returns whether it must stop again when that returns.
    pub(in crate::record) fn begins(&mut self, pid: Pid) -> anyhow::Result<bool> {
        let thread = Thread::stopped(pid)?;
        let flags = match thread.call {
            libc::SYS_openat => Some(thread.int(2)),
            libc::SYS_openat2 => thread.word(thread.arguments[2]).map(|flags| flags as i32),
            _ => None,
        };
        let writes = flags.is_some_and(|flags| flags & libc::O_ACCMODE != libc::O_RDONLY);
        _ = if writes { self.opening.insert(pid) } else { self.opening.remove(&pid) };
        Ok(writes)
    }

    /// A call returned.
    pub(in crate::record) fn returned(&mut self, pid: Pid, result: i64) {
        if self.opening.remove(&pid)
            && let Ok(fd @ 0..) = i32::try_from(result)
        {
            self.follow(&descriptor(pid, fd));
        }
    }

    /// Keeps a handle of the file behind a link in `/proc`. It must not send a request to our own FUSE mount.
    fn follow(&mut self, link: &Path) -> Option<()> {
        let (path, own) = (fs::read_link(link).ok()?, device(link).ok()?);
        let is_noise = ["/proc", "/sys"].iter().any(|dir| path.starts_with(dir))
            || path.components().any(|part| part.as_os_str() == "__pycache__");
        if is_noise || !path.is_absolute() || path.starts_with(&self.dir) || Some(own) == self.mount {
            return None;
        }
        if self.files.len() == MOST {
            self.files.retain(|_, file| file.metadata().is_ok_and(|meta| meta.nlink() > 0));
        }
        // The program's mounts end with it, so the file is opened through ours.
        let file = at(&path).ok()?;
        let meta = file.metadata().ok().filter(|meta| meta.is_file() && self.files.len() < MOST)?;
        self.files.insert((meta.dev(), meta.ino()), file);
        Some(())
    }

    /// The paths of the files that are left with data, sorted.
    pub(in crate::record) fn paths(&self) -> Vec<String> {
        let has_data = |file: &&File| file.metadata().is_ok_and(|meta| meta.nlink() > 0 && meta.len() > 0);
        let paths = self.files.values().filter(has_data).filter_map(|file| fs::read_link(named(file)).ok());
        let mut paths: Vec<String> = paths
            .filter(|path| !path.starts_with(&self.dir))
            .map(|path| names::text(path.as_os_str()))
            .collect();
        paths.sort_unstable();
        paths
    }
}
