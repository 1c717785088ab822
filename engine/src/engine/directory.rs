//! Claims the directory for a new store or a checkpoint, and empties it after a failure.
//!
//! Its writer holds the lock on `IDENTITY.new`. A failure leaves that file and no data, so that an open reports the directory
//! as unfinished and another attempt can use it.

use std::io::ErrorKind;

use seawall_format::control::Group;
use seawall_format::segment::{is_spare, parse_name};
use seawall_format::types::{Index, SegmentId, Term};

use crate::metadata::identity::{self, IdentityFile, NAME, NEW_NAME};
use crate::metadata::{audit_log, highwater, peer_files};
use crate::recovery::facts::LOST_AND_FOUND;
use crate::recovery::{self, Conditions, survives_replacement};
use crate::snapshot::DIR as SNAPSHOTS;
use crate::types::error::{Error, Result};
use crate::types::options::Options;
use crate::vfs::{Access, DynFile, DynVfs, File};

/// seawall-monitor leaves this in the directory of a node that is killed.
pub(crate) const MONITOR_SOCKET: &str = "monitor.sock";

/// Checks that a directory is empty, or holds only what [`clear`] leaves. Returns whether it has the new identity file.
pub(crate) fn check_unused(vfs: &DynVfs) -> Result<bool> {
    let mut names = vfs.list("").map_err(Error::io("list", "the directory"))?;
    names.retain(|name| name != LOST_AND_FOUND);
    let Some(first) = names.first() else { return Ok(false) };
    if names.iter().any(|name| name == NAME) || !names.iter().any(|name| name == NEW_NAME) {
        return Err(Error::NotEmpty { found: first.clone() });
    }
    let is_left = |name: &String| {
        name == NEW_NAME || (name == SNAPSHOTS && vfs.list(name).is_ok_and(|it| it.is_empty()))
    };
    if names.iter().all(is_left) { Ok(true) } else { Err(identity::unfinished(vfs)) }
}

/// Returns the new identity file, empty and locked.
pub(crate) fn claim(vfs: &DynVfs, doing: &'static str) -> Result<DynFile> {
    vfs.create_root().map_err(Error::io("create", "the directory"))?;
    let file =
        match if check_unused(vfs)? { vfs.open(NEW_NAME, Access::ReadWrite) } else { vfs.create(NEW_NAME) } {
            Err(e) if matches!(e.kind(), ErrorKind::AlreadyExists | ErrorKind::NotFound) => {
                return Err(Error::Locked);
            }
            file => file.map_err(Error::space(doing, NEW_NAME))?,
        };
    identity::lock_new(&file)?;
    // Another process may have had the lock in between.
    check_unused(vfs)?;
    if !file.is_empty().map_err(Error::io("stat", NEW_NAME))? {
        file.set_len(0).map_err(Error::io("truncate", NEW_NAME))?;
    }
    Ok(file)
}

/// Creates the snapshot directory, unless a failed attempt has.
pub(crate) fn add_snapshot_dir(vfs: &DynVfs, doing: &'static str) -> Result<()> {
    match vfs.create_dir(SNAPSHOTS) {
        Err(e) if e.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created.map_err(Error::space(doing, SNAPSHOTS)),
    }
}

/// Frees the space of an unfinished directory, but keeps the file that marks it as unfinished.
pub(crate) fn clear(vfs: &DynVfs) {
    let Ok(names) = vfs.list("") else { return };
    let inner = vfs.list(SNAPSHOTS).unwrap_or_default().into_iter().map(|name| format!("{SNAPSHOTS}/{name}"));
    for path in
        inner.chain(names).filter(|path| ![NEW_NAME, SNAPSHOTS, LOST_AND_FOUND].contains(&path.as_str()))
    {
        drop(vfs.remove(&path));
    }
}

/// Removes what an interrupted creation has left. An unfinished restore or founding has opened its store, and is kept.
pub(crate) fn clear_if_never_opened(vfs: &DynVfs) {
    let Ok(file) = vfs.open(NEW_NAME, Access::ReadWrite) else { return };
    let has_only_those = |all: Vec<String>| all.iter().all(|name| is_from_creation(vfs, name));
    if identity::lock_new(&file).is_ok() && vfs.list("").is_ok_and(has_only_those) {
        clear(vfs);
    }
}

/// Removes a store that has only ever waited for a cluster, and returns whether it did.
pub(crate) fn clear_if_blank(vfs: &DynVfs) -> bool {
    let Ok((_lock, found)) = identity::lock(vfs) else { return false };
    let is_own = |name: &String| {
        [NAME, peer_files::STORES, peer_files::GROUPS, MONITOR_SOCKET].contains(&name.as_str())
            || parse_name(name).is_some()
            || is_from_creation(vfs, name)
    };
    let may_go =
        vfs.list("").is_ok_and(|all| all.iter().all(is_own)) && is_blank(vfs, &found).unwrap_or(false);
    let is_unnamed = may_go && vfs.rename(NAME, NEW_NAME).and_then(|()| vfs.sync_dir("")).is_ok();
    if is_unnamed {
        tracing::info!("replacing an empty store of another cluster");
        clear(vfs);
    }
    is_unnamed
}

/// Whether it is an intact replacement in which no group has a term, an entry, a snapshot or a record of the application.
fn is_blank(vfs: &DynVfs, found: &IdentityFile) -> Result<bool> {
    let look = recovery::read(vfs, found, Conditions::of(&Options::default()))?;
    let verdict = recovery::examine(&look, found)?.verdict;
    let is_empty = |group: &Group| {
        group.last.index == Index(0)
            && group.snapshot.is_none()
            && group.vote.as_ref().is_none_or(|(_, vote)| vote.key.term == Term(0))
            && group.records.with_prefix(b"").all(|(key, _)| survives_replacement(key))
    };
    // A group that has lost its vote before any commit keeps its entries outside its log until it has caught up.
    let has_nothing = verdict.after.values().all(is_empty) && verdict.retained.is_empty();
    Ok(found.is_replacement && !verdict.report.is_alarm() && has_nothing)
}

fn is_from_creation(vfs: &DynVfs, name: &str) -> bool {
    [NEW_NAME, highwater::NAME, audit_log::NAME, LOST_AND_FOUND].contains(&name)
        || is_spare(name)
        || parse_name(name) == Some(SegmentId(1))
        || (name == SNAPSHOTS && vfs.list(name).is_ok_and(|files| files.is_empty()))
}
