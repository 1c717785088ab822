//! A mirror with background threads, and on real directories. The checker's row "two directories" covers crashes and
//! corruption.
//!
//! No test depends on timing: each waits for a condition, and a disk hangs until the test releases it.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use seawall::vfs::mem::{Call, CallKind, Fault, MemVfs, SyncFailure};
use seawall::vfs::{Mirrored, Vfs};
use seawall::{
    CreateOptions, Driver, Engine, Error, GroupId, Index, LogId, Mirror, MirrorMode, Options, Side,
    SideFault, Store, Vote,
};
use seawall_testkit::faults::{EIO, Hang, Inject, nth};
use seawall_testkit::fixtures::{Log, flip, locate, segments_of, snapshot_content, staged};

mod degraded_frames;
mod directories;
mod failed_reads;
mod reads;
mod resync;
mod whole_files;

const GROUP: GroupId = GroupId(1);
const MODES: [MirrorMode; 3] = [MirrorMode::Both, MirrorMode::Either, MirrorMode::Standby];

type Pair = Engine<Mirrored<MemVfs>>;

fn small() -> CreateOptions {
    segments_of(32 << 10)
}

/// No member is marked degraded because of a timeout.
fn patient(mode: MirrorMode) -> Mirror {
    Mirror { patience: Duration::MAX, ..Mirror::new("second", mode) }
}

fn with(mirror: Mirror) -> Options {
    Options { mirror: Some(mirror), ..Options::default() }
}

fn driven(mode: MirrorMode) -> Options {
    Options { driver: Driver::Caller, ..with(patient(mode)) }
}

fn open(disks: &[MemVfs; 2], options: Options) -> seawall::Result<Pair> {
    let disks = disks.clone();
    let (engine, report) = Engine::open_mirrored_in(move |side| disks[side].clone(), options)?;
    assert!(!report.is_alarm(), "{report}");
    Ok(engine)
}

/// Opens the mirror, whatever it has to repair.
fn reopen(disks: &[MemVfs; 2], go_on_with: Option<Side>) -> seawall::Result<Pair> {
    let (disks, mirror) = (disks.clone(), Some(Mirror { go_on_with, ..patient(MirrorMode::Both) }));
    let options = Options { mirror, ..driven(MirrorMode::Both) };
    Ok(Engine::open_mirrored_in(move |side| disks[side].clone(), options)?.0)
}

fn paired(options: Options) -> ([MemVfs; 2], Pair) {
    let disks = [MemVfs::new(), MemVfs::new()];
    disks.iter().for_each(|disk| disk.track());
    Engine::create_in(&disks[0], &small()).unwrap();
    let engine = open(&disks, options).unwrap();
    engine.create_group(GROUP).unwrap();
    until(|| engine.resync().is_ok());
    (disks, engine)
}

fn until(mut is_so: impl FnMut() -> bool) {
    while !is_so() {
        thread::sleep(Duration::from_millis(1));
    }
}

fn out<V: Vfs>(engine: &Engine<V>) -> Option<(Side, SideFault)> {
    engine.status().mirror.unwrap().out.map(|out| (out.side, out.fault))
}

const LOG: Log = Log::text(900);

/// Appends entries and reads each one back. Returns the last index.
fn append<V: Vfs>(engine: &Engine<V>, entries: u64) -> u64 {
    let last = engine.group(GROUP).unwrap().last.index.0;
    for index in last + 1..=last + entries {
        engine.append(GROUP, &[LOG.entry(index)]).unwrap();
        assert_eq!(engine.read(GROUP, Index(index)..Index(index + 1), 0).unwrap(), [LOG.entry(index)]);
    }
    last + entries
}

/// Checks that one member alone is a valid store with these entries.
fn assert_holds(side: impl Vfs, last: u64) {
    let (store, report) = Store::open_read_only_in(side).unwrap();
    assert!(!report.is_alarm() && report.caveat.is_some() && report.unknown.is_empty(), "{report}");
    assert_eq!(store.verify().unwrap().damage, []);
    let first = store.group(GROUP).unwrap().first;
    assert!(store.read(GROUP, first..Index(last + 1), u64::MAX).unwrap() == LOG.entries(first.0..=last));
}

fn durable(disk: &MemVfs) -> MemVfs {
    MemVfs::from_image(disk.durable_image())
}

/// Blocks every fsync of a disk while `during` runs.
fn hanging<T>(disk: &MemVfs, during: impl FnOnce(&Hang) -> T) -> T {
    during(&disk.hang(|call| call.kind == CallKind::SyncData))
}

fn kill(disk: &MemVfs) {
    disk.fail(EIO, |_| true);
}

#[test]
fn a_hung_member_does_not_block_commits_that_do_not_need_it() {
    let cases = [
        (MirrorMode::Either, Side::First),
        (MirrorMode::Either, Side::Second),
        (MirrorMode::Standby, Side::Second),
    ];
    for (mode, side) in cases {
        let (disks, engine) = paired(with(patient(mode)));
        hanging(&disks[side], |_| {
            append(&engine, 60);
            assert_eq!(out(&engine), None);
            assert!(engine.status().mirror.unwrap().lag_bytes[side] > 50_000);
            let after_a_crash = open(&disks.each_ref().map(durable), with(patient(mode))).unwrap();
            assert_eq!(append(&after_a_crash, 0), 60);
        });
        engine.close().unwrap();
        disks.iter().for_each(|disk| assert_holds(durable(disk), 60));
    }
}

#[test]
fn a_stalled_member_is_marked_degraded_and_rejoins() {
    for (mode, side) in MODES.into_iter().flat_map(|mode| Side::BOTH.map(|side| (mode, side))) {
        let mirror = Mirror { patience: Duration::from_millis(30), max_lag_bytes: 100_000, ..patient(mode) };
        let (disks, engine) = paired(with(mirror));
        // On a busy machine the other member may time out first. If so, try again.
        until(|| {
            until(|| out(&engine).is_none());
            thread::scope(|scope| {
                hanging(&disks[side], |_| {
                    let writer = scope.spawn(|| append(&engine, 100));
                    until(|| writer.is_finished() || out(&engine).is_some_and(|(out, _)| out != side));
                    writer.is_finished() && out(&engine) == Some((side, SideFault::Stalled))
                })
            })
        });
        until(|| out(&engine).is_none());
        assert_holds(durable(&disks[side]), append(&engine, 0));
    }
}

#[test]
fn members_fail_in_turn_and_rejoin_during_writes() {
    for mode in MODES {
        let (disks, engine) = paired(with(patient(mode)));
        let work = || {
            let last = append(&engine, 10);
            staged(&engine, GROUP, LogId::new(last, 1), b"", &LOG.entry(last).data).publish().unwrap();
            engine.compact_prefix(GROUP, Index(last.saturating_sub(50).max(1))).unwrap();
            out(&engine)
        };
        for side in [Side::First, Side::Second, Side::First] {
            kill(&disks[side]);
            until(|| work().is_some_and(|(out, _)| out == side));
            disks[side].set_faults(None);
            until(|| work().is_none());
        }
        let last = append(&engine, 1);
        engine.close().unwrap();
        disks.iter().for_each(|disk| assert_holds(durable(disk), last));
    }
}

/// The new member's page cache then shows a file length that never reached the disk.
#[test]
fn a_resync_copies_a_file_again_after_a_failed_sync() {
    for failing in 0..20 {
        let disks = [MemVfs::new(), MemVfs::new()];
        disks[1].track();
        Engine::create_in(&disks[0], &small()).unwrap();
        let engine = open(&disks, driven(MirrorMode::Both)).unwrap();
        engine.create_group(GROUP).unwrap();
        append(&engine, 40);
        disks[1].fail(
            Fault::FailSync(SyncFailure::KeptClean),
            nth(failing, |call| call.kind == CallKind::SyncData),
        );
        until(|| engine.resync().is_ok());
        assert_holds(durable(&disks[1]), 40);
    }
}

#[test]
fn a_member_keeps_its_lock_while_a_call_hangs() {
    let options = with(patient(MirrorMode::Both));
    let (disks, engine) = paired(options.clone());
    append(&engine, 1);
    hanging(&disks[1], |hangs| {
        thread::scope(|scope| {
            let writer = scope.spawn(|| engine.append(GROUP, &[LOG.entry(2)]));
            assert!(hangs.wait());
            engine.abandon();
            assert!(writer.join().unwrap().is_err());
        });
        drop(engine);
        assert!(matches!(open(&disks, options.clone()), Err(Error::Locked)));
    });
    until(|| open(&disks, options.clone()).is_ok());
}

#[test]
fn votes_succeed_when_both_members_are_full() {
    for mode in MODES {
        let (disks, engine) = paired(driven(mode));
        disks.iter().for_each(|disk| disk.set_capacity(Some(700)));
        let refusal = (1..).find_map(|index| engine.append(GROUP, &[LOG.entry(index)]).err());
        assert!(matches!(refusal, Some(Error::NoSpace { .. })), "{refusal:?}");
        (1..100).for_each(|term| engine.save_vote(GROUP, Vote::new(term, 0, *b"me")).unwrap());
        assert_eq!(out(&engine), None);
    }
}

#[test]
fn a_member_that_lacks_acknowledged_writes_never_continues_alone() {
    let options = driven(MirrorMode::Standby);
    let (disks, engine) = paired(options.clone());
    append(&engine, 3);
    disks.iter().for_each(kill);
    assert!(engine.append(GROUP, &[LOG.entry(4)]).is_err());
    disks.iter().for_each(|disk| disk.set_faults(None));
    drop(engine);
    assert_eq!(append(&open(&disks.each_ref().map(durable), options).unwrap(), 0), 3);
}

#[test]
fn a_read_that_fails_waits_for_the_member_that_is_behind() {
    let (disks, engine) = paired(driven(MirrorMode::Standby));
    append(&engine, 3);
    kill(&disks[0]);
    assert_eq!(engine.read(GROUP, Index(3)..Index(4), 0).unwrap(), [LOG.entry(3)]);
}

#[test]
fn an_open_repairs_the_last_frame_of_a_member() {
    let options = driven(MirrorMode::Either);
    let (disks, engine) = paired(options.clone());
    append(&engine, 3);
    engine.maintain().unwrap();
    drop(engine);
    let mut image = disks[0].image();
    let (_, segment) = image.files.iter_mut().rfind(|(name, _)| name.ends_with(".seg")).unwrap();
    let last =
        segment.to_bytes().chunks(512).rposition(|unit| unit.starts_with(&seawall_format::frame::MAGIC));
    segment.write(last.unwrap() as u64 * 512, &[0; 512]);
    let disks = [MemVfs::from_image(image), disks[1].clone()];
    let (engine, report) = Engine::open_mirrored_in(move |side| disks[side].clone(), options).unwrap();
    assert_eq!((report.lost.len(), report.repaired.len(), report.quarantined.len()), (0, 1, 1), "{report}");
    assert_eq!(append(&engine, 0), 3);
}

#[test]
fn real_directories_are_mirrored_repaired_and_replaced() {
    let home = tempfile::tempdir().unwrap();
    let [first, second] = ["first", "second"].map(|name| home.path().join(name));
    let mirror = Mirror { dir: second.clone(), ..patient(MirrorMode::Both) };
    let open = |go_on_with| Engine::open(&first, with(Mirror { go_on_with, ..mirror.clone() }));
    Engine::create(&first, &small()).unwrap();
    assert!(matches!(open(None), Err(Error::Mirror { side: Side::Second, fault: SideFault::Missing })));
    fs::create_dir(&second).unwrap();
    let (engine, _) = open(None).unwrap();
    engine.create_group(GROUP).unwrap();
    append(&engine, 30);
    staged(&engine, GROUP, LogId::new(1, 1), b"", b"<1/1@1>").publish().unwrap();
    until(|| out(&engine).is_none());
    assert!(matches!(open(None), Err(Error::Locked)));
    engine.close().unwrap();
    assert!(matches!(Engine::open(&second, Options::default()), Err(Error::OneSide)));

    // Corrupt data that an open does not read: the snapshot and entry 1 on one member, and entry 2 on the other.
    for (dir, text) in [(&first, b"<1/1@1>"), (&first.join("snapshots"), b"<1/1@1>"), (&second, b"<1/2@1>")] {
        for path in fs::read_dir(dir).unwrap().map(|file| file.unwrap().path()) {
            let mut bytes = fs::read(&path).unwrap_or_default();
            if let Some(at) = bytes.windows(text.len()).position(|window| window == text) {
                bytes[at] ^= 1;
                fs::write(path, bytes).unwrap();
            }
        }
    }
    let (engine, report) = open(None).unwrap();
    assert_eq!(report.side_out, None, "after a close nothing is copied");
    until(|| {
        assert_eq!(engine.read(GROUP, Index(1)..Index(3), u64::MAX).unwrap(), [LOG.entry(1), LOG.entry(2)]);
        assert_eq!(snapshot_content(&engine, GROUP), b"<1/1@1>");
        engine.status().mirror.unwrap().healed == 3
    });
    engine.close().unwrap();
    assert_eq!(fs::read_dir(first.join("quarantine")).unwrap().count(), 2);

    fs::remove_dir_all(&first).unwrap();
    assert!(matches!(open(None), Err(Error::Mirror { side: Side::First, fault: SideFault::Missing })));
    let (engine, report) = open(Some(Side::Second)).unwrap();
    assert!(report.is_alarm());
    fs::create_dir(&first).unwrap();
    engine.resync_new_disk().unwrap();
    engine.close().unwrap();
    assert_holds(seawall::vfs::os::OsVfs::at(&first), 30);
}

#[test]
fn members_with_different_damage_in_one_frame_repair_each_other() {
    let entries = Log::random(300).entries(1..=6);
    let options = || driven(MirrorMode::Both);
    // Offsets in the frame: its header, its record index, two payloads and the padding.
    let places = [20, 110, 400, 1500, 2040];
    for pair in places.into_iter().flat_map(|a| places.map(|b| [a, b])).filter(|[a, b]| a != b) {
        for has_crashed in [false, true] {
            let (disks, mut engine) = paired(options());
            engine.append(GROUP, &entries).and_then(|()| engine.seal_now()).unwrap();
            let (name, at) = locate(&disks[0].image(), &entries[0].data);
            let intact = disks[0].read(&name).unwrap();
            disks.iter().zip(pair).for_each(|(disk, place)| flip(disk, &name, at / 512 * 512 + place));
            if has_crashed {
                drop(engine);
                engine = open(&disks, options()).unwrap();
            }
            engine.resync().unwrap();
            assert!(
                disks.iter().all(|disk| disk.read(&name).unwrap() == intact),
                "{pair:?}, crashed: {has_crashed}"
            );
        }
    }
}
