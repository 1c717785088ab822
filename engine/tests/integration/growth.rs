//! Stores with growing segments: their disk usage, and that every admitted batch has space.

use std::sync::Arc;

use proptest::prelude::*;
use seawall::vfs::mem::{CallKind, MemVfs};
use seawall::{
    CreateOptions, Digest, Driver, Engine, Entry, Error, GroupId, Index, LogId, MergePolicy, Options,
    Outcome, Vote, WriteBatch,
};
use seawall_testkit::faults::{EIO, Inject};
use seawall_testkit::fixtures::{Log, corrupt, durably, new_store, open_intact};

const G: GroupId = GroupId(0);
const KIB: u64 = 1024;

fn open(vfs: &MemVfs, driver: Driver) -> Engine<MemVfs> {
    open_intact(vfs, Options { driver, ..Options::default() })
}

/// A store with one group, whose segments grow from `first` KiB to `full` KiB.
fn fresh(first: u64, full: u64, unit: u32) -> (MemVfs, Engine<MemVfs>) {
    let (first_segment_bytes, segment_bytes) = (first * KIB, full * KIB);
    let vfs =
        new_store(&CreateOptions { first_segment_bytes, segment_bytes, unit, ..CreateOptions::new(1, 1) });
    let engine = open(&vfs, Driver::Caller);
    engine.create_group(G).unwrap();
    (vfs, engine)
}

/// The sizes in KiB of the files whose names contain `part`.
fn lengths(vfs: &MemVfs, part: &str) -> Vec<u64> {
    let files = vfs.image().files.into_iter();
    files.filter(|(name, _)| name.contains(part)).map(|(_, file)| file.len / KIB).collect()
}

fn entries(engine: &Engine<MemVfs>, count: u64, bytes: usize) -> WriteBatch {
    let last = engine.group(G).unwrap().last.index.0;
    Log::text(bytes).of(G).batch(last + 1..=last + count)
}

fn vote(engine: &Engine<MemVfs>, bytes: usize) -> WriteBatch {
    let term = engine.group(G).unwrap().vote.map_or(1, |vote| vote.key.term.0 + 1);
    WriteBatch::new().vote(G, Vote::new(term, 0, vec![7; bytes])).clone()
}

fn compaction(engine: &Engine<MemVfs>) -> WriteBatch {
    let last = engine.group(G).unwrap().last;
    WriteBatch::new().external_snapshot(G, last, Digest([1; 32])).compact_prefix(G, last.index).clone()
}

/// A repair needs to seal a large segment early, but the disk only has space for a small one.
#[test]
fn an_early_seal_cannot_take_the_space_of_queued_batches() {
    for free in (0..160).step_by(16) {
        let (vfs, engine) = fresh(16, 256, 512);
        while lengths(&vfs, ".seg").last() != Some(&256) {
            durably(&engine, &entries(&engine, 1, 3000));
        }
        let victim = Entry::command(engine.group(G).unwrap().last.index.0 + 1, 1, *b"to be corrupted");
        engine.append(G, std::slice::from_ref(&victim)).unwrap();
        corrupt(&vfs, &victim.data);
        vfs.leave_free(free * KIB / 512);
        let queued: Vec<_> = (0..40).map(|_| engine.write(entries(&engine, 1, 3000)).unwrap()).collect();
        assert!(matches!(engine.repair(G, &victim), Err(Error::NoSpace { .. })));
        for ticket in queued {
            assert_eq!(ticket.wait(), Outcome::Durable, "{free} KiB: {:?}", engine.status().poison);
        }
    }
}

#[test]
fn votes_and_restarts_do_not_grow_a_store() {
    let (vfs, create) = (MemVfs::new(), CreateOptions::new(1, 1));
    Engine::create_in(&vfs, &create).unwrap();
    assert_eq!((create.initial_bytes(), lengths(&vfs, "").iter().sum()), (1280 * KIB, 1280 + 80));
    open(&vfs, Driver::Caller).create_group(G).unwrap();
    for term in 0..5 {
        let engine = open(&vfs, Driver::Caller);
        (0..100).for_each(|rank| engine.save_vote(G, Vote::new(term, rank, *b"me")).unwrap());
        assert_eq!(lengths(&vfs, "").iter().sum::<u64>(), 1280 + 80);
    }
}

#[test]
fn segments_double_in_size_and_a_compacted_store_uses_two_and_a_half() {
    let (vfs, engine) = fresh(32, 512, 512);
    (0..800).for_each(|_| durably(&engine, &entries(&engine, 1, 2000)));
    assert_eq!(lengths(&vfs, ".seg"), [32, 64, 128, 256, 512, 512, 512, 512]);
    durably(&engine, &compaction(&engine));
    engine.maintain().unwrap();
    // From here on, recycled segments must suffice.
    vfs.fail(EIO, |call| call.kind == CallKind::Create);
    for _ in 0..40 {
        (0..20).for_each(|_| durably(&engine, &entries(&engine, 1, 2000)));
        durably(&engine, &compaction(&engine));
        engine.maintain().unwrap();
        assert_eq!((lengths(&vfs, ".seg"), lengths(&vfs, "spare").iter().sum()), (vec![512], 512 + 4 * 64));
    }
}

const NEVER_QUIET: MergePolicy =
    MergePolicy { age: std::time::Duration::MAX, dead_bytes: u64::MAX, ..MergePolicy::EAGER };

/// A store that has just compacted many segments, and keeps four.
fn busy() -> (MemVfs, Engine<MemVfs>) {
    let (vfs, _) = fresh(32, 512, 512);
    let (engine, _) =
        Engine::open_in(vfs.clone(), Options { merge: Some(NEVER_QUIET), ..Options::default() }).unwrap();
    (0..1600).for_each(|_| durably(&engine, &entries(&engine, 1, 2000)));
    durably(&engine, &compaction(&engine));
    engine.maintain().unwrap();
    engine.merge(&NEVER_QUIET).unwrap();
    assert_eq!(lengths(&vfs, "spare").len(), 8);
    (vfs, engine)
}

#[test]
fn surplus_segments_are_freed_when_idle_on_a_full_disk_or_at_close() {
    let ends: [fn(&MemVfs, Engine<MemVfs>); 3] = [
        |_, engine| drop(engine.merge(&MergePolicy::EAGER).unwrap()),
        |vfs, engine| {
            vfs.leave_free(0);
            engine.merge(&NEVER_QUIET).unwrap();
        },
        |_, engine| engine.close().unwrap(),
    ];
    for end in ends {
        let (vfs, engine) = busy();
        end(&vfs, engine);
        assert_eq!(lengths(&vfs, "spare").len(), 5);
    }
}

#[test]
fn a_batch_that_needs_a_segment_does_not_wait_until_all_dead_ones_are_removed() {
    let (vfs, engine) = fresh(64, 64, 512);
    (0..150).for_each(|_| durably(&engine, &entries(&engine, 1, 10_000)));
    durably(&engine, &compaction(&engine));
    let before = lengths(&vfs, "").len();
    (0..7).for_each(|_| durably(&engine, &entries(&engine, 1, 10_000)));
    assert_eq!(lengths(&vfs, "").len(), before - 1);
    engine.maintain().unwrap();
    assert!(lengths(&vfs, ".seg").len() <= 3);
}

/// The test detects zero-filling by its fdatasync after each piece. Plain allocation syncs only once.
#[test]
fn segments_are_zero_filled_for_small_frames_unless_a_batch_waits_for_the_background_thread() {
    for (driver, bytes, has_zeros) in
        [(Driver::Caller, 8, true), (Driver::Caller, 12_000, false), (Driver::Threads, 8, false)]
    {
        let (vfs, engine) = fresh(64, 8192, 512);
        engine.close().unwrap();
        let engine = open(&vfs, driver);
        durably(&engine, &entries(&engine, 1, bytes));
        let pieces = vfs.calls(|call| call.kind == CallKind::SyncData && call.path.starts_with("spare"));
        let _taken = engine.write(entries(&engine, 1, 1 << 20)).unwrap();
        assert_eq!(pieces.try_recv().is_ok(), has_zeros, "{driver:?} {bytes}");
    }
}

/// The fault hook appends during each zero-fill write, so the appends always outpace the zero-fill.
#[test]
fn zero_fill_uses_small_writes_during_appends_and_stops_before_the_active_segment_is_full() {
    let (vfs, engine) = fresh(4096, 4096, 4096);
    engine.close().unwrap();
    let (engine, (piece, pieces)) = (Arc::new(open(&vfs, Driver::Threads)), std::sync::mpsc::channel());
    engine.maintain().unwrap();
    let append =
        |engine: &Engine<MemVfs>, count| (0..count).for_each(|_| durably(engine, &entries(engine, 1, 8)));
    let appender = Arc::downgrade(&engine);
    let turn = Arc::new(std::sync::Mutex::new(()));
    let (other, mine) = (turn.clone(), turn.lock().unwrap());
    vfs.set_faults(Some(Arc::new(move |call| {
        if call.kind == CallKind::Write && call.path.starts_with("spare") {
            drop(other.lock());
            append(&*appender.upgrade()?, if call.bytes == 64 << 10 { 100 } else { 0 });
            piece.send((call.offset + call.bytes as u64, call.bytes)).unwrap();
        }
        None
    })));
    append(&engine, 400);
    drop(mine);
    // Four of the 64 pieces are zero-filled. The simulated disk allocates the rest with one write.
    let written: Vec<_> =
        pieces.iter().take_while(|(end, _)| *end < 4 << 20).map(|(_, bytes)| bytes).collect();
    assert_eq!(written, [64 << 10; 4]);
    assert_eq!(engine.status().segments, 1);
}

#[test]
fn queued_batches_keep_their_segments_in_an_idle_store() {
    let (vfs, _) = busy();
    let engine = open(&vfs, Driver::Caller);
    (0..400).for_each(|_| drop(engine.write(entries(&engine, 1, 2000)).unwrap()));
    engine.merge(&MergePolicy::EAGER).unwrap();
    write_all(&vfs, &engine);
}

#[test]
fn the_state_may_outgrow_a_segment_and_all_groups_vote_on_a_full_disk() {
    let (vfs, mut engine) = fresh(16, 128, 512);
    let (groups, refused) = (1..).find_map(|n| Some((n, engine.create_group(GroupId(n)).err()?))).unwrap();
    assert!(matches!(refused, Error::StateFull { .. }), "{refused:?}");
    assert_eq!(groups, 512 * KIB / 5 / 240);
    vfs.leave_free(0);
    for term in 1..=20 {
        let vote = |n| WriteBatch::new().vote(GroupId(n), Vote::new(term, 0, [7; 64])).clone();
        let tickets: Vec<_> = (0..groups).map(|n| engine.write(vote(n)).unwrap()).collect();
        assert!(tickets.iter().all(|ticket| ticket.wait() == Outcome::Durable));
        if term % 7 == 0 {
            drop(engine);
            engine = open(&vfs, Driver::Caller);
        }
    }
}

#[test]
fn on_a_full_disk_a_long_vote_replaces_another_and_a_longer_one_is_refused() {
    let (vfs, engine) = fresh(64, 256, 512);
    durably(&engine, &vote(&engine, 9000));
    engine.create_group(GroupId(1)).unwrap();
    vfs.leave_free(0);
    (0..10).for_each(|_| durably(&engine, &vote(&engine, 9000)));
    let another = || engine.save_vote(GroupId(1), Vote::new(1, 0, vec![7; 9000]));
    assert!(matches!(another(), Err(Error::NoSpace { .. })));
    assert_eq!(engine.group(GroupId(1)).unwrap().vote, None);
    vfs.set_capacity(None);
    another().unwrap();
}

/// A frame with both the entry and the votes would need a new segment, and entries may not use the reserve.
#[test]
fn votes_queued_after_an_entry_do_not_push_it_into_the_reserve() {
    for (first, before) in [64, 256].into_iter().flat_map(|first| (0..12).map(move |n| (first, n))) {
        let (vfs, engine) = fresh(first, 256, 512);
        vfs.leave_free(0);
        let bytes = usize::try_from(first * KIB / 16).unwrap();
        (0..before).for_each(|_| drop(engine.write(entries(&engine, 1, bytes)).map(|ticket| ticket.wait())));
        drop(engine.write(entries(&engine, 2, bytes)));
        (0..first / 2).for_each(|_| drop(engine.write(vote(&engine, 8)).unwrap()));
        durably(&engine, &vote(&engine, 8));
    }
}

/// The queue is several times what the reserve holds.
#[test]
fn votes_are_accepted_after_queued_entries_fill_a_large_segment_on_a_full_disk() {
    let (vfs, engine) = fresh(64, 512, 512);
    while lengths(&vfs, ".seg").last() != Some(&512) {
        durably(&engine, &entries(&engine, 1, 4000));
    }
    vfs.leave_free(0);
    while engine.write(entries(&engine, 1, 4000)).is_ok() {}
    (0..100).for_each(|_| drop(engine.write(vote(&engine, 8)).unwrap()));
    write_all(&vfs, &engine);
}

#[test]
fn a_segment_truncated_to_a_smaller_valid_segment_size_is_reported() {
    let (vfs, engine) = fresh(16, 64, 512);
    (0..50).for_each(|_| durably(&engine, &entries(&engine, 1, 2000)));
    engine.maintain().unwrap();
    let mut long = vfs.image().files;
    long.retain(|name, file| name.ends_with(".seg") && file.len > 16 * KIB);
    assert_eq!(long.len(), 3);
    for (name, file) in long {
        let mut image = vfs.image();
        image.put(&name, &file.to_bytes()[..16 << 10]);
        let opened = Engine::open_in(MemVfs::from_image(image), Options::default()).map(|(_, report)| report);
        let lost = match opened {
            Ok(report) => report.lost,
            Err(Error::Corrupt { report }) => report.lost,
            Err(e) => panic!("{name}: {e}"),
        };
        assert_ne!(lost, [], "{name}");
    }
}

#[test]
fn writes_continue_while_the_reserve_is_replaced() {
    for _ in 0..10 {
        let (vfs, _) = fresh(16, 1024, 512);
        let engine = open(&vfs, Driver::Threads);
        let write = |group| {
            engine.create_group(group).unwrap();
            for index in 1..=60 {
                let data = vec![7; usize::try_from(index * index * group.0 * 2).unwrap()];
                engine.append(group, &[Entry::command(index, 1, data)]).unwrap();
            }
        };
        std::thread::scope(|scope| (1..=4).for_each(|n| drop(scope.spawn(move || write(GroupId(n))))));
        drop(engine);
        vfs.leave_free(0);
        let engine = open(&vfs, Driver::Caller);
        for group in (1..=4).map(GroupId) {
            assert_eq!(engine.read(group, Index(1)..Index(61), u64::MAX).unwrap().len(), 60);
        }
    }
}

/// A second segment, created while a batch waits, would not be zero-filled, and the rotation would use it.
#[test]
fn a_short_queue_preallocates_only_one_segment_beyond_the_reserve() {
    for first in [16, 64] {
        let (vfs, engine) = fresh(first, 64, 512);
        for _ in 0..200 {
            let tickets = [(); 3].map(|()| engine.write(entries(&engine, 1, 200)).unwrap());
            assert!(lengths(&vfs, "spare").len() <= 5, "{:?}", lengths(&vfs, "spare"));
            assert_eq!(tickets.map(|ticket| ticket.wait()), [Outcome::Durable; 3]);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    /// Queued batches are written without creating or opening a file, and in-flight batches can be recovered on a
    /// full disk.
    #[test]
    fn admitted_batches_have_space_at_every_segment_size(
        shape in prop_oneof![Just((16u64, 256u64, 512u32)), Just((16, 100, 512)), Just((64, 512, 4096))],
        steps in proptest::collection::vec((0..16u8, prop_oneof![3 => 0..3_000usize, 1 => 0..25_000usize]), 1..120),
    ) {
        let (vfs, mut engine) = fresh(shape.0, shape.1, shape.2);
        for (n, (step, bytes)) in (1..).zip(steps) {
            let batch = match step {
                0..=5 => entries(&engine, 1, bytes),
                6 => entries(&engine, bytes as u64 / 100, 1),
                7 => vote(&engine, 8),
                8 => vote(&engine, bytes / 2),
                9 => WriteBatch::new().create_group(GroupId(n)).clone(),
                10 if engine.group(G).unwrap().last != LogId::default() => compaction(&engine),
                11 => {
                    vfs.leave_free(if bytes % 2 == 0 { 10 * bytes as u64 / 512 } else { 1 << 21 });
                    drop(engine.maintain());
                    continue;
                }
                _ => {
                    write_all(&vfs, &engine);
                    if step == 15 {
                        drop(engine);
                        engine = open(&vfs, Driver::Caller);
                    }
                    durably(&engine, &vote(&engine, 8));
                    continue;
                }
            };
            if let Err(e @ (Error::Io { .. } | Error::Poisoned { .. })) = engine.write(batch) {
                prop_assert!(false, "{}", e);
            }
        }
        write_all(&vfs, &engine);
    }
}

/// Flushes the queue with as many frames in flight as allowed. After each round, a copy must open on a full disk.
fn write_all(vfs: &MemVfs, engine: &Engine<MemVfs>) {
    vfs.fail(EIO, |call| matches!(call.kind, CallKind::Create | CallKind::Open));
    loop {
        let flushes: Vec<_> = std::iter::from_fn(|| engine.begin_flush().unwrap()).collect();
        if flushes.is_empty() {
            return vfs.set_faults(None);
        }
        let copy = MemVfs::from_image(vfs.image());
        copy.leave_free(0);
        open(&copy, Driver::Caller);
        flushes.into_iter().for_each(|flush| flush.sync().acknowledge().unwrap());
    }
}

/// If the zeros stayed cached in large folios, each commit would be charged for 256 KiB or more.
#[test]
#[cfg(all(target_os = "linux", target_arch = "x86_64", not(seawall_portable)))]
fn a_small_commit_is_not_charged_for_a_whole_folio() {
    let charged = || {
        let counters = std::fs::read_to_string("/proc/thread-self/io").ok()?;
        counters.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse::<u64>().ok())
    };
    for (unit, commits) in [(4096, 400), (512, 2000)] {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        Engine::create(&dir, &CreateOptions { unit, ..CreateOptions::new(1, 1) }).unwrap();
        let (engine, _) = Engine::open(&dir, seawall_testkit::fixtures::without_threads()).unwrap();
        engine.create_group(G).unwrap();
        let Some(before) = charged() else {
            return println!("SKIPPED 1 test: the kernel does not count I/O");
        };
        (1..=commits).for_each(|index| engine.append(G, &[Entry::command(index, 1, *b"small")]).unwrap());
        let each = (charged().unwrap() - before) / commits;
        assert!(
            each < 64 * KIB,
            "{each} bytes for each commit with a unit of {unit}, including the zero-fill"
        );
    }
}
