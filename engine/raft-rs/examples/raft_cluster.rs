//! Three nodes of raft-rs in one process, two groups each: elect, write, snapshot, restart all, read.
//!
//! `cargo run --release -p seawall-raft --example raft_cluster`
//!
//! The loop of a node is [`Member::turn`]. The readies of all its groups share one fsync, and persisted messages are
//! sent only after it. A group whose `Ready` is refused, for example on a full disk, restarts while the others continue.
#![expect(
    clippy::field_reassign_with_default,
    reason = "the codecs generate different structs, which are made alike only this way"
)]

use std::collections::BTreeMap;
use std::io::{self, BufRead};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use raft::eraftpb::{ConfState, Entry, EntryType, Message, SnapshotMetadata};
use raft::{Config, RawNode, StateRole, Storage};
use seawall::{CreateOptions, Engine, Options};
use seawall_raft::{Group, StateMachine, Writer, is_recoverable};

const NODES: std::ops::RangeInclusive<u64> = 1..=3;
const GROUPS: std::ops::RangeInclusive<u64> = 1..=2;

/// A message and the group that it belongs to.
type Mail = (u64, Message);

/// One group of a node.
struct Replica {
    raw: RawNode<Group>,
    /// Set when a `Ready` was refused. `raw` must not be used until it is replaced.
    stopped: bool,
    machine: Machine,
}

/// A state machine of keys and values. Its snapshot has a line for each key.
#[derive(Default)]
struct Machine {
    values: BTreeMap<String, String>,
    applied: u64,
    conf: ConfState,
}

/// One node.
struct Member {
    engine: Arc<Engine>,
    replicas: BTreeMap<u64, Replica>,
}

fn set(command: &str) -> Option<(String, String)> {
    command.split_once('=').map(|(key, value)| (key.into(), value.into()))
}

impl StateMachine for Machine {
    fn applied(&self) -> (u64, ConfState) {
        (self.applied, self.conf.clone())
    }

    fn load(&mut self, metadata: &SnapshotMetadata, data: &mut dyn BufRead) -> io::Result<()> {
        let values = io::read_to_string(data)?.lines().filter_map(set).collect();
        *self = Self { values, applied: metadata.index, conf: metadata.get_conf_state().clone() };
        Ok(())
    }
}

fn start(group: &Group, node: u64, machine: &mut Machine) -> raft::Result<RawNode<Group>> {
    let config = Config { id: node, election_tick: 10, heartbeat_tick: 3, ..Config::default() };
    group.start(&config, machine, &slog::Logger::root(slog::Discard, slog::o!()))
}

impl Replica {
    fn open(engine: &Arc<Engine>, node: u64, id: u64) -> Result<Self> {
        let group = Group::open(engine, id)?;
        let mut conf = ConfState::default();
        conf.voters = NODES.collect();
        group.bootstrap(&conf, b"")?;
        let mut machine = Machine::default();
        // This loads the snapshot, and raft delivers the committed entries after it again.
        let raw = start(&group, node, &mut machine)?;
        Ok(Self { raw, stopped: false, machine })
    }

    /// Stops this group after a recoverable error. Any other error stops the node.
    fn stop(&mut self, error: raft::Error) -> Result<()> {
        ensure!(is_recoverable(&error), error);
        eprintln!("a group of node {} stops: {error}", self.raw.raft.id);
        self.stopped = true;
        Ok(())
    }

    /// Restarts a stopped group, and saves a snapshot if a follower needs one or the disk is nearly full.
    fn maintain(&mut self) -> raft::Result<()> {
        let group = self.raw.store().clone();
        if self.stopped {
            // This fails while the group is blocked. A real node leaves the repair to a `Supervisor`.
            self.raw = start(&group, self.raw.raft.id, &mut self.machine)?;
            self.stopped = false;
        }
        let applied = self.machine.applied;
        let is_wanted = group.snapshot_wanted().is_some_and(|index| index <= applied);
        let frees_space = group.engine().is_low_on_space() && group.first_index()? <= applied;
        if is_wanted || frees_space { self.snapshot() } else { Ok(()) }
    }

    fn apply(&mut self, entries: Vec<Entry>) -> Result<()> {
        for entry in entries {
            self.machine.applied = entry.index;
            match entry.get_entry_type() {
                EntryType::EntryNormal => {
                    self.machine.values.extend(set(std::str::from_utf8(&entry.data)?));
                }
                other => anyhow::bail!("the example proposes no {other:?}"),
            }
        }
        Ok(())
    }

    /// Saves the state machine as a snapshot, and drops the entries that it covers.
    fn snapshot(&self) -> raft::Result<()> {
        let group = self.raw.store();
        let Machine { values, applied, conf } = &self.machine;
        let text: String = values.iter().map(|(key, value)| format!("{key}={value}\n")).collect();
        group.save_snapshot(*applied, conf, text.as_bytes())?;
        group.compact(*applied)
    }
}

impl Member {
    fn open(dir: &Path, node: u64) -> Result<Self> {
        let options = Options { expect: Some((1, node)), ..Options::default() };
        let (engine, report) = Engine::open(dir.join(node.to_string()), options)?;
        ensure!(report.lost.is_empty(), "node {node}: {report}");
        let engine = Arc::new(engine);
        let replicas = GROUPS.map(|id| Ok((id, Replica::open(&engine, node, id)?)));
        let replicas = replicas.collect::<Result<_>>()?;
        Ok(Self { engine, replicas })
    }

    /// Handles the readies of all groups, and returns the messages to send.
    fn turn(&mut self) -> Result<Vec<Mail>> {
        let mut out = Vec::new();
        let mut readies = BTreeMap::new();
        let mut writer = Writer::new(&self.engine);
        for (id, replica) in &mut self.replicas {
            match replica.maintain() {
                Err(error) if !is_recoverable(&error) => return Err(error.into()),
                _ if replica.stopped || !replica.raw.has_ready() => continue,
                _ => {}
            }
            let mut ready = replica.raw.ready();
            out.extend(ready.take_messages().into_iter().map(|message| (*id, message)));
            if let Err(error) = writer.ready(replica.raw.store(), &ready) {
                replica.stop(error)?;
                continue;
            }
            if !ready.snapshot().is_empty() {
                let mut data = replica.raw.store().snapshot_reader()?;
                replica.machine.load(ready.snapshot().get_metadata(), &mut data)?;
            }
            replica.apply(ready.take_committed_entries())?;
            readies.insert(*id, ready);
        }
        // One fsync for all groups, or none if no ready needs one.
        let (written, refused) = writer.submit_partial()?;
        written.wait()?;
        for refused in refused {
            readies.remove(&refused.group);
            self.replicas.get_mut(&refused.group).context("a group of this node")?.stop(refused.error)?;
        }
        let mut writer = Writer::new(&self.engine);
        for (id, mut ready) in readies {
            out.extend(ready.take_persisted_messages().into_iter().map(|message| (id, message)));
            let replica = self.replicas.get_mut(&id).context("a group of this node")?;
            let mut light = replica.raw.advance(ready);
            if let Some(commit) = light.commit_index() {
                writer.commit(replica.raw.store(), commit)?;
            }
            out.extend(light.take_messages().into_iter().map(|message| (id, message)));
            replica.apply(light.take_committed_entries())?;
            replica.raw.advance_apply();
        }
        // Saving these commit indexes is optional, so a refusal is ignored. They cause no fsync of their own.
        writer.submit_partial()?.0.wait()?;
        Ok(out)
    }
}

struct Cluster {
    members: BTreeMap<u64, Member>,
}

impl Cluster {
    fn open(dir: &Path) -> Result<Self> {
        let members = NODES.map(|node| Ok((node, Member::open(dir, node)?)));
        Ok(Self { members: members.collect::<Result<_>>()? })
    }

    /// Closes every store. A handle that is still held would make it an unclean close.
    fn close(self) -> Result<()> {
        for (node, Member { engine, replicas }) in self.members {
            drop(replicas);
            let engine = Arc::into_inner(engine);
            engine.with_context(|| format!("node {node} still holds its store"))?.close()?;
        }
        Ok(())
    }

    /// Lets time pass and messages flow until `done`.
    fn run(&mut self, what: &str, mut done: impl FnMut(&mut Self) -> Result<bool>) -> Result<()> {
        for _ in 0..20_000 {
            if done(self)? {
                return Ok(());
            }
            let mut mail = Vec::new();
            for member in self.members.values_mut() {
                for replica in member.replicas.values_mut().filter(|replica| !replica.stopped) {
                    replica.raw.tick();
                }
                mail.extend(member.turn()?);
            }
            for (group, message) in mail {
                let to = self.members.get_mut(&message.to).context("a node")?;
                if let Some(replica) = to.replicas.get_mut(&group).filter(|replica| !replica.stopped) {
                    // Raft refuses outdated messages, which is harmless.
                    drop(replica.raw.step(message));
                }
            }
        }
        anyhow::bail!("waited too long for {what}")
    }

    fn leader(&mut self, group: u64) -> Option<(u64, &mut Replica)> {
        let led = |replica: &Replica| !replica.stopped && replica.raw.raft.state == StateRole::Leader;
        let replicas = self.members.iter_mut().map(|(node, m)| (*node, m.replicas.get_mut(&group)));
        replicas.filter_map(|(node, replica)| Some((node, replica?))).find(|(_, replica)| led(replica))
    }

    fn elect(&mut self) -> Result<()> {
        self.run("leaders", |cluster| Ok({ GROUPS }.all(|group| cluster.leader(group).is_some())))?;
        for group in GROUPS {
            let (node, _) = self.leader(group).context("just seen")?;
            println!("group {group}: elected node {node}");
        }
        Ok(())
    }

    /// Writes keys in every group and waits until every node has applied them.
    fn write(&mut self, keys: std::ops::Range<u32>) -> Result<()> {
        for key in keys.clone() {
            for group in GROUPS {
                self.run("a leader", |cluster| Ok(cluster.leader(group).is_some()))?;
                let (_, leader) = self.leader(group).context("just seen")?;
                let command = format!("key {key:04}=value {key} of {group}").into_bytes();
                // Refuses a command that is too large, and any command while the disk is nearly full.
                leader.raw.store().check_proposal(&[], &command)?;
                leader.raw.propose(Vec::new(), command)?;
            }
        }
        let count = keys.end as usize;
        self.run("all applied", |cluster| {
            let mut replicas = cluster.members.values().flat_map(|member| member.replicas.values());
            Ok(replicas.all(|replica| replica.machine.values.len() == count))
        })
    }
}

fn main() -> Result<()> {
    let dir = tempfile::tempdir()?;
    for node in NODES {
        let create = CreateOptions { segment_bytes: 4 << 20, ..CreateOptions::new(1, node) };
        Engine::create(dir.path().join(node.to_string()), &create)?;
    }
    let mut cluster = Cluster::open(dir.path())?;
    cluster.elect()?;
    cluster.write(0..100)?;
    println!("wrote 100 values in each group");
    for replica in cluster.members.values().flat_map(|member| member.replicas.values()) {
        replica.snapshot()?;
    }
    println!("each took its snapshots");
    cluster.write(100..120)?;
    cluster.close()?;
    println!("stopped all");

    let mut cluster = Cluster::open(dir.path())?;
    cluster.elect()?;
    cluster.write(120..121)?;
    for group in GROUPS {
        let (_, leader) = cluster.leader(group).context("a leader")?;
        ensure!(
            leader.machine.values.len() == 121,
            "{} values of 121 are there",
            leader.machine.values.len()
        );
        ensure!(leader.machine.values["key 0042"] == format!("value 42 of {group}"), "a value changed");
    }
    println!("read 121 values of each group back");
    cluster.close()
}
