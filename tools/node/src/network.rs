//! The requests between nodes: how they are sent, how they are served, and openraft's network on top of them.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use openraft::BasicNode;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::*;
use openraft::type_config::alias::VoteOf;
use seawall_openraft::{Concurrent, Transport};
use serde::de::DeserializeOwned;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::machine::Snapshot;
use crate::messages::{AppendReply, Request};
use crate::wire::{Connection, decode, encode};
use crate::{Node, Types, consensus, deadline, lock};

/// openraft suggests one heartbeat interval for an append, which is too short for a busy disk.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The time for one step of a transfer or repair, such as loading a snapshot.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(15);
/// A connection that stays silent this long is closed. The peer may have lost power.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_CONNECTIONS: usize = 256;

/// The way to one other node.
#[derive(Clone)]
pub(crate) struct Peer {
    pub(crate) node: Arc<Node>,
    pub(crate) id: u64,
    pub(crate) address: String,
}

impl Peer {
    /// A connection to a peer that has the same history. If this fails, the peer has executed no request.
    pub(crate) async fn connect(&self) -> io::Result<Connection> {
        let mut connection = self.node.peers.connect(self.id, &self.address).await?;
        if !connection.is_checked {
            timeout(TIMEOUT, self.node.supervisor.check_peer(Probe(self, &mut connection))).await??;
            connection.is_checked = true;
        }
        Ok(connection)
    }

    pub(crate) async fn call<T: DeserializeOwned>(&self, request: Request) -> io::Result<T> {
        let connection = match request {
            // The supervisor checks the history itself.
            Request::Fetch(_) => self.node.peers.connect(self.id, &self.address).await?,
            _ => self.connect().await?,
        };
        self.call_on(connection, request).await
    }

    /// If this fails, the peer may have executed the request.
    pub(crate) async fn call_on<T: DeserializeOwned>(
        &self,
        mut connection: Connection,
        request: Request,
    ) -> io::Result<T> {
        let reply = self.exchange(&mut connection, request).await?;
        self.node.peers.reuse(self.id, &self.address, connection);
        decode(&reply.map_err(io::Error::other)?)
    }

    async fn exchange(
        &self,
        connection: &mut Connection,
        request: Request,
    ) -> io::Result<Result<Bytes, String>> {
        let is_slow = matches!(request, Request::Transfer(_) | Request::Fetch(_));
        let request = encode(&request)?;
        let limit = deadline::limit(if is_slow { TRANSFER_TIMEOUT } else { TIMEOUT }, request.len());
        let exchange = async {
            connection.send_encoded(request).await?;
            connection.receive().await
        };
        let ping = || self.node.peers.dial(self.id, &self.address);
        let reply = deadline::while_alive(exchange, limit, TIMEOUT, ping).await;
        reply.inspect_err(|_| self.node.peers.disconnect(self.id, &self.address))
    }

    /// The transport for the adapter's protocols.
    pub(crate) async fn carry(&self, kind: fn(Bytes) -> Request, request: Vec<u8>) -> io::Result<Vec<u8>> {
        let _slot = self.node.call_slots.take(self.id).await?;
        let reply = self.call::<Bytes>(kind(request.into())).await;
        reply.map(Vec::from).inspect_err(|_| self.node.peers.close_surplus(self.id, &self.address))
    }
}

/// The supervisor's transport over one particular connection.
struct Probe<'a>(&'a Peer, &'a mut Connection);

impl Transport for Probe<'_> {
    async fn call(&mut self, request: Vec<u8>) -> io::Result<Vec<u8>> {
        let reply = self.0.exchange(self.1, Request::Fetch(request.into())).await?;
        decode::<Bytes>(&reply.map_err(io::Error::other)?).map(Vec::from)
    }
}

/// Serves the peers.
pub(crate) async fn serve(node: Arc<Node>, listener: TcpListener) {
    let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    while let Ok(slot) = slots.clone().acquire_owned().await {
        let Ok((stream, address)) = listener.accept().await else {
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        let node = node.clone();
        tokio::spawn(async move {
            match node.peers.accept(stream, crate::storage::has_data(&node.store)).await {
                Ok(None) => {}
                Ok(Some(connection)) => drop(serve_connection(&node, connection).await),
                Err(e) => node.peers.warn(format!("refused a peer at {}: {e}", address.ip())),
            }
            drop(slot);
        });
    }
}

async fn serve_connection(node: &Arc<Node>, mut connection: Connection) -> io::Result<()> {
    loop {
        let request = timeout(IDLE_TIMEOUT, connection.receive()).await??;
        let reply = answer(node, request).await.map_err(|e| format!("{e:#}"));
        timeout(IDLE_TIMEOUT, connection.send(&reply)).await??;
    }
}

async fn answer(node: &Arc<Node>, request: Request) -> anyhow::Result<Bytes> {
    let raft = || node.raft().ok_or_else(|| anyhow::anyhow!("the node is starting or repairing its store"));
    if matches!(request, Request::Append(_) | Request::Transfer(_)) {
        *lock(&node.heard_leader_at) = Instant::now();
    }
    Ok(match request {
        Request::Append(request) => {
            let last = request.last_log_id();
            encode(&AppendReply::new(raft()?.append_entries(request).await?, last))
        }
        Request::PreVote(request) => encode(&raft()?.pre_vote(request).await?),
        Request::Vote(request) => encode(&raft()?.vote(request).await?),
        Request::TransferLeader(request) => encode(&raft()?.handle_transfer_leader(request).await?),
        Request::Transfer(request) => {
            let raft = raft()?;
            let install =
                |vote, meta, snapshot| raft.install_full_snapshot(vote, Snapshot { meta, snapshot });
            let reply = node.snapshots.transfer().serve(request.into(), install).await;
            let warn = |e: &_| node.peers.warn(format!("refused a part of a snapshot: {e}"));
            encode(&Bytes::from(reply.inspect_err(warn)?))
        }
        Request::Fetch(request) => {
            drop(node.beginning.lock().await);
            encode(&Bytes::from(node.supervisor.serve(request.into()).await?))
        }
        Request::TakeSnapshot => {
            consensus::commit_token(node, String::new()).await?;
            encode(&raft()?.trigger().snapshot().await?)
        }
        Request::ForLeader(request) => encode(&consensus::lead(node, request).await),
    }?)
}

pub(crate) struct Network(pub(crate) Arc<Node>);

impl RaftNetworkFactory<Types> for Network {
    type Network = Client;

    async fn new_client(&mut self, id: u64, node: &BasicNode) -> Client {
        Client { peer: Peer { node: self.0.clone(), id, address: node.addr.clone() }, has_failed: false }
    }
}

/// openraft's handle of a peer.
pub(crate) struct Client {
    peer: Peer,
    /// Whether the last append has failed.
    has_failed: bool,
}

/// Makes openraft back off before it calls the peer again.
fn unreachable<E: From<Unreachable<Types>>>(e: io::Error) -> E {
    Unreachable::new(&e).into()
}

type Sent<T> = Result<T, RPCError<Types>>;

impl RaftNetworkV2<Types> for Client {
    type SnapshotData = seawall_openraft::Parcel;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Sent<AppendResult<Types>> {
        let (previous, last) = (request.prev_log_id, request.last_log_id());
        // A node that is catching up refuses every append. An empty one finds that out without saturating its link.
        if self.has_failed && !request.entries.is_empty() {
            let empty = AppendEntriesRequest { entries: Vec::new(), leader_commit: None, ..request };
            self.peer
                .call::<AppendReply>(Request::Append(empty))
                .await
                .map_err(unreachable::<RPCError<_>>)?;
        }
        let reply = self.peer.call::<AppendReply>(Request::Append(request)).await;
        self.has_failed = reply.is_err();
        reply.and_then(|reply| reply.into_result(previous, last)).map_err(unreachable)
    }

    async fn pre_vote(&mut self, request: VoteRequest<Types>, _: RPCOption) -> Sent<VoteResponse<Types>> {
        self.peer.call(Request::PreVote(request)).await.map_err(unreachable)
    }

    async fn vote(&mut self, request: VoteRequest<Types>, _: RPCOption) -> Sent<VoteResponse<Types>> {
        self.peer.call(Request::Vote(request)).await.map_err(unreachable)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Sent<TransferLeaderResponse<Types>> {
        self.peer.call(Request::TransferLeader(request)).await.map_err(unreachable)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let follower = Concurrent::new(|request| self.peer.carry(Request::Transfer, request));
        tokio::select! {
            sent = snapshot.snapshot.send(vote, follower) => sent.map_err(unreachable),
            closed = cancel => Err(closed.into()),
        }
    }
}
