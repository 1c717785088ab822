//! Known corruption blocks its group until it is gone, whoever found it and whatever happens to the audit log.

use seawall::backup::Purpose;
use seawall::{Act, Error, Index, MergePolicy, Store, Vote};
use seawall_testkit::fixtures::{G, Log, OTHER, corrupt, flip, locate, names_ending, noise, staged};

use super::*;

fn is_blocked(engine: &Engine<MemVfs>) -> bool {
    matches!(engine.save_vote(G, Vote::new(9, 0, [])), Err(Error::Blocked { .. }))
}

/// Each of the first `count` entries of [`G`] is corrupt, in a sealed segment of its own.
fn with_corrupt_entries(count: u64) -> (MemVfs, Engine<MemVfs>) {
    let (vfs, engine) = store();
    for index in 1..=count {
        append(&engine, G, 100)
            .and_then(|()| engine.commit(G, Index(index)))
            .and_then(|()| engine.seal_now())
            .unwrap();
        corrupt(&vfs, &Log::random(100).entry(index).data);
    }
    (vfs, engine)
}

/// Writes more events than the audit log holds by repairing another group, and restarts.
fn flood_and_restart(vfs: &MemVfs, engine: Engine<MemVfs>) -> Engine<MemVfs> {
    let entries: Vec<_> = Log::random(16).of(OTHER).entries(1..=150);
    entries.chunks(50).for_each(|batch| engine.append(OTHER, batch).unwrap());
    for batch in entries.chunks(50) {
        let (name, at) = locate(&vfs.image(), &batch[0].data);
        (0..50).for_each(|n| flip(vfs, &name, at + 16 * n));
    }
    assert_eq!(engine.repair_range(OTHER, &entries).unwrap(), 150);
    drop(engine);
    open(vfs)
}

fn back_up(engine: &Engine<MemVfs>, purpose: Purpose) {
    drop(engine.backup().and_then(|backup| backup.write_in(&MemVfs::new(), purpose, &|_, _| ())));
}

type Finder = (&'static str, fn(&Engine<MemVfs>));

const BACKUPS: [Finder; 2] = [
    ("checkpoint", |engine| back_up(engine, Purpose::Checkpoint)),
    ("restore", |engine| back_up(engine, Purpose::Replacement)),
];

#[test]
fn a_corrupt_entry_is_remembered_whoever_finds_it() {
    let finders: [Finder; 5] = [
        ("read", |engine| drop(engine.read(G, Index(1)..Index(2), 0))),
        ("scrub", |engine| drop(engine.scrub(u64::MAX))),
        ("rewrite", |engine| drop(engine.merge(&MergePolicy::EAGER))),
        ("append", |engine| drop(engine.append(G, &[Log::random(100).entry(1)]))),
        ("refused repair", |engine| drop(engine.repair(G, &Log::random(99).entry(1)))),
    ];
    for (name, find) in finders.into_iter().chain(BACKUPS) {
        let (vfs, engine) = with_corrupt_entries(1);
        find(&engine);
        assert!(is_blocked(&engine), "{name}");
        assert!(is_blocked(&flood_and_restart(&vfs, engine)), "{name}, after a restart");
    }
}

#[test]
fn a_corrupt_chunk_is_remembered_whoever_finds_it() {
    let scrub: Finder = ("scrub", |engine| assert_eq!(engine.scrub(u64::MAX).unwrap().lost.len(), 1));
    let read: Finder = ("read", |engine| drop(snapshot_of(engine, G)));
    for (name, find) in BACKUPS.into_iter().chain([read, scrub]) {
        let (vfs, engine) = store();
        staged(&engine, G, LogId::new(1, 1), b"", &noise(7, 3000)).install().unwrap();
        corrupt(&vfs, &noise(7, 100));
        find(&engine);
        assert!(is_blocked(&flood_and_restart(&vfs, engine)), "{name}");
        assert_eq!(Store::open_read_only_in(vfs).unwrap().1.lost.len(), 1, "{name}");
    }
}

#[test]
fn more_corrupt_files_than_the_audit_log_holds_are_remembered_until_they_are_repaired() {
    let (vfs, engine) = with_corrupt_entries(70);
    engine.scrub(u64::MAX).unwrap();
    let lost = engine.lost();
    let engine = flood_and_restart(&vfs, engine);
    assert_eq!(engine.lost(), lost);
    engine.repair_range(G, &Log::random(100).entries(1..=70)).unwrap();
    assert!(!is_blocked(&engine));
    let last = Store::evidence_in(&vfs).unwrap().events.pop().unwrap().event;
    assert_eq!((last.act, last.text.as_str()), (Act::Mended, "all files"));
}

#[test]
fn findings_outlive_the_audit_log() {
    for is_rolled_back in [false, true] {
        let (vfs, engine) = with_corrupt_entries(1);
        let earlier = vfs.read("EVIDENCE").ok().filter(|_| is_rolled_back).unwrap_or_default();
        engine.scrub(u64::MAX).unwrap();
        let mut image = vfs.image();
        image.put("EVIDENCE", &earlier);
        let vfs = MemVfs::from_image(image);
        assert!((0..3).all(|_| is_blocked(&open(&vfs))));
    }
}

#[test]
fn a_finding_in_the_last_frame_does_not_become_a_torn_write() {
    let (vfs, engine) = store();
    append(&engine, G, 100).unwrap();
    corrupt(&vfs, &Log::random(100).entry(1).data);
    assert_eq!(engine.scrub(u64::MAX).unwrap().lost.len(), 1);
    assert!(is_blocked(&open(&MemVfs::from_image(vfs.image()))));
}

#[test]
fn a_repair_of_many_scattered_entries_keeps_few_files() {
    let (vfs, engine) = store_of(1, 1 << 20);
    let entries: Vec<_> = Log::random(16).entries(1..=400);
    engine.append(G, &entries).unwrap();
    let (name, at) = locate(&vfs.image(), &entries[0].data);
    (0..200).for_each(|n| flip(&vfs, &name, at + 32 * n));
    assert_eq!(engine.repair_range(G, &entries).unwrap(), 200);
    assert!(names_ending(&vfs.image(), ".bytes").len() <= 64);
}

#[test]
fn a_scrub_resumes_inside_a_snapshot() {
    let (_, engine) = store();
    staged(&engine, G, LogId::new(1, 1), b"", &noise(7, 5 * 4096)).install().unwrap();
    let calls = std::iter::repeat_with(|| engine.scrub(1).unwrap()).take_while(|done| !done.wrapped);
    assert_eq!(calls.map(|done| done.bytes).collect::<Vec<_>>(), [4096; 5]);
}
