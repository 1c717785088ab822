//! Combines several directories into one tree, so that one recording covers them all.
//!
//! Each directory, or part, keeps its path relative to their common ancestor. The tree is mounted over the first part,
//! and each part is then bind-mounted at its own path, so files cannot be renamed or linked between parts. A single
//! directory has no parts.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use rustix::fs::{CWD, Mode, OFlags, openat};
use serde::{Deserialize, Serialize};

use crate::console::Usage;
use crate::sandbox::temp_dirs::named;
use crashcheck_console::names;

/// The maximum number of parts.
pub(crate) const MOST: usize = 64;

/// One of several recorded directories. Both paths are encoded names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// Its path in the tree.
    pub(crate) name: String,
    dir: String,
}

impl Part {
    /// Its real path.
    pub(crate) fn dir(&self) -> PathBuf {
        names::name(&self.dir).into()
    }
}

/// The parts for these canonical paths.
pub(crate) fn of(dirs: &[PathBuf]) -> anyhow::Result<Vec<Part>> {
    let [first, _, ..] = dirs else { return Ok(Vec::new()) };
    let within = |above: &Path| dirs.iter().filter(|dir| dir.starts_with(above)).count();
    ensure!(
        dirs.len() <= MOST && dirs.iter().all(|dir| within(dir) == 1),
        Usage(format!("name at most {MOST} directories, each once, and none within another"))
    );
    let top = first.ancestors().find(|above| within(above) == dirs.len()).expect("/ contains every path");
    let text = |path: &Path| names::text(path.as_os_str());
    dirs.iter().map(|dir| Ok(Part { name: text(dir.strip_prefix(top)?), dir: text(dir) })).collect()
}

/// The common ancestor of the parts, unless that is the root.
pub(crate) fn top(parts: &[Part]) -> Option<PathBuf> {
    let part = parts.first()?;
    part.dir()
        .ancestors()
        .nth(part.name.split('/').count())
        .filter(|top| top.parent().is_some())
        .map(Path::to_owned)
}

/// The common ancestor, and the parent of each part.
pub(crate) fn above(parts: &[Part]) -> Vec<PathBuf> {
    parts.iter().filter_map(|part| part.dir().parent().map(Path::to_owned)).chain(top(parts)).collect()
}

/// Mounts each part of a tree at its own path, in the namespace of this process.
pub(crate) fn show(parts: &[Part], tree: &Path) -> anyhow::Result<()> {
    // Mount the first part last, because it hides the tree.
    for part in parts.iter().rev() {
        // A persistent checker may have replaced a directory with a symbolic link.
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let down = |dir: OwnedFd, name| openat(dir, names::name(name), flags, Mode::empty());
        let from = part.name.split('/').try_fold(openat(CWD, tree, flags, Mode::empty())?, down)?.into();
        mount(Some(&named(&from)), &part.dir(), None::<&str>, MsFlags::MS_BIND, None::<&str>)
            .with_context(|| format!("mounting over {}", part.dir))?;
    }
    Ok(())
}

/// Unmounts the parts.
pub(crate) fn hide(parts: &[Part]) {
    parts.iter().for_each(|part| _ = umount2(&part.dir(), MntFlags::MNT_DETACH));
}
