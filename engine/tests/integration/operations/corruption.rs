//! Every read records the corruption that it finds, and whatever was blocked resumes once the corruption is gone.

use std::ops::ControlFlow;

use seawall::vfs::mem::CallKind;
use seawall::{Error, Index, Lost, Term, Vote};
use seawall_testkit::faults::{Inject, within};
use seawall_testkit::fixtures::{
    G, Log, OTHER, corrupt, durably, flip, locate, names_ending, noise, receive, staged,
};

use super::*;

type Call = fn(&Engine<MemVfs>);

/// Checks that the first group is blocked with exactly these losses, and the other is not.
#[track_caller]
fn check_lost(engine: &Engine<MemVfs>, lost: &[Lost]) {
    assert_eq!(engine.lost(), lost);
    let vote = |group| {
        let term = engine.group(group).unwrap().vote.map_or(1, |vote| vote.key.term.0 + 1);
        engine.save_vote(group, Vote::new(term, 0, []))
    };
    assert_eq!(matches!(vote(G), Err(Error::Blocked { .. })), !lost.is_empty());
    vote(OTHER).unwrap();
}

#[test]
fn each_read_of_a_corrupt_entry_blocks_its_group_until_it_is_repaired() {
    let reads: [Call; 3] = [
        |engine| assert!(engine.read(G, Index(1)..Index(4), u64::MAX).is_err()),
        |engine| assert!(engine.read_present(G, Index(2)..Index(9), 1).is_err()),
        |engine| assert!(engine.scan(G, Index(1)..Index(4), |_| ControlFlow::Continue(())).is_err()),
    ];
    let lost = [Lost::Entries { group: G, from: Index(2), to: Index(2), term: Some(Term(1)) }];
    for read in reads {
        let (vfs, engine) = store();
        (0..3).for_each(|_| append(&engine, G, 100).unwrap());
        engine.close().unwrap();
        corrupt(&vfs, &Log::random(100).entry(2).data);
        let engine = open(&vfs);
        check_lost(&engine, &[]);
        read(&engine);
        check_lost(&engine, &lost);
        assert_eq!([(); 2].map(|()| engine.scrub(u64::MAX).unwrap().lost.len()), [1, 0]);
        drop(engine);
        let engine = open(&vfs);
        check_lost(&engine, &lost);
        assert!(engine.repair(G, &Log::random(100).entry(2)).unwrap());
        check_lost(&engine, &[]);
    }
}

#[test]
fn an_entry_that_verifies_again_unblocks_its_group() {
    let routes: [Call; 2] = [
        |engine| assert!(!engine.repair(G, &Log::random(100).entry(1)).unwrap()),
        |engine| assert_eq!(engine.scrub(u64::MAX).unwrap().lost, []),
    ];
    for route in routes {
        let (vfs, engine) = store();
        append(&engine, G, 100).unwrap();
        let (name, at) = locate(&vfs.image(), &Log::random(100).entry(1).data);
        flip(&vfs, &name, at);
        assert_eq!(engine.scrub(u64::MAX).unwrap().lost.len(), 1);
        flip(&vfs, &name, at);
        route(&engine);
        check_lost(&engine, &[]);
    }
}

const SNAPSHOT_LOST: [Lost; 1] = [Lost::SnapshotPointer { group: G, index: Index(5) }];

fn state() -> Vec<u8> {
    noise(1, 10_000)
}

fn install(engine: &Engine<MemVfs>, group: GroupId, index: u64, content: &[u8]) {
    staged(engine, group, LogId::new(index, 1), b"", content).install().unwrap();
}

#[test]
fn each_read_of_a_corrupt_chunk_blocks_its_group_over_restarts() {
    let reads: [Call; 4] = [
        |engine| assert!(snapshot_of(engine, G).is_err()),
        |engine| assert_eq!(engine.snapshot_reader(G).unwrap().damaged_chunks().len(), 1),
        |engine| {
            let reader = engine.snapshot_reader(G).unwrap();
            assert!(reader.chunks().iter().any(|part| reader.read_chunk(part).is_err()));
        },
        |engine| {
            let sender = engine.snapshot_sender(G).unwrap();
            assert!(sender.chunks().iter().any(|part| sender.chunk(part.hash).is_err()));
        },
    ];
    for read in reads {
        let (vfs, engine) = store();
        install(&engine, G, 5, &state());
        flip(&vfs, &names_ending(&vfs.image(), ".chunk")[0], 200);
        read(&engine);
        engine.maintain().unwrap();
        check_lost(&engine, &SNAPSHOT_LOST);
        drop(engine);
        check_lost(&open(&vfs), &SNAPSHOT_LOST);
    }
}

/// A corrupt manifest also suspends the removal of chunks, since any chunk may be its own.
#[test]
fn every_route_that_ends_snapshot_corruption_unblocks_the_group_and_resumes_clean_up() {
    type Route = fn(&Engine<MemVfs>, &dyn Fn());
    let routes: [(&str, &[&str], Route); 7] = [
        ("a newer snapshot", &[".manifest", ".chunk"], |engine, _| install(engine, G, 9, b"new")),
        ("the same snapshot", &[".manifest", ".chunk"], |engine, _| install(engine, G, 5, &state())),
        ("a new group", &[".manifest", ".chunk"], |engine, _| {
            engine.remove_group(G).and_then(|()| engine.create_group(G)).unwrap();
        }),
        ("an external snapshot", &[".manifest", ".chunk"], |engine, _| {
            engine.record_external_snapshot(G, LogId::new(9, 1), seawall::Digest([1; 32])).unwrap();
        }),
        ("the operator", &[".manifest", ".chunk"], |engine, restore_file| {
            restore_file();
            engine.maintain().unwrap();
        }),
        ("another group with the same chunks", &[".chunk"], |engine, _| install(engine, OTHER, 2, &state())),
        ("a transfer that is not installed", &[".manifest", ".chunk"], |engine, _| {
            let (_, leader) = store_of(2, 64 << 10);
            install(&leader, G, 5, &state());
            drop(receive(engine, G, &leader.snapshot_sender(G).unwrap()).unwrap());
            engine.snapshot_receiver(G).cancel();
        }),
    ];
    for (name, suffix, route) in
        routes.iter().flat_map(|(name, all, route)| all.iter().map(move |s| (name, s, route)))
    {
        println!("{name}, {suffix}");
        let (vfs, engine) = store();
        install(&engine, G, 5, &state());
        drop(engine);
        let file = names_ending(&vfs.image(), suffix).remove(0);
        flip(&vfs, &file, 70);
        let engine = open(&vfs);
        assert!(snapshot_of(&engine, G).is_err());
        check_lost(&engine, &SNAPSHOT_LOST);
        install(&engine, OTHER, 1, &noise(2, 10_000));
        route(&engine, &|| flip(&vfs, &file, 70));
        check_lost(&engine, &[]);
        (3..6).for_each(|index| install(&engine, OTHER, index, &noise(index, 10_000)));
        let running = names_ending(&vfs.image(), ".chunk");
        drop(engine);
        check_lost(&open(&vfs), &[]);
        assert_eq!(running, names_ending(&vfs.image(), ".chunk"), "a restart found chunks to remove");
    }
}

/// A sealed segment in which 20 entries of each group are corrupt; and their intact copies.
fn bad_sector() -> (MemVfs, Engine<MemVfs>, Vec<(GroupId, Entry)>) {
    let (vfs, engine) = store();
    let copies: Vec<_> = [G, OTHER]
        .iter()
        .flat_map(|g| (1..=20).map(|index| (*g, Log::random(50).of(*g).entry(index))))
        .collect();
    let mut batch = seawall::WriteBatch::new();
    copies.iter().for_each(|(group, entry)| _ = batch.append(*group, entry.clone()));
    durably(&engine, &batch);
    engine.create_group(GroupId(3)).unwrap();
    engine.seal_now().unwrap();
    for (_, entry) in &copies {
        corrupt(&vfs, &entry.data);
    }
    assert_eq!(engine.scrub(u64::MAX).unwrap().lost.len(), 40);
    (vfs, engine, copies)
}

#[test]
fn a_bad_sector_costs_one_copy_of_its_segment() {
    let (vfs, engine, copies) = bad_sector();
    let created = vfs.calls(|call| call.kind == CallKind::Create);
    assert_eq!(engine.repair_all(copies.iter().map(|(group, entry)| (*group, entry))).unwrap(), 40);
    assert_eq!(created.try_iter().count(), 2, "the segment's copy, and the corrupt bytes in quarantine");
    check_lost(&engine, &[]);
    drop(engine);
    assert_eq!(open(&vfs).scrub(u64::MAX).unwrap().entries, 40);
    check_lost(&open(&vfs), &[]);
}

/// Calls `meanwhile` while a repair of the first group is stuck in the sync of its copy.
fn during_a_repair(meanwhile: Call) -> (MemVfs, Engine<MemVfs>, u64) {
    let (vfs, engine, copies) = bad_sector();
    let hang = vfs.hang(|call| call.kind == CallKind::SyncAll && call.path == "repair.new");
    let own: Vec<Entry> =
        copies.into_iter().filter(|(group, _)| *group == G).map(|(_, entry)| entry).collect();
    let repaired = std::thread::scope(|scope| {
        let repair = scope.spawn(|| engine.repair_range(G, &own).unwrap());
        assert!(hang.wait());
        let other = scope.spawn(|| meanwhile(&engine));
        let has_returned = within(std::time::Duration::from_secs(60), || other.is_finished());
        drop(hang);
        assert!(has_returned, "the other call waited for the repair");
        repair.join().unwrap()
    });
    (vfs, engine, repaired)
}

#[test]
fn other_groups_write_and_rotate_during_a_repair() {
    let (_, engine, repaired) =
        during_a_repair(|engine| (0..30).for_each(|_| append(engine, GroupId(3), 4000).unwrap()));
    assert_eq!((repaired, engine.group(G).unwrap().lost), (20, vec![]));
}

#[test]
fn a_repair_does_not_bring_back_a_segment_that_was_recycled_meanwhile() {
    let (vfs, engine, repaired) = during_a_repair(|engine| {
        [G, OTHER].into_iter().for_each(|group| engine.remove_group(group).unwrap());
    });
    let files = |suffix| names_ending(&vfs.image(), suffix);
    assert_eq!((repaired, engine.lost(), files(".seg").len(), files(".new")), (0, vec![], 1, vec![]));
}
