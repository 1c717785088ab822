//! The quickstart for openraft 0.9: three nodes write, are killed, restart and read. Then one loses a sector and another its
//! disk. Every line that concerns storage is marked.
//!
//! `cargo run -p seawall-openraft --example quickstart_0_9`

mod faults;

use std::collections::BTreeMap;
use std::io::{self, Cursor};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Result;
use futures_util::TryFutureExt;
use futures_util::future::try_join_all;
use openraft::error::{Infallible, InstallSnapshotError, NetworkError, RPCError, RaftError, RemoteError};
use openraft::network::{RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::*;
use openraft::storage::RaftStateMachine;
use openraft::{BasicNode, Config, Entry, EntryPayload, LogId, RaftSnapshotBuilder, StorageIOError};
use openraft_0_9 as openraft; // Remove this line in your own project.
use seawall_openraft::{Supervisor, v0_9}; // storage

openraft::declare_raft_types!(Types: D = String, R = ());

type Raft = openraft::Raft<Types>;
type Members = openraft::StoredMembership<u64, BasicNode>;
type Meta = openraft::SnapshotMeta<u64, BasicNode>;
type Snapshot = openraft::Snapshot<Types>;
type Stored<T> = Result<T, openraft::StorageError<u64>>;
type Sent<T, E = Infallible> = Result<T, RPCError<u64, BasicNode, RaftError<u64, E>>>;

const NODES: [u64; 3] = [1, 2, 3];

/// Starts a node. Its supervisor first repairs the store if necessary, for which the peers must be able to reach it.
async fn start(dir: &Path, id: u64, network: &Network) -> Result<Member> {
    let members = BTreeMap::from(NODES.map(|id| (id, BasicNode::default())));
    let builder = v0_9::Builder::new(dir.join(format!("node-{id}")), 1, id); // storage
    let supervisor = builder.first_members(members).supervise(|token| token)?; // storage
    network.supervisors.lock().unwrap().insert(id, supervisor.clone()); // storage
    let peers = network.clone(); // storage
    let call = move |target, _, request| Network { target, ..peers.clone() }.call(request); // storage

    let config = Config { election_timeout_min: 500, election_timeout_max: 1000, ..Config::default() };
    let machine = Lines::default();
    let (raft, ended) = supervisor.start(config.validate()?, network.clone(), machine.clone(), call).await?; // storage
    tokio::spawn(ended.inspect_err(move |e| eprintln!("node {id} has stopped: {e}"))); // storage
    network.rafts.lock().unwrap().insert(id, raft.clone());
    Ok(Member { raft, log: supervisor.log(), machine })
}

struct Member {
    raft: Raft,
    log: v0_9::Log<Types>, // storage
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
        _ => faults::inject("node-1", "node-2"),
    }
}

/// A list of lines in memory. It makes no storage call: the adapter stores its snapshots, and installs the last one at a restart.
#[derive(Clone, Default)]
struct Lines {
    state: Arc<Mutex<(Meta, Vec<String>)>>,
}

impl RaftSnapshotBuilder<Types> for Lines {
    async fn build_snapshot(&mut self) -> Stored<Snapshot> {
        let (mut meta, lines) = self.state.lock().unwrap().clone();
        meta.snapshot_id = format!("{:?}", meta.last_log_id);
        let data = serde_json::to_vec(&lines).map_err(|e| StorageIOError::write_snapshot(None, &e))?;
        Ok(Snapshot { meta, snapshot: Box::new(Cursor::new(data)) })
    }
}

impl RaftStateMachine<Types> for Lines {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Stored<(Option<LogId<u64>>, Members)> {
        let meta = self.state.lock().unwrap().0.clone();
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<I: IntoIterator<Item = Entry<Types>> + Send>(&mut self, entries: I) -> Stored<Vec<()>> {
        let (meta, lines) = &mut *self.state.lock().unwrap();
        let mut responses = Vec::new();
        for entry in entries {
            meta.last_log_id = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(line) => lines.push(line),
                EntryPayload::Membership(members) => {
                    meta.last_membership = Members::new(Some(entry.log_id), members);
                }
            }
            responses.push(());
        }
        Ok(responses)
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Stored<Box<Cursor<Vec<u8>>>> {
        Ok(Box::default())
    }

    async fn install_snapshot(&mut self, meta: &Meta, data: Box<Cursor<Vec<u8>>>) -> Stored<()> {
        let lines = serde_json::from_reader(data).map_err(|e| StorageIOError::read_snapshot(None, &e))?;
        *self.state.lock().unwrap() = (meta.clone(), lines);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Stored<Option<Snapshot>> {
        Ok(None) // The adapter answers with the stored snapshot.
    }
}

/// In one process, an RPC is a call on the other node's handle.
#[derive(Clone, Default)]
struct Network {
    rafts: Arc<Mutex<BTreeMap<u64, Raft>>>,
    supervisors: Arc<Mutex<BTreeMap<u64, Supervisor<Raft>>>>, // storage
    target: u64,
}

impl Network {
    fn target(&self) -> Result<Raft, NetworkError> {
        let raft = self.rafts.lock().unwrap().get(&self.target).cloned();
        raft.ok_or_else(|| NetworkError::new(&io::Error::from(io::ErrorKind::NotConnected)))
    }

    /// The one RPC that the supervisors need.
    async fn call(self, request: Vec<u8>) -> io::Result<Vec<u8>> {
        let supervisor = self.supervisors.lock().unwrap().get(&self.target).cloned(); // storage
        supervisor.ok_or(io::ErrorKind::NotConnected)?.serve(request).await // storage
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Self;

    async fn new_client(&mut self, target: u64, _: &BasicNode) -> Self {
        Self { target, ..self.clone() }
    }
}

impl RaftNetwork<Types> for Network {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Sent<AppendEntriesResponse<u64>> {
        Ok(self.target()?.append_entries(request).await.map_err(|e| RemoteError::new(self.target, e))?)
    }

    async fn vote(&mut self, request: VoteRequest<u64>, _: RPCOption) -> Sent<VoteResponse<u64>> {
        Ok(self.target()?.vote(request).await.map_err(|e| RemoteError::new(self.target, e))?)
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> Sent<InstallSnapshotResponse<u64>, InstallSnapshotError> {
        Ok(self.target()?.install_snapshot(request).await.map_err(|e| RemoteError::new(self.target, e))?)
    }
}
