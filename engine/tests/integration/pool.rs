//! The file system calls of a log that is compacted as it grows.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use seawall::vfs::mem::{CallKind, MemVfs};
use seawall::{CreateOptions, Digest, Engine, Entry, Index, MergePolicy, Options};
use seawall_testkit::faults::Inject;
use seawall_testkit::fixtures::{G, with_group, without_threads};

const RETAINED: u64 = 500;

/// Each call's kind and path, and whether the test's own thread made it.
type Calls = Arc<Mutex<Vec<(CallKind, String, bool)>>>;

/// A store with default lengths. Its frames take 512 bytes, so about a thousand fill a segment.
fn recorded(options: Options) -> (MemVfs, Engine<MemVfs>, Calls) {
    let (vfs, engine) = with_group(&CreateOptions { unit: 512, ..CreateOptions::new(1, 1) }, options);
    let (calls, writer) = (Calls::default(), std::thread::current().id());
    let seen = calls.clone();
    vfs.watch(move |call| {
        seen.lock().unwrap().push((call.kind, call.path.to_string(), std::thread::current().id() == writer));
    });
    (vfs, engine, calls)
}

fn append(engine: &Engine<MemVfs>) {
    let index = engine.group(G).unwrap().last.index.0 + 1;
    engine.append(G, &[Entry::command(index, 1, *b"small")]).unwrap();
}

fn compact(engine: &Engine<MemVfs>) {
    let last = engine.group(G).unwrap().last;
    engine.record_external_snapshot(G, last, Digest([1; 32])).unwrap();
    engine.compact_prefix(G, Index(last.index.0 - RETAINED)).unwrap();
}

/// Repeats these cycles of appends and a compaction until a whole round creates, deletes and zero-fills no file.
fn check_settles(options: Options, cycles: &[u64], pause: Duration) {
    let (vfs, engine, calls) = recorded(options);
    let mut rounds = Vec::new();
    while rounds.last() != Some(&0) {
        assert!(rounds.len() < 8, "calls that create, delete or fill a file in each round: {rounds:?}");
        for appends in cycles {
            (0..*appends).for_each(|_| append(&engine));
            compact(&engine);
            std::thread::sleep(pause);
        }
        let calls = std::mem::take(&mut *calls.lock().unwrap());
        assert!(calls.iter().any(|(kind, ..)| *kind == CallKind::Rename), "each round rotates");
        let is_churn = |(kind, path, _): &&(CallKind, String, bool)| {
            matches!(kind, CallKind::Create | CallKind::Remove)
                || (*kind == CallKind::Write && path.starts_with("spare"))
        };
        rounds.push(calls.iter().filter(is_churn).count());
    }
    let longest = vfs.image().files.values().map(|file| file.len).max();
    assert_eq!(longest, Some(512 << 10));
}

#[test]
fn a_fast_log_settles() {
    check_settles(Options::default(), &[RETAINED; 10], Duration::ZERO);
}

#[test]
fn a_bursty_log_settles() {
    check_settles(Options::default(), &[3000, 600, 100, 1500], Duration::from_millis(50));
}

/// Each pause is longer than the time after which a store counts as quiet.
#[test]
fn a_slow_log_settles() {
    let merge = MergePolicy { age: Duration::from_millis(20), ..MergePolicy::default() };
    check_settles(
        Options { merge: Some(merge), ..Options::default() },
        &[2500; 2],
        Duration::from_millis(100),
    );
}

#[test]
fn a_log_without_threads_settles() {
    check_settles(without_threads(), &[2500; 2], Duration::ZERO);
}

#[test]
fn an_append_waits_for_at_most_six_fsyncs_and_a_regular_compaction_for_one() {
    let (_vfs, engine, calls) = recorded(Options::default());
    let syncs = |work: fn(&Engine<MemVfs>)| {
        calls.lock().unwrap().clear();
        work(&engine);
        let is_sync = |kind| matches!(kind, CallKind::SyncData | CallKind::SyncAll | CallKind::SyncDir);
        let calls = calls.lock().unwrap();
        let own = || calls.iter().filter(|(.., is_own)| *is_own);
        (own().filter(|(kind, ..)| is_sync(*kind)).count(), own().any(|(_, path, _)| path == "HIGHWATER"))
    };
    let cycle = || ((0..1100).map(|_| syncs(append).0).max(), syncs(compact));
    let cycles: Vec<_> = (0..7).map(|_| cycle()).skip(4).collect();
    for (longest_append, (compaction, has_rotated)) in cycles {
        assert_eq!(longest_append, Some(6));
        // One more is for the snapshot's record.
        assert!(compaction <= 2 || has_rotated, "{compaction} fsyncs");
    }
}
