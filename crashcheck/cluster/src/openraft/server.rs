//! The openraft application's store, and the groups that are open on it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use seawall::vfs::mem::MemVfs;
use seawall::{Builder, CreateOptions, Engine, Founding, SalvageReport};
use seawall_openraft::{Intent, Node, node_number};
use tokio::task::spawn_local;

use super::machine::OwnStorage;
use super::openraft::BasicNode;
use super::replica::Replica;
use super::{Id, Log, raft_id};
use crate::application::{Application, Context, Opened, Program, Request, View, flush};
use crate::config::{Encoding, Ids, SnapshotSource};
use crate::env::lock;
use crate::openraft::command::Scrambler;
use crate::state::Nodes;

pub(crate) const PROGRAM: Program =
    Program { store_node: |context| node_number(&store_id(context)), open, found };

pub(super) struct Server {
    context: Arc<Context>,
    replicas: Mutex<BTreeMap<u64, Arc<Replica>>>,
    store: Node<MemVfs>,
}

pub(super) fn addresses(nodes: impl IntoIterator<Item = u64>) -> BTreeMap<Id, BasicNode> {
    nodes.into_iter().map(|node| (raft_id(node), BasicNode::default())).collect()
}

fn store_id(context: &Context) -> Id {
    // A founding gives the store the Raft id.
    let differs = context.env.config.ids == Ids::OtherNumbers && context.cluster == 1;
    raft_id(context.node + if differs { 100 } else { 0 })
}

fn open(context: &Arc<Context>, builder: &Builder, auto: Option<&CreateOptions>) -> seawall::Result<Opened> {
    let vfs = context.disk.vfs.clone();
    let intent = if auto.is_some() { Intent::Auto } else { Intent::Restart };
    let configure = |create: &mut CreateOptions, _: &mut _| {
        auto.into_iter().for_each(|options| create.clone_from(options))
    };
    let (store, report) =
        Node::start_from_in(builder, vfs, intent, context.cluster, &store_id(context), configure)?;
    let server = Server { context: context.clone(), replicas: Mutex::default(), store };
    Ok(Opened { application: Arc::new(server), report })
}

pub(super) fn open_log(context: &Arc<Context>, store: &Node<MemVfs>, group: u64) -> seawall::Result<Log> {
    let log = match context.env.config.encoding {
        Encoding::Default => Log::open(store, group)?,
        _ => Log::open_with(store, group, Scrambler(context.env.clone()))?,
    };
    Ok(match context.env.config.snapshots {
        SnapshotSource::Own => log.with_own_snapshots(OwnStorage { context: context.clone(), group }),
        _ => log,
    })
}

fn found(
    context: &Arc<Context>,
    founding: &Founding<MemVfs>,
    target: &MemVfs,
) -> seawall::Result<SalvageReport> {
    let members = addresses(context.env.config.node_ids());
    Log::found_in(founding, target, &raft_id(context.node), &members, |store, group| {
        open_log(context, store, group)
    })
}

impl Server {
    pub(super) fn replica(&self, group: u64) -> Option<Arc<Replica>> {
        lock(&self.replicas).get(&group).cloned()
    }
}

impl Application for Server {
    fn engine(&self) -> &Arc<Engine<MemVfs>> {
        self.store.engine()
    }

    fn open_group(&self, group: u64, first_voters: &Nodes) -> anyhow::Result<()> {
        let replica = Arc::new(Replica::open(&self.context, &self.store, group)?);
        lock(&self.replicas).insert(group, replica.clone());
        spawn_local(replica.run(first_voters.clone()));
        Ok(())
    }

    fn close_group(&self, group: u64) {
        lock(&self.replicas).remove(&group).inspect(|replica| replica.closing.notify_one());
    }

    fn view(&self, group: u64) -> Option<View> {
        self.replica(group).map(|replica| replica.view())
    }

    fn request(&self, group: u64, request: Request) {
        if let Some(replica) = self.replica(group) {
            spawn_local(replica.handle(request));
        }
    }

    fn turn(&self) {
        if self.context.env.percent(85) {
            flush(self.engine());
        }
    }
}
