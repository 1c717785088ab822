//! Finds the directories in which the write limit keeps a rerun from changing something.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use nix::libc;
use rustix::fs::{StatVfsMountFlags, statvfs};

use super::notify::{Call, listen};
use super::observer::{RENAMEAT, path};
use crate::sandbox::machine;
use crashcheck_console::names;

const CALLS: &[i64] = &[
    libc::SYS_openat,
    libc::SYS_mkdirat,
    libc::SYS_unlinkat,
    RENAMEAT,
    libc::SYS_renameat2,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_open,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_mkdir,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_rmdir,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_unlink,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_rename,
];

/// The paths that one of [`CALLS`] changes.
fn changed_paths(call: Call) -> Vec<PathBuf> {
    let writes = |flags: usize| call.arguments[flags] as i32 & (libc::O_ACCMODE | libc::O_CREAT) != 0;
    let paths = match call.number {
        None => Vec::new(),
        Some(libc::SYS_openat) if !writes(2) => Vec::new(),
        Some(libc::SYS_openat | libc::SYS_mkdirat | libc::SYS_unlinkat) => vec![path(call, Some(0), 1)],
        Some(RENAMEAT | libc::SYS_renameat2) => vec![path(call, Some(0), 1), path(call, Some(2), 3)],
        #[cfg(target_arch = "x86_64")]
        Some(libc::SYS_open) if !writes(1) => Vec::new(),
        #[cfg(target_arch = "x86_64")]
        Some(libc::SYS_rename) => vec![path(call, None, 0), path(call, None, 1)],
        Some(_) => vec![path(call, None, 0)],
    };
    paths.into_iter().flatten().collect()
}

/// The directory of a path, if the limit refuses changes there. Devices and pipes do not count.
fn refusing_directory(path: &Path, states: &Path) -> Option<PathBuf> {
    let dir = match fs::metadata(path) {
        Ok(meta) if meta.is_file() => fs::canonicalize(path).ok()?.parent()?.to_owned(),
        Ok(meta) if meta.is_dir() => fs::canonicalize(path).ok()?,
        Ok(_) => return None,
        Err(_) => fs::canonicalize(path.parent()?).ok()?,
    };
    let is_refused = if machine::is_plain() {
        !dir.starts_with(states)
    } else {
        statvfs(&dir).ok()?.f_flag.contains(StatVfsMountFlags::RDONLY)
    };
    is_refused.then_some(dir)
}

/// Runs `check` on a state in the directory `states`, and returns those directories as encoded names.
pub(in crate::explore) fn refused_writes(
    states: &Path,
    check: impl FnOnce() + Send,
) -> anyhow::Result<BTreeSet<String>> {
    let mut dirs = BTreeSet::new();
    listen(CALLS, check, |call| {
        let refused = changed_paths(call).into_iter().filter_map(|path| refusing_directory(&path, states));
        dirs.extend(refused.map(|dir| names::text(dir.as_os_str())));
    })?;
    Ok(dirs)
}
