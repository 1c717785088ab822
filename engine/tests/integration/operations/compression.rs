//! Compressed entries: every reader returns the original bytes, and the dictionary is wherever the entries are.

use std::ops::ControlFlow;
use std::time::Duration;

use seawall::backup::{Backup, Purpose};
use seawall::vfs::mem::CallKind;
use seawall::{
    Compression, Error, Feature, Index, Lost, MergePolicy, Mirror, MirrorMode, Outcome, Release, Store,
    WriteBatch,
};
use seawall_format::envelope::Dictionary;
use seawall_format::identity;
use seawall_testkit::faults::{ENOSPC, Inject};
use seawall_testkit::fixtures::{
    G, Log, OTHER, flip, names_ending, newest_segment, noise, submit, verified, written,
};

use super::*;

const LEN: usize = 1000;
/// More entries than a store with segments of 64 KiB samples.
const COUNT: u64 = 40;

fn text(index: u64) -> Entry {
    let words = ["order ", "shipped ", "pending ", "customer ", "parcel ", "invoice ", "to ", "of "];
    let text = noise(index, LEN).into_iter().flat_map(|byte| words[usize::from(byte % 8)].bytes());
    Entry::command(index, 1, text.take(LEN).collect::<Vec<_>>())
}

fn texts(count: u64) -> Vec<Entry> {
    (1..=count).map(text).collect()
}

fn append_all<V: Vfs>(engine: &Engine<V>, entries: &[Entry]) {
    entries.chunks(4).for_each(|batch| engine.append(G, batch).unwrap());
}

fn compressed_store() -> (MemVfs, Engine<MemVfs>) {
    let (vfs, engine) = store();
    engine.set_compression(Compression::Zstd).unwrap();
    append_all(&engine, &texts(COUNT));
    assert!(!is_stored_as_is(&vfs, &text(COUNT)));
    (vfs, engine)
}

fn is_stored_as_is(vfs: &MemVfs, entry: &Entry) -> bool {
    let has =
        |name: &String| vfs.read(name).unwrap().windows(entry.data.len()).any(|part| *part == *entry.data);
    names_ending(&vfs.image(), ".seg").iter().any(has)
}

fn dictionary(vfs: &MemVfs) -> Option<Dictionary> {
    identity::dictionary(&vfs.read(identity::NAME).unwrap())
}

/// Flips a bit in the newest envelope.
fn corrupt_last_entry(vfs: &MemVfs) {
    let (marker, name) = (dictionary(vfs).unwrap().marker(), newest_segment(&vfs.image()));
    let at = vfs.read(&name).unwrap().windows(marker.len()).rposition(|part| part == marker).unwrap();
    flip(vfs, &name, at + 30);
}

fn all(entries: &[Entry]) -> std::ops::Range<Index> {
    entries[0].id.index..entries[entries.len() - 1].id.index.next()
}

#[track_caller]
fn check_engine<V: Vfs>(engine: &Engine<V>, entries: &[Entry]) {
    assert!(engine.read(G, all(entries), u64::MAX).unwrap() == entries);
    let mut scanned = Vec::new();
    let collect = |view: seawall::EntryView<'_>| {
        scanned.push(view.data.to_vec());
        ControlFlow::Continue(())
    };
    engine.scan(G, all(entries), collect).unwrap();
    assert!(scanned.iter().map(Vec::as_slice).eq(entries.iter().map(|entry| &*entry.data)));
    assert_eq!(engine.scrub(u64::MAX).unwrap().lost, []);
}

#[track_caller]
fn check_store(vfs: &MemVfs, entries: &[Entry]) {
    let store = verified(vfs.clone());
    assert!(store.read(G, all(entries), u64::MAX).unwrap() == entries);
    let listed: Vec<_> = store.records().unwrap().map(|record| record.unwrap().data).collect();
    assert!(entries.iter().all(|entry| listed.contains(&entry.data)));
}

#[test]
fn compression_is_off_by_default() {
    let (vfs, engine) = store();
    append_all(&engine, &texts(COUNT));
    assert_eq!((engine.compression(), engine.features()), (Compression::None, vec![]));
    assert!(is_stored_as_is(&vfs, &text(COUNT)));
}

#[test]
fn the_builder_enables_the_feature_unless_a_release_must_read_the_store() {
    let builder = Engine::builder().options(options()).compression(Compression::Zstd);
    let (vfs, engine) = store();
    drop(engine);
    let refused = builder.clone().readable_by(Release::Commit7ededbd).open_in(vfs.clone());
    assert!(matches!(refused, Err(Error::InvalidOption { .. })));
    assert_eq!(builder.clone().compression(Compression::None).open_in(vfs.clone()).unwrap().0.features(), []);
    let (engine, _) = builder.open_in(vfs).unwrap();
    assert_eq!(
        (engine.compression(), engine.features()),
        (Compression::Zstd, vec![Feature::CompressedEntries])
    );
}

#[test]
fn every_reader_returns_the_original_bytes_without_the_option() {
    let (vfs, engine) = compressed_store();
    let queued = submit(&engine, WriteBatch::new().append(G, text(COUNT + 1)));
    check_engine(&engine, &texts(COUNT + 1));
    assert_eq!(queued.wait(), Outcome::Durable);
    check_store(&vfs, &texts(COUNT + 1));
    drop(engine);
    let engine = open(&vfs);
    engine.append(G, &[text(COUNT + 2)]).unwrap();
    assert!(is_stored_as_is(&vfs, &text(COUNT + 2)));
    check_engine(&engine, &texts(COUNT + 2));
}

#[test]
fn a_read_only_handle_from_before_the_dictionary_lists_the_original_bytes() {
    let (vfs, engine) = store();
    let (early, _) = Store::open_read_only_in(vfs.clone()).unwrap();
    engine.set_compression(Compression::Zstd).unwrap();
    append_all(&engine, &texts(COUNT));
    assert!(early.records().unwrap().any(|record| record.unwrap().data == text(COUNT).data));
}

#[test]
fn limits_apply_to_uncompressed_sizes() {
    let (_, engine) = compressed_store();
    assert_eq!(engine.read(G, Index(COUNT - 9)..Index(COUNT), 3 * text(1).cost()).unwrap().len(), 3);
    let too_large = Entry::command(COUNT + 1, 1, vec![0; 64 << 10]);
    assert!(matches!(engine.append(G, &[too_large]), Err(Error::TooLarge { .. })));
}

#[test]
fn incompressible_and_short_entries_are_stored_as_they_are() {
    let (vfs, engine) = compressed_store();
    let entries =
        [Log::random(LEN).entry(COUNT + 1), Entry::command(COUNT + 2, 1, *b"a short and plain entry")];
    append_all(&engine, &entries);
    assert!(entries.iter().all(|entry| is_stored_as_is(&vfs, entry)));
    check_engine(&engine, &entries);
}

#[test]
fn an_entry_that_looks_like_an_envelope_is_returned_unchanged() {
    let (vfs, engine) = compressed_store();
    let marker = dictionary(&vfs).unwrap().marker();
    let marked = |index, rest: &[u8]| Entry::command(index, 1, [&marker, rest].concat());
    let entries =
        [marked(COUNT + 1, &[]), marked(COUNT + 2, &text(0).data), marked(COUNT + 3, &noise(0, 99))];
    append_all(&engine, &entries[..2]);
    drop(engine);
    let engine = open(&vfs);
    append_all(&engine, &entries[2..]);
    check_engine(&engine, &entries);
    check_store(&vfs, &entries);
}

#[test]
fn appending_an_entry_again_is_a_no_op_however_it_is_stored() {
    let (vfs, engine) = compressed_store();
    let check = |engine: &Engine<MemVfs>| {
        for index in [1, COUNT] {
            engine.append(G, &[text(index)]).unwrap();
            let other = Entry { data: text(0).data, ..text(index) };
            assert!(matches!(engine.append(G, &[other]), Err(Error::Conflict { .. })));
        }
    };
    check(&engine);
    drop(engine);
    check(&open(&vfs));
}

#[test]
fn a_corrupt_entry_is_reported_alone_and_repaired_from_a_peer() {
    let (vfs, engine) = compressed_store();
    corrupt_last_entry(&vfs);
    let lost = engine.scrub(u64::MAX).unwrap().lost;
    assert!(matches!(lost[..], [Lost::Entries { from: Index(COUNT), to: Index(COUNT), .. }]), "{lost:?}");
    let other = Entry { data: text(0).data, ..text(COUNT) };
    assert!(matches!(engine.repair(G, &other), Err(Error::RepairMismatch { .. })));
    assert_eq!(engine.repair_range(G, &texts(COUNT)).unwrap(), 1);
    check_engine(&engine, &texts(COUNT));
    check_store(&vfs, &texts(COUNT));
}

#[test]
fn either_copy_of_the_dictionary_is_enough() {
    for at in [100, identity::SECOND_COPY + 100] {
        let (vfs, engine) = compressed_store();
        let intact = vfs.read(identity::NAME).unwrap();
        engine.close().unwrap();
        flip(&vfs, identity::NAME, at);
        check_engine(&open(&vfs), &texts(COUNT));
        assert!(vfs.read(identity::NAME).unwrap() == intact);
    }
}

#[test]
fn a_rewritten_segment_keeps_entries_compressed() {
    let (vfs, engine) = compressed_store();
    for _ in 0..3 {
        (0..4).for_each(|_| append(&engine, OTHER, 4000).unwrap());
        engine.append(G, &[text(engine.group(G).unwrap().last.index.0 + 1)]).unwrap();
        engine.seal_now().unwrap();
    }
    engine.remove_group(OTHER).unwrap();
    engine.merge(&MergePolicy::EAGER).unwrap();
    let (store, _) = Store::open_read_only_in(vfs.clone()).unwrap();
    assert!(
        store.records().unwrap().flatten().any(|record| record.moved && record.data == text(COUNT + 2).data)
    );
    assert!(!is_stored_as_is(&vfs, &text(COUNT + 2)));
    check_engine(&engine, &texts(COUNT + 3));
}

#[test]
fn every_kind_of_restore_has_the_dictionary() {
    let (_, engine) = compressed_store();
    engine.commit(G, Index(COUNT)).unwrap();
    for purpose in [Purpose::Checkpoint, Purpose::Original, Purpose::Replacement] {
        check_store(&written(&engine.backup().unwrap(), purpose), &texts(COUNT));
    }
}

#[test]
fn a_replacement_can_repair_an_entry_that_was_corrupt_in_the_backup() {
    let (vfs, engine) = compressed_store();
    engine.commit(G, Index(COUNT)).and_then(|()| engine.close()).unwrap();
    corrupt_last_entry(&vfs);
    let engine = open(&written(&Backup::of_vfs(vfs).unwrap(), Purpose::Replacement));
    assert!(engine.repair(G, &text(COUNT)).unwrap());
    check_engine(&engine, &texts(COUNT));
}

#[test]
fn a_backup_that_is_retried_has_a_dictionary_that_the_first_attempt_lacked() {
    let ((vfs, engine), to) = (store(), MemVfs::new());
    append(&engine, OTHER, 100).unwrap();
    let backup = Backup::of_vfs(vfs.clone()).unwrap();
    let first = newest_segment(&vfs.image());
    engine.remove_group(OTHER).and_then(|()| engine.seal_now()).unwrap();
    engine.set_compression(Compression::Zstd).unwrap();
    append_all(&engine, &texts(COUNT));
    engine.maintain().unwrap();
    assert!(!names_ending(&vfs.image(), ".seg").contains(&first));
    backup.write_in(&to, Purpose::Checkpoint, &|_, _| ()).unwrap();
    check_store(&to, &texts(COUNT));
}

#[test]
fn both_members_of_a_mirror_have_the_dictionary() {
    let (first, engine) = store();
    drop(engine);
    let members = [first, MemVfs::new()];
    let mirror = Mirror { patience: Duration::MAX, ..Mirror::new("second", MirrorMode::Both) };
    let builder = Engine::builder().options(Options { mirror: Some(mirror), ..options() });
    let disks = members.clone();
    let (engine, _) =
        builder.compression(Compression::Zstd).open_mirrored_in(move |side| disks[side].clone()).unwrap();
    engine.resync().unwrap();
    append_all(&engine, &texts(COUNT));
    engine.close().unwrap();
    for member in &members {
        assert!(!is_stored_as_is(member, &text(COUNT)));
        check_store(member, &texts(COUNT));
    }
}

#[test]
fn entries_are_accepted_uncompressed_while_there_is_no_space_for_the_dictionary() {
    let (vfs, engine) = store_of(1, 256 << 10);
    vfs.fail(ENOSPC, |call| call.kind == CallKind::Create && call.path == identity::NEW_NAME);
    engine.set_compression(Compression::Zstd).unwrap();
    append_all(&engine, &texts(80));
    assert!(dictionary(&vfs).is_none() && is_stored_as_is(&vfs, &text(80)));
    vfs.set_faults(None);
    append_all(&engine, &texts(160)[80..]);
    assert!(!is_stored_as_is(&vfs, &text(160)));
    check_store(&vfs, &texts(160));
}

#[test]
fn concurrent_writers_agree_on_one_dictionary() {
    let (vfs, engine) = store_of(1, 256 << 10);
    drop(engine);
    let (engine, _) = Engine::builder().compression(Compression::Zstd).open_in(vfs.clone()).unwrap();
    let (groups, entries) = ([3, 4, 5, 6].map(GroupId), texts(160));
    std::thread::scope(|scope| {
        for group in groups {
            let (engine, entries) = (&engine, &entries);
            scope.spawn(move || {
                engine.create_group(group).unwrap();
                entries.chunks(40).for_each(|batch| engine.append(group, batch).unwrap());
            });
        }
    });
    drop(engine);
    let engine = open(&vfs);
    assert!(dictionary(&vfs).is_some());
    assert!(groups.iter().all(|group| engine.read(*group, all(&entries), u64::MAX).unwrap() == entries));
}
