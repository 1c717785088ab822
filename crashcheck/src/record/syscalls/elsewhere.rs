//! Finds the files outside the recorded directory that a program writes. No crash state covers them, so they may explain
//! why a test cannot fail.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::libc;
use nix::unistd::Pid;

use super::device;
use super::rescue::Rescue;
use super::thread::{Thread, descriptor};
use crate::record::power::Power;
use crate::record::ptrace::{OPENS, Stops, UNLINKS};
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
    /// The power supply of a machine that wrote outside its directory before its last power loss.
    restarted: Option<Arc<Power>>,
    /// The threads that are opening a file, with their flags.
    opening: HashMap<Pid, i32>,
    /// A handle of each file, by device and inode number. It follows the file through renames.
    files: BTreeMap<(u64, u64), File>,
    /// Whether a file was left out because of [`MOST`].
    is_incomplete: bool,
    /// Set if the program runs on a temporary copy of the directory.
    rescue: Option<Rescue>,
}

impl Elsewhere {
    pub(in crate::record) fn new(
        dir: &Path,
        stops: Stops,
        power: Option<Arc<Power>>,
        rescue: Option<Rescue>,
    ) -> Self {
        let mount = device(dir).ok().filter(|_| stops == Stops::Syncs);
        let restarted = power.filter(|power| !power.survivors.is_empty());
        Self {
            dir: dir.to_owned(),
            mount,
            restarted,
            opening: HashMap::new(),
            files: BTreeMap::new(),
            is_incomplete: false,
            rescue,
        }
    }

    /// The calls that it must see in addition to those of the recorder.
    pub(in crate::record) fn further_calls(&self) -> Vec<i64> {
        let opens = OPENS.iter().filter(|_| self.watches_reads());
        opens.chain(UNLINKS.iter().filter(|_| self.rescue.is_some())).copied().collect()
    }

    /// Whether it must also see the files that are opened only for reading.
    fn watches_reads(&self) -> bool {
        self.restarted.is_some()
    }

    /// A thread is about to make a call. Returns whether it must stop again when that returns.
    pub(in crate::record) fn begins(&mut self, pid: Pid) -> anyhow::Result<bool> {
        let thread = Thread::stopped(pid)?;
        let flags = match thread.call {
            libc::SYS_openat => Some(thread.int(2)),
            libc::SYS_openat2 => thread.word(thread.arguments[2]).map(|flags| flags as i32),
            _ => None,
        };
        self.rescue.iter().try_for_each(|rescue| rescue.begins(thread, flags))?;
        let flags = flags.filter(|flags| flags & libc::O_ACCMODE != libc::O_RDONLY || self.watches_reads());
        self.opening.remove(&pid);
        self.opening.extend(flags.map(|flags| (pid, flags)));
        Ok(flags.is_some())
    }

    /// A call returned.
    pub(in crate::record) fn returned(&mut self, pid: Pid, result: i64) {
        let (Some(flags), Ok(fd @ 0..)) = (self.opening.remove(&pid), i32::try_from(result)) else { return };
        let link = descriptor(pid, fd);
        if let Some(power) = &self.restarted
            && flags & libc::O_ACCMODE != libc::O_WRONLY
            && flags & libc::O_TRUNC == 0
            && let Some(path) =
                fs::read_link(&link).ok().and_then(|path| power.survivors.get(&names::text(path.as_os_str())))
        {
            power.read_back.get_or_init(|| path.clone());
        }
        if flags & libc::O_ACCMODE != libc::O_RDONLY {
            self.follow(&link);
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
        let meta = file.metadata().ok().filter(|meta| meta.is_file())?;
        if self.rescue.is_some() {
            Rescue::opened(&meta);
        }
        let identity = (meta.dev(), meta.ino());
        if self.files.len() < MOST || self.files.contains_key(&identity) {
            self.files.insert(identity, file);
        } else {
            self.is_incomplete = true;
        }
        Some(())
    }

    /// Whether [`paths`](Self::paths) may lack some files.
    pub(in crate::record) fn is_incomplete(&self) -> bool {
        self.is_incomplete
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
