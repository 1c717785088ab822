//! Finds a rename or link of the checker that fails only because the sandbox has mounts where the machine has none.

use std::fs;
use std::path::PathBuf;

use nix::libc;
use serde::{Deserialize, Serialize};

use super::notify::{Call, listen};
use super::observer::{RENAMEAT, path};
use crate::sandbox::path_fd::mount_of;
use crashcheck_console::names;

/// The calls whose two paths each follow a directory's descriptor, and those that have only the paths.
const RELATIVE: &[i64] = &[RENAMEAT, libc::SYS_renameat2, libc::SYS_linkat];
const PLAIN: &[i64] = &[
    #[cfg(target_arch = "x86_64")]
    libc::SYS_rename,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_link,
];

/// Two directories that are on different mounts in a worker.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RefusedMove {
    #[serde(with = "names::as_text")]
    pub(crate) from: PathBuf,
    #[serde(with = "names::as_text")]
    pub(crate) to: PathBuf,
}

impl RefusedMove {
    fn of(call: Call) -> Option<Self> {
        let paths = match call.number? {
            number if RELATIVE.contains(&number) => [path(call, Some(0), 1), path(call, Some(2), 3)],
            _ => [path(call, None, 0), path(call, None, 1)],
        };
        let [from, to] = paths.map(|path| fs::canonicalize(path.ok()?.parent()?).ok());
        Some(Self { from: from?, to: to? }).filter(|moved| !moved.works_here())
    }

    /// Whether both are on one mount for this process.
    pub(crate) fn works_here(&self) -> bool {
        mount_of(&self.from) == mount_of(&self.to)
    }
}

/// Runs `check`, and returns the last move between two mounts that it has tried.
pub(in crate::explore) fn refused_move(check: impl FnOnce() + Send) -> anyhow::Result<Option<RefusedMove>> {
    let mut last = None;
    listen(&[RELATIVE, PLAIN].concat(), check, |call| last = RefusedMove::of(call).or(last.take()))?;
    Ok(last)
}
