//! Checks that all readers of a damaged store report the same loss (P43).
//!
//! The reference is what a read-only handle can read, entry by entry. An open may report less, because it does not read
//! sealed entries or chunks. A listing of the records may too, because it reads no entry table or snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

use seawall::backup::{Backup, Purpose};
use seawall::vfs::mem::{Image, MemVfs};
use seawall::{DumpRecord, Entry, GroupId, Index, Lost, Proof, SnapshotOwner, Store};

use crate::inject::FaultyVfs;
use crate::options::open;

/// An entry of a group, or `None` for its snapshot.
type Item = (GroupId, Option<Index>);

/// What reads return.
#[derive(Default)]
struct Reads {
    entries: BTreeMap<Item, Entry>,
    failed: BTreeSet<Item>,
}

impl Reads {
    fn of(store: &Store<FaultyVfs>) -> Self {
        let mut reads = Self::default();
        for group in store.groups() {
            let status = store.group(group).expect("the group is listed");
            for index in (status.first.0..=status.last.index.0).map(Index) {
                match store.read(group, index..index.next(), 0) {
                    Ok(mut entries) => drop(reads.entries.insert((group, Some(index)), entries.remove(0))),
                    Err(_) => drop(reads.failed.insert((group, Some(index)))),
                }
            }
            let is_readable = || {
                store
                    .snapshot_reader(group)
                    .is_ok_and(|mut reader| reader.read_to_end(&mut Vec::new()).is_ok())
            };
            if status.snapshot.is_some_and(|pointer| pointer.owner == SnapshotOwner::Owned) && !is_readable()
            {
                reads.failed.insert((group, None));
            }
        }
        reads
    }
}

fn items(lost: &[Lost]) -> BTreeSet<Item> {
    let of = |lost: &Lost| match lost {
        Lost::Entries { group, from, to, .. } => {
            (from.0..=to.0).map(|index| (*group, Some(Index(index)))).collect()
        }
        Lost::SnapshotPointer { group, .. } => vec![(*group, None)],
        _ => Vec::new(),
    };
    lost.iter().flat_map(of).collect()
}

fn ensure(holds: bool, what: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(format!("P43: {}", what())) }
}

/// Runs every reader on the image, and describes the first disagreement.
pub(crate) fn check(image: &Image) -> Result<(), String> {
    let disk = || FaultyVfs(MemVfs::from_image(image.clone()));
    let Ok((store, report)) = Store::open_read_only_in(disk()) else {
        return ensure(open(&disk().0).is_err(), || "only the read-only open fails".into());
    };
    let reads = Reads::of(&store);
    let is_verified = store.verify().is_ok_and(|found| found.damage.is_empty());
    ensure(!is_verified || (reads.failed.is_empty() && report.lost.is_empty()), || {
        format!("verify passes, but {:?} cannot be read; {report}", reads.failed)
    })?;
    check_listing(&store, &reads, is_verified)?;
    check_engine(&disk().0, &reads, &report.lost)?;
    for purpose in [Purpose::Checkpoint, Purpose::Original] {
        let copy = FaultyVfs(MemVfs::new());
        match Backup::of_vfs(disk()).and_then(|backup| backup.write_in(&copy, purpose, &|_, _| ())) {
            Ok(_) => check_copy(copy, &reads, purpose)?,
            Err(e) => {
                ensure(!is_verified, || format!("verify passes, but the copy ({purpose:?}) fails: {e}"))?
            }
        }
    }
    Ok(())
}

/// Checks that a listing reports no damage in a crash state that passes verification, and omits nothing.
pub(crate) fn check_intact(image: &Image) -> Result<(), String> {
    let Ok((store, _)) = Store::open_read_only_in(FaultyVfs(MemVfs::from_image(image.clone()))) else {
        return Ok(());
    };
    check_listing(&store, &Reads::of(&store), store.verify().is_ok_and(|found| found.damage.is_empty()))
}

fn check_listing(store: &Store<FaultyVfs>, reads: &Reads, is_verified: bool) -> Result<(), String> {
    let listed: Vec<_> = store.records().map_err(|e| e.to_string())?.collect();
    if let Some(damage) =
        listed.iter().find(|record| !record.as_ref().is_ok_and(|record| record.state != Proof::Damaged))
    {
        return ensure(!is_verified, || format!("verify passes, but dump reports {damage:?}"));
    }
    reads.entries.iter().try_for_each(|((group, _), entry)| {
        let is_same =
            |record: &DumpRecord| (record.group, record.id, &record.data) == (*group, entry.id, &entry.data);
        ensure(listed.iter().flatten().any(is_same), || {
            format!("dump silently omits entry {} of group {group}", entry.id)
        })
    })
}

fn check_engine(disk: &MemVfs, reads: &Reads, reported: &[Lost]) -> Result<(), String> {
    let (engine, report) = match open(disk) {
        Ok(opened) => opened,
        Err(e) => return ensure(!reported.is_empty(), || format!("only the writable open fails: {e}")),
    };
    // Both may repair an entry from a duplicate frame or without the entry table, which a read-only handle does not use.
    let is_repaired =
        |(group, index): &Item| index.is_some_and(|at| engine.read(*group, at..at.next(), 0).is_ok());
    let agrees = |own: &[Lost], other: &BTreeSet<Item>| {
        items(own).is_subset(other) && other.difference(&items(own)).all(is_repaired)
    };
    ensure(
        report.lost == reported || (!report.repaired.is_empty() && agrees(&report.lost, &items(reported))),
        || format!("the open reports {:?}, a read-only open {reported:?}", report.lost),
    )?;
    engine.scrub(u64::MAX).map_err(|e| format!("P43: the scrub fails: {e}"))?;
    ensure(agrees(&engine.lost(), &reads.failed), || {
        format!("a scrub finds {:?}, reads {:?}", engine.lost(), reads.failed)
    })
}

/// Checks a backup that carries over the corruption of its source.
pub(crate) fn check_carried(source: Image, copy: Image, purpose: Purpose) -> Result<(), String> {
    let disk = |image| FaultyVfs(MemVfs::from_image(image));
    let (source, _) = Store::open_read_only_in(disk(source)).map_err(|e| e.to_string())?;
    let mut reads = Reads::of(&source);
    if purpose == Purpose::Replacement {
        reads.entries.retain(|(group, index), _| {
            let status = source.group(*group).expect("the group is listed");
            *index > status.snapshot.map(|pointer| pointer.id.index) && *index <= Some(status.commit)
        });
    }
    check_copy(disk(copy), &reads, purpose)
}

/// A copy has everything that its source can read, and its open reports the rest.
fn check_copy(copy: FaultyVfs, source: &Reads, purpose: Purpose) -> Result<(), String> {
    let (store, report) = Store::open_read_only_in(copy)
        .map_err(|e| format!("P43: the copy ({purpose:?}) does not open: {e}"))?;
    let reads = Reads::of(&store);
    let is_complete = source.entries.iter().all(|(item, entry)| reads.entries.get(item) == Some(entry));
    ensure(
        is_complete && reads.failed.is_subset(&source.failed) && items(&report.lost) == reads.failed,
        || {
            format!(
                "the copy ({purpose:?}) lacks {:?}, its source {:?}; {report}",
                reads.failed, source.failed
            )
        },
    )
}
