//! Carries out the renames and links of a file across the border of the FUSE mount, which the kernel refuses with `EXDEV`.
//!
//! The tracer makes the call on the backing directory, records it as the ptrace recorder would, drops the mount's cached
//! entries and gives the program the result. Writes outside are not traced. A file that enters is therefore durable if it
//! has not changed since it was synced. Where that is not known, the call stays refused.

use std::collections::{HashMap, HashSet};
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use fuser::{INodeNo, Notifier};
use nix::libc;
use nix::unistd::{Pid, geteuid};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::Calls;
use super::beneath::{Beneath, Place};
use super::border::Touch;
use super::changes::Name;
use super::thread::Thread;
use crate::record::trace_writer::{TraceWriter, Who};
use crate::sandbox::path_fd::at;
use crate::sandbox::privileges::{Acting, Rights};

/// The calls that it must see in addition to those that FUSE needs.
pub(super) const SYNCS: &[i64] = &[libc::SYS_fsync, libc::SYS_fdatasync];
/// How many files outside are followed at once.
const MOST: usize = 512;

/// A file's device and inode numbers.
pub(super) type Identity = (u64, u64);
/// Its length and modification time.
pub(super) type Version = (u64, i64, i64);

pub(super) fn identity(file: &Metadata) -> Identity {
    (file.dev(), file.ino())
}

fn version(file: &Metadata) -> Version {
    (file.len(), file.mtime(), file.mtime_nsec())
}

/// What is durable of a file that the program has opened for writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Durable {
    Nothing,
    Version(Version),
    /// It was opened for synchronous writes.
    All,
    Unknown,
}

#[derive(Debug)]
pub(in crate::record) struct Crossing {
    beneath: Beneath,
    notifier: Notifier,
    /// The handles keep the inode numbers from being reused.
    written: HashMap<Identity, (File, Durable)>,
    /// Whether some written files are missing there.
    is_incomplete: bool,
    /// The recorded files that the program may also reach from outside.
    shared: HashSet<Identity>,
    /// The call that was just carried out.
    done: Option<Done>,
}

#[derive(Debug)]
struct Done {
    result: i64,
    /// The backing inode number of the directory, and the name in it, that may have changed.
    dir: u64,
    name: OsString,
    /// The files whose link counts or contents the mount may have cached.
    files: Vec<u64>,
}

impl Crossing {
    pub(in crate::record) fn new(beneath: Beneath, notifier: Notifier) -> Self {
        let (written, shared) = Default::default();
        Self { beneath, notifier, written, is_incomplete: false, shared, done: None }
    }

    /// The program has opened the file behind a link in `/proc` for writing. It is not on the mount.
    pub(super) fn opened(&mut self, link: &Path, flags: i32) -> Option<()> {
        let file = at(link).ok()?;
        let meta = file.metadata().ok().filter(Metadata::is_file)?;
        if self.written.len() == MOST && !self.is_incomplete {
            self.written.retain(|_, (file, _)| file.metadata().is_ok_and(|meta| meta.nlink() > 0));
        }
        // The inode number of a shared file that was removed may be in use again.
        if flags & libc::O_CREAT != 0 && meta.len() == 0 && meta.nlink() == 1 {
            self.shared.remove(&identity(&meta));
        }
        let known = self.written.get(&identity(&meta)).map(|(_, durable)| *durable);
        let before = known.unwrap_or(Durable::Version(version(&meta)));
        let is_intact = before == Durable::Version(version(&meta));
        let durable = match before {
            _ if flags & libc::O_DSYNC != 0 && (is_intact || meta.len() == 0) => Durable::All,
            Durable::All if flags & libc::O_DSYNC == 0 => Durable::Version(version(&meta)),
            _ if is_intact && meta.len() == 0 => Durable::Nothing,
            before => before,
        };
        if known.is_some() || self.written.len() < MOST {
            self.written.insert(identity(&meta), (file, durable));
        } else {
            self.is_incomplete = true;
        }
        Some(())
    }

    /// The program has mapped a file for writing, and may sync that mapping.
    pub(super) fn mapped(&mut self, file: Identity) {
        self.written.entry(file).and_modify(|(_, durable)| *durable = Durable::Unknown);
    }

    /// What a sync of one file, or of all, that begins now makes durable.
    pub(super) fn versions(&self, only: Option<Identity>) -> Vec<(Identity, Version)> {
        let files = self.written.iter().filter(|(file, _)| only.is_none_or(|only| only == **file));
        files.filter_map(|(file, (handle, _))| Some((*file, version(&handle.metadata().ok()?)))).collect()
    }

    pub(super) fn synced(&mut self, versions: Vec<(Identity, Version)>) {
        for (file, version) in versions {
            if let Some((_, durable @ (Durable::Nothing | Durable::Version(_)))) = self.written.get_mut(&file)
            {
                *durable = Durable::Version(version);
            }
        }
    }

    pub(super) fn is_shared(&self, file: Identity) -> bool {
        self.shared.contains(&file)
    }

    /// Whether the source of a thread's rename is a directory outside.
    pub(super) fn brings_dir(&self, thread: Thread) -> bool {
        let Some(Place::Outside(from)) = self.beneath.place(thread, 0, 1) else { return false };
        fs::symlink_metadata(from).is_ok_and(|meta| meta.is_dir())
    }

    /// How the program has written a file that is about to enter, if at all. Returns `None` if that is not known.
    fn touch(&self, file: &Metadata, pid: Pid) -> Option<Option<Touch>> {
        match self.written.get(&identity(file)).map(|(_, durable)| *durable) {
            None => (!self.is_incomplete).then_some(None),
            Some(_) if self.is_shared(identity(file)) => None,
            Some(Durable::Nothing) => (!has_ring(pid)).then_some(Some(Touch::Write)),
            Some(Durable::Version(synced)) if synced != version(file) => None,
            Some(Durable::Version(_) | Durable::All) => Some(Some(Touch::SyncedWrite)),
            Some(Durable::Unknown) => None,
        }
    }

    /// The result to give the program for the call that has just returned, if it was carried out here. This takes the lock
    /// of a directory of the mount, so the trace's lock must not be held.
    pub(super) fn finish(&mut self) -> anyhow::Result<Option<i64>> {
        let Some(Done { result, dir, name, files }) = self.done.take() else { return Ok(None) };
        let is_root = self.beneath.0[0].1.metadata()?.ino() == dir;
        let dir = INodeNo(if is_root { 1 } else { dir });
        self.notifier.inval_entry(dir, &name)?;
        files.into_iter().try_for_each(|file| self.notifier.inval_inode(INodeNo(file), 0, 0))?;
        Ok(Some(result))
    }
}

/// A sync through `io_uring` is not seen.
fn has_ring(pid: Pid) -> bool {
    let mut descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    descriptors
        .any(|it| fs::read_link(it.path()).is_ok_and(|target| target == Path::new("anon_inode:[io_uring]")))
}

/// Makes a thread's rename or link with its permissions, and returns the call's result.
fn perform(thread: Thread, from: &Path, to: &Path) -> Option<i64> {
    let owner = fs::metadata(format!("/proc/{}", thread.pid)).ok()?;
    let user = (owner.uid() != geteuid().as_raw()).then(|| Rights { uid: owner.uid(), gid: owner.gid() });
    let _acting = user.map(Acting::begin).transpose().ok()?;
    let done = match thread.call {
        libc::SYS_linkat => fs::hard_link(from, to),
        _ => {
            let flags = RenameFlags::from_bits_retain(thread.int(4).cast_unsigned());
            renameat_with(CWD, from, CWD, to, flags).map_err(Into::into)
        }
    };
    done.map_or_else(|e| e.raw_os_error().map(|errno| -i64::from(errno)), |()| Some(0))
}

impl Calls {
    /// Carries out and records a rename or link that the mount has refused. Returns `None` if it stays refused.
    pub(super) fn cross(&mut self, writer: &mut TraceWriter, who: Who, thread: Thread) -> Option<()> {
        let crossing = self.crossing.as_mut()?;
        let is_link = thread.call == libc::SYS_linkat;
        let (from, to, inside): (PathBuf, PathBuf, PathBuf) =
            match (crossing.beneath.place(thread, 0, 1)?, crossing.beneath.place(thread, 2, 3)?) {
                (Place::Outside(from), Place::Inside(to)) => (from, to.clone(), to),
                (Place::Inside(from), Place::Outside(to)) => (from.clone(), to, from),
                _ => return None,
            };
        let enters = inside == to;
        let name = Name::of(inside)?;
        let moved = fs::symlink_metadata(&from).ok().filter(Metadata::is_file)?;
        let was = fs::symlink_metadata(&to).ok();
        let is_exchange = !is_link && thread.int(4).cast_unsigned() & libc::RENAME_EXCHANGE != 0;
        if is_exchange || was.as_ref().is_some_and(|was| identity(was) == identity(&moved)) {
            return None;
        }
        let touch = if enters { crossing.touch(&moved, thread.pid)? } else { None };
        let result = perform(thread, &from, &to)?;
        let files = [Some(&moved), was.as_ref().filter(|_| enters)]
            .into_iter()
            .flatten()
            .map(Metadata::ino)
            .collect();
        crossing.done = Some(Done { result, dir: name.dir, name: name.path.file_name()?.to_owned(), files });
        if result < 0 {
            return Some(());
        }
        if enters || is_link {
            crossing.written.remove(&identity(&moved));
            crossing.shared.insert(identity(&moved));
        }
        if let Some(touch) = touch {
            self.made_outside(writer, &moved);
            self.outside.touched(moved.ino(), touch);
        }
        if enters {
            self.arrived(writer, who, &name, was.as_ref());
        } else if !is_link {
            self.left(writer, who, &name, &moved);
            name.changed(writer);
        }
        Some(())
    }
}
