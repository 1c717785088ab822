//! Many openraft groups on one runtime.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use openraft_0_10::{BasicNode, Config};
use seawall_bench::lock;
use seawall_openraft::v0_10::Log;
use seawall_openraft::{Intent, Node, Supervisor};
use tokio::runtime::Runtime;

use super::costs::{CALLS, TIMEOUTS};
use super::{Cluster, NODES, Start, TIMEOUT, VICTIM, corrupt_groups};
use crate::openraft::machine::Machine;
use crate::openraft::wire::Wire;
use crate::openraft::{Raft, Types};

/// The replicas of one group that are up.
#[derive(Clone, Default)]
struct Group {
    wire: Wire,
    supervisors: Arc<Mutex<BTreeMap<u64, Supervisor<Raft>>>>,
}

impl Group {
    fn leader(&self) -> Raft {
        lock(&self.wire.nodes)[&NODES[0]].clone()
    }

    async fn start_raft(self, node: u64, config: Arc<Config>, log: Log<Types>) -> Result<Raft> {
        let raft = Raft::new(node, config, self.wire.clone(), log, Machine::default()).await?;
        lock(&self.wire.nodes).insert(node, raft.clone());
        Ok(raft)
    }

    /// A node that is down never answers.
    async fn call(self, from: u64, to: u64, request: Vec<u8>) -> io::Result<Vec<u8>> {
        CALLS.fetch_add(1, Relaxed);
        let Some(peer) = lock(&self.supervisors).get(&to).cloned() else {
            TIMEOUTS.fetch_add((from == VICTIM).into(), Relaxed);
            return std::future::pending().await;
        };
        Box::pin(peer.serve(request)).await
    }
}

fn members() -> BTreeMap<u64, BasicNode> {
    NODES.map(|id| (id, BasicNode::default())).into()
}

pub(super) struct Openraft {
    dir: PathBuf,
    is_supervised: bool,
    groups: Vec<Group>,
    stores: BTreeMap<u64, Node>,
    runtime: Runtime,
}

impl Openraft {
    pub(super) fn new(dir: &Path, groups: u64, is_supervised: bool) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        let groups = (0..groups).map(|_| Group::default()).collect();
        Ok(Self { dir: dir.into(), is_supervised, groups, stores: BTreeMap::new(), runtime })
    }
}

impl Cluster for Openraft {
    fn start(&mut self, node: u64, start: Start) -> Result<usize> {
        let intent = match start {
            Start::New => Intent::NewCluster,
            Start::Restart => Intent::Restart,
            Start::Replacement => Intent::Replacement,
        };
        let (store, _) = Node::start(self.dir.join(node.to_string()), intent, 1, &node)?;
        let corrupt = corrupt_groups(store.engine())?;
        // Long timeouts keep a busy machine from triggering elections.
        let config = Config {
            heartbeat_interval: 1000,
            election_timeout_min: 600_000,
            election_timeout_max: 700_000,
            ..Config::default()
        };
        for (id, group) in (1..).zip(self.groups.clone()) {
            let log = Log::<Types>::open(&store, id)?;
            if !self.is_supervised {
                self.runtime.block_on(group.start_raft(node, config.clone().into(), log))?;
                continue;
            }
            let supervisor = log.supervisor(node, |token| token).with_seeds(members());
            lock(&group.supervisors).insert(node, supervisor.clone());
            let peers = group.clone();
            let start_raft = move |config| group.clone().start_raft(node, config, log.clone());
            let call = move |to, _, request| peers.clone().call(node, to, request);
            self.runtime.spawn(supervisor.run(config.clone(), start_raft, call));
        }
        self.stores.insert(node, store);
        Ok(corrupt)
    }

    fn stop(&mut self, node: u64) -> Result<()> {
        self.groups.iter().for_each(|group| drop(lock(&group.supervisors).remove(&node)));
        let rafts = self.groups.iter().filter_map(|group| lock(&group.wire.nodes).remove(&node));
        self.runtime.block_on(try_join_all(rafts.map(async |raft| raft.shutdown().await)))?;
        let store = self.stores.remove(&node).context("the node is down")?;
        ensure!(self.runtime.block_on(store.close(TIMEOUT))?, "the store is in use");
        Ok(())
    }

    fn run_for(&mut self, time: Duration) -> Result<()> {
        self.runtime.block_on(async { tokio::time::sleep(time).await });
        Ok(())
    }

    fn is_running(&self) -> bool {
        self.groups.iter().all(|group| lock(&group.wire.nodes).len() == self.stores.len())
    }

    fn elect(&mut self) -> Result<()> {
        let elect = async |raft: Raft| {
            raft.initialize(members()).await?;
            raft.wait(Some(TIMEOUT)).applied_index_at_least(Some(1), "the first election").await?;
            anyhow::Ok(())
        };
        self.runtime.block_on(try_join_all(self.groups.iter().map(Group::leader).map(elect))).map(drop)
    }

    fn write(&mut self, text: &str) -> Result<()> {
        let write = async |raft: Raft| raft.client_write(text.into()).await.map(drop);
        self.runtime.block_on(try_join_all(self.groups.iter().map(Group::leader).map(|raft| write(raft))))?;
        Ok(())
    }
}
