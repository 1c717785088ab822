//! The simulated network, which carries Raft's messages and the adapter's one RPC.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use seawall_openraft::Transport;
use tokio::time::{sleep, timeout};

use crate::cluster::group::{Context, lock};
use crate::cluster::node::Process;

const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Routes {
    pub(crate) processes: BTreeMap<u64, Arc<Process>>,
    /// A node that reaches no peer, but still serves clients.
    pub(crate) partitioned: Option<u64>,
    /// The nodes that answer with `Log::serve`, like an application without a supervisor.
    pub(crate) plain: BTreeSet<u64>,
    /// The connections that `Supervisor::check_peer` has accepted.
    pub(crate) checked: BTreeSet<(u64, u64)>,
    /// Requests for a snapshot's chunks wait while this is set.
    pub(crate) holds_chunks: bool,
    /// How many chunks were requested, and the bytes of the replies.
    pub(crate) chunk_requests: u64,
    pub(crate) chunk_bytes: usize,
}

/// The connection from one process to one node.
#[derive(Clone)]
pub(crate) struct Link {
    pub(crate) routes: Arc<Mutex<Routes>>,
    pub(crate) from: Arc<Context>,
    pub(crate) to: u64,
}

impl Link {
    pub(crate) fn to(&self, to: u64) -> Self {
        Self { to, ..self.clone() }
    }

    /// Finds the peer after a random delay.
    async fn reach(&self) -> Option<Arc<Process>> {
        sleep(Duration::from_millis(self.from.history.random(1..4))).await;
        let routes = lock(&self.routes);
        let is_cut = routes.partitioned.is_some_and(|id| id == self.from.id || id == self.to);
        routes.processes.get(&self.to).filter(|_| !is_cut && self.from.is_alive()).cloned()
    }

    /// Finds the peer for a message of Raft.
    pub(crate) async fn connect(&self) -> Option<Arc<Process>> {
        let (peer, ends) = (self.reach().await?, (self.from.id, self.to));
        if self.from.settings.checks_peers && !lock(&self.routes).checked.contains(&ends) {
            let own = lock(&self.routes).processes.get(&self.from.id)?.clone();
            own.group.check_peer(self.clone()).await.ok().filter(|()| self.can_reply(&peer))?;
            lock(&self.routes).checked.insert(ends);
        }
        Some(peer)
    }

    pub(crate) fn can_reply(&self, peer: &Process) -> bool {
        peer.context.is_alive() && self.from.is_alive()
    }

    /// Delivers a request of the adapter.
    pub(crate) fn fetch(self, request: Vec<u8>) -> BoxFuture<'static, io::Result<Vec<u8>>> {
        let exchange = async move {
            // The request's name follows a few bytes of headers.
            let is_chunk = request.windows(5).take(5).any(|name| name == b"Chunk");
            lock(&self.routes).chunk_requests += u64::from(is_chunk);
            while is_chunk && lock(&self.routes).holds_chunks {
                sleep(Duration::from_millis(50)).await;
            }
            let peer = self.reach().await.ok_or(io::ErrorKind::HostUnreachable)?;
            let is_plain = lock(&self.routes).plain.contains(&self.to);
            let reply = peer.group.serve(request, is_plain).await?;
            lock(&self.routes).chunk_bytes += if is_chunk { reply.len() } else { 0 };
            self.can_reply(&peer).then_some(reply).ok_or(io::ErrorKind::ConnectionReset.into())
        };
        Box::pin(async { timeout(FETCH_TIMEOUT, exchange).await? })
    }
}

impl Transport for Link {
    fn call(&mut self, request: Vec<u8>) -> impl Future<Output = io::Result<Vec<u8>>> {
        self.clone().fetch(request)
    }
}
