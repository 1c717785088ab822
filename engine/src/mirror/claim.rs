//! Locks a mirror member, reads its badge, and lists the files that belong to the store.
//!
//! The badge is trusted only if it was read while the lock was held.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use seawall_format::mirror::{Badge, Journal, NAME};
use seawall_format::segment::{is_spare, parse_name};
use seawall_format::snapshot::FileName;

use crate::engine::directory::MONITOR_SOCKET;
use crate::log::repair;
use crate::metadata::audit_log;
use crate::metadata::highwater;
use crate::metadata::identity;
use crate::metadata::peer_files;
use crate::metadata::quarantine;
use crate::mirror::vfs::{journal, role_file};
use crate::recovery::facts::{BACKUP, LOST_AND_FOUND};
use crate::snapshot;
use crate::types::mirror::SideFault;
use crate::vfs::{Access, DynFile, DynVfs, File, PAGE};

/// A member's badge and its locked `MIRROR` file, or the reason that it has none.
pub(super) type Claimed = Result<(Badge, DynFile), SideFault>;

fn fault(error: io::Error) -> SideFault {
    if error.kind() == ErrorKind::NotFound { SideFault::Missing } else { (&error).into() }
}

fn lock(file: &DynFile) -> Result<(), SideFault> {
    let is_ours = file.try_lock().map_err(fault)? && file.is_named(NAME).map_err(fault)?;
    if is_ours { Ok(()) } else { Err(SideFault::Locked) }
}

/// Keeps out a second writer even if the `MIRROR` file is replaced.
fn lock_directory(vfs: &DynVfs) -> Result<Option<Arc<DynFile>>, SideFault> {
    match vfs.lock_root() {
        Err(e) if e.kind() == ErrorKind::WouldBlock => Err(SideFault::Locked),
        locked => Ok(locked.map_err(fault)?.map(Arc::new)),
    }
}

/// Locks a member and reads its badge.
pub(super) fn claim(vfs: &DynVfs) -> Claimed {
    let directory = lock_directory(vfs)?;
    let names = vfs.list("").map_err(fault)?;
    if names.iter().any(|name| name == NAME) {
        let file = vfs.open(NAME, Access::ReadWrite).map_err(fault)?;
        lock(&file)?;
        // The last writer may have died before syncing it. If this fails, later calls will fail too.
        drop(file.sync_data());
        // A failed sync can leave a badge in the page cache that the disk does not have.
        file.forget(0, file.len().map_err(fault)?.next_multiple_of(PAGE));
        if let Some(badge) = role_file::read(&file).map_err(fault)? {
            return Ok((badge, file.holding(directory)));
        }
    }
    let is_empty = names.iter().all(|name| [NAME, LOST_AND_FOUND, MONITOR_SOCKET].contains(&name.as_str()));
    Err(if is_empty { SideFault::Missing } else { SideFault::Foreign })
}

/// Whether a directory holds any part of a store or a checkpoint.
pub(super) fn has_store_files(vfs: &DynVfs) -> Result<bool, SideFault> {
    let (tree, names) = (tree(vfs).map_err(fault)?, vfs.list("").map_err(fault)?);
    let is_marked = names.iter().any(|name| name == BACKUP);
    Ok(is_marked || !tree.files.is_empty() || !tree.kept.is_empty())
}

/// Writes the first badge into an existing directory. Durable on return.
pub(super) fn bind(vfs: &DynVfs, badge: Badge) -> Claimed {
    let directory = lock_directory(vfs)?;
    let file = match vfs.create(NAME) {
        Err(e) if e.kind() == ErrorKind::AlreadyExists => vfs.open(NAME, Access::ReadWrite),
        made => made,
    };
    let file = file.map_err(fault)?;
    lock(&file)?;
    // Sync the names first, including the directory's own: a valid badge implies that they are durable.
    let named = vfs.create_root().and_then(|()| vfs.sync_dir(""));
    named.and_then(|()| role_file::write(&file, &badge)).map_err(fault)?;
    Ok((badge, file.holding(directory)))
}

/// A member's store files, without its badge.
#[derive(Default)]
pub(super) struct Tree {
    pub dirs: Vec<String>,
    pub files: BTreeSet<String>,
    /// The rollback journal of a resync, and the files that it keeps.
    pub kept: BTreeSet<String>,
}

impl Tree {
    pub(super) fn rollback(&self, journal: &Journal) -> journal::Rollback {
        let present = self.files.iter().filter(|path| !is_set_aside(path)).cloned().collect();
        journal::Rollback::new(journal, &present, &self.kept)
    }
}

pub(super) fn tree(vfs: &DynVfs) -> io::Result<Tree> {
    let small = [
        identity::NAME,
        identity::NEW_NAME,
        highwater::NAME,
        audit_log::NAME,
        peer_files::STORES,
        peer_files::GROUPS,
        repair::NEW_NAME,
        seawall_format::merged::NEW_NAME,
    ];
    let mut tree = Tree::default();
    for name in vfs.list("")? {
        if name == snapshot::DIR || name == quarantine::DIR {
            let is_ours = |file: &&String| {
                file.ends_with(".bytes") || FileName::parse(file.trim_end_matches(".part")).is_some()
            };
            let (listed, path) = (vfs.list(&name)?, |file| format!("{name}/{file}"));
            tree.files.extend(listed.iter().filter(is_ours).map(path));
            tree.kept.extend(listed.iter().filter(|file| journal::is_kept(file)).map(path));
            tree.dirs.push(name);
        } else if small.contains(&name.as_str()) || is_spare(&name) || parse_name(&name).is_some() {
            tree.files.insert(name);
        } else if journal::is_kept(&name) {
            tree.kept.insert(name);
        }
    }
    Ok(tree)
}

/// Whether a file is in the quarantine, which may differ between members and is never removed.
pub(super) fn is_set_aside(path: &str) -> bool {
    path.starts_with(quarantine::DIR)
}
