//! Many raft-rs groups in one loop. Their state machines are empty, and keep their own snapshots.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use raft::eraftpb::{ConfState, Message, Snapshot};
use raft::{Config, RawNode, StorageError};
use seawall::{CreateOptions, Engine, Options};
use seawall_raft::{Action, ExternalSnapshots, Group, Running, Supervisor, Wait, Writer};

use super::costs::{CALLS, TIMEOUTS};
use super::{Cluster, NODES, Start, VICTIM, corrupt_groups};

const TICK: Duration = Duration::from_millis(100);
const TICKS_PER_SECOND: usize = 10;

fn voters() -> ConfState {
    (NODES, []).into()
}

/// Creates three stores whose groups start from an empty snapshot, as the guide shows.
pub(super) fn bootstrap(dir: &Path, groups: u64) -> Result<()> {
    std::fs::create_dir(dir)?;
    for node in NODES {
        let dir = dir.join(node.to_string());
        Engine::create(&dir, &CreateOptions::new(1, node))?;
        let engine = Arc::new(Engine::open(&dir, Options::default())?.0);
        for id in 1..=groups {
            Group::open(&engine, id)?.bootstrap(&voters(), b"")?;
        }
        Arc::into_inner(engine).context("the store is in use")?.close()?;
    }
    Ok(())
}

#[derive(Default)]
struct Machine {
    applied: AtomicU64,
}

impl ExternalSnapshots for Machine {
    fn snapshot(&self, min_index: u64, _: u64) -> raft::Result<Snapshot> {
        let index = Some(self.applied.load(Relaxed)).filter(|index| *index >= min_index);
        let mut snapshot = Snapshot::default();
        snapshot.mut_metadata().index = index.ok_or(StorageError::SnapshotTemporarilyUnavailable)?;
        snapshot.mut_metadata().set_conf_state(voters());
        Ok(snapshot)
    }

    fn install(&self, snapshot: &Snapshot) -> raft::Result<()> {
        self.applied.store(snapshot.get_metadata().index, Relaxed);
        Ok(())
    }

    fn installed_index(&self) -> raft::Result<u64> {
        Ok(self.applied.load(Relaxed))
    }
}

struct Replica {
    raw: Option<RawNode<Group>>,
    supervisor: Option<Box<Supervisor>>,
    group: Group,
    machine: Arc<Machine>,
}

struct Node {
    replicas: Vec<Replica>,
    engine: Arc<Engine>,
}

impl Node {
    /// Writes the readies of all groups together, and returns their messages with the positions of their groups.
    fn handle_readies(&mut self) -> Result<Vec<(usize, Message)>> {
        let mut writer = Writer::new(&self.engine);
        let mut readies = Vec::new();
        for (nth, Replica { raw, machine, .. }) in self.replicas.iter_mut().enumerate() {
            let Some(raw) = raw.as_mut().filter(|raw| raw.has_ready()) else { continue };
            let ready = raw.ready();
            writer.ready(raw.store(), &ready)?;
            readies.push((nth, raw, machine, ready));
        }
        writer.submit()?.wait()?;
        let mut out = Vec::new();
        for (nth, raw, machine, mut ready) in readies {
            let messages = ready.take_messages().into_iter().chain(ready.take_persisted_messages());
            out.extend(messages.chain(raw.advance(ready).take_messages()).map(|message| (nth, message)));
            raw.advance_apply();
            machine.applied.store(raw.raft.raft_log.applied, Relaxed);
        }
        Ok(out)
    }
}

pub(super) struct RaftRs {
    dir: PathBuf,
    groups: u64,
    is_supervised: bool,
    nodes: BTreeMap<u64, Node>,
    ticks: usize,
}

impl RaftRs {
    pub(super) fn new(dir: &Path, groups: u64, is_supervised: bool) -> Self {
        Self { dir: dir.into(), groups, is_supervised, nodes: BTreeMap::new(), ticks: 0 }
    }

    fn step_all(&mut self, id: u64) -> Result<()> {
        let Some(mut node) = self.nodes.remove(&id) else { return Ok(()) };
        for (nth, replica) in node.replicas.iter_mut().enumerate() {
            let call = |to, request: &[u8]| {
                CALLS.fetch_add(1, Relaxed);
                let peer = self.nodes.get(&to);
                if peer.is_none() && id == VICTIM {
                    TIMEOUTS.fetch_add(1, Relaxed);
                }
                Some(peer?.replicas[nth].supervisor.as_ref()?.serve(request))
            };
            let mut action = Action::Wait(Wait::InProgress);
            while matches!(action, Action::Wait(Wait::InProgress)) {
                action = match &replica.supervisor {
                    Some(supervisor) => supervisor.step(replica.raw.as_ref().map(Running::of), call)?,
                    None => Action::Start,
                };
            }
            match (action, &mut replica.raw) {
                (Action::Start, None) => {
                    let applied = replica.group.applied()?;
                    let config = Config {
                        id,
                        applied,
                        heartbeat_tick: TICKS_PER_SECOND,
                        election_tick: 10_000,
                        ..Config::default()
                    };
                    let logger = slog::Logger::root(slog::Discard, slog::o!());
                    replica.raw = Some(RawNode::new(&config, replica.group.clone(), &logger)?);
                }
                (Action::Propose(token), Some(raw)) => raw.propose(token, Vec::new())?,
                (Action::Stop, raw) => *raw = None,
                _ => {}
            }
        }
        self.nodes.insert(id, node);
        Ok(())
    }

    /// Passes messages until none is left.
    fn exchange(&mut self) -> Result<()> {
        loop {
            let mut messages = Vec::new();
            for node in self.nodes.values_mut() {
                messages.extend(node.handle_readies()?);
            }
            if messages.is_empty() {
                return Ok(());
            }
            for (nth, message) in messages {
                let Some(Replica { raw: Some(raw), supervisor, .. }) =
                    self.nodes.get_mut(&message.to).map(|it| &mut it.replicas[nth])
                else {
                    continue;
                };
                if supervisor.as_ref().is_none_or(|supervisor| supervisor.admits(message.from)) {
                    raw.step(message)?;
                }
            }
        }
    }

    fn leaders(&mut self) -> impl Iterator<Item = &mut RawNode<Group>> {
        self.nodes
            .values_mut()
            .take(1)
            .flat_map(|node| &mut node.replicas)
            .flat_map(|replica| &mut replica.raw)
    }
}

impl Cluster for RaftRs {
    fn start(&mut self, node: u64, start: Start) -> Result<usize> {
        let dir = self.dir.join(node.to_string());
        if start != Start::Restart {
            Engine::create(
                &dir,
                &CreateOptions { replacement: start == Start::Replacement, ..CreateOptions::new(1, node) },
            )?;
        }
        let engine = Arc::new(Engine::open(&dir, Options::default())?.0);
        let corrupt = corrupt_groups(&engine)?;
        let mut writer = Writer::new(&engine);
        let mut replicas = Vec::new();
        for id in 1..=self.groups {
            let machine = Arc::<Machine>::default();
            let group = Group::open(&engine, id)?.with_external_snapshots(machine.clone())?;
            if start == Start::New {
                writer.applied(&group, 0, &voters())?;
            }
            let supervisor =
                self.is_supervised.then(|| Supervisor::new(&group, node).with_seeds(NODES).into());
            replicas.push(Replica { raw: None, supervisor, group, machine });
        }
        writer.submit()?.wait()?;
        self.nodes.insert(node, Node { replicas, engine });
        Ok(corrupt)
    }

    fn stop(&mut self, node: u64) -> Result<()> {
        let Node { replicas, engine } = self.nodes.remove(&node).context("the node is down")?;
        drop(replicas);
        Ok(Arc::into_inner(engine).context("the store is in use")?.close()?)
    }

    fn run_for(&mut self, time: Duration) -> Result<()> {
        for _ in 0..time.as_millis() / TICK.as_millis() {
            if self.ticks.is_multiple_of(TICKS_PER_SECOND) {
                self.supervise()?;
            }
            self.ticks += 1;
            for raw in self.nodes.values_mut().flat_map(|node| &mut node.replicas).flat_map(|it| &mut it.raw)
            {
                raw.tick();
            }
            self.exchange()?;
            std::thread::sleep(TICK);
        }
        Ok(())
    }

    fn supervise(&mut self) -> Result<()> {
        NODES.into_iter().try_for_each(|id| self.step_all(id))
    }

    fn is_running(&self) -> bool {
        self.nodes.values().flat_map(|node| &node.replicas).all(|replica| replica.raw.is_some())
    }

    fn elect(&mut self) -> Result<()> {
        self.leaders().try_for_each(RawNode::campaign)?;
        self.exchange()
    }

    fn write(&mut self, text: &str) -> Result<()> {
        self.leaders().try_for_each(|raw| raw.propose(Vec::new(), text.into()))?;
        self.exchange()?;
        let is_committed =
            self.leaders().all(|raw| raw.raft.raft_log.committed == raw.raft.raft_log.last_index());
        ensure!(is_committed, "a write was not committed");
        Ok(())
    }
}
