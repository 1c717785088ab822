//! A sector that fails every read is handled as corruption of that sector, and a disk that fails all reads is not.

use seawall::backup::{Backup, Purpose};
use seawall::vfs::mem::{CallKind, Image};
use seawall::{Error, Index, Lost, MergePolicy, Store, Vote};
use seawall_testkit::faults::{EIO, Inject};
use seawall_testkit::fixtures::{
    G, Log, OTHER, aligned_segments_of, locate, names_ending, new_store, newest_segment, noise, open_mirror,
    staged, with_group, written,
};

use super::*;

const SECTOR: usize = 4096;

fn entries(group: GroupId) -> Vec<Entry> {
    Log::random(1500).of(group).entries(1..=12)
}

fn empty_store() -> MemVfs {
    new_store(&aligned_segments_of(256 << 10))
}

/// Writes [`G`] to a sealed segment and [`OTHER`] to the active one.
fn fill<V: Vfs>(engine: &Engine<V>) {
    for group in [G, OTHER] {
        engine.seal_now().and_then(|_| engine.create_group(group)).unwrap();
        engine.save_vote(group, Vote::new(1, 0, [])).unwrap();
        entries(group).chunks(6).for_each(|batch| engine.append(group, batch).unwrap());
    }
}

fn filled_store() -> (MemVfs, Engine<MemVfs>) {
    let vfs = empty_store();
    let engine = open(&vfs);
    fill(&engine);
    (vfs, engine)
}

fn spoil(vfs: &MemVfs, bytes: &[u8]) {
    let (name, at) = locate(&vfs.image(), bytes);
    vfs.add_bad_sector(&name, at as u64).unwrap();
}

#[track_caller]
fn check_whole<V: Vfs>(engine: &Engine<V>) {
    for group in [G, OTHER] {
        assert!(engine.read(group, Index(1)..Index(13), u64::MAX).unwrap() == entries(group));
        assert_eq!(engine.group(group).unwrap().vote, Some(Vote::new(1, 0, [])));
    }
}

/// The sectors with data, and the two after each.
fn used_sectors(image: &Image) -> Vec<(&String, usize)> {
    let of_file = |name| {
        let bytes = image.read(String::as_str(name)).unwrap();
        (0..bytes.len())
            .step_by(SECTOR)
            .filter(move |at| {
                bytes[at.saturating_sub(2 * SECTOR)..bytes.len().min(at + SECTOR)]
                    .iter()
                    .any(|byte| *byte != 0)
            })
            .map(move |at| (name, at))
    };
    image.files.keys().flat_map(of_file).collect()
}

/// What an open and a scrub report. Checks that a peer can then repair the store. `Err` if the open is refused.
fn recover(vfs: &MemVfs) -> Result<Vec<Lost>, Vec<Lost>> {
    let engine = match Engine::open_in(vfs.clone(), options()) {
        Err(Error::Corrupt { report }) => return Err(report.lost),
        opened => opened.unwrap().0,
    };
    assert!(engine.scrub(u64::MAX).unwrap().wrapped);
    let lost = engine.lost();
    [G, OTHER].into_iter().for_each(|group| _ = engine.repair_range(group, &entries(group)).unwrap());
    engine.close().unwrap();
    check_whole(&open(vfs));
    Ok(lost)
}

#[test]
fn each_bad_sector_costs_what_an_overwritten_one_does() {
    for is_closed in [false, true] {
        let (vfs, engine) = filled_store();
        if is_closed { engine.close() } else { engine.maintain() }.unwrap();
        let (image, mut differences) = (vfs.image(), Vec::new());
        for (name, at) in used_sectors(&image) {
            println!("closed: {is_closed}, {name} at {at}");
            let (unreadable, mut overwritten) = (MemVfs::from_image(image.clone()), image.clone());
            unreadable.add_bad_sector(name, at as u64).unwrap();
            overwritten.files.get_mut(name).unwrap().write(at as u64, &[0xff; SECTOR]);
            if recover(&unreadable) != recover(&MemVfs::from_image(overwritten)) {
                differences.push((name.clone(), at));
            }
        }
        // The sector after the last frame may hold another.
        let (name, last) = locate(&image, &Log::random(1500).of(OTHER).entry(12).data);
        assert_eq!(
            differences,
            Vec::from_iter((!is_closed).then_some((name, (last + 1500).next_multiple_of(SECTOR))))
        );
    }
}

#[test]
fn an_unreadable_last_frame_is_not_taken_for_a_torn_write() {
    for index in [7, 12] {
        let (vfs, engine) = filled_store();
        engine.abandon();
        drop(engine);
        spoil(&vfs, &Log::random(1500).of(OTHER).entry(index).data);
        assert!(matches!(recover(&vfs).unwrap_err()[..], [Lost::Unnamed { .. }]));
        assert!(Backup::of_vfs(vfs).is_err());
    }
}

#[test]
fn a_rewrite_verify_and_a_restore_find_the_entries_of_a_bad_sector() {
    let (vfs, engine) = filled_store();
    spoil(&vfs, &Log::random(1500).entry(4).data);
    engine.merge(&MergePolicy::EAGER).unwrap();
    assert!(matches!(engine.lost()[..], [Lost::Entries { group: G, from: Index(3), to: Index(6), .. }]));
    let damage = || Store::open_read_only_in(vfs.clone()).unwrap().0.verify().unwrap().damage.len();
    assert_eq!(damage(), 4);
    let restored = written(&Backup::of_vfs(vfs.clone()).unwrap(), Purpose::Original);
    assert_eq!(recover(&restored), Ok(engine.lost()));
    assert_eq!((engine.repair_range(G, &entries(G)).unwrap(), damage()), (4, 0));
}

#[test]
fn a_chunk_with_a_bad_sector_is_repaired() {
    // The smaller chunk has no other sector.
    for state in [noise(7, 4096), noise(7, 100)] {
        let (vfs, engine) = store();
        staged(&engine, G, LogId::new(1, 1), b"", &state).install().unwrap();
        spoil(&vfs, &state);
        assert_eq!(
            engine.scrub(u64::MAX).unwrap().lost,
            [Lost::SnapshotPointer { group: G, index: Index(1) }]
        );
        assert!(engine.repair_chunk(G, &state).unwrap() && engine.lost().is_empty());
        assert!(snapshot_of(&engine, G).unwrap() == state);
    }
}

#[test]
fn an_outage_of_any_length_is_not_corruption() {
    let (vfs, engine) = filled_store();
    for calls in 1..20 {
        vfs.fail(EIO, move |call| call.kind == CallKind::Read && call.number < calls);
        let read = engine.read(G, Index(4)..Index(5), 0);
        assert!(
            matches!(read, Ok(_) | Err(Error::Io { .. })) && engine.lost().is_empty(),
            "{calls}: {read:?}"
        );
    }
}

#[test]
fn a_mirror_loses_nothing_to_a_bad_sector_and_keeps_both_members() {
    let open_both = |disks: &[MemVfs; 2]| {
        let (engine, _) = open_mirror(disks, options()).unwrap();
        engine.resync().unwrap();
        engine
    };
    let disks = [empty_store(), MemVfs::new()];
    fill(&open_both(&disks));
    let images = disks.map(|disk| disk.image());
    let (sealed, _) = locate(&images[0], &Log::random(1500).entry(1).data);
    // The other member has no bad sector in the sealed segment, the next one, or its last.
    let seconds: [fn(usize) -> Option<usize>; 3] =
        [|_| None, |at| Some(at + SECTOR), |_| Some((256 << 10) - SECTOR)];
    for (side, second) in [0, 1].into_iter().flat_map(|side| seconds.map(|second| (side, second))) {
        for (name, at) in used_sectors(&images[side]) {
            println!("member {side}, {name} at {at}, and {:?} on the other", second(at));
            let disks = images.clone().map(MemVfs::from_image);
            disks[side].add_bad_sector(name, at as u64).unwrap();
            if let Some(second) = second(at).filter(|second| *name == sealed && *second != at) {
                disks[1 - side].add_bad_sector(name, second as u64).unwrap();
            }
            let engine = open_both(&disks);
            check_whole(&engine);
            assert_eq!(engine.status().mirror.unwrap().out, None);
        }
    }
}

#[test]
fn a_closed_store_opens_with_a_bad_last_sector_however_full_its_segment_is() {
    for count in 1..=16 {
        let (vfs, engine) = with_group(&aligned_segments_of(64 << 10), options());
        (0..count).for_each(|_| append(&engine, G, 100).unwrap());
        engine.close().unwrap();
        let newest = newest_segment(&vfs.image());
        vfs.add_bad_sector(&newest, vfs.image().files[&newest].len - 1).unwrap();
        assert_eq!(open(&vfs).group(G).unwrap().last.index, Index(count));
    }
}

/// Its frames are shorter than a sector. After a restart, the open or a later rotation takes the file.
#[test]
fn a_segment_with_a_bad_sector_is_reused() {
    let log = Log::random(700);
    for (sector, restarts) in [0, 1, 7, 15].into_iter().flat_map(|sector| [0, 1].map(|n| (sector, n))) {
        let (vfs, mut engine) = store();
        log.append(&engine, 1..200);
        let sealed = names_ending(&vfs.image(), ".seg").into_iter().rev().skip(1);
        sealed.for_each(|name| vfs.add_bad_sector(&name, (sector * SECTOR) as u64).unwrap());
        staged(&engine, G, LogId::new(199, 1), b"", b"state").publish().unwrap();
        engine.compact_prefix(G, Index(199)).unwrap();
        for _ in 0..restarts {
            engine.close().unwrap();
            engine = open(&vfs);
        }
        log.append(&engine, 200..600);
        engine.close().unwrap();
        let read = open(&vfs).read(G, Index(200)..Index(600), u64::MAX).unwrap();
        assert!(read == log.entries(200..600));
    }
}
