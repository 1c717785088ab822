//! Several directories as one tree, so that one recording has them all.
//!
//! I own the way between the two. (D1) In the tree each has its path below the directory that holds them all; nothing else
//! of that directory is there. (D2) The tree is mounted over the first of them, and each part is then mounted at its own
//! path. So no name is moved or linked from one to another. One directory alone is the tree, and has no parts.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use nix::mount::{MsFlags, mount};
use rustix::fs::{CWD, Mode, OFlags, openat};
use serde::{Deserialize, Serialize};

use crate::console::Usage;
use crate::program::recording::Recording;
use crate::program::temp_dirs::named;
use crate::program::{record, sandbox};
use crashcheck_console::names;
use crashcheck_core::trace::Ino;

/// How many there may be.
pub(crate) const MOST: usize = 64;

/// One of several directories. Both paths are texts of names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// Its path in the tree.
    pub(crate) name: String,
    dir: String,
}

impl Part {
    /// Where programs find it.
    pub(crate) fn dir(&self) -> PathBuf {
        names::name(&self.dir).into()
    }
}

/// The parts of directories, which go by their real paths.
pub(crate) fn of(dirs: &[PathBuf]) -> anyhow::Result<Vec<Part>> {
    let [first, _, ..] = dirs else { return Ok(Vec::new()) };
    let within = |above: &Path| dirs.iter().filter(|dir| dir.starts_with(above)).count();
    ensure!(
        dirs.len() <= MOST && dirs.iter().all(|dir| within(dir) == 1),
        Usage(format!("name at most {MOST} directories, each once, and none within another"))
    );
    let top = first.ancestors().find(|above| within(above) == dirs.len()).expect("the root holds all");
    let text = |path: &Path| names::text(path.as_os_str());
    dirs.iter().map(|dir| Ok(Part { name: text(dir.strip_prefix(top)?), dir: text(dir) })).collect()
}

/// What they hold, as the beginning of a recording.
pub(super) fn read(parts: &[Part], mut limit: u64) -> anyhow::Result<Recording> {
    let mut all = Recording::default();
    for part in parts {
        let start = record::read_start(&part.dir(), limit)?;
        limit -= start.bytes;
        let (Recording { trace, modes, .. }, first) = (start.recording, u32::try_from(all.modes.len())?);
        let (moved, number) = (|path| format!("{}/{path}", part.name), |ino: Ino| Ino(first + ino.0));
        let tree = &mut all.trace.initial;
        tree.dirs.extend(part.name.match_indices('/').map(|(at, _)| part.name[..at].to_owned()));
        tree.dirs.extend(trace.initial.dirs.into_iter().map(moved).chain([part.name.clone()]));
        tree.files.extend(trace.initial.files.into_iter().map(|(path, file)| (moved(path), file)));
        tree.links.extend(trace.initial.links.into_iter().map(|(path, link)| (moved(path), link)));
        all.trace.inos.extend(trace.inos.into_iter().map(|(path, ino)| (moved(path), number(ino))));
        all.modes.extend(modes.into_iter().map(|(ino, mode)| (number(ino), mode)));
    }
    Ok(all)
}

/// Mounts each part of a tree at its own path, in the namespace of this process.
pub(super) fn show(parts: &[Part], tree: &Path) -> anyhow::Result<()> {
    // The first one hides the tree.
    for part in parts.iter().rev() {
        // A checker that goes on from state to state may have put a link in the way.
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let down = |dir: OwnedFd, name| openat(dir, names::name(name), flags, Mode::empty());
        let from = part.name.split('/').try_fold(openat(CWD, tree, flags, Mode::empty())?, down)?.into();
        mount(Some(&named(&from)), &part.dir(), None::<&str>, MsFlags::MS_BIND, None::<&str>)
            .with_context(|| format!("mounting over {}", part.dir))?;
    }
    Ok(())
}

/// Takes them away again.
pub(super) fn hide(parts: &[Part]) {
    parts.iter().for_each(|part| sandbox::unmount(&part.dir()));
}
