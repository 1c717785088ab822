//! Finds the bytes that a media fault is aimed at, and damages them.

use fastrand::Rng;
use seawall::vfs::mem::MemVfs;
use seawall::{DumpRecord, GroupId, Store};
use seawall_format::record::Kind;
use seawall_format::segment::file_name;

use crate::disk::Disk;
use crate::step::{Damage, Target};

/// The unit in which reads fail.
const BAD_SECTOR: u64 = 4096;

#[derive(Debug)]
pub(crate) struct Place {
    path: String,
    offset: u64,
}

/// `None` if the store has no such data, or does not open.
pub(crate) fn locate(
    disk: &Disk,
    target: Target,
    group: u64,
    acknowledged: u64,
    rng: &mut Rng,
) -> Option<Place> {
    let vfs = disk.vfs.copy();
    let open = || Store::open_read_only_in(vfs.clone()).ok().map(|(store, _)| store);
    let last_record = || open()?.records().ok()?.flatten().last();
    let record = match target {
        Target::Snapshot => return in_any_file(&vfs, "snapshots/", rng),
        Target::Anywhere => return in_any_file(&vfs, "", rng),
        Target::Unused => {
            let last = last_record()?;
            return Some(Place {
                path: file_name(last.segment),
                offset: last.offset + rng.u64(1..4) * BAD_SECTOR,
            });
        }
        Target::LastFrame => last_record()?,
        Target::Committed(back) => entry(&open()?, group, acknowledged.checked_sub(back)?)?,
        Target::Newest(back) => {
            let store = open()?;
            entry(&store, group, store.group(GroupId(group)).ok()?.last.index.0.checked_sub(back)?)?
        }
    };
    in_record(&vfs, &record, rng)
}

fn entry(store: &Store<MemVfs>, group: u64, index: u64) -> Option<DumpRecord> {
    let kinds = [Kind::Command, Kind::Membership].map(Kind::name);
    let records = store.records().ok()?.flatten();
    records.filter(|it| it.group.0 == group && it.id.index.0 == index && kinds.contains(&it.kind)).last()
}

/// A byte of the payload or, if that is short or compressed, one near the start of the frame.
fn in_record(vfs: &MemVfs, record: &DumpRecord, rng: &mut Rng) -> Option<Place> {
    let path = file_name(record.segment);
    let file = vfs.read(&path).ok()?;
    let frame = file.get(record.offset as usize..)?;
    let prefix = &record.data[..record.data.len().min(64)];
    let search = || frame.windows(prefix.len()).take(32 << 10).position(|window| window == prefix);
    let within = match (prefix.len() >= 4).then(search).flatten() {
        Some(start) => start + rng.usize(..record.data.len()),
        None => rng.usize(..160),
    };
    Some(Place { path, offset: record.offset + within as u64 })
}

fn in_any_file(vfs: &MemVfs, prefix: &str, rng: &mut Rng) -> Option<Place> {
    let paths: Vec<_> = vfs.image().files.into_keys().filter(|path| path.starts_with(prefix)).collect();
    let path = rng.choice(paths)?;
    let len = vfs.open(&path).ok()?.len().ok()?;
    Some(Place { path, offset: rng.u64(..len.max(1)) })
}

/// `None` if the place is beyond the end of its file. A zeroed sector has `unit` bytes.
pub(crate) fn inflict(disk: &Disk, place: &Place, damage: Damage, unit: u32) -> Option<()> {
    let Place { ref path, offset } = *place;
    let byte = *disk.vfs.copy().read(path).ok()?.get(offset as usize)?;
    disk.expose(|exposure| {
        exposure.media_fault = true;

        exposure.bad_sector |= damage == Damage::Unreadable;
    });
    let done = match damage {
        Damage::Bit => disk.vfs.corrupt(path, offset, &[byte ^ (1 << (offset % 8))]),
        Damage::Zeroed => disk.vfs.corrupt(path, offset - offset % u64::from(unit), &vec![0; unit as usize]),
        Damage::Unreadable => disk.vfs.add_bad_sector(path, offset),
    };
    done.ok()
}

/// The disk after each unreadable sector was overwritten with zeros.
pub(crate) fn remap_bad_sectors(disk: &Disk) -> Disk {
    let vfs = disk.vfs.copy();
    for (path, offset) in disk.vfs.bad_sectors() {
        vfs.corrupt(&path, offset, &[0; BAD_SECTOR as usize]).expect("the copy has the same files");
    }
    disk.with_store(vfs)
}
