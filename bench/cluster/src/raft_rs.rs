//! A three-node raft-rs cluster with one thread per node and the same event loop for every store.
//! A write counts when the leader applies it; its client then proposes the next.
//!
//! Each node periodically records a snapshot and compacts its log. The leader keeps the entries that a follower still
//! needs, so no snapshot is ever sent.

mod stores;

use std::collections::VecDeque;
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use raft::eraftpb::{ConfState, Entry, Message};
use raft::{Config, RawNode, Ready, StateRole, Storage};
use seawall_bench::results::Figures;
use seawall_bench::sample::Latencies;

use crate::measure::{Load, Measurement, PATIENCE, RETAINED_ENTRIES, SNAPSHOT_INTERVAL};

const NODES: [u64; 3] = [1, 2, 3];
const TICK: Duration = Duration::from_millis(100);

/// The write operations that the event loop needs from a store.
pub(crate) trait Store: Storage + Send + Sized {
    /// A new store whose log begins after a snapshot at index 1.
    fn create(dir: &Path, node: u64, members: ConfState) -> Result<Self>;
    /// Writes the entries and hard state of a `Ready`, and syncs if it requires that.
    fn persist(&self, ready: &Ready) -> Result<()>;
    /// Writes a commit index, which needs no sync.
    fn commit(&self, index: u64) -> Result<()>;
    /// Records that the state machine has a snapshot at `applied`, and drops the entries up to and including `upto`.
    fn compact(&self, applied: u64, upto: u64) -> Result<()>;
}

/// `None` shuts the node down.
type Mail = Option<Message>;

struct Node<S: Store> {
    raw: RawNode<S>,
    inbox: Receiver<Mail>,
    peers: Vec<Sender<Mail>>,
    ticked: Instant,
    snapshot_index: u64,
}

impl<S: Store> Node<S> {
    /// Steps raft with the queued messages, waiting up to a tick for one if idle. Returns `false` on shutdown.
    fn receive(&mut self) -> bool {
        let first = if self.raw.has_ready() { None } else { self.inbox.recv_timeout(TICK).ok() };
        for mail in first.into_iter().chain(self.inbox.try_iter()) {
            let Some(message) = mail else { return false };
            // Raft rejects stale messages.
            drop(self.raw.step(message));
        }
        if self.ticked.elapsed() >= TICK {
            self.ticked = Instant::now();
            self.raw.tick();
        }
        true
    }

    /// Handles a `Ready`, if there is one, and returns the committed entries.
    fn turn(&mut self) -> Result<Vec<Entry>> {
        if !self.raw.has_ready() {
            return Ok(Vec::new());
        }
        let mut ready = self.raw.ready();
        self.send(ready.take_messages());
        self.raw.store().persist(&ready)?;
        self.send(ready.take_persisted_messages());
        let mut committed = ready.take_committed_entries();
        let mut light = self.raw.advance(ready);
        light.commit_index().map_or(Ok(()), |index| self.raw.store().commit(index))?;
        self.send(light.take_messages());
        committed.append(&mut light.take_committed_entries());
        self.raw.advance_apply();
        self.compact()?;
        Ok(committed)
    }

    /// Takes a snapshot and compacts the log, if enough entries were applied since the last one.
    fn compact(&mut self) -> Result<()> {
        let raft = &self.raw.raft;
        let applied = raft.raft_log.applied;
        if applied < self.snapshot_index + SNAPSHOT_INTERVAL {
            return Ok(());
        }
        self.snapshot_index = applied;
        let replicas = raft.prs().iter().filter(|_| raft.state == StateRole::Leader);
        let upto = replicas.map(|(_, progress)| progress.matched).fold(applied - RETAINED_ENTRIES, u64::min);
        self.raw.store().compact(applied, upto)
    }

    fn send(&self, messages: Vec<Message>) {
        for message in messages {
            // The send fails if the peer has shut down.
            drop(self.peers[message.to as usize - 1].send(Some(message)));
        }
    }

    fn follow(mut self) -> Result<()> {
        while self.receive() {
            self.turn()?;
        }
        Ok(())
    }

    fn lead(&mut self, dir: &Path, load: Load) -> Result<Figures> {
        let until = Instant::now() + PATIENCE;
        self.raw.campaign()?;
        while self.turn()?.is_empty() {
            ensure!(self.receive() && Instant::now() < until, "the first node is not elected");
        }
        let commands = load.commands();
        let measurement = Measurement::begin(dir)?;
        measurement.end(load, self.write(load, &commands)?)
    }

    /// Runs the clients for the duration of the workload, and returns their latencies.
    fn write(&mut self, load: Load, commands: &[String]) -> Result<Latencies> {
        let (until, mut sent, mut latencies) = (load.until(), VecDeque::new(), Latencies::default());
        loop {
            ensure!(self.raw.raft.state == StateRole::Leader, "the first node lost leadership");
            while sent.len() < load.clients && Instant::now() < until {
                let command = &commands[(latencies.count() as usize + sent.len()) % commands.len()];
                sent.push_back(Instant::now());
                self.raw.propose(Vec::new(), command.clone().into_bytes())?;
            }
            if sent.is_empty() || !self.receive() {
                return Ok(latencies);
            }
            let applied = self.turn()?.len();
            sent.drain(..applied).for_each(|sent| latencies.record(sent.elapsed()));
        }
    }
}

/// Runs the workload on three nodes, each with a store in its own subdirectory of `dir`.
pub(crate) fn run<S: Store>(dir: &Path, load: Load) -> Result<Figures> {
    let (peers, inboxes): (Vec<_>, Vec<_>) = NODES.map(|_| channel()).into_iter().unzip();
    let node = |(id, inbox): (u64, _)| {
        let store = S::create(&dir.join(id.to_string()), id, (NODES, []).into())?;
        let config = Config {
            id,
            applied: 1,
            heartbeat_tick: 2,
            // A long timeout keeps a busy disk from triggering an election.
            election_tick: 40,
            max_size_per_msg: 1 << 20,
            batch_append: true,
            ..Config::default()
        };
        let raw = RawNode::new(&config, store, &slog::Logger::root(slog::Discard, slog::o!()))?;
        Ok(Node { raw, inbox, peers: peers.clone(), ticked: Instant::now(), snapshot_index: 1 })
    };
    let mut nodes = NODES.into_iter().zip(inboxes).map(node).collect::<Result<Vec<_>>>()?;
    let mut leader = nodes.remove(0);
    std::thread::scope(|scope| {
        let followers: Vec<_> = nodes.into_iter().map(|node| scope.spawn(|| node.follow())).collect();
        let sample = leader.lead(dir, load);
        peers.iter().for_each(|peer| drop(peer.send(None)));
        followers.into_iter().try_for_each(|node| node.join().expect("a node does not panic")).and(sample)
    })
}
