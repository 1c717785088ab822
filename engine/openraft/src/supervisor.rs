//! [`Supervisor`]: one group's handle of the store's supervisor, for both versions of openraft. The decisions are made in
//! [`seawall::replica`], and this module translates them.
//!
//! openraft stops at its first storage error, so `lifecycle` starts it again. `running` watches it, and `space` purges its log.
//! Both loops take a `step` about once a second, which may probe `peers` and try `remedies`.

pub(crate) mod handle;
mod lifecycle;
mod peers;
mod remedies;
mod running;
mod space;
pub(crate) mod start;
mod state;
mod step;

use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall::replica::Fault;
use seawall::replica::supervised::{Envelope, STALL_TIMEOUT};
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::group::{Group, io_error};
use crate::peer::Caller;
use crate::transport::{Pull, pack};
use crate::{Transport, node_number};
use handle::{Handle, Stop};
pub use state::SupervisorStatus;
use state::{POLL_INTERVAL, Shared};

/// How often the leader looks for the acknowledgements that show which members are running.
const ACKNOWLEDGEMENT_POLLS: u32 = 10;
/// How long a peer's request waits for a commit, and a failed supervisor for Raft to shut down.
const RAFT_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs one Raft group, and repairs its store. `R` is openraft's `Raft`. Create it with `Builder::supervise`; a clone is the
/// same supervisor.
///
/// **The supervisor is experimental.** Tests still find faults under which it silently loses acknowledged writes. Its API
/// and stored data stay compatible.
///
/// | Event | What it does |
/// | --- | --- |
/// | Corruption | Repairs what it can locally, fetches the rest from any member that has it, and restarts Raft if necessary |
/// | A damaged last write | Compares the log with the other voters' before it starts Raft |
/// | An empty store, a replacement or an old copy | Catches up before it starts Raft |
/// | Low disk space | Takes a snapshot, purges the log, and hands the leadership to a member that has space |
/// | A member that is catching up | Keeps the log that it needs, up to 1 GiB |
/// | A stalled or failed disk, a deleted directory, a removal from the cluster, another history | Stops with a [`Fault`] |
///
/// It also scrubs the store. The application provides one RPC, which it answers with [`Supervisor::serve`].
/// The supervisors of one store share their work and their calls.
///
/// Call `start` to get one Raft for the life of the process, or [`run`](Self::run) to have Raft started again after each repair.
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
    /// With [`Intent::Auto`](crate::Intent::Auto), pass the first members, this node included.
    ///
    /// If this node is listed with another address than the cluster has for it, and cannot be reached there, the supervisor
    /// stops with [`Fault::Moved`].
    #[doc(hidden)]
    #[must_use]
    pub fn with_seeds(self, seeds: impl IntoIterator<Item = (R::NodeId, R::Node)>) -> Self {
        self.0.state().seeds = seeds.into_iter().collect();
        self
    }

    /// Sets how long the group waits for absent voters after recovery has cut a damaged write, instead of 30 s. If it then
    /// starts, it may lose an acknowledged entry that only they have, which the audit log records. `None` waits without limit,
    /// and after any crash, because damage may leave no trace of the last write. No limit applies once a peer has reported a
    /// commit that a quorum lacks.
    #[must_use]
    pub fn with_peer_wait(self, limit: Option<Duration>) -> Self {
        self.0.core.set_peer_wait(limit);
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
        self.0.group.replica.watch(limit, Box::new(callback)).map_err(io_error)
    }

    /// Runs the group until it is [shut down](Self::shutdown), or until a permanent error. It waits out all others, and
    /// reports them in [`Supervisor::status`] and through `tracing`. `Raft::shutdown` ends it too, and so does
    /// [closing the store](crate::Node::close) if [`raft`](Self::raft) had none to shut down.
    ///
    /// - `start` must pass a new state machine to `wrap`, and call `Raft::new` with the results and the given config. It is called
    ///   again after each repair. The config differs from `config` in that the supervisor purges the log itself.
    /// - `call` must deliver a request to the given node's [`Supervisor::serve`], like a [`Transport`], within a timeout.
    ///   Its calls may overlap.
    ///
    /// # Errors
    /// A [`Fault`], as the source of the error. Also if Raft panics, or fails five times in a row for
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
        let _active = self.0.activity.read().await;
        let ended = self.with_probes(&call, Box::pin(self.0.keep_running(config, start, &call))).await;
        Box::pin(self.end()).await;
        self.0.unless_save_failed(ended)
    }

    /// For an application that keeps its `Raft`: repairs the store and lets a replacement catch up. Call it before you load the
    /// state machine and call `Raft::new`, and answer the peers meanwhile. It waits for as long as that takes, and reports why as
    /// [`run`](Self::run) does. Prepare the groups of a store concurrently.
    ///
    /// # Errors
    /// A [`Fault`] as the source of the error, or [`seawall::Error::Closed`] after a shutdown or if the store is being closed.
    #[doc(hidden)]
    pub async fn prepare<F: Future<Output = io::Result<Vec<u8>>>>(
        &self,
        call: impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) -> io::Result<()> {
        let _active = self.0.activity.read().await;
        let group = &self.0.group;
        self.0.core.set_keeps_raft();
        group.watch.outlasts_full_disk.store(true, Ordering::Relaxed);
        group.watch.is_core_waiting.store(false, Ordering::Relaxed);
        // The application could not go on after corruption in the snapshot that it is about to load.
        group.damaged_chunks().await?;
        if !self.with_probes(&call, self.0.restore(&call)).await? {
            return Err(io_error(seawall::Error::Closed));
        }
        group.watch.awaits_founding.store(group.replica.must_compact_to().is_some(), Ordering::Relaxed);
        let mut state = self.0.state();
        state.status.waiting = None;
        state.is_prepared = true;
        Ok(())
    }

    /// Watches the Raft that the application has created after [`prepare`](Self::prepare), until the application shuts it down.
    /// It helps the peers, scrubs the store, and does the repairs that need no restart. It leaves snapshots and purges to
    /// openraft, unless the disk is nearly full.
    ///
    /// # Errors
    /// [`Fault::MustRestart`] or another fault as the source, or the error with which Raft has stopped. Raft is shut down then.
    /// [`io::ErrorKind::InvalidInput`] if the group was not prepared.
    #[doc(hidden)]
    pub async fn watch<F: Future<Output = io::Result<Vec<u8>>>>(
        self,
        raft: R,
        call: impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) -> io::Result<()> {
        let _active = self.0.activity.read().await;
        if !std::mem::take(&mut self.0.state().is_prepared) {
            self.0.state().raft = Some(raft);
            Box::pin(self.end()).await;
            let message =
                "await `Supervisor::prepare` before `Raft::new`, or the node may vote with an incomplete log";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        let stop = self.with_probes(&call, Box::pin(self.0.run_once(raft, &call))).await;
        Box::pin(self.end()).await;
        let lost = self.0.group.lost();
        let ended = stop.and_then(|stop| self.0.check().map(|()| stop)).and_then(|stop| match stop {
            Stop::Requested => Ok(()),
            Stop::Panicked => Err(io::Error::other("Raft has panicked")),
            _ if self.0.core.is_shutting_down() => Ok(()),
            Stop::StepDown => Err(io::Error::new(
                io::ErrorKind::StorageFull,
                "the disk is nearly full, and Raft has stopped so that another node can lead: free some space, and restart this node",
            )),
            Stop::Failed(why) if lost.is_empty() => {
                Err(io::Error::other(format!("Raft has stopped ({why}): restart this node")))
            }
            _ => Err(io::Error::other(Fault::MustRestart { lost })),
        });
        self.0.unless_save_failed(ended)
    }

    /// Shuts Raft down for good, and waits until the supervisor has ended. Keep answering the peers meanwhile.
    ///
    /// Unlike `Raft::shutdown`, it also ends a start, and an append that waits for space. It first reads the snapshot and the log that the next start needs. If they are corrupt, they are
    /// repaired or the state machine is saved. That waits for free space if the disk is full and no peer has a copy.
    /// If the save fails, the supervisor's end is an error.
    pub async fn shutdown(&self) {
        self.0.core.shut_down();
        self.0.changed.notify_waiters();
        self.0.group.watch.wake.notify_one();
        drop(self.0.starting.lock().await);
        drop(self.0.activity.write().await);
    }

    async fn with_probes<T, F: Future<Output = io::Result<Vec<u8>>>>(
        &self,
        call: &impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
        steps: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        self.on_stall(STALL_TIMEOUT, |_| ())?;
        self.0.state().has_ended = false;
        let _slot = self.0.group.keep_unsaved_snapshots();
        tokio::select! {
            biased;
            ended = steps => ended,
            never = self.0.send_probes(call) => match never {},
        }
    }

    async fn end(&self) {
        let raft = self.0.take_raft();
        if let Some(lost) = self.0.group.lost().first() {
            tracing::warn!(
                group = self.0.group.id.0,
                "the supervisor ends, and leaves the repair of {lost} to the next start"
            );
        }
        self.0.core.withdraw();
        self.0.state().has_ended = true;
        self.0.changed.notify_waiters();
        if let Some(raft) = raft {
            drop(timeout(RAFT_TIMEOUT, raft.stop()).await);
        }
    }

    /// Waits until Raft is running, and returns it. Returns `None` once the supervisor has ended.
    ///
    /// To follow the metrics across restarts, call it again whenever their channel closes.
    pub async fn wait_for_raft(&self) -> Option<R> {
        loop {
            let changed = self.0.changed.notified();
            let raft = self.raft().filter(|raft| !raft.has_ended() && raft.view().stop.is_none());
            if raft.is_some() || self.0.state().has_ended {
                return raft;
            }
            changed.await;
        }
    }

    /// The running Raft, or `None` during a start, a repair or a catch-up. Ask again for each request.
    #[must_use]
    pub fn raft(&self) -> Option<R> {
        self.0.hand_out_raft()
    }

    /// What the supervisor has done, and what it is waiting for.
    #[must_use]
    pub fn status(&self) -> SupervisorStatus {
        let unsaved_snapshot = self.0.group.unsaved_last().map(|last| last.index);
        let unprotected_peers = self.0.core.unprotected_peers();
        SupervisorStatus { unsaved_snapshot, unprotected_peers, ..self.0.state().status.clone() }
    }

    /// Answers a request of a peer's supervisor, or of its `Log::rejoin` or `Log::repair_from`. This also works while Raft is
    /// stopped.
    ///
    /// # Errors
    /// If the request is malformed or for another cluster or group, or if this node cannot answer it. Report it to the peer.
    pub async fn serve(&self, request: Vec<u8>) -> io::Result<Vec<u8>> {
        let core = &self.0.core;
        match core.open(&request).inspect_err(|e| core.log_bad_request(e))? {
            Envelope::Page(page) => Ok(page),
            Envelope::Request { bytes, accepts_pages: true } => {
                core.split(self.answer(bytes.into(), Caller::Paged).await?)
            }
            Envelope::Request { .. } => self.answer(request, Caller::Scoped).await,
        }
    }

    async fn answer(&self, request: Vec<u8>, caller: Caller) -> io::Result<Vec<u8>> {
        let shared = &self.0;
        let scope = shared.group.scope();
        match scope.open_request(request).inspect_err(|e| shared.core.log_bad_request(e))? {
            (Pull::Snapshot, _) => {
                let raft = self.running()?;
                if shared.group.is_snapshot_too_risky() {
                    return Err(io::Error::other("the peer's disk has no room for a snapshot"));
                }
                raft.take_snapshot().await;
                shared.group.watch.note_activity();
                scope.reply(&pack(&(), &[])?)
            }
            (_, Some(probe)) if !probe.is_empty() => scope
                .reply(&shared.answer_probe(probe).await.inspect_err(|e| shared.core.log_bad_request(e))?),
            (request, probe) => {
                let caller = if probe.is_some() { caller } else { Caller::Unscoped };
                shared.group.answer::<R::Types, _, _>(request, caller, |token| self.commit(token)).await
            }
        }
    }

    fn running(&self) -> io::Result<R> {
        self.0.raft().ok_or_else(|| io::Error::other("Raft is not running on the peer"))
    }

    async fn commit(&self, token: String) -> io::Result<u64> {
        timeout(RAFT_TIMEOUT, self.running()?.commit((self.0.command)(token))).await?
    }

    /// Checks that a peer has the same history, and that neither store is old or a clone. The wrapped network does this for
    /// Raft's messages. Call it for the application's own connections, such as one that forwards writes. It may make several calls.
    ///
    /// Raft cannot recognize such a node. Without this check, one that has started while it was cut off can exchange messages until
    /// the supervisors have met. A peer without a supervisor passes, if the transport fails with [`io::ErrorKind::Unsupported`].
    ///
    /// # Errors
    /// [`Fault::OtherHistory`] as the source, or the error of the transport. [`io::ErrorKind::ConnectionRefused`] if one of the
    /// stores is not accepted yet, or the peer's disk is full: treat the peer as unreachable.
    pub async fn check_peer(&self, peer: impl Transport) -> io::Result<()> {
        self.0.check_peer(None, peer).await
    }

    /// Like [`Self::check_peer`] for the node with this number.
    pub(crate) async fn check_node(&self, node: u64, peer: impl Transport) -> io::Result<()> {
        self.0.check_peer(Some(node), peer).await
    }

    /// Whether the last check of the node with this number is outdated by what the supervisor has learnt since.
    pub(crate) fn doubts(&self, node: u64) -> bool {
        self.0.core.doubts(node)
    }

    /// Checks that a majority of the remaining voters is running. Call it on the leader before it removes a member.
    /// If too few supervisors answer, it commits a command, to see which members replicate without one.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidInput`] if the cluster would stop.
    pub async fn check_removal(&self, member: &R::NodeId) -> io::Result<()> {
        let shared = &self.0;
        let (inquiry, heard) = oneshot::channel();
        shared.state().inquiries.push(inquiry);
        shared.group.watch.wake.notify_one();
        _ = timeout(RAFT_TIMEOUT, heard).await?;
        shared.refresh();
        let can_remove = |running: &[u64]| {
            shared.core.can_remove(node_number(member), &shared.core.configuration(), running)
        };
        if can_remove(&[]) {
            return Ok(());
        }
        if let Ok(index) = self.commit("removal-check".into()).await {
            for _ in 0..ACKNOWLEDGEMENT_POLLS {
                if shared.raft().is_some_and(|raft| can_remove(&raft.replicas_of(index))) {
                    return Ok(());
                }
                sleep(POLL_INTERVAL).await;
            }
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
