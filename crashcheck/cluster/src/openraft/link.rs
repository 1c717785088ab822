//! Carries the messages of openraft and of its supervisors over the simulated network.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{sleep, timeout};

use super::replica::Replica;
use super::server::Server;
use super::{Raft, Unreachable};
use crate::application::Context;
use crate::env::lock;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The connection from one group of one process to the same group on another node.
#[derive(Clone)]
pub(super) struct Link {
    from: Arc<Context>,
    group: u64,
    to: u64,
    /// The process of each peer that `check_peer` has accepted.
    checked: Arc<Mutex<BTreeMap<u64, Weak<Context>>>>,
}

impl Link {
    pub(super) fn new(from: &Arc<Context>, group: u64) -> Self {
        Self { from: from.clone(), group, to: from.node, checked: Arc::default() }
    }

    pub(super) fn to(&self, to: u64) -> Self {
        Self { to, ..self.clone() }
    }

    fn peer(&self) -> Option<Arc<Replica>> {
        self.from.reach(self.to)?.downcast::<Server>().replica(self.group)
    }

    fn can_reply(&self, peer: &Context) -> bool {
        peer.is_alive() && self.from.reach(self.to).is_some()
    }

    /// Finds the peer for one of Raft's messages. A new connection is checked in the background, and used once it has passed.
    async fn connect(&self) -> Option<Arc<Replica>> {
        let env = &self.from.env;
        sleep(env.raft_delay()?).await;
        let peer = self.peer()?;
        let process = Arc::downgrade(&peer.context);
        let is_checked = lock(&self.checked).get(&self.to).is_some_and(|it| it.ptr_eq(&process));
        if env.config.checks_peers && self.from.is_supervised && !is_checked {
            let own = self.from.process()?.downcast::<Server>().replica(self.group)?;
            tokio::spawn(self.clone().check(own, process)).await.ok()??;
        }
        Some(peer)
    }

    fn check(self, own: Arc<Replica>, process: Weak<Context>) -> BoxFuture<'static, Option<()>> {
        Box::pin(async move {
            own.supervisor.as_ref()?.check_peer(self.clone()).await.ok()?;
            lock(&self.checked).insert(self.to, process);
            Some(())
        })
    }

    /// Calls the peer's Raft. The peer is unreachable if that fails, or if the request or the response is lost.
    pub(super) async fn send<T, E, F>(&self, call: impl FnOnce(Raft) -> F) -> Result<T, Unreachable>
    where
        F: Future<Output = Result<T, E>>,
    {
        let answer = async {
            let peer = self.connect().await?;
            call(peer.raft()?).await.ok().filter(|_| self.can_reply(&peer.context))
        };
        answer.await.ok_or_else(|| Unreachable::new(&io::Error::other("no answer")))
    }

    /// Makes a supervisor's call.
    pub(super) fn call(self, request: Vec<u8>) -> BoxFuture<'static, io::Result<Vec<u8>>> {
        Box::pin(async move { timeout(CALL_TIMEOUT, self.exchange(request)).await? })
    }

    async fn exchange(self, request: Vec<u8>) -> io::Result<Vec<u8>> {
        let env = &self.from.env;
        let fate = env.fits(&request).then(|| env.call_fate()).ok_or(ErrorKind::FileTooLarge)?;
        if let Some(delay) = fate.repeats_after {
            tokio::spawn(self.clone().deliver(request.clone(), delay));
        }
        if fate.loses_request {
            sleep(fate.delay).await;
            return Err(ErrorKind::ConnectionReset.into());
        }
        let reply = self.clone().deliver(request, fate.delay / 2).await?;
        if fate.loses_reply {
            return std::future::pending().await;
        }
        sleep(fate.delay / 2).await;
        env.fits(&reply).then_some(reply).ok_or(ErrorKind::FileTooLarge.into())
    }

    fn deliver(self, request: Vec<u8>, delay: Duration) -> BoxFuture<'static, io::Result<Vec<u8>>> {
        Box::pin(async move {
            sleep(delay).await;
            let peer = self.peer().ok_or(ErrorKind::HostUnreachable)?;
            // Only the text of an error crosses a network.
            let reply = peer.serve(request).await.map_err(|error| io::Error::other(error.to_string()));
            if self.can_reply(&peer.context) { reply } else { Err(ErrorKind::ConnectionReset.into()) }
        })
    }
}

impl seawall_openraft::Transport for Link {
    fn call(&mut self, request: Vec<u8>) -> impl Future<Output = io::Result<Vec<u8>>> {
        self.clone().call(request)
    }
}
