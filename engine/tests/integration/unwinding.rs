//! A panic during a write or an fsync poisons the handle and wakes every waiter. No other thread hangs or panics.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use seawall::vfs::mem::{Call, CallKind, MemVfs};
use seawall::{CreateOptions, Driver, Engine, Entry, Error, GroupId, Index, Options, Outcome, WriteBatch};

const G: GroupId = GroupId(1);
/// How long a caller may wait before it counts as hung.
const PATIENCE: Duration = Duration::from_secs(30);

/// Makes the next call of this kind on a segment panic.
fn break_next(vfs: &MemVfs, kind: CallKind) {
    let broken = AtomicBool::new(false);
    vfs.set_faults(Some(Arc::new(move |call: &Call| {
        let hits = call.kind == kind && call.path.ends_with(".seg");
        assert!(!hits || broken.swap(true, Ordering::SeqCst), "an injected panic");
        None
    })));
}

fn entry(index: u64) -> Entry {
    Entry::command(index, 1, *b"an entry")
}

fn batch(index: u64) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.append(G, entry(index));
    batch
}

/// Checks how a panic in the writing thread reaches waiting callers, callbacks and a later caller.
fn check(driver: Driver, call: CallKind, expected: Outcome) {
    let vfs = MemVfs::new();
    let create = CreateOptions { segment_bytes: 64 << 10, ..CreateOptions::new(1, 1) };
    Engine::create_in(&vfs, &create).unwrap();
    let (engine, _) = Engine::open_in(vfs.clone(), Options { driver, ..Options::default() }).unwrap();
    engine.create_group(G).unwrap();
    engine.append(G, &[entry(1)]).unwrap();
    let tickets: Vec<_> = (2..=5).map(|index| engine.write(batch(index)).unwrap()).collect();
    let (told, outcomes) = mpsc::channel();
    let also = told.clone();
    engine.write_then(batch(6), move |outcome| also.send(outcome).unwrap()).unwrap();
    let also = told.clone();
    engine.write(batch(7)).unwrap().signal(move |outcome| also.send(outcome).unwrap());
    break_next(&vfs, call);
    std::thread::scope(|scope| {
        for ticket in tickets {
            let told = told.clone();
            scope.spawn(move || told.send(ticket.wait()).unwrap());
        }
    });
    for _ in 2..=7 {
        let outcome = outcomes.recv_timeout(PATIENCE).expect("a waiter was never woken");
        // Frames that completed before the panic are durable. None is reported as durable after it.
        assert!(outcome == expected || outcome == Outcome::Durable || outcome == Outcome::NotDurable);
    }
    vfs.set_faults(None);
    // The driver may have written the queued frames before the panic was injected. The next write then triggers it.
    if engine.status().poison.is_none() {
        break_next(&vfs, call);
        assert_eq!(engine.write(batch(8)).unwrap().wait(), expected);
    }
    assert!(engine.status().poison.unwrap().contains("panicked"));
    assert!(matches!(engine.write(batch(9)), Err(Error::Poisoned { .. })));
    assert_eq!(engine.read(G, Index(1)..Index(2), 100).unwrap(), [entry(1)]);
    assert!(engine.close().is_err());
    let (engine, report) = Engine::open_in(vfs, Options { driver, ..Options::default() }).unwrap();
    assert!(!report.is_alarm(), "{report:?}");
    assert_eq!(engine.read(G, Index(1)..Index(2), 100).unwrap(), [entry(1)]);
}

#[test]
fn a_panic_in_a_write_poisons_the_handle_and_wakes_all_waiters() {
    check(Driver::Caller, CallKind::Write, Outcome::Unknown);
    check(Driver::Threads, CallKind::Write, Outcome::Unknown);
}

#[test]
fn a_panic_in_a_sync_poisons_the_handle_and_wakes_all_waiters() {
    check(Driver::Caller, CallKind::SyncData, Outcome::Unknown);
    check(Driver::Threads, CallKind::SyncData, Outcome::Unknown);
}
