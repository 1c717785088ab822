//! Restarts on a full disk, which must not use up the reserve, I/O errors during an open, and the
//! watermark that a store leaves for the next open.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use seawall::vfs::mem::{CallKind, Fault, MemVfs, SyncFailure};
use seawall::vfs::{Access, File, Vfs};
use seawall::{CreateOptions, Driver, Engine, Entry, Error, Index, Options, Outcome, Position, Status, Vote};
use seawall_testkit::faults::{EIO, Inject, within};
use seawall_testkit::fixtures::{
    G, Log, aligned_segments_of, flip, locate, open_intact, with_group, without_threads,
};

/// A store with a group and its whole reserve.
fn prepared() -> MemVfs {
    let create = CreateOptions { unit: 4096, seed: Some([3; 16]), ..aligned_segments_of(256 << 10) };
    let (vfs, engine) = with_group(&create, without_threads());
    engine.maintain().unwrap();
    engine.close().unwrap();
    vfs
}

/// The names of the preallocated segments.
fn spares(vfs: &MemVfs) -> Vec<String> {
    vfs.list("").unwrap().into_iter().filter(|name| name.starts_with("spare-")).collect()
}

/// Votes after each restart on a full disk, for more restarts than there are preallocated segments.
fn vote_in_each_life(vfs: &MemVfs, ends: impl Fn(Engine<MemVfs>)) {
    vfs.set_capacity(Some(0));
    let begun = spares(vfs).len();
    for term in 1..=20 {
        let (engine, report) = Engine::open_in(vfs.clone(), without_threads()).unwrap();
        assert!(!report.is_alarm(), "{term}: {report:?}");
        engine.save_vote(G, Vote::new(term, 0, *b"me")).unwrap();
        ends(engine);
        assert_eq!(spares(vfs).len(), begun, "after restart {term}");
    }
}

/// Makes these files sparse, as a sparse copy would.
fn make_sparse(vfs: &MemVfs, names: &[String]) {
    for name in names {
        let file = vfs.open(name, Access::ReadWrite).unwrap();
        let len = file.len().unwrap();
        file.set_len(0).unwrap();
        file.set_len(len).unwrap();
    }
}

/// Sparse files reserve no space: on a full disk, every open fails with `NoSpace` and creates no segment.
#[test]
fn sparse_reserve_segments_are_reallocated() {
    let vfs = prepared();
    make_sparse(&vfs, &spares(&vfs));
    vfs.set_capacity(Some(0));
    let names = || vfs.list("").unwrap().into_iter().filter(|name| !name.starts_with("spare-"));
    let before: Vec<String> = names().collect();
    for _ in 0..10 {
        let refused = Engine::open_in(vfs.clone(), without_threads()).map(drop).unwrap_err();
        assert!(matches!(refused, Error::NoSpace { doing: "preallocating a segment" }), "{refused}");
        assert!(names().eq(before.iter().cloned()), "{:?}", names().collect::<Vec<_>>());
    }
    vfs.set_capacity(None);
    let (engine, report) = Engine::open_in(vfs.clone(), without_threads()).unwrap();
    assert!(!report.is_alarm() && report.caveat.is_some_and(|said| said.contains("holes")), "{report}");
    engine.maintain().unwrap();
    engine.close().unwrap();
    vote_in_each_life(&vfs, drop);
}

/// This holds whether the application or a background thread runs the maintenance.
#[test]
fn maintenance_replaces_all_missing_preallocated_segments() {
    for driver in [Driver::Caller, Driver::Threads] {
        let vfs = prepared();
        spares(&vfs).iter().for_each(|name| vfs.remove(name).unwrap());
        let (engine, _) = Engine::open_in(vfs, Options { driver, ..without_threads() }).unwrap();
        if driver == Driver::Caller {
            engine.maintain().unwrap();
        }
        let filled = within(Duration::from_secs(30), || engine.status().reserve == 4);
        assert!(filled, "{}", engine.status().reserve);
    }
}

#[test]
fn clean_restarts_and_crashes_on_a_full_disk_preserve_the_reserve() {
    let endings: [fn(Engine<MemVfs>); 2] = [|engine| engine.close().unwrap(), drop];
    for ends in endings {
        let vfs = prepared();
        ends(open_intact(&vfs, without_threads()));
        vote_in_each_life(&vfs, ends);
    }
}

/// Once appends fail with `NoSpace`, votes still succeed, however many segments they fill.
#[test]
fn votes_on_a_full_disk_rotate_within_the_reserve() {
    let vfs = prepared();
    let engine = open_intact(&vfs, without_threads());
    vfs.set_capacity(Some(0));
    let refused =
        (1..).find_map(|index| engine.append(G, &[Entry::command(index, 1, vec![7; 20_000])]).err());
    assert!(matches!(refused, Some(Error::NoSpace { .. })), "{refused:?}");
    for term in 1..=200 {
        engine.save_vote(G, Vote::new(term, 0, *b"me")).unwrap();
    }
    engine.close().unwrap();
    let engine = open_intact(&vfs, without_threads());
    assert_eq!(engine.group(G).unwrap().vote, Some(Vote::new(200, 0, *b"me")));
}

/// On a full disk, a batch that would not fit after the queued ones is rejected. Every admitted batch is written.
#[test]
fn queued_batches_have_reserved_space() {
    let vfs = prepared();
    let engine = open_intact(&vfs, without_threads());
    engine.maintain().unwrap();
    vfs.set_capacity(Some(0));
    let submit = |index| engine.write(Log::text(20_000).batch([index]));
    let queued: Vec<_> = (1..).map_while(|index| submit(index).ok()).collect();
    assert!(queued.len() > 3, "{}", queued.len());
    assert!(matches!(submit(queued.len() as u64 + 1).map(drop), Err(Error::NoSpace { .. })));
    assert!(queued.iter().all(|ticket| ticket.wait() == Outcome::Durable));
    engine.save_vote(G, Vote::new(1, 0, *b"me")).unwrap();
}

/// Whichever call fails, the open returns an error or its normal result, and the next open finds all the data.
#[test]
fn an_open_may_fail_at_any_call() {
    let vfs = prepared();
    let engine = open_intact(&vfs, without_threads());
    let entries = [1, 2].map(|index| Entry::command(index, 1, *b"kept"));
    entries.iter().for_each(|entry| engine.append(G, std::slice::from_ref(entry)).unwrap());
    drop(engine);
    make_sparse(&vfs, &spares(&vfs));
    vfs.open("HIGHWATER", Access::ReadWrite).unwrap().set_len(30).unwrap();
    let opened = |failing: u64| {
        let (vfs, calls) = (vfs.copy(), Arc::new(AtomicU64::new(0)));
        let seen = calls.clone();
        vfs.fail(EIO, move |call| {
            seen.fetch_add(1, Ordering::Relaxed);
            call.number == failing
        });
        let report = Engine::open_in(vfs.clone(), without_threads()).map(|(_, report)| report);
        vfs.set_faults(None);
        (vfs, report, calls.load(Ordering::Relaxed))
    };
    let (whole, first, calls) = opened(u64::MAX);
    let (names, first) = (whole.list("").unwrap(), first.unwrap());
    for name in &spares(&whole) {
        assert!(!whole.open(name, Access::Read).unwrap().has_hole().unwrap(), "{name} is sparse");
    }
    assert_eq!((first.repaired.len(), first.quarantined.len()), (1, 1), "{first}");
    for failing in 0..calls {
        let (vfs, report, _) = opened(failing);
        if let Ok(mut report) = report {
            // Without the high-water file the epoch is random, and the call for entropy may be the one that failed.
            report.epoch = first.epoch;
            assert_eq!((&report, vfs.list("").unwrap()), (&first, names.clone()), "call {failing}");
        }
        let (engine, next) = Engine::open_in(vfs, without_threads()).unwrap();
        let known = next.repaired.iter().all(|repair| first.repaired.contains(repair));
        assert!(next.lost.is_empty() && known, "after call {failing}: {next}");
        assert_eq!(engine.read(G, Index(1)..Index(3), u64::MAX).unwrap(), entries);
    }
}

/// After a failed fsync, data may exist only in the page cache. If recovery accepts such data, it must rewrite it
/// before evicting it.
#[test]
fn recovery_rewrites_data_that_is_only_in_the_page_cache() {
    for unit in [512, 4096] {
        for failure in [SyncFailure::KeptClean, SyncFailure::Partial, SyncFailure::Late] {
            let create = CreateOptions { unit, seed: Some([3; 16]), ..CreateOptions::new(1, 1) };
            let (vfs, engine) = with_group(&create, without_threads());
            let entries = [1, 2, 3].map(|index| Entry::command(index, 1, [7; 1000]));
            engine.append(G, &entries[..2]).unwrap();
            vfs.fail(Fault::FailSync(failure), |call| call.kind == CallKind::SyncData);
            let told = engine.append(G, &entries[2..]).is_err();
            vfs.set_faults(None);
            drop(engine);
            // An fsync failure is reported once, possibly only to the next caller of fsync.
            assert!(told || Engine::open_in(vfs.clone(), without_threads()).is_err());
            for _ in 0..2 {
                let (engine, report) = Engine::open_in(vfs.clone(), without_threads()).unwrap();
                assert!(!report.is_alarm(), "{unit}, {failure:?}: {report}");
                assert_eq!(engine.read(G, Index(1)..Index(4), u64::MAX).unwrap(), entries);
            }
        }
    }
}

/// A copy made during recovery may capture the old segment at any step, and miss the new one.
#[test]
fn recovery_keeps_the_last_frame_until_a_trailer_links_to_the_next_segment() {
    let open = |disk: &MemVfs| Engine::open_in(disk.clone(), without_threads());
    let (disk, engine) = with_group(&CreateOptions::new(1, 1), without_threads());
    (1..=2).for_each(|index| engine.append(G, &[Entry::command(index, 1, *b"entry")]).unwrap());
    drop(engine);
    let (before, now, (sender, last_indexes)) = (disk.image(), disk.clone(), std::sync::mpsc::channel());
    disk.watch(move |_| {
        let mut copy = before.clone();
        let is_old_segment = |name: &String| name.ends_with(".seg") && before.files.contains_key(name);
        copy.files.extend(now.image().files.into_iter().filter(|(name, _)| is_old_segment(name)));
        if let Ok((engine, _)) = open(&MemVfs::from_image(copy)) {
            sender.send(engine.group(G).unwrap().last.index.0).unwrap();
        }
    });
    open(&disk).unwrap();
    disk.set_faults(None);
    assert_eq!(last_indexes.try_iter().collect::<std::collections::BTreeSet<_>>(), [2].into());
}

#[test]
fn one_caveat_does_not_hide_another() {
    let vfs = prepared();
    make_sparse(&vfs, &spares(&vfs)[..1]);
    flip(&vfs, "IDENTITY", 50);
    vfs.set_capacity(Some(0));
    let caveat = Engine::open_in(vfs, without_threads()).unwrap().1.caveat.unwrap();
    assert!(caveat.contains("holes") && caveat.contains("the disk is full"), "{caveat}");
}

/// The position in the high-water file that a power loss would leave.
fn saved_watermark(vfs: &MemVfs, store: &[u8; 16]) -> Position {
    let after_crash = MemVfs::from_image(vfs.durable_image());
    seawall::internals::read_high_water(&after_crash, store).unwrap().unwrap().position
}

#[test]
fn a_store_that_is_never_idle_saves_its_watermark() {
    for driver in [Driver::Threads, Driver::Caller] {
        let options =
            Options { driver, mark_when_idle: Some(Duration::from_millis(1)), ..Options::default() };
        let vfs = prepared();
        vfs.track();
        let engine = open_intact(&vfs, options);
        let log = Log::text(10);
        let first = engine.write(log.batch([1])).unwrap();
        let flush = engine.begin_flush().unwrap().unwrap();
        // This batch stays queued, because nobody waits for it.
        let _queued = engine.write(log.batch([2])).unwrap();
        flush.sync().acknowledge().unwrap();
        assert_eq!(first.wait(), Outcome::Durable);
        if driver == Driver::Caller {
            engine.maintain().unwrap();
        }
        let Status { identity, durable, submitted, .. } = engine.status();
        assert!(durable < submitted);
        assert!(within(Duration::from_secs(60), || saved_watermark(&vfs, &identity.store) == durable));
    }
}

#[test]
fn a_drop_saves_the_watermark() {
    let vfs = prepared();
    vfs.track();
    let engine = open_intact(&vfs, without_threads());
    Log::text(10).append(&engine, 1..=3);
    let Status { identity, durable, .. } = engine.status();
    assert!(saved_watermark(&vfs, &identity.store) < durable);
    drop(engine);
    assert_eq!(saved_watermark(&vfs, &identity.store), durable);
}

/// A supervisor waits for its peers after a recorded cut or a crash, so a cut that is not recorded must look like a crash.
#[test]
fn a_close_is_not_clean_while_a_full_disk_has_no_room_for_the_record_of_a_cut() {
    for is_freed in [false, true] {
        let vfs = prepared();
        let engine = open_intact(&vfs, without_threads());
        engine.append(G, &[Entry::command(1, 1, *b"the last write")]).unwrap();
        let killed = vfs.copy();
        let (segment, offset) = locate(&killed.image(), b"the last write");
        flip(&killed, &segment, offset);
        let audit_log = killed.open("EVIDENCE", Access::ReadWrite).unwrap();
        let len = audit_log.len().unwrap();
        audit_log.set_len(len / 2).and_then(|()| audit_log.set_len(len)).unwrap();
        killed.set_capacity(Some(0));
        let (engine, report) = Engine::open_in(killed.clone(), without_threads()).unwrap();
        assert!(report.maybe_acked.is_some(), "{report}");
        killed.set_capacity((!is_freed).then_some(0));
        engine.close().unwrap();
        assert_eq!(Engine::open_in(killed, without_threads()).unwrap().1.clean, is_freed);
    }
}
