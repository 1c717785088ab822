//! Foundings from random survivors. Every committed entry that has an intact copy, and is reachable without a gap, must survive.
//! Any other must be reported, and fail the founding unless the loss is accepted.
//!
//! `SEAWALL_SEED` and `SEAWALL_FOUNDINGS` set the first seed and the count.

use std::collections::BTreeMap;
use std::io::Read;

use fastrand::Rng;
use seawall::vfs::mem::MemVfs;
use seawall::{Engine, Error, Founding, GroupId, Index, SalvagedGroup};
use seawall_testkit::fixtures::{edit, names_ending};

use super::stores::SnapshotPart::{FirstChunk, LastChunk, Manifest};
use super::stores::{
    Layout, MAX_NODES, Replica, SEGMENT_ENTRIES, Survivor, digest_of, is_compressible, state,
};
use super::{NEW_CLUSTER, disks, entries, found, founding};

const HISTORY: &str = "seawall/history";

#[derive(Debug)]
struct Case {
    layout: Layout,
    /// The leaders of the entries that each group has committed. They have even numbers.
    committed: BTreeMap<GroupId, Vec<u64>>,
    survivors: Vec<Survivor>,
}

fn random_log(rng: &mut Rng) -> Vec<u64> {
    let mut leader = 2;
    let len = rng.u64(3..=12);
    let next = |_| {
        leader += if rng.u8(..4) == 0 { 2 } else { 0 };
        leader
    };
    (0..len).map(next).collect()
}

fn random_replica(rng: &mut Rng, committed: &[u64], layout: Layout) -> Replica {
    let len = rng.usize(1..=committed.len() + 2).min(committed.len());
    let mut replica = Replica { leaders: committed[..len].to_vec(), ..Replica::default() };
    if committed.get(len) > committed.get(len - 1) {
        // The deposed leader, or one that never committed anything, wrote more.
        let leader = committed[len - 1] + rng.u64(..2);
        replica.leaders.extend(vec![leader; rng.usize(..=4)]);
    }
    replica.commit = rng.u64(..=len as u64);
    // Few different indexes, so that nodes often have the same snapshot.
    replica.snapshot = if rng.u8(..4) > 0 { replica.commit / 3 * 3 } else { 0 };
    replica.purged = rng.u64(..=2 * replica.snapshot).min(replica.snapshot);
    replica.corrupt_entries = (1..=replica.leaders.len() as u64).filter(|_| rng.u8(..10) == 0).collect();
    if replica.snapshot > 0 && layout != Layout::External && rng.bool() {
        replica.corrupt_snapshot = rng.choice([Manifest, FirstChunk, LastChunk]);
    }
    replica
}

impl Case {
    fn random(rng: &mut Rng) -> Self {
        let layout = match rng.u8(..5) {
            0 => Layout::External,
            1 | 2 => Layout::OneGroup,
            _ => Layout::TwoGroups,
        };
        let committed = (1..=rng.u64(1..=3)).map(|group| (GroupId(group), random_log(rng))).collect();
        let mut case = Self { layout, committed, survivors: Vec::new() };
        case.survivors = (0..rng.usize(1..=MAX_NODES)).map(|_| case.random_survivor(rng)).collect();
        case
    }

    fn random_survivor(&self, rng: &mut Rng) -> Survivor {
        let mut survivor = Survivor {
            groups: BTreeMap::new(),
            compresses: rng.u8(..3) == 0,
            is_recovering: rng.u8(..6) == 0,
            lacks_second_segment: rng.u8(..8) == 0,
        };
        for (group, committed) in &self.committed {
            let mut replica = random_replica(rng, committed, self.layout);
            replica.corrupt_entries.retain(|index| !(survivor.compresses && is_compressible(*index)));
            replica.records = vec![(HISTORY, vec![7; 8]), ("seawall/history/other", vec![1])];
            if !survivor.is_recovering && rng.bool() {
                replica.records.push(("own", vec![rng.u8(..)]));
            }
            if survivor.groups.is_empty() || rng.u8(..5) > 0 {
                survivor.groups.insert(*group, replica);
            }
        }
        survivor
    }

    fn replicas(&self, group: GroupId) -> impl Iterator<Item = &Replica> {
        self.survivors.iter().filter_map(move |it| it.groups.get(&group))
    }

    /// The number of committed entries that a replica has received.
    fn received(&self, group: GroupId, replica: &Replica) -> u64 {
        replica.leaders.iter().zip(&self.committed[&group]).take_while(|(own, right)| own == right).count()
            as u64
    }

    fn has_intact_entry(&self, group: GroupId, index: u64) -> bool {
        self.survivors.iter().any(|survivor| {
            let Some(replica) = survivor.groups.get(&group) else { return false };
            let is_missing = survivor.lacks_second_segment && (index - 1) / SEGMENT_ENTRIES == 1;
            (replica.purged + 1..=self.received(group, replica)).contains(&index)
                && !replica.corrupt_entries.contains(&index)
                && !is_missing
        })
    }

    /// The last committed entry that intact copies reach without a gap.
    fn reachable(&self, group: GroupId) -> u64 {
        let has_part = |index, part| {
            self.replicas(group).any(|it| it.snapshot == index && it.corrupt_snapshot != Some(part))
        };
        let is_intact =
            |index: &u64| [Manifest, FirstChunk, LastChunk].iter().all(|part| has_part(*index, *part));
        let start = match self.layout {
            Layout::External => self.survivors[0].groups.get(&group).map(|it| it.snapshot),
            _ => self.replicas(group).map(|it| it.snapshot).filter(is_intact).max(),
        };
        (start.unwrap_or(0)..).find(|index| !self.has_intact_entry(group, index + 1)).unwrap()
    }

    fn check_entries(&self, engine: &Engine<MemVfs>, group: GroupId, last: u64) {
        let entry = |index: u64| self.layout.entry(group, index, self.committed[&group][index as usize - 1]);
        let expected: Vec<_> = (engine.group(group).unwrap().first.0..=last).map(entry).collect();
        assert!(entries(engine, group).starts_with(&expected), "a reachable entry is dropped");
    }

    fn check_contents(&self, engine: &Engine<MemVfs>, group: GroupId) {
        self.check_entries(engine, group, self.reachable(group));
        let status = engine.group(group).unwrap();
        let start = status.purged.index.0;
        assert_eq!(status.commit, status.last.index);
        if start > 0 && self.layout == Layout::External {
            assert_eq!(status.snapshot.unwrap().digest, digest_of(1), "the snapshot is another node's");
        } else if start > 0 {
            let mut content = Vec::new();
            engine
                .snapshot_reader(self.layout.snapshot_group(group))
                .unwrap()
                .read_to_end(&mut content)
                .unwrap();
            assert!(content == state(group, start), "the log does not continue the snapshot");
        }
        let own = self.replicas(group).next().unwrap().records.iter().find(|(key, _)| *key == "own");
        assert_eq!(engine.record(group, "own").unwrap(), own.map(|(_, value)| value.clone()));
        assert_eq!(engine.records(group, HISTORY).unwrap().len(), 1, "a record of the old history is kept");
    }

    fn check_report(&self, log: &SalvagedGroup) {
        let group = log.group;
        let received = self.replicas(group).map(|it| self.received(group, it)).max().unwrap();
        let reported: Vec<_> = log.lost.iter().chain(&log.unconfirmed).collect();
        for index in log.last.index.0.min(self.reachable(group)) + 1..=received {
            assert!(reported.iter().any(|it| it.contains(&Index(index))), "a loss is not reported");
        }
        // An uncommitted tail that no survivor contradicts may have been acknowledged.
        let has_tail = self
            .replicas(group)
            .any(|it| self.received(group, it) == received && it.leaders.len() as u64 > received);
        assert!(
            reported.is_empty() || has_tail || self.reachable(group) < received,
            "a needless loss: {log:?}"
        );
    }

    /// Zeros sectors of the last source, whatever they hold. That must cost nothing that the others have, and nothing silently.
    fn check_zeroed_sectors(mut self, mut disks: Vec<MemVfs>, rng: &mut Rng) {
        let mut image = disks.pop().unwrap().image();
        for name in names_ending(&image, ".seg") {
            let start = 512 * rng.usize(..40);
            let len = 512 * rng.usize(..40);
            edit(&mut image, &name, |bytes| {
                bytes.iter_mut().skip(start).take(len).for_each(|byte| *byte = 0)
            });
        }
        let zeroed = Founding::of_vfs(MemVfs::from_image(image), NEW_CLUSTER).unwrap();
        let founding = founding(&disks).and(zeroed).accept_loss();
        let has_loss = founding.dry_run().unwrap().has_loss();
        if has_loss {
            self.survivors.pop();
        }
        let founded = found(&founding);
        for group in self.committed.keys().copied() {
            let received = self.replicas(group).map(|it| self.received(group, it)).max().unwrap_or(0);
            let needed = if has_loss { self.reachable(group) } else { received };
            if needed > 0 {
                self.check_entries(founded.as_ref().unwrap(), group, needed);
            }
        }
    }

    fn check_strangers_are_refused(&self, disks: &[MemVfs], rng: &mut Rng) {
        let mut stranger = Survivor { compresses: false, ..self.survivors[0].clone() };
        let cluster = rng.u64(1..=2);
        if cluster == 1 {
            rng.choice(stranger.groups.values_mut()).unwrap().records = vec![(HISTORY, vec![8; 8])];
        }
        let mut disks = disks.to_vec();
        disks.insert(rng.usize(..=disks.len()), MemVfs::from_image(stranger.store(self.layout, cluster, 9)));
        let refused = found(&founding(&disks).accept_loss()).err();
        assert!(matches!(refused, Some(Error::InvalidOption { .. })), "{refused:?}");
    }
}

fn check(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let case = Case::random(&mut rng);
    if std::env::var_os("SEAWALL_SEED").is_some() {
        println!("seed {seed}: {case:?}");
    }
    let disks = disks(case.layout, &case.survivors);
    match rng.u8(..12) {
        0 => return case.check_strangers_are_refused(&disks, &mut rng),
        1..=3 if disks.len() > 1 => return case.check_zeroed_sectors(disks, &mut rng),
        _ => {}
    }
    let before: Vec<_> = disks.iter().map(|disk| disk.image()).collect();
    let mut founding = founding(&disks);
    let report = founding.dry_run().unwrap();
    let groups = || case.committed.keys().copied().filter(|group| case.replicas(*group).count() > 0);
    assert!(report.logs().map(|log| log.group).eq(groups()), "a group is dropped");
    report.logs().for_each(|log| case.check_report(log));
    if report.has_loss() {
        let is_explained = report.logs().any(|log| log.lost.is_some() || log.unconfirmed.is_some());
        assert!(
            is_explained || case.survivors.iter().any(|it| it.is_recovering),
            "a needless loss: {report:?}"
        );
        assert!(
            matches!(found(&founding), Err(Error::LossNotAccepted { report: named }) if *named == report)
        );
        founding = founding.accept_loss();
    }
    if groups().any(|group| case.reachable(group) > 0) {
        let engine = found(&founding).unwrap();
        groups().for_each(|group| case.check_contents(&engine, group));
    }
    assert!(disks.iter().map(|disk| disk.image()).eq(before), "a source was changed");
}

#[test]
fn every_reachable_entry_survives_and_every_other_is_reported() {
    let number = |name, default: u64| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first = number("SEAWALL_SEED", 1);
    let seeds = first..first + number("SEAWALL_FOUNDINGS", 200);
    let failed: Vec<_> = seeds.filter(|seed| std::panic::catch_unwind(|| check(*seed)).is_err()).collect();
    assert!(
        failed.is_empty(),
        "{} seeds failed; replay the first with: SEAWALL_SEED={} SEAWALL_FOUNDINGS=1 cargo test -p seawall --test integration \
         founding::generated",
        failed.len(),
        failed[0]
    );
}

#[test]
fn a_lost_snapshot_does_not_confirm_the_entries_of_another_leader_of_its_term() {
    check(2499);
}

#[test]
fn a_destroyed_snapshot_pointer_is_not_taken_for_another_history() {
    check(5479);
}

#[test]
fn retained_entries_after_a_missing_segment_are_kept() {
    check(9460);
}
