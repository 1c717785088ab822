//! An idle store returns its preallocated space, and grows again with use.

use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use seawall::vfs::mem::{CallKind, MemVfs};
use seawall::{CreateOptions, Engine, Entry, Index, MergePolicy, Options, Outcome, WriteBatch};

use seawall_testkit::fixtures::{G, open_intact, with_group, without_threads};

const KIB: u64 = 1024;
/// How long a background thread may take before it counts as hung.
const HUNG: Duration = Duration::from_secs(120);

fn entry(index: u64) -> Entry {
    Entry::command(index, 1, index.to_le_bytes())
}

/// A store whose segments have grown from 64 KiB to 2 MiB, with 600 entries that were synced one by one.
fn grown(options: Options) -> (MemVfs, Engine<MemVfs>) {
    let create = CreateOptions { first_segment_bytes: 64 * KIB, ..CreateOptions::new(1, 1) };
    let (vfs, engine) = with_group(&create, options);
    append(&engine, 600);
    (vfs, engine)
}

fn append(engine: &Engine<MemVfs>, count: u64) {
    let last = engine.group(G).unwrap().last.index.0;
    (last + 1..=last + count).for_each(|index| engine.append(G, &[entry(index)]).unwrap());
}

fn check_reopens_with(vfs: &MemVfs, count: u64) {
    let engine = open_intact(vfs, without_threads());
    assert_eq!(engine.group(G).unwrap().last.index.0, count);
    let entries = engine.read(G, Index(1)..Index(count + 1), u64::MAX).unwrap();
    assert!(entries.into_iter().eq((1..=count).map(entry)));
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
    let started = Instant::now();
    while kib(&vfs) >= 800 {
        assert!(started.elapsed() < HUNG, "{} KiB", kib(&vfs));
        std::thread::sleep(Duration::from_millis(50));
    }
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
        assert_eq!(engine.write(batch).unwrap().wait(), Outcome::Durable);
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

/// Holds the `nth` call of a kind from now on. Returns a channel that reports it, and one that releases it when dropped.
fn hold(vfs: &MemVfs, kind: CallKind, nth: u32) -> (mpsc::Receiver<()>, mpsc::Sender<()>) {
    let ((reached, is_held), (release, released)) = (mpsc::channel(), mpsc::channel());
    let (count, released) = (Mutex::new(0), Mutex::new(released));
    vfs.set_faults(Some(Arc::new(move |call| {
        let is_nth = |count: &mut u32| std::mem::replace(count, *count + 1) == nth;
        if call.kind == kind && is_nth(&mut count.lock().unwrap()) {
            reached.send(()).unwrap();
            let _ = released.lock().unwrap().recv();
        }
        None
    })));
    (is_held, release)
}

/// Runs `meanwhile` once for each directory sync of a shrink, while that sync hangs. It gets the means to release it.
fn during_each_step(meanwhile: impl Fn(&Engine<MemVfs>, mpsc::Sender<()>) -> u64) {
    for nth in 0.. {
        let (vfs, engine) = grown(without_threads());
        let (is_held, release) = hold(&vfs, CallKind::SyncDir, nth);
        let count = std::thread::scope(|scope| {
            scope.spawn(|| {
                engine.shrink().unwrap();
                vfs.set_faults(None);
            });
            is_held.recv().ok().map(|()| meanwhile(&engine, release))
        });
        drop(engine);
        let Some(count) = count else { return assert!(nth > 5, "{nth} directory syncs") };
        check_reopens_with(&vfs, count);
    }
}

#[test]
fn a_large_batch_may_arrive_at_any_step() {
    during_each_step(|engine, release| {
        std::thread::scope(|scope| {
            scope.spawn(|| engine.append(G, &(601..=9000).map(entry).collect::<Vec<_>>()).unwrap());
            std::thread::sleep(Duration::from_millis(20));
            drop(release);
        });
        9000
    });
}

#[test]
fn a_rotation_that_hangs_counts_as_a_stall() {
    let (vfs, engine) = grown(without_threads());
    let (stalled, stalls) = mpsc::channel();
    let (is_held, release) = hold(&vfs, CallKind::Rename, 0);
    std::thread::scope(|scope| {
        scope.spawn(|| engine.shrink().unwrap());
        is_held.recv().unwrap();
        engine.on_stall(Duration::from_millis(5), move |since| _ = stalled.send(since)).unwrap();
        let stall = stalls.recv_timeout(HUNG);
        drop(release);
        stall.expect("batches would wait behind the rotation");
    });
}
