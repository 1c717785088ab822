//! Reads of a mirror while a segment's name changes, and while a disk hangs.

use seawall::MergePolicy;
use seawall::vfs::write_all_at;
use seawall_testkit::faults::{EIO, Inject};

use super::*;

const QUIET: GroupId = GroupId(2);

fn each_member() -> impl Iterator<Item = (MirrorMode, Side)> {
    MODES.into_iter().flat_map(|mode| Side::BOTH.map(|side| (mode, side)))
}

fn until_idle(engine: &Pair, side: Side) {
    until(|| engine.status().mirror.unwrap().lag_bytes[side] == 0);
}

/// A mirror with a sealed segment whose only live entry is the first of `QUIET`.
fn with_sparse_segment(mirror: Mirror) -> ([MemVfs; 2], Pair) {
    let (disks, engine) = paired(Options { merge: None, ..with(mirror) });
    engine.create_group(QUIET).unwrap();
    append(&engine, 8);
    engine.append(QUIET, &[LOG.entry(1)]).unwrap();
    engine.seal_now().unwrap();
    engine.remove_group(GROUP).unwrap();
    engine.resync().unwrap();
    (disks, engine)
}

fn assert_readable(engine: &Pair, context: &str) {
    let read = engine.read(QUIET, Index(1)..Index(2), 0).unwrap_or_else(|e| panic!("{context}: {e}"));
    assert!(read == [LOG.entry(1)], "{context}");
    assert_eq!(engine.scrub(u64::MAX).unwrap().lost, [], "{context}");
}

/// One disk is held between the rename of the rewritten segment and the directory sync. Reads then go to the other
/// disk, where the name already belongs to the new file.
#[test]
fn an_entry_is_readable_while_its_segment_is_rewritten() {
    for ((mode, slow), reads_fail) in each_member().flat_map(|member| [(member, false), (member, true)]) {
        let context = format!("{mode:?}, the {slow} disk is slow, its reads fail: {reads_fail}");
        let (disks, engine) = with_sparse_segment(patient(mode));
        thread::scope(|scope| {
            let is_renamed = AtomicBool::new(false);
            let hold = disks[slow].hang(move |call| {
                is_renamed.fetch_or(call.kind == CallKind::Rename && !call.path.starts_with("spare"), SeqCst)
                    && call.kind == CallKind::SyncDir
            });
            scope.spawn(|| engine.merge(&MergePolicy::EAGER).unwrap());
            assert!(hold.wait());
            until_idle(&engine, slow.other());
            if reads_fail {
                disks[slow].fail(EIO, |call| call.kind == CallKind::Read);
            }
            assert_readable(&engine, &context);
        });
        assert!(engine.status().merge.moved_bytes > 0, "{context}");
        assert_readable(&engine, &context);
        engine.save_vote(QUIET, Vote::new(2, 0, [])).unwrap();
    }
}

/// A rewrite or a resync gives a segment's name to a new file while the old one is open. The disk stays hung until the scrub has
/// returned, so a scrub that waits for it never ends.
#[test]
fn a_scrub_of_a_replaced_segment_does_not_wait_for_a_hung_member() {
    let (disks, engine) = with_sparse_segment(patient(MirrorMode::Standby));
    assert_readable(&engine, "before the segment is replaced");
    let (name, _) = locate(&disks[0].image(), &LOG.entry(1).data);
    for disk in &disks {
        let copy = disk.create("copy").unwrap();
        write_all_at::<MemVfs>(&copy, &disk.read(&name).unwrap(), 0).unwrap();
        disk.rename("copy", &name).unwrap();
    }
    hanging(&disks[Side::Second], |_| {
        engine.save_vote(QUIET, Vote::new(2, 0, [])).unwrap();
        assert_readable(&engine, "the standby hangs");
    });
}

/// Returns whether the hung member was taken out of service. The disk stays hung until the reads have returned, so a read that
/// waits for it never ends.
fn read_from_hung_disk(mode: MirrorMode, call: CallKind) -> bool {
    let (disks, engine) =
        with_sparse_segment(Mirror { patience: Duration::from_millis(250), ..patient(mode) });
    engine.maintain().unwrap();
    until_idle(&engine, Side::First);
    let hold = disks[Side::First].hang(move |made| made.kind == call);
    assert_readable(&engine, &format!("{mode:?}, {call:?} hangs"));
    assert!(hold.has_begun(), "reads start on the first member");
    let Some(fault) = out(&engine) else { return false };
    assert_eq!(fault, (Side::First, SideFault::Stalled));
    engine.append(QUIET, &[LOG.entry(2)]).unwrap();
    drop(hold);
    until(|| out(&engine).is_none());
    true
}

#[test]
fn a_read_of_a_hung_disk_is_answered_by_the_other_member() {
    for mode in MODES {
        for call in [CallKind::Open, CallKind::Read] {
            // A member that happens to complete background work while the read hangs stays in service.
            assert!(
                (0..5).any(|_| read_from_hung_disk(mode, call)),
                "{mode:?}, {call:?}: it stays in service"
            );
        }
    }
}

#[test]
fn a_slow_read_succeeds_when_the_other_member_fails() {
    let mirror = Mirror { patience: Duration::from_millis(250), ..patient(MirrorMode::Both) };
    let (disks, engine) = with_sparse_segment(mirror);
    let other_failed = Arc::new(AtomicBool::new(false));
    let (set, seen) = (other_failed.clone(), other_failed);
    disks[Side::Second].set_faults(Some(Arc::new(move |call: &Call| {
        (call.kind == CallKind::Read).then_some(EIO).inspect(|_| set.store(true, SeqCst))
    })));
    disks[Side::First].watch(move |call| {
        until(|| call.kind != CallKind::Read || seen.load(SeqCst));
    });
    assert_readable(&engine, "the first disk is slow");
}

/// A member that fills up is marked degraded. Until then, its lack of space must not make the store reject appends.
#[test]
fn appends_continue_while_one_member_has_free_space() {
    for side in Side::BOTH {
        let (disks, engine) = paired(driven(MirrorMode::Both));
        disks[side].set_capacity(Some(700));
        append(&engine, 400);
        assert_eq!(out(&engine), Some((side, SideFault::Full)));
    }
}
