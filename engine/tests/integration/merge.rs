//! Segment rewrite: concurrent with writers and readers, on a full disk, with corruption, and in the background.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use seawall::vfs::mem::{CallKind, MemVfs};
use seawall::{Driver, Engine, Entry, Error, GroupId, Index, LogId, MergePolicy, Options, Store};
use seawall_testkit::faults::{EIO, ENOSPC, Inject};
use seawall_testkit::fixtures::{
    Log, compact_to, corrupt, durably, new_store, open_intact, segments_of, without_threads,
};

const SEGMENT: u64 = 64 << 10;
const SLOW: GroupId = GroupId(1);
const FAST: GroupId = GroupId(2);

/// Never rewrites a segment because of its age alone.
const PATIENT: MergePolicy = MergePolicy { age: std::time::Duration::MAX, ..MergePolicy::EAGER };

type Node = Engine<MemVfs>;

fn open(disk: &MemVfs, driver: Driver) -> Node {
    let options = Options { driver, merge: Some(MergePolicy::EAGER), ..Options::default() };
    open_intact(disk, options)
}

/// A store in which each segment holds a few entries of the slow group.
fn scattered(driver: Driver, rounds: u64) -> (MemVfs, Node) {
    let disk = new_store(&segments_of(SEGMENT));
    disk.track();
    let engine = open(&disk, driver);
    [SLOW, FAST].into_iter().for_each(|group| engine.create_group(group).unwrap());
    (1..=rounds).for_each(|index| round(&engine, index).unwrap());
    (disk, engine)
}

const SLOW_LOG: Log = Log::text(11).of(SLOW);

fn round(engine: &Node, index: u64) -> seawall::Result<()> {
    engine.append(SLOW, &[SLOW_LOG.entry(index)])?;
    engine.append(FAST, &[Entry::command(1, 1, vec![7; 10_000])])?;
    engine.truncate_suffix(FAST, Index(1))
}

fn all(engine: &Node) -> Vec<Entry> {
    engine.read_present(SLOW, Index(0)..Index::LAST, u64::MAX).unwrap()
}

#[test]
fn a_slow_group_pins_few_segments_and_rewrites_do_not_affect_its_readers() {
    let ((disk, engine), done) = (scattered(Driver::Threads, 1), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(SeqCst) {
                assert!((1..).zip(all(&engine)).all(|(index, entry)| entry == SLOW_LOG.entry(index)));
                // A duplicate append also reads the stored entry, to compare the two.
                engine.append(SLOW, &[SLOW_LOG.entry(1)]).unwrap();
            }
        });
        let written = (2..=400).try_for_each(|index| round(&engine, index));
        done.store(true, SeqCst);
        written.unwrap();
    });
    while engine.pinned_segments(SLOW) > 3 {
        assert_eq!(engine.status().poison, None);
        std::thread::yield_now();
    }
    engine.close().unwrap();
    let (store, _) = Store::open_read_only_in(disk.clone()).unwrap();
    assert_eq!(store.verify().unwrap().damage, []);
    assert!(store.records().unwrap().filter(|record| record.as_ref().unwrap().moved).count() > 300);
    assert_eq!(all(&open(&disk, Driver::Caller)), SLOW_LOG.entries(1..=400));
}

#[test]
fn entries_removed_at_any_step_of_a_rewrite_stay_removed() {
    let changes: [fn(&Node); 5] = [
        |engine| compact_to(engine, SLOW, LogId::new(7, 1)),
        |engine| compact_to(engine, SLOW, LogId::new(18, 1)),
        |engine| engine.truncate_suffix(SLOW, Index(8)).unwrap(),
        |engine| {
            engine.truncate_suffix(SLOW, Index(14)).unwrap();
            engine.append(SLOW, &[Entry::command(14, 2, *b"another")]).unwrap();
        },
        |engine| {
            engine.remove_group(SLOW).and_then(|()| engine.create_group(SLOW)).unwrap();
            engine.append(SLOW, &[Entry::command(1, 1, *b"anew")]).unwrap();
        },
    ];
    for change in changes {
        let (_, unmerged) = scattered(Driver::Caller, 18);
        change(&unmerged);
        for nth in 0.. {
            let (disk, engine) = scattered(Driver::Caller, 18);
            let (engine, calls) = (Arc::new(engine), Arc::new(AtomicU64::new(0)));
            let (weak, seen, is_written) = (Arc::downgrade(&engine), calls.clone(), AtomicBool::new(false));
            // Only until the new file's final fsync. After that, recycling would block on the rewrite. Nor while this
            // thread holds the high-water file, which the change writes too.
            disk.watch(move |call| {
                if call.path != "HIGHWATER"
                    && !is_written.fetch_or(call.kind == CallKind::SyncAll, SeqCst)
                    && seen.fetch_add(1, SeqCst) == nth
                {
                    change(&weak.upgrade().unwrap());
                }
            });
            assert_eq!(engine.merge(&MergePolicy::EAGER).unwrap().held, None);
            if calls.load(SeqCst) <= nth {
                assert!(nth > 10);
                break;
            }
            assert_eq!(all(&engine), all(&unmerged), "call {nth}");
            assert_eq!(all(&open(&MemVfs::from_image(disk.durable_image()), Driver::Caller)), all(&unmerged));
            assert!(!disk.image().files.contains_key("merge.new"));
        }
    }
}

#[test]
fn a_dump_lists_every_live_entry_despite_a_concurrent_rewrite() {
    for at in 0.. {
        let (disk, engine) = scattered(Driver::Caller, 16);
        let (store, _) = Store::open_read_only_in(disk.clone()).unwrap();
        let (engine, (merged, has_merged)) = (Arc::new(engine), std::sync::mpsc::channel());
        let merger = Arc::downgrade(&engine);
        disk.set_faults(Some(Arc::new(move |call| {
            if call.number == at {
                merged.send(merger.upgrade()?.merge(&MergePolicy::EAGER).unwrap().moved_bytes).unwrap();
            }
            None
        })));
        let dumped: Vec<_> =
            store.records().unwrap().map(Result::unwrap).filter(|r| r.group == SLOW).collect();
        let Ok(moved) = has_merged.try_recv() else { return assert!(at > 10) };
        assert!(
            moved > 0 && (1..=16).all(|index| dumped.iter().any(|r| r.data == SLOW_LOG.entry(index).data)),
            "{at}"
        );
    }
}

#[test]
fn a_damaged_entry_stays_where_it_is_until_it_is_repaired() {
    let (disk, engine) = scattered(Driver::Caller, 40);
    corrupt(&disk, &SLOW_LOG.entry(20).data);
    let held = engine.merge(&MergePolicy::EAGER).unwrap().held.unwrap();
    assert!(held.contains("fails its checksum"), "{held}");
    assert_eq!(engine.pinned_segments(SLOW), 3, "the corrupt segment and one on each side of it");
    assert!(engine.repair(SLOW, &SLOW_LOG.entry(20)).unwrap());
    assert_eq!(engine.merge(&MergePolicy::EAGER).unwrap().held, None);
    assert_eq!((engine.pinned_segments(SLOW), all(&engine).len()), (1, 40));
}

#[test]
fn a_rewrite_on_a_full_disk_reports_how_much_space_it_needs() {
    let (disk, engine) = scattered(Driver::Caller, 40);
    let used = disk.leave_free(0);
    assert!(matches!((41..100).try_for_each(|index| round(&engine, index)), Err(Error::NoSpace { .. })));
    let held = engine.merge(&MergePolicy::EAGER).unwrap().held.unwrap();
    let needed: u64 = held.split(' ').find_map(|word| word.parse().ok()).unwrap();
    assert!(needed < SEGMENT / 8, "{held}");
    disk.set_capacity(Some(used + needed.div_ceil(512)));
    engine.merge(&MergePolicy::EAGER).unwrap();
    for index in 41..200 {
        engine.maintain().and_then(|()| round(&engine, index)).unwrap();
    }
}

#[test]
fn a_rewrite_on_a_nearly_full_disk_ignores_the_minimum_age() {
    let (disk, engine) = scattered(Driver::Caller, 40);

    disk.set_capacity(Some(1 << 20));
    assert_eq!(engine.merge(&PATIENT).unwrap().moved_bytes, 0);
    disk.leave_free(SEGMENT / 2 / 512);
    assert!(engine.merge(&PATIENT).unwrap().moved_bytes > 0);
}

#[test]
fn a_full_disk_overrides_archive_pins_and_counts_each_dropped_segment_once() {
    let (disk, _) = scattered(Driver::Caller, 40);
    let options = Options { unarchived_segments: 100, ..without_threads() };
    let (engine, _) = Engine::open_in(disk.clone(), options).unwrap();
    disk.set_capacity(Some(1 << 20));
    assert!(engine.merge(&MergePolicy::EAGER).unwrap().held.unwrap().contains("archive"));
    disk.leave_free(SEGMENT / 2 / 512);
    let before = engine.status().segments;
    let missed = crate::recorded_metrics::told("seawall_pins_given_up", || {
        assert!(engine.merge(&MergePolicy::EAGER).unwrap().moved_bytes > 0);
        disk.set_capacity(None);
        engine.truncate_suffix(SLOW, Index(1)).and_then(|()| engine.maintain()).unwrap();
    });
    assert_eq!(missed, (before - engine.status().segments) as u64);
}

#[test]
fn space_amplification_is_reported_whether_or_not_anything_is_merged() {
    let told = |during: &dyn Fn()| {
        f64::from_bits(crate::recorded_metrics::told("seawall_space_amplification", during))
    };
    let (disk, engine) = scattered(Driver::Caller, 0);
    for index in 1..=40 {
        let fast = Log::text(400).of(FAST).entries(index * 20 - 19..=index * 20);
        engine.append(SLOW, &[Entry::command(index, 1, [7; 400])]).unwrap();
        engine.append(FAST, &fast).unwrap();
    }
    engine.truncate_suffix(FAST, Index(1)).unwrap();
    engine.abandon();
    drop(engine);
    let options = Options { merge: None, ..without_threads() };
    let (engine, _) = Engine::open_in(disk, options).unwrap();

    // One entry in 21 is live.
    assert!((15.0..30.0).contains(&told(&|| engine.maintain().unwrap())));
    assert!((15.0..30.0).contains(&told(&|| drop(engine.merge(&PATIENT)))));
    assert!((1.0..2.0).contains(&told(&|| drop(engine.merge(&MergePolicy::EAGER)))));
}

#[test]
fn a_rewrite_without_new_garbage_does_no_io() {
    let (disk, engine) = scattered(Driver::Caller, 40);
    engine.merge(&MergePolicy::EAGER).unwrap();
    disk.set_faults(Some(Arc::new(|call| panic!("{call:?}"))));
    engine.merge(&MergePolicy::EAGER).unwrap();
}

#[test]
fn each_policy_threshold_can_prevent_a_rewrite() {
    let (_, engine) = scattered(Driver::Caller, 8);
    let eager = MergePolicy::EAGER;
    for policy in
        [MergePolicy { amplification: 1e3, ..eager }, MergePolicy { dead_bytes: SEGMENT, ..eager }, PATIENT]
    {
        assert_eq!(engine.merge(&policy).unwrap().moved_bytes, 0, "{policy:?}");
    }
    assert!(matches!(
        engine.merge(&MergePolicy { amplification: f64::NAN, ..eager }),
        Err(Error::InvalidOption { .. })
    ));
    assert!(engine.merge(&eager).unwrap().moved_bytes > 0);
}

#[test]
fn close_does_not_wait_for_a_rate_limited_rewrite() {
    let (disk, engine) = scattered(Driver::Caller, 40);
    drop(engine);
    let merge = Some(MergePolicy { bytes_per_second: 1, ..MergePolicy::EAGER });
    let (engine, _) = Engine::open_in(disk, Options { merge, ..Options::default() }).unwrap();
    (41..80).for_each(|index| round(&engine, index).unwrap());
    assert_eq!(engine.status().merge.moved_bytes, 0);
    engine.close().unwrap();
}

#[test]
fn a_backup_that_begins_during_a_rewrite_keeps_its_files() {
    let (disk, engine) = scattered(Driver::Caller, 20);
    let (engine, backup) = (Arc::new(engine), Arc::new(std::sync::Mutex::new(None)));
    let (weak, taken) = (Arc::downgrade(&engine), backup.clone());
    disk.watch(move |call| {
        if call.kind == CallKind::SyncAll {
            *taken.lock().unwrap() = Some(weak.upgrade().unwrap().backup().unwrap());
        }
    });
    assert_eq!(engine.merge(&MergePolicy::EAGER).unwrap().moved_bytes, 0);
    disk.set_faults(None);
    assert!(engine.merge(&MergePolicy::EAGER).unwrap().held.unwrap().contains("waits for a backup"));
    let backup = backup.lock().unwrap().take().unwrap();
    backup.files().iter().for_each(|(path, file)| backup.check(path, file).unwrap());
    drop(backup);
    assert!(engine.merge(&MergePolicy::EAGER).unwrap().moved_bytes > 0);
}

#[test]
fn a_store_opens_on_a_full_disk_after_an_interrupted_rewrite() {
    let (disk, engine) = scattered(Driver::Caller, 40);
    disk.fail(EIO, |call| call.kind == CallKind::SyncDir);
    engine.merge(&MergePolicy::EAGER).unwrap_err();
    assert_eq!((engine.status().poison.is_some(), all(&engine).len()), (true, 40));
    drop(engine);
    disk.fail(ENOSPC, |call| call.kind == CallKind::Create);
    let with_sources = open(&disk, Driver::Caller).status().segments;
    disk.set_faults(None);
    let engine = open(&disk, Driver::Caller);
    assert!(engine.status().segments + 4 < with_sources && all(&engine).len() == 40);
}

#[test]
fn only_long_lived_entries_are_rewritten() {
    let (_, engine) = scattered(Driver::Caller, 0);

    for index in 1..=80 {
        round(&engine, index).unwrap();
        if (3..40).contains(&index) {
            compact_to(&engine, SLOW, LogId::new(index - 2, 1));
        }
        assert!(engine.merge(&PATIENT).unwrap().moved_bytes == 0 || index >= 40, "{index}");
    }
    assert!(engine.status().merge.moved_bytes > 0);
}

#[test]
fn a_regularly_compacted_group_is_rewritten_only_if_compaction_lags_far_behind() {
    for is_behind in [false, true] {
        let (_, engine) = scattered(Driver::Caller, 0);
        for index in 1..=80 {
            round(&engine, index).unwrap();
            if index % 14 == 1 {
                compact_to(&engine, SLOW, LogId::new(if is_behind { index.div_ceil(14) } else { index }, 1));
            }
            engine.merge(&PATIENT).unwrap();
        }
        assert_eq!(engine.status().merge.moved_bytes > 0, is_behind);
    }
}

#[test]
fn a_known_slow_group_pins_full_segments_no_longer_than_the_fast_one() {
    let (disk, engine) = scattered(Driver::Caller, 0);

    for index in 1..=80u64 {
        engine.append(SLOW, &[SLOW_LOG.entry(index)]).unwrap();
        let fast = Log::text(400).of(FAST).entries(index * 20 - 19..=index * 20);
        engine.append(FAST, &fast).unwrap();
        if let Some(upto @ 1..) = index.checked_sub(3).map(|old| old * 20) {
            compact_to(&engine, FAST, LogId::new(upto, 1));
        }
        engine.merge(&PATIENT).unwrap();
        let files = disk.image().files;
        let whole = files.iter().filter(|(name, file)| name.ends_with(".seg") && file.len == SEGMENT);
        assert!(index < 25 || whole.count() <= engine.pinned_segments(FAST) + 1, "{index}");
    }
}

/// The footer has one row per run of consecutive entries, however many batches extend the run.
#[test]
fn footer_space_is_reserved_per_run_and_not_per_batch() {
    let (_, engine) = scattered(Driver::Caller, 0);
    let before = engine.status().segments;
    for first in (1..500).step_by(50) {
        let mut batch = seawall::WriteBatch::new();
        for index in first..first + 50 {
            batch.append(SLOW, Entry::command(index, 1, [])).append(FAST, Entry::command(index, 1, []));
        }
        durably(&engine, &batch);
    }
    assert_eq!(engine.status().segments, before);
}
