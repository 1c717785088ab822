//! The rollback journal of a member that is being resynchronised.
//!
//! A resync overwrites a member in place, so the member is not a valid store until the resync ends. To survive the loss of
//! the other disk meanwhile, the member first records its files in a journal. Before a recorded file is changed, renamed or
//! removed, its contents are kept under the same name with the suffix `.pre-resync`. Files that are equal on both members, which is most
//! of them after a crash, are never copied.
//!
//! Invariant: while the journal is valid, each recorded file is intact either under its kept name or, if that does not
//! exist, under its own. The journal is valid only while the badge says `Copy` with a generation that the journal lists, so
//! the badge that ends the resync also commits it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};

use seawall_format::mirror::{Badge, JOURNAL, Journal, Role, SUFFIX};

use super::unless;
use crate::vfs::write::write_all_at;
use crate::vfs::{Access, DynFile, DynVfs, File, read_exact_at};

/// Enough for two million files.
const MAX_JOURNAL_BYTES: u64 = 256 << 20;

/// Whether a file is the journal, a kept file, or one of those that is still being written.
pub(crate) fn is_kept(path: &str) -> bool {
    path.ends_with(SUFFIX)
}

pub(super) fn kept_name(path: &str) -> String {
    format!("{path}{SUFFIX}")
}

pub(crate) fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}

/// The path of a name in a directory.
pub(crate) fn join(dir: &str, name: &str) -> String {
    if dir.is_empty() { name.to_owned() } else { format!("{dir}/{name}") }
}

/// Creates or replaces a file atomically. Durable on return.
pub(super) fn publish(
    vfs: &DynVfs,
    path: &str,
    fill: impl FnOnce(&DynFile) -> io::Result<()>,
) -> io::Result<()> {
    let unfinished = join(parent(path), &kept_name("NEW"));
    unless(ErrorKind::NotFound, vfs.remove(&unfinished))?;
    let file = vfs.create(&unfinished)?;
    fill(&file)?;
    file.sync_all()?;
    vfs.rename(&unfinished, path)?;
    vfs.sync_dir(parent(path))
}

/// The journal of a member with this badge, if it has a valid one.
pub(crate) fn read_resync_log(vfs: &DynVfs, badge: &Badge) -> io::Result<Option<Journal>> {
    if badge.role != Role::Copy {
        return Ok(None);
    }
    let file = match vfs.open(JOURNAL, Access::Again) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let mut raw = vec![0; usize::try_from(file.len()?.min(MAX_JOURNAL_BYTES)).expect("64-bit")];
    read_exact_at(&file, &mut raw, 0)?;
    Ok(Journal::decode(&raw).filter(|journal| journal.is_valid_for(badge)))
}

pub(crate) fn write_resync_log(vfs: &DynVfs, journal: &Journal) -> io::Result<()> {
    publish(vfs, JOURNAL, |file| write_all_at(file, &journal.encode(), 0))
}

/// Removes the journal and then the kept files. The caller syncs the directories.
pub(crate) fn discard(vfs: &DynVfs, kept: &BTreeSet<String>) -> io::Result<()> {
    if kept.contains(JOURNAL) {
        vfs.remove(JOURNAL)?;
        vfs.sync_dir("")?;
    }
    kept.iter().filter(|path| *path != JOURNAL).try_for_each(|path| vfs.remove(path))
}

/// Syncs the member's directory and these subdirectories.
pub(crate) fn sync_dirs(vfs: &DynVfs, subdirs: &[String]) -> io::Result<()> {
    vfs.sync_dir("")?;
    subdirs.iter().try_for_each(|dir| vfs.sync_dir(dir))
}

/// The steps that restore the state that a journal records. They can be repeated after a crash.
#[derive(Default)]
pub(crate) struct Rollback {
    /// Files that the resync added, and preallocated segments, which it may have left unfinished.
    pub added: BTreeSet<String>,
    /// Each recorded file that is left: the name that it has now, and its recorded length.
    pub files: BTreeMap<String, (String, u64)>,
}

impl Rollback {
    /// `present` are the member's files, and `kept` those with [`SUFFIX`].
    pub(crate) fn new(journal: &Journal, present: &BTreeSet<String>, kept: &BTreeSet<String>) -> Self {
        let locate = |(path, len): (&String, &u64)| {
            let now = kept.get(&kept_name(path)).or_else(|| present.get(path))?;
            Some((path.clone(), (now.clone(), *len)))
        };
        Self {
            added: present.iter().filter(|path| !journal.files.contains_key(*path)).cloned().collect(),
            files: journal.files.iter().filter_map(locate).collect(),
        }
    }

    /// The recorded files that still have their own names.
    pub(crate) fn untouched(&self) -> BTreeSet<String> {
        self.files.iter().filter(|(path, (now, _))| *path == now).map(|(path, _)| path.clone()).collect()
    }

    /// Restores the files. Durable on return.
    pub(crate) fn apply(&self, vfs: &DynVfs, subdirs: &[String]) -> io::Result<()> {
        self.added.iter().try_for_each(|path| vfs.remove(path))?;
        for (path, (now, recorded)) in &self.files {
            if now != path {
                vfs.rename(now, path)?;
            }
            // A resync extends each file by a byte for a moment, and a crash may preserve that.
            if vfs.open(path, Access::Again)?.len()? > *recorded {
                let file = vfs.open(path, Access::ReadWrite)?;
                file.set_len(*recorded)?;
                file.sync_all()?;
            }
        }
        sync_dirs(vfs, subdirs)
    }
}
