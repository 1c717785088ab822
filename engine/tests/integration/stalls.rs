//! A hung fsync blocks only the callers that wait for durability.

use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use seawall::vfs::mem::{Call, CallKind, MemVfs};
use seawall::{
    Digest, Driver, Engine, Entry, Error, Index, LogId, Options, Outcome, Term, Ticket, Vote, WriteBatch,
};
use seawall_testkit::faults::{EIO, Hang, Inject, nth};
use seawall_testkit::fixtures::{
    G, Log, OTHER, aligned_segments_of, compact_to, corrupt, submit, with_group, without_threads,
};

/// How long a caller may wait before it counts as hung.
const PATIENCE: Duration = Duration::from_secs(30);

fn is_sync(call: &Call) -> bool {
    matches!(call.kind, CallKind::SyncData | CallKind::SyncAll | CallKind::SyncDir)
}

fn is_write_or_sync(call: &Call) -> bool {
    call.kind == CallKind::Write || is_sync(call)
}

/// Blocks the `n`-th of the selected calls, counting from 0. The receiver gets the name of that call's file, or is
/// disconnected if the injector is removed first.
fn hang_nth(disk: &MemVfs, n: u64, which: fn(&Call) -> bool) -> (Hang, mpsc::Receiver<String>) {
    let (is_nth, (sender, file)) = (nth(n, which), mpsc::channel());
    let hang = disk.hang(move |call| {
        let name = if call.kind == CallKind::SyncDir { "the directory" } else { &call.path };
        is_nth(call) && sender.send(name.to_owned()).is_ok()
    });
    (hang, file)
}

const LOG: Log = Log::text(1000);

/// A store of small segments with 300 entries of one group, an entry of another, and a snapshot.
fn started(driver: Driver) -> (MemVfs, Engine<MemVfs>) {
    let (vfs, engine) = with_group(&aligned_segments_of(64 << 10), Options { driver, ..Options::default() });
    LOG.append(&engine, 1..=1);
    engine.create_group(OTHER).unwrap();
    LOG.of(OTHER).append(&engine, 1..=1);
    LOG.append(&engine, 2..=300);
    engine.snapshot_writer(OTHER, LogId::new(1, 1), b"").unwrap().publish().unwrap();
    engine.maintain().unwrap();
    (vfs, engine)
}

/// Makes the application calls that do not wait for durability.
fn look(engine: &Engine<MemVfs>) {
    // The first half may be compacted away meanwhile.
    let read = engine.read(G, Index(200)..Index(251), u64::MAX).unwrap();
    assert!(read.iter().enumerate().all(|(at, read)| *read == LOG.entry(200 + at as u64)));
    assert_eq!(engine.read(OTHER, Index(1)..Index(2), u64::MAX).unwrap(), [LOG.of(OTHER).entry(1)]);
    assert!(engine.group(G).unwrap().last.index >= Index(300));
    assert_eq!(engine.status().groups.len(), 2);
    assert_eq!(engine.term(OTHER, Index(1)).unwrap(), Term(1));
    assert_eq!(engine.groups(), [G, OTHER]);
    drop(engine.lost());
    assert_eq!(engine.snapshot_reader(OTHER).unwrap().id(), LogId::new(1, 1));
    // A batch is accepted and readable before it is durable.
    submit(engine, WriteBatch::new().vote(OTHER, Vote::new(9, 9, *b"taken"))).on_durable(drop);
    assert_eq!(engine.group(OTHER).unwrap().vote.unwrap(), Vote::new(9, 9, *b"taken"));
}

/// Stalls each fsync of `act` in turn, and checks that calls which need no durability still return. If the predicate
/// accepts the stalled file, a vote must become durable too. Returns the files that stalled.
fn check(
    driver: Driver,
    before: impl Fn(&MemVfs, &Engine<MemVfs>),
    act: impl Fn(&Engine<MemVfs>) + Sync,
    beside: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mut stalled = Vec::new();
    for n in 0.. {
        let (vfs, engine) = started(driver);
        before(&vfs, &engine);
        let (hang, file) = hang_nth(&vfs, n, is_sync);
        let more = std::thread::scope(|scope| {
            let engine = &engine;
            scope.spawn(|| {
                act(engine);
                vfs.set_faults(None);
            });
            let Ok(what) = file.recv() else { return false };
            let votes = beside(&what);
            let (done, wait) = mpsc::channel();
            scope.spawn(move || {
                look(engine);
                if votes {
                    engine.save_vote(OTHER, Vote::new(10, 1, *b"durable")).unwrap();
                }
                done.send(()).unwrap();
            });
            let seen = wait.recv_timeout(PATIENCE);
            drop(hang);
            assert!(seen.is_ok(), "a caller is blocked by sync {n} of {what}");
            stalled.push(what);
            true
        });
        engine.close().unwrap();
        if !more {
            break;
        }
    }
    stalled
}

fn nothing(_: &MemVfs, _: &Engine<MemVfs>) {}

/// Stalls each write and fsync of a few frames and a rotation in turn. The application is notified and abandons the store.
/// Once the stalled call has returned, it finds all acknowledged data.
#[test]
fn a_store_on_a_hung_disk_can_be_abandoned_and_reopened() {
    let mut stalled = Vec::new();
    for n in 0.. {
        let (vfs, engine) = started(Driver::Caller);
        let told = listen(&engine);
        let tickets: Vec<_> = (301..=400).map(|index| engine.write(LOG.batch([index])).unwrap()).collect();
        let (last, disk) = (engine.write(WriteBatch::new()).unwrap(), vfs.clone());
        // Not earlier, because the submitting thread preallocates segments itself.
        let (hang, file) = hang_nth(&vfs, n, is_write_or_sync);
        let waiting = std::thread::spawn(move || {
            let outcomes: Vec<_> = tickets.iter().map(Ticket::wait).collect();
            disk.set_faults(None);
            outcomes
        });
        let Ok(what) = file.recv() else {
            assert!(waiting.join().unwrap().iter().all(|outcome| *outcome == Outcome::Durable));
            break;
        };
        stalled.push(what);
        assert!(told.recv_timeout(PATIENCE).unwrap() >= Duration::from_millis(1));
        assert!(engine.status().stalled.is_some());
        assert_eq!(last.wait_for(Duration::from_millis(1)), None);
        engine.abandon();
        assert!(last.wait_for(PATIENCE).is_some_and(|outcome| outcome != Outcome::Durable));
        drop((engine, last));
        let open = || Engine::open_in(vfs.clone(), without_threads());
        assert!(matches!(open(), Err(Error::Locked)));
        drop(hang);
        let outcomes = waiting.join().unwrap();
        let durable = outcomes.iter().take_while(|outcome| **outcome == Outcome::Durable).count() as u64;
        assert!(outcomes[durable as usize..].iter().all(|outcome| *outcome != Outcome::Durable));
        // The stall watchdog thread exits asynchronously, so the store may still be locked.
        let again = std::iter::repeat_with(open).find(|opened| !matches!(opened, Err(Error::Locked)));
        let (engine, report) = again.expect("the iterator is infinite").unwrap();
        assert!(!report.is_alarm(), "{report}");
        let there = engine.group(G).unwrap().last.index.0;
        assert!((300 + durable..=400).contains(&there), "{durable} acknowledged, last index {there}");
        let read = engine.read(G, Index(301)..Index(there + 1), u64::MAX).unwrap();
        assert!(read == LOG.entries(301..=there));
    }
    assert!(stalled.iter().any(|what| what == "HIGHWATER") && stalled.len() > 10, "{stalled:?}");
}

/// Subscribes to stalls of a millisecond or more.
fn listen(engine: &Engine<MemVfs>) -> mpsc::Receiver<Duration> {
    let (tell, told) = mpsc::channel();
    engine.on_stall(Duration::from_millis(1), move |since| _ = tell.send(since)).unwrap();
    told
}

#[test]
fn two_concurrent_hung_syncs_are_both_reported() {
    let (disk, engine) = with_group(&aligned_segments_of(1 << 20), without_threads());
    let (stalled, told) = (disk.hang(|call| call.kind == CallKind::SyncData), listen(&engine));
    std::thread::scope(|scope| {
        let heard = [1, 2].map(|index| {
            // Large enough to be written without waiting for the previous frame's fsync.
            let ticket = engine.write(Log::text(100_000).batch([index])).unwrap();
            scope.spawn(move || assert_eq!(ticket.wait(), Outcome::Durable));
            told.recv_timeout(PATIENCE).is_ok()
        });
        drop(stalled);
        assert_eq!(heard, [true, true]);
    });
}

/// Preallocation hangs while two batches need the segment, and both stalls are reported. Abandoning the store wakes the
/// caller that is waiting for the other's system call.
#[test]
fn a_wait_for_a_hung_preallocation_is_reported_and_ended_by_abandon() {
    let (vfs, engine) = started(Driver::Caller);
    let prepares = |call: &Call| call.kind == CallKind::Write && call.path.starts_with("spare-");
    let (stalled, told) = (vfs.hang(prepares), listen(&engine));
    let (done, answered) = mpsc::channel();
    std::thread::scope(|scope| {
        let engine = &engine;
        let heard = [(G, 301), (OTHER, 2)].map(|(group, next)| {
            let done = done.clone();
            scope.spawn(move || {
                let refused = (next..).find_map(|index| engine.append(group, &[LOG.entry(index)]).err());
                done.send((group, refused)).unwrap();
            });
            // On a busy machine, an ordinary write may be reported before the first thread has reached the preallocation.
            let is_hung = group != G || stalled.wait();
            is_hung && told.recv_timeout(PATIENCE).is_ok()
        });
        let since = engine.status().stalled;
        engine.abandon();
        let first = answered.recv_timeout(PATIENCE);
        drop(stalled);
        assert!(heard == [true, true] && since.is_some(), "{heard:?}, {since:?}");
        assert!(matches!(first, Ok((OTHER, Some(Error::Poisoned { .. })))), "{first:?}");
    });
    assert_eq!(engine.status().stalled, None);
}

/// A slow disk is not stalled: the stall time is measured from the last call that returned.
#[test]
fn each_preallocation_write_resets_the_stall_timer() {
    let (disk, engine) = with_group(&aligned_segments_of(4 << 20), without_threads());
    let engine = Arc::new(engine);
    let (host, before) = (Arc::downgrade(&engine), Mutex::new(None::<Instant>));
    let (tell, told) = mpsc::channel();
    disk.watch(move |call| {
        if call.kind == CallKind::Write && call.path.starts_with("spare-") {
            let stalled = host.upgrade().unwrap().status().stalled.unwrap();
            let before = before.lock().unwrap().replace(Instant::now());
            tell.send((stalled, before.map(|before| before.elapsed()))).unwrap();
            std::thread::sleep(Duration::from_millis(1));
        }
    });
    let mut calls = Vec::new();
    for index in 1.. {
        engine.append(G, &[Entry::command(index, 1, vec![1; 500_000])]).unwrap();
        calls.extend(told.try_iter());
        if !calls.is_empty() {
            break;
        }
    }
    assert!(calls.len() >= 4, "{calls:?}");
    assert!(calls[1..].iter().all(|(stalled, before)| Some(*stalled) <= *before), "{calls:?}");
}

/// With background threads, a submitter makes no call that can hang, however full the segment is when the disk stalls.
#[test]
fn abandon_wakes_a_blocked_submitter() {
    for before in 0..16 {
        let (vfs, engine) = started(Driver::Threads);
        // This leaves preallocated segments. Otherwise the first batch might find no space, and no frame would be written.
        compact_to(&engine, G, LogId::new(150, 1));
        LOG.append(&engine, 301..=300 + before);
        engine.maintain().unwrap();
        let (stalled, told) = (vfs.hang(|_| true), listen(&engine));
        let (done, answered) = mpsc::channel();
        std::thread::scope(|scope| {
            let engine = &engine;
            scope.spawn(move || {
                let submit = |index| engine.write(LOG.batch([index])).map(drop).err();
                done.send((301 + before..).find_map(submit)).unwrap();
            });
            // Two stalls are reported: the frame being written, and the batch waiting for space.
            let heard = [(), ()].map(|()| told.recv_timeout(PATIENCE).is_ok());
            engine.abandon();
            let refused = answered.recv_timeout(PATIENCE);
            drop(stalled);
            assert_eq!(heard, [true, true], "after {before} entries");
            assert!(
                matches!(refused, Ok(Some(Error::Poisoned { .. }))),
                "after {before} entries: {refused:?}"
            );
        });
    }
}

/// Saving an idle store's watermark blocks no caller: a concurrent batch becomes durable and its callback runs.
#[test]
fn a_hung_watermark_save_does_not_delay_callbacks() {
    let options = Options { mark_when_idle: Some(Duration::from_millis(1)), ..Options::default() };
    let (disk, engine) = with_group(&aligned_segments_of(64 << 10), options);
    // The first save of the watermark may be the one that follows every open.
    let store = engine.identity().store;
    let reached = || seawall::internals::read_high_water(&disk, &store).unwrap().unwrap().position;
    while reached() < engine.status().durable {
        std::thread::yield_now();
    }
    let stalled = disk.hang(|call| call.path == "HIGHWATER" && call.kind != CallKind::IsNamed);
    engine.create_group(OTHER).unwrap();
    let marks = stalled.wait();
    let (done, answered) = mpsc::channel();
    submit(&engine, WriteBatch::new().vote(G, Vote::new(1, 1, *b"beside")))
        .on_durable(move |outcome| done.send(outcome).unwrap());
    let outcome = answered.recv_timeout(PATIENCE);
    drop(stalled);
    assert!(marks, "an idle store saves its watermark");
    assert_eq!(outcome, Ok(Outcome::Durable));
}

/// With background threads, a caller that waits for admission makes no system call that can hang.
#[test]
fn a_wait_for_admission_times_out_when_a_sync_hangs() {
    let options = Options { max_in_flight_entries: 1, ..Options::default() };
    let (disk, engine) = with_group(&aligned_segments_of(64 << 10), options);
    // Keep the driver thread busy, or it might write the frame first.
    let ((tell, busy), (go_on, wait)) = (mpsc::channel(), mpsc::channel::<()>());
    submit(&engine, WriteBatch::new().vote(G, Vote::new(1, 1, *b"before"))).signal(move |_| {
        tell.send(()).unwrap();
        let _ = wait.recv();
    });
    busy.recv().unwrap();
    let stalled = disk.hang(|call| call.kind == CallKind::SyncData);
    // This batch stays queued, because no thread waits for it and no frame is in flight.
    let queued = engine.write(LOG.batch([1])).unwrap();
    let (done, answered) = mpsc::channel();
    std::thread::scope(|scope| {
        let waits = || engine.write_timeout(LOG.batch([2]), Duration::from_millis(1)).err();
        scope.spawn(move || done.send(waits()).unwrap());
        let refused = answered.recv_timeout(PATIENCE);
        drop((stalled, go_on));
        assert!(matches!(refused, Ok(Some(Error::TimedOut { .. }))), "{refused:?}");
    });
    assert_eq!(queued.wait(), Outcome::Durable);
}

/// If a write hangs, abandoning the store wakes the threads that are waiting to write after it.
#[test]
fn abandon_wakes_a_repair_that_waits_for_a_hung_write() {
    let (vfs, engine) = started(Driver::Caller);
    // The repair of an entry in the active segment must seal it, so it waits for the write.
    let victim = Entry::command(301, 1, *b"an entry in the active segment");
    engine.append(G, std::slice::from_ref(&victim)).unwrap();
    corrupt(&vfs, &victim.data);
    let ticket = engine.write(LOG.batch([302])).unwrap();
    let hang = vfs.hang(nth(0, is_write_or_sync));
    std::thread::scope(|scope| {
        let writes = scope.spawn(move || ticket.wait());
        assert!(hang.wait());
        let (done, wait) = mpsc::channel();
        let engine = &engine;
        scope.spawn(move || done.send(engine.repair(G, &victim)).unwrap());
        // The result is the same whether the repair starts before or after `abandon`.
        std::thread::yield_now();
        engine.abandon();
        let answered = wait.recv_timeout(PATIENCE);
        drop(hang);
        assert!(matches!(answered, Ok(Err(Error::Poisoned { .. }))), "{answered:?}");
        assert_ne!(writes.join().unwrap(), Outcome::Durable);
    });
}

#[test]
fn abandon_on_stall_poisons_the_store_when_a_sync_hangs() {
    let (vfs, engine) = started(Driver::Threads);
    let stalled = vfs.hang(|call| call.kind == CallKind::SyncData);
    let (tell, told) = mpsc::channel();
    engine.abandon_on_stall(Duration::from_millis(1), move |since| tell.send(since).unwrap()).unwrap();
    let ticket = submit(&engine, WriteBatch::new().vote(OTHER, Vote::new(9, 9, *b"in doubt")));
    let outcome = ticket.wait_for(PATIENCE);
    let told = told.recv_timeout(PATIENCE);
    drop(stalled);
    assert_eq!(outcome, Some(Outcome::Unknown));
    assert!(told.is_ok() && engine.status().poison.is_some());
}

/// `close` has consumed the handle, so the application cannot call `abandon` to wake the other waiters.
#[test]
fn abandon_on_stall_also_applies_during_close() {
    let (vfs, engine) = started(Driver::Caller);
    let stalled = vfs.hang(|call| call.kind == CallKind::SyncData);
    let ticket = submit(&engine, WriteBatch::new().vote(OTHER, Vote::new(9, 9, *b"in doubt")));
    let (tell, told) = mpsc::channel();
    engine.abandon_on_stall(Duration::from_millis(1), move |since| tell.send(since).unwrap()).unwrap();
    std::thread::scope(|scope| {
        let closes = scope.spawn(|| engine.close());
        let told = told.recv_timeout(PATIENCE);
        let outcome = ticket.wait_for(Duration::ZERO);
        drop(stalled);
        assert!(told.is_ok());
        assert_eq!(outcome, Some(Outcome::Unknown));
        assert!(matches!(closes.join().unwrap(), Err(Error::Poisoned { .. })));
    });
}

#[test]
fn closing_an_abandoned_store_fails_and_is_not_a_clean_shutdown() {
    let (vfs, engine) = started(Driver::Caller);
    engine.abandon();
    assert!(matches!(engine.close(), Err(Error::Poisoned { .. })));
    let (_, report) = Engine::open_in(vfs, Options::default()).unwrap();
    assert!(!report.clean && !report.is_alarm(), "{report}");
}

/// An abandoned store does not delete the files itself, because its disk may be hung.
#[test]
fn a_snapshot_rejected_by_an_abandoned_store_is_removed_by_the_next_open() {
    let (vfs, engine) = started(Driver::Caller);
    let writer = engine.snapshot_writer(G, LogId::new(300, 1), b"").unwrap();
    let removed = vfs.calls(|call| call.kind == CallKind::Remove && call.path.starts_with("snapshots/"));
    engine.abandon();
    assert!(matches!(writer.publish(), Err(Error::Poisoned { .. })));
    assert_eq!(removed.try_iter().count(), 0);
    drop(engine);
    Engine::open_in(vfs, without_threads()).unwrap();
    assert_eq!(removed.try_iter().count(), 1);
}

/// A call that fails has returned, so it is not a stall.
#[test]
fn a_failed_write_or_sync_is_not_a_stall() {
    for kind in [CallKind::Write, CallKind::SyncData] {
        let (vfs, engine) = started(Driver::Caller);
        vfs.fail(EIO, move |call| call.kind == kind);
        assert!(engine.append(G, &[LOG.entry(301)]).is_err());
        assert_eq!(engine.status().stalled, None);
    }
}

#[test]
fn a_stalled_rotation_blocks_only_writers() {
    let act = |engine: &Engine<_>| LOG.append(engine, 301..=330);
    // A stalled preallocation blocks only the batches that need the segment, and a vote does not.
    let is_spare = |what: &str| what.starts_with("spare-");
    let stalled = check(Driver::Caller, nothing, act, is_spare);
    assert!(stalled.iter().any(|what| is_spare(what)), "{stalled:?}");
    for what in ["the directory", "HIGHWATER"] {
        assert!(stalled.iter().any(|stalled| stalled == what), "{stalled:?}");
    }
}

#[test]
fn a_stall_with_background_threads_blocks_neither_reads_nor_submissions() {
    check(Driver::Threads, nothing, |engine| LOG.append(engine, 301..=306), |_| false);
}

#[test]
fn stalled_recycling_does_not_block_votes() {
    let snapshot = |_: &MemVfs, engine: &Engine<_>| {
        engine.record_external_snapshot(G, LogId::new(150, 1), Digest([1; 32])).unwrap();
    };
    let compact = |engine: &Engine<_>| engine.compact_prefix(G, Index(150)).unwrap();
    let stalled =
        check(Driver::Caller, snapshot, compact, |what| ["HIGHWATER", "the directory"].contains(&what));
    assert!(stalled.len() >= 3 && stalled[2..].iter().all(|what| what == "the directory"), "{stalled:?}");
}

#[test]
fn a_stalled_repair_does_not_block_reads() {
    let act = |engine: &Engine<_>| assert!(engine.repair(G, &LOG.entry(150)).unwrap());
    let stalled = check(Driver::Caller, |vfs, _| corrupt(vfs, &LOG.entry(150).data), act, |_| false);
    for what in ["EVIDENCE", "repair.new", "the directory"] {
        assert!(stalled.iter().any(|stalled| stalled == what), "{stalled:?}");
    }
}

#[test]
fn a_scrub_stalled_on_the_audit_log_does_not_block_votes() {
    let act = |engine: &Engine<_>| assert_eq!(engine.scrub(u64::MAX).unwrap().lost.len(), 1);
    let stalled = check(Driver::Caller, |vfs, _| corrupt(vfs, &LOG.entry(150).data), act, |_| true);
    assert!(stalled.iter().any(|what| what == "EVIDENCE"), "{stalled:?}");
}

#[test]
fn the_status_has_the_age_of_the_oldest_record_that_is_not_durable() {
    let (_, engine) = with_group(&aligned_segments_of(64 << 10), without_threads());
    let submit = |index| engine.write(LOG.batch([index])).unwrap();
    for first in [1, 3] {
        assert_eq!(engine.status().in_flight_age, None);
        let (before, _older, after) = (Instant::now(), submit(first), Instant::now());
        std::thread::sleep(Duration::from_millis(1));
        let newer = submit(first + 1);
        let (least, status) = (after.elapsed(), engine.status());
        assert!((least..=before.elapsed()).contains(&status.in_flight_age.unwrap()));
        assert_eq!((status.stalled, newer.wait()), (None, Outcome::Durable));
    }
}
