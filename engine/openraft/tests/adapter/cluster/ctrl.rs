//! The experiment of "Protocol-Aware Recovery for Consensus-Based Storage" (CTRL), for openraft 0.10: three killed nodes have
//! four committed entries, and any subset of the twelve copies is destroyed. Bit `4 * (node - 1) + entry` of a case destroys one.
//!
//! A seeded sample runs by default. `SEAWALL_CTRL=all` runs all 4,096 cases, and `SEAWALL_CTRL=N` replays one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::sleep;

use crate::cluster::disk::{Damage, Disk, Place, SECTOR};
use crate::cluster::history::History;
use crate::cluster::node::Process;
use crate::cluster::settings::{Settings, Version};
use crate::cluster::world::World;
use crate::cluster::{MAX_FAILURES, scenario, simulate};

const ENTRIES: usize = 4;
const CASES: u64 = 1 << (3 * ENTRIES);
const SAMPLE: usize = 30;

/// Each frame has a sector of its own, so that one copy can be destroyed without the others.
fn settings() -> Settings {
    Settings { geometry: (128 << 10, SECTOR as u32), ..Settings::plain(Version::V0_10) }
}

/// The killed cluster that each case starts from.
struct Base {
    history: History,
    disks: BTreeMap<u64, Disk>,
    /// The engine's index of each entry.
    indexes: Vec<u64>,
    /// Where each copy is, in the order of a case's bits.
    copies: Vec<Vec<Place>>,
}

impl Base {
    fn new() -> Self {
        let mut base = None;
        scenario(settings(), 3, async |world| {
            let (mut indexes, mut copies) = (Vec::new(), Vec::new());
            for _ in 0..ENTRIES {
                indexes.push(world.commit_findable().await?);
            }
            let last = indexes[ENTRIES - 1];
            let is_stored = |world: &World| world.processes().iter().all(|it| it.stored().commit.0 == last);
            world.until("the commit index", is_stored).await?;
            for id in world.ids() {
                for index in &indexes {
                    copies.push(world.places_of(id, *index)?);
                }
            }
            ensure!(copies.iter().all(|places| !places.is_empty()), "{copies:?}");
            world.kill(&world.ids());
            let disks = std::mem::take(&mut world.disks);
            base = Some(Self { history: world.history.clone(), disks, indexes, copies });
            Ok(())
        });
        base.unwrap()
    }

    /// The indexes of the entries of which a case leaves no copy.
    fn destroyed(&self, case: u64) -> BTreeSet<u64> {
        let everywhere = case & case >> ENTRIES & case >> (2 * ENTRIES);
        (0..ENTRIES).filter(|nth| everywhere >> nth & 1 == 1).map(|nth| self.indexes[nth]).collect()
    }

    async fn check(&self, case: u64, damage: Damage, history: History) -> Result<()> {
        let mut world = World::new(history, settings());
        for (nth, (id, disk)) in self.disks.iter().enumerate() {
            let mut disk = disk.copy();
            for bit in (nth * ENTRIES..(nth + 1) * ENTRIES).filter(|bit| case >> bit & 1 == 1) {
                disk.damage(&self.copies[bit], damage);
            }
            // The stores must open with the default options.
            disk.has_lost_sectors = false;
            world.disks.insert(*id, disk);
            world.may_restart.insert(*id);
            world.start(*id)?;
        }
        let (destroyed, processes) = (self.destroyed(case), world.processes());
        if destroyed.is_empty() {
            world.settle().await?;
            ensure!(processes.iter().all(|process| process.group.lost().is_empty()), "corruption remains");
            return Ok(());
        }
        let all_name_them = |_: &World| processes.iter().all(|process| named_entries(process) == destroyed);
        world.until("each node to name exactly the lost entries", all_name_them).await?;
        sleep(Duration::from_secs(1)).await;
        ensure!(all_name_them(&world), "a node no longer names the lost entries");
        ensure!(
            processes.iter().all(|it| it.starts() == 0 && it.end.get().is_none()),
            "a node does not wait"
        );
        Ok(())
    }
}

/// The indexes in a status such as "entry 4 of group 1, entries 6 to 7 of group 1 must be repaired".
fn named_entries(process: &Process) -> BTreeSet<u64> {
    let waiting = process.group.status().waiting.unwrap_or_default();
    let list = waiting.split_once(" must be repaired").map_or("", |(list, _)| list);
    let range = |item: &str| {
        let (indexes, _) = item.split_once(" of group")?;
        let numbers: Vec<u64> = indexes.split(' ').filter_map(|word| word.parse().ok()).collect();
        Some(*numbers.first()?..=*numbers.last()?)
    };
    list.split(", ").filter_map(range).flatten().collect()
}

fn check_cases(test: &str, damage: Damage) {
    let mut rng = fastrand::Rng::with_seed(damage as u64);
    let cases: Vec<_> = match std::env::var("SEAWALL_CTRL").as_deref() {
        Ok("all") => (0..CASES).collect(),
        Ok(case) => vec![case.parse().expect("SEAWALL_CTRL must be `all` or a number")],
        Err(_) => (0..SAMPLE).map(|_| rng.u64(..CASES)).chain([0, CASES - 1]).collect(),
    };
    let (base, mut recovered, mut waiting, mut failed) = (Base::new(), 0, 0, Vec::new());
    for &case in &cases {
        let replay = format!(
            "replay: SEAWALL_CTRL={case} cargo test -p seawall-openraft --test adapter cluster::ctrl::{test}"
        );
        let history = base.history.fork(case);
        simulate(&history, &replay, Box::pin(base.check(case, damage, history.clone())));
        match history.finish() {
            Ok(()) if base.destroyed(case).is_empty() => recovered += 1,
            Ok(()) => waiting += 1,
            Err(report) => {
                println!("{report}\n{replay}\n");
                failed.push(case);
                assert!(failed.len() < MAX_FAILURES, "cases {failed:?} failed, and the rest were not run");
            }
        }
    }
    println!("{damage:?}: {recovered} recovered, {waiting} named their lost entries and did not start");
    assert!(failed.is_empty(), "cases {failed:?} failed");
    assert!(cases.len() < CASES as usize || (recovered, waiting) == (2401, 1695));
}

#[test]
fn zeroed_sectors() {
    check_cases("zeroed_sectors", Damage::Zeroed);
}

#[test]
fn unreadable_sectors() {
    check_cases("unreadable_sectors", Damage::Unreadable);
}
