//! The faults. Each starts on a healthy cluster, undoes what it did, and returns whether it took effect.
//!
//! Every fault but `disaster` leaves an intact copy of all data, and the votes of a majority.

mod corruption;
mod disaster;
mod platform;
mod quorum;

use std::ops::Range;
use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::Signal;

use crate::bugs::Bug;
use crate::cluster::Cluster;
use crate::command::STALL_TIMEOUT;
use crate::conditions::Condition;
use crate::damage::Harm;
use crate::history::Action;
use crate::machines::{Disk, Lose};
use crate::observer::metric;

/// Long enough for an election on an idle machine.
const ELECTION: Duration = Duration::from_millis(1500);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Fault {
    /// One node loses power
    PowerOne,
    /// The nodes lose power in turn, each as soon as the last one is switched on
    PowerRolling,
    /// All nodes lose power at once
    PowerAll,
    /// All disks hang, and then all nodes lose power
    PowerHungDisks,
    /// The leader's disk hangs, it loses power, and it restarts before the others can elect a new one
    PowerHungLeader,
    /// All nodes lose power during an election in which the disks hang
    PowerElection,
    /// A deposed leader loses power just after it has truncated its log
    PowerTruncation,
    /// A process is killed, and keeps its unsynced writes
    Kill,
    /// A process is stopped and continued
    Pause,
    /// A minority is separated from the rest, or from only a part of it
    Partition,
    /// A node can call the others but cannot be called, or the reverse
    OneWay,
    /// Writes or syncs fail with EIO
    DiskError,
    /// Writes and syncs block
    DiskHang,
    /// The disk of one node, or of all, is full
    DiskFull,
    /// Bits are flipped in the files of one node
    BitFlip,
    /// A node loses its disk, and is started as a replacement
    LostDisk,
    /// The leader loses its disk, and can then reach only nodes that lack its last writes
    LostDiskLagging,
    /// A member is removed and a new one is added, in most rounds with a power loss during each change
    Membership,
    /// A rolling upgrade to --other-build, and a rolling rollback
    Upgrade,
    /// A network fault, a disk fault and a process fault overlap
    Combined,
    /// The disks of a bare majority hang, and no write may succeed
    HungMajority,
    /// Only the leader's disk is full, and another node must take over
    LeaderDiskFull,
    /// A sector of the log or the snapshot is zeroed on one or two nodes, running or stopped
    ZeroedSector,
    /// A sector of the log or the snapshot cannot be read on one or two nodes, running or stopped
    UnreadableSector,
    /// A node falls behind and needs a snapshot of many chunks, and then two nodes lose a chunk each
    LargeSnapshot,
    /// A majority is lost, a new cluster is founded from the survivor, and an old node returns
    Disaster,
    /// A volume and its guard file go back to an image, and the node can then reach only nodes that lack its last writes
    RevertedVolume,
    /// A copy of a running node starts at another address
    ClonedMachine,
}

impl Fault {
    /// etcd does not claim to survive a damaged disk without an operator.
    pub fn applies_to_etcd(self) -> bool {
        !matches!(
            self,
            Self::DiskError
                | Self::DiskFull
                | Self::BitFlip
                | Self::LostDisk
                | Self::LostDiskLagging
                | Self::Upgrade
                | Self::LargeSnapshot
        ) && !self.needs_supervisor()
    }

    /// Release ea81978 does not claim to survive these.
    pub fn needs_supervisor(self) -> bool {
        matches!(self, Self::LeaderDiskFull | Self::ZeroedSector | Self::UnreadableSector | Self::Disaster)
    }

    /// `round` counts the earlier injections of this fault. Even rounds hit the leader.
    pub fn inject(self, cluster: &mut Cluster<'_>, seed: u64, round: usize) -> Result<bool> {
        let (leader, mut rng) = (cluster.require_leader(&cluster.all())?, fastrand::Rng::with_seed(seed));
        let mut order = cluster.others(&[leader]);
        rng.shuffle(&mut order);
        order.insert(if round.is_multiple_of(2) { 0 } else { rng.usize(1..=order.len()) }, leader);
        let mut scene = Scene { cluster, rng, round, leader, target: order[0], order };
        match self {
            Self::PowerOne => {
                let (off, duration) = (scene.power_off(vec![scene.target]), scene.duration(200..1200));
                scene.hold_on_minority(off, duration)
            }
            Self::PowerRolling => scene.power_rolling(),
            Self::PowerAll => scene.power_loss(scene.cluster.all(), 200..400),
            Self::PowerHungDisks => scene.power_hung_disks(),
            Self::PowerHungLeader => scene.power_hung_leader(),
            Self::PowerElection => scene.power_election(),
            Self::PowerTruncation => scene.power_truncation(),
            Self::Kill => scene.hold_on_target(Condition::Killed, 200..1200),
            Self::Pause => scene.hold_on_target(Condition::Paused, 1000..2200),
            Self::Partition | Self::OneWay => {
                let cut =
                    if self == Self::Partition { scene.partition() } else { scene.one_way(scene.target) };
                scene.hold_on_minority(cut, ELECTION + ELECTION / 3)
            }
            Self::DiskError => scene.disk_error(),
            Self::DiskHang => scene.disk_hang(),
            Self::DiskFull => scene.disk_full(),
            Self::BitFlip => scene.bit_flip(),
            Self::LostDisk if scene.target == leader => scene.lost_leader_disk(),
            Self::LostDisk => scene.lost_follower_disk(),
            Self::LostDiskLagging => scene.forget_while_others_lag(leader, |_| Ok(())),
            Self::Membership => {
                let cut_after =
                    (!round.is_multiple_of(3)).then(|| Duration::from_millis(scene.rng.u64(..20)));
                scene.cluster.exchange_member(scene.target, scene.order[1], cut_after)
            }
            Self::Upgrade => {
                Ok(scene.cluster.roll_out(&scene.order, true)?
                    & scene.cluster.roll_out(&scene.order, false)?)
            }
            Self::Combined => scene.combined(),
            Self::HungMajority => scene.hung_majority(),
            Self::LeaderDiskFull => scene.leader_disk_full(),
            Self::ZeroedSector => scene.bad_sectors(Harm::Zeroed),
            Self::UnreadableSector => scene.bad_sectors(Harm::Unreadable),
            Self::LargeSnapshot => scene.large_snapshot(),
            Self::Disaster => scene.disaster(),
            Self::RevertedVolume => scene.reverted_volume(),
            Self::ClonedMachine => scene.cloned_machine(),
        }
    }
}

/// The metric follows the start of Raft with a delay.
fn has_caught_up(cluster: &mut Cluster<'_>, node: usize) -> Result<bool> {
    let is_counted =
        |_: &Cluster<'_>| metric(node, "completed_replacements").is_some_and(|count| count > 0.0);
    cluster.wait_at_most(Duration::from_millis(500), is_counted)
}

/// The choices for one injection.
struct Scene<'s, 'a> {
    cluster: &'s mut Cluster<'a>,
    rng: fastrand::Rng,
    round: usize,
    leader: usize,
    target: usize,
    /// All nodes in a random order, starting with `target`.
    order: Vec<usize>,
}

impl Scene<'_, '_> {
    fn sleep(&mut self, milliseconds: Range<u64>) -> Result<()> {
        self.cluster.sleep(Duration::from_millis(self.rng.u64(milliseconds)))
    }

    fn duration(&mut self, milliseconds: Range<u64>) -> Duration {
        Duration::from_millis(self.rng.u64(milliseconds))
    }

    fn hold_on_target(
        &mut self,
        condition: impl FnOnce(usize) -> Condition,
        milliseconds: Range<u64>,
    ) -> Result<bool> {
        let duration = self.duration(milliseconds);
        self.hold_on_minority(condition(self.target), duration)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.usize(..choices.len())]
    }

    fn power_off(&mut self, nodes: Vec<usize>) -> Condition {
        Condition::PowerOff(nodes, self.pick(&[Lose::Random, Lose::Random, Lose::All]))
    }

    fn power_loss(&mut self, nodes: Vec<usize>, milliseconds: Range<u64>) -> Result<bool> {
        let duration = self.duration(milliseconds);
        self.power_off(nodes).hold(self.cluster, duration)
    }

    fn power_rolling(&mut self) -> Result<bool> {
        let mut took_effect = true;
        for node in self.order.clone() {
            took_effect &= self.power_loss(vec![node], 150..300)?;
            self.sleep(0..300)?;
        }
        Ok(took_effect)
    }

    /// Whatever is acknowledged while every disk hangs cannot be durable.
    fn power_hung_disks(&mut self) -> Result<bool> {
        let hung = Condition::Disk(self.cluster.all(), Disk::Hang).begin(self.cluster)?;
        self.sleep(400..700)?;
        let off = Condition::PowerOff(self.cluster.all(), Lose::All).begin(self.cluster)?;
        Ok(hung.end(self.cluster)? & off.end(self.cluster)?)
    }

    /// The followers commit entries that the leader then loses, and a partition keeps them from electing another.
    fn power_hung_leader(&mut self) -> Result<bool> {
        let followers = self.cluster.others(&[self.leader]);
        let (one, other) = followers.split_at(followers.len() / 2);
        let split = Condition::Partition(one.to_vec(), other.to_vec()).begin(self.cluster)?;
        let hung = Condition::Disk(vec![self.leader], Disk::Hang).begin(self.cluster)?;
        self.sleep(400..700)?;
        let off = Condition::PowerOff(vec![self.leader], Lose::All).begin(self.cluster)?;
        let took_effect = hung.end(self.cluster)? & off.end(self.cluster)?;
        self.cluster.require_status(self.leader)?;
        self.sleep(300..500)?;
        // It drops packets only if a follower has tried to be elected meanwhile.
        split.end(self.cluster)?;
        Ok(took_effect)
    }

    /// Lets a node report the state that it recovered, before any election can change it.
    fn start_alone(&mut self, node: usize) -> Result<()> {
        self.cluster.power_on(&[node])?;
        // etcd serves nothing until it has a quorum.
        if self.cluster.options.etcd.is_some() {
            self.sleep(300..400)
        } else {
            self.cluster.require_status(node)
        }
    }

    /// No vote of this election can be durable, so none may be acted on.
    fn power_election(&mut self) -> Result<bool> {
        let followers = self.cluster.others(&[self.leader]);
        let isolated = Condition::isolate(self.cluster, &[self.leader]).begin(self.cluster)?;
        self.sleep(150..200)?;
        let hung = Condition::Disk(followers.clone(), Disk::Hang).begin(self.cluster)?;
        self.cluster.sleep(ELECTION)?;
        self.cluster.power_off(&self.cluster.all(), Lose::All)?;
        let took_effect = hung.end(self.cluster)? & isolated.end(self.cluster)?;
        let first = self.pick(&followers);
        self.start_alone(first)?;
        self.cluster.power_on(&self.cluster.others(&[first]))?;
        Ok(took_effect)
    }

    /// The isolated leader's clients give it entries that cannot commit. It has truncated them once it serves again.
    fn power_truncation(&mut self) -> Result<bool> {
        let isolated = Condition::isolate(self.cluster, &[self.leader]).begin(self.cluster)?;
        self.cluster.require_leader(&self.cluster.others(&[self.leader]))?;
        let was_isolated = isolated.end(self.cluster)?;
        self.cluster.require_service(&[self.leader])?;
        Ok(was_isolated & self.power_loss(vec![self.leader], 150..300)?)
    }

    fn partition(&mut self) -> Condition {
        let (minority, majority) = self.order.split_at(self.rng.usize(1..=self.order.len() / 2));
        // Sometimes one node remains that can reach both sides.
        let bridges = usize::from(self.rng.u32(..3) == 0);
        Condition::Partition(minority.to_vec(), majority[bridges..].to_vec())
    }

    fn one_way(&mut self, node: usize) -> Condition {
        let others = self.cluster.others(&[node]);
        if self.rng.bool() {
            Condition::OneWay(vec![node], others)
        } else {
            Condition::OneWay(others, vec![node])
        }
    }

    /// The server restarts on a cache that may hold data which the failed sync dropped. A power loss then reveals
    /// whether it relied on that data.
    fn disk_error(&mut self) -> Result<bool> {
        let disk = self.pick(&[Disk::Eio, Disk::SyncEio]);
        let took_effect = self.hold_on_target(|node| Condition::Disk(vec![node], disk), 200..1000)?;
        self.cluster.require_service(&[self.target])?;
        self.power_loss(vec![self.target], 0..100)?;
        Ok(took_effect)
    }

    /// A hang that outlasts the stall timeout must not keep the other nodes from serving.
    fn disk_hang(&mut self) -> Result<bool> {
        let hung = Condition::Disk(vec![self.target], Disk::Hang).begin(self.cluster)?;
        if self.rng.u32(..3) == 0 {
            self.sleep(300..1500)?;
        } else {
            self.cluster.sleep(STALL_TIMEOUT + STALL_TIMEOUT / 4)?;
            if self.cluster.options.etcd.is_none() {
                self.cluster.require_majority(&self.order[1..])?;
            }
        }
        hung.end(self.cluster)
    }

    /// The replacement loses power while it catches up, or soon after.
    fn lost_follower_disk(&mut self) -> Result<bool> {
        self.cluster.power_off(&[self.target], Lose::All)?;
        self.cluster.exchange_disk(self.target)?;
        self.cluster.servers[self.target].is_wanted = true;
        self.cluster.require_open_store(self.target)?;
        self.power_loss(vec![self.target], 0..100)?;
        self.cluster.require_status(self.target)?;
        // The count is 0 if the first process had already caught up.
        has_caught_up(self.cluster, self.target)
    }

    fn lost_leader_disk(&mut self) -> Result<bool> {
        let (cluster, node) = (&mut *self.cluster, self.target);
        let lost = cluster.now();
        // A power loss would add the time that crashcheck needs to compute a state, which is then erased anyway.
        cluster.shut_down(node, Signal::SIGKILL)?;
        let off = cluster.now();
        cluster.erase(node)?;
        cluster.servers[node].is_wanted = true;
        // A replacement starts Raft, and so answers Status and votes, only once it has caught up.
        cluster.require_status(node)?;
        let votes = cluster.now();
        cluster.require_service(&[node])?;
        let history = cluster.recorder.history();
        let writes = history.acknowledged_since(off).filter(|request| request.action != Action::Get);
        if let Some(written) = writes.map(|request| request.returned).min() {
            cluster.events.leader_replacements.push((written - lost, votes - lost));
        }
        drop(history);
        has_caught_up(cluster, node)
    }

    /// The node and the lagging ones are a majority. If it voted, they would elect a leader without its last writes. `prepare` gets
    /// its erased disk.
    fn forget_while_others_lag(
        &mut self,
        node: usize,
        prepare: impl FnOnce(&mut Cluster<'_>) -> Result<()>,
    ) -> Result<bool> {
        let cluster = &mut *self.cluster;
        let others: Vec<_> = self.order.iter().copied().filter(|other| *other != node).collect();
        let (lagging, current) = others.split_at(others.len() / 2);
        let behind = Condition::isolate(cluster, lagging).begin(cluster)?;
        cluster.sleep(Duration::from_millis(300))?;
        cluster.require_service(&[node])?;
        cluster.power_off(&cluster.others(lagging), Lose::Random)?;
        let took_effect = behind.end(cluster)?;
        if cluster.options.bug == Some(Bug::VotingReplacement) {
            Condition::PowerOff(lagging.into(), Lose::None).hold(cluster, Duration::ZERO)?;
        }
        cluster.exchange_disk(node)?;
        prepare(cluster)?;
        cluster.servers[node].is_wanted = true;
        cluster.require_open_store(node)?;
        cluster.sleep(ELECTION + ELECTION / 2)?;
        cluster.power_on(current)?;
        Ok(took_effect)
    }

    /// Takes effect if at least two of the three do.
    fn combined(&mut self) -> Result<bool> {
        let all = self.cluster.all();
        let (cut_off, disk_node, process) = (self.pick(&all), self.pick(&all), self.pick(&all));
        let network = if self.rng.bool() { self.partition() } else { self.one_way(cut_off) };
        let disks = [Disk::Hang, Disk::Eio, Disk::SyncEio, Disk::Full];
        let disk = if self.cluster.options.etcd.is_some() { Disk::Hang } else { self.pick(&disks) };
        let process = match self.rng.u32(..4) {
            0 => Condition::Killed(process),
            1 => Condition::Paused(process),
            2 => Condition::PowerOff(vec![process], Lose::Random),
            _ => Condition::PowerOff(all, Lose::Random),
        };
        let mut active = Vec::new();
        for condition in [Condition::Disk(vec![disk_node], disk), network, process] {
            active.push(condition.begin(self.cluster)?);
            self.sleep(200..700)?;
        }
        self.rng.shuffle(&mut active);
        let mut effects = 0;
        for condition in active {
            effects += u32::from(condition.end(self.cluster)?);
            self.sleep(0..500)?;
        }
        Ok(effects >= 2)
    }
}
