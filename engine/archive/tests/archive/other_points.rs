//! A restore takes the files that its point lacks from other points of the same past.

use seawall::backup::{Backup, Purpose};
use seawall::vfs::Vfs;
use seawall::vfs::mem::{Image, MemVfs};
use seawall::{Engine, Index, LogId, Lost, MergePolicy, Position, Store};
use seawall_archive::{Archive, Format, Retention};
use seawall_testkit::fixtures::{
    G, Log, OTHER, corrupt_image, edit, locate, names_ending, noise, open_intact, read_tree, segments_of,
    small_chunks, staged, verified, with_group,
};

use crate::empty;

const LOG: Log = Log::text(100);

/// Appends and commits entries in a segment of their own.
fn extended(store: &Image, log: Log, indexes: std::ops::RangeInclusive<u64>, draws: usize) -> Image {
    let vfs = MemVfs::from_image(store.clone());
    // The simulated entropy is a counter.
    (0..draws).for_each(|_| drop(vfs.entropy()));
    let engine = open_intact(&vfs, small_chunks());
    log.append(&engine, indexes.clone());
    engine.commit(G, Index(*indexes.end())).and_then(|()| engine.seal_now()).unwrap();
    engine.close().unwrap();
    vfs.image()
}

/// A store with a snapshot, entries 2 to 4 in one segment, and 5 and 6 in another.
fn first_state() -> Image {
    let (vfs, engine) = with_group(&segments_of(64 << 10), small_chunks());
    LOG.append(&engine, 1..=1);
    staged(&engine, G, LogId::new(1, 1), b"", &noise(1, 3000)).publish().unwrap();
    engine.close().unwrap();
    extended(&extended(&vfs.image(), LOG, 2..=4, 0), LOG, 5..=6, 0)
}

fn push(archive: &Archive, store: &Image) -> Position {
    let backup = Backup::of_vfs(MemVfs::from_image(store.clone())).unwrap();
    archive.push_backup(&backup).unwrap().point.position
}

fn restored(archive: &Archive, position: Option<Position>, purpose: Purpose) -> MemVfs {
    let vfs = MemVfs::new();
    archive.restore_in(position, &vfs, purpose).unwrap();
    vfs
}

fn assert_restores(archive: &Archive, position: Option<Position>, last: u64) {
    for purpose in [Purpose::Checkpoint, Purpose::Original, Purpose::Replacement] {
        let store = verified(restored(archive, position, purpose));
        assert!(store.read(G, Index(2)..Index(last + 1), u64::MAX).unwrap() == LOG.entries(2..=last));
    }
}

fn segment_of(store: &Image, index: u64) -> String {
    locate(store, &LOG.entry(index).data).0
}

type Harm = fn(&mut Image);

const HARMS: [(&str, Harm); 7] = [
    ("a missing segment", |store| drop(store.files.remove(&segment_of(store, 3)))),
    ("an empty segment", |store| edit(store, &segment_of(store, 3), Vec::clear)),
    ("a short segment", |store| {
        let (name, at) = locate(store, &LOG.entry(3).data);
        edit(store, &name, |bytes| bytes.truncate(at));
    }),
    ("a corrupt entry", |store| corrupt_image(store, &LOG.entry(3).data)),
    ("a missing chunk", |store| drop(store.files.remove(&names_ending(store, ".chunk")[0]))),
    ("a short chunk", |store| edit(store, &names_ending(store, ".chunk")[0], |bytes| bytes.truncate(9))),
    ("a missing manifest", |store| drop(store.files.remove(&names_ending(store, ".manifest")[0]))),
];

fn harmed(store: &Image, harm: Harm) -> Image {
    let mut store = store.clone();
    harm(&mut store);
    store
}

#[test]
fn an_earlier_point_supplies_a_file() {
    let first = first_state();
    let second = extended(&first, LOG, 7..=7, 0);
    let third = extended(&second, LOG, 8..=8, 0);
    for (what, harm) in HARMS {
        println!("{what}");
        let (archive, _) = empty();
        push(&archive, &first);
        // A push reuses the files of the point before it, so that point must lack them.
        push(&archive, &harmed(&harmed(&second, HARMS[0].1), HARMS[6].1));
        let position = push(&archive, &harmed(&third, harm));
        assert_restores(&archive, None, 8);
        assert_restores(&archive, Some(Position(position.0 - 2)), 7);
    }
}

#[test]
fn a_later_point_supplies_a_file() {
    let first = first_state();
    for (what, harm) in HARMS {
        println!("{what}");
        let (archive, _) = empty();
        let position = push(&archive, &harmed(&first, harm));
        push(&archive, &extended(&first, LOG, 7..=7, 0));
        assert_restores(&archive, Some(position), 6);
    }
}

#[test]
fn a_segment_of_another_past_is_not_taken() {
    let first = first_state();
    let abandoned = extended(&first, Log::text(90), 7..=7, 1);
    let mut current = extended(&extended(&first, LOG, 7..=7, 2), LOG, 8..=8, 0);
    let name = segment_of(&current, 7);
    assert!(current.files.remove(&name).is_some() && abandoned.files.contains_key(&name));
    // Without the segment in which the first push ended, the archive cannot tell that the store was rolled back.
    let (archive, _) = empty();
    push(&archive, &abandoned);
    push(&archive, &current);
    let (_, report) = Store::open_read_only_in(restored(&archive, None, Purpose::Original)).unwrap();
    assert_eq!(report.lost, [Lost::Entries { group: G, from: Index(7), to: Index(7), term: None }]);
}

#[test]
fn the_originals_replace_the_placeholders_of_a_store_that_was_opened_since() {
    let (vfs, engine) = with_group(&segments_of(64 << 10), small_chunks());
    for indexes in [1..=2, 3..=8, 9..=9] {
        LOG.append(&engine, indexes);
        engine.seal_now().unwrap();
    }
    engine.commit(G, Index(9)).and_then(|()| engine.close()).unwrap();
    let first = vfs.image();
    for (lost, repaired) in [(&[3][..], None), (&[1, 3], None), (&[1, 3], Some(4))] {
        println!("without the segments of {lost:?}; repaired: {repaired:?}");
        let (archive, _) = empty();
        push(&archive, &first);
        let vfs = MemVfs::from_image(first.clone());
        lost.iter().for_each(|index| Vfs::remove(&vfs, &segment_of(&first, *index)).unwrap());
        let (engine, _) = Engine::open_in(vfs.clone(), small_chunks()).unwrap();
        engine.repair_range(G, &LOG.entries(repaired)).unwrap();
        engine.create_group(OTHER).and_then(|()| engine.close()).unwrap();
        push(&archive, &vfs.image());
        assert_restores(&archive, None, 9);
    }
}

#[test]
fn a_segment_from_before_a_rewrite_costs_no_entry_of_the_rewritten_one() {
    let (vfs, engine) = with_group(&segments_of(64 << 10), small_chunks());
    for indexes in [1..=2, 3..=4] {
        LOG.append(&engine, indexes);
        engine.seal_now().unwrap();
    }
    let (archive, _) = empty();
    archive.push(&engine).unwrap();
    engine.merge(&MergePolicy::EAGER).and_then(|_| engine.create_group(OTHER)).unwrap();
    engine.close().unwrap();
    let mut store = vfs.image();
    store.files.retain(|path, _| !path.contains("spare"));
    assert_eq!(segment_of(&store, 1), segment_of(&store, 4));
    corrupt_image(&mut store, &LOG.entry(4).data);
    push(&archive, &store);
    let (store, _) = Store::open_read_only_in(restored(&archive, None, Purpose::Original)).unwrap();
    assert!(store.read(G, Index(1)..Index(4), u64::MAX).unwrap() == LOG.entries(1..=3));
}

/// An archive whose second point lacks the block of a sealed segment. The first has that segment's start, with entries 1 to 3.
fn with_a_missing_block() -> (Archive, Image, tempfile::TempDir) {
    let home = tempfile::tempdir().unwrap();
    let archive = Archive::create(&home).unwrap().with_format(Format::Compatible);
    let (vfs, engine) = with_group(&segments_of(64 << 10), small_chunks());
    LOG.append(&engine, 1..=3);
    archive.push(&engine).unwrap();
    LOG.append(&engine, 4..=4);
    engine.seal_now().and_then(|_| engine.create_group(OTHER)).unwrap();
    engine.close().unwrap();
    push(&archive, &vfs.image());
    let entry = LOG.entry(4).data;
    for (name, bytes) in read_tree(&home.path().join("blocks")) {
        if bytes.windows(entry.len()).any(|window| window == &*entry) {
            std::fs::remove_file(home.path().join("blocks").join(name)).unwrap();
        }
    }
    (archive, vfs.image(), home)
}

fn assert_restores_the_start(archive: &Archive) {
    let (store, _) = Store::open_read_only_in(restored(archive, None, Purpose::Original)).unwrap();
    assert!(store.read(G, Index(1)..Index(4), u64::MAX).unwrap() == LOG.entries(1..=3));
}

#[test]
fn another_point_stands_in_for_a_missing_block() {
    let (archive, _, _home) = with_a_missing_block();
    assert_restores_the_start(&archive);
}

#[test]
fn a_prune_does_not_take_a_point_with_a_missing_block_for_an_intact_one() {
    let (archive, mut store, _home) = with_a_missing_block();
    store.files.remove(&segment_of(&store, 1));
    push(&archive, &store);
    assert_eq!(archive.prune(&Retention::keep_last(1)).unwrap().removed, [0; 0]);
    assert_restores_the_start(&archive);
}

#[test]
fn a_point_of_a_store_that_may_have_lost_its_end_is_not_intact() {
    let mut store = first_state();
    store.files.remove("HIGHWATER");
    let (archive, _) = empty();
    push(&archive, &store);
    assert_eq!(archive.verify().unwrap().corrupt, [1]);
    assert_restores(&archive, None, 6);
}
