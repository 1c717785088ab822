//! A member that is being resynchronised keeps its previous state until the new one is complete.

use std::sync::Mutex;

use seawall::vfs::mem::Image;
use seawall::{Feature, MergePolicy, RecoveryReport};
use seawall_testkit::faults::{EIO, Inject};
use seawall_testkit::fixtures::staged;

use super::*;

/// Appends, replaces the snapshot and compacts, so that files are written, removed, rewritten and recycled.
fn churn(engine: &Pair) -> u64 {
    let last = append(engine, 9);
    staged(engine, GROUP, LogId::new(last, 1), b"", &LOG.entry(last).data).publish().unwrap();
    engine.compact_prefix(GROUP, Index(last.saturating_sub(30).max(1))).unwrap();
    engine.merge(&MergePolicy::EAGER).unwrap();
    last
}

/// Records what a process crash and a power loss would leave of a disk, before each call that changes it.
fn record_crashes(disk: &MemVfs) -> Arc<Mutex<Vec<Image>>> {
    let images = Arc::new(Mutex::new(Vec::<Image>::new()));
    let (recorded, watched) = (images.clone(), disk.clone());
    disk.track();
    disk.watch(move |call| {
        if !matches!(call.kind, CallKind::Read | CallKind::Len | CallKind::Open | CallKind::List) {
            let mut recorded = recorded.lock().unwrap();
            for image in [watched.image(), watched.durable_image()] {
                if !recorded.iter().rev().take(4).any(|known| *known == image) {
                    recorded.push(image);
                }
            }
        }
    });
    images
}

/// Opens one member while the disk of the other is dead.
fn open_survivor(
    disk: &MemVfs,
    side: Side,
    go_on_with: Option<Side>,
) -> seawall::Result<(Pair, RecoveryReport)> {
    let (disk, dead) = (disk.clone(), MemVfs::new());
    kill(&dead);
    let mirror = Some(Mirror { go_on_with, ..patient(MirrorMode::Both) });
    let places = move |place| if place == side { disk.clone() } else { dead.clone() };
    Engine::open_mirrored_in(places, Options { mirror, ..driven(MirrorMode::Both) })
}

/// The member opens only on request and with an alarm, and holds a sound store with at least `last` entries.
fn assert_usable(disk: &MemVfs, side: Side, last: u64, context: &str) {
    disk.track();
    let before = disk.image();
    match open_survivor(disk, side, None) {
        Err(Error::Mirror { side: named, .. }) => assert!(named != side && disk.image() == before),
        // An earlier attempt was accepted.
        opened => drop(opened.unwrap_or_else(|e| panic!("{context}: {e}"))),
    }
    let (engine, report) = open_survivor(disk, side, Some(side)).unwrap_or_else(|e| panic!("{context}: {e}"));
    assert_eq!(report.lost, [], "{context}");
    let found = append(&engine, 1);
    assert!(found > last, "{context}: {found} entries");
    engine.close().unwrap();
    assert_holds(durable(disk), found);
}

/// A mirror after a crash, with the member that will be resynchronised and the last index that it has.
fn crashed(mode: MirrorMode, behind: Side) -> ([MemVfs; 2], Pair, u64) {
    let (disks, engine) = paired(driven(mode));
    let last = (0..5).map(|_| churn(&engine)).max().unwrap();
    engine.resync().unwrap();
    if behind == Side::First {
        kill(&disks[behind]);
        churn(&engine);
        disks[behind].set_faults(None);
    }
    drop(engine);
    let engine = open(&disks, driven(mode)).unwrap();
    assert_eq!(out(&engine).unwrap().0, behind);
    (disks, engine, last)
}

#[test]
fn a_member_is_usable_after_a_crash_at_any_step_of_its_resync() {
    for (mode, side) in [(MirrorMode::Both, Side::Second), (MirrorMode::Standby, Side::First)] {
        let (disks, mut engine, last) = crashed(mode, side);
        let images = record_crashes(&disks[side]);
        for step in 1.. {
            engine.maintain().unwrap();
            if out(&engine).is_none() {
                break;
            } else if step == 5 {
                // The resync is interrupted, and starts again on a member that is partly overwritten.
                drop(engine);
                engine = open(&disks, driven(mode)).unwrap();
            } else if step % 4 == 0 {
                churn(&engine);
            }
        }
        disks[side].set_faults(None);
        let images = std::mem::take(&mut *images.lock().unwrap());
        println!("{mode:?}: {} crash states", images.len());
        for (n, image) in images.into_iter().enumerate() {
            assert_usable(&MemVfs::from_image(image), side, last, &format!("{mode:?}, crash state {n}"));
        }
        let last = append(&engine, 0);
        engine.close().unwrap();
        disks.iter().for_each(|disk| assert_holds(durable(disk), last));
    }
}

#[test]
fn a_member_is_usable_if_the_role_record_that_ends_its_resync_is_not_durable() {
    let (disks, engine, last) = crashed(MirrorMode::Both, Side::Second);
    engine.maintain().unwrap();
    disks[1].fail(Fault::FailSync(SyncFailure::KeptClean), |call| {
        call.kind == CallKind::SyncData && call.path == "MIRROR"
    });
    (0..2).for_each(|_| _ = engine.resync().unwrap_err());
    assert_usable(&durable(&disks[1]), Side::Second, last, "after two attempts");
}

#[test]
fn a_rollback_survives_a_crash_at_any_step() {
    let (disks, engine, last) = crashed(MirrorMode::Both, Side::Second);
    for _ in 0..3 {
        engine.maintain().unwrap();
        churn(&engine);
    }
    assert!(engine.status().mirror.unwrap().files_to_copy.is_some());
    let survivor = durable(&disks[Side::Second]);
    let images = record_crashes(&survivor);
    let (_engine, report) = open_survivor(&survivor, Side::Second, Some(Side::Second)).unwrap();
    assert!(report.is_alarm(), "it lacks what the first member acknowledged during the resync");
    survivor.set_faults(None);
    for (n, image) in std::mem::take(&mut *images.lock().unwrap()).into_iter().enumerate() {
        assert_usable(&MemVfs::from_image(image), Side::Second, last, &format!("crash state {n}"));
    }
}

#[test]
fn a_refused_open_does_not_roll_back() {
    let (disks, engine, _) = crashed(MirrorMode::Both, Side::Second);
    (0..3).for_each(|_| engine.maintain().unwrap());
    let witness = Some(seawall::RollbackGuard { epoch: engine.epoch(), commits: Default::default() });
    let disks = [MemVfs::new(), durable(&disks[Side::Second])];
    let before = disks[Side::Second].image();
    let mirror = Mirror { go_on_with: Some(Side::Second), ..patient(MirrorMode::Both) };
    let refusal = open(&disks, Options { witness, ..with(mirror) }).map(drop);
    assert!(matches!(refusal, Err(Error::RolledBack { .. })), "{refusal:?}");
    assert!(disks[Side::Second].image() == before);
}

#[test]
fn a_member_that_was_never_complete_is_not_opened() {
    let disks = [MemVfs::new(), MemVfs::new()];
    Engine::create_in(&disks[0], &small()).unwrap();
    let engine = open(&disks, driven(MirrorMode::Both)).unwrap();
    while out(&engine).is_some() {
        let copy = MemVfs::from_image(disks[1].image());
        assert!(matches!(open_survivor(&copy, Side::Second, Some(Side::Second)), Err(Error::Mirror { .. })));
        engine.maintain().unwrap();
    }
}

/// The previous state is given up only if the disk cannot hold both states, and can hold the new one.
#[test]
fn a_full_member_keeps_its_state_unless_that_prevents_the_resync() {
    for is_replaceable in [true, false] {
        let (disks, engine, last) = crashed(MirrorMode::Both, Side::Second);
        (0..6).for_each(|_| _ = churn(&engine));
        if !is_replaceable {
            append(&engine, 200);
        }
        let pages = |disk: &MemVfs| -> u64 {
            let image = disk.image();
            image.files.keys().map(|path| image.read(path).unwrap().len().div_ceil(512) as u64).sum()
        };
        let needed = if is_replaceable { pages(&disks[0]) } else { 0 };
        disks[1].set_capacity(Some(needed.max(pages(&disks[1])) + 8));
        let resynced = engine.resync();
        if is_replaceable {
            resynced.unwrap();
            assert_holds(durable(&disks[1]), append(&engine, 0));
        } else {
            assert!(matches!(resynced, Err(Error::Mirror { fault: SideFault::Full, .. })), "{resynced:?}");
            assert!(engine.resync().is_err());
            assert_usable(&durable(&disks[1]), Side::Second, last, "on a full disk");
        }
    }
}

/// The feature is the last thing that is acknowledged, so no log position shows which member has it.
#[test]
fn an_enabled_feature_survives_a_crash_while_one_member_is_behind() {
    for behind in Side::BOTH {
        let (disks, engine) = paired(with(patient(MirrorMode::Either)));
        append(&engine, 3);
        engine.resync().unwrap();
        let hang = disks[behind].hang(|call| call.kind == CallKind::SyncAll);
        engine.enable_feature(Feature::ExactPayloads).unwrap();
        let after_crash = disks.each_ref().map(durable);
        drop(hang);
        let engine = open(&after_crash, driven(MirrorMode::Both)).unwrap();
        assert!(engine.has_feature(Feature::ExactPayloads), "the {behind} member was behind");
        assert_both_have_the_feature(engine, &after_crash);
    }
}

fn assert_both_have_the_feature(engine: Pair, disks: &[MemVfs; 2]) {
    disks.iter().for_each(|disk| disk.track());
    engine.resync().unwrap();
    engine.close().unwrap();
    for side in Side::BOTH {
        assert!(disks[side].image().read("IDENTITY.new").is_none());
        let (engine, _) = open_survivor(&durable(&disks[side]), side, Some(side)).unwrap();
        assert!(engine.has_feature(Feature::ExactPayloads));
    }
}

#[test]
fn a_feature_can_be_enabled_whichever_call_of_a_member_fails() {
    for (side, failing) in Side::BOTH.into_iter().flat_map(|side| (0..8).map(move |call| (side, call))) {
        let (disks, engine) = paired(driven(MirrorMode::Both));
        disks[side].fail(EIO, move |call| call.number >= failing);
        engine.enable_feature(Feature::ExactPayloads).unwrap();
        disks[side].set_faults(None);
        assert_both_have_the_feature(engine, &disks);
    }
}

#[test]
fn a_feature_can_be_enabled_after_a_crash_at_any_step_of_enabling_it() {
    let (disks, engine) = paired(driven(MirrorMode::Both));
    let recorded = disks.each_ref().map(record_crashes);
    engine.enable_feature(Feature::ExactPayloads).unwrap();
    disks.iter().for_each(|disk| disk.set_faults(None));
    let [first, second] = recorded.map(|images| images.lock().unwrap().clone());
    for images in first.iter().flat_map(|one| second.iter().map(move |two| [one, two])) {
        let disks = images.map(|image| MemVfs::from_image(image.clone()));
        let engine = open(&disks, driven(MirrorMode::Both)).unwrap();
        // In the middle of the resync.
        (0..2).for_each(|_| engine.maintain().unwrap());
        engine.enable_feature(Feature::ExactPayloads).unwrap();
        assert_both_have_the_feature(engine, &disks);
    }
}
