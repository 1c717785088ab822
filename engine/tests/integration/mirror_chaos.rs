//! A mirror with background threads, whose disks fail, pause and recover at random until a power loss.
//!
//! `SEAWALL_SEEDS=17..18 cargo test -p seawall --test integration mirror_chaos` runs other seeds. A seed determines the
//! faults, but not the thread schedule.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use seawall::vfs::Mirrored;
use seawall::vfs::mem::{Call, CallKind, Fault, MemVfs, SyncFailure};
use seawall::{Digest, Engine, GroupId, Index, MergePolicy, Mirror, MirrorMode, Options};
use seawall_format::checksum::mix;
use seawall_testkit::faults::{EIO, ENOSPC, Inject};
use seawall_testkit::fixtures::{Log, new_store, segments_of};

const GROUPS: [GroupId; 2] = [GroupId(1), GroupId(2)];

const LOG: Log = Log::text(900);

fn open(disks: &[MemVfs; 2], seed: u64) -> Engine<Mirrored<MemVfs>> {
    let mode = [MirrorMode::Both, MirrorMode::Either, MirrorMode::Standby][(seed % 3) as usize];
    let mirror = Mirror { patience: Duration::from_millis(2), ..Mirror::new("second", mode) };
    let options = Options { mirror: Some(mirror), merge: Some(MergePolicy::EAGER), ..Options::default() };
    let disks = disks.clone();
    disks.iter().for_each(|disk| disk.track());
    let (engine, report) = Engine::open_mirrored_in(move |side| disks[side].clone(), options).unwrap();
    assert!(!report.is_alarm(), "{report}");
    engine
}

/// Makes random calls fail or pause. After a seeded number of calls, all fail on both disks, as in a power loss.
fn trouble(disks: &[MemVfs; 2], seed: u64) {
    let calls = AtomicU64::new(0);
    let faults = Arc::new(move |call: &Call| {
        let number = calls.fetch_add(1, SeqCst);
        match mix(seed, number) % 1500 {
            _ if number > seed % 3000 => return Some(EIO),
            0 => return Some(EIO),
            1 => return Some(ENOSPC),
            2..8 if call.kind == CallKind::SyncData => return Some(Fault::FailSync(SyncFailure::KeptClean)),
            8..12 => std::thread::sleep(Duration::from_millis(number % 4)),
            _ => {}
        }
        None
    });
    disks.iter().for_each(|disk| disk.set_faults(Some(faults.clone())));
}

/// Appends and compacts until the store fails. Returns the last acknowledged index.
fn write(engine: &Engine<Mirrored<MemVfs>>, group: GroupId) -> u64 {
    let mut acked = engine.group(group).unwrap().last.index.0;
    while engine.append(group, &[LOG.entry(acked + 1)]).is_ok() {
        acked += 1;
        if acked.is_multiple_of(20) {
            let id = LOG.entry(acked - 10).id;
            let covered = engine.record_external_snapshot(group, id, Digest([0; 32]));
            drop(covered.and_then(|()| engine.compact_prefix(group, id.index)));
        }
    }
    acked
}

#[test]
fn acknowledged_entries_survive_each_power_loss() {
    let seeds = std::env::var("SEAWALL_SEEDS").unwrap_or("0..30".into());
    let (from, to) = seeds.split_once("..").expect("SEAWALL_SEEDS is FROM..TO");
    for seed in from.parse().unwrap()..to.parse().unwrap() {
        println!("SEAWALL_SEEDS={seed}..{}", seed + 1);
        let mut disks = [new_store(&segments_of(32 << 10)), MemVfs::new()];
        let mut engine = open(&disks, seed);
        GROUPS.iter().for_each(|group| engine.create_group(*group).unwrap());
        for life in (0..5).map(|life| mix(seed, life)) {
            trouble(&disks, life);
            let acked = std::thread::scope(|scope| {
                let engine = &engine;
                GROUPS
                    .map(|group| scope.spawn(move || write(engine, group)))
                    .map(|writer| writer.join().unwrap())
            });
            disks.iter().for_each(|disk| disk.fail(EIO, |_| true));
            drop(engine);
            disks = disks.map(|disk| MemVfs::from_image(disk.durable_image()));
            engine = open(&disks, life);
            for (group, acked) in GROUPS.into_iter().zip(acked) {
                let first = engine.group(group).unwrap().first;
                let found = engine.read(group, first..Index(acked + 1), u64::MAX).unwrap();
                assert!(found == LOG.entries(first.0..=acked));
            }
        }
    }
}
