//! Corruption of acknowledged data: what recovery reports, what the group may still do, and repair from a peer.

mod gaps;
mod repair;

use std::time::Duration;

use seawall::internals::look;
use seawall::vfs::mem::{CallKind, Image, MemVfs};
use seawall::vfs::{Access, Vfs};
use seawall::{
    Act, CreateOptions, Digest, Driver, Engine, Entry, Error, GroupId, Index, LogId, Lost, Options, Position,
    Proof, RecoveryPolicy, Store, Term, Vote, WriteBatch,
};
use seawall_format::layout::Field;
use seawall_format::types::Shape;
use seawall_format::{frame, mend, segment};
use seawall_testkit::faults::{EIO, Inject, within};
use seawall_testkit::fixtures::{
    G, Log, OTHER, compact_to, corrupt, corrupt_image, durably, edit, names_ending, new_store,
    newest_segment, open_intact, refusal, segments_of, small_chunks, snapshot_content, staged, stored,
};

const LOG: Log = Log::text(20);

/// Two groups of five entries each, every one in a batch of its own.
fn store() -> (MemVfs, Engine<MemVfs>) {
    let create = CreateOptions { seed: Some([5; 16]), ..segments_of(32 << 10) };
    let vfs = new_store(&create);
    let (engine, _) = Engine::open_in(vfs.clone(), small_chunks()).unwrap();
    for group in [G, OTHER] {
        engine.create_group(group).unwrap();
        (1..=5).for_each(|i| engine.append(group, &[LOG.entry(i)]).unwrap());
    }
    (vfs, engine)
}

/// A closed store with these entries corrupt. Entries above 5 are added to the second group.
fn closed(corrupt: impl IntoIterator<Item = u64> + Clone) -> Image {
    let (vfs, engine) = store();
    let added = corrupt.clone().into_iter().filter(|index| *index > 5);
    added.for_each(|index| engine.append(OTHER, &[LOG.entry(index)]).unwrap());
    engine.close().unwrap();
    let mut image = vfs.image();
    corrupt.into_iter().for_each(|index| corrupt_image(&mut image, &LOG.entry(index).data));
    image
}

/// A store that was not closed.
fn crashed() -> Image {
    let (vfs, engine) = store();
    drop(engine);
    vfs.image()
}

/// Simulates a crash: drops the engine, and opens a copy of its disk.
fn reopen(vfs: &MemVfs, engine: Engine<MemVfs>) -> (MemVfs, Engine<MemVfs>, Vec<Lost>) {
    drop(engine);
    open(&vfs.image())
}

fn open(image: &Image) -> (MemVfs, Engine<MemVfs>, Vec<Lost>) {
    let vfs = MemVfs::from_image(image.clone());
    let (engine, report) = Engine::open_in(vfs.clone(), small_chunks()).unwrap();
    assert_eq!(report.lost, engine.lost());
    (vfs, engine, report.lost)
}

fn lost(from: u64, to: u64) -> Lost {
    Lost::Entries { group: G, from: Index(from), to: Index(to), term: Some(Term(1)) }
}

/// A store that was not closed, with entries 2 and 3 of the first group corrupt.
fn corrupted() -> Image {
    let mut image = crashed();
    (2..=3).for_each(|index| corrupt_image(&mut image, &LOG.entry(index).data));
    image
}

/// The image of a crashed store, with `change` applied to its newest segment.
fn changed_start(change: impl Fn(&mut Vec<u8>)) -> Image {
    let mut image = crashed();
    let name = newest_segment(&image);
    edit(&mut image, &name, change);
    image
}

fn assert_whole(image: &Image) {
    let (store, report) = Store::open_read_only_in(MemVfs::from_image(image.clone())).unwrap();
    assert_eq!(report.lost, []);
    assert!(report.repaired.iter().any(|r| r.what == "the header, from the state header"), "{report}");
    assert_eq!(store.read(G, Index(1)..Index(6), u64::MAX).unwrap().len(), 5);
    let (vfs, engine, named) = open(image);
    assert_eq!(named, []);
    drop(engine);
    let (store, report) = Store::open_read_only_in(vfs).unwrap();
    assert!(!report.is_alarm(), "the repair must persist: {report}");
    // One valid copy of a state header is enough.
    assert!(store.verify().unwrap().damage.iter().all(|damage| damage.from > 0));
}

#[test]
fn a_header_with_a_different_geometry_is_corruption() {
    assert_whole(&changed_start(|bytes| {
        bytes[segment::HeaderBytes::at("unit")].fill(0);
        mend::segment_header(bytes);
    }));
}

#[test]
fn an_epoch_that_fails_its_checksum_is_ignored() {
    assert_whole(&changed_start(|bytes| {
        bytes[..512].fill(0xff);
        bytes[512 + frame::HeaderBytes::at("epoch").start] ^= 1;
    }));
}

#[test]
fn corrupt_entries_are_reported_and_block_only_their_group() {
    let (_, engine, named) = open(&corrupted());
    assert_eq!(named, [lost(2, 3)]);
    assert_eq!(engine.group(G).unwrap().lost, named);
    assert!(matches!(engine.read(G, Index(2)..Index(3), 1), Err(Error::Damaged { .. })));
    assert_eq!(engine.read(G, Index(4)..Index(6), u64::MAX).unwrap(), [LOG.entry(4), LOG.entry(5)]);
    assert!(matches!(engine.save_vote(G, Vote::new(2, 0, *b"v")), Err(Error::Blocked { group: G, .. })));
    assert!(matches!(engine.append(G, &[LOG.entry(6)]), Err(Error::Blocked { .. })));
    engine.commit(G, Index(1)).unwrap();
    engine.save_vote(OTHER, Vote::new(2, 0, *b"v")).unwrap();
    engine.append(OTHER, &[LOG.entry(6)]).unwrap();
}

#[test]
fn repair_accepts_only_the_original_bytes() {
    let image = corrupted();
    let (vfs, engine, _) = open(&image);
    let refused = |entry: &Entry| {
        let before = vfs.image();
        let mismatch = matches!(engine.repair(G, entry), Err(Error::RepairMismatch { .. }));
        mismatch && vfs.image() == before
    };
    assert!(refused(&Entry::command(2, 1, *b"not what was acknowledged")));
    assert!(refused(&Entry::command(2, 1, LOG.entry(4).data)), "same length, different bytes");
    assert!(refused(&Entry::command(2, 9, LOG.entry(2).data.to_vec())), "another term");
    assert!(matches!(engine.repair(G, &LOG.entry(9)), Err(Error::PastEnd { .. })));
    assert!(!engine.repair(G, &LOG.entry(4)).unwrap(), "the entry is intact");
    assert!(matches!(engine.repair(G, &Entry::command(4, 1, *b"other bytes")), Err(Error::Conflict { .. })));
    assert!(engine.repair(G, &LOG.entry(2)).unwrap());
    assert_eq!(engine.lost(), [lost(3, 3)]);
    assert_eq!(engine.read(G, Index(1)..Index(3), u64::MAX).unwrap(), [LOG.entry(1), LOG.entry(2)]);

    // What is not repaired yet is still known after a restart.
    let (vfs, engine, named) = reopen(&vfs, engine);
    assert_eq!(named, [lost(3, 3)]);
    assert_eq!(engine.repair_range(G, &[LOG.entry(2), LOG.entry(3)]).unwrap(), 1);
    engine.save_vote(G, Vote::new(2, 0, *b"v")).unwrap();
    engine.append(G, &[LOG.entry(6)]).unwrap();
    let kept = vfs.image().files.keys().filter(|n| n.starts_with("quarantine/")).count();
    assert_eq!(kept, 2, "the corrupt bytes are quarantined");
    let (_, engine, named) = reopen(&vfs, engine);
    assert_eq!(named, []);
    assert_eq!(stored(&engine, G), LOG.entries(1..=6));
}

#[test]
fn a_crash_inside_a_repair_leaves_the_old_file_or_the_new() {
    let (vfs, _engine, _) = open(&corrupted());
    for calls in 0.. {
        let (copy, engine, _) = open(&vfs.image());
        copy.fail(EIO, move |call| call.number >= calls);
        let done = engine.repair(G, &LOG.entry(2));
        copy.set_faults(None);
        let (after, engine, named) = reopen(&copy, engine);
        assert!(named == [lost(2, 3)] || named == [lost(3, 3)], "after {calls} calls: {named:?}");
        assert!(!after.image().files.contains_key("repair.new"));
        engine.repair_range(G, &[LOG.entry(2), LOG.entry(3)]).unwrap();
        assert_eq!(engine.lost(), []);
        if done.is_ok() {
            assert!(calls > 8, "a repair takes more than {calls} calls");
            break;
        }
    }
}

/// Fails each call of a repair in turn, including the calls of the rotation that it triggers.
#[test]
fn a_close_after_a_repair_that_failed_loses_nothing() {
    for failing in 0.. {
        let (vfs, engine) = store();
        corrupt(&vfs, &LOG.entry(2).data);
        vfs.fail(EIO, move |call| call.number == failing);
        let done = engine.repair(G, &LOG.entry(2));
        vfs.set_faults(None);
        drop(engine.close());
        let (_, engine, named) = open(&vfs.image());
        assert!(named.is_empty() || named == [lost(2, 2)], "after {failing} calls: {named:?}");
        let present = |group, from| engine.read(group, Index(from)..Index(6), u64::MAX).unwrap().len();
        assert_eq!((present(G, 3), present(OTHER, 1)), (3, 5), "after {failing} calls");
        if done.is_ok() {
            assert!(failing > 20, "a rotation and a repair take more than {failing} calls");
            break;
        }
    }
}

#[test]
fn corruption_in_a_sealed_segment_is_found_by_reading_and_repaired() {
    let (vfs, engine, named) = open(&closed([2]));
    assert_eq!(named, [], "sealed segments are not read at open");
    assert!(matches!(engine.read(G, Index(1)..Index(4), u64::MAX), Err(Error::Damaged { .. })));
    assert!(engine.repair(G, &LOG.entry(2)).unwrap());
    assert_eq!(engine.read(G, Index(1)..Index(4), u64::MAX).unwrap(), LOG.entries(1..=3));
    assert_eq!(reopen(&vfs, engine).2, []);
}

#[test]
fn a_scrub_finds_corruption_and_can_resume() {
    let (_, engine, _) = open(&closed([2]));
    let (mut entries, mut found, mut calls) = (0, Vec::new(), 0);
    loop {
        let scrubbed = engine.scrub(30).unwrap();
        entries += scrubbed.entries;
        found.extend(scrubbed.lost);
        calls += 1;
        if scrubbed.wrapped {
            break;
        }
    }
    assert_eq!((entries, found), (10, vec![lost(2, 2)]));
    assert!(calls > 4, "30 bytes are about two entries");
    assert_eq!(engine.lost(), [lost(2, 2)]);
    assert!(matches!(engine.append(G, &[LOG.entry(6)]), Err(Error::Blocked { .. })));
    assert_eq!(engine.scrub(u64::MAX).unwrap().lost, [], "a known loss is not reported again");
    assert!(engine.repair(G, &LOG.entry(2)).unwrap());
    engine.append(G, &[LOG.entry(6)]).unwrap();
}

/// A known loss survives a restart, however many audit events follow it.
#[test]
fn corruption_found_by_a_scrub_is_remembered_after_a_restart() {
    let (vfs, engine, named) = open(&closed([4].into_iter().chain(6..=45)));
    assert_eq!(named, []);
    assert_eq!(engine.scrub(u64::MAX).unwrap().lost.len(), 41);
    engine.close().unwrap();
    let (vfs, engine, named) = open(&vfs.image());
    assert!(named.contains(&lost(4, 4)) && named.len() == 2, "{named:?}");
    assert!(matches!(engine.save_vote(G, Vote::new(2, 0, *b"v")), Err(Error::Blocked { .. })));
    (6..=45).for_each(|index| assert!(engine.repair(OTHER, &LOG.entry(index)).unwrap()));
    let (vfs, engine, named) = reopen(&vfs, engine);
    assert_eq!(named, [lost(4, 4)]);
    // The finding is logged again before the audit log would overwrite it, not at every open.
    let newest = Store::evidence_in(&vfs).unwrap().newest();
    drop(engine);
    (0..5).for_each(|_| drop(Engine::open_in(vfs.clone(), small_chunks()).unwrap()));
    assert_eq!(Store::evidence_in(&vfs).unwrap().newest(), newest);
    let (vfs, engine, _) = open(&vfs.image());
    assert!(engine.repair(G, &LOG.entry(4)).unwrap());
    assert_eq!(reopen(&vfs, engine).2, []);
}

#[test]
fn findings_about_an_obsolete_segment_are_not_logged_again() {
    let (vfs, engine, _) = open(&closed(6..=45));
    assert_eq!(engine.scrub(u64::MAX).unwrap().lost.len(), 40);
    [G, OTHER].iter().for_each(|group| engine.remove_group(*group).unwrap());
    drop(engine);
    let newest = Store::evidence_in(&vfs).unwrap().newest();
    assert!(newest > 40);
    drop(Engine::open_in(vfs.clone(), small_chunks()).unwrap());
    assert_eq!(Store::evidence_in(&vfs).unwrap().newest(), newest);
}

#[test]
fn a_corrupt_chunk_is_reported_with_its_byte_range() {
    let (vfs, engine) = store();
    staged(&engine, G, LogId::new(3, 1), b"members", &[7; 300]).publish().unwrap();
    engine.close().unwrap();
    let mut image = vfs.image();
    let chunk = names_ending(&image, ".chunk").remove(0);
    let len = image.files[&chunk].len;
    edit(&mut image, &chunk, |bytes| *bytes.last_mut().unwrap() ^= 1);
    let (store, _) = Store::open_read_only_in(MemVfs::from_image(image)).unwrap();
    let damage = store.verify().unwrap().damage;
    assert!(damage.iter().any(|d| d.file == chunk && (d.from, d.to) == (0, len)), "{damage:?}");
}

#[test]
fn a_read_only_open_flags_corrupt_entries() {
    let (store, report) = Store::open_read_only_in(MemVfs::from_image(corrupted())).unwrap();
    assert_eq!(report.lost, [lost(2, 3)]);
    let records: Vec<_> = store.records().unwrap().map(Result::unwrap).collect();
    let damaged: Vec<u64> =
        records.iter().filter(|r| r.state == Proof::Damaged).map(|r| r.id.index.0).collect();
    assert_eq!(damaged, [2, 3]);
    let damage = store.verify().unwrap().damage;
    assert_eq!(damage.len(), 2, "{damage:?}");
    assert!(damage.iter().all(|d| d.to - d.from == LOG.entry(2).data.len() as u64), "{damage:?}");
}

#[test]
fn the_strict_policy_refuses_to_open_a_corrupt_store() {
    let strict = Options { recovery: RecoveryPolicy::Refuse, ..small_chunks() };
    assert_eq!(refusal(Engine::open_in(MemVfs::from_image(corrupted()), strict)), [lost(2, 3)]);
}

#[test]
fn truncating_or_compacting_lost_entries_unblocks_the_group() {
    let (_, engine, _) = open(&corrupted());
    let mut batch = WriteBatch::new();
    batch.truncate_suffix(G, Index(3)).append(G, LOG.entry(3));
    assert!(matches!(engine.write(batch), Err(Error::Blocked { .. })), "entry 2 is still lost");
    durably(&engine, WriteBatch::new().truncate_suffix(G, Index(2)).append(G, LOG.entry(2)));
    assert_eq!(engine.lost(), []);

    let (_, engine, _) = open(&corrupted());
    compact_to(&engine, G, LogId::new(3, 1));
    engine.save_vote(G, Vote::new(2, 0, *b"v")).unwrap();
}

/// A recreated group also inherits none of the old group's losses.
#[test]
fn truncation_and_compaction_shrink_a_lost_range() {
    let (_, engine, _) = open(&corrupted());
    engine.truncate_suffix(G, Index(3)).unwrap();
    assert_eq!(engine.lost(), [lost(2, 2)]);
    assert!(engine.repair(G, &LOG.entry(2)).unwrap());
    engine.append(G, &[LOG.entry(3)]).unwrap();

    let (_, engine, _) = open(&corrupted());
    compact_to(&engine, G, LogId::new(2, 1));
    assert_eq!(engine.lost(), [lost(3, 3)]);

    let (_, engine, _) = open(&corrupted());
    durably(&engine, WriteBatch::new().remove_group(G).create_group(G));
    assert_eq!(engine.lost(), []);
    engine.save_vote(G, Vote::new(1, 0, *b"v")).unwrap();
}

#[test]
fn a_missing_chunk_blocks_its_group_until_a_snapshot_is_installed() {
    let (vfs, engine) = store();
    staged(&engine, G, LogId::new(3, 1), b"members", &[7; 2000]).publish().unwrap();
    engine.compact_prefix(G, Index(3)).unwrap();
    drop(engine);
    let mut image = vfs.image();
    image.files.remove(&names_ending(&image, ".chunk")[0]);
    let (vfs, engine, named) = open(&image);
    assert_eq!(named, [Lost::SnapshotPointer { group: G, index: Index(3) }]);
    assert!(matches!(engine.save_vote(G, Vote::new(2, 0, *b"v")), Err(Error::Blocked { .. })));
    staged(&engine, G, LogId::new(4, 1), b"members", &[8; 2000]).install().unwrap();
    engine.save_vote(G, Vote::new(2, 0, *b"v")).unwrap();
    let (_, engine, named) = reopen(&vfs, engine);
    assert_eq!((named, engine.group(G).unwrap().first), (vec![], Index(5)));
}

fn acts(vfs: &MemVfs) -> Vec<Act> {
    let evidence = Store::evidence_in(vfs).unwrap();
    assert_eq!(evidence.fault(0), None);
    evidence.events.into_iter().map(|noted| noted.event.act).collect()
}

#[test]
fn changes_to_stored_bytes_are_in_the_audit_log() {
    let (vfs, engine, _) = open(&corrupted());
    assert_eq!(acts(&vfs), [Act::Created]);
    engine.repair(G, &LOG.entry(2)).unwrap();
    assert_eq!(acts(&vfs), [Act::Created, Act::Restored]);
    let event = Store::evidence_in(&vfs).unwrap().events.pop().unwrap().event;
    assert_eq!((event.group, event.index), (G, Index(2)));
    assert_eq!(event.bytes.end - event.bytes.start, LOG.entry(2).data.len() as u64);
    drop(engine);

    // A corrupt copy of the identity is repaired, quarantined, and recorded once in the audit log.
    let mut image = vfs.image();
    corrupt_image(&mut image, b"SEAWALL\x01");
    let vfs = MemVfs::from_image(image);
    let (engine, report) = Engine::open_in(vfs.clone(), small_chunks()).unwrap();
    assert!(report.is_alarm() && report.quarantined.len() == 1, "{report}");
    assert_eq!(acts(&vfs), [Act::Created, Act::Restored, Act::Mended]);
    drop(engine);
    drop(Engine::open_in(vfs.clone(), small_chunks()).unwrap());
    assert_eq!(acts(&vfs), [Act::Created, Act::Restored, Act::Mended]);
}

#[test]
fn a_scrub_records_its_findings_in_the_audit_log() {
    let (vfs, engine, named) = open(&closed([3]));
    assert_eq!(named, [], "a sealed segment's entries are not read at open");
    assert_eq!(engine.scrub(u64::MAX).unwrap().lost, [lost(3, 3)]);
    assert_eq!(acts(&vfs), [Act::Created, Act::Found]);
    engine.scrub(u64::MAX).unwrap();
    assert_eq!(acts(&vfs), [Act::Created, Act::Found], "a known loss is not logged again");
}

#[test]
fn a_missing_audit_log_is_reported_once_and_recreated() {
    let mut image = closed([]);
    image.files.remove(seawall_format::evidence::NAME);
    let vfs = MemVfs::from_image(image);
    let (engine, report) = Engine::open_in(vfs.clone(), small_chunks()).unwrap();
    assert!(report.is_alarm() && report.lost.is_empty(), "{report}");
    assert_eq!(acts(&vfs), [Act::Mended]);
    drop(engine);
    let _ = open_intact(&vfs, small_chunks());
}

/// A corrupt metadata file is quarantined before it is recreated. A missing one leaves nothing to quarantine.
#[test]
fn a_truncated_metadata_file_is_quarantined() {
    let whole = closed([]);
    let truncated = [("EVIDENCE", Some(4096)), ("HIGHWATER", Some(30)), ("HIGHWATER", Some(0))];
    for (name, left) in truncated.into_iter().chain([("EVIDENCE", None), ("HIGHWATER", None)]) {
        let mut image = whole.clone();
        let content = image.read(name).unwrap();
        match left {
            Some(len) => image.put(name, &content[..len]),
            None => drop(image.files.remove(name)),
        }
        let vfs = MemVfs::from_image(image);
        let (engine, report) = Engine::open_in(vfs.clone(), small_chunks()).unwrap();
        assert!(report.repaired.iter().any(|repair| repair.file == name), "{report:?}");
        let kept = report.quarantined.iter().map(|copy| vfs.image().read(copy).unwrap()).collect::<Vec<_>>();
        let expected = left.filter(|len| *len > 0).map(|len| content[..len].to_vec());
        assert_eq!(kept, expected.into_iter().collect::<Vec<_>>(), "{name}");
        let noted = Store::evidence_in(&vfs).unwrap().events.pop().unwrap().event;
        assert!(noted.text.starts_with(name) && noted.bytes == (0..u64::MAX), "{noted:?}");
        drop(engine);
    }
}

#[test]
fn memberships_are_readable_from_a_store_that_fails_to_open() {
    let (vfs, engine) = store();
    let member =
        |index, data: &[u8]| Entry { kind: seawall::EntryKind::Membership, ..Entry::command(index, 1, data) };
    engine.append(G, &[member(6, b"a b c"), member(7, b"a b d")]).unwrap();
    staged(&engine, G, LogId::new(6, 1), b"a b c", b"content").publish().unwrap();
    drop(engine);
    let told = |vfs: &MemVfs| -> Vec<(u64, Vec<u8>)> {
        let all = Store::memberships_in(vfs).unwrap();
        all.into_iter().map(|m| (m.id.index.0, m.data)).collect()
    };
    let all = [(6, b"a b c".to_vec()), (6, b"a b c".to_vec()), (7, b"a b d".to_vec())];
    assert_eq!(told(&vfs), all);
    let mut image = vfs.image();
    image.files.remove("HIGHWATER");
    image.dirs.remove("snapshots");
    image.files.retain(|name, _| !name.starts_with("snapshots/"));
    let vfs = MemVfs::from_image(image);
    let strict = Options { recovery: seawall::RecoveryPolicy::Refuse, ..small_chunks() };
    assert!(matches!(Engine::open_in(vfs.clone(), strict), Err(Error::Corrupt { .. })));
    assert_eq!(told(&vfs), all[1..]);
}

/// Corrupts the last entry of a group in a store that was not closed.
fn corrupt_last_entry(vfs: &MemVfs) -> (Vec<Lost>, Option<seawall::MaybeAcked>) {
    let mut image = vfs.image();
    corrupt_image(&mut image, &LOG.entry(5).data);
    let (_, report) = Engine::open_in(MemVfs::from_image(image), small_chunks()).unwrap();
    (report.lost, report.maybe_acked)
}

/// A store with only the first group and its five entries.
fn one_group(options: Options) -> (MemVfs, Engine<MemVfs>) {
    let (vfs, engine) = store();
    engine.remove_group(G).unwrap();
    engine.remove_group(OTHER).unwrap();
    engine.close().unwrap();
    let (engine, _) = Engine::open_in(vfs.clone(), options).unwrap();
    engine.create_group(G).unwrap();
    LOG.append(&engine, 1..=5);
    (vfs, engine)
}

#[test]
fn a_saved_watermark_distinguishes_corruption_from_a_torn_write() {
    // Nothing proves that the last entry was acknowledged, so it is dropped and reported in `maybe_acked`.
    let (vfs, _engine) = one_group(small_chunks());
    let (named, maybe) = corrupt_last_entry(&vfs);
    let maybe = maybe.unwrap();
    assert!(named.is_empty() && maybe.above < maybe.observed, "{maybe:?}");

    // Once the watermark is saved, the entry is reported as lost and the `maybe_acked` range is empty.
    let (vfs, engine) = one_group(small_chunks());
    engine.maintain().unwrap();
    let (named, maybe) = corrupt_last_entry(&vfs);
    let maybe = maybe.unwrap();
    assert_eq!((named, maybe.above), (vec![lost(5, 5)], maybe.observed));
}

#[test]
fn the_watermark_is_saved_when_idle() {
    let idle = Some(Duration::from_millis(1));
    let options = Options { driver: Driver::Threads, mark_when_idle: idle, ..small_chunks() };
    let (vfs, engine) = one_group(options);
    let store = engine.identity().store;
    let reached = || seawall::internals::read_high_water(&vfs, &store).unwrap().unwrap().position;
    // After the watermark is saved, a single batch is enough to trigger the next save.
    for index in 6..=8 {
        let position = engine.status().durable;
        let is_saved = within(Duration::from_secs(10), || reached() >= position);
        assert!(is_saved, "the watermark was not saved before entry {index}");
        engine.append(G, &[LOG.entry(index)]).unwrap();
    }
}

/// A store with an owned snapshot of the first group in three chunks.
fn with_snapshot() -> (MemVfs, Engine<MemVfs>) {
    let (vfs, engine) = store();
    let content: Vec<u8> = (0..1300_u32).map(|n| n.to_le_bytes()[n as usize % 2]).collect();
    staged(&engine, G, LogId::new(4, 1), b"a b c", &content).publish().unwrap();
    (vfs, engine)
}

#[test]
fn a_snapshot_is_repaired_chunk_by_chunk() {
    let (peer, peers) = with_snapshot();
    let whole = peers.snapshot_reader(G).unwrap();
    assert_eq!(whole.chunks().len(), 3);
    let mut image = peer.image();
    let chunks: Vec<String> = names_ending(&image, ".chunk");
    image.files.remove(&chunks[0]);
    edit(&mut image, &chunks[1], |bytes| *bytes.last_mut().unwrap() ^= 1);

    let (vfs, engine, named) = open(&image);
    assert!(matches!(named[..], [Lost::SnapshotPointer { group: G, .. }]), "{named:?}");
    assert!(matches!(engine.save_vote(G, Vote::new(2, 0, *b"v")), Err(Error::Blocked { .. })));
    let refused = engine.repair_chunk(G, b"not a chunk");
    assert!(matches!(refused, Err(Error::RepairMismatch { .. })), "{refused:?}");
    let damaged = engine.snapshot_reader(G).unwrap().damaged_chunks();
    assert_eq!(damaged.len(), 2);
    // The missing chunk is repaired last.
    for (left, (part, _)) in damaged.iter().enumerate().rev() {
        let raw = whole.read_chunk(part).unwrap();
        assert!(engine.repair_chunk(G, &raw).unwrap());
        assert!(!engine.repair_chunk(G, &raw).unwrap(), "the chunk is already repaired");
        assert_eq!(engine.lost().len(), left);
    }
    engine.save_vote(G, Vote::new(2, 0, *b"v")).unwrap();
    assert_eq!(acts(&vfs), [Act::Created, Act::Found, Act::Found, Act::RestoredChunk, Act::RestoredChunk]);
    let kept = vfs.image().files.keys().filter(|n| n.starts_with("quarantine/")).count();
    assert_eq!(kept, 1, "only the corrupt chunk is quarantined");
    let (_, engine, named) = reopen(&vfs, engine);
    assert_eq!(named, []);
    assert_eq!(snapshot_content(&engine, G).len(), 1300);
}

/// Verification reports any corrupt byte in the trailer of a segment sealed by rotation, and an open repairs it.
#[test]
fn a_corrupt_trailer_is_reported_and_repaired() {
    let (vfs, engine) = store();
    let first = engine.status().segments;
    let mut index = 5;
    while engine.status().segments == first {
        index += 1;
        engine.append(G, &[Entry::command(index, 1, vec![9; 3_000])]).unwrap();
    }
    drop(engine);
    let image = vfs.image();
    let name = format!("{:016x}.seg", 2);
    let whole = image.read(&name).unwrap();
    for at in whole.len() - segment::TrailerBytes::LEN..whole.len() {
        let (mut image, mut bytes) = (image.clone(), whole.clone());
        bytes[at] ^= 16;
        image.put(&name, &bytes);
        let vfs = MemVfs::from_image(image);
        let (looking, _) = Store::open_read_only_in(vfs.clone()).unwrap();
        let damage = looking.verify().unwrap().damage;
        assert!(damage.iter().any(|d| d.file == name && d.what.contains("the footer")), "{at}: {damage:?}");
        let (engine, report) = Engine::open_in(vfs.clone(), small_chunks()).unwrap();
        assert!(report.lost.is_empty() && report.repaired.iter().any(|r| r.file == name), "{at}: {report:?}");
        assert_eq!(report.quarantined.len(), 1, "{report:?}");
        let kept = vfs.image().read(&report.quarantined[0]).unwrap();
        assert!(bytes.ends_with(&kept) && kept.len() < bytes.len(), "only the footer is quarantined");
        assert_eq!(engine.read(G, Index(1)..Index(index), u64::MAX).unwrap().len() as u64, index - 1);
        drop(engine);
        let (looking, report) = Store::open_read_only_in(vfs).unwrap();
        assert_eq!(looking.verify().unwrap().damage, [], "{at}");
        assert!(!report.is_alarm(), "{at}: {report:?}");
    }
}

#[test]
fn a_crash_during_rotation_is_not_a_clean_shutdown() {
    let (vfs, engine, _) = open(&crashed());
    // The rotation seals the active segment, then fails to write the next segment's header.
    vfs.fail(EIO, |call| call.kind == CallKind::Write && call.path.ends_with("4.seg"));
    let mut index = 5;
    while engine.status().poison.is_none() {
        index += 1;
        drop(engine.append(G, &[Entry::command(index, 1, vec![9; 3_000])]));
        assert!(index < 60, "no rotation");
    }
    drop(engine);
    vfs.set_faults(None);
    let (_, report) = Store::open_read_only_in(vfs.clone()).unwrap();
    assert!(!report.clean && report.tail == seawall::Tail::Ended, "{report:?}");
    let engine = open_intact(&vfs, small_chunks());
    engine.close().unwrap();
    assert_eq!(Store::open_read_only_in(vfs).unwrap().1.tail, seawall::Tail::Sealed);
}

/// A restart loop does not push older events out of the audit log.
#[test]
fn a_retried_recovery_logs_each_audit_event_once() {
    let (vfs, _engine) = one_group(small_chunks());
    let mut image = vfs.image();
    corrupt_image(&mut image, &LOG.entry(5).data);
    let newest = newest_segment(&image);
    let len = image.files[&newest].len;
    edit(&mut image, &newest, |bytes| bytes[40] ^= 1);
    let vfs = MemVfs::from_image(image);
    vfs.fail(EIO, |call| call.path.starts_with("quarantine"));
    for _ in 0..10 {
        let refused = Engine::open_in(vfs.clone(), small_chunks()).map(drop);
        assert!(matches!(refused, Err(Error::Io { .. })), "{refused:?}");
    }
    vfs.set_faults(None);
    let (_, report) = Engine::open_in(vfs.clone(), small_chunks()).unwrap();
    assert_eq!(acts(&vfs), [Act::Created, Act::Cut, Act::Mended]);
    let events = Store::evidence_in(&vfs).unwrap().events;
    let (cut, mended) = (&events[1].event, &events[2].event);
    assert_eq!((cut.position, &mended.bytes), (report.position, &(0..len)));
}

/// A corrupt entry is not a loss if later records remove it, even if they are above the durable watermark.
#[test]
fn a_corrupt_entry_removed_by_the_last_records_is_not_lost() {
    let acts: [fn(&Engine<MemVfs>); 4] = [
        |engine| engine.truncate_suffix(G, Index(3)).unwrap(),
        |engine| {
            durably(engine, WriteBatch::new().truncate_suffix(G, Index(3)).append(G, LOG.term(2).entry(3)))
        },
        |engine| compact_to(engine, G, LogId::new(4, 1)),
        |engine| engine.remove_group(G).unwrap(),
    ];
    for (n, act) in acts.into_iter().enumerate() {
        let (vfs, engine) = store();
        act(&engine);
        drop(engine);
        let mut image = vfs.image();
        corrupt_image(&mut image, &LOG.entry(3).data);
        let (vfs, engine, named) = open(&image);
        assert_eq!(named, [], "act {n}");
        assert_eq!(reopen(&vfs, engine).2, [], "act {n}, opened again");
    }
}

/// Consecutive entries of one group and term are reported as one range.
#[test]
fn separate_corruptions_are_reported_separately() {
    let (vfs, engine) = store();
    let later = |index, text: &[u8]| Entry::command(index, 2, text);
    let [ours, theirs] = [later(6, b"a later term"), later(7, b"another group")];
    engine.append(G, std::slice::from_ref(&ours)).unwrap();
    engine.append(OTHER, &[later(6, b"whole"), theirs.clone()]).unwrap();
    engine.commit(G, Index(1)).unwrap();
    drop(engine);
    let mut image = vfs.image();
    [LOG.entry(2), LOG.entry(5), ours, theirs]
        .iter()
        .for_each(|entry| corrupt_image(&mut image, &entry.data));
    let of =
        |group, index| Lost::Entries { group, from: Index(index), to: Index(index), term: Some(Term(2)) };
    assert_eq!(open(&image).2, [lost(2, 2), lost(5, 5), of(G, 6), of(OTHER, 7)]);
}
