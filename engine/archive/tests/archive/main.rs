//! Tests archives with an uploader that dies at each call, corruption of each object, and concurrent writers (P42).

mod corrupt_store;
#[path = "../../examples/round_trip/history.rs"]
mod history;
mod other_points;
mod prune;
mod storage;
mod transfer;

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, LazyLock, Mutex};

use history::{History, digest};
use seawall::backup::{Backup, Purpose};
use seawall::vfs::mem::MemVfs;
use seawall::{Digest, Engine, GroupId, Index, Options, Position, Store, Vote};
use seawall_archive::object_store::memory::InMemory;
use seawall_archive::{Archive, Error, Format, Result};
use seawall_testkit::faults::Inject;
use seawall_testkit::fixtures::{locate, new_store, without_threads};
use storage::{Fate, Storage};

const HISTORY: History = History { round: 20, segment_bytes: 32 << 10 };
static DIGESTS: LazyLock<Vec<Digest>> = LazyLock::new(|| HISTORY.digests(1..=70).unwrap());

fn open(vfs: &MemVfs, unarchived_segments: u32) -> Engine<MemVfs> {
    Engine::open_in(vfs.clone(), Options { unarchived_segments, ..without_threads() }).unwrap().0
}

fn node(number: u64, pins: u32) -> (Engine<MemVfs>, MemVfs) {
    let vfs = new_store(&HISTORY.create_options(number));
    (open(&vfs, pins), vfs)
}

fn empty() -> (Archive, Arc<InMemory>) {
    let objects = Arc::new(InMemory::new());
    (Archive::new(objects.clone()).unwrap(), objects)
}

fn fated(objects: &Arc<InMemory>, fate: impl Fn(&str) -> Fate + Send + Sync + 'static) -> Archive {
    Archive::new(Arc::new(Storage(objects.clone(), Arc::new(fate)))).unwrap()
}

/// An archive whose storage fails from the call with this number on.
fn failing_from(objects: &Arc<InMemory>, first: usize) -> Archive {
    let calls = AtomicUsize::new(0);
    fated(objects, move |_| if calls.fetch_add(1, Relaxed) < first { Fate::Done } else { Fate::Fails })
}

fn push_at(archive: &Archive, engine: &Engine<MemVfs>, positions: &[u64]) {
    for position in positions {
        HISTORY.run_to(engine, *position).unwrap();
        assert_eq!(archive.push(engine).unwrap().point.position.0, *position);
    }
}

/// A node that has pushed at these positions to an archive in a directory.
fn pushed_to_dir(positions: &[u64]) -> (Engine<MemVfs>, Archive, tempfile::TempDir) {
    let ((engine, _), home) = (node(1, 99), tempfile::tempdir().unwrap());
    let archive = Archive::create(&home).unwrap();
    push_at(&archive, &engine, positions);
    (engine, archive, home)
}

/// Restores, and checks that the result matches the original, or that a failure leaves only `IDENTITY.new`.
fn restore(archive: &Archive, position: Option<u64>) -> Result<u64> {
    let vfs = MemVfs::new();
    let reached = archive.restore_in(position.map(Position), &vfs, Purpose::Original);
    let Position(reached) =
        reached.inspect_err(|_| assert!(vfs.image().files.keys().all(|name| name == "IDENTITY.new")))?;
    assert_eq!(digest(vfs).unwrap(), DIGESTS[position.unwrap_or(reached) as usize - 1], "at {position:?}");
    Ok(reached)
}

#[test]
fn every_position_is_restored_and_archived_segments_are_released() {
    let ((engine, _), (archive, _)) = (node(1, 99), empty());
    assert!(matches!(restore(&archive, None), Err(Error::Empty)));
    push_at(&archive, &engine, &[3, 25, 26, 45]);
    let pinned = engine.status().segments;
    engine.maintain().unwrap();
    assert!(engine.status().segments < pinned);
    (3..=45).for_each(|position| assert_eq!(restore(&archive, Some(position)).unwrap(), position));
    assert!(matches!(restore(&archive, Some(2)), Err(Error::NotArchived { nearest: Position(3), .. })));
    assert!(matches!(restore(&archive, Some(46)), Err(Error::NotArchived { nearest: Position(45), .. })));
    let idle = archive.push(&engine).unwrap();
    assert_eq!((idle.point.number, idle.sent), (4, 0));
}

#[test]
fn a_file_of_several_blocks_is_sent_once() {
    let long = History { round: 9_999, segment_bytes: 16 << 20 };
    let (vfs, (archive, _)) = (new_store(&long.create_options(1)), empty());
    let engine = open(&vfs, 9);
    let [_, second] = [1_400, 1_410].map(|end| {
        long.run_to(&engine, end).unwrap();
        archive.push(&engine).unwrap()
    });
    assert!(engine.backup().unwrap().files().values().any(|file| file.bytes() > 2 << 20));
    assert!(second.sent < 2 << 20, "{second:?}");
    let to = MemVfs::new();
    archive.restore_in(None, &to, Purpose::Original).unwrap();
    assert_eq!(digest(to).unwrap(), digest(vfs).unwrap());
}

#[test]
fn records_removed_before_a_push_are_reported_as_a_gap() {
    for pins in [1, 99] {
        let ((engine, _), (archive, _)) = (node(1, pins), empty());
        push_at(&archive, &engine, &[3, 65]);
        assert_eq!(archive.list().unwrap()[1].as_ref().unwrap().unbroken, pins == 99);
        match (pins, restore(&archive, Some(30))) {
            (1, Err(Error::NotArchived { .. }))
            | (99, Err(Error::Store(seawall::Error::NotInBackup { .. }))) => {}
            other => panic!("{other:?}"),
        }
        assert_eq!(restore(&archive, None).unwrap(), 65);
    }
}

#[test]
fn a_push_interrupted_at_any_call_is_resumed() {
    use Fate::{AnswerLost, Done, Doubled, Fails};
    for (before, then, later) in
        [(&[][..], AnswerLost, Fails), (&[3], Fails, Fails), (&[3], Fails, Done), (&[3], Doubled, Done)]
    {
        for last in 0.. {
            let ((engine, vfs), (archive, objects)) = (node(1, 99), empty());
            push_at(&archive, &engine, before);
            HISTORY.run_to(&engine, 25).unwrap();
            let (calls, blocks) = (Arc::new(AtomicUsize::new(0)), Arc::new(Mutex::new(Vec::new())));
            let (counted, arrived) = (calls.clone(), blocks.clone());
            let dying = fated(&objects, move |call| {
                let fate = [Done, then, later][(counted.fetch_add(1, Relaxed).cmp(&last) as i8 + 1) as usize];
                arrived
                    .lock()
                    .unwrap()
                    .extend((fate != Fails && call.starts_with("put blocks")).then(|| call.to_owned()));
                fate
            });
            let pushed = dying.push(&engine);
            assert!(
                pushed.is_ok() || (then != Doubled && matches!(pushed, Err(Error::Storage(_)))),
                "{pushed:?}"
            );
            match restore(&archive, None) {
                Ok(25) => {}
                Err(Error::Empty) => assert!(pushed.is_err() && before.is_empty()),
                other => assert!(pushed.is_err() && before == [other.unwrap()]),
            }
            engine.maintain().unwrap();
            drop(engine);
            let resumed = fated(&objects, move |call| {
                if blocks.lock().unwrap().iter().any(|sent| sent == call) { Fails } else { Done }
            });
            resumed.push(&open(&vfs, 99)).expect("no block is sent twice");
            assert!(archive.verify().unwrap().damage.is_empty());
            restore(&archive, Some(if before.is_empty() { 25 } else { 10 })).unwrap();
            if calls.load(Relaxed) <= last {
                break;
            }
        }
    }
}

#[test]
fn a_restore_fails_cleanly_when_its_storage_vanishes() {
    let ((engine, _), (archive, objects)) = (node(1, 99), empty());
    push_at(&archive, &engine, &[12, 25]);
    let fails = |last| {
        let vanishing = failing_from(&objects, last);
        restore(&vanishing, Some(20)).inspect_err(|e| assert!(matches!(e, Error::Storage(_)), "{e}")).is_err()
    };
    assert!((0..).take_while(|last| fails(*last)).count() > 10);
}

#[test]
fn an_external_push_succeeds_during_concurrent_writes() {
    for instant in (0..).step_by(5) {
        let ((engine, vfs), (archive, _)) = (node(1, 0), empty());
        push_at(&archive, &engine, &[22]);
        HISTORY.run_to(&engine, 35).unwrap();
        let (backup, engine) = (Backup::of_vfs(vfs.clone()).unwrap(), Arc::new(engine));
        let writer = engine.clone();
        vfs.watch(move |call| _ = (call.number == instant).then(|| HISTORY.run_to(&writer, 55).unwrap()));
        let pushed = archive.push_backup(&backup).unwrap();
        vfs.set_faults(None);
        assert_eq!(restore(&archive, None).unwrap(), pushed.point.position.0);
        if engine.status().durable.0 == 35 {
            break;
        }
    }
}

#[test]
fn corruption_in_the_store_is_archived_and_reported_until_it_is_repaired() {
    let ((engine, vfs), (archive, _)) = (node(1, 99), empty());
    push_at(&archive, &engine, &[2]);
    HISTORY.run_to(&engine, 19).unwrap();
    let entry = engine.read(GroupId(1), Index(1)..Index(2), 0).unwrap().remove(0);
    let (path, at) = locate(&vfs.image(), &entry.data[..32]);
    vfs.open(&path).unwrap().write_at(b"bad", at as u64).unwrap();
    let restored_loss = || {
        let restored = MemVfs::new();
        archive.restore_in(None, &restored, Purpose::Original).unwrap();
        Store::open_read_only_in(restored).unwrap().1.lost
    };
    for _ in 0..2 {
        let backup = engine.backup().unwrap();
        archive.push_backup(&backup).unwrap();
        assert!(
            engine.lost().len() == 1 && backup.lost() == engine.lost() && restored_loss() == engine.lost()
        );
    }
    let (verified, newest) = (archive.verify().unwrap(), seawall_archive::Retention::keep_last(1));
    assert_eq!((verified.whole, verified.corrupt), (vec![1], vec![2, 3]));
    assert_eq!(archive.prune(&newest).unwrap().kept, 3);
    assert!(engine.repair(GroupId(1), &entry).unwrap());
    archive.push(&engine).unwrap();
    assert_eq!(restored_loss(), []);
    assert_eq!(archive.prune(&newest).unwrap().removed, [1, 2, 3]);
}

#[test]
fn a_push_never_overwrites_another_push() {
    for (raced, number) in [("put OWNER", 2), ("put points/0000000001", 1)] {
        let ((winner, _), (loser, _), (archive, objects)) = (node(1, 9), node(number, 9), empty());
        let slow = fated(&objects, move |call| {
            std::thread::scope(|scope| {
                drop((call == raced).then(|| scope.spawn(|| push_at(&archive, &winner, &[5]))))
            });
            Fate::Done
        });
        let lost = slow.push(&loser);
        assert!(
            matches!((number, &lost), (2, Err(Error::Foreign { .. })) | (1, Err(Error::Raced { point: 1 }))),
            "{lost:?}"
        );
        assert_eq!(restore(&slow, None).unwrap(), 5);
    }
    let careless = fated(&empty().1, |_| Fate::ConditionIgnored);
    assert!(matches!(careless.push(&node(1, 9).0), Err(Error::Unconditional)));
}

#[test]
fn a_rolled_back_store_is_refused_even_after_it_catches_up() {
    let ((engine, _), (archive, _), vfs) = (node(1, 99), empty(), MemVfs::new());
    push_at(&archive, &engine, &[3, 12]);
    archive.restore_in(Some(Position(10)), &vfs, Purpose::Original).unwrap();
    let restored = open(&vfs, 99);
    for term in 5..20 {
        assert!(matches!(archive.push(&restored), Err(Error::Diverged { archived: Position(12) })), "{term}");
        restored.save_vote(GroupId(1), Vote::new(term, 0, [])).unwrap();
    }
}

#[test]
fn each_corrupt_object_is_reported_and_never_restored_silently() {
    let (engine, archive, home) = pushed_to_dir(&[3, 12, 25]);
    let objects = ["blocks", "points"].iter().flat_map(|dir| fs::read_dir(home.path().join(dir)).unwrap());
    let objects: Vec<_> = objects.map(|entry| entry.unwrap().path()).collect();
    for (n, path) in objects.iter().enumerate() {
        let (sound, other) = (fs::read(path).unwrap(), fs::read(&objects[(n + 1) % objects.len()]).unwrap());
        let mut flipped = sound.clone();
        flipped[sound.len() / 2] ^= 1;
        for bytes in [
            Some(flipped),
            Some(sound[..sound.len() - 1].to_vec()),
            Some(other),
            Some(vec![0; 3 << 20]),
            None,
        ] {
            bytes.map_or_else(|| fs::remove_file(path), |bytes| fs::write(path, bytes)).unwrap();
            let found = archive.verify().unwrap();
            assert!(
                found.damage.len() == 1 && found.damage.keys().all(|name| path.ends_with(name)),
                "{found:?}"
            );
            for (number, position) in [(1, Some(3)), (3, None)] {
                let vfs = MemVfs::new();
                let is_reported = archive.restore_in(position.map(Position), &vfs, Purpose::Original).is_ok()
                    && Store::open_read_only_in(vfs).unwrap().1.is_alarm();
                match (!is_reported).then(|| restore(&archive, position)) {
                    None | Some(Err(Error::Damaged { .. })) => assert!(!found.whole.contains(&number)),
                    Some(other) => assert_eq!(other.unwrap(), position.unwrap_or(25)),
                }
            }
        }
        fs::write(path, sound).unwrap();
    }
    objects.iter().for_each(|path| fs::write(path, b"bad").unwrap());
    assert!(matches!(archive.push(&engine), Err(Error::Damaged { .. })));
    archive.repair(&engine.backup().unwrap()).unwrap();
    assert_eq!(restore(&archive, None).unwrap(), 25);
}

#[test]
fn an_inconsistent_point_with_a_valid_hash_is_refused() {
    let ((engine, _), home) = (node(1, 9), tempfile::tempdir().unwrap());
    let (archive, path) = (Archive::create(&home).unwrap(), home.path().join("points/0000000001"));
    push_at(&archive, &engine, &[3]);
    let sound = fs::read_to_string(&path).unwrap();
    for (truth, lie) in [
        ("1\n", "2\n"),
        ("{\"bytes\":", "{\"bytes\":9"),
        ("{\"bytes\":", "{\"bytes\":99999999999"),
        ("[\"", "[\"../"),
        ("node 1", "node 2"),
    ] {
        let rest = sound.split_once('\n').unwrap().1.replacen(truth, lie, 1);
        fs::write(&path, format!("{}\n{rest}", Digest::of(rest.as_bytes()))).unwrap();
        match restore(&archive, None) {
            Err(Error::Unsupported { .. }) if lie == "2\n" => {}
            other => assert!(matches!(other, Err(Error::Damaged { .. })) && lie != "2\n", "{lie}: {other:?}"),
        }
    }
}

#[test]
fn a_push_repairs_missing_truncated_and_replaced_objects() {
    let (engine, archive, home) = pushed_to_dir(&[25]);
    let blocks = fs::read_dir(home.path().join("blocks")).unwrap().map(|entry| entry.unwrap().path());
    let block = blocks.max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    for path in [home.path().join("OWNER"), home.path().join("LATEST"), block.clone()] {
        for harm in ["truncate -s 10 $0", "printf 6 > $0", "rm $0; mkfifo $0", "ln -sf /dev/zero $0", "rm $0"]
        {
            assert!(Command::new("sh").args(["-c", harm]).arg(&path).status().unwrap().success());
            let is_named = archive.verify().unwrap().damage.keys().any(|name| path.ends_with(name));
            assert!(is_named || (harm == "rm $0" && path.ends_with("LATEST")), "{harm} {path:?}");
            assert!(path == block || restore(&archive, None).unwrap() == 25);
            assert!(matches!(archive.push(&node(2, 9).0), Err(Error::Foreign { .. })));
            archive.push(&engine).unwrap();
            assert!(archive.verify().unwrap().damage.is_empty(), "{harm} {path:?}");
        }
    }
    fs::write(home.path().join(format!("points/{}", u32::MAX)), b"").unwrap();
    assert!(matches!(archive.repair(&engine.backup().unwrap()), Err(Error::Place { .. })));
}

#[test]
fn the_blocks_directory_is_private_and_must_not_be_a_symlink() {
    let home = tempfile::tempdir().unwrap();
    let blocks = home.path().join("blocks");
    Archive::create(&home).unwrap();
    assert_eq!(blocks.metadata().unwrap().mode() & 0o777, 0o700);
    fs::remove_dir(&blocks).unwrap();
    symlink("points", blocks).unwrap();
    assert!(matches!(Archive::create(&home), Err(Error::Place { .. })));
}

#[test]
fn a_restore_uses_no_space_on_another_file_system() {
    let ((engine, _), (archive, _), home) = (node(1, 99), empty(), tempfile::tempdir().unwrap());
    push_at(&archive, &engine, &[25]);
    let (elsewhere, dir) = (tempfile::tempdir_in("/dev/shm").unwrap(), home.path().join("mounted"));
    symlink(&elsewhere, &dir).unwrap();
    let archive = archive.with_progress(move |_, _| assert_eq!(fs::read_dir(&home).unwrap().count(), 1));
    assert_eq!(archive.restore(None, dir, Purpose::Replacement).unwrap(), Position(25));
}

#[test]
fn a_repair_fixes_each_block_that_the_store_still_has_and_reports_the_others() {
    for format in [Format::Compatible, Format::Incremental] {
        let ((engine, _), home) = (node(1, 99), tempfile::tempdir().unwrap());
        let archive = Archive::create(&home).unwrap().with_format(format);
        push_at(&archive, &engine, &[3, 5, 12]);
        let backup = engine.backup().unwrap();
        let read = |file: &seawall::backup::BackupFile| {
            let mut bytes = vec![0; file.bytes() as usize];
            seawall::vfs::read_exact_at(file, &mut bytes, 0).unwrap();
            bytes
        };
        let (files, mut reported): (Vec<_>, _) = (backup.files().values().map(read).collect(), 0);
        let blocks = fs::read_dir(home.path().join("blocks")).unwrap().map(|entry| entry.unwrap().path());
        for path in blocks.collect::<Vec<_>>() {
            let intact = fs::read(&path).unwrap();
            fs::write(&path, vec![1; intact.len()]).unwrap();
            let unrepaired = archive.repair(&backup).unwrap().unrepaired;
            assert_eq!(unrepaired, archive.verify().unwrap().damage.len() as u64);
            let is_in_store = files.iter().any(|file| file.windows(intact.len()).any(|part| part == intact));
            assert!(unrepaired == 0 || !is_in_store, "{format:?} {path:?}");
            reported += unrepaired;
            fs::write(&path, intact).unwrap();
        }
        assert!(reported > 0, "the store does not have the file lists of older points");
    }
}

#[test]
fn what_root_adds_belongs_to_the_owner_of_the_archive() {
    let home = tempfile::tempdir().unwrap();
    if std::os::unix::fs::chown(&home, Some(4711), Some(4712)).is_err() {
        return println!("SKIPPED 1 test: giving files away needs root");
    }
    let archive = Archive::create(&home).unwrap();
    push_at(&archive, &node(1, 99).0, &[3, 25]);
    archive.prune(&seawall_archive::Retention::keep_last(1)).unwrap();
    for entry in ["", "blocks", "points"].iter().flat_map(|dir| fs::read_dir(home.path().join(dir)).unwrap())
    {
        let entry = entry.unwrap();
        assert_eq!(entry.metadata().unwrap().uid(), 4711, "{entry:?}");
    }
}
