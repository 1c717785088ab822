//! A panic during a write or an fsync poisons the handle and wakes every waiter. No other thread hangs or panics.

use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use seawall::vfs::mem::{Call, CallKind, MemVfs};
use seawall::{Driver, Error, Index, Options, Outcome};
use seawall_testkit::fixtures::{G, Log, aligned_segments_of, open_intact, with_group};

/// How long a caller may wait before it counts as hung.
const PATIENCE: Duration = Duration::from_secs(30);

/// Makes the next call of this kind on a segment panic, once the returned sender is dropped.
fn break_next(vfs: &MemVfs, kind: CallKind) -> mpsc::Sender<()> {
    let (release, held) = mpsc::channel();
    let held = Mutex::new(Some(held));
    vfs.set_faults(Some(Arc::new(move |call: &Call| {
        let held = held.lock().unwrap().take_if(|_| call.kind == kind && call.path.ends_with(".seg"))?;
        let _ = held.recv_timeout(PATIENCE);
        panic!("an injected panic")
    })));
    release
}

const LOG: Log = Log::text(8);

/// Checks how a panic in the writing thread reaches waiting callers, callbacks and a later caller.
fn check(driver: Driver, call: CallKind) {
    let create = aligned_segments_of(64 << 10);
    let (vfs, engine) = with_group(&create, Options { driver, ..Options::default() });
    engine.append(G, &[LOG.entry(1)]).unwrap();
    let release = break_next(&vfs, call);
    let tickets: Vec<_> = (2..=5).map(|index| engine.write(LOG.batch([index])).unwrap()).collect();
    let (sender, outcomes) = mpsc::channel();
    let report = move |outcome| sender.send(outcome).unwrap();
    engine.write_then(LOG.batch([6]), report.clone()).unwrap();
    engine.write(LOG.batch([7])).unwrap().signal(report.clone());
    std::thread::scope(|scope| {
        for ticket in tickets {
            let report = &report;
            scope.spawn(move || report(ticket.wait()));
        }
        drop(release);
    });
    let outcomes = [(); 6].map(|()| outcomes.recv_timeout(PATIENCE).expect("a waiter was never woken"));
    assert!(outcomes.contains(&Outcome::Unknown) && !outcomes.contains(&Outcome::Durable), "{outcomes:?}");
    vfs.set_faults(None);
    assert!(engine.status().poison.unwrap().contains("panicked"));
    assert!(matches!(engine.write(LOG.batch([9])), Err(Error::Poisoned { .. })));
    assert_eq!(engine.read(G, Index(1)..Index(2), 100).unwrap(), [LOG.entry(1)]);
    assert!(engine.close().is_err());
    let engine = open_intact(&vfs, Options { driver, ..Options::default() });
    assert_eq!(engine.read(G, Index(1)..Index(2), 100).unwrap(), [LOG.entry(1)]);
}

#[test]
fn a_panic_in_a_write_or_a_sync_poisons_the_handle_and_wakes_all_waiters() {
    for call in [CallKind::Write, CallKind::SyncData] {
        check(Driver::Caller, call);
        check(Driver::Threads, call);
    }
}
