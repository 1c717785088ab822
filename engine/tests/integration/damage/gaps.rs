//! Destroyed frames: what recovery keeps, how a peer repairs the rest, and when a group must catch up.

use seawall::backup::Purpose;
use seawall::{Compression, EntryKind, RollbackGuard};
use seawall_testkit::fixtures::{aligned_segments_of, locate, written_from};

use super::*;

const SECTOR: usize = 4096;

fn empty() -> (MemVfs, Engine<MemVfs>) {
    let vfs = new_store(&aligned_segments_of(256 << 10));
    let (engine, _) = Engine::open_in(vfs.clone(), small_chunks()).unwrap();
    (vfs, engine)
}

/// Two groups that have voted. The first has eight committed entries, each in a sector of its own.
fn filled() -> (MemVfs, Engine<MemVfs>) {
    let (vfs, engine) = empty();
    for group in [OTHER, G] {
        engine.create_group(group).unwrap();
        engine.save_vote(group, Vote::new(1, 0, format!("first vote of {group}").into_bytes())).unwrap();
    }
    LOG.append(&engine, 1..=8);
    engine.commit(G, Index(8)).unwrap();
    (vfs, engine)
}

/// Zeros `count` sectors, starting `skipped` sectors after the one that holds `bytes`.
fn zero(image: &mut Image, bytes: &[u8], skipped: usize, count: usize) {
    let (name, at) = locate(image, bytes);
    let start = (at / SECTOR + skipped) * SECTOR;
    image.files.get_mut(&name).unwrap().write(start as u64, &vec![0; count * SECTOR]);
}

/// The disk's image, with `count` sectors zeroed from the one that holds `bytes`.
fn zeroed(vfs: &MemVfs, bytes: &[u8], count: usize) -> Image {
    let mut image = vfs.image();
    zero(&mut image, bytes, 0, count);
    image
}

fn verify(vfs: &MemVfs) -> Vec<seawall::Damage> {
    Store::open_read_only_in(vfs.clone()).unwrap().0.verify().unwrap().damage
}

fn catching_up(options: Options) -> seawall::Builder {
    Engine::builder().options(options).catch_up_after_loss(true)
}

#[test]
fn entries_of_destroyed_frames_are_repaired_one_by_one_across_restarts() {
    let mut image = zeroed(&filled().0, &LOG.entry(3).data, 4);
    let strict = Options { recovery: RecoveryPolicy::Refuse, ..small_chunks() };
    assert_eq!(refusal(Engine::open_in(MemVfs::from_image(image.clone()), strict)), [lost(3, 6)]);
    for index in 3..=6 {
        let (vfs, engine, named) = open(&image);
        assert_eq!(named, [lost(index, 6)]);
        assert!(matches!(engine.save_vote(G, Vote::new(2, 0, [])), Err(Error::Blocked { .. })));
        engine.save_vote(OTHER, Vote::new(index, 0, [])).unwrap();
        let of_another_term = Entry { id: LogId::new(index, 2), ..LOG.entry(index) };
        assert!(matches!(engine.repair(G, &of_another_term), Err(Error::RepairMismatch { .. })));
        assert!(engine.repair(G, &LOG.entry(index)).unwrap());
        assert_eq!(verify(&vfs).is_empty(), index == 6);
        image = vfs.image();
    }
    let (_, engine, named) = open(&image);
    assert_eq!(named, []);
    assert_eq!(engine.read(G, Index(1)..Index(9), u64::MAX).unwrap(), LOG.entries(1..=8));
}

#[test]
fn a_rebuild_keeps_the_checksum_of_an_entry_that_it_cannot_repair() {
    let mut image = zeroed(&filled().0, &LOG.entry(3).data, 1);
    corrupt_image(&mut image, &LOG.entry(6).data);
    let (vfs, engine, _) = open(&image);
    assert!(engine.repair(G, &LOG.entry(3)).unwrap());
    let forged = Entry { data: (*b"other bytes").into(), ..LOG.entry(6) };
    assert!(matches!(engine.repair(G, &forged), Err(Error::RepairMismatch { .. })));
    assert!(engine.repair(G, &LOG.entry(6)).unwrap());
    assert_eq!((engine.lost(), verify(&vfs)), (vec![], vec![]));
}

#[test]
fn a_destroyed_truncation_and_commit_are_recovered_from_their_headers() {
    let (vfs, engine) = filled();
    engine.append(G, &[LOG.entry(9), LOG.entry(10)]).unwrap();
    engine.truncate_suffix(G, Index(10)).unwrap();
    engine.commit(G, Index(9)).unwrap();
    engine.maintain().unwrap();
    let mut image = vfs.image();
    zero(&mut image, &LOG.entry(9).data, 1, 2);
    let (vfs, engine, named) = open(&image);
    let status = engine.group(G).unwrap();
    assert_eq!((named, status.last.index, status.commit), (vec![], Index(9), Index(9)));
    assert_eq!(verify(&vfs), [], "the open rebuilds the segment");
}

#[test]
fn a_lost_vote_costs_only_its_group_a_catch_up() {
    let (vfs, engine) = filled();
    engine.create_group(GroupId(3)).unwrap();
    engine.save_vote(G, Vote::new(2, 0, *b"the lost vote")).unwrap();
    engine.append(G, &[Entry::command(9, 2, *b"uncommitted")]).unwrap();
    engine.append(OTHER, &[LOG.entry(1)]).unwrap();
    let image = zeroed(&vfs, b"the lost vote", 2);
    let vfs = MemVfs::from_image(image.clone());
    assert_eq!(refusal(Engine::open_in(vfs.clone(), small_chunks())), [Lost::Vote { group: G }]);
    let strict = Options { recovery: RecoveryPolicy::Refuse, ..small_chunks() };
    assert_eq!(refusal(catching_up(strict).open_in(vfs.clone())), [Lost::Vote { group: G }]);
    assert!(vfs.image() == image, "a refused open changes nothing");

    let witness = Some(RollbackGuard { commits: [(G, Index(9))].into(), ..RollbackGuard::default() });
    let (engine, report) = catching_up(Options { witness, ..small_chunks() }).open_in(vfs.clone()).unwrap();
    assert_eq!(report.lost, [Lost::Vote { group: G }]);
    assert!(matches!(Engine::open_in(vfs.clone(), small_chunks()).map(drop), Err(Error::Locked)));
    let (_, engine, _) = reopen(&vfs, engine);
    assert!(matches!(engine.save_vote(G, Vote::new(2, 1, [])), Err(Error::Recovering { .. })));
    assert_eq!(engine.read_present(G, Index(1)..Index(10), u64::MAX).unwrap(), LOG.entries(1..=8));
    assert_eq!(engine.read(OTHER, Index(1)..Index(2), 0).unwrap(), [LOG.entry(1)]);
    [OTHER, GroupId(3)].into_iter().for_each(|group| engine.save_vote(group, Vote::new(2, 0, [])).unwrap());
}

#[test]
fn a_lost_snapshot_does_not_prevent_the_catch_up_after_a_lost_vote() {
    let (vfs, engine) = filled();
    seawall_testkit::fixtures::staged(&engine, G, LogId::new(4, 1), b"", b"state").publish().unwrap();
    engine.save_vote(G, Vote::new(2, 0, *b"the lost vote")).and_then(|()| engine.maintain()).unwrap();
    let mut image = zeroed(&vfs, b"the lost vote", 2);
    image.files.retain(|path, _| !path.ends_with(".chunk"));
    let (engine, report) = catching_up(small_chunks()).open_in(MemVfs::from_image(image)).unwrap();
    assert_eq!(report.lost, [Lost::Vote { group: G }, Lost::SnapshotPointer { group: G, index: Index(4) }]);
    assert!(engine.group(G).unwrap().recovering);
}

#[test]
fn a_snapshot_ahead_of_the_log_does_not_make_its_entries_committed() {
    let (vfs, engine) = filled();
    engine.append(G, &[LOG.entry(9)]).unwrap();
    engine.record_external_snapshot(G, LogId::new(20, 3), Digest([1; 32])).unwrap();
    engine.save_vote(G, Vote::new(3, 0, *b"the lost vote")).unwrap();
    engine.maintain().unwrap();
    let image = zeroed(&vfs, b"the lost vote", 2);
    let (engine, _) = catching_up(small_chunks()).open_in(MemVfs::from_image(image)).unwrap();
    assert_eq!(engine.group(G).unwrap().last, LogId::new(8, 1));
}

#[test]
fn no_interrupted_open_leaves_a_recovering_group_with_uncommitted_entries() {
    let ((vfs, engine), voteless) = (filled(), GroupId(3));
    engine.create_group(voteless).and_then(|()| engine.append(voteless, &[LOG.entry(1)])).unwrap();
    engine.save_vote(G, Vote::new(2, 0, *b"the lost vote")).unwrap();
    engine.maintain().unwrap();
    let image = zeroed(&vfs, b"the lost vote", 2);
    for failing in 0.. {
        let vfs = MemVfs::from_image(image.clone());
        vfs.fail(EIO, move |call| call.number >= failing);
        if catching_up(small_chunks()).open_in(vfs.clone()).is_ok() {
            break;
        }
        let (engine, _) = catching_up(small_chunks()).open_in(MemVfs::from_image(vfs.image())).unwrap();
        let status = engine.group(voteless).unwrap();
        assert!(engine.group(G).unwrap().recovering, "call {failing}");
        assert_eq!(status.last.index, Index((!status.recovering).into()), "call {failing}");
    }
}

#[test]
fn a_destroyed_vote_that_a_later_one_replaces_costs_nothing() {
    let (vfs, engine) = filled();
    engine.save_vote(G, Vote::new(2, 0, [])).unwrap();
    let image = zeroed(&vfs, b"first vote of 1", 2);
    let (_, engine, named) = open(&image);
    assert_eq!((named, engine.group(G).unwrap().vote), (vec![], Some(Vote::new(2, 0, []))));
}

#[test]
fn no_catch_up_replaces_an_application_record_or_a_snapshot_pointer() {
    let mut record = WriteBatch::new();
    record.put_record(G, "key", [0xee; 32]);
    let mut pointer = WriteBatch::new();
    pointer.external_snapshot(G, LogId::new(4, 1), Digest([0xee; 32]));
    for (batch, expected) in [
        (record, Lost::GroupEvent { group: G }),
        (pointer, Lost::SnapshotPointer { group: G, index: Index(4) }),
    ] {
        let (vfs, engine) = filled();
        durably(&engine, &batch);
        engine.maintain().unwrap();
        let image = zeroed(&vfs, &[0xee; 32], 2);
        assert_eq!(refusal(catching_up(small_chunks()).open_in(MemVfs::from_image(image))), [expected]);
    }
}

/// More sectors than any frame repeats, so the first ones are identified only by the entries around them.
#[test]
fn entries_between_two_of_the_same_leader_are_kept_through_a_catch_up() {
    let (vfs, engine) = filled();
    let log = |index| Entry {
        kind: if index == 11 { EntryKind::Membership } else { EntryKind::Command },
        ..LOG.entry(index)
    };
    (9..=32).for_each(|index| engine.append(G, &[log(index)]).unwrap());
    engine.commit(G, Index(31)).unwrap();
    let image = zeroed(&vfs, &LOG.entry(10).data, 20);
    let vfs = MemVfs::from_image(image);
    assert!(matches!(
        refusal(Engine::open_in(vfs.clone(), small_chunks()))[..],
        [Lost::Unnamed { .. }, Lost::Entries { .. }]
    ));
    let (engine, _) = catching_up(small_chunks()).open_in(vfs.clone()).unwrap();
    assert!([G, OTHER].iter().all(|group| engine.group(*group).unwrap().recovering));
    assert_eq!(engine.lost(), [lost(10, 29)]);
    assert_eq!(engine.repair_range(G, &Vec::from_iter((10..30).map(log))).unwrap(), 20);
    assert_eq!(
        engine.read_present(G, Index(1)..Index(40), u64::MAX).unwrap(),
        Vec::from_iter((1..=31).map(log))
    );
    assert_eq!(verify(&vfs), []);
}

#[test]
fn compressed_entries_of_destroyed_frames_are_repaired() {
    let (vfs, engine) = empty();
    engine.set_compression(Compression::Zstd).unwrap();
    engine.create_group(G).unwrap();
    let large =
        |index: u64| Entry::command(index, 1, format!("entry {index} of some; ").repeat(400).into_bytes());
    (1..=30).for_each(|index| engine.append(G, &[large(index)]).unwrap());
    engine.seal_now().unwrap();
    (31..=40).for_each(|index| engine.append(G, &[large(index)]).unwrap());
    let mut image = vfs.image();
    let newest = image.files.iter_mut().rfind(|(name, _)| name.ends_with(".seg")).unwrap().1;
    newest.write(4 * SECTOR as u64, &[0; 3 * SECTOR]);
    let (vfs, engine, named) = open(&image);
    assert_eq!(named, [lost(31, 33)]);
    engine.repair_range(G, &Vec::from_iter((1..=40).map(large))).unwrap();
    assert_eq!(engine.read(G, Index(1)..Index(41), u64::MAX).unwrap(), Vec::from_iter((1..=40).map(large)));
    assert_eq!((engine.lost(), verify(&vfs)), (vec![], vec![]));
}

/// What a checkpoint of the store reports, and the last entry and the audit log of a replacement that is restored from it.
fn backed_up(image: &Image) -> (Vec<Lost>, Index, Vec<Act>) {
    let [copy, replacement] =
        [Purpose::Original, Purpose::Replacement].map(|purpose| written_from(image, purpose));
    let acts = acts(&replacement);
    (open(&copy.image()).2, open(&replacement.image()).1.group(G).unwrap().last.index, acts)
}

#[test]
fn a_backup_keeps_what_identifies_a_destroyed_last_frame() {
    let (vfs, engine) = filled();
    engine.append(G, &[LOG.entry(9)]).unwrap();
    engine.maintain().unwrap();
    let image = zeroed(&vfs, &LOG.entry(9).data, 1);
    assert_eq!(backed_up(&image).0, [lost(9, 9)]);
}

#[test]
fn the_run_table_names_the_entries_if_the_last_frames_and_the_entry_table_are_destroyed() {
    let (vfs, engine) = filled();
    // The entry table of so many entries fills a sector, and a close puts it directly after the last frame.
    engine.append(G, &LOG.entries(9..=400)).unwrap();
    durably(&engine, WriteBatch::new().append(G, LOG.entry(401)).commit(G, Index(401)));
    engine.close().unwrap();
    drop(Engine::open_in(vfs.clone(), small_chunks()).unwrap());
    let image = zeroed(&vfs, &LOG.entry(401).data, 2);
    let (copy_lost, last, acts) = backed_up(&image);
    assert_eq!((copy_lost, last, acts.contains(&Act::Cut)), (vec![lost(401, 401)], Index(400), true));
    let (vfs, engine, _) = open(&image);
    assert!(matches!(engine.read(G, Index(1)..Index(2), 0), Err(Error::Damaged { .. })));
    let (vfs, engine, named) = open(&vfs.image());
    assert_eq!(named, [lost(401, 401)]);
    assert!(engine.repair(G, &LOG.entry(401)).unwrap());
    assert_eq!(verify(&vfs), []);
}

#[test]
fn a_local_repair_compacts_only_what_an_intact_snapshot_covers() {
    for is_snapshot_intact in [true, false] {
        let (vfs, engine) = filled();
        staged(&engine, G, LogId::new(4, 1), b"", b"the state up to entry 4").publish().unwrap();
        let mut image = vfs.image();
        [3, 6].into_iter().for_each(|index| zero(&mut image, &LOG.entry(index).data, 0, 1));
        if !is_snapshot_intact {
            corrupt_image(&mut image, b"the state up to entry 4");
        }
        let (_, engine, _) = open(&image);
        let left = engine.repair_locally().unwrap();
        let snapshot = Lost::SnapshotPointer { group: G, index: Index(4) };
        let expected = if is_snapshot_intact {
            (4, vec![lost(6, 6)])
        } else {
            (1, vec![lost(3, 3), lost(6, 6), snapshot])
        };
        assert_eq!((engine.group(G).unwrap().first.0, left), expected);
    }
}

#[test]
fn a_background_scrub_finds_corruption_and_ends_with_the_store() {
    let (vfs, engine) = filled();
    engine.close().unwrap();
    corrupt(&vfs, &LOG.entry(5).data);
    let (engine, report) = Engine::builder().scrub_rate(1 << 30).open_in(vfs.clone()).unwrap();
    assert_eq!(report.lost, []);
    while engine.lost().is_empty() {
        std::thread::yield_now();
    }
    assert_eq!(engine.lost(), [lost(5, 5)]);
    drop(engine);
    // At this rate the thread would sleep for hours after its first step.
    Engine::builder().scrub_rate(1).open_in(vfs).unwrap().0.close().unwrap();
}

#[test]
fn a_report_of_many_losses_stays_short() {
    let (vfs, engine) = empty();
    let (mut create, mut append) = (WriteBatch::new(), WriteBatch::new());
    for group in (1..=100).map(GroupId) {
        create.create_group(group);
        append.append(group, LOG.entry(1));
    }
    [create, append].into_iter().for_each(|batch| durably(&engine, &batch));
    engine.maintain().unwrap();
    let image = zeroed(&vfs, &LOG.entry(1).data, 1);
    let (_, report) = Engine::open_in(MemVfs::from_image(image), small_chunks()).unwrap();
    assert_eq!(report.lost.len(), 100);
    assert!(report.to_string().contains(" and 94 more") && report.to_string().len() < 500, "{report}");
}

#[test]
fn a_history_id_alone_does_not_prevent_a_catch_up() {
    for (keys, catches_up) in [(&["seawall/history"][..], true), (&["seawall/history", "other"], false)] {
        let ((vfs, engine), mut batch) = (filled(), WriteBatch::new());
        keys.iter().for_each(|key| _ = batch.put_record(G, key, [1; 8]));
        durably(&engine, &batch);
        LOG.append(&engine, 9..=32);
        let image = zeroed(&vfs, &LOG.entry(10).data, 20);
        assert_eq!(catching_up(small_chunks()).open_in(MemVfs::from_image(image)).is_ok(), catches_up);
    }
}
