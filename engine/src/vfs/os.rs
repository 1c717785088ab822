//! The real file system. This module has the engine's only uses of `std::fs` and `unsafe`.
//!
//! [`OsVfs`] has two backends: one on Linux's system calls, and [`PortableVfs`] for every other system. Building with
//! `--cfg seawall_portable` selects the portable one on Linux too, which is how it is tested. This file has the rules that
//! both follow.

use std::fs::DirBuilder;
use std::io;
use std::path::Path;

use super::{Access, Unusual};

mod kind;
#[cfg(all(target_os = "linux", not(seawall_portable)))]
mod linux;
mod native;
mod portable;

pub use kind::{FileSystemKind, file_system_kind};
#[cfg(all(target_os = "linux", not(seawall_portable)))]
use linux::{DirFile, OsDir};
pub use native::{OsFile, OsVfs};
#[cfg(any(not(target_os = "linux"), seawall_portable))]
use portable::{PortableFile as DirFile, PortableVfs as OsDir};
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
    io::Read::read_exact(&mut std::fs::File::open("/dev/urandom")?, &mut bytes)?;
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
