//! A read that fails shows nothing about a file, so no step may overwrite the last intact copy on account of it.

use std::sync::atomic::AtomicU64;

use seawall::vfs::File;
use seawall::vfs::mem::Image;
use seawall_format::mirror::Badge;
use seawall_testkit::faults::EMFILE;
use seawall_testkit::fixtures::{corrupt, names_ending};

use super::*;

/// Runs `life` once for each selected call of a disk, and makes that call fail. `life` passes the disk to its argument.
fn with_each_call_failing(fault: Fault, which: fn(&Call) -> bool, life: impl Fn(&dyn Fn(&MemVfs))) {
    for failing in 0.. {
        println!("call {failing} fails");
        let calls = Arc::new(AtomicU64::new(0));
        life(&|disk| {
            let calls = calls.clone();
            disk.fail(fault, move |call| which(call) && calls.fetch_add(1, SeqCst) == failing);
        });
        if calls.load(SeqCst) <= failing {
            return;
        }
    }
}

fn opens_segment(call: &Call) -> bool {
    call.kind == CallKind::Open && call.path.ends_with(".seg")
}

fn is_anywhere(disks: &[MemVfs; 2], bytes: &[u8]) -> bool {
    let mut files = disks.iter().flat_map(|disk| disk.image().files.into_values());
    files.any(|file| memchr::memmem::find(&file.to_bytes(), bytes).is_some())
}

#[test]
fn a_repair_keeps_what_only_one_member_has_intact() {
    for side in Side::BOTH {
        with_each_call_failing(EMFILE, opens_segment, |arm| {
            let (disks, engine) = paired(driven(MirrorMode::Both));
            engine.append(GROUP, &LOG.entries(1..=3)).unwrap();
            engine.seal_now().and_then(|_| engine.resync()).unwrap();
            disks.iter().for_each(|disk| corrupt(disk, &LOG.entry(1).data));
            corrupt(&disks[side], &LOG.entry(3).data);
            arm(&disks[side.other()]);
            drop(engine.repair(GROUP, &LOG.entry(1)));
            assert!(is_anywhere(&disks, &LOG.entry(3).data));
        });
    }
}

#[test]
fn a_resync_waits_while_an_unreadable_segment_may_have_the_only_intact_entry() {
    let (disks, engine) = paired(driven(MirrorMode::Both));
    append(&engine, 3);
    engine.seal_now().unwrap();
    kill(&disks[1]);
    engine.save_vote(GROUP, Vote::new(2, 0, [])).unwrap();
    let (name, _) = locate(&disks[0].image(), &LOG.entry(2).data);
    corrupt(&disks[0], &LOG.entry(2).data);
    // The cause ends once the resync has passed the point at which it examines the member.
    let is_examined = AtomicBool::new(false);
    disks[1].fail(EIO, move |call| {
        is_examined.fetch_or(call.kind == CallKind::Write, SeqCst);
        call.kind == CallKind::Read && call.path == name && !is_examined.load(SeqCst)
    });
    assert!(engine.resync().is_err());
    disks[1].set_faults(None);
    engine.resync().and_then(|()| engine.close()).unwrap();
    disks.into_iter().for_each(|disk| assert_holds(disk, 3));
}

#[test]
fn a_resync_keeps_the_older_log_unless_the_snapshot_is_known_to_be_intact() {
    let (disks, engine) = paired(driven(MirrorMode::Both));
    append(&engine, 3);
    engine.seal_now().unwrap();
    kill(&disks[1]);
    staged(&engine, GROUP, LogId::new(3, 1), b"", b"the state").publish().unwrap();
    engine.compact_prefix(GROUP, Index(3)).and_then(|()| engine.close()).unwrap();
    disks[1].set_faults(None);
    flip(&disks[0], &names_ending(&disks[0].image(), ".chunk")[0], 60);
    let engine = reopen(&disks, None).unwrap();
    // The cause ends once the resync has passed the point at which it verifies the snapshots.
    let is_verified = Arc::new(AtomicBool::new(false));
    let written = is_verified.clone();
    disks[1].watch(move |call| _ = written.fetch_or(call.kind == CallKind::Write, SeqCst));
    disks[0].fail(EMFILE, move |call| {
        call.kind == CallKind::Open && call.path.ends_with(".chunk") && !is_verified.load(SeqCst)
    });
    assert!(engine.resync().is_err());
    disks[0].set_faults(None);
    engine.resync().unwrap();
    assert_ne!(names_ending(&disks[1].image(), ".seg-00000000-0.bytes"), [""; 0]);
}

#[test]
fn a_repair_keeps_a_lost_segment_that_was_moved_back_into_one_member() {
    for side in Side::BOTH {
        with_each_call_failing(EMFILE, opens_segment, |arm| {
            let (disks, engine) = paired(driven(MirrorMode::Both));
            append(&engine, 3);
            engine.seal_now().and_then(|_| engine.close()).unwrap();
            let (name, _) = locate(&disks[0].image(), &LOG.entry(3).data);
            let bytes = disks[0].read(&name).unwrap();
            disks.iter().for_each(|disk| Vfs::remove(disk, &name).unwrap());
            let engine = reopen(&disks, None).unwrap();
            engine.resync().unwrap();
            Vfs::create(&disks[side], "returned").unwrap().write_at(&bytes, 0).unwrap();
            Vfs::rename(&disks[side], "returned", &name).unwrap();
            arm(&disks[side]);
            drop(engine.repair(GROUP, &LOG.entry(1)));
            assert!(is_anywhere(&disks, &LOG.entry(3).data));
        });
    }
}

/// A mirror whose degraded second member has the only intact copy of a snapshot file. Also returns its path and contents.
fn with_last_copy_of(suffix: &str, is_deleted: bool) -> ([MemVfs; 2], Pair, String, Vec<u8>) {
    let (disks, engine) = paired(driven(MirrorMode::Both));
    append(&engine, 3);
    staged(&engine, GROUP, LogId::new(1, 1), b"", b"the state").publish().unwrap();
    kill(&disks[1]);
    engine.save_vote(GROUP, Vote::new(2, 0, [])).unwrap();
    disks[1].set_faults(None);
    let path = names_ending(&disks[0].image(), suffix).remove(0);
    let bytes = disks[0].read(&path).unwrap();
    if is_deleted {
        Vfs::remove(&disks[0], &path).unwrap();
    } else {
        flip(&disks[0], &path, 60);
    }
    (disks, engine, path, bytes)
}

#[test]
fn a_resync_keeps_the_only_intact_snapshot_file_whichever_read_fails() {
    let reads = |call: &Call| {
        matches!(call.kind, CallKind::Open | CallKind::Len | CallKind::Read)
            && call.path.starts_with("snapshots/")
    };
    for (suffix, is_deleted) in
        [(".chunk", false), (".chunk", true), (".manifest", false), (".manifest", true)]
    {
        for (fault, side) in [EMFILE, EIO].into_iter().flat_map(|fault| Side::BOTH.map(|side| (fault, side)))
        {
            with_each_call_failing(fault, reads, |arm| {
                let (disks, engine, path, bytes) = with_last_copy_of(suffix, is_deleted);
                arm(&disks[side]);
                drop(engine.resync());
                assert!(is_anywhere(&disks, &bytes), "{path}, deleted: {is_deleted}, {fault:?} on {side}");
            });
        }
    }
}

#[test]
fn an_unreadable_chunk_delays_a_resync_only_if_the_store_needs_it() {
    for is_needed in [true, false] {
        let (disks, engine, path, _) = with_last_copy_of(".chunk", false);
        if !is_needed {
            flip(&disks[0], &path, 60);
        }
        let is_examined = AtomicBool::new(false);
        disks[1].fail(EIO, move |call| {
            is_examined.fetch_or(call.kind == CallKind::Write, SeqCst);
            call.kind == CallKind::Read && call.path == path && !is_examined.load(SeqCst)
        });
        assert_eq!(engine.resync().is_err(), is_needed);
        disks[1].set_faults(None);
        engine.resync().and_then(|()| engine.close()).unwrap();
        disks.into_iter().for_each(|disk| assert_holds(disk, 3));
    }
}

#[test]
fn a_resync_waits_while_the_only_copy_of_a_deleted_segment_is_unreadable() {
    let (disks, engine) = paired(driven(MirrorMode::Both));
    append(&engine, 3);
    engine.seal_now().unwrap();
    kill(&disks[1]);
    engine.save_vote(GROUP, Vote::new(2, 0, [])).unwrap();
    // This leaves a handle of the segment in the cache.
    engine.read(GROUP, Index(1)..Index(4), u64::MAX).unwrap();
    let (name, _) = locate(&disks[0].image(), &LOG.entry(2).data);
    Vfs::remove(&disks[0], &name).unwrap();
    disks[1].fail(EIO, move |call| call.kind == CallKind::Read && call.path == name);
    assert!(engine.resync().is_err());
    disks[1].set_faults(None);
    engine.resync().and_then(|()| engine.close()).unwrap();
    disks.into_iter().for_each(|disk| assert_holds(disk, 3));
}

/// The first disk is reverted to an image from when it ran alone. Only the second has the entries after the third.
/// With `is_one_later`, the second failed after the first role record that follows its resync.
fn reverted(restarts: bool, is_one_later: bool) -> [MemVfs; 2] {
    let (disks, mut engine) = paired(driven(MirrorMode::Both));
    append(&engine, 2);
    kill(&disks[1]);
    append(&engine, 1);
    let image = disks[0].image();
    disks[1].set_faults(None);
    if restarts {
        drop(engine);
        engine = reopen(&disks, None).unwrap();
    }
    append(&engine, 40);
    engine.resync().unwrap();
    drop(engine);
    let mut later = disks[1].image();
    if is_one_later {
        let alone = role_in(&image);
        let role = Badge { generation: alone.generation + 1, ..role_in(&later) };
        later.put("MIRROR", &role.encode());
    }
    [image, later].map(MemVfs::from_image)
}

fn role_in(image: &Image) -> Badge {
    Badge::decode(image.read("MIRROR").unwrap().first_chunk().unwrap()).unwrap()
}

#[test]
fn an_open_is_refused_if_a_member_with_a_later_role_record_cannot_be_read() {
    let disks = reverted(false, true);
    disks[1].fail(EIO, |call| call.kind == CallKind::Read && call.path != "MIRROR");
    assert!(matches!(reopen(&disks, None).map(drop), Err(Error::Mirror { side: Side::Second, .. })));
    assert_eq!(append(&reopen(&disks, Some(Side::First)).unwrap(), 0), 3);
}

#[test]
fn a_degraded_mirror_opens_although_its_older_member_cannot_be_read() {
    let (disks, engine) = paired(driven(MirrorMode::Both));
    kill(&disks[1]);
    append(&engine, 3);
    drop(engine);
    disks[1].fail(EIO, |call| call.kind == CallKind::Read && call.path != "MIRROR");
    let engine = reopen(&disks, None).unwrap();
    disks[1].set_faults(None);
    engine.resync().unwrap();
    assert_eq!(names_ending(&disks[1].image(), ".bytes"), [""; 0]);
}

#[test]
fn a_resync_keeps_the_later_log_of_a_member_that_was_unreadable_at_the_open() {
    for restarts in [false, true] {
        let life = |arm: &dyn Fn(&MemVfs)| {
            let disks = reverted(restarts, false);
            kill(&disks[1]);
            // Each open raises the generation, until the role records no longer reveal the old image.
            (0..3).for_each(|_| drop(reopen(&disks, None).unwrap()));
            let engine = reopen(&disks, None).unwrap();
            disks[1].set_faults(None);
            arm(&disks[1]);
            drop(engine.resync());
            disks[1].set_faults(None);
            engine.resync().unwrap();
            assert!([4, 43].into_iter().all(|index| is_anywhere(&disks, &LOG.entry(index).data)));
        };
        with_each_call_failing(EIO, opens_segment, life);
        life(&|disk| disk.fail(EIO, |call| call.kind == CallKind::Read && call.path.ends_with(".seg")));
    }
}

#[test]
fn a_resync_keeps_the_log_of_a_member_that_is_too_old_to_compare() {
    let disks = reverted(true, false);
    kill(&disks[1]);
    // The store forgets an old open only if no segment of it is left.
    for _ in 0..40 {
        let engine = reopen(&disks, None).unwrap();
        let last = append(&engine, 30);
        staged(&engine, GROUP, LOG.entry(last).id, b"", b"the state").publish().unwrap();
        engine.compact_prefix(GROUP, LOG.entry(last).id.index).and_then(|_| engine.maintain()).unwrap();
    }
    let engine = reopen(&disks, None).unwrap();
    disks[1].set_faults(None);
    engine.resync().unwrap();
    assert_ne!(names_ending(&disks[1].image(), ".bytes"), [""; 0]);
}
