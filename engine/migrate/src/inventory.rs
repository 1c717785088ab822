//! Finds out what a path holds, so that a migration does not retire data that it has not copied.
//!
//! A framework's storage traits show one group. A seawall store is therefore inspected through its files, which also works
//! if the application has wrapped it in a type of its own.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use seawall::{SnapshotOwner, Store};

use crate::{BoxError, Error, Result};

/// `seawall_openraft` keeps the snapshots of a group in a second group, whose id also has this bit.
const SNAPSHOT_GROUP: u64 = 1 << 63;
/// The prefix of the adapters' own records, which the target's adapter writes again.
const ADAPTER_RECORDS: &[u8] = b"seawall/";

/// Whether the path holds a seawall store. The file name alone is not enough, because RocksDB uses it too.
pub(crate) fn is_seawall(path: &Path) -> bool {
    let (identity, mut magic) = (path.join("IDENTITY"), [0; 7]);
    let mut read = || File::open(&identity)?.read_exact(&mut magic);
    // A store also opens if only the second copy of its identity is intact.
    identity.is_file() && (read().is_ok() && magic == *b"SEAWALL" || Store::open_read_only(path).is_ok())
}

/// The cluster and node of the seawall store at a path.
pub(crate) fn owner(path: &Path) -> seawall::Result<(u64, u64)> {
    let identity = Store::open_read_only(path)?.0.identity();
    Ok((identity.cluster, identity.node))
}

/// The ids of the groups in the seawall store at a path.
pub(crate) fn groups(path: &Path) -> seawall::Result<BTreeSet<u64>> {
    Ok(Store::open_read_only(path)?.0.groups().into_iter().map(|group| group.0).collect())
}

/// Whether the path holds one member of a mirror without the other.
pub(crate) fn splits_a_mirror(path: &Path) -> bool {
    if is_seawall(path) {
        return path.join("MIRROR").exists();
    }
    subdirectories(path).filter(|dir| splits_a_mirror(dir)).count() % 2 == 1
}

/// The seawall store at or below a path, if there is exactly one.
pub(crate) fn only_store(path: &Path) -> Option<PathBuf> {
    fn stores(path: PathBuf) -> Vec<PathBuf> {
        if is_seawall(&path) { vec![path] } else { subdirectories(&path).flat_map(stores).collect() }
    }
    let [store] = stores(path.to_owned()).try_into().ok()?;
    Some(store)
}

fn subdirectories(path: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|dir| dir.path())
}

/// What a source is known to hold.
#[derive(Default)]
pub(crate) struct Inventory {
    groups: usize,
    records: usize,
    has_snapshot: bool,
}

impl Inventory {
    /// Inspects the seawall stores at or below a path. `declared` is the application's own count of groups.
    pub(crate) fn of(path: &Path, declared: usize) -> Result<Self> {
        let (mut found, mut groups) = (Self::default(), BTreeSet::new());
        found.add_tree(path, &mut groups).map_err(Error::of_source("list the groups of"))?;
        Ok(Self { groups: groups.len().max(declared), ..found })
    }

    /// A group is identified by its store's id and its own, so a checkpoint of the store adds none.
    fn add_tree(&mut self, path: &Path, groups: &mut BTreeSet<([u8; 16], u64)>) -> Result<(), BoxError> {
        if !is_seawall(path) {
            return subdirectories(path).try_for_each(|dir| self.add_tree(&dir, groups));
        }
        let (store, _) = Store::open_read_only(path)?;
        for group in store.groups() {
            let (status, records) = (store.group(group)?, store.group_records(group, "")?);
            self.records += records.iter().filter(|(key, _)| !key.starts_with(ADAPTER_RECORDS)).count();
            self.has_snapshot |= status.snapshot.is_some_and(|pointer| pointer.owner == SnapshotOwner::Owned);
            let has_log = status.last != status.purged || status.vote.is_some_and(|vote| vote.key.term.0 > 0);
            // Opening a wrong group id leaves an empty group, which does not count.
            if has_log || status.snapshot.is_some() || status.recovering {
                groups.insert((
                    store.identity().store,
                    if has_log { group.0 } else { group.0 & !SNAPSHOT_GROUP },
                ));
            }
        }
        Ok(())
    }

    /// Fails unless the source holds one group and no application records.
    pub(crate) fn check_one_group(&self) -> Result<()> {
        let what = match (self.groups, self.records) {
            (0 | 1, 0) => return Ok(()),
            (0 | 1, _) => "application records".into(),
            (groups, _) => format!("{groups} groups"),
        };
        Err(Error::LeftBehind {
            what,
            next: "copy everything between `Migration::begin` and `Handover::commit`",
        })
    }

    pub(crate) fn check_snapshot(&self, is_copied: bool) -> Result<()> {
        if self.has_snapshot && !is_copied {
            let next = "call `migrate_with_snapshot`, or return it from `Export::stored_snapshot`";
            return Err(Error::LeftBehind { what: "a snapshot".into(), next });
        }
        Ok(())
    }
}
