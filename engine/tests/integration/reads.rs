//! Reads that run concurrently with writes, and claims on groups.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use seawall::vfs::mem::{CallKind, MemVfs};
use seawall::{
    CreateOptions, Engine, Entry, EntryView, Error, GroupId, Index, LogId, Options, Outcome, Store,
    WriteBatch,
};
use seawall_testkit::faults::Inject;
use seawall_testkit::fixtures::{G, Log, compact_to, durably, segments_of, with_group, without_threads};

fn fresh() -> Engine<MemVfs> {
    on_disk().1
}

fn on_disk() -> (MemVfs, Engine<MemVfs>) {
    let small = CreateOptions { seed: Some([9; 16]), ..segments_of(16 << 10) };
    with_group(&small, Options::default())
}

const LOG: Log = Log::text(100);

/// Calls `read` in a loop on another thread until `write` returns.
fn beside(write: impl FnOnce() + Send, read: impl Fn() + Sync) {
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Acquire) {
                read();
            }
        });
        write();
        done.store(true, Ordering::Release);
    });
}

/// In a sealed segment, a read looks up a whole run of consecutive entries at once.
#[test]
fn a_read_returns_queued_entries_that_overwrite_sealed_ones() {
    let engine = fresh();
    engine.append(G, &LOG.entries(1..=5)).unwrap();
    engine.seal_now().unwrap();
    let mut batch = WriteBatch::new();
    batch.truncate_suffix(G, Index(3)).append(G, LOG.term(2).entry(3));
    let _queued = engine.write(batch).unwrap();
    assert_eq!(
        engine.read(G, Index(1)..Index(4), u64::MAX).unwrap(),
        [LOG.entry(1), LOG.entry(2), LOG.term(2).entry(3)]
    );
    assert!(matches!(engine.read(G, Index(1)..Index(5), u64::MAX), Err(Error::PastEnd { .. })));
}

/// Entries of sealed segments, of the active one and pending ones, in order, until the reader breaks.
#[test]
fn a_scan_sees_what_a_read_sees() {
    let engine = fresh();
    for first in (1..=300).step_by(10) {
        let entries = LOG.entries(first..first + 10);
        engine.append(G, &entries).unwrap();
    }
    let pending = engine.write(LOG.term(2).batch([301])).unwrap();
    for range in [1..302, 17..18, 295..302, 5..5].map(|range| Index(range.start)..Index(range.end)) {
        let read = engine.read(G, range.clone(), u64::MAX).unwrap();
        let mut scanned = Vec::new();
        let see = |entry: EntryView<'_>| {
            let EntryView { id, leader, kind, data } = entry;
            scanned.push(Entry { id, leader, kind, data: data.into() });
            ControlFlow::Continue(())
        };
        engine.scan(G, range, see).unwrap();
        assert_eq!(scanned, read);
    }
    let mut seen = 0;
    let some = |_: EntryView<'_>| {
        seen += 1;
        if seen == 7 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    engine.scan(G, Index(1)..Index(302), some).unwrap();
    assert_eq!(seen, 7);
    let past = engine.scan(G, Index(300)..Index(400), |_| ControlFlow::Continue(()));
    assert!(matches!(past, Err(Error::PastEnd { .. })), "{past:?}");
    assert_eq!(pending.wait(), Outcome::Durable);
}

/// Replaces the whole log with eight entries of this term.
fn replace(engine: &Engine<MemVfs>, term: u64) {
    let mut batch = WriteBatch::new();
    batch.truncate_suffix(G, Index(1));
    for index in 1..=8 {
        batch.append(G, LOG.term(term).entry(index));
    }
    durably(engine, &batch);
}

/// The segment is recycled and overwritten between the reads of the first entry and the second.
#[test]
fn a_read_restarts_if_its_entries_are_replaced() {
    let (vfs, engine) = on_disk();
    let engine = Arc::new(engine);
    replace(&engine, 1);
    let (writer, reads) = (engine.clone(), AtomicU64::new(0));
    vfs.watch(move |call| {
        if call.kind == CallKind::Read && reads.fetch_add(1, Ordering::Relaxed) == 1 {
            for term in 2..200 {
                replace(&writer, term);
                writer.maintain().unwrap();
            }
        }
    });
    let entries = engine.read(G, Index(1)..Index(9), u64::MAX).unwrap();
    vfs.set_faults(None);
    assert_eq!(entries.iter().map(|entry| entry.id.term.0).collect::<Vec<_>>(), [199; 8]);
}

/// Between two index lookups of one read, a truncation gets the position that the rejected one would have had.
#[test]
fn a_read_detects_a_truncation_that_follows_a_rejected_one() {
    let (vfs, engine) = on_disk();
    let engine = Arc::new(engine);
    let from = |first: u64, term| {
        let mut batch = WriteBatch::new();
        batch.truncate_suffix(G, Index(first));
        (first..=1030).for_each(|index| _ = batch.append(G, Entry::command(index, term, [0])));
        batch
    };
    (1..=1030).for_each(|index| engine.append(G, &[Entry::command(index, 1, [0])]).unwrap());
    assert!(engine.write(from(1020, 2).commit(GroupId(9), Index(1)).clone()).is_err());
    let (writer, is_first) = (engine.clone(), AtomicBool::new(true));
    vfs.watch(move |call| {
        if call.kind == CallKind::Read && is_first.swap(false, Ordering::Relaxed) {
            drop(writer.write(from(1020, 2)).unwrap());
        }
    });
    let entries = engine.read(G, Index(1)..Index(1031), u64::MAX).unwrap();
    vfs.set_faults(None);
    assert_eq!(entries.iter().filter(|entry| entry.id.term.0 == 2).count(), 11);
}

/// Replaces the log from `first` on with entries up to `last`. They have one term, so only the payload tells logs apart.
fn rewrite(engine: &Engine<MemVfs>, first: u64, last: u64, payload: u8) {
    let mut batch = WriteBatch::new();
    batch.truncate_suffix(G, Index(first));
    for index in first..=last {
        batch.append(G, Entry::command(index, 1, [payload]));
    }
    durably(engine, &batch);
}

fn with_entries(count: u64) -> (MemVfs, Arc<Engine<MemVfs>>) {
    let (vfs, engine) = with_group(&segments_of(4 << 20), without_threads());
    rewrite(&engine, 1, count, 0);
    (vfs, Arc::new(engine))
}

#[test]
fn a_read_returns_one_log_even_if_every_attempt_is_overtaken() {
    for limit in [1 << 20, u64::MAX] {
        let (vfs, engine) = with_entries(1100);
        let (writer, leaders) = (engine.clone(), AtomicU8::new(0));
        vfs.watch(move |call| {
            if call.kind == CallKind::Read {
                let leader = leaders.fetch_add(1, Ordering::Relaxed) + 1;
                assert!(leader < 50, "the read does not end");
                rewrite(&writer, 1, 1100, leader);
            }
        });
        let entries = engine.read(G, Index(1)..Index(1101), limit).unwrap();
        vfs.set_faults(None);
        assert_eq!(entries.len(), 1100);
        assert!(entries.iter().all(|entry| entry.data == entries[0].data), "limit {limit}");
    }
}

#[test]
fn a_scan_stays_in_one_log_or_fails() {
    type Change = fn(&Engine<MemVfs>);
    let recreate: Change = |engine| {
        durably(engine, WriteBatch::new().remove_group(G).create_group(G));
        rewrite(engine, 1, 9000, 1);
    };
    let many_tails: Change = |engine| (1..9).for_each(|payload| rewrite(engine, 8999, 9000, payload));
    // The length of the log, what happens during the first callback, the entries scanned, and how many of them are new.
    let cases: [(u64, Change, usize, usize); 5] = [
        (2000, |engine| rewrite(engine, 1, 2000, 1), 2000, 0),
        (9000, |engine| rewrite(engine, 8192, 9000, 1), 8192, 0),
        (9000, |engine| rewrite(engine, 8193, 9000, 1), 9000, 808),
        (9000, many_tails, 9000, 2),
        (9000, recreate, 8192, 0),
    ];
    for (len, change, scanned, new) in cases {
        let (_, engine) = with_entries(len);
        let mut payloads = Vec::new();
        let result = engine.scan(G, Index(1)..Index(len + 1), |entry| {
            if payloads.is_empty() {
                change(&engine);
            }
            payloads.push(entry.data[0]);
            ControlFlow::Continue(())
        });
        assert_eq!(
            (payloads.len(), payloads.iter().filter(|payload| **payload != 0).count()),
            (scanned, new)
        );
        match result {
            Ok(()) => assert_eq!(scanned as u64, len),
            Err(e) => assert!(matches!(e, Error::LogChanged { index: Index(8193), .. }), "{e}"),
        }
    }
}

#[test]
fn a_scan_does_not_continue_with_the_entries_that_replace_a_recycled_segment() {
    let (_, engine) = with_group(&segments_of(16 << 10), without_threads());
    replace(&engine, 1);
    let mut terms = Vec::new();
    let result = engine.scan(G, Index(1)..Index(9), |entry| {
        for term in (2..200).filter(|_| terms.is_empty()) {
            replace(&engine, term);
        }
        terms.push(entry.id.term.0);
        ControlFlow::Continue(())
    });
    assert_eq!(terms, [1]);
    assert!(matches!(result, Err(Error::LogChanged { index: Index(2), .. })), "{result:?}");
}

#[test]
fn a_read_only_store_returns_only_the_log_that_it_opened() {
    let (vfs, engine) = with_group(&segments_of(16 << 10), without_threads());
    replace(&engine, 1);
    let (store, _) = Store::open_read_only_in(vfs).unwrap();
    assert_eq!(store.read(G, Index(1)..Index(5), u64::MAX).unwrap(), LOG.entries(1..5));
    (2..200).for_each(|term| replace(&engine, term));
    let rest = store.read(G, Index(5)..Index(9), u64::MAX);
    assert!(matches!(rest, Err(Error::LogChanged { index: Index(5), .. })), "{rest:?}");
}

#[test]
fn a_read_without_a_limit_sees_a_consistent_log() {
    let engine = fresh();
    let write = || (1..200).for_each(|term| replace(&engine, term));
    beside(write, || {
        let entries = engine.read_present(G, Index(1)..Index(100), u64::MAX).unwrap();
        let terms: Vec<u64> = entries.iter().map(|e| e.id.term.0).collect();
        assert!(terms.is_empty() || terms.len() == 8, "{terms:?}");
        assert!(terms.windows(2).all(|pair| pair[0] == pair[1]), "two terms in one view: {terms:?}");
    });
}

#[test]
fn concurrent_compaction_and_recycling_never_look_like_corruption_to_a_reader() {
    let engine = fresh();
    let write = || {
        for index in 1..2_000 {
            engine.append(G, &[LOG.entry(index)]).unwrap();
            if index % 40 == 0 {
                compact_to(&engine, G, LogId::new(index - 2, 1));
            }
        }
    };
    beside(write, || {
        let entries = engine.read_present(G, Index(0)..Index(u64::MAX), u64::MAX).unwrap();
        assert!(entries.windows(2).all(|pair| pair[0].id.index.next() == pair[1].id.index), "a hole");
    });
}

#[test]
fn a_read_past_the_end_succeeds_if_it_reaches_its_byte_limit_first() {
    let engine = fresh();
    engine.append(G, &[LOG.entry(1), LOG.entry(2), LOG.entry(3)]).unwrap();
    let read = |to, limit| engine.read(G, Index(1)..Index(to), limit).map(|entries| entries.len());
    assert_eq!(read(4, u64::MAX).unwrap(), 3);
    assert_eq!(read(9, 0).unwrap(), 1, "at least one");
    assert_eq!(read(9, 2 * Entry::OVERHEAD + 250).unwrap(), 2);
    assert_eq!(read(9, 250).unwrap(), 1, "per-entry overhead counts towards the limit");
    assert!(matches!(read(9, 1 << 20), Err(Error::PastEnd { .. })));
    assert!(matches!(read(9, u64::MAX), Err(Error::PastEnd { .. })));
    let present = |range| engine.read_present(G, range, u64::MAX).unwrap().len();
    assert_eq!(present(Index(0)..Index(u64::MAX)), 3);
    assert_eq!(present(Index(4)..Index(9)), 0);
}

#[test]
fn a_group_is_claimed_once_at_a_time() {
    let engine = fresh();
    let claim = engine.claim(G).unwrap();
    assert_eq!(claim.group(), G);
    assert!(matches!(engine.claim(G), Err(Error::GroupInUse { group: G })));
    assert!(engine.claim(GroupId(2)).is_ok());
    drop(claim);
    assert!(engine.claim(G).is_ok());
}
