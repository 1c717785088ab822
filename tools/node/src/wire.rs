//! Connections between peers: length-prefixed postcard messages over TCP, one request at a time.
//!
//! In a handshake, both ends prove that they know the shared secret, and agree on the cluster and on which node was
//! called. A caller that knows neither only gets an introduction. Later messages are neither encrypted nor signed.

use std::collections::HashMap;
use std::io;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use crate::lock;
use crate::settings::UNKNOWN;

mod names;
#[cfg(test)]
mod tests;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// One each for entries, heartbeats and probes.
const USUAL_CONNECTIONS: usize = 3;
const MAX_WARNINGS: usize = 32;
const MAX_CALLING_CLUSTERS: usize = 32;
const MAX_HANDSHAKE_BYTES: usize = 256;
const MAX_MESSAGE_BYTES: usize = 32 << 20;

pub(crate) struct Connection {
    frames: Framed<TcpStream, LengthDelimitedCodec>,
    /// Whether the peer is known to have the same history, so that Raft may use the connection.
    pub(crate) is_checked: bool,
}

impl Connection {
    fn new(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        let frames = LengthDelimitedCodec::builder().max_frame_length(MAX_HANDSHAKE_BYTES).new_framed(stream);
        Ok(Self { frames, is_checked: false })
    }

    fn authenticated(mut self) -> Self {
        self.frames.codec_mut().set_max_frame_length(MAX_MESSAGE_BYTES);
        self
    }

    pub(crate) async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        self.send_encoded(encode(message)?).await
    }

    pub(crate) async fn send_encoded(&mut self, message: Bytes) -> io::Result<()> {
        self.frames.send(message).await
    }

    pub(crate) async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        decode(&self.frames.next().await.ok_or(io::ErrorKind::UnexpectedEof)??)
    }

    /// An idle connection becomes readable only when the peer closes it.
    fn is_open(&self) -> bool {
        self.frames.get_ref().try_read(&mut [0]).is_err_and(|e| e.kind() == io::ErrorKind::WouldBlock)
    }
}

pub(crate) fn encode(message: &impl Serialize) -> io::Result<Bytes> {
    postcard::to_vec(message).map(Bytes::from).map_err(io::Error::other)
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    postcard::from_bytes(bytes).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))
}

type Nonce = [u8; 16];

/// The caller's reply to the callee's nonce.
#[derive(Serialize, Deserialize)]
struct Hello {
    cluster: u64,
    callee: u64,
    nonce: Nonce,
    proof: [u8; 32],
}

/// The answer to a caller that knows only the address.
#[derive(Serialize, Deserialize)]
pub(crate) struct Introduction {
    pub(crate) id: u64,
    pub(crate) cluster: u64,
    pub(crate) has_data: bool,
}

/// A call that has proved the secret.
#[derive(Clone, Copy)]
pub(crate) struct Call {
    pub(crate) cluster: u64,
    pub(crate) at: Instant,
}

/// This node's credentials, and its idle connections to other nodes.
pub(crate) struct Peers {
    cluster: u64,
    id: u64,
    key: [u8; 32],
    /// The first call from each cluster that has this node as a member, in order.
    first_calls: Mutex<Vec<Call>>,
    names: names::Names,
    idle: Mutex<HashMap<(u64, String), Vec<Connection>>>,
    warned: Mutex<HashMap<String, Instant>>,
}

impl Peers {
    pub(crate) fn new(cluster: u64, id: u64, secret: &[u8]) -> Self {
        Self {
            cluster,
            id,
            key: blake3::derive_key("seawall-node peer handshake 1", secret),
            first_calls: Mutex::default(),
            names: names::Names::default(),
            idle: Mutex::default(),
            warned: Mutex::default(),
        }
    }

    fn cluster_for(&self, callee: u64) -> u64 {
        if callee == UNKNOWN { UNKNOWN } else { self.cluster }
    }

    /// Asks who is at an address.
    pub(crate) async fn inquire(&self, address: &str) -> io::Result<Introduction> {
        timeout(HANDSHAKE_TIMEOUT, async { self.dial(UNKNOWN, address).await?.receive().await }).await?
    }

    /// The role keeps one end from passing off the other's proof as its own. Hashes compare in constant time.
    fn proof(&self, role: &str, callee: u64, nonces: [Nonce; 2]) -> blake3::Hash {
        self.proof_in(self.cluster_for(callee), role, callee, nonces)
    }

    fn proof_in(&self, cluster: u64, role: &str, callee: u64, nonces: [Nonce; 2]) -> blake3::Hash {
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        hasher.update(role.as_bytes()).update(&cluster.to_le_bytes()).update(&callee.to_le_bytes());
        hasher.update(nonces.as_flattened()).finalize()
    }

    /// Takes an idle connection, or makes a new one. If this fails, the peer has received no request.
    pub(crate) async fn connect(&self, id: u64, address: &str) -> io::Result<Connection> {
        let idle = || lock(&self.idle).get_mut(&(id, address.to_owned()))?.pop();
        if let Some(connection) = std::iter::from_fn(idle).find(Connection::is_open) {
            return Ok(connection);
        }
        timeout(HANDSHAKE_TIMEOUT, self.dial(id, address)).await?
    }

    /// Keeps a connection whose request has been answered.
    pub(crate) fn reuse(&self, id: u64, address: &str, connection: Connection) {
        lock(&self.idle).entry((id, address.to_owned())).or_default().push(connection);
    }

    /// After a failed request, the other connections to that peer are likely to be dead too.
    pub(crate) fn disconnect(&self, id: u64, address: &str) {
        lock(&self.idle).remove(&(id, address.to_owned()));
    }

    /// Closes the idle connections that a transfer has left, because the peer may be short of descriptors.
    pub(crate) fn close_surplus(&self, id: u64, address: &str) {
        if let Some(idle) = lock(&self.idle).get_mut(&(id, address.to_owned())) {
            idle.truncate(USUAL_CONNECTIONS);
        }
    }

    /// Makes a new connection, without a time limit.
    pub(crate) async fn dial(&self, callee: u64, address: &str) -> io::Result<Connection> {
        let resolved = self.names.resolve(address, lookup_host(address.to_owned())).await?;
        let mut connection = Connection::new(TcpStream::connect(&resolved[..]).await?)?;
        let nonces = [connection.receive().await?, nonce()?];
        let proof = self.proof("caller", callee, nonces).into();
        connection
            .send(&Hello { cluster: self.cluster_for(callee), callee, nonce: nonces[1], proof })
            .await?;
        match connection.receive::<Result<[u8; 32], String>>().await? {
            Ok(proof) if self.proof("callee", callee, nonces) == proof => Ok(connection.authenticated()),
            Ok(_) => {
                Err(refuse("wrong_secret", format!("{address} has another secret: check --secret-file")))
            }
            Err(why) if callee == UNKNOWN => Err(io::Error::other(why)),
            Err(why) => {
                self.warn(format!("{address} refused this node: {why}"));
                Err(io::Error::other(why))
            }
        }
    }

    /// Logs a refusal, unless the same one was logged recently. Raft retries many times a second.
    pub(crate) fn warn(&self, message: String) {
        let mut warned = lock(&self.warned);
        warned.retain(|_, when| when.elapsed() < WARNING_INTERVAL);
        if warned.len() < MAX_WARNINGS && !warned.contains_key(&message) {
            tracing::warn!("{message}");
            warned.insert(message, Instant::now());
        }
    }

    fn note_call(&self, cluster: u64) {
        let mut calls = lock(&self.first_calls);
        if calls.len() < MAX_CALLING_CLUSTERS && calls.iter().all(|call| call.cluster != cluster) {
            calls.push(Call { cluster, at: Instant::now() });
        }
    }

    pub(crate) fn first_calls(&self) -> Vec<Call> {
        lock(&self.first_calls).clone()
    }

    /// Authenticates an incoming connection. Returns `None` if the caller only wanted an introduction.
    pub(crate) async fn accept(&self, stream: TcpStream, has_data: bool) -> io::Result<Option<Connection>> {
        let (mut connection, challenge) = (Connection::new(stream)?, nonce()?);
        connection.send(&challenge).await?;
        let Ok(Ok(hello)) = timeout(HANDSHAKE_TIMEOUT, connection.receive::<Hello>()).await else {
            return Err(refuse("malformed", "no valid handshake: this port is for peers only".into()));
        };
        let nonces = [challenge, hello.nonce];
        let is_inquiry = hello.callee == UNKNOWN;
        let is_from_member = !is_inquiry && hello.cluster != UNKNOWN;
        if is_from_member
            && [UNKNOWN, hello.cluster].contains(&self.cluster)
            && self.proof_in(hello.cluster, "caller", self.id, nonces) == hello.proof
        {
            self.note_call(hello.cluster);
        }
        let verdict = if is_from_member && self.cluster == UNKNOWN {
            Err(io::Error::other("it is still asking its seeds for the cluster's id"))
        } else if hello.cluster != self.cluster_for(hello.callee) {
            Err(refuse(
                "wrong_cluster",
                format!(
                    "a node of cluster {} called one of cluster {}: check --cluster. After a founding, a node of the old cluster \
                     must join with an empty directory",
                    hello.cluster, self.cluster
                ),
            ))
        } else if !is_inquiry && hello.callee != self.id {
            Err(refuse(
                "wrong_node",
                format!("node {:x} is not at this address: check --members", hello.callee),
            ))
        } else if self.proof("caller", hello.callee, nonces) != hello.proof {
            Err(refuse("wrong_secret", "the secrets differ: check --secret-file".into()))
        } else {
            Ok(<[u8; 32]>::from(self.proof("callee", hello.callee, nonces)))
        };
        connection.send(&verdict.as_ref().map_err(io::Error::to_string)).await?;
        verdict?;
        if is_inquiry {
            connection.send(&Introduction { id: self.id, cluster: self.cluster, has_data }).await?;
        }
        Ok((!is_inquiry).then(|| connection.authenticated()))
    }
}

fn nonce() -> io::Result<Nonce> {
    let mut nonce = Nonce::default();
    getrandom::fill(&mut nonce).map(|()| nonce).map_err(|e| io::Error::other(e.to_string()))
}

fn refuse(reason: &'static str, message: String) -> io::Error {
    metrics::counter!("refused_peers", "reason" => reason).increment(1);
    io::Error::new(io::ErrorKind::PermissionDenied, message)
}
