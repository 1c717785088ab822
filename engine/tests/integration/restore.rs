//! The cost of backups and restores with many groups, restores of corrupt backups, and valid target directories.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use seawall::backup::{Backup, Purpose};
use seawall::vfs::mem::{CallKind, Image, MemVfs, PAGE};
use seawall::{
    CreateOptions, Engine, Entry, Error, GroupId, Index, LogId, Lost, Mirror, MirrorMode, Options, Store,
    Term, WriteBatch,
};
use seawall_testkit::faults::{EIO, Inject};
use seawall_testkit::files::symlink_or_skip;
use seawall_testkit::fixtures::{
    G, Log, OTHER, aligned_segments_of, corrupt, corrupt_dir, corrupt_image, durably, edit, flip, locate,
    new_store, snapshot_content, staged, without_threads, written, written_from,
};

const PURPOSES: [Purpose; 3] = [Purpose::Checkpoint, Purpose::Original, Purpose::Replacement];

fn open(vfs: &MemVfs) -> Engine<MemVfs> {
    let options = Options { zstd_level: None, chunk_bytes: 4096, ..without_threads() };
    Engine::open_in(vfs.clone(), options).unwrap().0
}

fn create(options: &CreateOptions) -> (MemVfs, Engine<MemVfs>) {
    let vfs = new_store(options);
    let engine = open(&vfs);
    (vfs, engine)
}

/// The entries of the group that the tests damage.
const SECOND: Log = Log::text(50).of(OTHER);

/// The losses that a read-only open reports.
fn lost_in(vfs: MemVfs) -> Vec<Lost> {
    Store::open_read_only_in(vfs).unwrap().1.lost
}

/// Appends and commits three entries per group, interleaving the groups.
fn fill(engine: &Engine<MemVfs>, groups: u64, len: usize) {
    for index in 0..=3 {
        for first in (1..=groups).step_by(100) {
            let mut batch = WriteBatch::new();
            for group in first..=groups.min(first + 99) {
                match index {
                    0 => batch.create_group(GroupId(group)),
                    _ => batch
                        .append(GroupId(group), Log::text(len).of(GroupId(group)).entry(index))
                        .commit(GroupId(group), Index(index)),
                };
            }
            durably(engine, &batch);
        }
    }
}

#[test]
fn each_byte_is_read_about_once_however_many_groups_there_are() {
    let full = 8 << 20;
    let (vfs, engine) =
        create(&CreateOptions { segment_bytes: full, first_segment_bytes: full, ..CreateOptions::new(1, 1) });
    fill(&engine, 600, 4_000);
    engine.seal_now().unwrap();
    let read = vfs.count_reads();
    let (backup, copy) = (engine.backup().unwrap(), MemVfs::new());
    let size: u64 = backup.files().values().map(|file| file.bytes()).sum();
    let check = |what: &str, read: &AtomicU64| {
        let times = read.swap(0, Relaxed) as f64 / size as f64;
        println!("{what}: {times:.2} times {size} bytes");
        assert!(times < 1.5, "{what} reads each byte {times:.1} times");
    };
    let read_back = copy.count_reads();
    backup.write_in(&copy, Purpose::Checkpoint, &|_, _| ()).unwrap();
    check("a checkpoint, from the store", &read);
    check("a checkpoint, from the copy", &read_back);
    for purpose in PURPOSES {
        written(&Backup::of_vfs(copy.clone()).unwrap(), purpose);
        check(&format!("a restore as {purpose:?}"), &read_back);
    }
    assert_eq!(Store::open_read_only_in(copy).unwrap().0.verify().unwrap().damage, []);
    check("verify", &read_back);
}

#[test]
fn a_restore_needs_no_more_space_than_the_original_store() {
    for (groups, len) in [(1, 20_000), (300, 2_000), (3_000, 100), (6_000, 10)] {
        let (vfs, engine) = create(&CreateOptions::new(1, 1));
        fill(&engine, groups, len);
        let blocks =
            |image: Image| image.files.values().map(|file| file.len.div_ceil(PAGE as u64)).sum::<u64>();
        let (backup, limit) = (engine.backup().unwrap(), blocks(vfs.image()));
        for purpose in [Purpose::Original, Purpose::Replacement] {
            let to = MemVfs::new();
            to.set_capacity(Some(limit));
            let restored = backup.write_in(&to, purpose, &|_, _| ());
            assert!(restored.is_ok(), "{groups} groups as {purpose:?} in {limit} blocks: {restored:?}");
            println!("{groups} groups as {purpose:?}: {} of {limit} blocks", blocks(to.image()));
            let (store, _) = Store::open_read_only_in(to).unwrap();
            for group in 1..=groups {
                let entries = store.read(GroupId(group), Index(1)..Index(4), u64::MAX).unwrap();
                assert!(entries == Log::text(len).of(GroupId(group)).entries(1..=3));
            }
        }
    }
}

const SNAPSHOT_ID: LogId = LogId { index: Index(1), term: Term(1) };

fn snapshot_bytes(group: u64) -> Vec<u8> {
    (0..1_000).flat_map(|n| format!("[state {group}.{n}]").into_bytes()).collect()
}

/// Three groups with a snapshot and three entries each. `ending` leaves their segment active, rotated or closed.
fn three_groups(ending: &str) -> MemVfs {
    let (vfs, engine) = create(&aligned_segments_of(256 << 10));
    let mut batch = WriteBatch::new();
    (1..=3).for_each(|group| _ = batch.create_group(GroupId(group)));
    durably(&engine, &batch);
    for group in 1..=3 {
        engine.append(GroupId(group), &Log::text(50).of(GroupId(group)).entries(1..=3)).unwrap();
        engine.commit(GroupId(group), Index(3)).unwrap();
        staged(&engine, GroupId(group), SNAPSHOT_ID, b"members", &snapshot_bytes(group)).publish().unwrap();
    }
    match ending {
        "rotated" => drop(engine.seal_now().unwrap()),
        "closed" => engine.close().unwrap(),
        _ => {}
    }
    vfs
}

fn checkpoint(ending: &str) -> Image {
    written(&Backup::of_vfs(three_groups(ending)).unwrap(), Purpose::Checkpoint).image()
}

/// Restores a corrupt backup. Only group 2 may be blocked, by exactly this loss, until it is repaired.
fn check_blocked(image: &Image, lost: &Lost, repair: impl Fn(&Engine<MemVfs>)) {
    for purpose in PURPOSES {
        let mut to = written_from(image, purpose);
        assert_eq!(lost_in(to.clone()), std::slice::from_ref(lost), "{purpose:?}");
        if purpose == Purpose::Checkpoint {
            to = written(&Backup::of_vfs(to).unwrap(), Purpose::Original);
        }
        drop(open(&to));
        let engine = open(&to);
        assert_eq!(engine.lost(), std::slice::from_ref(lost), "{purpose:?}");
        assert_eq!(engine.group(OTHER).unwrap().recovering, purpose == Purpose::Replacement);
        repair(&engine);
        assert_eq!(engine.lost(), [], "{purpose:?}");
        for group in 1..=3 {
            let entries = engine.read(GroupId(group), Index(2)..Index(4), u64::MAX).unwrap();
            assert_eq!(entries, [2, 3].map(|index| Log::text(50).of(GroupId(group)).entry(index)));
            assert!(snapshot_content(&engine, GroupId(group)) == snapshot_bytes(group));
        }
        engine.close().unwrap();
        assert_eq!(Store::open_read_only_in(to).unwrap().0.verify().unwrap().damage, [], "{purpose:?}");
    }
}

#[test]
fn a_corrupt_entry_in_a_backup_blocks_its_group_alone() {
    for (ending, index) in [("active", 2), ("active", 3), ("rotated", 2), ("closed", 3)] {
        let (mut image, sound) = (checkpoint(ending), SECOND.entry(index));
        corrupt_image(&mut image, &sound.data);
        let lost = Lost::Entries { group: OTHER, from: Index(index), to: Index(index), term: Some(Term(1)) };
        check_blocked(&image, &lost, |engine| {
            let read = engine.read(OTHER, Index(index)..Index(index + 1), u64::MAX);
            assert!(matches!(read, Err(Error::Damaged { .. })), "{read:?}");
            let other = Entry::command(index, 1, [0; 50]);
            assert!(matches!(engine.repair(OTHER, &other), Err(Error::RepairMismatch { .. })));
            assert!(engine.repair(OTHER, &sound).unwrap());
        });
    }
}

#[test]
fn a_corrupt_or_missing_snapshot_file_in_a_backup_blocks_its_group_alone() {
    let (sound, lost) = (checkpoint("active"), Lost::SnapshotPointer { group: OTHER, index: Index(1) });
    let (peer, _) = Store::open_read_only_in(MemVfs::from_image(sound.clone())).unwrap();
    let reader = peer.snapshot_reader(OTHER).unwrap();
    let (chunk, digest) = (reader.chunks()[1], peer.group(OTHER).unwrap().snapshot.unwrap().digest);
    for path in [format!("snapshots/{}.chunk", chunk.hash), format!("snapshots/{digest}.manifest")] {
        let (mut corrupt, mut missing) = (sound.clone(), sound.clone());
        edit(&mut corrupt, &path, |bytes| bytes[150] ^= 1);
        missing.files.remove(&path).unwrap();
        for image in [corrupt, missing] {
            check_blocked(&image, &lost, |engine| {
                if path.ends_with(".chunk") {
                    assert!(engine.repair_chunk(OTHER, &reader.read_chunk(&chunk).unwrap()).unwrap());
                } else {
                    staged(engine, OTHER, SNAPSHOT_ID, b"from a peer", &snapshot_bytes(2)).install().unwrap();
                }
            });
        }
    }
}

#[test]
fn a_corrupt_entry_table_in_a_backup_loses_nothing() {
    let mut image = checkpoint("closed");
    let (path, at) = locate(&image, &SECOND.entry(2).data);
    let row = [u32::try_from(at).unwrap(), 50].map(u32::to_le_bytes).concat();
    assert_eq!(locate(&image, &row).0, path);
    corrupt_image(&mut image, &row);
    for purpose in [Purpose::Original, Purpose::Replacement] {
        let engine = open(&written_from(&image, purpose));
        assert_eq!(engine.lost(), []);
        assert_eq!(engine.read(OTHER, Index(2)..Index(3), 0).unwrap(), [SECOND.entry(2)]);
    }
}

#[test]
fn a_checkpoint_of_a_corrupt_store_blocks_only_the_corrupt_group() {
    let (group, sound) = (OTHER, SECOND.entry(2));
    let lost = Lost::Entries { group, from: Index(2), to: Index(2), term: Some(Term(1)) };
    for (ending, is_open) in [("active", false), ("closed", false), ("rotated", true), ("closed", true)] {
        let vfs = three_groups(ending);
        let engine = is_open.then(|| open(&vfs));
        corrupt(&vfs, &sound.data);
        let backup = engine.as_ref().map_or_else(|| Backup::of_vfs(vfs), Engine::backup).unwrap();
        let copy = written(&backup, Purpose::Checkpoint);
        assert_eq!(backup.lost(), std::slice::from_ref(&lost), "{ending}");
        assert!(engine.is_none_or(|engine| engine.lost() == backup.lost()));
        check_blocked(&copy.image(), &lost, |engine| assert!(engine.repair(group, &sound).unwrap()));
    }
}

#[test]
fn an_open_store_is_backed_up_without_a_lost_snapshot() {
    let lost = [Lost::SnapshotPointer { group: OTHER, index: Index(1) }];
    for needle in [&b"[state 2.500]"[..], b"SWALLMAN"] {
        let vfs = three_groups("closed");
        let engine = open(&vfs);
        match engine.group(OTHER).unwrap().snapshot.filter(|_| needle == b"SWALLMAN") {
            Some(pointer) => flip(&vfs, &format!("snapshots/{}.manifest", pointer.digest), 20),
            None => corrupt(&vfs, needle),
        }
        let backup = engine.backup().unwrap();
        assert_eq!(
            [lost_in(written(&backup, Purpose::Checkpoint)), backup.lost(), engine.lost()],
            [&lost; 3]
        );
    }
}

#[test]
fn a_zeroed_or_unreadable_sector_of_a_sealed_segment_costs_a_backup_only_its_entries() {
    let image = three_groups("rotated").image();
    let (path, _) = locate(&image, &SECOND.entry(2).data);
    let bytes = image.read(&path).unwrap();
    let used = (0..).zip(bytes.chunks(PAGE)).filter(|(_, sector)| sector.iter().any(|byte| *byte != 0));
    for ((sector, _), is_zeroed) in used.flat_map(|used| [(used, false), (used, true)]) {
        let vfs = MemVfs::from_image(image.clone());
        let engine = open(&vfs);
        match is_zeroed {
            true => drop(vfs.open(&path).unwrap().write_at(&[0; PAGE], (sector * PAGE) as u64).unwrap()),
            false => vfs.add_bad_sector(&path, (sector * PAGE) as u64).unwrap(),
        }
        let group = (1..=3)
            .find(|group| locate(&image, &Log::text(50).of(GroupId(*group)).entry(2).data).1 / PAGE == sector)
            .map(GroupId);
        let lost =
            group.map(|group| Lost::Entries { group, from: Index(1), to: Index(3), term: Some(Term(1)) });
        let (backup, lost) = (engine.backup().unwrap(), Vec::from_iter(lost));
        let copy = written(&backup, Purpose::Checkpoint);
        assert_eq!([lost_in(copy.clone()), backup.lost()], [lost.clone(), lost.clone()], "sector {sector}");
        let copy = Backup::of_vfs(copy).unwrap();
        assert_eq!(open(&written(&copy, Purpose::Original)).lost(), lost, "sector {sector}");
        assert!(lost_in(written(&copy, Purpose::Replacement)).iter().all(|lost| lost.group() == group));
    }
}

#[test]
fn a_destroyed_frame_costs_a_backup_only_its_entries() {
    for (ending, is_opened) in [("active", false), ("active", true), ("rotated", false)] {
        let (vfs, group) = (MemVfs::from_image(three_groups(ending).image()), OTHER);
        let (path, at) = locate(&vfs.image(), &SECOND.entry(2).data);
        vfs.open(&path).unwrap().write_at(&[0; PAGE], (at / PAGE * PAGE) as u64).unwrap();
        is_opened.then(|| open(&vfs));
        let copy = written(&Backup::of_vfs(vfs).unwrap(), Purpose::Checkpoint);
        let lost = Lost::Entries { group, from: Index(1), to: Index(3), term: Some(Term(1)) };
        let backup = Backup::of_vfs(copy).unwrap();
        let (original, replacement) =
            (open(&written(&backup, Purpose::Original)), open(&written(&backup, Purpose::Replacement)));
        assert_eq!(original.lost(), [lost], "{ending}");
        assert_eq!(original.repair_range(group, &SECOND.entries(1..=3)).unwrap(), 3);
        assert!(replacement.lost().iter().all(|lost| lost.group() == Some(group)));
        assert_eq!(replacement.group(GroupId(3)).unwrap().commit, Index(3));
    }
}

#[test]
fn a_read_error_blocks_no_group() {
    let image = checkpoint("rotated");
    for purpose in PURPOSES {
        for failing in 0.. {
            let (from, to) = (MemVfs::from_image(image.clone()), MemVfs::new());
            let (backup, reads) = (Backup::of_vfs(from.clone()).unwrap(), Arc::new(AtomicU64::new(0)));
            let counted = reads.clone();
            from.fail(EIO, move |call| {
                call.kind == CallKind::Read && counted.fetch_add(1, Relaxed) == failing
            });
            if backup.write_in(&to, purpose, &|_, _| ()).is_ok() {
                assert_eq!(lost_in(to), [], "{purpose:?}, read {failing}");
            }
            if reads.load(Relaxed) <= failing {
                break;
            }
        }
    }
}

/// Checks that no copy can be written to these paths. They are relative to `home`, where this creates the store `store`.
fn assert_inside_store(home: &Path, targets: &[&str]) {
    let dir = home.join("store");
    Engine::create(&dir, &aligned_segments_of(64 << 10)).unwrap();
    let (engine, _) = Engine::open(&dir, without_threads()).unwrap();
    let names = || [&dir, &dir.join("snapshots"), home].map(|dir| fs::read_dir(dir).unwrap().count());
    let before = names();
    for target in targets {
        let to = home.join(target);
        let restores = PURPOSES.map(|purpose| Backup::of(&dir).unwrap().write_to(&to, purpose, &|_, _| ()));
        for refused in restores.into_iter().chain([engine.checkpoint(&to)]) {
            assert!(matches!(refused, Err(Error::InsideStore { .. })), "{target}: {refused:?}");
        }
        assert_eq!(names(), before, "{target}");
    }
    engine.checkpoint(dir.join("../store2")).unwrap();
}

#[test]
fn a_target_inside_the_store_is_refused() {
    let home = tempfile::tempdir().unwrap();
    assert_inside_store(home.path(), &["store/a", "store/a/b", "store/snapshots", "new/../store/a"]);
}

#[test]
#[cfg_attr(windows, ignore = "Windows resolves `..` before it follows links or creates directories")]
fn a_target_that_leads_through_the_store_is_refused() {
    let home = tempfile::tempdir().unwrap();
    assert!(symlink_or_skip("store/snapshots", &home.path().join("link")));
    assert!(symlink_or_skip("store/absent", &home.path().join("dangling")));
    assert_inside_store(home.path(), &["link/a", "link/../a", "dangling", "store/new/../../a"]);
}

#[test]
fn a_checkpoint_of_a_mirror_is_corrupt_only_if_both_members_are() {
    for (corrupt, is_sealed) in [&[0][..], &[1], &[0, 1]].into_iter().flat_map(|on| [(on, false), (on, true)])
    {
        let home = tempfile::tempdir().unwrap();
        let [members @ .., copy] = ["first", "second", "copy"].map(|name| home.path().join(name));
        Engine::create(&members[0], &CreateOptions::new(1, 1)).unwrap();
        fs::create_dir(&members[1]).unwrap();
        let mirror = Some(Mirror::new(&members[1], MirrorMode::Both));
        let options = Options { mirror, ..without_threads() };
        let (engine, _) = Engine::open(&members[0], options).unwrap();
        (0..30).for_each(|_| engine.maintain().unwrap());
        let sound = Log::text(50).entry(1);
        engine.create_group(G).unwrap();
        engine.append(G, std::slice::from_ref(&sound)).unwrap();
        is_sealed.then(|| engine.seal_now().unwrap());
        corrupt.iter().for_each(|member| _ = corrupt_dir(&members[*member], &sound.data));
        engine.checkpoint(&copy).unwrap();
        let (store, report) = Store::open_read_only(&copy).unwrap();
        if corrupt.len() == members.len() {
            assert!(report.lost.len() == 1 && report.lost == engine.lost(), "{report}");
            continue;
        }
        assert_eq!(engine.lost(), []);
        assert_eq!(store.verify().unwrap().damage, []);
        assert_eq!(store.read(G, Index(1)..Index(2), 0).unwrap(), [sound]);
    }
}
