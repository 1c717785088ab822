//! A replicated key-value server on openraft 0.10 and seawall that speaks a subset of etcd's v3 API.
//!
//! A write passes through these modules in order:
//!
//! 1. `http` accepts the request, and `admission` refuses it if the node is overloaded.
//! 2. `etcd` decodes it into a transaction.
//! 3. `consensus` batches it with others, and proposes the batch here or forwards it to the leader.
//! 4. openraft stores it in seawall, and replicates it through `network`, `messages` and `wire`.
//! 5. `machine` applies it to the map in `kv`.
//!
//! `discovery` completes the settings, and `storage` opens the store and starts the adapter's supervisor.
//! `found` makes the first store of a new cluster from an old one.

mod admission;
mod consensus;
mod deadline;
mod descriptors;
mod discovery;
mod etcd;
mod found;
mod health;
mod http;
mod kv;
mod machine;
mod members;
mod messages;
mod network;
mod settings;
mod storage;
mod telemetry;
mod wire;

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::storage::RaftLogStorage;
use seawall_openraft::Intent;
use seawall_openraft::v0_10::{self, Builder, Snapshots};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};

pub use found::{FoundSettings, found};
pub use settings::Settings;

openraft::declare_raft_types!(
    /// The node's openraft type configuration.
    pub Types: D = Command, R = Vec<Outcome>
);

/// The node's log storage.
pub type Log = v0_10::Log<Types>;

/// The encoded `TxnResponse` of one transaction, or why it changed nothing.
pub type Outcome = Result<Bytes, Refusal>;

type Raft = openraft::Raft<Types, seawall_openraft::Machine<machine::Machine>>;

/// The store holds one Raft group.
const GROUP: u64 = 1;
/// A leader counts as lost after this many heartbeat intervals, which is twice the longest election timeout.
const SILENT_HEARTBEATS: u64 = 40;

/// The payload of a log entry.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Encoded `TxnRequest`s, each applied atomically.
    Transactions(Vec<Bytes>),
    /// Changes no key. A replacement node knows that it has caught up when it sees its token committed. Each node also
    /// publishes its address for clients in one, because release ea81978 could not decode a new kind of command.
    Token(String),
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Transactions(all) => write!(f, "{} transactions", all.len()),
            Self::Token(token) => write!(f, "token {token}"),
        }
    }
}

/// Why a request was refused. A refused request has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// Too many requests or request bytes are in progress.
    Overload,
    /// The leader's disk is nearly full.
    DiskFull,
    /// The keys and values have reached the quota.
    Quota,
    /// The request is too large.
    RequestTooLarge,
    /// The response would be too large.
    ResponseTooLarge,
    /// Too many responses wait for their clients to read them.
    UnreadResponses,
    /// The request cannot be decoded, or is invalid.
    Malformed,
    /// No leader could be reached in time.
    NoLeader,
}

/// What the node's tasks share.
struct Node {
    settings: Settings,
    store: seawall_openraft::Node,
    log: Log,
    snapshots: Snapshots<Types>,
    machine: machine::Machine,
    peers: wire::Peers,
    call_slots: descriptors::CallSlots,
    supervisor: seawall_openraft::Supervisor<Raft>,
    telemetry: telemetry::Telemetry,
    /// When a leader's append or snapshot has last arrived.
    heard_leader_at: Mutex<Instant>,
    /// Held while the node decides whether to begin a cluster. No supervisor of a peer gets an answer meanwhile.
    beginning: tokio::sync::Mutex<()>,
}

impl Node {
    /// `None` while the node catches up or repairs its store.
    fn raft(&self) -> Option<Raft> {
        self.supervisor.raft()
    }

    /// Reads openraft's view of this node, if openraft is running.
    fn observe<T>(&self, read: impl FnOnce(&openraft::RaftMetrics<Types>) -> T) -> Option<T> {
        Some(read(&self.raft()?.metrics().borrow_watched()))
    }

    /// The leader, if it is still in contact. With pre-votes, openraft goes on reporting the last one after the majority is gone.
    fn live_leader(&self, raft: &openraft::RaftMetrics<Types>) -> Option<u64> {
        let leader = raft.current_leader?;
        let silence = if leader != raft.id {
            lock(&self.heard_leader_at).elapsed()
        } else if raft.membership_config.membership().voter_ids().eq([leader]) {
            Duration::ZERO
        } else {
            // A new leader has just heard a quorum of votes.
            raft.last_quorum_acked.map_or(Duration::ZERO, |at| at.elapsed())
        };
        (silence < Duration::from_millis(SILENT_HEARTBEATS * self.settings.heartbeat_ms)).then_some(leader)
    }
}

/// Runs a node until it receives `SIGTERM` or `SIGINT`.
///
/// `wrap_log` is `|log| log` for a real node. The fault test uses it to inject bugs.
///
/// # Errors
/// If the node cannot start, or meets a fault that needs an operator. It is then safe to start it again.
pub async fn serve<L: RaftLogStorage<Types>>(
    settings: Settings,
    wrap_log: impl Fn(Log) -> L,
) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    // Nothing needs to be flushed before an exit: whatever was acknowledged is durable.
    tokio::select! {
        failed = run(settings, wrap_log) => failed,
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
    }
}

async fn run<L: RaftLogStorage<Types>>(
    mut settings: Settings,
    wrap_log: impl Fn(Log) -> L,
) -> anyhow::Result<()> {
    let secret = settings.secret()?;
    let call_slots = descriptors::CallSlots::new()?;
    let telemetry = telemetry::Telemetry::install()?;
    let (client_listener, peer_listener) = settings.listen().await?;
    let store = if settings.intent == Intent::Auto && settings.cluster == settings::UNKNOWN {
        discovery::open_in_any_cluster(&mut settings, &peer_listener).await?
    } else {
        storage::open(&settings)?
    };
    let settings = discovery::members(settings, &peer_listener, storage::has_data(&store)).await?;
    let peers = wire::Peers::new(settings.cluster, settings.id, &secret);
    let settings = Settings { quota_bytes: settings.quota_on_disk()?, ..settings };
    let builder = Builder::in_store(&store, GROUP, settings.id).first_members(settings.seeds());
    let supervisor = builder.supervise(Command::Token)?;
    let (log, snapshots) = (supervisor.log(), supervisor.snapshots()?);
    let machine = machine::Machine::new(snapshots.clone());
    let node = Arc::new(Node {
        settings,
        store,
        log,
        snapshots,
        machine,
        peers,
        call_slots,
        supervisor,
        telemetry,
        heard_leader_at: Instant::now().into(),
        beginning: tokio::sync::Mutex::default(),
    });
    tokio::spawn(network::serve(node.clone(), peer_listener));
    tokio::spawn(http::serve(etcd::Service::new(node.clone()), client_listener));
    tokio::spawn(members::complete_changes(node.clone()));
    tokio::spawn(members::adopt_ids(node.clone()));
    tokio::spawn(members::publish_client_address(node.clone()));
    tokio::spawn(telemetry::sample_store(node.clone()));
    tokio::select! {
        failed = storage::run(&node, wrap_log) => failed,
        () = telemetry::sample_raft(&node) => Ok(()),
    }
}

/// Every value under these locks stays consistent if its holder panics, or the panic stops openraft.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
