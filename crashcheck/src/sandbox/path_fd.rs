//! `O_PATH` descriptors, which keep a directory reachable after a mount has covered it.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, OFlags, StatxFlags, statx};

/// Opens an `O_PATH` descriptor, which keeps referring to the same file whatever is mounted over it later.
///
/// # Errors
/// If it is not there.
pub fn at(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags(OFlags::PATH.bits().cast_signed()).open(path)
}

/// The path of a descriptor in `/proc/self/fd`.
#[must_use]
pub fn named(file: &File) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// Identifies the mount of a directory, which need not exist. Before Linux 5.8, the device stands for the mount.
pub(crate) fn mount_of(dir: &Path) -> Option<[u64; 3]> {
    let stat = dir.ancestors().find_map(|dir| statx(CWD, dir, AtFlags::empty(), StatxFlags::MNT_ID).ok())?;
    Some([stat.stx_mnt_id, stat.stx_dev_major.into(), stat.stx_dev_minor.into()])
}
