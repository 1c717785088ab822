//! Limits: every admitted batch has space, and no index or counter overflows.

use proptest::prelude::*;
use seawall::vfs::mem::MemVfs;
use seawall::{
    CreateOptions, Digest, Engine, Entry, Error, GroupId, Index, LogId, Options, Outcome, Vote, WriteBatch,
};
use seawall_testkit::fixtures::{
    G, Log, compact_to, flush, new_store, open_intact, with_group, without_threads,
};

fn geometry(segment_bytes: u64, unit: u32) -> CreateOptions {
    CreateOptions { segment_bytes, unit, seed: Some([3; 16]), ..CreateOptions::new(1, 1) }
}

/// A store without groups.
fn fresh(segment_bytes: u64, unit: u32) -> (MemVfs, Engine<MemVfs>) {
    let vfs = new_store(&geometry(segment_bytes, unit));
    (vfs.clone(), open_intact(&vfs, without_threads()))
}

fn vote(term: u64, len: usize) -> Vote {
    Vote::new(term, 0, vec![7; len])
}

/// Every group votes in the same frame: in one batch or, if `apart`, in separate batches that are queued together.
fn storm(segment_bytes: u64, groups: u64, apart: bool) {
    let (vfs, engine) = fresh(segment_bytes, 4096);
    for group in 1..=groups {
        drop(engine.write(WriteBatch::new().create_group(GroupId(group)).clone()).unwrap());
    }
    flush(&engine);
    let mut batch = WriteBatch::new();
    for group in 1..=groups {
        batch.vote(GroupId(group), vote(9, 11));
        if apart {
            drop(engine.write(std::mem::take(&mut batch)).unwrap());
        }
    }
    drop(engine.write(batch).unwrap());
    flush(&engine);
    drop(engine);
    let engine = open_intact(&vfs, without_threads());
    for group in 1..=groups {
        assert_eq!(engine.group(GroupId(group)).unwrap().vote, Some(vote(9, 11)));
    }
}

#[test]
fn an_election_storm_fits_in_one_batch() {
    storm(16 << 20, 3_000, false);
}

#[test]
fn an_election_storm_of_separate_batches_is_committed() {
    storm(1 << 20, 400, true);
}

#[test]
fn one_group_can_queue_many_votes_before_a_sync() {
    let (_, engine) = with_group(&geometry(1 << 20, 4096), without_threads());
    for term in 1..=2_000 {
        drop(engine.write(WriteBatch::new().vote(G, vote(term, 11)).clone()).unwrap());
    }
    flush(&engine);
    assert_eq!(engine.group(G).unwrap().vote, Some(vote(2_000, 11)));
}

#[test]
fn every_admitted_group_has_space_to_vote() {
    let (_, engine) = fresh(64 << 10, 512);
    let (taken, refused) = (0..).find_map(|n| Some((n, engine.create_group(GroupId(n + 1)).err()?))).unwrap();
    let Error::StateFull { size, limit } = refused else { panic!("{refused}") };
    assert_eq!(limit, 8 << 10);
    assert!(size > limit);
    assert_eq!(taken, (8 << 10) / 240);
    for group in 1..=taken {
        engine.save_vote(GroupId(group), vote(1, 64)).unwrap();
    }
    let refused = engine.save_vote(GroupId(1), vote(2, 65 + 240));
    assert!(matches!(refused, Err(Error::StateFull { .. })), "{refused:?}");
    // Removing a group frees its share of the state for the others.
    engine.remove_group(GroupId(taken)).unwrap();
    engine.save_vote(GroupId(1), vote(2, 65 + 100)).unwrap();
}

#[test]
fn create_rejects_segments_too_small_for_a_vote_and_an_entry() {
    for kib in (16..=64).step_by(4) {
        for unit in [512, 4096] {
            let create = CreateOptions { segment_bytes: kib << 10, unit, ..CreateOptions::new(1, 1) };
            let vfs = MemVfs::new();
            match Engine::create_in(&vfs, &create) {
                Err(Error::InvalidOption { option: "segment_bytes", why }) => {
                    assert!(unit == 4096 && [16, 20, 32].contains(&kib), "{kib} KiB of {unit}: {why}");
                    assert!(why.contains("24 KiB, 28 KiB, and 36 KiB and more"), "{why}");
                }
                other => {
                    other.unwrap();
                    assert!(unit == 512 || ![16, 20, 32].contains(&kib), "{kib} KiB of {unit} accepted");
                    let (engine, _) = Engine::open_in(vfs, without_threads()).unwrap();
                    engine.create_group(G).unwrap();
                    for n in 1..=100 {
                        engine.save_vote(G, vote(n, 64)).unwrap();
                        engine.append(G, &[Entry::command(n, n, vec![1; unit as usize / 2])]).unwrap();
                    }
                }
            }
        }
    }
}

#[test]
fn indexes_above_the_maximum_are_rejected() {
    let (vfs, engine) = with_group(&geometry(64 << 10, 512), without_threads());
    let last = Index::LAST.next();
    let out_of_range = |result: Result<(), Error>| {
        assert!(matches!(result, Err(Error::OutOfRange { index, .. }) if index == last), "{result:?}");
    };
    let id = LogId { index: last, term: 3.into() };
    out_of_range(engine.record_external_snapshot(G, id, Digest([1; 32])));
    // `Index::LAST` itself is valid, but nothing can follow it.
    let id = LogId { index: Index::LAST, ..id };
    compact_to(&engine, G, id);
    let writer = engine.snapshot_writer(G, LogId { index: last, term: 3.into() }, &[]).unwrap();
    out_of_range(writer.install().map(drop));
    out_of_range(engine.append(G, &[Entry::command(last.0, 3, *b"one more")]));
    assert!(engine.append(G, &[Entry::command(u64::MAX, 3, *b"far off")]).is_err());
    assert!(engine.read(G, Index::LAST..last, 100).is_err());
    assert!(engine.term(G, last).is_err());
    assert!(engine.entry_id(G, last).is_err());
    assert_eq!(engine.read_present(G, Index(0)..last, u64::MAX).unwrap(), []);
    assert!(matches!(engine.commit(G, last), Err(Error::CommitOutOfRange { .. })));
    engine.truncate_suffix(G, last).unwrap();
    assert!(engine.compact_prefix(G, last).is_err());
    assert!(engine.scrub(u64::MAX).unwrap().wrapped);
    drop(engine);
    let engine = open_intact(&vfs, without_threads());
    assert_eq!(engine.group(G).unwrap().last, id);
    engine.close().unwrap();
}

#[test]
fn maximum_limits_and_timeouts_do_not_overflow() {
    let highest =
        Options { max_in_flight_bytes: u64::MAX, max_in_flight_entries: u64::MAX, ..without_threads() };
    let (_, engine) = with_group(&geometry(64 << 10, 512), highest);
    let ticket = engine.write_timeout(Log::text(5).batch([1]), std::time::Duration::MAX).unwrap();
    assert_eq!(ticket.wait(), seawall::Outcome::Durable);
    engine.save_vote(G, vote(1, 8)).unwrap();
    engine.close().unwrap();
}

/// One operation, of any kind and size.
#[derive(Clone, Debug)]
enum Step {
    Vote(usize),
    Append(usize),
    Create,
    Remove,
    Snapshot,
    Commit,
    Truncate,
    Compact,
    Install,
}

fn step(most: usize) -> impl Strategy<Value = (u64, Step)> {
    // Most are small, so that many share a frame. Some are close to the size limit.
    let len = prop_oneof![4 => 0..40usize, 1 => 0..most];
    let step = prop_oneof![
        4 => len.clone().prop_map(Step::Vote),
        6 => len.prop_map(Step::Append),
        1 => Just(Step::Create),
        1 => Just(Step::Remove),
        1 => Just(Step::Snapshot),
        1 => Just(Step::Commit),
        1 => Just(Step::Truncate),
        1 => Just(Step::Compact),
        1 => Just(Step::Install),
    ];
    (1..12u64, step)
}

/// Adds the operation, with arguments based on the group's current state. The batch must not have changed that group.
fn add(engine: &Engine<MemVfs>, batch: &mut WriteBatch, group: GroupId, step: &Step) {
    let Ok(now) = engine.group(group) else {
        batch.create_group(group);
        return;
    };
    let term = now.last.term.0.max(1);
    let next = LogId { index: now.last.index.next(), term: now.last.term };
    match step {
        Step::Vote(len) => batch.vote(group, vote(now.vote.map_or(1, |v| v.key.term.0 + 1), *len)),
        Step::Append(len) => batch.append(group, Entry::command(next.index.0, term, vec![5; *len])),
        Step::Create => batch.create_group(GroupId(group.0 + 100)),
        Step::Remove => batch.remove_group(group),
        Step::Snapshot => batch.external_snapshot(group, now.last, Digest([6; 32])),
        Step::Commit => batch.commit(group, now.last.index),
        Step::Truncate => batch.truncate_suffix(group, now.last.index.max(now.commit.next())),
        Step::Compact => batch.compact_prefix(group, now.snapshot.map_or(Index(0), |s| s.id.index)),
        Step::Install => batch.external_snapshot(group, next, Digest([8; 32])),
    };
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// With the smallest segment sizes, every admitted batch is written, in its own frame or a shared one. The writer
    /// asserts each bound that admission assumed. Acknowledged writes must survive a reopen.
    #[test]
    fn every_admitted_batch_has_space(
        shape in prop_oneof![Just((16u64, 512u32)), Just((20, 512)), Just((40, 4096)), Just((64, 4096))],
        batches in proptest::collection::vec((proptest::collection::vec(step(6_000), 1..60), any::<bool>()), 1..30),
    ) {
        let (kib, unit) = shape;
        let (vfs, engine) = fresh(kib << 10, unit);
        for (steps, flushed) in &batches {
            let mut batch = WriteBatch::new();
            let mut seen = std::collections::BTreeSet::new();
            for (group, step) in steps {
                if seen.insert(*group) {
                    add(&engine, &mut batch, GroupId(*group), step);
                }
            }
            match engine.write(batch) {
                Ok(ticket) if *flushed => prop_assert_eq!(ticket.wait(), Outcome::Durable),
                Ok(ticket) => drop(ticket),
                Err(e @ (Error::Io { .. } | Error::Poisoned { .. } | Error::NoSpace { .. })) => {
                    prop_assert!(false, "{}", e);
                }
                // The batch is invalid or exceeds a limit.
                Err(_) => {}
            }
        }
        flush(&engine);
        let before = engine.status();
        drop(engine);
        let (engine, report) = Engine::open_in(vfs, without_threads()).unwrap();
        prop_assert!(!report.is_alarm(), "{:?}", report);
        for (group, was) in &before.groups {
            let now = engine.group(*group).unwrap();
            prop_assert_eq!((now.last, now.vote, now.commit), (was.last, was.vote.clone(), was.commit));
        }
        engine.close().unwrap();
    }
}

/// A close truncates the active segment to its contents and leaves the reserve unchanged.
#[test]
fn a_restart_with_one_small_append_does_not_cost_a_whole_segment() {
    let (vfs, engine) = with_group(&geometry(256 << 10, 4096), without_threads());
    engine.close().unwrap();
    let space = || vfs.image().files.values().map(|content| content.len).sum::<u64>();
    let begun = space();
    for index in 1..=30 {
        let (engine, report) = Engine::open_in(vfs.clone(), without_threads()).unwrap();
        assert!(report.clean && !report.is_alarm(), "{report:?}");
        engine.append(G, &[Entry::command(index, 1, *b"a line")]).unwrap();
        engine.close().unwrap();
    }
    assert!(space() - begun < 30 * (32 << 10) + (512 << 10), "{} bytes more", space() - begun);
    let (engine, _) = Engine::open_in(vfs.clone(), without_threads()).unwrap();
    assert_eq!(engine.read(G, Index(1)..Index(31), u64::MAX).unwrap().len(), 30);
    compact_to(&engine, G, LogId::new(30, 1));
    engine.maintain().unwrap();
    assert!(space() <= begun + (768 << 10), "{} bytes kept", space());
}
