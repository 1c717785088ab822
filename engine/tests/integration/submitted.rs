//! Writes that are submitted but not durable yet: rejected batches, compactions, shared frames, deferral and callbacks.

use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use seawall::vfs::mem::{CallKind, MemVfs};
use seawall::{
    Digest, Driver, Engine, Entry, Error, GroupId, Index, LogId, Options, Outcome, OverloadReason, Vote,
    WriteBatch,
};
use seawall_testkit::faults::{Inject, within};
use seawall_testkit::fixtures::{G, Log, OTHER, open_intact, segments_of, with_group, without_threads};

/// How long a caller may wait before it counts as hung.
const PATIENCE: Duration = Duration::from_secs(30);

fn fresh(driver: Driver) -> Engine<MemVfs> {
    opened(64 << 10, Options { driver, ..Options::default() }).1
}

/// A new store with one group.
fn opened(segment_bytes: u64, options: Options) -> (MemVfs, Engine<MemVfs>) {
    with_group(&segments_of(segment_bytes), options)
}

const LOG: Log = Log::text(10);

fn terms(engine: &Engine<MemVfs>) -> Vec<u64> {
    let read = engine.read_present(G, Index(1)..Index(100), u64::MAX).unwrap();
    read.iter().map(|e| e.id.term.0).collect()
}

#[test]
fn a_rejected_batch_leaves_pending_writes_unchanged() {
    let engine = fresh(Driver::Caller);
    let ticket = engine.write(LOG.batch(1..=4)).unwrap();
    let before = engine.status();
    let mut batch = WriteBatch::new();
    batch.vote(G, Vote::new(2, 0, *b"me")).truncate_suffix(G, Index(3));
    for index in 3..=6 {
        batch.append(G, LOG.term(2).entry(index));
    }
    batch.create_group(OTHER).append(OTHER, LOG.term(2).entry(1));
    batch.remove_group(G).create_group(G).append(G, LOG.term(3).entry(1));
    batch.append(G, LOG.term(3).entry(9));
    assert!(matches!(engine.write(batch), Err(Error::Gap { .. })));
    assert_eq!(seawall::Status { in_flight_age: before.in_flight_age, ..engine.status() }, before);
    assert_eq!(terms(&engine), [1; 4]);
    assert_eq!(ticket.wait(), Outcome::Durable);
    assert_eq!(terms(&engine), [1; 4]);
}

/// Only entries 1 to 5 are durable. The batch truncates within them, writes to another group, then returns to this one.
#[test]
fn a_refused_truncation_makes_no_entry_durable() {
    let engine = fresh(Driver::Caller);
    engine.create_group(OTHER).unwrap();
    drop(engine.write(LOG.batch(1..=5)).unwrap());
    let flush = engine.begin_flush().unwrap().unwrap();
    drop(engine.write(LOG.batch(6..=10)).unwrap());
    flush.sync().acknowledge().unwrap();
    let mut batch = WriteBatch::new();
    batch
        .truncate_suffix(G, Index(4))
        .append(OTHER, LOG.term(2).entry(1))
        .append(G, LOG.term(2).entry(4))
        .append(G, LOG.term(2).entry(9));
    assert!(matches!(engine.write(batch), Err(Error::Gap { .. })));
    assert_eq!(engine.group(G).unwrap().durable_last, Index(5));
    assert_eq!(terms(&engine), [1; 10]);
}

/// Builds a valid batch for two groups. An operation appends, votes, or truncates or compacts by `count` entries.
fn valid(engine: &Engine<MemVfs>, term: u64, ops: &[(bool, u8, u64)]) -> WriteBatch {
    let status = [G, OTHER].map(|group| engine.group(group).unwrap());
    let mut bounds = status.map(|group| (group.purged.index.0, group.last.index.0));
    let mut batch = WriteBatch::new();
    for &(other, op, count) in ops {
        let (group, (purged, last)) = (if other { OTHER } else { G }, &mut bounds[usize::from(other)]);
        match op {
            0 => batch.vote(group, Vote::new(term, 0, *b"me")),
            1 => {
                *last += count;
                *purged = *last;
                batch.external_snapshot(group, LogId::new(*last, 1), Digest([1; 32]));
                batch.compact_prefix(group, Index(*last))
            }
            2..=4 => {
                *last -= count.min(*last - *purged);
                batch.truncate_suffix(group, Index(*last + 1))
            }
            _ => {
                *last += 1;
                batch.append(group, Entry::command(*last, 1, term.to_le_bytes()))
            }
        };
    }
    batch
}

proptest! {
    /// An invalid variant of each batch is submitted first, while earlier batches are queued, written or durable.
    #[test]
    fn a_refused_batch_leaves_no_trace(
        steps in vec(
            (prop_oneof![vec((Just(false), Just(9), Just(0)), 1..4), vec((any::<bool>(), 0..10u8, 1..6u64), 1..8)], any::<bool>()),
            1..30,
        ),
    ) {
        let engine = opened(1 << 20, without_threads()).1;
        engine.create_group(OTHER).unwrap();
        let seen = || {
            let read = |group| engine.read_present(group, Index(0)..Index::LAST, u64::MAX).unwrap();
            (engine.status().groups, [G, OTHER].map(read))
        };
        let mut written = None;
        for (term, (ops, flushes)) in (1..).zip(steps) {
            let (before, batch) = (seen(), valid(&engine, term, &ops));
            let mut refused = batch.clone();
            refused.commit(GroupId(9), Index(1));
            prop_assert!(matches!(engine.write(refused), Err(Error::UnknownGroup { .. })), "it is refused");
            prop_assert_eq!(seen(), before);
            drop(engine.write(batch).unwrap());
            if flushes {
                match written.take() {
                    None => written = engine.begin_flush().unwrap(),
                    Some(flush) => flush.sync().acknowledge().unwrap(),
                }
            }
        }
    }
}

#[test]
fn pending_entries_are_readable_after_a_compaction_beyond_the_log() {
    let engine = fresh(Driver::Caller);
    let first = engine.write(LOG.batch(1..=3)).unwrap();
    let mut batch = WriteBatch::new();
    batch.external_snapshot(G, LogId::new(5, 1), Digest([1; 32])).compact_prefix(G, Index(5));
    batch.append(G, LOG.entry(6)).append(G, LOG.entry(6)).append(G, LOG.term(2).entry(7));
    let second = engine.write(batch).unwrap();
    assert_eq!(terms(&engine), [1, 2]);
    assert_eq!([first.wait(), second.wait()], [Outcome::Durable; 2]);
    assert_eq!(terms(&engine), [1, 2]);
}

#[test]
fn pending_entries_are_readable_after_a_truncation() {
    let engine = fresh(Driver::Caller);
    drop(engine.write(LOG.batch(1..=4)).unwrap());
    let mut batch = WriteBatch::new();
    batch.truncate_suffix(G, Index(3)).append(G, LOG.term(2).entry(3));
    let ticket = engine.write(batch).unwrap();
    assert_eq!(terms(&engine), [1, 1, 2]);
    assert_eq!(ticket.wait(), Outcome::Durable);
    assert_eq!(terms(&engine), [1, 1, 2]);
}

/// The original may be durable, pending or earlier in the same batch. Duplicates are detected per group.
#[test]
fn a_duplicate_entry_is_not_written_again() {
    let engine = fresh(Driver::Caller);
    engine.create_group(OTHER).unwrap();
    let submitted = || engine.status().submitted.0;
    let durable = [LOG.entry(1), LOG.term(2).entry(2)];
    engine.append(G, &durable).unwrap();
    let before = submitted();
    engine.append(G, &durable).unwrap();
    assert_eq!(submitted(), before);
    let mut batch = WriteBatch::new();
    batch
        .append(G, LOG.term(2).entry(3))
        .append(OTHER, LOG.entry(1))
        .append(OTHER, LOG.entry(2))
        .append(G, LOG.term(3).entry(4));
    batch.append(G, LOG.term(2).entry(3)).append(OTHER, LOG.entry(1));
    for _ in 0..2 {
        drop(engine.write(batch.clone()).unwrap());
        assert_eq!(submitted(), before + 4);
    }
    assert_eq!(terms(&engine), [1, 2, 2, 3]);
    assert_eq!(engine.read(OTHER, Index(1)..Index(3), u64::MAX).unwrap(), [LOG.entry(1), LOG.entry(2)]);
}

/// Blocks on a future, parking the current thread until it is woken.
fn awaited(future: impl Future<Output = Outcome>) -> Outcome {
    struct Sleeper(std::thread::Thread);
    impl std::task::Wake for Sleeper {
        fn wake(self: std::sync::Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = std::sync::Arc::new(Sleeper(std::thread::current())).into();
    let mut future = std::pin::pin!(future);
    loop {
        match future.as_mut().poll(&mut std::task::Context::from_waker(&waker)) {
            std::task::Poll::Ready(outcome) => return outcome,
            std::task::Poll::Pending => std::thread::park(),
        }
    }
}

#[test]
fn all_callers_of_one_frame_get_the_outcome() {
    const CALLERS: u64 = 16;
    const EACH: u64 = 20;
    let engine = fresh(Driver::Threads);
    (2..2 + CALLERS).for_each(|group| engine.create_group(GroupId(group)).unwrap());
    std::thread::scope(|scope| {
        for group in (2..2 + CALLERS).map(GroupId) {
            let engine = &engine;
            scope.spawn(move || {
                for index in 1..=EACH {
                    let ticket = engine.write(LOG.of(group).batch([index])).unwrap();
                    let (sender, receiver) = std::sync::mpsc::channel();
                    let tell = move |outcome| sender.send(outcome).unwrap();
                    let outcome = match index % 4 {
                        0 => {
                            ticket.on_durable(tell);
                            receiver.recv().unwrap()
                        }
                        1 => {
                            ticket.signal(tell);
                            receiver.recv().unwrap()
                        }
                        2 => awaited(ticket.into_future()),
                        _ => ticket.wait(),
                    };
                    assert_eq!(outcome, Outcome::Durable);
                }
            });
        }
    });
    let last = |group| engine.group(GroupId(group)).unwrap().durable_last;
    assert!((2..2 + CALLERS).all(|group| last(group) == Index(EACH)));
    engine.close().unwrap();
}

/// A caller at the in-flight limit writes the queued frames, waits for those in flight, and continues once below it.
#[test]
fn a_batch_waits_only_while_the_in_flight_limit_is_reached() {
    let (_, engine) = opened(64 << 10, Options { max_in_flight_entries: 1, ..without_threads() });
    drop(engine.write(LOG.batch([1])).unwrap());
    drop(engine.write_timeout(LOG.batch([2]), PATIENCE).unwrap());
    let flush = engine.begin_flush().unwrap().unwrap();
    let engine = Arc::new(engine);
    let (done, waited) = mpsc::channel();
    let waiting = engine.clone();
    std::thread::spawn(move || done.send(waiting.write_timeout(LOG.batch([3]), Duration::MAX).is_ok()));
    assert!(waited.recv_timeout(Duration::from_millis(50)).is_err(), "the in-flight limit is reached");
    flush.sync().acknowledge().unwrap();
    assert_eq!(waited.recv_timeout(PATIENCE), Ok(true));
}

/// Completed batches no longer count against the store's or a group's limit, so each round is admitted like the first.
#[test]
fn completed_batches_free_in_flight_capacity() {
    let limits = Options {
        max_in_flight_entries: 8,
        max_in_flight_bytes: 4_000,
        max_batch_bytes: 4_000,
        ..without_threads()
    };
    let (_, engine) = opened(64 << 10, limits);
    engine.create_group(OTHER).unwrap();
    for index in 1..=50 {
        drop(engine.write(Log::text(1).batch([index])).unwrap());
        drop(engine.write(Log::text(800).of(OTHER).batch([index])).unwrap());
        engine.begin_flush().unwrap().unwrap().sync().acknowledge().unwrap();
        assert_eq!(engine.status().in_flight_bytes, 0);
    }
    // One group leaves half of the in-flight limit to the others.
    drop(engine.write(Log::text(1_200).batch([51])).unwrap());
    let refused = engine.write(Log::text(1_200).batch([52])).map(drop).unwrap_err();
    assert!(matches!(refused, Error::Overloaded { reason: OverloadReason::GroupShare, .. }), "{refused}");
    drop(engine.write(Log::text(1_200).of(OTHER).batch([51])).unwrap());
}

/// The application writes as many frames as allowed and syncs none. After a crash, recovery has space to copy them, even
/// with the groups' state at its maximum size.
#[test]
fn recovery_has_space_to_rewrite_all_in_flight_frames() {
    for (syncs, len) in [(1, 10), (3, 10)].into_iter().chain((100..3_500).step_by(200).map(|len| (64, len))) {
        let (vfs, engine) = opened(32 << 10, Options { max_syncs_in_flight: syncs, ..without_threads() });
        let groups = (2..).take_while(|group| engine.create_group(GroupId(*group)).is_ok()).count();
        assert!(groups > 10);
        let mut flushes = Vec::new();
        for index in 1.. {
            drop(engine.write(Log::text(len).batch([index])).unwrap());
            let Some(flush) = engine.begin_flush().unwrap() else { break };
            flushes.push(flush);
        }
        assert!(flushes.len() == syncs as usize || syncs == 64 && flushes.len() > 1, "{}", flushes.len());
        let engine = open_intact(&MemVfs::from_image(vfs.image()), without_threads());
        assert_eq!(engine.group(G).unwrap().last.index, Index(flushes.len() as u64));
    }
}

/// During another frame's fsync, a small frame waits for more batches. It is written once it is large enough.
#[test]
fn a_large_frame_is_written_during_a_sync() {
    let (vfs, engine) = opened(1 << 20, without_threads());
    drop(engine.write(Log::text(10).batch([1])).unwrap());
    let held = engine.begin_flush().unwrap().unwrap();
    let ticket = engine.write(Log::text(10).batch([2])).unwrap();
    let written = vfs.calls(|call| call.kind == CallKind::Write && call.path.ends_with(".seg"));
    let waiting = std::thread::spawn(move || ticket.wait());
    assert!(written.recv_timeout(Duration::from_millis(50)).is_err(), "a small frame must wait");
    drop(engine.write(Log::text(100_000).batch([3])).unwrap());
    assert!(written.recv_timeout(PATIENCE).is_ok());
    held.sync().acknowledge().unwrap();
    assert_eq!(waiting.join().unwrap(), Outcome::Durable);
}

/// A flush opens no file and syncs the segment that it wrote to, in whatever order the application acknowledges.
#[test]
fn file_handles_are_reused() {
    let (vfs, engine) = opened(64 << 10, Options { max_syncs_in_flight: 3, ..without_threads() });
    let opens = vfs.calls(|call| call.kind == CallKind::Open && call.path.ends_with(".seg"));
    LOG.append(&engine, 1..=9);
    assert_eq!(opens.try_iter().map(|call| call.path).collect::<Vec<_>>(), Vec::<String>::new());
    vfs.set_faults(None);
    for first in (10..=159).step_by(3) {
        let begun = (first..first + 3).map(|index| {
            drop(engine.write(Log::text(2_500).batch([index])).unwrap());
            engine.begin_flush().unwrap().unwrap()
        });
        let begun: Vec<_> = begun.collect();
        begun.into_iter().rev().for_each(|flush| flush.sync().acknowledge().unwrap());
    }
    assert!(engine.status().segments > 5);
    assert_eq!(engine.read(G, Index(1)..Index(160), u64::MAX).unwrap().len(), 159);
    drop(engine);
    let engine = open_intact(&vfs, without_threads());
    assert_eq!(engine.read(G, Index(1)..Index(160), u64::MAX).unwrap().len(), 159);
}

/// Callbacks that may block run on a dedicated thread, and dropping the engine waits for them.
#[test]
fn background_threads_commit_unawaited_batches_and_run_callbacks() {
    let engine = fresh(Driver::Threads);
    let ticket = engine.write(LOG.batch([1])).unwrap();
    let position = ticket.position();
    drop(ticket);
    let settled = within(PATIENCE, || engine.status().durable >= position);
    assert!(settled, "the batch was never committed");
    let called = Arc::new(Mutex::new(Vec::new()));
    for index in 2..=4 {
        let called = called.clone();
        let callback = move |outcome| {
            std::thread::sleep(Duration::from_millis(20));
            let thread = std::thread::current().name().map(str::to_owned);
            called.lock().unwrap().push((thread, outcome));
        };
        engine.write_then(LOG.batch([index]), callback).unwrap();
    }
    assert_eq!(engine.write(LOG.batch([5])).unwrap().wait_for(PATIENCE), Some(Outcome::Durable));
    drop(engine);
    let expected = (Some("seawall-delivery".to_owned()), Outcome::Durable);
    assert_eq!(*called.lock().unwrap(), vec![expected; 3]);
}

/// Dropping a store waits for its own fsyncs, but not for those left to the application, which may never run them.
#[test]
fn drop_waits_only_for_the_engines_own_syncs() {
    let (_, engine) = opened(64 << 10, without_threads());
    let ticket = engine.write(LOG.batch([1])).unwrap();
    let flush = engine.begin_flush().unwrap().unwrap();
    drop(engine);
    assert_eq!(ticket.outcome(), Some(Outcome::Unknown));
    drop(flush);

    let (vfs, engine) = opened(64 << 10, without_threads());
    let ticket = engine.write(LOG.batch([1])).unwrap();
    let hang = vfs.hang(|call| call.kind == CallKind::SyncData);
    let waiting = std::thread::spawn(move || ticket.wait());
    assert!(hang.wait());
    let dropping = std::thread::spawn(move || drop(engine));
    std::thread::sleep(Duration::from_millis(50));
    assert!(!dropping.is_finished(), "a sync is under way");
    drop(hang);
    assert_eq!(waiting.join().unwrap(), Outcome::Durable);
    dropping.join().unwrap();
}

/// A slow fsync by the engine is reported once per frame. Abandoning the store fails the queued batches at once.
#[test]
fn a_stall_is_reported_once_for_each_frame() {
    let (vfs, engine) = opened(64 << 10, without_threads());
    let (tell, told) = mpsc::channel();
    let limit = Duration::from_millis(20);
    engine.on_stall(limit, move |since| _ = tell.send(since)).unwrap();
    drop(engine.write(LOG.batch([1])).unwrap());
    let held = engine.begin_flush().unwrap().unwrap();
    assert!(told.recv_timeout(3 * limit).is_err(), "a flush held by the application is not a stall");
    assert_eq!(engine.status().stalled, None);
    held.sync().acknowledge().unwrap();
    let (go_on, wait) = mpsc::channel();
    let wait = Mutex::new(wait);
    vfs.watch(move |call| {
        if call.kind == CallKind::SyncData && call.path.ends_with(".seg") {
            let _: Result<(), _> = wait.lock().unwrap().recv();
        }
    });
    std::thread::scope(|scope| {
        // Dropped if an assertion fails, so that no thread hangs.
        let go_on = go_on;
        for index in 2..=4 {
            let ticket = engine.write(LOG.batch([index])).unwrap();
            let waiting = scope.spawn(move || ticket.wait());
            assert!(told.recv_timeout(PATIENCE).unwrap() >= limit);
            assert!(engine.status().stalled.unwrap() >= limit);
            assert!(told.recv_timeout(3 * limit).is_err(), "the stall was reported twice");
            if index == 4 {
                let queued = engine.write(LOG.batch([5])).unwrap();
                engine.abandon();
                assert_eq!(queued.outcome(), Some(Outcome::NotDurable));
            }
            go_on.send(()).unwrap();
            assert_eq!(waiting.join().unwrap() == Outcome::Durable, index < 4);
        }
    });
}
