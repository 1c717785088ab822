//! [`Supervisor`]: keeps one Raft group running on its store, for both versions of openraft.
//!
//! openraft stops at its first storage error, so the supervisor owns its life cycle. Two loops run concurrently: `lifecycle`
//! repairs the store, starts Raft and watches it, and `peers` exchanges summaries with the other nodes. The decisions that do
//! not depend on openraft are in [`seawall::replica`].

pub(crate) mod handle;
mod lifecycle;
mod peers;
mod restore;
mod space;
mod state;

use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use seawall::replica::Summary;
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use tokio::time::{sleep, timeout};

use crate::group::{Group, io_error};
use crate::transport::{Pull, pack};
use crate::{Transport, node_number};
use handle::Handle;
pub use state::SupervisorStatus;
use state::{POLL_INTERVAL, Shared};

const DEFAULT_STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a peer's request waits for a commit, and a failed supervisor for Raft to shut down.
const RAFT_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs one Raft group, and repairs its store. `R` is openraft's `Raft`. Create it with `Log::supervisor`; a clone is the same
/// supervisor.
///
/// | Event | What it does |
/// | --- | --- |
/// | Corruption | Repairs what it can locally, fetches the rest from any member that has it, and starts Raft again |
/// | A replacement store | Catches up before it starts Raft |
/// | Low disk space | Takes a snapshot, purges the log, and hands the leadership to a member that has space |
/// | A member that is catching up | Keeps the log that it needs, up to 1 GiB |
/// | A stalled or failed disk, a deleted directory, a removal from the cluster, another history | Stops with a [`Fault`](seawall::replica::Fault) |
///
/// It also scrubs the store. The application provides one RPC, which it answers with [`Supervisor::serve`].
pub struct Supervisor<R: Handle, V: Vfs = OsVfs>(Arc<Shared<R, V>>);

impl<R: Handle, V: Vfs> Clone for Supervisor<R, V> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<R: Handle, V: Vfs> Supervisor<R, V> {
    pub(crate) fn new(group: Arc<Group<V>>, id: R::NodeId, command: fn(String) -> R::Command) -> Self {
        Self(Arc::new(Shared::new(group, id, command)))
    }

    /// Sets nodes to ask in addition to the stored membership. An empty replacement needs one, unless a member calls it first.
    ///
    /// If this node is listed with another address than the cluster has for it, and cannot be reached there, the supervisor
    /// stops with [`Fault::Moved`](seawall::replica::Fault::Moved).
    #[must_use]
    pub fn with_seeds(self, seeds: impl IntoIterator<Item = (R::NodeId, R::Node)>) -> Self {
        self.0.state().seeds = seeds.into_iter().collect();
        self
    }

    /// Gives up on a disk that has not responded for `limit`, instead of 30 s. Other threads may be stuck on the disk too, so
    /// `callback` runs on a thread of its own, and can exit the process. The first setting for a store applies to all its groups.
    ///
    /// # Errors
    /// If a thread cannot be started.
    pub fn on_stall(
        &self,
        limit: Duration,
        callback: impl FnOnce(Duration) + Send + 'static,
    ) -> io::Result<()> {
        self.0.group.replica.watch(limit, callback).map_err(io_error)
    }

    /// Runs the group until the application shuts its Raft down, or until a permanent error. It waits out all others, and
    /// reports them in [`Supervisor::status`] and through `tracing`.
    ///
    /// - `start` must load the state machine from its snapshot, and call `Raft::new` with the given config. It is called again
    ///   after each repair. The config differs from `config` in that the supervisor purges the log itself.
    /// - `call` must deliver a request to the given node's [`Supervisor::serve`], like a [`Transport`], within a timeout.
    ///
    /// # Errors
    /// A [`Fault`](seawall::replica::Fault), as the source of the error. Also if Raft panics, or fails five times in a row for
    /// another reason than corruption or a lack of space.
    pub async fn run<E, S, F>(
        self,
        config: R::Config,
        start: impl FnMut(Arc<R::Config>) -> S,
        call: impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) -> io::Result<()>
    where
        E: Display,
        S: Future<Output = Result<R, E>>,
        F: Future<Output = io::Result<Vec<u8>>>,
    {
        let shared = &*self.0;
        self.on_stall(DEFAULT_STALL_TIMEOUT, |_| ())?;
        shared.load_roster().await?;
        // The two loops may be waiting for a disk that has stalled.
        let poisoned = async {
            loop {
                shared.check()?;
                sleep(POLL_INTERVAL).await;
            }
        };
        let ended = tokio::select! {
            biased;
            ended = poisoned => ended,
            ended = shared.watch_peers(&call) => ended,
            ended = shared.keep_running(config, start, &call) => ended,
        };
        if let Some(raft) = shared.take_raft() {
            drop(timeout(RAFT_TIMEOUT, raft.stop()).await);
        }
        ended
    }

    /// The running Raft, or `None` during a start, a repair or a catch-up. Ask again for each request.
    #[must_use]
    pub fn raft(&self) -> Option<R> {
        self.0.raft()
    }

    /// What the supervisor has done, and what it is waiting for.
    #[must_use]
    pub fn status(&self) -> SupervisorStatus {
        self.0.state().status.clone()
    }

    /// Answers a request of a peer's supervisor, or of its `Log::rejoin` or `Log::repair_from`. This also works while Raft is
    /// stopped.
    ///
    /// # Errors
    /// If the request is malformed or for another cluster or group, or if this node cannot answer it. Report it to the peer.
    pub async fn serve(&self, request: Vec<u8>) -> io::Result<Vec<u8>> {
        let (shared, scope) = (&self.0, self.0.group.scope());
        let running = || shared.raft().ok_or_else(|| io::Error::other("Raft is not running on the peer"));
        let commit = |token| async move {
            let raft = running()?;
            timeout(RAFT_TIMEOUT, raft.commit((shared.command)(token))).await?
        };
        match scope.open_request(request)? {
            (Pull::Snapshot, _) => {
                running()?.take_snapshot().await;
                scope.reply(&pack(&(), &[])?)
            }
            (_, Some(probe)) if !probe.is_empty() => scope.reply(&shared.answer_probe(probe).await?),
            (request, probe) => shared.group.answer::<R::Types, _, _>(request, probe.is_some(), commit).await,
        }
    }

    /// Checks that a peer has the same history. Call it on each new connection, before Raft's messages use that connection.
    ///
    /// Raft cannot recognize a node of another founding that was given the same cluster id. Without this call, such a node can
    /// exchange messages with this one until the supervisor of one of them has heard from a majority.
    ///
    /// # Errors
    /// [`Fault::OtherHistory`](seawall::replica::Fault::OtherHistory) as the source, or the error of the transport.
    pub async fn check_peer(&self, mut peer: impl Transport) -> io::Result<()> {
        let own = self.0.describe().await?;
        let Some(other) = self.0.probe(&own, &mut peer).await? else { return Ok(()) };
        self.0.admit(&own.summary, &other).await
    }

    /// Checks that a majority of the remaining voters is running. Call it on the leader before it removes a member.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidInput`] if the cluster would stop.
    pub async fn check_removal(&self, member: &R::NodeId) -> io::Result<()> {
        let round = timeout(RAFT_TIMEOUT, self.0.next_round()).await?;
        let peers: Vec<Summary> = round.peers.iter().map(state::Peer::assumed_summary).collect();
        if round.own.can_remove(node_number(member), &peers) {
            return Ok(());
        }
        let message =
            "the remaining voters have no running majority: start or remove those that are down first";
        Err(io::Error::new(io::ErrorKind::InvalidInput, message))
    }
}

impl<R: Handle, V: Vfs> std::fmt::Debug for Supervisor<R, V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Supervisor").field("status", &self.status()).finish_non_exhaustive()
    }
}
