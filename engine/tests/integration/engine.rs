//! The engine's public API, on the simulated disk and on a real one.

use std::io::Read;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use seawall::internals::look;
use seawall::vfs::mem::{CallKind, MemVfs, Op};
use seawall::vfs::{Access, File, Vfs, write_all_at};
use seawall::{
    CreateOptions, Digest, Driver, Engine, Entry, Error, GroupId, Index, LogId, Lost, Options, Outcome,
    Position, RollbackGuard, Store, Vote, WriteBatch,
};
use seawall_format::segment::{file_name, parse_name};
use seawall_format::types::Shape;
use seawall_testkit::faults::{EIO, Inject};
use seawall_testkit::fixtures::{
    G, Log, aligned_segments_of, compact_to, dir_with_group, durably, locate, names_ending, new_store,
    newest_segment, open_intact, refusal, segments_of, small_chunks, snapshot_content, staged, stored,
    submit, with_group,
};

fn small() -> CreateOptions {
    CreateOptions { seed: Some([9; 16]), ..segments_of(16 << 10) }
}

fn fresh() -> (MemVfs, Engine<MemVfs>) {
    let vfs = new_store(&small());
    let (engine, report) = Engine::open_in(vfs.clone(), small_chunks()).unwrap();
    assert!(report.clean && !report.is_alarm(), "{report:?}");
    engine.create_group(G).unwrap();
    (vfs, engine)
}

fn shape_of(engine: &Engine<MemVfs>) -> Shape {
    Shape { identity: engine.identity(), unit: small().unit, size: small().segment_bytes, halvings: 0 }
}

fn reopen(vfs: &MemVfs, engine: Engine<MemVfs>) -> Engine<MemVfs> {
    drop(engine);
    open_intact(vfs, small_chunks())
}

const LOG: Log = Log::text(18);

#[test]
fn acknowledged_writes_survive_a_reopen() {
    let (vfs, engine) = fresh();
    engine.append(G, &[LOG.entry(1), LOG.entry(2), LOG.entry(3)]).unwrap();
    engine.save_vote(G, Vote::new(2, 5, *b"candidate")).unwrap();
    engine.commit(G, Index(2)).unwrap();
    engine.truncate_suffix(G, Index(3)).unwrap();
    engine.append(G, &[LOG.term(2).entry(3)]).unwrap();
    let before = engine.group(G).unwrap();
    let entries = stored(&engine, G);
    let engine = reopen(&vfs, engine);
    assert_eq!(engine.group(G).unwrap(), before);
    assert_eq!(stored(&engine, G), entries);
    let engine = reopen(&vfs, engine);
    assert_eq!(engine.group(G).unwrap(), before);
    engine.close().unwrap();
    let (engine, report) = Engine::open_in(vfs.clone(), small_chunks()).unwrap();
    assert!(report.clean && report.maybe_acked.is_none());
    assert_eq!(stored(&engine, G), entries);
}

/// Simulates a power loss, which keeps only synced data, after each vote and each reopen.
#[test]
fn acknowledged_writes_survive_a_power_loss() {
    let (vfs, mut engine) = fresh();
    vfs.track();
    let check = |index: u64| {
        let (engine, report) =
            Engine::open_in(MemVfs::from_image(vfs.durable_image()), small_chunks()).unwrap();
        assert!(!report.is_alarm(), "{index}: {report}");
        assert_eq!(engine.group(G).unwrap().vote, Some(Vote::new(index, 0, *b"v")));
        assert_eq!(stored(&engine, G).len() as u64, index);
    };
    for index in 1..=60 {
        engine.append(G, &[Entry::command(index, 1, vec![b'e'; 1_000])]).unwrap();
        engine.save_vote(G, Vote::new(index, 0, *b"v")).unwrap();
        check(index);
        if index % 8 == 0 {
            engine = reopen(&vfs, engine);
            check(index);
        }
    }
}

#[test]
fn many_segments_rotate_reopen_and_recycle() {
    let (vfs, mut engine) = fresh();
    for i in 1..=400 {
        engine.append(G, &[LOG.entry(i)]).unwrap();
        if i % 37 == 0 {
            engine = reopen(&vfs, engine);
        }
        if i % 90 == 0 {
            engine.save_vote(G, Vote::new(i, 0, *b"v")).unwrap();
        }
    }
    assert_eq!(stored(&engine, G).len(), 400);
    assert!(engine.status().segments > 5);
    compact_to(&engine, G, LogId::new(390, 1));
    assert!(engine.status().segments <= 2, "{:?}", engine.status().segments);
    let engine = reopen(&vfs, engine);
    assert_eq!(stored(&engine, G).len(), 10);
    assert_eq!(engine.group(G).unwrap().vote.unwrap().key.term.0, 360);
    assert!(matches!(engine.read(G, Index(3)..Index(4), 9), Err(Error::Compacted { .. })));
    assert!(matches!(engine.read(G, Index(400)..Index(402), 999), Err(Error::PastEnd { .. })));
}

/// However entries are removed, their segments are recycled, up to the number that a store keeps. Each regains its full
/// length, even if a close had truncated it.
#[test]
fn segments_without_live_entries_are_recycled() {
    let install = |engine: &Engine<MemVfs>, index| {
        engine.snapshot_writer(G, LogId::new(index, 1), b"").unwrap().install().unwrap();
    };
    for way in ["truncation", "removal", "snapshot of a part", "snapshot of more"] {
        let (vfs, mut engine) = fresh();
        for index in 1..=120 {
            engine.append(G, &[Entry::command(index, 1, vec![7; 1_000])]).unwrap();
            if index == 5 {
                engine.close().unwrap();
                engine = Engine::open_in(vfs.clone(), small_chunks()).unwrap().0;
            }
        }
        assert!(engine.status().segments > 10);
        match way {
            "truncation" => engine.truncate_suffix(G, Index(1)).unwrap(),
            "removal" => engine.remove_group(G).unwrap(),
            "snapshot of a part" => install(&engine, 119),
            _ => install(&engine, 121),
        }
        engine.maintain().unwrap();
        assert!(engine.status().segments <= 2, "{way}: {}", engine.status().segments);
        let image = vfs.image();
        let spares = image.files.iter().filter(|(name, _)| name.starts_with("spare-"));
        let lengths: Vec<u64> = spares.map(|(_, content)| content.len).collect();
        assert_eq!(lengths, [small().segment_bytes; 8], "{way}");
    }
}

#[test]
fn a_segment_is_kept_until_the_truncation_that_emptied_it_is_durable() {
    let (_, engine) = fresh();
    (1..=60).for_each(|index| engine.append(G, &[Entry::command(index, 1, vec![7; 1_000])]).unwrap());
    drop(engine.write(WriteBatch::new().truncate_suffix(G, Index(1)).clone()).unwrap());
    let flush = engine.begin_flush().unwrap().unwrap();
    let before = engine.status().segments;
    engine.maintain().unwrap();
    assert_eq!(engine.status().segments, before);
    flush.sync().acknowledge().unwrap();
    engine.maintain().unwrap();
    assert_eq!(engine.status().segments, 1);
}

/// Across rotations and recoveries, a footer records the next segment, and a header records where the previous ended.
#[test]
fn adjacent_segments_link_to_each_other() {
    let (vfs, mut engine) = fresh();
    let shape = shape_of(&engine);
    for index in 1..=300 {
        engine.append(G, &[LOG.entry(index)]).unwrap();
        if index % 50 == 0 {
            engine = reopen(&vfs, engine);
        }
    }
    drop(engine);
    let names = vfs.list("").unwrap();
    let segments: Vec<_> = names.iter().filter_map(|name| parse_name(name)).collect();
    let fact = |id| {
        let file = vfs.open(&file_name(id), Access::Read).unwrap();
        look(&file, id, &shape, Position(0), false).unwrap()
    };
    assert!(segments.len() > 10, "{segments:?}");
    for pair in segments.windows(2) {
        let (before, after) = (fact(pair[0]), fact(pair[1]));
        let (trailer, header) = (before.trailer().unwrap(), after.known_header().unwrap());
        assert_eq!((trailer.next, header.previous), (pair[1], pair[0]));
        assert_eq!((trailer.position, trailer.chain), (header.cut, header.chain), "{pair:?}");
        assert!(before.len <= shape.size, "{pair:?}");
    }
}

/// A vote is stored twice and survives one corrupt copy. The corruption is reported unless it could be a torn write.
#[test]
fn a_corrupt_vote_is_recovered_from_its_duplicate_frame() {
    for marked in [false, true] {
        let (vfs, engine) = fresh();
        engine.append(G, &[LOG.entry(1)]).unwrap();
        let vote = Vote::new(2, 0, *b"who gets the vote");
        engine.save_vote(G, vote.clone()).unwrap();
        if marked {
            engine.maintain().unwrap();
        }
        let shape = shape_of(&engine);
        engine.abandon();
        drop(engine);
        let (name, at) = locate(&vfs.image(), &vote.data);
        let (file, at) = (vfs.open(&name, Access::ReadWrite).unwrap(), at as u64);
        write_all_at::<MemVfs>(&file, b"W", at).unwrap();
        let unit = u64::from(shape.unit);
        let first = at / unit * unit;
        let damage = Store::open_read_only_in(vfs.clone()).unwrap().0.verify().unwrap().damage;
        let named: Vec<_> = damage.iter().map(|damage| (damage.from, damage.to)).collect();
        assert_eq!(named, if marked { vec![(first, first + unit)] } else { vec![] });
        let (engine, report) = Engine::open_in(vfs.clone(), small_chunks()).unwrap();
        assert_eq!(
            (report.repaired.len(), report.quarantined.len()),
            (usize::from(marked), usize::from(marked)),
            "{report}"
        );
        assert_eq!(engine.group(G).unwrap().vote, Some(vote));
        assert_eq!(Store::open_read_only_in(vfs.clone()).unwrap().0.verify().unwrap().damage, []);
        if !marked {
            // A frame above the durable watermark is copied to the new segment, and the old segment ends before it.
            let fact = look(&file, parse_name(&name).unwrap(), &shape, Position(0), false).unwrap();
            assert_eq!(u64::from(fact.trailer().unwrap().cut), first);
        }
    }
}

/// The last frame is above the durable watermark.
#[test]
fn recovery_rewrites_records_above_the_watermark() {
    let (vfs, engine) = fresh();
    engine.append(G, &[LOG.entry(1), LOG.entry(2), LOG.entry(3)]).unwrap();
    engine.abandon();
    drop(engine);
    let (_, report) = Engine::open_in(vfs, small_chunks()).unwrap();
    assert_eq!(report.rewritten, 3);
}

#[test]
fn a_log_that_is_compacted_as_it_grows_removes_no_segment() {
    let (vfs, engine) = with_group(&small(), Options::default());
    vfs.record();
    for index in 1..=600 {
        engine.append(G, &[LOG.entry(index)]).unwrap();
        if index % 8 == 0 {
            // Give the background thread time to preallocate segments.
            std::thread::sleep(Duration::from_millis(2));
            compact_to(&engine, G, LogId::new(index, 1));
        }
    }
    drop(engine);
    let (mut rotations, mut removed) = (0, Vec::new());
    for step in vfs.take_trace().steps {
        match step.op {
            Op::Rename { to, .. } => rotations += u32::from(to.ends_with(".seg")),
            Op::Remove { path, .. } => removed.push(path),
            _ => {}
        }
    }
    assert!(rotations > 20, "{rotations}");
    assert_eq!(removed, Vec::<String>::new(), "a deleted segment costs another zero-fill");
}

#[test]
fn foreign_files_with_similar_names_are_left_alone() {
    let (vfs, mut engine) = fresh();
    let names = ["spare-", "spare-0000000000000001.old", "spare-00000000000000FF", "spare-notes"];
    let size = usize::try_from(small().segment_bytes).unwrap();
    for (name, len) in names.into_iter().zip([0, 10, size, size]) {
        vfs.create(name).unwrap().write_at(&vec![7; len], 0).unwrap();
    }
    for index in 1..=2000 {
        engine.append(G, &[LOG.entry(index)]).unwrap();
        if index % 500 == 0 {
            engine = reopen(&vfs, engine);
        }
    }
    drop(engine);
    let (engine, report) = Engine::open_in(vfs.clone(), small_chunks()).unwrap();
    assert!(report.unknown.iter().map(String::as_str).eq(names), "{report:?}");
    drop(engine);
    for (name, len) in names.into_iter().zip([0, 10, size, size]) {
        assert!(vfs.image().files[name].to_bytes() == vec![7; len], "{name} was changed");
    }
}

#[test]
fn repeated_reopens_create_no_additional_files() {
    let (vfs, mut engine) = fresh();
    engine.append(G, &[LOG.entry(1)]).unwrap();
    engine = reopen(&vfs, engine);
    let before = vfs.image().files.len();
    for _ in 0..20 {
        engine = reopen(&vfs, engine);
    }
    assert_eq!(vfs.image().files.len(), before);
    engine.maintain().unwrap();
    assert_eq!(engine.status().reserve, 4);
}

#[test]
fn snapshots_are_published_read_installed_and_retired() {
    let (vfs, engine) = fresh();
    engine.append(G, &[LOG.entry(1), LOG.entry(2), LOG.entry(3)]).unwrap();
    assert!(matches!(engine.compact_prefix(G, Index(2)), Err(Error::NotCovered { .. })));
    let bytes: Vec<u8> = (0..2000u32).map(|n| (n % 251) as u8).collect();
    staged(&engine, G, LogId::new(2, 1), b"members", &bytes).publish().unwrap();
    engine.compact_prefix(G, Index(2)).unwrap();
    let engine = reopen(&vfs, engine);
    let mut reader = engine.snapshot_reader(G).unwrap();
    let mut back = Vec::new();
    reader.read_to_end(&mut back).unwrap();
    assert_eq!((back, reader.membership()), (bytes, &b"members"[..]));
    drop(reader);

    staged(&engine, G, LogId::new(10, 3), b"", b"from the leader").install().unwrap();
    let status = engine.group(G).unwrap();
    assert_eq!((status.first, status.last), (Index(11), LogId::new(10, 3)));
    let files = || vfs.image().files.keys().filter(|n| n.starts_with("snapshots/")).count();
    assert_eq!(files(), 2, "one chunk and one manifest");
    let engine = reopen(&vfs, engine);
    assert_eq!((engine.group(G).unwrap(), files()), (status, 2));
    let stale = engine.snapshot_writer(G, LogId::new(4, 1), b"").unwrap();
    assert!(matches!(stale.install(), Err(Error::StaleSnapshot { .. })));
}

#[test]
fn a_closed_store_has_no_file_of_a_replaced_snapshot() {
    for driver in [Driver::Caller, Driver::Threads] {
        let (vfs, engine) = with_group(&small(), Options { driver, ..small_chunks() });
        engine.append(G, &[LOG.entry(1)]).unwrap();
        for byte in 0..4 {
            let bytes: Vec<u8> = (0..40 * 512u32).map(|n| ((n / 512) as u8) ^ (64 * byte)).collect();
            staged(&engine, G, LogId::new(1, 1), b"", &bytes).publish().unwrap();
            assert_eq!(snapshot_content(&engine, G), bytes);
        }
        engine.close().unwrap();
        let files = vfs.image().files.keys().filter(|n| n.starts_with("snapshots/")).count();
        assert_eq!(files, 41, "forty chunks and one manifest with {driver:?}");
    }
}

#[test]
fn an_invalid_batch_is_rejected_atomically() {
    let (_vfs, engine) = fresh();
    let mut batch = WriteBatch::new();
    batch.append(G, LOG.entry(1)).append(G, LOG.entry(3));
    assert!(matches!(engine.write(batch), Err(Error::Gap { .. })));
    assert_eq!(engine.group(G).unwrap().last, LogId::default());
    engine.append(G, &[LOG.term(2).entry(1)]).unwrap();
    engine.append(G, &[LOG.term(2).entry(1)]).unwrap();
    let other = Entry::command(1, 2, *b"other");
    assert!(matches!(engine.append(G, &[other]), Err(Error::Conflict { .. })));
    assert!(matches!(engine.append(G, &[LOG.term(3).entry(1)]), Err(Error::WouldOverwrite { .. })));
    assert!(matches!(engine.append(G, &[LOG.entry(2)]), Err(Error::TermRegression { .. })));
    let snapshot = engine.record_external_snapshot(G, LogId::new(1, 1), Digest([1; 32]));
    assert!(matches!(snapshot, Err(Error::Conflict { .. })), "the log has this index with another term");
    engine.save_vote(G, Vote::new(3, 1, *b"a")).unwrap();
    assert!(matches!(engine.save_vote(G, Vote::new(3, 0, *b"b")), Err(Error::StaleVote { .. })));
    assert!(matches!(engine.commit(G, Index(2)), Err(Error::CommitOutOfRange { .. })));
    engine.commit(G, Index(1)).unwrap();
    assert!(matches!(engine.truncate_suffix(G, Index(1)), Err(Error::Committed { .. })));
    let big = Entry::command(2, 3, vec![0; 5000]);
    assert!(matches!(engine.append(G, &[big]), Err(Error::TooLarge { .. })));
}

#[test]
fn a_second_writer_is_locked_out_and_a_reader_is_not() {
    let (vfs, engine) = fresh();
    engine.append(G, &[LOG.entry(1)]).unwrap();
    assert!(matches!(Engine::open_in(vfs.clone(), small_chunks()), Err(Error::Locked)));
    let before = vfs.image();
    let (store, report) = Store::open_read_only_in(vfs.clone()).unwrap();
    assert!(report.lost.is_empty());
    assert_eq!(store.read(G, Index(1)..Index(2), 99).unwrap(), [LOG.entry(1)]);
    let records: Vec<_> = store.records().unwrap().map(|r| r.unwrap().kind).collect();
    assert_eq!(records, ["create_group", "command"]);
    assert_eq!(store.verify().unwrap().damage, []);
    assert_eq!(vfs.image().files, before.files);
}

#[test]
fn a_recreated_group_inherits_nothing_from_the_old_one() {
    let (vfs, engine) = fresh();
    engine.append(G, &[LOG.entry(1), LOG.entry(2)]).unwrap();
    engine.remove_group(G).unwrap();
    assert!(matches!(engine.group(G), Err(Error::UnknownGroup { .. })));
    engine.create_group(G).unwrap();
    let engine = reopen(&vfs, engine);
    assert_eq!(engine.group(G).unwrap().last, LogId::default());
    engine.append(G, &[LOG.term(7).entry(1)]).unwrap();
    let engine = reopen(&vfs, engine);
    assert_eq!(stored(&engine, G), [LOG.term(7).entry(1)]);
}

#[test]
fn flushes_overlap_and_acknowledge_in_order() {
    let (vfs, engine) = fresh();
    let write = |i| engine.write(LOG.batch([i])).unwrap();
    let (one, first) = (write(1), engine.begin_flush().unwrap().unwrap());
    let (two, second) = (write(2), engine.begin_flush().unwrap().unwrap());
    second.sync().acknowledge().unwrap();
    assert_eq!((one.outcome(), two.outcome()), (None, None));
    first.sync().acknowledge().unwrap();
    assert_eq!((one.outcome(), two.outcome()), (Some(Outcome::Durable), Some(Outcome::Durable)));
    assert_eq!(engine.group(G).unwrap().durable_last, Index(2));
    let engine = reopen(&vfs, engine);
    assert_eq!(stored(&engine, G).len(), 2);
}

/// Dropping a flush completes it: as `Durable` if it was synced, otherwise as `Unknown`. An fsync error is reported.
#[test]
fn dropping_a_flush_completes_it() {
    let (vfs, engine) = fresh();
    let write = |i| (engine.write(LOG.batch([i])).unwrap(), engine.begin_flush().unwrap().unwrap());
    let (ticket, flush) = write(1);
    drop(flush.sync());
    assert_eq!(ticket.outcome(), Some(Outcome::Durable));
    let (ticket, flush) = write(2);
    let queued = engine.write(LOG.batch([3])).unwrap();
    drop(flush);
    assert_eq!([ticket.outcome(), queued.outcome()], [Outcome::Unknown, Outcome::NotDurable].map(Some));
    assert!(matches!(engine.append(G, &[LOG.entry(3)]), Err(Error::Poisoned { .. })));

    let engine = reopen(&vfs, engine);
    let ticket = engine.write(LOG.batch([3])).unwrap();
    let flush = engine.begin_flush().unwrap().unwrap();
    vfs.fail(EIO, |call| call.kind == CallKind::SyncData);
    assert!(matches!(flush.sync().acknowledge(), Err(Error::Poisoned { .. })));
    assert_eq!(ticket.outcome(), Some(Outcome::Unknown));
}

/// The callbacks belong to one frame and are registered out of order.
#[test]
fn callbacks_run_in_log_order() {
    let (_, engine) = fresh();
    let mut tickets: Vec<_> = (1..=4).map(|i| engine.write(LOG.batch([i])).unwrap()).collect();
    let positions: Vec<_> = tickets.iter().map(|ticket| ticket.position()).collect();
    assert_eq!(positions.last(), Some(&engine.status().submitted));
    let called = Arc::new(Mutex::new(Vec::new()));
    for (n, at) in [2, 0, 1, 0].into_iter().enumerate() {
        let (ticket, called) = (tickets.remove(at), called.clone());
        let position = ticket.position();
        let callback = move |_| called.lock().unwrap().push(position);
        // Without background threads, both callbacks run on the calling thread.
        if n % 2 == 0 { ticket.signal(callback) } else { ticket.on_durable(callback) }
    }
    engine.begin_flush().unwrap().unwrap().sync().acknowledge().unwrap();
    assert_eq!(*called.lock().unwrap(), positions);
}

/// After an I/O error the contents of the disk are unknown, even if it was a maintenance write that failed.
#[test]
fn a_failed_maintenance_write_poisons_the_handle() {
    let (vfs, engine) = fresh();
    vfs.fail(EIO, |call| call.kind == CallKind::Write && call.path == "HIGHWATER");
    assert!(matches!(engine.maintain(), Err(Error::Io { .. })));
    assert!(engine.status().poison.is_some());
    assert!(matches!(engine.append(G, &[LOG.entry(1)]), Err(Error::Poisoned { .. })));
}

#[test]
fn threads_share_syncs_on_a_real_disk() {
    let dir = tempfile::tempdir().unwrap();
    let create = aligned_segments_of(1 << 20);
    Engine::create(dir.path().join("s"), &create).unwrap();
    let (engine, _) = Engine::open(dir.path().join("s"), Options::default()).unwrap();
    let [called, signalled] = [(); 2].map(|()| std::sync::Arc::new(std::sync::Mutex::new(Vec::new())));
    std::thread::scope(|scope| {
        for g in 0..8 {
            let engine = &engine;
            scope.spawn(move || {
                let group = GroupId(g);
                engine.create_group(group).unwrap();
                LOG.of(group).append(engine, 1..=50);
            });
        }
    });
    for i in 51..=60 {
        let batch = LOG.of(GroupId(0)).batch([i]);
        let (called, signalled) = (called.clone(), signalled.clone());
        let callback = move |o| called.lock().unwrap().push((i, o));
        match i % 3 {
            0 => assert_eq!(engine.write_then(batch, callback).unwrap(), engine.status().submitted),
            1 => engine.write(batch).unwrap().on_durable(callback),
            _ => engine.write(batch).unwrap().signal(move |o| signalled.lock().unwrap().push((i, o))),
        }
    }
    let refused =
        engine.write_then(LOG.of(GroupId(0)).batch([99]), |_| panic!("the callback of a rejected batch ran"));
    assert!(matches!(refused, Err(Error::Gap { .. })));
    durably(&engine, &LOG.of(GroupId(0)).batch([61]));
    engine.close().unwrap();
    let told =
        |signal: bool| (51..=60).filter(move |i| (i % 3 == 2) == signal).map(|i| (i, Outcome::Durable));
    assert!(called.lock().unwrap().iter().copied().eq(told(false)));
    assert!(signalled.lock().unwrap().iter().copied().eq(told(true)));
    let (engine, report) = Engine::open(dir.path().join("s"), Options::default()).unwrap();
    assert!(report.clean);
    assert_eq!(engine.groups().len(), 8);
    assert_eq!(engine.group(GroupId(0)).unwrap().last.index, Index(61));
}

/// Small entries are copied into the frame and large ones are written from their own buffers. Both take several writes.
#[test]
fn a_frame_of_several_pieces_reads_back() {
    let dir = tempfile::tempdir().unwrap();
    let sizes = [vec![0, 3 << 20, 1, 40_000, 0], vec![300; 9000], std::iter::repeat_n(65_537, 40).collect()];
    for unit in [512, 4096] {
        let store = dir.path().join(unit.to_string());
        let create = CreateOptions { unit, ..aligned_segments_of(16 << 20) };
        let engine = dir_with_group(&store, &create, Options::default());
        let mut all = Vec::new();
        for sizes in &sizes {
            let next = all.len() as u64 + 1;
            let entries = (next..).zip(sizes).map(|(index, size)| {
                let data: Vec<u8> = (index..).map(|n| (n % 251) as u8).take(*size).collect();
                Entry::command(index, 1, data)
            });
            let entries: Vec<_> = entries.collect();
            engine.append(G, &entries).unwrap();
            all.extend(entries);
        }
        assert!(stored(&engine, G) == all);
        drop(engine);
        let (engine, report) = Engine::open(&store, Options::default()).unwrap();
        assert!(!report.clean, "{report:?}");
        assert!(stored(&engine, G) == all);
        engine.close().unwrap();
    }
}

/// Preallocation hangs, but a batch that fits in the active segment still commits and runs its callback.
#[test]
fn a_hung_preallocation_does_not_block_commits() {
    let (vfs, engine) =
        with_group(&CreateOptions { segment_bytes: 256 << 10, ..small() }, Options::default());
    let hang = vfs.hang(|call| call.path.starts_with("spare-") && call.kind == CallKind::Write);
    Log::text(16 << 10).append(&engine, 1..=8);
    assert!(hang.wait(), "half of the segment is written");
    let (done, outcome) = mpsc::channel();
    engine.write_then(LOG.batch([9]), move |outcome| done.send(outcome).unwrap()).unwrap();
    assert_eq!(outcome.recv_timeout(Duration::from_secs(60)), Ok(Outcome::Durable));
    drop(hang);
    engine.close().unwrap();
}

/// Both batches are in flight together. The first to complete must release only its own share of the counts.
#[test]
fn in_flight_bytes_return_to_zero_after_a_batch_without_payload() {
    let (_, engine) = fresh();
    let begin = |batch: &WriteBatch| (submit(&engine, batch), engine.begin_flush().unwrap().unwrap());
    let (append, first) = begin(&LOG.batch([1]));
    let (commit, second) = begin(WriteBatch::new().commit(G, Index(1)));
    [first, second].into_iter().for_each(|flush| flush.sync().acknowledge().unwrap());
    assert_eq!([append.wait(), commit.wait()], [Outcome::Durable; 2]);
    assert_eq!(engine.status().in_flight_bytes, 0);
}

/// The newest segment is deleted after a crash, and the open must report it as missing.
#[test]
fn a_missing_newest_segment_is_reported() {
    let (vfs, engine) = fresh();
    engine.append(G, &[LOG.entry(1)]).unwrap();
    engine.close().unwrap();
    let (engine, _) = Engine::open_in(vfs.clone(), small_chunks()).unwrap();
    engine.append(G, &[LOG.entry(2)]).unwrap();
    drop(engine);
    let mut image = vfs.image();
    let newest = newest_segment(&image);
    image.files.remove(&newest);
    let lost = refusal(Engine::open_in(MemVfs::from_image(image.clone()), small_chunks()));
    assert_eq!(lost, [Lost::File { name: newest }]);
    // If the high-water file is missing too, the end of the log is unknown, and that is reported.
    image.files.remove("HIGHWATER");
    let (_, report) = Engine::open_in(MemVfs::from_image(image), small_chunks()).unwrap();
    assert!(report.is_alarm() && report.maybe_acked.is_some(), "{report:?}");
}

#[test]
fn a_missing_middle_segment_is_reported_as_lost_entries() {
    let (vfs, engine) = fresh();
    LOG.append(&engine, 1..=100);
    drop(engine);
    vfs.remove(&names_ending(&vfs.image(), ".seg")[1]).unwrap();
    let lost = Engine::open_in(vfs, small_chunks()).unwrap().1.lost;
    let [Lost::Entries { group: G, from, to, .. }] = lost[..] else { panic!("{lost:?}") };
    assert!(Index(1) < from && from < to && to < Index(100), "{lost:?}");
}

#[test]
fn the_rollback_guard_rejects_a_rolled_back_directory() {
    let (vfs, engine) = fresh();
    engine.append(G, &[LOG.entry(1)]).unwrap();
    let old = vfs.image();
    engine.append(G, &[LOG.entry(2)]).unwrap();
    let seen = RollbackGuard { epoch: engine.epoch(), commits: [(G, Index(2))].into() };
    drop(engine);
    let open = |image, witness: &RollbackGuard| {
        let options = Options { witness: Some(witness.clone()), ..small_chunks() };
        Engine::open_in(MemVfs::from_image(image), options).map(|(engine, _)| engine.epoch())
    };
    let next = open(vfs.image(), &seen).unwrap();
    assert!(next > seen.epoch);
    let refused = open(old, &seen).unwrap_err();
    assert!(
        matches!(refused, Error::RolledBack { what: "commit index", witnessed: 2, found: 1, .. }),
        "{refused}"
    );
    let refused = open(vfs.image(), &RollbackGuard { epoch: next, ..RollbackGuard::default() }).unwrap_err();
    assert!(matches!(refused, Error::RolledBack { what: "epoch", .. }), "{refused}");
}

/// Dropping a handle stops its threads in any state. If the driver thread checks for work just before the drop and goes
/// to sleep just after it, a lost wake-up would hang the drop.
#[test]
fn drop_never_waits_for_a_sleeping_driver() {
    let (done, ended) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let threads = Options { chunk_bytes: 512, ..Options::default() };
        // Every open adds a segment that later opens must read, so the 1,000 rounds are spread over 50 stores.
        for (vfs, index) in (0..50).flat_map(|_| std::iter::repeat(fresh().0).zip(1..=20)) {
            let (engine, _) = Engine::open_in(vfs.clone(), threads.clone()).unwrap();
            let ticket = engine.write(LOG.batch([index])).unwrap();
            // Dropping the ticket leaves the batch to the driver thread, which races with the engine's drop.
            let position = ticket.position();
            drop(ticket);
            while index % 2 == 0 && engine.status().durable < position {
                std::thread::yield_now();
            }
            drop(engine);
            let (engine, _) = Engine::open_in(vfs.clone(), small_chunks()).unwrap();
            if engine.group(G).unwrap().last.index != Index(index) {
                engine.append(G, &[LOG.entry(index)]).unwrap();
            }
        }
        done.send(()).unwrap();
    });
    ended.recv_timeout(std::time::Duration::from_secs(300)).expect("every drop returns");
}
