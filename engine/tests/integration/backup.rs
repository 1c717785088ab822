//! Checkpoints on a real file system, with hard links and concurrent writers. Crashes are covered by the checker and by
//! `tools/scripts/test-linked-checkpoint`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use seawall::backup::{Backup, BackupFile, Purpose};
use seawall::vfs::mem::{CallKind, Image, MemVfs};
use seawall::vfs::os::OsVfs;
use seawall::vfs::{Access, File, Vfs};
use seawall::{CreateOptions, Engine, Entry, Error, Index, Lost, Mirror, MirrorMode, Options, Store, Vote};
use seawall_testkit::faults::{EIO, Inject};
use seawall_testkit::files::overwrite;
use seawall_testkit::fixtures::{
    G, Log, corrupt_dir, dir_with_group, edit, locate, new_store, newest_segment, open_intact_dir,
    segments_of, staged, with_group, without_threads, written_from,
};

fn small() -> CreateOptions {
    segments_of(64 << 10)
}

const LOG: Log = Log::text(4000);

/// A store with sealed segments and a snapshot, and a sibling path for its copy.
fn running() -> (tempfile::TempDir, Engine, PathBuf, PathBuf) {
    let home = tempfile::tempdir().unwrap();
    let [dir, copy] = ["store", "copy"].map(|name| home.path().join(name));
    let engine = dir_with_group(&dir, &small(), Options::default());
    engine.save_vote(G, Vote::new(1, 0, [])).unwrap();
    go_on(&engine, 1);
    (home, engine, dir, copy)
}

/// Each round replaces all entries and the snapshot.
fn go_on(engine: &Engine, rounds: u64) {
    for _ in 0..rounds {
        let next = engine.group(G).unwrap().last.index.0 + 1;
        LOG.append(engine, next..next + 30);
        engine.commit(G, Index(next + 20)).unwrap();
        staged(engine, G, LOG.entry(next).id, b"members", &LOG.entry(next).data).publish().unwrap();
        engine.compact_prefix(G, Index(next)).unwrap();
    }
}

fn is_linked(path: &Path) -> bool {
    let name = path.file_name().unwrap().to_str().unwrap();
    OsVfs::at(path.parent().unwrap()).open(name, Access::Again).unwrap().is_shared().unwrap()
}

/// Returns the contents of each file, and the paths of the hard-linked ones.
fn files(dir: &Path) -> (BTreeMap<PathBuf, Vec<u8>>, Vec<PathBuf>) {
    let all = [dir.to_owned(), dir.join("snapshots")].into_iter().flat_map(|dir| fs::read_dir(dir).unwrap());
    let all = all.map(|entry| entry.unwrap().path()).filter(|path| path.is_file());
    let all: BTreeMap<_, _> = all.map(|path| (path.clone(), fs::read(path).unwrap())).collect();
    let linked = all.keys().filter(|path| is_linked(path)).cloned().collect();
    (all, linked)
}

/// Verifies a store and all its entries. Returns its last index.
fn whole(dir: &Path) -> u64 {
    let (store, report) = Store::open_read_only(dir).unwrap();
    assert!(!report.is_alarm() && report.unknown.is_empty(), "{report}");
    assert_eq!(store.verify().unwrap().damage, []);
    let group = store.group(G).unwrap();
    let entries = store.read(G, group.first..group.last.index.next(), u64::MAX).unwrap();
    assert!(entries == LOG.entries(group.first.0..=group.last.index.0));
    group.last.index.0
}

#[test]
fn neither_store_modifies_a_hard_linked_file() {
    for writer in 0..2 {
        let (_home, engine, dir, copy) = running();
        engine.checkpoint(&copy).unwrap();
        drop(engine);
        for kind in ["seg", "chunk", "manifest"] {
            assert!(
                files(&copy).1.iter().any(|path| path.extension().unwrap() == kind),
                "no {kind} is linked"
            );
        }
        assert!(matches!(Engine::open(&copy, Options::default()), Err(Error::IsBackup)));
        fs::remove_file(copy.join("BACKUP")).unwrap();
        let (written, kept) = if writer == 0 { (dir, copy) } else { (copy, dir) };
        let (before, _) = files(&kept);
        go_on(&open_intact_dir(&written, Options::default()), 4);
        assert!(files(&kept) == (before, Vec::new()));
        assert_eq!((whole(&kept), whole(&written)), (30, 150));
    }
}

#[test]
fn a_linked_segment_is_not_repaired_in_place() {
    let (_home, engine, dir, copy) = running();
    engine.checkpoint(&copy).unwrap();
    drop(engine);
    let linked = &files(&copy).1[0];
    overwrite(linked, linked.metadata().unwrap().len() - 20, b"bad");
    let (before, _) = files(&copy);
    drop(Engine::open(&dir, Options::default()).unwrap());
    assert!(files(&copy).0 == before);
    assert_eq!(whole(&dir), 30);
}

#[test]
fn a_corrupt_segment_is_copied_instead_of_linked() {
    let (_home, engine, dir, copy) = running();
    let path = corrupt_dir(&dir, &LOG.entry(3).data[..64]);
    let before = fs::read(&path).unwrap();
    engine.checkpoint(&copy).unwrap();
    assert!(fs::read(&path).unwrap() == before);
    assert!(!is_linked(&copy.join(path.file_name().unwrap())));
    assert!(matches!(engine.lost()[..], [Lost::Entries { from: Index(3), to: Index(3), .. }]));
    assert_eq!(Store::open_read_only(&copy).unwrap().1.lost, engine.lost());
}

#[test]
fn a_mirror_is_copied() {
    let (home, _, dir, copy) = running();
    let second = home.path().join("second");
    fs::create_dir(&second).unwrap();
    let options = Options { mirror: Some(Mirror::new(second, MirrorMode::Both)), ..Options::default() };
    Engine::open(&dir, options).unwrap().0.checkpoint(&copy).unwrap();
    assert!(matches!(Backup::of(dir), Err(Error::OneSide)));
    assert_eq!((whole(&copy), files(&copy).1.len()), (30, 0));
}

#[test]
fn checkpoints_and_seals_during_writes_hold_what_was_acknowledged() {
    let (_home, engine, dir, copy) = running();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| go_on(&engine, 15));
        for round in (0..).take_while(|round| *round < 3 || !writer.is_finished()) {
            let acknowledged = engine.group(G).unwrap().durable_last.0;
            let sealed = (round % 3 == 0).then(|| engine.seal_now().unwrap());
            assert!(Some(engine.checkpoint(&copy).unwrap()) >= sealed);
            assert!(whole(&copy) >= acknowledged);
            fs::remove_dir_all(&copy).unwrap();
        }
    });
    engine.close().unwrap();
    assert_eq!(whole(&dir), 480);
}

#[test]
fn a_non_empty_or_invalid_target_is_rejected() {
    let (_home, engine, dir, file) = running();
    for purpose in [Purpose::Checkpoint, Purpose::Original, Purpose::Replacement] {
        assert!(matches!(
            engine.backup().unwrap().write_to(&dir, purpose, &|_, _| ()),
            Err(Error::NotEmpty { .. })
        ));
    }
    fs::write(&file, "").unwrap();
    assert!(matches!(engine.checkpoint(file.join("copy")), Err(Error::Io { .. })));
    go_on(&engine, 1);
    engine.close().unwrap();
    assert_eq!(whole(&dir), 60);
}

#[test]
fn a_restored_node_votes_once_it_has_caught_up() {
    let (home, engine, _, copy) = running();
    engine.checkpoint(&copy).unwrap();
    let [node, again] = ["node", "again"].map(|name| {
        let dir = home.path().join(name);
        Backup::of(&copy).unwrap().write_to(&dir, Purpose::Replacement, &|_, _| ()).unwrap();
        assert_eq!(whole(&dir), 21);
        open_intact_dir(dir, Options::default())
    });
    assert_ne!(node.rejoin_token(G).unwrap(), again.rejoin_token(G).unwrap());
    for index in [22, 23] {
        assert!(matches!(node.save_vote(G, Vote::new(3, 0, [])), Err(Error::Recovering { .. })));
        let token = node.rejoin_token(G).unwrap().unwrap().into_bytes();
        node.catch_up(G, &[Entry::command(index, 2, token)], |_| Vote::new(2, 0, [])).unwrap();
    }
    node.save_vote(G, Vote::new(3, 0, [])).unwrap();
}

/// Each case has its own source for the lost term: a state header, a footer's state, a truncation, or `Run::step`.
#[test]
fn a_truncated_entry_does_not_stand_in_for_one_of_a_missing_segment() {
    for ending in ["dropped", "closed", "truncated", "sealed"] {
        let (vfs, engine) = with_group(&small(), without_threads());
        let append = |index, term| engine.append(G, &[Entry::command(index, term, [])]).unwrap();
        (1..=3).for_each(|index| append(index, 1));
        assert_eq!(engine.seal_now().unwrap(), engine.seal_now().unwrap());
        assert_eq!(engine.status().segments, 2, "an empty segment is not sealed");
        let missing = newest_segment(&vfs.image());
        engine.truncate_suffix(G, Index(2)).unwrap();
        (2..=3).for_each(|index| append(index, 2));
        engine.seal_now().unwrap();
        let goes_on = ["truncated", "sealed"].contains(&ending);
        if goes_on {
            engine.truncate_suffix(G, Index(3)).unwrap();
            append(3, 3);
        }
        if ending == "sealed" {
            engine.seal_now().unwrap();
        }
        if ending == "closed" {
            engine.close().unwrap()
        } else {
            drop(engine)
        }
        Vfs::remove(&vfs, &missing).unwrap();
        let lost = Engine::open_in(vfs, without_threads()).unwrap().1.lost;
        let to = Index(if goes_on { 2 } else { 3 });
        assert_eq!(
            lost,
            [Lost::Entries { group: G, from: Index(2), to, term: Some(seawall::Term(2)) }],
            "{ending}"
        );
    }
}

#[test]
fn a_segment_recycled_before_it_is_archived_is_counted() {
    let restart = |vfs: &MemVfs| {
        Engine::open_in(vfs.clone(), Options { unarchived_segments: 3, ..without_threads() }).unwrap().0
    };
    // Starts with an obsolete segment that is pinned for the archive, and counts the pins dropped during `then`.
    let gone = |then: &dyn Fn(&MemVfs, Engine<MemVfs>)| {
        let vfs = new_store(&small());
        let engine = restart(&vfs);
        engine.create_group(G).unwrap();
        engine.mark_archived(&engine.backup().unwrap().bookmark().unwrap());
        engine.append(G, &[LOG.entry(1)]).and_then(|()| engine.seal_now()).unwrap();
        engine.truncate_suffix(G, Index(1)).unwrap();
        crate::recorded_metrics::told("seawall_pins_given_up", || then(&vfs, engine))
    };
    let push = |engine: &Engine<MemVfs>| {
        engine.mark_archived(&engine.backup().unwrap().bookmark().unwrap());
        engine.maintain().unwrap();
    };
    let restarts = |count, vfs: &MemVfs, engine| {
        drop(engine);
        (0..count).for_each(|_| drop(restart(vfs)));
        restart(vfs)
    };
    assert_eq!(gone(&|_, engine| push(&engine)), 0);
    assert_eq!(gone(&|vfs, engine| push(&restarts(1, vfs, engine))), 0);
    assert_eq!(gone(&|vfs, engine| drop(restarts(2, vfs, engine))), 1, "each open begins a segment");
    let fill = |vfs: &MemVfs, engine| {
        let engine = restarts(0, vfs, engine);
        vfs.set_capacity(Some(0));
        (1..60).for_each(|term| engine.save_vote(G, Vote::new(term, 0, [])).unwrap());
    };
    assert!(gone(&fill) >= 2, "segments pinned before the restart count too");
}

/// A store with a multi-part state header, and its last entry above the durable watermark.
fn with_a_large_state() -> (MemVfs, Engine<MemVfs>) {
    let create = CreateOptions { first_segment_bytes: u64::MAX, ..segments_of(256 << 10) };
    let (vfs, engine) = with_group(&create, without_threads());
    engine.save_vote(G, Vote::new(1, 0, vec![7; 20_000])).unwrap();
    engine.seal_now().unwrap();
    engine.append(G, &[LOG.entry(1)]).unwrap();
    (vfs, engine)
}

/// An offset in the state header's first copy, and one in its second part.
const IN_A_CHECKPOINT: [usize; 2] = [600, 10_000];

fn newest_file(image: &Image) -> (String, Vec<u8>) {
    let name = newest_segment(image);
    (name.clone(), image.read(&name).unwrap())
}

/// A copy of one of the backup's files, which holds these bytes.
fn copy_of(backup: &Backup, name: &str, bytes: Vec<u8>) -> BackupFile {
    BackupFile::new(backup.files()[name].bytes(), move |out, at| {
        out.copy_from_slice(&bytes[usize::try_from(at).unwrap()..][..out.len()]);
        Ok(())
    })
}

#[test]
fn a_copy_that_needs_repair_from_a_duplicate_frame_or_parity_is_rejected() {
    let (vfs, engine) = with_a_large_state();
    let (backup, (name, bytes)) = (engine.backup().unwrap(), newest_file(&vfs.image()));
    let check = |bytes| backup.check(&name, &copy_of(&backup, &name, bytes));
    check(bytes.clone()).unwrap();
    for at in IN_A_CHECKPOINT {
        let mut bytes = bytes.clone();
        bytes[at] ^= 1;
        assert!(matches!(check(bytes), Err(Error::Damaged { .. })), "byte {at}");
    }
}

#[test]
fn a_copy_with_a_destroyed_frame_is_rejected() {
    let (vfs, engine) = with_group(&small(), without_threads());
    LOG.append(&engine, 1..=3);
    let (backup, (name, mut bytes)) = (engine.backup().unwrap(), newest_file(&vfs.image()));
    let frame = locate(&vfs.image(), &LOG.entry(2).data).1 / 512 * 512;
    bytes[frame..frame + 512].fill(0);
    let copy = copy_of(&backup, &name, bytes);
    assert!(matches!(backup.check_or_carry(&name, &copy), Err(Error::Damaged { .. })));
}

#[test]
fn a_state_header_torn_during_recovery_is_not_corruption_in_a_backup() {
    for at in IN_A_CHECKPOINT {
        let crashed = MemVfs::from_image(with_a_large_state().0.image());
        crashed.fail(EIO, |call| call.kind == CallKind::SyncData && call.path.ends_with(".seg"));
        assert!(Engine::open_in(crashed.clone(), without_threads()).is_err());
        let mut image = crashed.image();
        let name = newest_segment(&image);
        edit(&mut image, &name, |bytes| bytes[at] ^= 1);
        let restored = written_from(&image, Purpose::Original);
        let (engine, report) = Engine::open_in(restored.clone(), without_threads()).unwrap();
        assert!(!report.is_alarm() && engine.group(G).unwrap().last == LOG.entry(1).id, "{report}");
        assert_eq!(Store::open_read_only_in(restored).unwrap().0.verify().unwrap().damage, [], "byte {at}");
    }
}
