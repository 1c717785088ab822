//! Pruning: what it keeps, and that no interruption or concurrent push breaks a kept point. Also the two formats.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use seawall::backup::{Backup, Purpose};
use seawall::vfs::mem::MemVfs;
use seawall::{Digest, Engine, GroupId, Position, Store};
use seawall_archive::object_store::memory::InMemory;
use seawall_archive::{Archive, Error, Format, Retention};
use seawall_testkit::fixtures::{Log, corrupt, locate, segments_of, with_group, without_threads};

use crate::storage::Fate;
use crate::transfer::{large_node, objects_in};
use crate::{HISTORY, empty, failing_from, fated, node, push_at, pushed_to_dir, restore};

const PUSHED: [u64; 4] = [3, 25, 41, 45];

fn pushed() -> (Arc<Engine<MemVfs>>, Archive, Arc<InMemory>) {
    let ((engine, _), (archive, objects)) = (node(1, 99), empty());
    push_at(&archive, &engine, &PUSHED);
    (Arc::new(engine), archive, objects)
}

/// Checks that every listed restore point is intact and restores exactly, and returns their positions.
fn whole(archive: &Archive) -> Vec<u64> {
    assert_eq!(archive.verify().unwrap().damage, [].into());
    let points = archive.list().unwrap().into_iter().map(|point| point.unwrap().position.0);
    points.map(|position| restore(archive, Some(position)).unwrap()).collect()
}

fn block_bytes(objects: &InMemory) -> u64 {
    objects_in(objects, "blocks").iter().map(|(_, len)| len).sum()
}

/// Calls `interrupt` on another thread before the storage's call with this number. Also returns the count of calls.
fn interrupted(
    objects: &Arc<InMemory>,
    instant: usize,
    interrupt: impl Fn() + Send + Sync + 'static,
) -> (Archive, Arc<AtomicUsize>) {
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = calls.clone();
    let archive = fated(objects, move |_| {
        if counted.fetch_add(1, Relaxed) == instant {
            std::thread::scope(|scope| drop(scope.spawn(&interrupt)));
        }
        Fate::Done
    });
    (archive, calls)
}

#[test]
fn a_prune_keeps_the_newest_points_and_the_positions_between_them() {
    for (last, removed) in [(0, &[1, 2, 3][..]), (1, &[1, 2, 3]), (2, &[1, 2]), (4, &[]), (9, &[])] {
        let ((engine, archive, objects), rule) = (pushed(), Retention::keep_last(last));
        let before = block_bytes(&objects);
        let planned = fated(&objects, |call| {
            assert!(call.starts_with("get") || call.starts_with("list"), "a dry run does {call}");
            Fate::Done
        });
        let (planned, pruned) = (planned.prune_dry_run(&rule).unwrap(), archive.prune(&rule).unwrap());
        assert_eq!((&pruned, &pruned.removed[..]), (&planned, removed));
        assert_eq!((before - block_bytes(&objects), pruned.bytes > 0), (pruned.bytes, !removed.is_empty()));
        let kept = &PUSHED[removed.len()..];
        assert_eq!((whole(&archive), pruned.kept), (kept.to_vec(), kept.len() as u64));
        (kept[0]..=45).for_each(|position| assert_eq!(restore(&archive, Some(position)).unwrap(), position));
        let gone = restore(&archive, Some(kept[0] - 1));
        assert!(matches!(gone, Err(Error::NotArchived { nearest, .. }) if nearest == Position(kept[0])));
        assert_eq!(archive.prune(&rule).unwrap().blocks, 0);
        assert_eq!(archive.push(&engine).unwrap().point.number, 4, "nothing is new");
        push_at(&archive, &engine, &[50]);
        assert_eq!(restore(&archive, Some(47)).unwrap(), 47);
        archive.prune(&Retention::keep_last(1)).unwrap();
        assert_eq!(whole(&archive), [50]);
        assert_eq!(objects_in(&objects, "points").len(), 3, "the point, the fence and the tombstone");
    }
}

#[test]
fn a_prune_keeps_recent_points() {
    let (_engine, archive, home) = pushed_to_dir(&PUSHED);
    let hours = |n: u64| Duration::from_secs(n * 3600);
    for (number, age) in [(1, 40), (2, 30), (3, 20), (4, 10)] {
        let point = fs::File::open(home.path().join(format!("points/{number:010}"))).unwrap();
        point.set_modified(point.metadata().unwrap().modified().unwrap() - hours(age)).unwrap();
    }
    let within = |n| Retention::keep_within(hours(n));
    for (rule, removed) in [
        (within(50), &[][..]),
        (within(35).or(Retention::keep_last(2)), &[1]),
        (within(15).or(Retention::keep_last(2)), &[2]),
        (within(1), &[3]),
    ] {
        assert_eq!(archive.prune(&rule).unwrap().removed, removed);
    }
    assert_eq!(whole(&archive), [45]);
}

#[test]
fn a_prune_interrupted_at_any_call_is_safe_and_is_resumed() {
    let (rule, (_, archive, objects)) = (Retention::keep_last(2), pushed());
    archive.prune(&rule).unwrap();
    let left = [objects_in(&objects, "blocks").len(), objects_in(&objects, "points").len()];
    for last in 0.. {
        let (engine, archive, objects) = pushed();
        let pruned = failing_from(&objects, last).prune(&rule);
        assert!([&PUSHED[..], &PUSHED[2..]].contains(&&whole(&archive)[..]), "call {last}");
        archive.prune(&rule).unwrap();
        assert_eq!(
            ["blocks", "points"].map(|prefix| objects_in(&objects, prefix).len()),
            left,
            "call {last}"
        );
        push_at(&archive, &engine, &[50]);
        assert_eq!(whole(&archive), [41, 45, 50]);
        if pruned.is_ok() {
            break;
        }
    }
}

#[test]
fn a_push_survives_a_prune_at_any_call() {
    for instant in 0.. {
        let (engine, archive, objects) = pushed();
        HISTORY.run_to(&engine, 61).unwrap();
        let pruner = Archive::new(objects.clone()).unwrap();
        let (slow, calls) =
            interrupted(&objects, instant, move || drop(pruner.prune(&Retention::keep_last(1)).unwrap()));
        slow.push(&engine).unwrap();
        assert_eq!(whole(&archive).last(), Some(&61), "call {instant}");
        if calls.load(Relaxed) <= instant {
            break;
        }
    }
}

/// A failed push has left blocks that the prune takes for garbage, and the next push needs the same bytes.
#[test]
fn a_prune_keeps_the_blocks_of_a_concurrent_push() {
    for prunes_too in [false, true] {
        for instant in 0.. {
            let (engine, archive, objects) = pushed();
            HISTORY.run_to(&engine, 61).unwrap();
            let failing =
                fated(&objects, |call| if call.starts_with("put points") { Fate::Fails } else { Fate::Done });
            failing.push(&engine).unwrap_err();
            let other = Archive::new(objects.clone()).unwrap();
            let (slow, calls) = interrupted(&objects, instant, move || {
                push_at(&other, &engine, &[61, 63]);
                prunes_too.then(|| other.prune(&Retention::keep_last(1)).unwrap());
            });
            let pruned = slow.prune(&Retention::keep_last(1));
            assert!(pruned.is_ok(), "call {instant}: {pruned:?}");
            if calls.load(Relaxed) <= instant {
                break;
            }
            assert_eq!(whole(&archive).last(), Some(&63), "call {instant}");
        }
    }
}

#[test]
fn a_push_whose_number_was_taken_and_pruned_fails() {
    let (engine, archive, objects) = pushed();
    HISTORY.run_to(&engine, 47).unwrap();
    let (other, writer) = (Archive::new(objects.clone()).unwrap(), engine.clone());
    let slow = fated(&objects, move |call| {
        let overtake = || {
            push_at(&other, &writer, &[61, 63]);
            other.prune(&Retention::keep_last(1)).unwrap();
        };
        std::thread::scope(|scope| drop((call == "put points/0000000005").then(|| scope.spawn(overtake))));
        Fate::Done
    });
    assert!(matches!(slow.push(&engine), Err(Error::Raced { point: 5 })));
    assert_eq!(whole(&archive), [63]);
}

#[test]
fn nothing_is_pruned_while_a_kept_point_is_damaged() {
    let (engine, archive, home) = pushed_to_dir(&PUSHED);
    fs::write(home.path().join("points/0000000003"), b"cut").unwrap();
    assert!(matches!(archive.prune(&Retention::keep_last(2)), Err(Error::Damaged { .. })));
    let blocks = fs::read_dir(home.path().join("blocks")).unwrap().map(|found| found.unwrap().path());
    let identity = blocks.into_iter().find(|path| fs::read(path).unwrap().starts_with(b"SEAWALL")).unwrap();
    fs::remove_file(identity).unwrap();
    assert!(matches!(archive.prune(&Retention::keep_last(1)), Err(Error::Damaged { .. })));
    archive.push(&engine).unwrap();
    assert_eq!(archive.prune(&Retention::keep_last(1)).unwrap().removed, [1, 2, 3, 4]);
    assert_eq!(whole(&archive), [45]);
}

#[test]
fn an_archive_keeps_its_format_until_another_is_chosen() {
    let ((engine, _), home) = (large_node(1), tempfile::tempdir().unwrap());
    let open = |format: Option<Format>| {
        format.into_iter().fold(Archive::create(&home).unwrap(), Archive::with_format)
    };
    let (compatible, incremental) = (Some(Format::Compatible), Some(Format::Incremental));
    let pushes =
        [(compatible, "1"), (None, "1"), (incremental, "1.1"), (None, "1.1"), (compatible, "1"), (None, "1")];
    for (index, (format, version)) in (1..).zip(pushes) {
        engine.append(GroupId(1), &[Log::random(100_000).entry(index)]).unwrap();
        open(format).push(&engine).unwrap();
        let point = fs::read_to_string(home.path().join(format!("points/{index:010}"))).unwrap();
        assert_eq!(point.lines().nth(1), Some(version), "push {index}");
    }
    open(None).prune(&Retention::keep_last(5)).unwrap();
    assert!(matches!(open(compatible).push(&engine), Err(Error::Place { .. })));
    assert_eq!(open(None).verify().unwrap().whole, [2, 3, 4, 5, 6]);
}

#[test]
fn readers_report_no_damage_when_a_prune_runs_at_any_call() {
    fn restores(archive: &Archive, position: u64) -> bool {
        let result = restore(archive, Some(position));
        assert!(
            matches!(result, Ok(_) | Err(Error::Pruned { .. } | Error::NotArchived { .. })),
            "{result:?}"
        );
        matches!(result, Err(Error::Pruned { .. }))
    }
    // Each returns whether it noticed the prune.
    let readers: [fn(&Archive) -> bool; 6] = [
        |archive| {
            let found = archive.verify().unwrap();
            assert!(found.damage.is_empty() && found.whole.contains(&4), "{found:?}");
            found.pruned == [1, 2, 3]
        },
        |archive| archive.list().unwrap().into_iter().collect::<Result<Vec<_>, _>>().unwrap().len() == 1,
        |archive| archive.prune_dry_run(&Retention::keep_last(3)).unwrap().kept == 1,
        |archive| restores(archive, 3),
        |archive| restores(archive, 25),
        |archive| restores(archive, 30),
    ];
    let (_, _, original) = pushed();
    for (nth, read) in readers.into_iter().enumerate() {
        let mut has_noticed = false;
        for instant in 0.. {
            let objects = Arc::new(original.fork());
            let pruner = Archive::new(objects.clone()).unwrap();
            let (slow, calls) =
                interrupted(&objects, instant, move || drop(pruner.prune(&Retention::keep_last(1)).unwrap()));
            has_noticed |= read(&slow);
            if calls.load(Relaxed) <= instant {
                break;
            }
        }
        assert!(has_noticed, "reader {nth}");
    }
}

/// An archive in which a put needs the space of a deleted object, after `deficit` deletes that free none. Its storage fails
/// from the call with the number `last` on.
fn full(objects: &Arc<InMemory>, deficit: usize, last: usize) -> Archive {
    let (calls, freed) = (AtomicUsize::new(0), AtomicUsize::new(0));
    fated(objects, move |call| {
        match call.split(' ').next() {
            _ if calls.fetch_add(1, Relaxed) >= last => return Fate::Fails,
            Some("put") if freed.load(Relaxed) <= deficit => return Fate::Full,
            Some("put") => _ = freed.fetch_sub(1, Relaxed),
            Some("delete") => _ = freed.fetch_add(1, Relaxed),
            _ => {}
        }
        Fate::Done
    })
}

#[test]
fn a_prune_frees_a_full_disk_even_if_it_is_interrupted_at_any_call() {
    let (rule, (engine, archive, original)) = (Retention::keep_last(2), pushed());
    let left = block_bytes(&original) - archive.prune_dry_run(&rule).unwrap().bytes;
    for deficit in [0, 2] {
        for last in 0.. {
            let objects = Arc::new(original.fork());
            let (pruned, archive) =
                (full(&objects, deficit, last).prune(&rule), Archive::new(objects.clone()).unwrap());
            let found = archive.verify().unwrap();
            let is_removed =
                |name: &String| ["points/0000000001", "points/0000000002"].contains(&name.as_str());
            assert!(found.whole.ends_with(&[3, 4]) && found.damage.keys().all(is_removed), "{found:?}");
            if pruned.is_err() {
                // The third delete is that of `LATEST`, without which unlisted blocks are kept.
                if deficit == 2 {
                    archive.push(&engine).unwrap();
                }
                archive.prune(&rule).unwrap();
            }
            assert_eq!(
                (archive.verify().unwrap().damage, block_bytes(&objects)),
                ([].into(), left),
                "call {last}"
            );
            match pruned {
                Ok(_) => break,
                Err(e) => assert!(e.to_string().contains("as asked"), "{e}"),
            }
        }
    }
}

#[test]
fn the_blocks_of_failed_pushes_are_pruned_unless_a_push_is_running() {
    let (engine, archive, home) = pushed_to_dir(&[3]);
    let (path, rule) = (home.path().to_owned(), Retention::keep_last(9));
    fs::write(path.join(format!("blocks/{}", seawall::Digest::of(b"abandoned"))), b"abandoned").unwrap();
    let pruning = Archive::open(&path).unwrap().with_progress(move |_, _| {
        assert_eq!(Archive::open(&path).unwrap().prune(&rule).unwrap().blocks, 0);
    });
    push_at(&pruning, &engine, &[25]);
    assert_eq!(archive.prune(&rule).unwrap().blocks, 1);
    push_at(&archive, &engine, &[41]);
    assert_eq!(whole(&archive), [3, 25, 41]);
}

#[test]
fn corrupt_points_that_an_earlier_release_left_unmarked_do_not_displace_an_intact_one() {
    const LOG: Log = Log::text(100);
    for is_sealed in [false, true] {
        let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
        let home = tempfile::tempdir().unwrap();
        let archive = Archive::create(&home).unwrap();
        archive.push(&engine).unwrap();
        LOG.append(&engine, 1..=2);
        if is_sealed {
            engine.seal_now().unwrap();
        }
        corrupt(&vfs, &LOG.entry(1).data);
        archive.push(&engine).unwrap();
        for point in fs::read_dir(home.path().join("points")).unwrap().map(|entry| entry.unwrap().path()) {
            let stored = fs::read_to_string(&point).unwrap();
            let text = stored.split_once('\n').unwrap().1.replace("has_loss", "ignored");
            fs::write(point, format!("{}\n{text}", Digest::of(text.as_bytes()))).unwrap();
        }
        assert_eq!(archive.prune(&Retention::keep_last(1)).unwrap().kept, 2);
        let verified = archive.verify().unwrap();
        assert_eq!((verified.whole, verified.corrupt), (vec![1], vec![2]));
    }
}

#[test]
fn a_segment_that_is_missing_for_a_while_stays_restorable() {
    const LOG: Log = Log::text(100);
    let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
    LOG.append(&engine, 1..=2);
    engine.seal_now().and_then(|_| engine.close()).unwrap();
    let mut image = vfs.image();
    image.files.remove(&locate(&image, &LOG.entry(1).data).0);
    let partial = MemVfs::from_image(image);
    let (archive, _) = empty();
    let restores_all_after_push = |store: &MemVfs| {
        archive.push_backup(&Backup::of_vfs(store.clone()).unwrap()).unwrap();
        let restored = MemVfs::new();
        archive.restore_in(None, &restored, Purpose::Original).unwrap();
        Store::open_read_only_in(restored).unwrap().1.lost.is_empty()
    };
    assert!(!restores_all_after_push(&partial) && !restores_all_after_push(&partial));
    assert_eq!(archive.prune(&Retention::keep_last(1)).unwrap().kept, 2);
    assert!(restores_all_after_push(&vfs));
    drop(Engine::open_in(partial.clone(), without_threads()).unwrap());
    assert!(restores_all_after_push(&partial));
    assert_eq!(archive.verify().unwrap().corrupt, [1, 2, 4]);
}

#[test]
fn a_prune_reports_that_no_point_is_intact() {
    const LOG: Log = Log::text(100);
    let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
    let (archive, _) = empty();
    LOG.append(&engine, 1..=2);
    corrupt(&vfs, &LOG.entry(1).data);
    let push_and_prune = || {
        let pruned = archive.push(&engine).and_then(|_| archive.prune(&Retention::keep_last(1))).unwrap();
        (pruned.kept, pruned.all_corrupt)
    };
    assert_eq!([push_and_prune(), push_and_prune()], [(1, true), (2, true)]);
    engine.repair(GroupId(1), &LOG.entry(1)).unwrap();
    assert_eq!(push_and_prune(), (1, false));
}

#[test]
fn without_latest_no_prune_removes_the_blocks_of_a_lost_point() {
    let (engine, archive, home) = pushed_to_dir(&PUSHED[..3]);
    let blocks = || fs::read_dir(home.path().join("blocks")).unwrap().map(|entry| entry.unwrap().path());
    let older: Vec<_> = blocks().collect();
    push_at(&archive, &engine, &[45]);
    let newest: Vec<_> = blocks().filter(|path| !older.contains(path)).collect();
    for name in ["points/0000000004", "LATEST"] {
        fs::remove_file(home.path().join(name)).unwrap();
    }
    for (last, removed) in [(3, &[][..]), (2, &[1]), (1, &[2]), (1, &[])] {
        let pruned = archive.prune(&Retention::keep_last(last)).unwrap();
        assert_eq!((&pruned.removed[..], pruned.blocks > 0), (removed, !removed.is_empty()));
        assert!(newest.iter().all(|path| path.exists()), "keep {last}");
    }
    assert_eq!(whole(&archive), [41]);
    archive.push(&engine).unwrap();
    archive.prune(&Retention::keep_last(1)).unwrap();
    assert!(!newest.iter().all(|path| path.exists()), "a push ends the doubt");
}
