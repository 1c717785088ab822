//! A damaged store opens on a full disk: with the right state and report, and able to vote, truncate and compact.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use seawall::vfs::mem::{CallKind, Image, MemVfs};
use seawall::vfs::{Access, File, Vfs};
use seawall::{Act, Engine, GroupId, Index, LogId, Lost, MergePolicy, Options, RecoveryReport, Store, Vote};
use seawall_testkit::faults::{ENOSPC, Inject};
use seawall_testkit::fixtures::{
    G, Log, compact_to, corrupt, locate, new_store, open_mirror, segments_of, without_threads,
};

/// The group whose entries fill most of each segment.
const BULK: GroupId = GroupId(2);
const LAST: u64 = 120;
/// More restarts than the reserve has segments.
const RESTARTS: u64 = 6;

#[derive(Clone, Copy, Debug)]
enum Damage {
    /// Flips a bit at this offset.
    Flip(usize),
    /// Flips a bit this many bytes before the end.
    FlipBack(usize),
    /// Truncates the file to this length.
    Keep(usize),
    /// Removes this many bytes from the end.
    Shorten(usize),
    /// Replaces the contents with a hole of the same length.
    Hollow,
    Remove,
}

/// Damage that redundancy covers, by the file that it hits. Segment 2 is sealed; "newest" is the last one.
const REDUNDANT: &[(&str, Damage)] = &[
    ("IDENTITY", Damage::Flip(40)),
    ("IDENTITY", Damage::Flip(4096 + 40)),
    ("IDENTITY", Damage::Keep(4096)),
    ("HIGHWATER", Damage::Remove),
    ("HIGHWATER", Damage::Keep(0)),
    ("HIGHWATER", Damage::Keep(10)),
    ("HIGHWATER", Damage::Hollow),
    ("EVIDENCE", Damage::Remove),
    ("EVIDENCE", Damage::Keep(4096)),
    ("EVIDENCE", Damage::Hollow),
    ("0000000000000002.seg", Damage::Flip(40)),
    ("0000000000000002.seg", Damage::FlipBack(20)),
    ("newest", Damage::Flip(40)),
];

fn log(group: GroupId) -> Log {
    Log::text(if group == BULK { 1260 } else { 42 }).of(group)
}

fn open(vfs: &MemVfs) -> seawall::Result<(Engine<MemVfs>, RecoveryReport)> {
    Engine::open_in(vfs.clone(), Options { merge: None, ..without_threads() })
}

/// A store with entries of two groups in several segments and a complete reserve.
fn store(is_closed: bool) -> Image {
    let vfs = new_store(&segments_of(64 << 10));
    let (engine, _) = open(&vfs).unwrap();
    [G, BULK].into_iter().for_each(|group| engine.create_group(group).unwrap());
    for index in 1..=LAST {
        [G, BULK].into_iter().for_each(|group| engine.append(group, &[log(group).entry(index)]).unwrap());
    }
    engine.maintain().unwrap();
    if is_closed {
        engine.close().unwrap();
    }
    vfs.image()
}

fn damaged(image: &Image, file: &str, damage: Damage) -> Image {
    let newest = image.files.keys().rfind(|name| name.ends_with(".seg")).unwrap();
    let file = if file == "newest" { newest } else { file };
    let (mut image, mut bytes) = (image.clone(), image.read(file).unwrap());
    let len = bytes.len();
    match damage {
        Damage::Flip(at) => bytes[at] ^= 1,
        Damage::FlipBack(back) => bytes[len - back] ^= 1,
        Damage::Keep(kept) => bytes.truncate(kept),
        Damage::Shorten(lost) => bytes.truncate(len - lost),
        Damage::Hollow => {
            let vfs = MemVfs::from_image(image);
            let file = vfs.open(file, Access::ReadWrite).unwrap();
            file.set_len(0).and_then(|()| file.set_len(len as u64)).unwrap();
            return vfs.image();
        }
        Damage::Remove => {
            image.files.remove(file);
            return image;
        }
    }
    image.put(file, &bytes);
    image
}

fn assert_entries(engine: &Engine<impl Vfs>, group: GroupId, from: u64, to: u64) {
    let status = engine.group(group).unwrap();
    assert_eq!((status.first, status.last.index), (Index(from), Index(to)));
    let wanted = log(group).entries(from..=to);
    assert!(engine.read(group, Index(from)..Index(to + 1), u64::MAX).unwrap() == wanted);
}

/// Restarts on a disk that stays full, and then once with free space. Returns the report of the first open.
fn check(image: Image, free: u64, case: &str) -> RecoveryReport {
    let vfs = MemVfs::from_image(image);
    let mut reports = Vec::new();
    for life in 0..RESTARTS {
        vfs.leave_free(free);
        let (engine, report) = open(&vfs).unwrap_or_else(|e| panic!("{case}, open {life}: {e}"));
        assert_eq!(report.lost, [], "{case}");
        assert_entries(&engine, G, 1 + life, LAST - life);
        // Enough votes to fill a segment, so that the high-water file must be written again.
        for rank in 0..if life == 1 { 150 } else { 1 } {
            engine.save_vote(G, Vote::new(2 + life, rank, *b"me")).unwrap_or_else(|e| panic!("{case}: {e}"));
        }
        engine.truncate_suffix(G, Index(LAST - life)).unwrap();
        compact_to(&engine, G, LogId::new(1 + life, 1));
        if life % 2 == 0 {
            engine.close().unwrap_or_else(|e| panic!("{case}: {e}"));
        }
        reports.push(report);
    }
    vfs.set_capacity(None);
    let (engine, report) = open(&vfs).unwrap();
    assert_eq!(report.caveat, None, "{case}");
    assert_entries(&engine, BULK, 1, LAST);
    assert_eq!(engine.group(G).unwrap().vote.unwrap().key.term.0, 1 + RESTARTS, "{case}");
    engine.close().unwrap();
    let (store, report) = Store::open_read_only_in(vfs).unwrap();
    assert!(!report.is_alarm(), "{case}: {report}");
    assert_eq!(store.verify().unwrap().damage, [], "{case}");
    reports.remove(0)
}

#[test]
fn recoverable_corruption_does_not_need_free_space() {
    for is_closed in [true, false] {
        let image = store(is_closed);
        for (file, damage) in REDUNDANT {
            let case = format!("{file}, {damage:?}, closed {is_closed}");
            let report = check(damaged(&image, file, *damage), 0, &case);
            assert!(report.is_alarm(), "{case}: {report}");
            // Sealing the segment that a crash left open frees a few blocks, which may be enough for a copy.
            let says_full = report.caveat.is_some_and(|caveat| caveat.contains("disk is full"));
            assert_eq!(says_full, report.quarantined.is_empty(), "{case}: {report}");
            assert!(says_full || !is_closed, "{case}: {report}");
        }
    }
}

/// The free space runs out in the middle of a copy or of a file that is created again.
#[test]
fn recovery_succeeds_with_only_a_few_free_blocks() {
    let image = store(true);
    for (file, damage) in REDUNDANT.iter().filter(|(_, damage)| !matches!(damage, Damage::Flip(_))) {
        for free in [1, 9, 20] {
            check(damaged(&image, file, *damage), free, &format!("{file}, {damage:?}, {free} blocks"));
        }
    }
}

/// One slot is enough to read the file, so the open has no damage to report until it writes the second.
#[test]
fn a_high_water_file_may_lack_its_second_slot() {
    check(damaged(&store(true), "HIGHWATER", Damage::Keep(1024)), 0, "one slot");
}

#[test]
fn a_repair_that_has_to_wait_is_not_reported_as_done() {
    let image = store(true);
    for (file, damage) in
        [("IDENTITY", Damage::Keep(4096)), ("HIGHWATER", Damage::Remove), ("EVIDENCE", Damage::Remove)]
    {
        let vfs = MemVfs::from_image(damaged(&image, file, damage));
        vfs.leave_free(0);
        let (_, report) = open(&vfs).unwrap();
        let [repair] = &report.repaired[..] else { panic!("{report}") };
        assert!(repair.file == file && repair.what.contains("postponed"), "{report}");
    }
}

/// Without its footer a segment is read through a table in memory, and no segment rewrite reaches across it.
#[test]
fn a_segment_that_lost_its_footer_stays_readable() {
    let image = store(true);
    let cuts = (1..).map(|bytes| MemVfs::from_image(damaged(&image, "newest", Damage::Shorten(64 * bytes))));
    let keeps_frames = |vfs: &MemVfs| Store::open_read_only_in(vfs.clone()).unwrap().1.lost.is_empty();
    let vfs = cuts.take_while(keeps_frames).last().unwrap();
    vfs.leave_free(0);
    let (engine, report) = open(&vfs).unwrap();
    assert!(report.caveat.is_some(), "{report}");
    assert_entries(&engine, BULK, 1, LAST);
    vfs.set_capacity(None);
    for index in LAST + 1..=2 * LAST {
        [G, BULK].into_iter().for_each(|group| engine.append(group, &[log(group).entry(index)]).unwrap());
    }
    engine.remove_group(BULK).unwrap();
    assert!(engine.merge(&MergePolicy::EAGER).unwrap().moved_bytes > 0);
    drop(engine);
    assert_entries(&open(&vfs).unwrap().0, G, 1, 2 * LAST);
}

#[test]
fn the_audit_log_is_created_again_once_there_is_space() {
    let vfs = MemVfs::from_image(damaged(&store(true), "EVIDENCE", Damage::Remove));
    vfs.leave_free(0);
    let (engine, _) = open(&vfs).unwrap();
    vfs.set_capacity(None);
    corrupt(&vfs, &log(G).entry(7).data);
    assert!(engine.repair(G, &log(G).entry(7)).unwrap());
    let acts: Vec<_> = Store::evidence_in(&vfs).unwrap().events.iter().map(|noted| noted.event.act).collect();
    assert!(acts.contains(&Act::Restored), "{acts:?}");
}

#[test]
fn the_high_water_file_is_created_again_once_there_is_space() {
    for is_closed in [false, true] {
        let vfs = MemVfs::from_image(damaged(&store(true), "HIGHWATER", Damage::Remove));
        vfs.track();
        vfs.fail(ENOSPC, |call| call.path == "HIGHWATER" && call.kind == CallKind::Create);
        let (engine, _) = open(&vfs).unwrap();
        engine.save_vote(G, Vote::new(2, 0, *b"me")).and_then(|()| engine.maintain()).unwrap();
        assert!(vfs.read("HIGHWATER").is_err());
        vfs.set_faults(None);
        if is_closed { engine.close() } else { engine.maintain() }.unwrap();
        let (_, report) = open(&MemVfs::from_image(vfs.durable_image())).unwrap();
        assert_eq!(report.repaired, [], "closed: {is_closed}");
    }
}

#[test]
fn an_idle_store_gets_its_high_water_file_back_without_a_call() {
    let vfs = MemVfs::from_image(damaged(&store(true), "HIGHWATER", Damage::Remove));
    let attempts = Arc::new(AtomicU64::new(0));
    vfs.fail(ENOSPC, move |call| {
        call.path == "HIGHWATER"
            && call.kind == CallKind::Create
            && attempts.fetch_add(1, Ordering::SeqCst) < 20
    });
    let options = Options { mark_when_idle: Some(Duration::from_millis(1)), ..Options::default() };
    let _engine = Engine::open_in(vfs.clone(), options).unwrap();
    let start = Instant::now();
    while !vfs.read("HIGHWATER").is_ok_and(|bytes| bytes.starts_with(b"SEAWHIGH")) {
        assert!(start.elapsed() < Duration::from_secs(30), "the file was not written");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// The open verifies all entries because the audit log is lost. It cannot record the finding, but
/// a compaction still unblocks the group.
#[test]
fn a_corrupt_entry_blocks_its_group_alone() {
    let image = damaged(&store(true), "EVIDENCE", Damage::Remove);
    let (file, at) = locate(&image, &log(BULK).entry(7).data);
    let vfs = MemVfs::from_image(damaged(&image, &file, Damage::Flip(at)));
    vfs.leave_free(0);
    let (engine, _) = open(&vfs).unwrap();
    let found = engine.lost();
    assert!(matches!(found[..], [Lost::Entries { group: BULK, from: Index(7), .. }]), "{found:?}");
    engine.save_vote(G, Vote::new(2, 0, *b"me")).unwrap();
    compact_to(&engine, BULK, LogId::new(7, 1));
    engine.save_vote(BULK, Vote::new(2, 0, *b"me")).unwrap();
    assert_entries(&engine, BULK, 8, LAST);
}

#[test]
fn a_damaged_mirror_opens_with_both_disks_full() {
    let open_both = |disks: &[MemVfs; 2]| open_mirror(disks, Options { merge: None, ..without_threads() });
    let disks = [MemVfs::from_image(store(true)), MemVfs::new()];
    let (engine, _) = open_both(&disks).unwrap();
    engine.save_vote(G, Vote::new(1, 0, *b"me")).unwrap();
    engine.resync().and_then(|()| engine.maintain()).and_then(|()| engine.close()).unwrap();
    for (file, damage) in REDUNDANT {
        for hit in [[true, false], [false, true], [true, true]] {
            let disks = [0, 1].map(|member| {
                let image = disks[member].image();
                MemVfs::from_image(if hit[member] { damaged(&image, file, *damage) } else { image })
            });
            disks.iter().for_each(|disk| _ = disk.leave_free(0));
            let case = format!("{file}, {damage:?}, {hit:?}");
            let (engine, report) = open_both(&disks).unwrap_or_else(|e| panic!("{case}: {e}"));
            assert!(report.is_alarm() && report.lost.is_empty(), "{case}: {report}");
            assert_entries(&engine, G, 1, LAST);
            engine.save_vote(G, Vote::new(2, 0, *b"me")).unwrap_or_else(|e| panic!("{case}: {e}"));
        }
    }
}
