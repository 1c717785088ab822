//! The experiment of "Protocol-Aware Recovery for Consensus-Based Storage" (CTRL): three killed nodes have four committed
//! entries, and each of the twelve copies is destroyed or not. Bit `4 * (node - 1) + entry` of a case destroys one.
//!
//! A seeded sample runs by default. `SEAWALL_CTRL=all` runs all 4,096 cases, and `SEAWALL_CTRL=N` replays one.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use seawall::Lost;
use seawall_raft::Wait;

use super::{Mode, Remains, Sim, commands};

const CASES: u16 = 1 << 12;
const SAMPLE: usize = 40;
const ENTRIES: std::ops::Range<u8> = 0..4;

#[derive(Clone, Copy, Debug)]
enum Damage {
    Zeroed,
    Unreadable,
}

struct Base {
    stores: [Remains; 3],
    /// The sectors of each copy, in the order of a case's bits.
    sectors: Vec<Vec<(String, u64)>>,
    first_index: u64,
}

impl Base {
    fn new() -> Self {
        let mut sim = Sim::new(Mode::StoredSnapshots, 3);
        sim.write(ENTRIES);
        let first_index = sim.members[&1].state.applied + 1 - u64::from(ENTRIES.end);
        let stores = [1, 2, 3].map(|id| sim.kill(id));
        let sectors =
            stores.iter().flat_map(|store| ENTRIES.map(|nth| store.sectors_of(nth, ".seg"))).collect();
        Self { stores, sectors, first_index }
    }

    /// Returns whether each entry has kept a copy.
    fn check(&self, case: u16, damage: Damage) -> bool {
        let stores = self.stores.each_ref().map(Remains::copy);
        for (bit, sectors) in self.sectors.iter().enumerate().filter(|(bit, _)| case >> bit & 1 == 1) {
            let store = &stores[bit / ENTRIES.len()];
            match damage {
                Damage::Zeroed => store.zero(sectors),
                Damage::Unreadable => {
                    sectors.iter().for_each(|(path, at)| store.vfs.add_bad_sector(path, *at).unwrap())
                }
            }
        }
        let mut sim = Sim::of(Mode::StoredSnapshots, (1..).zip(stores));
        let gone = ENTRIES.filter(|nth| (case & case >> 4 & case >> 8) >> nth & 1 == 1);
        let gone: BTreeSet<_> = gone.map(|nth| self.first_index + u64::from(nth)).collect();
        if gone.is_empty() {
            sim.check_service(ENTRIES);
            return true;
        }
        // This is enough for every repair, and for a request for a snapshot after it.
        sim.run(5);
        for (id, member) in &sim.members {
            assert!(!member.has_started, "node {id} has started");
            assert!(member.state.data == commands([]));
            let Some(Wait::NoIntactCopy { lost, answered }) = &member.wait else {
                panic!("node {id} reports {:?} and {:?}", member.wait, member.fault)
            };
            let named = lost.iter().flat_map(|lost| match lost {
                Lost::Entries { from, to, .. } => from.0..=to.0,
                other => panic!("node {id} reports {other}"),
            });
            assert_eq!((named.collect::<BTreeSet<_>>(), answered.len()), (gone.clone(), 2), "node {id}");
        }
        false
    }
}

fn check_cases(damage: Damage) {
    let mut rng = fastrand::Rng::with_seed(damage as u64);
    let cases: Vec<_> = match std::env::var("SEAWALL_CTRL").as_deref() {
        Ok("all") => (0..CASES).collect(),
        Ok(case) => vec![case.parse().expect("SEAWALL_CTRL must be `all` or a number")],
        Err(_) => (0..SAMPLE).map(|_| rng.u16(..CASES)).chain([0, CASES - 1]).collect(),
    };
    let (base, mut recovered, mut refused, mut failed) = (Base::new(), 0, 0, Vec::new());
    for case in cases.iter().copied() {
        match catch_unwind(AssertUnwindSafe(|| base.check(case, damage))) {
            Ok(true) => recovered += 1,
            Ok(false) => refused += 1,
            Err(_) => {
                eprintln!("replay with: SEAWALL_CTRL={case} cargo test -p seawall-raft --test cluster ctrl");
                failed.push(case);
            }
        }
    }
    println!("{damage:?}: {recovered} recovered, {refused} named their lost entries and did not start");
    assert!(failed.is_empty(), "{} cases failed: {failed:?}", failed.len());
    assert!(cases.len() < CASES.into() || (recovered, refused) == (2401, 1695));
}

#[test]
fn zeroed_entries_are_repaired_while_one_copy_is_intact() {
    check_cases(Damage::Zeroed);
}

#[test]
fn unreadable_entries_are_repaired_while_one_copy_is_intact() {
    check_cases(Damage::Unreadable);
}
