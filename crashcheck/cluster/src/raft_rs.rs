//! An application on raft-rs: one loop that drives all groups of a store, and handles errors as the adapter documents.
//!
//! `replica` is one group, `ready` writes their readies, `supervision` steps their supervisors, `transport` carries Raft's
//! messages, `requests` serves clients, and `machine` is the state machine.

mod machine;
mod ready;
mod replica;
mod requests;
mod start;
mod supervision;
mod transport;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use seawall::vfs::mem::MemVfs;
use seawall::{Builder, CreateOptions, Engine, Founding, SalvageReport};

use crate::application::{Application, Context, Opened, Program, Request, View};
use crate::env::lock;
use crate::state::Nodes;
use replica::Replica;
pub(crate) use replica::recorded_index;

pub(crate) const PROGRAM: Program = Program { store_node: |context| context.node, open, found };

type Replicas = BTreeMap<u64, Replica>;

struct Server {
    context: Arc<Context>,
    /// Held for a whole turn, in which the node calls other nodes but never itself.
    replicas: Mutex<Replicas>,
    callbacks: Mutex<Vec<ready::Callback>>,
    engine: Arc<Engine<MemVfs>>,
}

fn open(context: &Arc<Context>, builder: &Builder, auto: Option<&CreateOptions>) -> seawall::Result<Opened> {
    let vfs = context.disk.vfs.clone();
    let (engine, report) = match auto {
        Some(options) => builder.open_auto_in(vfs, options)?,
        None => builder.open_in(vfs)?,
    };
    let server = Server {
        context: context.clone(),
        replicas: Mutex::default(),
        callbacks: Mutex::default(),
        engine: engine.into(),
    };
    Ok(Opened { application: Arc::new(server), report })
}

fn found(
    context: &Arc<Context>,
    founding: &Founding<MemVfs>,
    target: &MemVfs,
) -> seawall::Result<SalvageReport> {
    let voters: Vec<_> = context.env.config.node_ids().collect();
    seawall_raft::found_in(founding, target, context.node, &voters)
}

impl Application for Server {
    fn engine(&self) -> &Arc<Engine<MemVfs>> {
        &self.engine
    }

    fn open_group(&self, group: u64, first_voters: &Nodes) -> anyhow::Result<()> {
        let replica = Replica::open(&self.context, &self.engine, group, first_voters)?;
        lock(&self.replicas).insert(group, replica);
        Ok(())
    }

    fn close_group(&self, group: u64) {
        lock(&self.replicas).remove(&group);
    }

    fn view(&self, group: u64) -> Option<View> {
        lock(&self.replicas).get(&group).map(Replica::view)
    }

    fn request(&self, group: u64, request: Request) {
        if let Some(replica) = lock(&self.replicas).get_mut(&group) {
            replica.handle(request);
        }
    }

    fn turn(&self) {
        let mut replicas = lock(&self.replicas);
        let now = self.context.env.now();
        for replica in replicas.values_mut() {
            replica.supervise(now);
            replica.receive(now);
            replica.tick(now);
            replica.serve_fetches();
        }
        self.handle_readies(&mut replicas);
        replicas.values_mut().for_each(Replica::report_snapshots);
    }
}
