//! The real file system. This module has the engine's only uses of `std::fs` and `unsafe`.
//!
//! [`OsVfs`] has two backends: one on Linux's system calls, and `PortableVfs` for every other system. Building with
//! `--cfg seawall_portable` selects the portable one on Linux too, which is how it is tested. This file has the rules that
//! both follow.

use std::fs::DirBuilder;
use std::io;
use std::path::Path;

use super::{Access, File, Unusual, descriptors};

mod kind;
#[cfg(all(target_os = "linux", not(seawall_portable)))]
mod linux;
mod native;
mod portable;

#[doc(hidden)]
pub use kind::{FileSystemKind, file_system_kind};
#[cfg(all(target_os = "linux", not(seawall_portable)))]
use linux::{DirFile, OsDir};
pub use native::{OsFile, OsVfs};
#[cfg(any(not(target_os = "linux"), seawall_portable))]
use portable::{PortableFile as DirFile, PortableVfs as OsDir};
#[doc(hidden)]
pub use portable::{PortableFile, PortableVfs};

#[cfg(not(any(unix, windows)))]
compile_error!("seawall needs a file system: build it for Unix or Windows");

/// The marker file of a store whose sealed files may be hard-linked into checkpoints.
pub(crate) const SHARED: &str = "SHARED";

/// Asserts that a path is inside the store. The engine builds all paths, so a bad one is a bug.
pub(super) fn plain(path: &str) -> &str {
    assert!(is_plain(path), "not a path inside the store: {path:?}");
    path
}

/// Whether a path stays inside the store: `""`, or parts between single slashes.
pub(crate) fn is_plain(path: &str) -> bool {
    // On Windows a backslash is a separator, and a colon selects a drive or a stream.
    const FORBIDDEN: &[char] = if cfg!(windows) { &['\0', '\\', ':'] } else { &['\0'] };
    path.is_empty()
        || path.split('/').all(|part| !matches!(part, "" | "." | "..") && !part.contains(FORBIDDEN))
}

/// Decides whether a file with several hard links may be opened. It is never opened for writing, so no write can reach a
/// file outside the store. `is_marked` returns whether the store has the file [`SHARED`].
pub(crate) fn check_links(name: &str, access: Access, is_marked: impl FnOnce() -> bool) -> io::Result<()> {
    let is_linked_by_checkpoints = [".seg", ".chunk", ".manifest"].iter().any(|end| name.ends_with(end));
    match access {
        Access::Again => Ok(()),
        Access::Read if is_linked_by_checkpoints && is_marked() => Ok(()),
        Access::Read | Access::ReadWrite => Err(Unusual("a file with a second name (hard link)").into()),
    }
}

/// Locks an open directory. Some network file systems cannot, and there the lock on the identity file has to do.
fn lock_directory<F: File>(directory: F) -> io::Result<Option<F>> {
    match directory.try_lock() {
        Ok(true) => Ok(Some(directory)),
        Ok(false) => Err(io::ErrorKind::WouldBlock.into()),
        Err(_) => Ok(None),
    }
}

/// Makes a call that opens a file or directory. Every such call of both backends goes through here.
fn opening<T>(open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    occupy_standard_streams()?;
    descriptors::with_room(open)
}

/// Opens `/dev/null` in place of each standard stream that is closed, as SQLite does. Otherwise the next file would get its
/// descriptor, and a line that the application logs would overwrite the start of a segment. Moving the file to a higher
/// descriptor afterwards would race with such a write.
#[cfg(unix)]
fn occupy_standard_streams() -> io::Result<()> {
    use std::os::fd::{AsFd, AsRawFd};

    let (input, output, error) = (io::stdin(), io::stdout(), io::stderr());
    for stream in [input.as_fd(), output.as_fd(), error.as_fd()] {
        if is_closed(stream) {
            let null = std::fs::File::open("/dev/null").map_err(|e| {
                io::Error::other(format!(
                    "a standard stream is closed, and /dev/null cannot take its place: {e}"
                ))
            })?;
            // Another thread may have been faster.
            if null.as_raw_fd() <= error.as_raw_fd() {
                std::mem::forget(null);
            }
        }
    }
    Ok(())
}

#[cfg(target_os = "linux")]
fn is_closed(stream: std::os::fd::BorrowedFd<'_>) -> bool {
    rustix::io::fcntl_getfd(stream) == Err(rustix::io::Errno::BADF)
}

#[cfg(all(unix, not(target_os = "linux")))]
fn is_closed(stream: std::os::fd::BorrowedFd<'_>) -> bool {
    const EBADF: i32 = 9;
    stream.try_clone_to_owned().is_err_and(|e| e.raw_os_error() == Some(EBADF))
}

/// A new handle never becomes a standard stream.
#[cfg(windows)]
fn occupy_standard_streams() -> io::Result<()> {
    Ok(())
}

/// Creates a store's directory and any missing parents, and calls `sync` for each directory that may have a new entry.
fn create_durably(path: &Path, mut sync: impl FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
    // `/` has no parent, so sync it instead.
    let mut sync_parent = |dir: &Path| sync(dir.parent().unwrap_or(dir));
    let missing: Vec<&Path> = path.ancestors().take_while(|dir| !dir.is_dir()).collect();
    for dir in missing.into_iter().rev() {
        let builder = if dir == path { private_directory() } else { DirBuilder::new() };
        match builder.create(dir) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists && dir.is_dir() => {}
            other => other?,
        }
        if dir != path {
            sync_parent(dir)?;
        }
    }
    // Sync the parent even if the directory existed: an earlier run may have died between mkdir and its sync.
    sync_parent(path)
}

#[cfg(unix)]
fn private_directory() -> DirBuilder {
    let mut builder = DirBuilder::new();
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder
}

/// A directory inherits its parent's access control list.
#[cfg(windows)]
fn private_directory() -> DirBuilder {
    DirBuilder::new()
}

#[cfg(unix)]
fn random_bytes() -> io::Result<[u8; 16]> {
    let mut bytes = [0; 16];
    io::Read::read_exact(&mut opening(|| std::fs::File::open("/dev/urandom"))?, &mut bytes)?;
    Ok(bytes)
}

#[cfg(windows)]
fn random_bytes() -> io::Result<[u8; 16]> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)?;
    Ok(bytes)
}

fn a_directory() -> io::Error {
    Unusual("a directory").of_kind(io::ErrorKind::IsADirectory)
}

fn not_a_directory() -> io::Error {
    Unusual("not a directory").of_kind(io::ErrorKind::NotADirectory)
}

fn forked_child() -> io::Error {
    io::Error::new(
        io::ErrorKind::PermissionDenied,
        "a forked child cannot write: the store belongs to its parent",
    )
}
