//! A log that fills its disk leaves room for the snapshot that lets it shrink.

use seawall::vfs::mem::PAGE;
use seawall::{Error, Index, Vote, WriteBatch};
use seawall_testkit::fixtures::{
    G, Log, durably, new_store, noise, segments_of, staged, with_group, without_threads,
};

use super::*;

const KIB: usize = 1 << 10;

fn on_disk_of(kib: usize) -> (MemVfs, Engine<MemVfs>) {
    let (vfs, engine) = store_of(1, 256 << 10);
    vfs.set_capacity(Some((kib * KIB) as u64 / PAGE as u64));
    (vfs, engine)
}

/// Appends until an entry is refused. Returns how many were accepted in all, and how many after the low-space signal.
fn fill(engine: &Engine<MemVfs>) -> (usize, usize) {
    let (mut all, mut warned) = (0, 0);
    loop {
        let is_low = engine.is_low_on_space();
        match append(engine, G, 4 * KIB) {
            Ok(()) => (all, warned) = (all + 1, warned + usize::from(is_low)),
            Err(Error::NoSpace { .. }) => return (all, warned),
            Err(e) => panic!("{e}"),
        }
    }
}

fn snapshot_and_compact(engine: &Engine<MemVfs>, state: &[u8]) {
    let last = engine.group(G).unwrap().last.index;
    staged(engine, G, LogId::new(last.0, 1), b"", state).publish().unwrap();
    engine.compact_prefix(G, last).unwrap();
}

#[test]
fn a_full_log_can_always_be_compacted() {
    for (disk, state) in [(1200, 64), (2000, 200), (3000, 400), (7000, 1600)] {
        let (vfs, mut engine) = on_disk_of(disk);
        append(&engine, G, 10).unwrap();
        snapshot_and_compact(&engine, &noise(0, state * KIB));
        for round in 1..=4 {
            let (all, warned) = fill(&engine);
            assert!(
                warned >= 4 && warned < all,
                "{disk} KiB, round {round}: {warned} of {all} after the signal"
            );
            // Neither votes nor restarts let entries into the headroom.
            for term in 0..40 {
                engine.save_vote(G, Vote::new(100 * round + term, 0, [])).unwrap();
                if term % 10 == 0 && round % 2 == 0 {
                    drop(engine);
                    engine = open(&vfs);
                }
                fill(&engine);
            }
            assert!(engine.is_low_on_space());
            snapshot_and_compact(&engine, &noise(round, state * KIB));
            assert!(!engine.is_low_on_space(), "{disk} KiB, round {round}: {:?}", engine.space());
        }
    }
}

#[test]
fn the_low_space_signal_precedes_no_space_errors_at_any_disk_size() {
    for first_segment_bytes in [0, 32 << 10] {
        for kib in (340..400).step_by(2) {
            let create = CreateOptions { first_segment_bytes, ..segments_of(32 << 10) };
            let (vfs, engine) = with_group(&create, options());
            vfs.set_capacity(Some((kib * KIB / PAGE) as u64));
            assert!(fill(&engine).1 > 0, "{kib} KiB, first segment of {first_segment_bytes} bytes");
        }
    }
}

#[test]
fn the_application_can_ask_for_room_for_its_first_snapshot() {
    let (vfs, engine) = on_disk_of(3000);
    engine.set_snapshot_headroom(1500 << 10);
    fill(&engine);
    assert!(vfs.available_space().unwrap() >= 1500 << 10);
    snapshot_and_compact(&engine, &noise(0, 600 * KIB));
}

#[test]
fn only_urgent_entries_may_use_the_headroom() {
    let (_, engine) = on_disk_of(2000);
    engine.set_snapshot_headroom(500 << 10);
    fill(&engine);
    for _ in 0..3 {
        let mut batch = WriteBatch::new();
        batch.urgent().append(G, Log::random(4 * KIB).entry(engine.group(G).unwrap().last.index.0 + 1));
        durably(&engine, &batch);
        assert_eq!(fill(&engine).0, 0);
    }
    snapshot_and_compact(&engine, b"small");
    assert!(fill(&engine).0 > 100);
}

#[test]
fn a_snapshot_counts_with_its_compressed_size() {
    let accepted = [false, true].map(|is_compressible| {
        let (_, engine) = on_disk_of(6000);
        let mut state = noise(0, 1000 * KIB);
        if is_compressible {
            state.chunks_mut(64).for_each(|part| part[4..].fill(0));
        }
        staged(&engine, G, LogId::new(1, 1), b"", &state).install().unwrap();
        fill(&engine);
        engine.space().unwrap().snapshot_headroom_bytes
    });
    assert!(accepted[1] < accepted[0] * 3 / 4, "{accepted:?}");
}

/// Such a store works as long as each snapshot shares most chunks with the last.
#[test]
fn a_snapshot_that_does_not_fit_twice_does_not_stop_the_log() {
    let (_, engine) = on_disk_of(2000);
    let state = noise(0, 700 * KIB);
    staged(&engine, G, LogId::new(1, 1), b"", &state).install().unwrap();
    for _ in 0..20 {
        assert!(!engine.is_low_on_space() && fill(&engine).0 > 0);
        snapshot_and_compact(&engine, &state);
    }
    assert!(engine.group(G).unwrap().last.index > Index(100));
}

#[test]
fn the_largest_entry_is_accepted() {
    for segment_bytes in [32 << 10, 1 << 20] {
        let (_, engine) = store_of(1, segment_bytes);
        let most = usize::try_from(engine.max_entry_bytes()).unwrap();
        let mut batch = WriteBatch::new();
        batch.vote(G, Vote::new(1, 0, [])).append(G, Log::random(most).entry(1)).commit(G, Index(1));
        durably(&engine, &batch);
        assert!(matches!(append(&engine, G, most + 8 * KIB), Err(Error::TooLarge { .. })));
    }
}

#[test]
fn an_entry_for_which_there_is_room_is_accepted() {
    let answers = (200..2000).step_by(100).map(|disk| {
        let (_, engine) = on_disk_of(disk);
        let has_room = engine.has_room_for(40 << 10);
        assert!(!has_room || append(&engine, G, 40 * KIB).is_ok(), "{disk} KiB");
        has_room
    });
    let answers: Vec<bool> = answers.collect();
    assert!(answers.contains(&true) && answers.contains(&false), "{answers:?}");
}

#[test]
fn a_large_snapshot_that_changes_little_leaves_room_for_a_retained_log() {
    for disk in [4000, 4600, 5200] {
        let (_, engine) = on_disk_of(disk);
        let mut state = noise(0, 1600 * KIB);
        (0..40).for_each(|_| append(&engine, G, 4 * KIB).unwrap());
        for round in 0..8 {
            let last = engine.group(G).unwrap().last.index.0;
            state[round] ^= 1;
            staged(&engine, G, LogId::new(last, 1), b"", &state).publish().unwrap();
            engine.compact_prefix(G, Index(last - 39)).unwrap();
            (0..10).for_each(|_| append(&engine, G, 4 * KIB).unwrap());
            assert!(!engine.is_low_on_space(), "{disk} KiB, round {round}: {:?}", engine.space());
        }
    }
}

#[test]
fn the_application_can_cap_the_headroom() {
    let (_, engine) = on_disk_of(3000);
    staged(&engine, G, LogId::new(1, 1), b"", &noise(0, 600 * KIB)).install().unwrap();
    fill(&engine);
    engine.set_max_snapshot_headroom(100 << 10);
    assert!(fill(&engine).0 > 100);
    assert_eq!(engine.space().unwrap().snapshot_headroom_bytes, 100 << 10);
}

#[test]
fn entries_that_need_longer_segments_leave_room_for_the_snapshot() {
    let vfs = new_store(&CreateOptions::new(1, 1));
    vfs.set_capacity(Some((16 << 20) / PAGE as u64));
    let engine = Engine::open_in(vfs, Options { zstd_level: None, ..without_threads() }).unwrap().0;
    engine.create_group(G).and_then(|()| append(&engine, G, 10)).unwrap();
    snapshot_and_compact(&engine, &noise(0, 3_000_000));
    while append(&engine, G, 500_000).is_ok() {}
    snapshot_and_compact(&engine, &noise(1, 3_000_000));
}
