//! How much a push sends and a restore fetches, and how both handle conflicts and corruption.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use seawall::backup::{Backup, Purpose};
use seawall::vfs::mem::MemVfs;
use seawall::{CreateOptions, Engine, Feature, GroupId, Index, LogId, Lost, Store, WriteBatch};
use seawall_archive::object_store::ObjectStore;
use seawall_archive::object_store::memory::InMemory;
use seawall_archive::{Archive, Error};
use seawall_testkit::faults::Inject;
use seawall_testkit::fixtures::{Log, aligned_segments_of, durably, new_store, noise, staged, written};

use crate::storage::Fate;
use crate::{empty, fated, node, open, push_at, restore};

/// The names and lengths of the objects below a prefix.
pub(crate) fn objects_in(objects: &InMemory, prefix: &str) -> Vec<(String, u64)> {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let listed = runtime.block_on(objects.list_with_delimiter(Some(&prefix.into()))).unwrap();
    listed.objects.into_iter().map(|object| (object.location.to_string(), object.size)).collect()
}

fn stored_bytes(objects: &InMemory) -> u64 {
    ["blocks", "points"].into_iter().flat_map(|prefix| objects_in(objects, prefix)).map(|(_, len)| len).sum()
}

/// A store with segments of 8 MiB and these groups.
pub(crate) fn large_node(groups: u64) -> (Engine<MemVfs>, MemVfs) {
    let vfs = new_store(&CreateOptions { first_segment_bytes: 8 << 20, ..aligned_segments_of(8 << 20) });
    let engine = open(&vfs, 9);
    each(&engine, groups, |batch, group| _ = batch.create_group(group));
    (engine, vfs)
}

fn each(engine: &Engine<MemVfs>, groups: u64, add: impl Fn(&mut WriteBatch, GroupId)) {
    let mut batch = WriteBatch::new();
    (1..=groups).for_each(|group| add(&mut batch, GroupId(group)));
    durably(engine, &batch);
}

#[test]
fn a_push_succeeds_only_if_every_object_was_stored() {
    for (before, repeats) in [(&[][..], 1), (&[3], 1), (&[], u64::MAX), (&[3], u64::MAX)] {
        for nth in 0.. {
            let ((engine, _), (archive, objects)) = (node(1, 99), empty());
            push_at(&archive, &engine, before);
            crate::HISTORY.run_to(&engine, 25).unwrap();
            let (puts, victim) = (Arc::new(AtomicU64::new(0)), std::sync::OnceLock::new());
            let (counted, conflicts) = (puts.clone(), AtomicU64::new(0));
            let conflicting = fated(&objects, move |call| {
                if call.starts_with("put") && counted.fetch_add(1, Relaxed) == nth {
                    victim.set(call.to_owned()).unwrap();
                }
                let is_hit = victim.get().is_some_and(|victim| victim == call);
                if is_hit && conflicts.fetch_add(1, Relaxed) < repeats { Fate::Conflict } else { Fate::Done }
            });
            match conflicting.push(&engine) {
                Err(Error::Storage(_)) if repeats > 1 => drop(archive.push(&engine).unwrap()),
                pushed => assert!(pushed.is_ok(), "put {nth}: {pushed:?}"),
            }
            assert_eq!(restore(&archive, None).unwrap(), 25, "put {nth}");
            assert_eq!(archive.verify().unwrap().damage, [].into(), "put {nth}");
            assert_eq!(objects_in(&objects, "").len(), 2, "put {nth}: OWNER and LATEST");
            if puts.load(Relaxed) <= nth {
                break;
            }
        }
    }
}

#[test]
fn a_push_uploads_little_more_than_the_new_data() {
    // The second store has a long list of files, and its log crosses the end of a block.
    for (snapshots, filler) in [(0, 1 << 20), (1_000, 0)] {
        let ((engine, _), (archive, objects)) = (large_node(snapshots + 1), empty());
        for group in 2..=snapshots + 1 {
            staged(&engine, GroupId(group), LogId::new(1, 1), b"", &noise(group, 20)).install().unwrap();
        }
        let sizes: Vec<_> = [filler, filler * 9 / 10].into_iter().chain([100; 40]).collect();
        let (mut before, mut positions) = (0, Vec::new());
        for (index, len) in (1..).zip(&sizes) {
            engine.append(GroupId(1), &[Log::random(*len).entry(index)]).unwrap();
            positions.push(archive.push(&engine).unwrap().point.position);
            before = if index == 2 { stored_bytes(&objects) } else { before };
        }
        let each = (stored_bytes(&objects) - before) / 40;
        println!("{snapshots} snapshots: {each} bytes for each frame of 4096");
        assert!(each < if snapshots == 0 { 24 << 10 } else { 96 << 10 }, "{each} bytes for each push");
        for last in [3, 17, 30, 42] {
            let to = MemVfs::new();
            archive.restore_in(Some(positions[last - 1]), &to, Purpose::Original).unwrap();
            let (store, report) = Store::open_read_only_in(to).unwrap();
            let end = store.group(GroupId(1)).unwrap().last.index.next();
            let entries = store.read(GroupId(1), Index(1)..end, u64::MAX).unwrap();
            assert!(!report.is_alarm(), "{report}");
            assert!(
                entries
                    .into_iter()
                    .eq((1..).zip(&sizes[..last]).map(|(index, len)| Log::random(*len).entry(index)))
            );
        }
    }
}

#[test]
fn each_byte_is_read_and_fetched_about_once() {
    let ((engine, vfs), (archive, objects), groups) = (large_node(100), empty(), 100);
    for index in 1..=20 {
        each(&engine, groups, |batch, group| {
            batch.append(group, Log::random(10_000).of(group).entry(index)).commit(group, Index(index));
        });
    }
    engine.seal_now().unwrap();
    let read = vfs.count_reads();
    let size = archive.push(&engine).unwrap().point.bytes;
    let check = |what: &str, most: f64| {
        let times = read.swap(0, Relaxed) as f64 / size as f64;
        println!("{what}: {times:.2} times {size} bytes");
        assert!(times < most, "{what} reads each byte {times:.1} times");
    };
    check("a push", 1.3);
    let (lengths, counted) = (objects_in(&objects, "blocks"), read.clone());
    let counting = fated(&objects, move |call| {
        let block = lengths.iter().find(|(name, _)| call.strip_prefix("get ") == Some(name));
        counted.fetch_add(block.map_or(0, |(_, len)| *len), Relaxed);
        Fate::Done
    });
    for purpose in [Purpose::Original, Purpose::Replacement] {
        counting.restore_in(None, &MemVfs::new(), purpose).unwrap();
        // The first and the last block of each segment are fetched twice, and these segments have four.
        check(&format!("a restore as {purpose:?}"), 1.7);
    }
    counting.verify().unwrap();
    check("verify", 1.1);
}

#[test]
fn a_corrupt_entry_or_chunk_in_an_archive_blocks_its_group_alone() {
    let ((engine, _), home) = (large_node(2), tempfile::tempdir().unwrap());
    let (archive, state) = (Archive::create(home.path().join("archive")).unwrap(), noise(9, 500));
    for index in 1..=3 {
        each(&engine, 2, |batch, group| {
            _ = batch.append(group, Log::random(99).of(group).entry(index)).commit(group, Index(index))
        });
        archive.push(&engine).unwrap();
        engine.seal_now().unwrap();
    }
    staged(&engine, GroupId(2), LogId::new(1, 1), b"", &state).publish().unwrap();
    archive.push(&engine).unwrap();
    for needle in [Log::random(99).of(GroupId(2)).entry(2).data.to_vec(), state.clone()] {
        let blocks =
            fs::read_dir(home.path().join("archive/blocks")).unwrap().map(|found| found.unwrap().path());
        let flip = |path: &std::path::PathBuf| {
            let mut bytes = fs::read(path).unwrap();
            let at = bytes.windows(32).position(|part| *part == needle[..32])?;
            bytes[at + 40] ^= 1;
            fs::write(path, bytes).ok()
        };
        let corrupt: Vec<_> = blocks.filter(|path| flip(path).is_some()).collect();
        assert!(!archive.verify().unwrap().damage.is_empty());
        for purpose in [Purpose::Checkpoint, Purpose::Original, Purpose::Replacement] {
            let mut to = MemVfs::new();
            archive.restore_in(None, &to, purpose).unwrap();
            if purpose == Purpose::Checkpoint {
                to = written(&Backup::of_vfs(to).unwrap(), Purpose::Original);
            }
            let restored = open(&to, 0);
            match restored.lost()[..] {
                [Lost::Entries { group: GroupId(2), from: Index(2), to: Index(2), .. }]
                    if needle != state =>
                {
                    assert!(restored.repair(GroupId(2), &Log::random(99).of(GroupId(2)).entry(2)).unwrap());
                }
                [Lost::SnapshotPointer { group: GroupId(2), .. }] if needle == state => {
                    assert!(restored.repair_chunk(GroupId(2), &state).unwrap());
                }
                ref other => panic!("{purpose:?}: {other:?}"),
            }
            assert_eq!(restored.lost(), []);
            for group in 1..=2 {
                let entries = restored.read(GroupId(group), Index(2)..Index(4), u64::MAX).unwrap();
                assert_eq!(entries, [2, 3].map(|index| Log::random(99).of(GroupId(group)).entry(index)));
            }
        }
        corrupt.iter().for_each(|path| flip(path).unwrap());
    }
}

#[test]
fn no_archive_is_made_inside_a_store_and_no_store_inside_an_archive() {
    let home = tempfile::tempdir().unwrap();
    let [dir, place] = ["store", "archive"].map(|name| home.path().join(name));
    Engine::create(&dir, &crate::HISTORY.create_options(1)).unwrap();
    let (backup, archive) = (Backup::of(&dir).unwrap(), Archive::create(&place).unwrap());
    archive.push_backup(&backup).unwrap();
    let names = || [&dir, &dir.join("snapshots"), &place].map(|dir| fs::read_dir(dir).unwrap().count());
    let before = names();
    let refusals = [
        Archive::create(dir.join("archive")).map(drop),
        Archive::create(place.join("../store")).map(drop),
        Archive::open(dir.join("snapshots")).unwrap().push_backup(&backup).map(drop),
        archive.restore(None, dir.join("node"), Purpose::Replacement).map(drop),
        archive.restore(None, dir.join("../archive/node"), Purpose::Original).map(drop),
    ];
    for refused in refusals {
        assert!(refused.as_ref().is_err_and(|e| e.to_string().contains("inside")), "{refused:?}");
    }
    assert_eq!(names(), before);
}

#[test]
fn checkpoints_pushes_and_restores_preserve_format_features() {
    let ((engine, _), (archive, _)) = (node(1, 99), empty());
    push_at(&archive, &engine, &[25]);
    engine.enable_feature(Feature::ExactPayloads).unwrap();
    assert_eq!(archive.push(&engine).unwrap().point.number, 2, "the feature alone is new");
    let checkpoint = written(&engine.backup().unwrap(), Purpose::Checkpoint);
    for purpose in [Purpose::Original, Purpose::Replacement] {
        let from_archive = MemVfs::new();
        archive.restore_in(None, &from_archive, purpose).unwrap();
        let from_checkpoint = written(&Backup::of_vfs(checkpoint.clone()).unwrap(), purpose);
        for restored in [from_archive, from_checkpoint] {
            assert_eq!(open(&restored, 0).features(), [Feature::ExactPayloads], "{purpose:?}");
        }
    }
}
