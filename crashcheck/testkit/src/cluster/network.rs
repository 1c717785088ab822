//! Calls between nodes, and from clients: within one process, or through a Unix socket with one connection per call.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::Shutdown;
#[cfg(unix)]
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures_util::future::BoxFuture;
use seawall_openraft::Transport;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
#[cfg(windows)]
use uds_windows::{UnixListener, UnixStream};

use super::Set;

/// How long anything is waited for.
pub(crate) const PATIENCE: Duration = Duration::from_secs(150);

/// What a node is asked for. Some calls are followed by a body of bytes.
#[derive(Serialize, Deserialize)]
pub enum Call {
    /// The body is openraft's `AppendEntriesRequest`.
    Append,
    /// The body is openraft's `VoteRequest`.
    Vote,
    /// The body is a request of `Parcel::send`.
    Transfer,
    /// The body is a request of `Log::rejoin`.
    Rejoin,
    /// Forms a cluster of the three nodes.
    Initialize,
    /// Returns the index of the committed entry.
    Write(Set),
    /// Returns all keys and values.
    Values,
    /// Returns [`Progress`].
    Progress,
    /// Triggers a snapshot.
    Snapshot,
    /// Triggers a purge up to an index.
    Purge(u64),
    /// Stops Raft.
    Shutdown,
}

/// How far a node has come.
#[derive(Serialize, Deserialize)]
pub struct Progress {
    pub(crate) commands: u64,
    /// These three count entries.
    pub(crate) applied: u64,
    pub(crate) snapshot: u64,
    pub(crate) purged: u64,
    /// Why openraft has stopped, if it has.
    pub failure: Option<String>,
}

/// Anything that answers calls.
pub trait Server: Send + Sync {
    /// Returns the encoded answer.
    fn answer(&self, call: Call, body: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>>>;
}

pub(crate) fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    rmp_serde::to_vec_named(value).map_err(io::Error::other)
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: impl Read) -> io::Result<T> {
    rmp_serde::from_read(bytes).map_err(io::Error::other)
}

/// The server behind a socket. An answer starts with a byte that is 1 for success, and 0 for an error message.
struct Socket(PathBuf);

impl Server for Socket {
    fn answer(&self, call: Call, body: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>>> {
        let path = self.0.clone();
        let exchange = move || {
            let (mut socket, mut success, mut answer) = (UnixStream::connect(path)?, [0], Vec::new());
            socket.set_read_timeout(Some(PATIENCE))?;
            socket.write_all(&[encode(&call)?, body].concat())?;
            socket.shutdown(Shutdown::Write)?;
            socket.read_exact(&mut success)?;
            socket.read_to_end(&mut answer)?;
            ensure!(success == [1], "{}", String::from_utf8_lossy(&answer));
            Ok(answer)
        };
        Box::pin(async { tokio::task::spawn_blocking(exchange).await? })
    }
}

/// The route to one node.
#[derive(Clone)]
pub struct Peer(pub Arc<dyn Server>);

impl Peer {
    /// The node that listens at a path.
    #[must_use]
    pub fn at(socket: PathBuf) -> Self {
        Self(Arc::new(Socket(socket)))
    }

    /// Makes a call without a body.
    pub async fn ask<T: DeserializeOwned>(&self, call: Call) -> io::Result<T> {
        self.call(call, Vec::new()).await
    }

    pub(crate) async fn call<T: DeserializeOwned>(&self, call: Call, body: Vec<u8>) -> io::Result<T> {
        decode(&self.0.answer(call, body).await.map_err(io::Error::other)?[..])
    }

    /// A transport for the adapter's own messages.
    pub(crate) fn transport(self, call: fn() -> Call) -> Messages {
        Messages(self, call)
    }

    /// Waits until the node has reached a state.
    pub(crate) async fn wait(&self, what: &str, reached: impl Fn(Progress) -> bool) -> Result<()> {
        let begun = Instant::now();
        while !self.ask(Call::Progress).await.is_ok_and(&reached) {
            ensure!(begun.elapsed() < PATIENCE, "timed out waiting for {what}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    /// Answers calls at a socket, on background threads.
    pub fn listen(&self, path: &Path) -> io::Result<()> {
        // An earlier process may have left its socket.
        drop(std::fs::remove_file(path));
        let (listener, server) = (UnixListener::bind(path)?, self.0.clone());
        let runtime = tokio::runtime::Handle::current();
        let answer = move |mut socket: UnixStream| -> io::Result<()> {
            let (mut input, mut body) = (io::BufReader::new(&socket), Vec::new());
            let call = decode(&mut input)?;
            input.read_to_end(&mut body)?;
            let answer = runtime.block_on(server.answer(call, body));
            socket.write_all(&[answer.is_ok().into()])?;
            socket.write_all(&answer.unwrap_or_else(|e| e.to_string().into()))
        };
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let answer = answer.clone();
                // The caller notices a missing answer.
                std::thread::spawn(move || answer(socket));
            }
        });
        Ok(())
    }
}

/// Carries the adapter's messages to a peer as the body of a call.
pub(crate) struct Messages(Peer, fn() -> Call);

impl Transport for Messages {
    async fn call(&mut self, request: Vec<u8>) -> io::Result<Vec<u8>> {
        self.0.0.answer((self.1)(), request).await.map_err(io::Error::other)
    }
}

/// The routes to the nodes that are up.
#[derive(Clone, Default)]
pub struct Network(Arc<Mutex<BTreeMap<u64, Peer>>>);

impl Network {
    /// The routes by node id.
    pub fn routes(&self) -> MutexGuard<'_, BTreeMap<u64, Peer>> {
        self.0.lock().expect("no panic under the lock")
    }
}

/// openraft's connection to one node.
pub(crate) struct Link(pub(crate) Network, pub(crate) u64);

impl Link {
    pub(crate) fn peer(&self) -> io::Result<Peer> {
        self.0.routes().get(&self.1).cloned().ok_or_else(|| io::Error::other("the node is down"))
    }

    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        call: Call,
        request: impl Serialize,
    ) -> io::Result<T> {
        self.peer()?.call(call, encode(&request)?).await
    }
}
