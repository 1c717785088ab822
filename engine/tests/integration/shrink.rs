//! An idle store returns its preallocated space, and grows again with use.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use seawall::vfs::mem::{CallKind, MemVfs};
use seawall::{CreateOptions, Engine, MergePolicy, Options, WriteBatch};
use seawall_testkit::faults::{Hang, Inject, nth, within};
use seawall_testkit::fixtures::{G, Log, durably, open_intact, stored, with_group, without_threads};

const KIB: u64 = 1024;
/// How long a background thread may take before it counts as hung.
const HUNG: Duration = Duration::from_secs(120);

const LOG: Log = Log::text(8);

/// A store whose segments have grown from 64 KiB to 2 MiB, with 600 entries that were synced one by one.
fn grown(options: Options) -> (MemVfs, Engine<MemVfs>) {
    let create = CreateOptions { first_segment_bytes: 64 * KIB, ..CreateOptions::new(1, 1) };
    let (vfs, engine) = with_group(&create, options);
    append(&engine, 600);
    (vfs, engine)
}

fn append(engine: &Engine<MemVfs>, count: u64) {
    let last = engine.group(G).unwrap().last.index.0;
    LOG.append(engine, last + 1..=last + count);
}

fn check_reopens_with(vfs: &MemVfs, count: u64) {
    let engine = open_intact(vfs, without_threads());
    assert!(stored(&engine, G) == LOG.entries(1..=count));
}

fn kib(vfs: &MemVfs) -> u64 {
    vfs.image().files.values().map(|file| file.len / KIB).sum()
}

#[test]
fn a_shrunk_store_is_small_and_grows_again() {
    let (vfs, engine) = grown(without_threads());
    assert!(kib(&vfs) > 4000, "{} KiB", kib(&vfs));
    engine.shrink().unwrap();
    engine.merge(&MergePolicy::EAGER).unwrap();
    assert!(kib(&vfs) < 800, "{} KiB", kib(&vfs));
    let shrunk = vfs.image();
    engine.shrink().unwrap();
    assert!(vfs.image() == shrunk, "there is nothing left to free");
    append(&engine, 600);
    assert!(kib(&vfs) > 4000, "{} KiB", kib(&vfs));
    drop(engine);
    check_reopens_with(&vfs, 1200);
}

#[test]
fn an_idle_store_shrinks_by_itself() {
    let merge = MergePolicy { age: Duration::from_millis(10), dead_bytes: 1 << 20, ..MergePolicy::default() };
    let (vfs, engine) = grown(Options { merge: Some(merge), ..Options::default() });
    assert!(within(HUNG, || kib(&vfs) < 800), "{} KiB", kib(&vfs));
    engine.close().unwrap();
    check_reopens_with(&vfs, 600);
}

#[test]
fn an_occasional_write_does_not_keep_a_store_large() {
    let merge = MergePolicy { age: Duration::from_millis(10), dead_bytes: 1 << 20, ..MergePolicy::default() };
    let (vfs, engine) = grown(Options { merge: Some(merge), ..Options::default() });
    let (started, mut count) = (Instant::now(), 600);
    while kib(&vfs) >= 2000 {
        assert!(started.elapsed() < HUNG, "{} KiB", kib(&vfs));
        std::thread::sleep(Duration::from_millis(300));
        append(&engine, 1);
        count += 1;
    }
    engine.close().unwrap();
    check_reopens_with(&vfs, count);
}

#[test]
fn a_shrink_ends_in_a_segment_of_the_shortest_length() {
    let (vfs, engine) = grown(without_threads());
    engine.shrink().unwrap();
    let (_, active) = vfs.image().files.into_iter().rfind(|(name, _)| name.ends_with(".seg")).unwrap();
    assert_eq!(active.len, 64 * KIB);
}

#[test]
fn records_can_be_overwritten_on_a_full_disk_after_a_shrink() {
    let overwrite = |engine: &Engine<MemVfs>, n: u8| {
        let mut batch = WriteBatch::new();
        (0..3).for_each(|key| _ = batch.put_record(G, [key], [n; 16 << 10]));
        durably(engine, &batch);
    };
    let (vfs, mut engine) = grown(without_threads());
    overwrite(&engine, 0);
    engine.shrink().unwrap();
    vfs.set_capacity(Some(0));
    for n in 1..40 {
        overwrite(&engine, n);
        if n % 7 == 0 {
            drop(engine);
            engine = open_intact(&vfs, without_threads());
        }
    }
}

/// Runs `meanwhile` once for each directory sync of a shrink, while that sync hangs. It gets the means to release it.
fn during_each_step(meanwhile: impl Fn(&Engine<MemVfs>, Hang) -> u64) {
    for n in 0.. {
        let (vfs, engine) = grown(without_threads());
        let hang = vfs.hang(nth(n, |call| call.kind == CallKind::SyncDir));
        let count = std::thread::scope(|scope| {
            scope.spawn(|| {
                engine.shrink().unwrap();
                vfs.set_faults(None);
            });
            hang.wait().then(|| meanwhile(&engine, hang))
        });
        drop(engine);
        let Some(count) = count else { return assert!(n > 5, "{n} directory syncs") };
        check_reopens_with(&vfs, count);
    }
}

#[test]
fn a_large_batch_may_arrive_at_any_step() {
    during_each_step(|engine, hang| {
        std::thread::scope(|scope| {
            scope.spawn(|| engine.append(G, &LOG.entries(601..=9000)).unwrap());
            std::thread::sleep(Duration::from_millis(20));
            drop(hang);
        });
        9000
    });
}

#[test]
fn a_rotation_that_hangs_counts_as_a_stall() {
    let (vfs, engine) = grown(without_threads());
    let (stalled, stalls) = mpsc::channel();
    let hang = vfs.hang(nth(0, |call| call.kind == CallKind::Rename));
    std::thread::scope(|scope| {
        scope.spawn(|| engine.shrink().unwrap());
        assert!(hang.wait());
        engine.on_stall(Duration::from_millis(5), move |since| _ = stalled.send(since)).unwrap();
        let stall = stalls.recv_timeout(HUNG);
        drop(hang);
        stall.expect("batches would wait behind the rotation");
    });
}
