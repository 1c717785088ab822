//! The wrapper of the application's network, which lets Raft call only peers that the supervisor has checked.
//!
//! The wrapper cannot see connections. A peer is checked before its first call, and again after a call has failed or none has
//! succeeded for a while, because another node may answer at its address by then. An address can also move without a failed call,
//! which the supervisor's next probe notices. openraft has several clients for a peer, and
//! makes a new one for each vote, so they share what is known of it.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use seawall::vfs::Vfs;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::supervisor::handle::Handle;
use crate::{Supervisor, node_number};

/// How long a check or a successful call vouches for the next call.
const CHECK_LIFETIME: Duration = Duration::from_secs(1);

/// The application's network factory `N`, with a check of each peer.
pub struct Network<N, R: Handle, V: Vfs, Call> {
    pub(crate) inner: N,
    supervisor: Supervisor<R, V>,
    call: Arc<Call>,
    gates: Vec<Arc<Gate<R, V, Call>>>,
}

/// A client `N` of that network.
pub struct Client<N, R: Handle, V: Vfs, Call> {
    pub(crate) inner: N,
    pub(crate) gate: Arc<Gate<R, V, Call>>,
}

/// Whether Raft may call one node at one address.
pub(crate) struct Gate<R: Handle, V: Vfs, Call> {
    supervisor: Supervisor<R, V>,
    call: Arc<Call>,
    id: R::NodeId,
    node: R::Node,
    vouched_at: Mutex<Option<Instant>>,
    /// Held during a check.
    checking: Arc<tokio::sync::Mutex<()>>,
}

impl<N, R: Handle, V: Vfs, Call> Network<N, R, V, Call> {
    pub(crate) fn new(inner: N, supervisor: Supervisor<R, V>, call: Arc<Call>) -> Self {
        Self { inner, supervisor, call, gates: Vec::new() }
    }

    pub(crate) fn client<T>(&mut self, inner: T, id: R::NodeId, node: &R::Node) -> Client<T, R, V, Call> {
        if let Some(gate) = self.gates.iter().find(|gate| gate.id == id && gate.node == *node) {
            return Client { inner, gate: gate.clone() };
        }
        // Those of former members and addresses would stay for ever.
        self.gates.retain(|gate| Arc::strong_count(gate) > 1 || gate.is_vouched_for());
        let gate = Arc::new(Gate {
            supervisor: self.supervisor.clone(),
            call: self.call.clone(),
            id,
            node: node.clone(),
            vouched_at: Mutex::default(),
            checking: Arc::default(),
        });
        self.gates.push(gate.clone());
        Client { inner, gate }
    }
}

impl<R: Handle, V: Vfs, Call> Gate<R, V, Call> {
    fn vouched_at(&self) -> MutexGuard<'_, Option<Instant>> {
        self.vouched_at.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_vouched_for(&self) -> bool {
        let is_recent = self.vouched_at().is_some_and(|at| at.elapsed() < CHECK_LIFETIME);
        is_recent && !self.supervisor.doubts(node_number(&self.id))
    }

    /// Notes the result of a call, and returns it. After a failure, only a check vouches for the peer again.
    pub(crate) fn note<T, E>(&self, result: Result<T, E>) -> Result<T, E> {
        let mut vouched_at = self.vouched_at();
        *vouched_at = (result.is_ok() && vouched_at.is_some()).then(Instant::now);
        result
    }

    /// Returns the check that must precede a call, if any, and its result. The caller must spawn the check: openraft cancels a
    /// call after as little as one heartbeat interval, in which a check and the call may never both fit.
    pub(crate) async fn due_check<F>(
        self: Arc<Self>,
    ) -> Option<(impl Future<Output = ()>, oneshot::Receiver<io::Result<()>>)>
    where
        Call: Fn(R::NodeId, R::Node, Vec<u8>) -> F,
        F: Future<Output = io::Result<Vec<u8>>>,
    {
        if self.is_vouched_for() {
            return None;
        }
        let checking = self.checking.clone().lock_owned().await;
        if self.is_vouched_for() {
            return None;
        }
        let (sender, result) = oneshot::channel();
        let check = async move {
            let (call, id, node) = (self.call.clone(), self.id.clone(), self.node.clone());
            let peer = move |request| call(id.clone(), node.clone(), request);
            let checked = self.supervisor.check_node(node_number(&self.id), peer).await;
            *self.vouched_at() = checked.is_ok().then(Instant::now);
            drop(checking);
            drop(sender.send(checked));
        };
        Some((check, result))
    }
}
