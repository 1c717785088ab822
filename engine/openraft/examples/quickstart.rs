//! The manual's example: three nodes of openraft 0.10 with string ids write, are killed, restart and read. Then one
//! loses a sector and another its disk. Every line that concerns storage is marked.
//!
//! `cargo run -p seawall-openraft --features v0_10 --example quickstart`

mod faults;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Result;
use futures_util::future::try_join_all;
use futures_util::{Stream, TryFutureExt, TryStreamExt};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::*;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf};
use openraft::{BasicNode, Config, EntryPayload, RaftSnapshotBuilder};
use openraft_0_10 as openraft; // Remove this line in your own project.
use seawall_openraft::{Machine, Supervisor, v0_10}; // storage

openraft::declare_raft_types!(Types: D = String, R = (), NodeId = String);

type Raft = openraft::Raft<Types, Machine<Lines>>; // storage
type Meta = SnapshotMetaOf<Types>;
type Snapshot = SnapshotOf<Types, Vec<u8>>;

const NODES: [&str; 3] = ["amber", "birch", "cedar"];

/// Starts a node. Its supervisor first repairs the store if necessary, for which the peers must be able to reach it.
async fn start(dir: &Path, id: &'static str, network: &Network) -> Result<Member> {
    let members = BTreeMap::from(NODES.map(|id| (id.to_owned(), BasicNode::default())));
    let builder = v0_10::Builder::new(dir.join(id), 1, id.to_owned()); // storage
    let supervisor = builder.first_members(members).supervise(|token| token)?; // storage
    network.supervisors.lock().unwrap().insert(id.to_owned(), supervisor.clone()); // storage
    let peers = network.clone(); // storage
    let call = move |target, _, request| Network { target, ..peers.clone() }.call(request); // storage

    let config = Config { election_timeout_min: 500, election_timeout_max: 1000, ..Config::default() };
    let machine = Lines::default();
    let (raft, ended) = supervisor.start(config.validate()?, network.clone(), machine.clone(), call).await?; // storage
    tokio::spawn(ended.inspect_err(move |e| eprintln!("{id} has stopped: {e}"))); // storage
    network.rafts.lock().unwrap().insert(id.to_owned(), raft.clone());
    Ok(Member { raft, log: supervisor.log(), machine })
}

struct Member {
    raft: Raft,
    log: v0_10::Log<Types>, // storage
    machine: Lines,
}

async fn pause() {
    tokio::time::sleep(Duration::from_millis(20)).await;
}

/// Commits a line through whichever node leads, and returns that node's Raft.
async fn write(members: &[Member], line: &str) -> Result<Raft> {
    loop {
        for Member { raft, log, .. } in members {
            log.check_command(&line.to_owned())?; // storage
            if raft.client_write(line.to_owned()).await.is_ok() {
                return Ok(raft.clone());
            }
        }
        pause().await;
    }
}

/// Runs the three nodes. They write lines until they are killed, or else print the lines that all have.
async fn run(dir: PathBuf, task: String) -> Result<()> {
    let network = Network::default();
    let members = try_join_all(NODES.map(|id| start(&dir, id, &network))).await?;
    if task == "write" {
        for number in 0..u64::MAX {
            let leader = write(&members, &format!("line {number}")).await?;
            println!("line {number}");
            if number % 40 == 39 {
                leader.trigger().snapshot().await?;
                leader.trigger().purge_log(u64::MAX).await?;
            }
        }
    }
    let lines = |member: &Member| member.machine.state.lock().unwrap().1.clone();
    for step in ["restarted", "written", "read"] {
        let line = format!("{step} in process {}", std::process::id());
        write(&members, &line).await?;
        while !members
            .iter()
            .all(|member| lines(member).contains(&line) && lines(member) == lines(&members[0]))
        {
            pause().await;
        }
    }
    lines(&members[0]).iter().for_each(|line| println!("{line}"));
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    match &Vec::from_iter(std::env::args())[..] {
        [_, dir, task] => {
            let nodes = tokio::spawn(run(dir.into(), task.clone()));
            tokio::time::timeout(Duration::from_secs(120), nodes).await??
        }
        _ => faults::inject(NODES[0], NODES[1]),
    }
}

/// A list of lines in memory. It makes no storage call: the adapter stores its snapshots, and installs the last one at a restart.
#[derive(Clone, Default)]
struct Lines {
    state: Arc<Mutex<(Meta, Vec<String>)>>,
}

impl RaftSnapshotBuilder<Types> for Lines {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let (meta, lines) = self.state.lock().unwrap().clone();
        let snapshot = serde_json::to_vec(&lines)?;
        Ok(Snapshot { meta, snapshot })
    }
}

impl RaftStateMachine<Types> for Lines {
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
        *self.state.lock().unwrap() = (meta.clone(), serde_json::from_slice(&snapshot)?);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(None) // The adapter answers with the stored snapshot.
    }
}

/// In one process, an RPC is a call on the other node's handle.
#[derive(Clone, Default)]
struct Network {
    rafts: Arc<Mutex<BTreeMap<String, Raft>>>,
    supervisors: Arc<Mutex<BTreeMap<String, Supervisor<Raft>>>>, // storage
    target: String,
}

fn failed(e: impl std::fmt::Display) -> NetworkError<Types> {
    NetworkError::from_string(e)
}

impl Network {
    fn target(&self) -> Result<Raft, NetworkError<Types>> {
        self.rafts.lock().unwrap().get(&self.target).cloned().ok_or_else(|| failed("the node is down"))
    }

    /// The one RPC that the supervisors need.
    async fn call(self, request: Vec<u8>) -> io::Result<Vec<u8>> {
        let supervisor = self.supervisors.lock().unwrap().get(&self.target).cloned(); // storage
        supervisor.ok_or(io::ErrorKind::NotConnected)?.serve(request).await // storage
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
