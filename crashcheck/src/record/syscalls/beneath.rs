//! Resolves the paths of a call without a request to our own FUSE mount, by following the links in its backing directory.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use nix::libc;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use super::thread::{Thread, descriptor};
use crate::sandbox::links::resolve;
use crate::sandbox::path_fd::named;

/// Each recorded directory, with a descriptor of its contents beneath the recorder.
#[derive(Debug)]
pub(in crate::record) struct Beneath(pub(in crate::record) Vec<(PathBuf, File)>);

/// A name, under a path that the tracer can use.
#[derive(Debug)]
pub(super) enum Place {
    Inside(PathBuf),
    Outside(PathBuf),
}

impl Beneath {
    /// The name in argument `text`, which is relative to the descriptor in argument `dir`. Returns `None` if it is in a
    /// directory that is private to the program.
    pub(super) fn place(&self, thread: Thread, dir: usize, text: usize) -> Option<Place> {
        let given = Self::given(thread, thread.int(dir), text)?;
        self.locate(thread, self.resolve(thread, given.parent()?).join(given.file_name()?))
    }

    /// Like [`place`](Self::place), for the file to which an absolute path leads if its last link is followed too.
    pub(super) fn target(&self, thread: Thread, given: &Path) -> Option<Place> {
        self.locate(thread, self.resolve(thread, given))
    }

    /// The path in argument `text`, made absolute with the descriptor `dir`.
    pub(super) fn given(thread: Thread, dir: i32, text: usize) -> Option<PathBuf> {
        let start = match dir {
            libc::AT_FDCWD => PathBuf::from(format!("/proc/{}/cwd", thread.pid)),
            fd => descriptor(thread.pid, fd),
        };
        Some(fs::read_link(start).unwrap_or_default().join(thread.string(text)?))
    }

    fn resolve(&self, thread: Thread, path: &Path) -> PathBuf {
        resolve(path, |path| fs::read_link(self.backing(path).or_else(|| seen(thread, path))?).ok())
    }

    fn locate(&self, thread: Thread, path: PathBuf) -> Option<Place> {
        let parent = path.parent()?;
        match self.backing(&path) {
            Some(backing) => Some(Place::Inside(backing)),
            None => is_same(&seen(thread, parent)?, parent).then_some(Place::Outside(path)),
        }
    }

    fn backing(&self, path: &Path) -> Option<PathBuf> {
        self.0.iter().find_map(|(dir, under)| Some(named(under).join(path.strip_prefix(dir).ok()?)))
    }
}

/// The tracer's path for an absolute one of a thread.
fn seen(thread: Thread, path: &Path) -> Option<PathBuf> {
    Some(Path::new(&format!("/proc/{}/root", thread.pid)).join(path.strip_prefix("/").ok()?))
}

/// Whether two paths lead to one directory. After a `chroot`, a program's path may name another one for the tracer.
fn is_same(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| {
        let stat = statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::INO).ok()?;
        Some((stat.stx_dev_major, stat.stx_dev_minor, stat.stx_ino))
    };
    identity(one).is_some_and(|own| identity(other) == Some(own))
}
