//! The built-in check of block mode: reads every file of a possibly untrusted state, then writes a new one.
//!
//! Paths are opened one component at a time beneath the root, without following links or blocking. Only the data of
//! regular files is read. The numbers of entries and bytes and the depth are bounded, and reaching a bound is reported.

use std::collections::HashSet;
use std::ffi::CStr;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{
    AtFlags, Dir, FileType, Mode, OFlags, ResolveFlags, fstat, open, openat, openat2, readlinkat, statat,
    unlinkat,
};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::block::verdict::Verdict;
use crate::trace::sparse::each_piece;

/// The file that is written to see whether a write goes through.
const PROBE: &str = ".crashcheck-probe";

/// How many names are tried for it.
const NAMES: u32 = 1000;

/// The limits of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds {
    /// Names in directories.
    pub entries: u64,
    /// Bytes of files.
    pub bytes: u64,
    /// The depth of directories, each of which holds a descriptor.
    pub depth: usize,
}

impl Bounds {
    /// The limits for a device of this size. The same blocks may appear in many files.
    #[must_use]
    pub fn of(size: u64) -> Self {
        Self { entries: 1 << 20, bytes: size.saturating_mul(16), depth: 256 }
    }
}

/// Why a probe stopped early.
enum Stop {
    Fails(String),
    Bound(String),
}

/// Whether every file can be read, and a new one written, synced and removed.
#[must_use]
pub fn opens(root: &Path, bounds: &Bounds) -> Verdict {
    let how = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let root = match open(root, how, Mode::empty()) {
        Ok(root) => root,
        Err(e) => {
            return Verdict::Fails(format!("the state's directory cannot be read: {}", io::Error::from(e)));
        }
    };
    let mut walk = TreeWalk { bounds: *bounds, left: *bounds, known: HashSet::new() };
    let read = walk.directory(root.as_fd(), "", 0);
    if let Err(Stop::Fails(reason)) = read {
        return Verdict::Fails(reason);
    }
    match (write(root.as_fd()), read) {
        (Err(e), _) => Verdict::Fails(format!("a write does not go through: {e}")),
        (Ok(_), Err(Stop::Bound(reason))) => Verdict::Unfinished(reason),
        (Ok(false), _) => Verdict::Unfinished(format!("no name beside {PROBE} is free for a write")),
        (Ok(true), _) => Verdict::Holds,
    }
}

/// Opens a directory entry without leaving the directory or blocking.
fn beneath(dir: BorrowedFd<'_>, name: &CStr, how: OFlags) -> Result<OwnedFd, Errno> {
    let how = how | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    // The kernel allows a mode where a file may be made, and nowhere else.
    let mode = if how.contains(OFlags::CREATE) { Mode::RUSR | Mode::WUSR } else { Mode::empty() };
    let resolve = ResolveFlags::BENEATH
        | ResolveFlags::NO_SYMLINKS
        | ResolveFlags::NO_MAGICLINKS
        | ResolveFlags::NO_XDEV;
    match openat2(dir, name, how, mode, resolve) {
        // Before Linux 5.6, or under a filter that blocks `openat2`: a single component with `O_NOFOLLOW` is as safe.
        Err(Errno::NOSYS | Errno::PERM) if !name.to_bytes().contains(&b'/') => openat(dir, name, how, mode),
        opened => opened,
    }
}

struct TreeWalk {
    bounds: Bounds,
    /// What is left of them.
    left: Bounds,
    /// Files with several names that were read.
    known: HashSet<(u64, u64)>,
}

impl TreeWalk {
    fn directory(&mut self, dir: BorrowedFd<'_>, path: &str, depth: usize) -> Result<(), Stop> {
        let fails = |path: &str, e: Errno| {
            let shown = if path.is_empty() { "the state's directory" } else { path };
            Stop::Fails(format!("{shown} cannot be read: {}", io::Error::from(e)))
        };
        if depth > self.bounds.depth {
            return Err(Stop::Bound(format!(
                "no more than {} directories in one another are read",
                depth - 1
            )));
        }
        let mut entries = Dir::read_from(dir).map_err(|e| fails(path, e))?;
        while let Some(entry) = entries.read() {
            let entry = entry.map_err(|e| fails(path, e))?;
            let most = self.bounds.entries;
            let left = self.left.entries.checked_sub(1);
            self.left.entries =
                left.ok_or_else(|| Stop::Bound(format!("no more than {most} names are read")))?;
            let name = entry.file_name();
            if name == c"." || name == c".." {
                continue;
            }
            let shown = name.to_string_lossy();
            let path = if path.is_empty() { shown.into_owned() } else { format!("{path}/{shown}") };
            self.entry(dir, name, &path, depth).map_err(|stop| stop.unwrap_or_else(|e| fails(&path, e)))?;
        }
        Ok(())
    }

    /// Reads one entry. The caller adds the path to an errno.
    fn entry(
        &mut self,
        dir: BorrowedFd<'_>,
        name: &CStr,
        path: &str,
        depth: usize,
    ) -> Result<(), Result<Stop, Errno>> {
        let stat = statat(dir, name, AtFlags::SYMLINK_NOFOLLOW).map_err(Err)?;
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => {
                let inner = beneath(dir, name, OFlags::RDONLY | OFlags::DIRECTORY).map_err(Err)?;
                self.directory(inner.as_fd(), path, depth + 1).map_err(Ok)
            }
            FileType::RegularFile if stat.st_nlink > 1 && !self.known.insert((stat.st_dev, stat.st_ino)) => {
                Ok(())
            }
            FileType::RegularFile => {
                let file = beneath(dir, name, OFlags::RDONLY).map_err(Err)?;
                let stat = fstat(&file).map_err(Err)?;
                if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
                    return Err(Err(Errno::INVAL));
                }
                self.bytes(&File::from(file))
            }
            FileType::Symlink => readlinkat(dir, name, Vec::new()).map(drop).map_err(Err),
            // A pipe, a socket, a device: there are no bytes of the state in it.
            _ => Ok(()),
        }
    }

    /// Reads a file's data, skipping its holes.
    fn bytes(&mut self, file: &File) -> Result<(), Result<Stop, Errno>> {
        let most = self.bounds.bytes;
        let read = each_piece(file, &mut |_, piece| {
            let left = self.left.bytes.checked_sub(piece.len() as u64);
            self.left.bytes = left.ok_or(io::ErrorKind::QuotaExceeded)?;
            Ok(())
        });
        read.map_err(|e| match e.raw_os_error() {
            Some(number) => Err(Errno::from_raw_os_error(number)),
            // The error came from the limit above.
            None => Ok(Stop::Bound(format!("no more than {most} bytes of files are read"))),
        })
    }
}

/// Writes, syncs and removes a new file; `false` if every name for it is taken.
fn write(root: BorrowedFd<'_>) -> io::Result<bool> {
    for number in 0..NAMES {
        let name = if number == 0 { format!("{PROBE}\0") } else { format!("{PROBE}-{number}\0") };
        let name = CStr::from_bytes_with_nul(name.as_bytes()).expect("the only NUL is at the end");
        let mut file = match beneath(root, name, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL) {
            Ok(file) => File::from(file),
            Err(Errno::EXIST) => continue,
            Err(e) => return Err(e.into()),
        };
        file.write_all(b"probe")?;
        file.sync_all()?;
        unlinkat(root, name, AtFlags::empty())?;
        return Ok(true);
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::{FileExt, symlink};
    use std::path::PathBuf;

    /// A tree with every kind of entry, and a file outside it that must stay untouched.
    fn tree() -> (tempfile::TempDir, PathBuf) {
        let home = tempfile::tempdir().unwrap();
        let root = home.path().join("state");
        fs::create_dir_all(root.join("a/b/c")).unwrap();
        fs::write(home.path().join("host"), "mine").unwrap();
        fs::write(root.join("a/file"), vec![7; 100_000]).unwrap();
        fs::hard_link(root.join("a/file"), root.join("a/b/again")).unwrap();
        (home, root)
    }

    #[test]
    fn each_limit_is_reported_and_prevents_a_pass() {
        let (_home, root) = tree();
        let wide = Bounds { entries: 1000, bytes: 150_000, depth: 3 };
        assert_eq!(opens(&root, &wide), Verdict::Holds);
        for (narrow, message) in [
            (Bounds { entries: 6, ..wide }, "6 names"),
            (Bounds { bytes: 99_999, ..wide }, "99999 bytes"),
            (Bounds { depth: 2, ..wide }, "2 directories"),
        ] {
            let Verdict::Unfinished(reason) = opens(&root, &narrow) else { panic!("{message}") };
            assert!(reason.contains(message), "{reason}");
        }
    }

    #[test]
    fn the_probe_leaves_existing_names_and_symlinks_untouched() {
        let (home, root) = tree();
        let outside = home.path().join("host");
        symlink(&outside, root.join(PROBE)).unwrap();
        symlink(&outside, root.join(format!("{PROBE}-1"))).unwrap();
        symlink("/", root.join("a/everything")).unwrap();
        fs::create_dir(root.join(format!("{PROBE}-2"))).unwrap();
        assert_eq!(opens(&root, &Bounds::of(1 << 20)), Verdict::Holds);
        assert_eq!(fs::read_to_string(&outside).unwrap(), "mine");
        assert!(root.join(PROBE).is_symlink() && !root.join(format!("{PROBE}-3")).exists());
    }

    #[test]
    fn pipes_and_holes_do_not_block_the_probe() {
        let (_home, root) = tree();
        nix::unistd::mkfifo(&root.join("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let sparse = File::create(root.join("sparse")).unwrap();
        sparse.set_len(4 << 40).unwrap();
        sparse.write_all_at(b"end", (3 << 40) + 5).unwrap();
        assert_eq!(opens(&root, &Bounds::of(1 << 20)), Verdict::Holds);
    }
}
