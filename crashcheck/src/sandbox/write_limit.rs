//! Keeps the reruns of the recorded command from changing anything outside its directory. The user has asked for only one run, and
//! a further one could consume real input.
//!
//! In a sandbox, every mount that crashcheck has not made becomes read-only. Without one, Landlock limits the writes, which needs
//! no privileges.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use anyhow::Context;
use landlock::{
    ABI, AccessFs, CompatLevel, Compatible, PathBeneath, PathFd, Ruleset, RulesetAttr, RulesetCreated,
    RulesetCreatedAttr,
};
use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use serde::{Deserialize, Serialize};

use crate::sandbox::mount_table;
use crashcheck_console::names;

/// The first version of Landlock that covers truncation.
const VERSION: ABI = ABI::V3;

static CURRENT: Mutex<Option<WriteLimit>> = Mutex::new(None);

/// What a worker or a supervisor needs to limit its command's writes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct WriteLimit {
    /// The files that the command has written outside the directory, as encoded names.
    pub(crate) outside: Vec<String>,
}

/// A state has failed, and the limit has refused a change in this directory there.
#[derive(Debug, thiserror::Error)]
#[error("after a crash, it changes {0}")]
pub(crate) struct WriteRefused(pub(crate) String);

/// Sets the limit of all checkers that this process starts from now on, also of those whose recovery it records.
pub(crate) fn set(limit: Option<WriteLimit>) {
    *CURRENT.lock().unwrap_or_else(PoisonError::into_inner) = limit;
}

pub(crate) fn current() -> Option<WriteLimit> {
    CURRENT.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

impl WriteLimit {
    /// Makes the mounts of this namespace read-only, except in `dir`. Returns the directories that need a private overlay, so that
    /// the command can still write its other files.
    pub(crate) fn apply_to_mounts(&self, dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
        // Of the mounts on one path, only the last is visible.
        let visible: BTreeMap<_, _> =
            mount_table::read()?.into_iter().map(|it| (it.point, it.flags)).collect();
        let is_exempt = |point: &Path| point.starts_with(dir) || point.starts_with("/proc");
        for (point, flags) in visible.iter().filter(|(point, _)| !is_exempt(point)) {
            let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY | *flags;
            let none = None::<&str>;
            match mount(none, point, none, flags, none) {
                // The command cannot reach such a mount either.
                Ok(()) | Err(Errno::ENOENT | Errno::ENOTDIR | Errno::EINVAL | Errno::EACCES) => {}
                Err(Errno::ESTALE | Errno::ENOTCONN) => {}
                Err(e) => return Err(e).with_context(|| format!("making {} read-only", point.display())),
            }
        }
        let files = self.outside.iter().map(|file| PathBuf::from(names::name(file)));
        Ok(files.filter_map(|file| file.parent().map(Path::to_owned)).collect())
    }
}

fn rules() -> anyhow::Result<RulesetCreated> {
    let strict = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    Ok(strict.handle_access(AccessFs::from_write(VERSION))?.create()?)
}

pub(crate) fn has_landlock() -> bool {
    rules().is_ok()
}

/// Applies to this thread and to all that it starts, for good.
pub(crate) fn apply_landlock(dir: &Path) -> anyhow::Result<()> {
    rules()?
        .add_rule(PathBeneath::new(PathFd::new(dir)?, AccessFs::from_write(VERSION)))?
        .add_rule(PathBeneath::new(PathFd::new("/dev/null")?, AccessFs::WriteFile | AccessFs::Truncate))?
        .restrict_self()?;
    Ok(())
}
