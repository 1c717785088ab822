//! The manual's example: three nodes of openraft 0.10 with string ids write, are killed, restart and read.
//! Every line that concerns storage is marked.
//!
//! `cargo run -p seawall-openraft --features v0_10 --example quickstart`

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures_util::{Stream, TryStreamExt};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::*;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf};
use openraft::{BasicNode, Config, EntryPayload, RaftSnapshotBuilder};
use openraft_0_10 as openraft; // Remove this line in your own project.
use seawall_openraft::{Node, v0_10}; // storage

openraft::declare_raft_types!(Types: D = String, R = (), NodeId = String);

type Raft = openraft::Raft<Types, Machine>;
type Meta = SnapshotMetaOf<Types>;
type Snapshot = SnapshotOf<Types, Vec<u8>>;

const NODES: [&str; 3] = ["amber", "birch", "cedar"];

/// Starts the three nodes, and writes lines until it is killed, or reads them.
async fn run(dir: &Path, intent: &str) -> Result<Vec<String>> {
    let config = Config { election_timeout_min: 500, election_timeout_max: 1000, ..Config::default() };
    let (config, network, mut nodes) = (Arc::new(config.validate()?), Network::default(), Vec::new());
    for id in NODES {
        let (store, _report) = Node::start(dir.join(id), intent.parse()?, 1, id)?; // storage
        let log = v0_10::Log::open(&store, 1)?; // storage
        let snapshots = v0_10::Snapshots::open(&store, 1)?; // storage
        let machine = Machine { snapshots, state: Arc::default() };
        let raft =
            Raft::new(id.to_owned(), config.clone(), network.clone(), log.clone(), machine.clone()).await?;
        network.nodes.lock().unwrap().insert(id.to_owned(), raft.clone());
        nodes.push((raft, machine, log));
    }
    let write = async |line: String| {
        let begun = Instant::now();
        while begun.elapsed() < Duration::from_secs(60) {
            for (raft, machine, log) in &nodes {
                log.check_command(&line)?; // storage
                if raft.client_write(line.clone()).await.is_ok() {
                    return Ok((raft.clone(), machine.clone()));
                }
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        bail!("no leader accepts a write")
    };
    if intent == "new-cluster" {
        nodes[0].0.initialize(BTreeMap::from(NODES.map(|id| (id.to_owned(), BasicNode::default())))).await?;
        for number in 0..u64::MAX {
            let (leader, _) = write(format!("line {number}")).await?;
            println!("line {number}");
            if number % 40 == 39 {
                leader.trigger().snapshot().await?;
                leader.trigger().purge_log(u64::MAX).await?;
            }
        }
    }
    let (_, machine) = write("restarted".to_owned()).await?;
    let lines = machine.state.lock().unwrap().1.clone();
    for (raft, ..) in &nodes {
        raft.shutdown().await?;
    }
    Ok(lines)
}

#[tokio::main]
async fn main() -> Result<()> {
    if let Some(dir) = std::env::args().nth(1) {
        return run(dir.as_ref(), "new-cluster").await.map(drop);
    }
    let dir = tempfile::tempdir()?;
    let mut writer = Command::new(std::env::current_exe()?).arg(dir.path()).stdout(Stdio::piped()).spawn()?;
    let mut output = BufReader::new(writer.stdout.take().context("a pipe")?).lines();
    let acknowledged: Vec<String> = output.by_ref().take(100).collect::<io::Result<_>>()?;
    writer.kill()?;
    writer.wait()?;
    ensure!(acknowledged.len() == 100, "the writer ended early");
    println!("killed all three nodes after 100 acknowledged writes");
    let lines = run(dir.path(), "restart").await?;
    ensure!(acknowledged.iter().all(|line| lines.contains(line)), "an acknowledged write is missing");
    println!("restarted, and read all 100 back");
    Ok(())
}

/// A list of lines in memory. At a restart, openraft installs the stored snapshot and applies the rest of the log.
#[derive(Clone)]
struct Machine {
    snapshots: v0_10::Snapshots<Types>, // storage
    state: Arc<Mutex<(Meta, Vec<String>)>>,
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let (meta, lines) = self.state.lock().unwrap().clone();
        let snapshot = serde_json::to_vec(&lines)?;
        self.snapshots.save(&meta, &snapshot)?; // storage
        Ok(Snapshot { meta, snapshot })
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let meta = self.state.lock().unwrap().0.clone();
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let (meta, lines) = &mut *self.state.lock().unwrap();
            meta.last_log_id = Some(entry.log_id.clone());
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(line) => lines.push(line),
                EntryPayload::Membership(members) => {
                    meta.last_membership = StoredMembershipOf::<Types>::new(Some(entry.log_id), members);
                }
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &Meta, snapshot: Vec<u8>) -> io::Result<()> {
        self.snapshots.save(meta, &snapshot)?; // storage
        *self.state.lock().unwrap() = (meta.clone(), serde_json::from_slice(&snapshot)?);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.snapshots.load()?.map(|(meta, snapshot)| Snapshot { meta, snapshot })) // storage
    }
}

/// In one process, an RPC is a call on the other node's handle.
#[derive(Clone, Default)]
struct Network {
    nodes: Arc<Mutex<BTreeMap<String, Raft>>>,
    target: String,
}

fn failed(e: impl std::fmt::Display) -> NetworkError<Types> {
    NetworkError::from_string(e)
}

impl Network {
    fn target(&self) -> Result<Raft, NetworkError<Types>> {
        self.nodes.lock().unwrap().get(&self.target).cloned().ok_or_else(|| failed("the node is down"))
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Self;

    async fn new_client(&mut self, target: String, _: &BasicNode) -> Self {
        Self { target, ..self.clone() }
    }
}

impl RaftNetworkV2<Types> for Network {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        Ok(self.target()?.append_entries(request).await.map_err(failed)?)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.target()?.vote(request).await.map_err(failed)?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: Snapshot,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        Ok(self.target()?.install_full_snapshot(vote, snapshot).await.map_err(failed)?)
    }
}
