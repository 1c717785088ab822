//! What the supervisors of release 61b2db1 remember: the files `PEERS` and `PEER_GROUPS`, leaderships, and stale stores.
//!
//! Three raft-rs nodes write them. An open by an older release voids the peers' marks, so a case keeps the nodes' stores apart
//! from the `store` on which all releases take turns, and opens them only as copies.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use fastrand::Rng;
use raft::eraftpb::{ConfState, Message};
use raft::{Config, RawNode, StateRole};
use seawall::{CreateOptions, Engine, GroupId, Store};
use seawall_raft::{Action, Group, Running, Supervisor, Writer};
use serde_json::Value;

use crate::workload::{self, Describe};
use crate::{Kind, case, store};

pub(crate) const KINDS: &[Kind] = &[
    Kind { name: "peers", write: write_peers, take_turn: peers_turn },
    Kind { name: "stale", write: write_stale, take_turn: stale_turn },
];

/// The common workload leaves this group alone.
const GROUP: GroupId = GroupId(9);
const LEADER: u64 = 4;
/// The node that loses its store, and catches up as a replacement.
const REPLACED: u64 = 5;
/// The node of which [`OLD_COPY`] is an outdated copy.
const COPIED: u64 = 6;
const NODES: [u64; 3] = [LEADER, REPLACED, COPIED];
const OLD_COPY: &str = "old-copy";
/// The file of a case that describes what the nodes remember.
const MEMORY: &str = "MEMORY";
/// A supervisor counts each step as a second. This is enough for an election, a catch-up, and for recording both.
const STEPS: usize = 20;

struct Node {
    id: u64,
    group: Group,
    supervisor: Supervisor,
}

impl Node {
    fn open(store: &Path) -> Result<Self> {
        let engine = Arc::new(Engine::open(store, workload::options())?.0);
        let id = engine.identity().node;
        let group = Group::open(&engine, GROUP.0)?;
        Ok(Self { id, supervisor: Supervisor::new(&group, id).with_seeds(NODES), group })
    }

    fn close(self) -> Result<()> {
        let engine = self.group.engine().clone();
        drop(self);
        Ok(Arc::into_inner(engine).context("the store is still in use")?.close()?)
    }

    /// Takes a step in which only these nodes answer.
    fn step(&self, raw: Option<&RawNode<Group>>, peers: &[Self]) -> Result<Action> {
        let call = |to, request: &[u8]| Some(peers.iter().find(|it| it.id == to)?.supervisor.serve(request));
        Ok(self.supervisor.step(raw.map(Running::of), call)?)
    }

    fn start(&self) -> Result<RawNode<Group>> {
        let config = Config { id: self.id, applied: self.group.applied()?, ..Config::default() };
        Ok(RawNode::new(&config, self.group.clone(), &slog::Logger::root(slog::Discard, slog::o!()))?)
    }

    /// Stores what Raft has ready, and returns its messages.
    fn persist(&self, raw: &mut RawNode<Group>) -> Result<Vec<Message>> {
        let mut ready = raw.ready();
        let mut writer = Writer::new(self.group.engine());
        writer.ready(&self.group, &ready)?;
        writer.submit()?.wait()?;
        let mut messages = [ready.take_messages(), ready.take_persisted_messages()].concat();
        let mut light = raw.advance(ready);
        raw.advance_apply();
        if let Some(commit) = light.commit_index() {
            let mut writer = Writer::new(self.group.engine());
            writer.commit(&self.group, commit)?;
            writer.submit()?.wait()?;
        }
        messages.extend(light.take_messages());
        Ok(messages)
    }
}

/// Passes on Raft's messages until none is left.
fn deliver(nodes: &[Node], raws: &mut BTreeMap<u64, RawNode<Group>>) -> Result<()> {
    while let Some(sender) = nodes.iter().find(|node| raws.get(&node.id).is_some_and(RawNode::has_ready)) {
        for message in sender.persist(raws.get_mut(&sender.id).context("it has a `RawNode`")?)? {
            let is_admitted =
                nodes.iter().any(|it| it.id == message.to && it.supervisor.admits(message.from));
            if let Some(receiver) = raws.get_mut(&message.to).filter(|_| is_admitted) {
                receiver.step(message)?;
            }
        }
    }
    Ok(())
}

/// Starts all nodes, lets [`LEADER`] win an election and commit entries, and closes them.
fn run_cluster(dir: &Path) -> Result<()> {
    let nodes = NODES.iter().map(|id| Node::open(&dir.join(id.to_string()))).collect::<Result<Vec<_>>>()?;
    let mut raws = BTreeMap::new();
    for _ in 0..STEPS {
        for node in &nodes {
            match (node.step(raws.get(&node.id), &nodes)?, raws.get_mut(&node.id)) {
                (Action::Start, _) => drop(raws.insert(node.id, node.start()?)),
                (Action::Propose(token), Some(raw)) => raw.propose(token, Vec::new())?,
                (Action::Continue | Action::Wait(_), _) => {}
                (action, _) => bail!("node {} was asked for {action:?}", node.id),
            }
        }
        match raws.get_mut(&LEADER) {
            Some(raw) if raw.raft.state == StateRole::Leader => {
                raw.propose(Vec::new(), b"payment".into())?;
                raw.ping();
            }
            Some(raw) => raw.campaign()?,
            None => {}
        }
        deliver(&nodes, &mut raws)?;
    }
    ensure!(raws.len() == NODES.len(), "only the nodes {:?} have started", raws.keys());
    drop(raws);
    nodes.into_iter().try_for_each(Node::close)
}

/// Writes the store of each node, and [`OLD_COPY`].
fn write_cluster(dir: &Path) -> Result<()> {
    let mut rng = Rng::with_seed(22);
    let store = |node: u64| dir.join(node.to_string());
    fs::create_dir_all(dir)?;
    for node in NODES {
        Engine::create(store(node), &CreateOptions { node, ..workload::create_options(&mut rng) })?;
        let engine = Arc::new(Engine::open(store(node), workload::options())?.0);
        Group::open(&engine, GROUP.0)?.bootstrap(&ConfState::from((NODES, [])), b"state")?;
        Arc::into_inner(engine).context("the store is still in use")?.close()?;
    }
    run_cluster(dir)?;
    case::save(&dir.join(OLD_COPY), &case::load(&store(COPIED))?)?;

    fs::remove_dir_all(store(REPLACED))?;
    let options = CreateOptions { node: REPLACED, replacement: true, ..workload::create_options(&mut rng) };
    Engine::create(store(REPLACED), &options)?;
    run_cluster(dir)?;
    ensure!(store(REPLACED).join("PEER_GROUPS").exists(), "the replacement has not stored its peers' groups");
    Ok(())
}

/// What each node reports in its first probe of each peer. No peer answers, so all of it comes from the disk.
fn describe_memory(dir: &Path) -> Result<String> {
    const FIELDS: [&str; 7] = [
        "/history",
        "/extension/leaderships",
        "/extension/replica",
        "/extension/sightings",
        "/extension/greeting/mark/generation",
        "/extension/greeting/recollection/mark",
        "/extension/greeting/recollection/wants_groups",
    ];
    let mut text = String::new();
    for id in NODES {
        let copy = case::copy_of(&dir.join(id.to_string()))?;
        let mut probes = BTreeMap::new();
        let _ = Node::open(copy.path())?.supervisor.step(None, |peer, request| {
            probes.entry(peer).or_insert_with(|| request.to_vec());
            None
        })?;
        for (peer, probe) in probes {
            let summary = summary_in(&probe).context("a probe has no summary")?;
            for field in FIELDS {
                let value = summary.pointer(field).filter(|value| !value.is_null());
                let value = value.with_context(|| format!("a probe lacks {field}: {summary}"))?;
                writeln!(text, "{id} to {peer}: {field} {value}")?;
            }
        }
    }
    Ok(text)
}

/// A request begins with a version byte, and the length of its summary in four bytes.
fn summary_in(request: &[u8]) -> Option<Value> {
    serde_json::Deserializer::from_slice(request.get(5..)?).into_iter().next()?.ok()
}

/// Starts a copy of [`OLD_COPY`] next to a copy of the leader, whose `PEERS` shows that it is outdated. Returns the stale store.
fn start_old_copy(dir: &Path) -> Result<tempfile::TempDir> {
    let old = case::copy_of(&dir.join(OLD_COPY))?;
    let leader = case::copy_of(&dir.join(LEADER.to_string()))?;
    let nodes = [Node::open(old.path())?, Node::open(leader.path())?];
    for _ in 0..STEPS {
        let action = nodes[0].step(None, &nodes)?;
        ensure!(matches!(action, Action::Wait(_)), "an outdated store was asked for {action:?}");
        let _ = nodes[1].step(None, &nodes)?;
    }
    nodes.into_iter().try_for_each(Node::close)?;
    check_stale(old.path())?;
    Ok(old)
}

fn check_stale(store: &Path) -> Result<()> {
    let stale = Store::open_read_only(store)?.0.stale_groups();
    ensure!(stale == [GROUP], "the stale groups are {stale:?}");
    Ok(())
}

/// Makes a copy of `source` the store on which the releases take turns.
fn save_store(case: &Path, source: &Path) -> Result<()> {
    case::save(&case.join("store"), &case::load(source)?)?;
    // Older releases need this directory, and an empty one is not copied.
    fs::create_dir_all(case.join("store/snapshots"))?;
    case::expect(case, &[Store::open_read_only(source)?.0.describe()?])
}

fn write_peers(dir: &Path, _: usize) -> Result<()> {
    let case = dir.join("0");
    write_cluster(&case)?;
    fs::write(case.join(MEMORY), describe_memory(&case)?)?;
    save_store(&case, &case.join(LEADER.to_string()))
}

fn peers_turn(case: &Path, rng: &mut Rng) -> Result<()> {
    let found = describe_memory(case)?;
    let expected = fs::read_to_string(case.join(MEMORY))?;
    ensure!(found == expected, "the nodes remember:\n{found}expected:\n{expected}");
    start_old_copy(case)?;
    store::take_turn(case, rng)
}

/// Older releases refuse this store, because they would let it vote.
fn write_stale(dir: &Path, _: usize) -> Result<()> {
    let cluster = tempfile::tempdir()?;
    write_cluster(cluster.path())?;
    save_store(&dir.join("0"), start_old_copy(cluster.path())?.path())
}

fn stale_turn(case: &Path, rng: &mut Rng) -> Result<()> {
    check_stale(&case.join("store"))?;
    store::take_turn(case, rng)
}
