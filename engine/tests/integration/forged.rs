//! Forged stores with valid checksums: inconsistent records, and counters close to overflow. An open must return a
//! consistent, usable store or report the problem.

use seawall::internals::{SegmentFact, hostile, look};
use seawall::vfs::mem::{MemFile, MemVfs};
use seawall::vfs::{Access, File, Vfs, write_all_at};
use seawall::{
    CreateOptions, Digest, Engine, Entry, Epoch, Error, Incarnation, Index, LeaderTag, LogId, Lost, Position,
    SegmentId, SnapshotOwner, SnapshotPointer, Store, Vote,
};
use seawall_format::frame::{self, Draft, FrameKind};
use seawall_format::highwater::{self, HighWater};
use seawall_format::layout::Field;
use seawall_format::record::{Kind, Name, Record};
use seawall_format::segment::{Header, file_name, parse_name};
use seawall_format::state::{Checkpoint, Group, Groups};
use seawall_format::types::{END, FULL, Shape};
use seawall_format::{evidence, mend};
use seawall_testkit::fixtures::{G, open_intact, refusal, segments_of, stored, without_threads};

fn created() -> (MemVfs, Shape) {
    let vfs = MemVfs::new();
    let create = CreateOptions { seed: Some([4; 16]), ..segments_of(64 << 10) };
    let identity = Engine::create_in(&vfs, &create).unwrap();
    (vfs, Shape { identity, unit: 512, size: 64 << 10, halvings: 0 })
}

/// A store that was not closed: entries 1 to 5 of term 2, the commit index 2, a vote.
fn left_open() -> (MemVfs, Shape) {
    let (vfs, shape) = created();
    let (engine, _) = Engine::open_in(vfs.clone(), without_threads()).unwrap();
    engine.create_group(G).unwrap();
    engine.save_vote(G, Vote::new(2, 7, *b"vote")).unwrap();
    for index in 1..=5 {
        engine.append(G, &[Entry::command(index, 2, *b"entry")]).unwrap();
    }
    engine.commit(G, Index(2)).unwrap();
    drop(engine);
    (vfs, shape)
}

fn newest(vfs: &MemVfs, shape: &Shape) -> SegmentFact {
    let names = vfs.list("").unwrap();
    let name = names.iter().rfind(|name| parse_name(name).is_some()).unwrap();
    let file = vfs.open(name, Access::Read).unwrap();
    look(&file, parse_name(name).unwrap(), shape, Position(0), false).unwrap()
}

/// Returns a store with one frame per batch above the durable watermark, and the position of the first such record.
fn with_frames(batches: &[Vec<Record>]) -> (MemVfs, Position) {
    let (vfs, shape) = left_open();
    let first = add_frames(&vfs, &shape, batches);
    (vfs, first)
}

/// Writes a frame, and its duplicate if it has one.
fn write_frame(file: &MemFile, draft: &Draft<'_>, place: &frame::Place) -> frame::Header {
    let mut encoded = frame::encode(draft, place);
    let header = encoded.header;
    write_all_at::<MemVfs>(file, &encoded.bytes, u64::from(header.offset)).unwrap();
    if header.twin > 0 {
        encoded.make_twin(place.salt());
        write_all_at::<MemVfs>(file, &encoded.bytes, u64::from(header.offset + header.twin)).unwrap();
    }
    header
}

/// Appends one forged frame per batch to the newest segment.
fn add_frames(vfs: &MemVfs, shape: &Shape, batches: &[Vec<Record>]) -> Position {
    let fact = newest(vfs, shape);
    let scan = fact.scan.unwrap();
    let (mut offset, mut position, mut chain) = (scan.offset, scan.position, scan.chain);
    let file = vfs.open(&file_name(fact.id), Access::ReadWrite).unwrap();
    for records in batches {
        let draft = Draft {
            kind: FrameKind::Batch,
            records,
            echo: &[],
            state: &[],
            first: position.next(),
            mark: scan.mark(),
            chain,
            offset,
            twin: false,
            apart: usize::MAX,
        };
        let header = write_frame(&file, &draft, &scan.header.place());
        (offset, position, chain) = (offset + header.span(), header.last(), header.chain_after());
    }
    scan.position.next()
}

fn record(kind: Kind, index: u64, term: u64, data: &[u8]) -> Record {
    let name = Name {
        kind,
        group: G,
        incarnation: Incarnation(1),
        id: LogId::new(index, term),
        leader: LeaderTag::NONE,
    };
    Record { name, data: data.into() }
}

fn entry(index: u64) -> Record {
    record(Kind::Command, index, 2, b"forged")
}

fn vote(term: u64, rank: u128) -> Record {
    record(Kind::Vote, 0, term, &Record::vote_data(&Vote::new(term, rank, *b"forged")))
}

fn pointer(kind: Kind, index: u64, term: u64, keep_suffix: bool) -> Record {
    let (owner, digest) = (SnapshotOwner::External, Digest([3; 32]));
    let pointer = SnapshotPointer { id: LogId::new(index, term), owner, digest };
    record(kind, index, term, &Record::pointer_data(&pointer, keep_suffix))
}

fn of(change: impl Fn(&mut Name), mut record: Record) -> Record {
    change(&mut record.name);
    record
}

/// Sequences of batches that are valid after the state of [`left_open`].
fn sound() -> Vec<Vec<Vec<Record>>> {
    let cut = |from| record(Kind::Truncate, from, 2, b"");
    vec![
        vec![vec![entry(6), entry(7)], vec![record(Kind::Commit, 7, 0, b"")]],
        vec![vec![cut(3), entry(3)], vec![cut(3)], vec![entry(3), entry(4)]],
        vec![vec![vote(2, 8)], vec![vote(3, 0)]],
        vec![vec![pointer(Kind::Snapshot, 4, 2, false), record(Kind::Compact, 4, 2, b"")], vec![entry(6)]],
        vec![
            vec![pointer(Kind::Snapshot, 9, 5, false), record(Kind::Compact, 9, 5, b"")],
            vec![record(Kind::Command, 10, 5, b"")],
        ],
        vec![vec![pointer(Kind::Install, 4, 2, true)], vec![entry(6)]],
        vec![vec![pointer(Kind::Install, 4, 3, false)], vec![record(Kind::Command, 5, 3, b"")]],
        vec![vec![pointer(Kind::Install, 90, 3, false)], vec![record(Kind::Command, 91, 3, b"")]],
        vec![vec![record(Kind::RemoveGroup, 0, 0, b"")]],
    ]
}

/// Invalid sequences, each with a description and the offset of its first invalid record.
fn unsound() -> Vec<(&'static str, Vec<Vec<Record>>, u64)> {
    let cut = |from| record(Kind::Truncate, from, 2, b"");
    let commit = |index| record(Kind::Commit, index, 0, b"");
    let compact = |upto| record(Kind::Compact, upto, 2, b"");
    let one = |record: Record| vec![vec![record]];
    let after_compaction = |record| vec![sound()[3][0].clone(), vec![record]];
    let create = || record(Kind::CreateGroup, 0, 0, b"");
    vec![
        ("a gap", vec![vec![entry(6)], vec![entry(100)]], 1),
        ("a gap in one frame", vec![vec![entry(6), entry(8)]], 1),
        ("a gap at the first record", one(entry(7)), 0),
        ("a gap after a truncation", vec![vec![cut(3)], vec![entry(6)]], 1),
        ("a duplicate entry", one(entry(5)), 0),
        ("an entry of a lower term", one(of(|name| name.id.term.0 = 1, entry(6))), 0),
        ("an entry of another incarnation", one(of(|name| name.incarnation.0 = 99, entry(6))), 0),
        ("an entry of an unknown group", one(of(|name| name.group.0 = 8, entry(6))), 0),
        ("a truncation above the last", vec![vec![entry(6)], vec![cut(50)]], 1),
        ("a truncation of what is committed", one(cut(2)), 0),
        ("a truncation of what is purged", after_compaction(cut(4)), 2),
        ("a commit index above the last", one(commit(6)), 0),
        ("a commit index that goes back", one(commit(1)), 0),
        ("a compaction above the last", one(compact(9)), 0),
        ("a compaction that goes back", after_compaction(compact(3)), 2),
        ("a group twice", one(of(|name| name.incarnation.0 = 1, create())), 0),
        ("a new group with the wrong incarnation", one(of(|name| name.group.0 = 8, create())), 0),
        ("a malformed vote", one(record(Kind::Vote, 0, 3, b"short")), 0),
        ("a vote that goes back", one(vote(2, 6)), 0),
        ("a malformed snapshot pointer", one(record(Kind::Snapshot, 4, 2, b"short")), 0),
        ("an install that keeps a missing suffix", one(pointer(Kind::Install, 9, 2, true)), 0),
        ("an install that drops what is committed", one(pointer(Kind::Install, 2, 3, false)), 0),
        ("an install below what is purged", after_compaction(pointer(Kind::Install, 3, 2, true)), 2),
    ]
}

/// Reads every entry of every group.
fn read_all(engine: &Engine<MemVfs>) {
    for group in engine.groups() {
        let status = engine.group(group).unwrap();
        assert_eq!(stored(engine, group).len() as u64, status.last.index.0 - status.purged.index.0);
    }
}

#[test]
fn consistent_records_above_the_watermark_are_accepted() {
    for batches in sound() {
        let (vfs, _) = with_frames(&batches);
        let (engine, report) = Engine::open_in(vfs.clone(), without_threads()).unwrap();
        assert!(!report.is_alarm(), "{batches:?}: {report}");
        read_all(&engine);
        engine.close().unwrap();
        let (_, report) = Store::open_read_only_in(vfs).unwrap();
        assert!(report.clean && !report.is_alarm(), "{batches:?}: {report}");
    }
}

#[test]
fn inconsistent_records_above_the_watermark_are_reported() {
    for (what, batches, which) in unsound() {
        let (vfs, first) = with_frames(&batches);
        let position = Position(first.0 + which);
        let named = |lost: &[Lost]| {
            assert!(
                matches!(lost.first(), Some(Lost::Unsound { position: at, .. }) if *at == position),
                "{what}: {lost:?}"
            );
        };
        let before = vfs.image();
        match Engine::open_in(vfs.copy(), without_threads()) {
            Err(Error::Corrupt { report }) => named(&report.lost),
            Err(e) => panic!("{what}: {e}"),
            Ok((engine, report)) => {
                println!("{what}: {report}");
                read_all(&engine);
                panic!("{what} was accepted");
            }
        }
        let (store, report) = Store::open_read_only_in(vfs.clone()).unwrap();
        named(&report.lost);
        drop(store.verify().unwrap());
        assert!(store.records().unwrap().all(|record| record.is_ok()));
        assert_eq!(vfs.image(), before);
    }
}

/// The engine never puts the durable watermark inside a frame. A forged one there covers the whole frame.
#[test]
fn a_watermark_within_a_frame_covers_all_of_it() {
    let (vfs, first) = with_frames(&[vec![entry(6), entry(7), entry(8)], vec![entry(9)]]);
    let (store, segment) = (Store::open_read_only_in(vfs.clone()).unwrap().0.identity().store, SegmentId(2));
    let high = HighWater { epoch: Epoch(2), segment, position: first.next(), evidence: 1 };
    let file = vfs.open(highwater::NAME, Access::ReadWrite).unwrap();
    write_all_at::<MemVfs>(&file, &high.encode(&store), 0).unwrap();
    for _ in 0..2 {
        let engine = open_intact(&vfs, without_threads());
        assert_eq!(engine.group(G).unwrap().last.index, Index(9));
        read_all(&engine);
    }
}

/// Which counter to forge.
#[derive(Clone, Copy, Debug)]
enum At {
    Segment,
    Epoch,
    Position,
    Event,
}

/// Forges a store in which the counter `at` has reached `number`.
fn come_to(at: At, number: u64) -> MemVfs {
    let (vfs, shape) = created();
    vfs.remove(&file_name(SegmentId(1))).unwrap();
    let (mut segment, mut epoch, mut cut) = (SegmentId(1), Epoch(1), Position(9));
    match at {
        At::Segment => segment = SegmentId(number),
        At::Epoch => epoch = Epoch(number),
        At::Position => cut = Position(number),
        At::Event => {
            let file = vfs.open(evidence::NAME, Access::ReadWrite).unwrap();
            let mut raw = [0; evidence::SlotBytes::LEN];
            file.read_at(&mut raw, 0).unwrap();
            mend::put::<evidence::SlotBytes>(&mut raw, "sequence", &number);
            mend::evidence(&mut raw);
            let place = number.wrapping_sub(1) % evidence::SLOTS * evidence::SlotBytes::LEN as u64;
            write_all_at::<MemVfs>(&file, &raw, place).unwrap();
            write_all_at::<MemVfs>(&file, &raw, evidence::SECOND_RING + place).unwrap();
        }
    }
    let high = HighWater { epoch, segment, position: cut, evidence: 1 };
    let file = vfs.open(highwater::NAME, Access::ReadWrite).unwrap();
    for slot in [0, highwater::SECOND_SLOT] {
        write_all_at::<MemVfs>(&file, &high.encode(&shape.identity.store), slot).unwrap();
    }
    let header = Header { segment, epoch, cut, chain: 5, recovered_to: cut, ..Header::first(&shape) };
    begin(&vfs, &header, Group::new(Incarnation(1)), true);
    vfs
}

/// Creates a segment whose state header holds this group.
fn begin(vfs: &MemVfs, header: &Header, group: Group, twin: bool) {
    let (segment, cut) = (header.segment, header.cut);
    vfs.create(&file_name(segment)).unwrap().set_len(header.size).unwrap();
    let state = Checkpoint::encode(header.previous, cut, &Groups::from([(G, group)]));
    let draft = Draft {
        kind: FrameKind::Checkpoint,
        records: &[],
        echo: &[],
        state: &state,
        first: Position(cut.0.saturating_add(1)),
        mark: cut,
        chain: header.chain,
        offset: header.unit,
        twin,
        apart: usize::MAX,
    };
    let file = vfs.open(&file_name(segment), Access::ReadWrite).unwrap();
    write_all_at::<MemVfs>(&file, &header.encode(), 0).unwrap();
    write_frame(&file, &draft, &header.place());
}

/// The state at the durable watermark is too large for a state header and its duplicate. A record above the watermark
/// removes the only group.
#[test]
fn a_state_too_large_for_a_state_header_is_rejected() {
    let (vfs, shape) = created();
    vfs.remove(&file_name(SegmentId(1))).unwrap();
    let mut group = Group::new(Incarnation(1));
    group.vote = Some((Position(2), Vote::new(1, 1, vec![7; 40_000])));
    let cut = Position(9);
    begin(&vfs, &Header { cut, recovered_to: cut, ..Header::first(&shape) }, group, false);
    add_frames(&vfs, &shape, &[vec![record(Kind::RemoveGroup, 0, 0, b"")]]);
    let (store, report) = Store::open_read_only_in(vfs.clone()).unwrap();
    assert!(report.lost.is_empty() && store.groups().is_empty(), "{report}");
    let before = vfs.image();
    let refused = Engine::open_in(vfs.clone(), without_threads()).err();
    assert!(matches!(refused, Some(Error::StateFull { .. })), "{refused:?}");
    assert_eq!(vfs.image(), before);
}

#[test]
fn a_store_with_a_nearly_exhausted_counter_opens_only_read_only() {
    for at in [At::Segment, At::Epoch, At::Position, At::Event] {
        let (engine, _) = Engine::open_in(come_to(at, FULL - 1), without_threads()).unwrap();
        for index in 1..100 {
            engine.append(G, &[Entry::command(index, 1, vec![1; 3000])]).unwrap();
        }
        read_all(&engine);
        engine.close().unwrap();
        for number in [FULL, FULL + 1, END - 2, END - 1] {
            let vfs = come_to(at, number);
            let before = vfs.image();
            let refused = Engine::open_in(vfs.clone(), without_threads()).err();
            assert!(
                matches!(refused, Some(Error::NumbersSpent { found, .. }) if found == number),
                "{at:?} {number}: {refused:?}"
            );
            assert_eq!(vfs.image(), before);
            let (store, report) = Store::open_read_only_in(vfs).unwrap();
            assert!(report.lost.is_empty(), "{at:?} {number}: {report}");
            assert_eq!(store.group(G).unwrap().last.index, Index(0));
        }
    }
}

#[test]
fn out_of_range_counters_on_disk_are_rejected() {
    for at in [At::Segment, At::Epoch, At::Position, At::Event] {
        for number in [END, END + 1, u64::MAX - 2, u64::MAX - 1, u64::MAX] {
            let vfs = come_to(at, number);
            let writable = Engine::open_in(vfs.copy(), without_threads());
            match at {
                // The audit log slot is ignored as invalid.
                At::Event => assert!(writable.is_ok(), "{at:?} {number}"),
                _ => assert!(writable.is_err(), "{at:?} {number}"),
            }
            let files = vfs.image();
            let files: Vec<_> = files.files.iter().map(|(name, f)| (name.as_str(), f.to_bytes())).collect();
            let files: Vec<(&str, &[u8])> = files.iter().map(|(name, bytes)| (*name, &bytes[..])).collect();
            hostile::open_directory(&files);
        }
    }
}

#[test]
fn the_maximum_index_is_accepted_and_higher_ones_are_rejected() {
    let last = Index::LAST.0;
    let above = |index| vec![vec![pointer(Kind::Install, index, 3, false)]];
    let (vfs, _) = with_frames(&above(last));
    let engine = open_intact(&vfs, without_threads());
    let refused = engine.append(G, &[Entry::command(last + 1, 3, *b"")]);
    assert!(matches!(refused, Err(Error::OutOfRange { .. })), "{refused:?}");
    assert!(engine.read(G, Index::LAST..Index(u64::MAX), 1).is_err());
    assert_eq!(engine.read_present(G, Index(0)..Index(u64::MAX), 1).unwrap(), []);
    drop(engine);
    for index in [last + 1, u64::MAX - 1, u64::MAX] {
        // The frame's record index is invalid, so the log ends before it.
        let (vfs, first) = with_frames(&above(index));
        let (engine, report) = Engine::open_in(vfs, without_threads()).unwrap();
        assert_eq!(report.position, Position(first.0 - 1));
        assert_eq!(engine.group(G).unwrap().last, LogId::new(5, 2));
        read_all(&engine);
    }
}

#[test]
fn a_header_with_a_higher_segment_id_reports_that_segment_missing() {
    let (vfs, shape) = created();
    drop(Engine::open_in(vfs.clone(), without_threads()).unwrap());
    let fact = newest(&vfs, &shape);
    let header = Header { segment: SegmentId(99), ..*fact.known_header().unwrap() };
    let file = vfs.open(&file_name(fact.id), Access::ReadWrite).unwrap();
    write_all_at::<MemVfs>(&file, &header.encode(), 0).unwrap();
    // The file has no live data. If this open succeeded it would recycle the file, and the next open would fail.
    let lost = refusal(Engine::open_in(vfs, without_threads()));
    assert_eq!(lost, [Lost::File { name: file_name(SegmentId(99)) }]);
}
