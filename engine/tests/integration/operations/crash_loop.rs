//! A node on a full disk that is killed during recovery, again and again, can still restart.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use seawall::vfs::mem::CallKind;
use seawall::{Index, Vote};
use seawall_testkit::faults::{EIO, Inject};
use seawall_testkit::fixtures::{G, Log};

use super::*;

/// More than the reserve has segments.
const KILLS: u64 = 8;
const ENTRIES: u64 = 5;

/// Opens the store in a process that dies at the given call that changes the disk. Returns whether it got that far.
fn dies_during_open(vfs: &MemVfs, at: u64) -> bool {
    use CallKind::{Remove, Rename, SyncAll, SyncData, SyncDir, Write};
    let calls = Arc::new(AtomicU64::new(0));
    let counted = calls.clone();
    vfs.set_faults(Some(Arc::new(move |call| {
        let changes = matches!(call.kind, Write | SyncData | SyncAll | SyncDir | Rename | Remove);
        let before = counted.fetch_add(changes.into(), Ordering::Relaxed);
        (before + u64::from(changes) > at).then_some(EIO)
    })));
    if let Ok((engine, _)) = Engine::open_in(vfs.clone(), options()) {
        engine.abandon();
    }
    vfs.set_faults(None);
    calls.load(Ordering::Relaxed) > at
}

/// A crashed store on a full disk, with `votes` votes written after the disk filled up.
fn full_store(votes: u64) -> MemVfs {
    let (vfs, engine) = store_of(1, 32 << 10);
    (0..ENTRIES).for_each(|_| append(&engine, G, 1000).unwrap());
    vfs.leave_free(0);
    (1..=votes).for_each(|term| engine.save_vote(G, Vote::new(term, 0, [])).unwrap());
    engine.abandon();
    vfs
}

#[test]
fn a_crash_loop_on_a_full_disk_does_not_use_up_the_reserve() {
    let expected: Vec<_> = Log::random(1000).entries(1..=ENTRIES);
    for votes in [0, 100] {
        let calls = (0..).find(|at| !dies_during_open(&full_store(votes), *at)).unwrap();
        // The process dies at the same call each time, or at every third call in turn.
        for (first, step) in (0..calls).flat_map(|first| [(first, 0), (first, 3)]) {
            let vfs = full_store(votes);
            for kill in 0..KILLS {
                dies_during_open(&vfs, (first + kill * step) % calls);
            }
            let case = format!("{votes} votes, killed at call {first} with step {step}");
            let (engine, _) = Engine::open_in(vfs, options()).unwrap_or_else(|e| panic!("{case}: {e}"));
            assert_eq!(engine.read(G, Index(1)..Index(ENTRIES + 1), u64::MAX).unwrap(), expected, "{case}");
            assert_eq!(engine.group(G).unwrap().vote.map_or(0, |vote| vote.key.term.0), votes, "{case}");
            engine.save_vote(G, Vote::new(1000, 0, [])).unwrap_or_else(|e| panic!("{case}: {e}"));
        }
    }
}
