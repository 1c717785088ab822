//! One openraft group on one node, with or without a supervisor. It has no code of its own for any storage fault.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context as _;
use seawall::replica::Fault;
use seawall::vfs::mem::MemVfs;
use seawall_openraft::{Node, Supervisor};
use seawall_testkit::state_machine::StateMachine;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::link::Link;
use super::machine::{Contents, Machine, OwnStorage};
use super::openraft::{Config, ServerState, SnapshotPolicy};
use super::server::{addresses, open_log};
use super::{ELECTION_SPREAD_MS, Fatal, Log, Raft, Snapshots, metrics, node_of, raft_id};
use crate::application::{Context, End, View};
use crate::env::lock;
use crate::openraft::command::Command;
use crate::state::Nodes;

/// The result of the last attempt to start Raft.
#[derive(Default)]
struct Instance {
    attempts: u64,
    raft: Option<Raft>,
    contents: Arc<Mutex<Contents>>,
    error: Option<String>,
}

pub(super) struct Replica {
    pub(super) context: Arc<Context>,
    pub(super) group: u64,
    pub(super) log: Log,
    pub(super) supervisor: Option<Supervisor<Raft, MemVfs>>,
    pub(super) closing: Notify,
    pub(super) max_entry_bytes: usize,
    snapshots: Option<Snapshots>,
    instance: Mutex<Instance>,
    end: Mutex<Option<End>>,
}

fn stop_reason(raft: &Raft) -> Option<String> {
    metrics(raft, |metrics| metrics.running_state.as_ref().err().map(ToString::to_string))
}

fn has_failed(raft: &Raft) -> bool {
    metrics(raft, |metrics| matches!(metrics.running_state, Err(Fatal::StorageError(_))))
}

impl Replica {
    pub(super) fn open(context: &Arc<Context>, store: &Node<MemVfs>, group: u64) -> seawall::Result<Self> {
        let log = open_log(context, store, group)?;
        let is_stored = !context.env.config.has_own_snapshots(context.node);
        let seeds = addresses(context.env.members(group).all());
        let supervise = || {
            log.supervisor(raft_id(context.node), Command::token)
                .with_seeds(seeds)
                .with_peer_wait(Some(context.env.config.peer_wait))
        };
        Ok(Self {
            context: context.clone(),
            group,
            snapshots: is_stored.then(|| Snapshots::open(store, group)).transpose()?,
            supervisor: context.is_supervised.then(supervise),
            log,
            closing: Notify::new(),
            max_entry_bytes: store.engine().max_entry_bytes() as usize,
            instance: Mutex::default(),
            end: Mutex::default(),
        })
    }

    /// The Raft that clients and peers may use.
    pub(super) fn raft(&self) -> Option<Raft> {
        let owner = self.supervisor.as_ref().filter(|_| !self.context.habits().keeps_raft);
        let raft = owner.map_or_else(|| lock(&self.instance).raft.clone(), Supervisor::raft);
        raft.filter(|raft| stop_reason(raft).is_none())
    }

    pub(super) fn contents(&self) -> Arc<Mutex<Contents>> {
        lock(&self.instance).contents.clone()
    }

    pub(super) fn view(&self) -> View {
        let raft = self.raft();
        let term = |raft| metrics(raft, |it| (it.state == ServerState::Leader).then_some(it.current_term));
        // A state machine ends with its Raft. If the process has died, that is the crash's doing.
        let has_machine = raft.is_some() || !self.context.is_alive();
        let starts = lock(&self.instance).attempts;
        let status = self.supervisor.as_ref().map(Supervisor::status).unwrap_or_default();
        let unsaved = status.unsaved_snapshot.map_or(0, |index| index + 1);
        View {
            is_running: raft.is_some(),
            starts,
            repairs: status.repairs,
            leads: raft.as_ref().and_then(term),
            applied: if has_machine { lock(&self.contents()).state.applied } else { unsaved },
            requested_snapshot: 0,
            waiting: status.waiting,
            end: lock(&self.end).clone(),
        }
    }

    fn config(&self) -> Config {
        let env = &self.context.env;
        let election_timeout_min = env.random(700..1500);
        let config = Config {
            // The ticks of the nodes drift apart, as those of real machines do.
            heartbeat_interval: 300 + self.context.node,
            election_timeout_min,
            election_timeout_max: election_timeout_min + ELECTION_SPREAD_MS,
            install_snapshot_timeout: 2000,
            max_in_snapshot_log_to_keep: env.config.kept_entries,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(
                self.context.habits().snapshot_every.unwrap_or(5000),
            ),
            ..Config::default()
        };
        config.validate().expect("the timeouts are consistent")
    }

    /// Runs the group until it is closed, or until its supervisor gives up.
    pub(super) async fn run(self: Arc<Self>, first_voters: Nodes) {
        tokio::select! {
            biased;
            () = self.closing.notified() => {}
            _ = futures_util::future::join(self.keep_running(), self.initialize(first_voters)) => {}
        }
        let raft = lock(&self.instance).raft.take();
        if let Some(raft) = raft {
            drop(raft.shutdown().await);
        }
    }

    async fn initialize(&self, voters: Nodes) {
        while voters.first() == Some(&self.context.node) && self.context.env.acknowledged(self.group) == 0 {
            sleep(Duration::from_millis(200)).await;
            if let Some(raft) = self.raft() {
                // openraft refuses this once the node has a log.
                drop(raft.initialize(addresses(voters.clone())).await);
            }
        }
    }

    async fn keep_running(&self) {
        let Some(supervisor) = self.supervisor.clone() else { return self.run_unsupervised().await };
        let link = Link::new(&self.context, self.group);
        let call = move |id, _, request| link.to(node_of(id)).call(request);
        let keeps_raft = self.context.habits().keeps_raft;
        let supervise = async {
            if !keeps_raft {
                return supervisor.run(self.config(), |config| self.start_raft(config), call).await;
            }
            supervisor.prepare(call.clone()).await?;
            let raft = self.start_raft(self.config().into()).await.map_err(io::Error::other)?;
            supervisor.watch(raft, call).await
        };
        let ended = supervise.await;
        *lock(&self.end) = Some(match ended.map_err(io::Error::downcast::<Fault>) {
            Ok(()) => End::Error("nobody has shut Raft down".into()),
            Err(Ok(fault)) => End::Fault(fault),
            Err(Err(error)) if keeps_raft => End::RaftFailed(error.to_string()),
            Err(Err(error)) => End::Error(error.to_string()),
        });
    }

    /// Starts Raft again whenever it has stopped, and repairs nothing.
    async fn run_unsupervised(&self) {
        loop {
            let is_usable =
                || self.log.lost().is_empty() && self.log.rejoin_token().is_ok_and(|it| it.is_none());
            if self.raft().is_none() && is_usable() {
                // The next attempt checks the error.
                drop(self.start_raft(self.config().into()).await);
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    async fn start_raft(&self, config: Arc<Config>) -> anyhow::Result<Raft> {
        let Instance { attempts, raft, error, .. } = std::mem::take(&mut *lock(&self.instance));
        if attempts > 0 {
            let is_failure = raft.as_ref().is_none_or(has_failed);
            let why = error.or_else(|| stop_reason(&raft?)).unwrap_or_default();
            self.context.check_restart(self.group, is_failure, why);
        }
        let started = self.new_raft(config).await;
        let mut instance = lock(&self.instance);
        instance.attempts = attempts + 1;
        instance.raft = started.as_ref().ok().cloned();
        instance.error = started.as_ref().err().map(ToString::to_string);
        started
    }

    async fn new_raft(&self, config: Arc<Config>) -> anyhow::Result<Raft> {
        let own = OwnStorage { context: self.context.clone(), group: self.group };
        let machine = Machine::open(own, self.snapshots.clone())?;
        lock(&self.instance).contents = machine.contents.clone();
        let link = Link::new(&self.context, self.group);
        Ok(Raft::new(raft_id(self.context.node), config, link, self.log.clone(), StateMachine(machine))
            .await?)
    }

    /// Answers the adapter's RPC.
    pub(super) async fn serve(&self, request: Vec<u8>) -> io::Result<Vec<u8>> {
        match &self.supervisor {
            Some(supervisor) => supervisor.serve(request).await,
            None => self.log.serve(request, |token| self.commit(token)).await,
        }
    }

    async fn commit(&self, token: String) -> anyhow::Result<u64> {
        let raft = self.raft().context("Raft is not running")?;
        Ok(raft.client_write(Command::token(token)).await?.log_id.index)
    }
}
