//! The messages that the adapter exchanges with a peer, over a connection that the application provides.
//!
//! A message is a version byte, a header in MessagePack, and a body of raw bytes.
//!
//! A snapshot's manifest names its cluster and group, and the engine checks them. A [`Pull`] has a [`Scope`] as its body,
//! which release ea81978 ignores and does not send. The reply to a request with a scope has version 2: that byte and the
//! peer's scope precede an ordinary message. Either release can therefore ask the other.

use std::io;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::group::invalid_data;

const VERSION: u8 = 1;
const SCOPED_VERSION: u8 = 2;

/// A connection to one peer: a single RPC that carries opaque bytes both ways. Any closure
/// `|request: Vec<u8>| async { ... }` is one.
///
/// The peer passes the request to a `serve` method, and sends its result back. A message between two supervisors has at
/// most 1 MiB. Any other holds one snapshot chunk or manifest, one entry, or about 512 KiB of entries.
/// Timeouts, authentication and encryption are up to the transport.
pub trait Transport {
    /// Delivers a request, and returns the peer's response.
    ///
    /// # Errors
    /// If the peer cannot be reached, or its `serve` failed.
    fn call(&mut self, request: Vec<u8>) -> impl Future<Output = io::Result<Vec<u8>>>;

    /// Another handle to the same peer, whose calls may overlap those of this one, and may be cancelled. With it, a catch-up
    /// or a snapshot transfer has up to 16 calls in flight.
    ///
    /// The default returns `None`, so each call waits for the previous one. For a closure, see [`Concurrent`].
    fn concurrent_handle(&self) -> Option<Self>
    where
        Self: Sized,
    {
        None
    }
}

impl<F: FnMut(Vec<u8>) -> R, R: Future<Output = io::Result<Vec<u8>>>> Transport for F {
    fn call(&mut self, request: Vec<u8>) -> impl Future<Output = io::Result<Vec<u8>>> {
        self(request)
    }
}

/// A transport whose clones may be called concurrently, as in `parcel.send(vote, Concurrent::new(|request| ...))`.
#[derive(Clone, Debug)]
pub struct Concurrent<T>(T);

impl<T: Transport + Clone> Concurrent<T> {
    /// Allows the calls of `transport` to [overlap](Transport::concurrent_handle).
    pub fn new(transport: T) -> Self {
        Self(transport)
    }
}

impl<T: Transport + Clone> Transport for Concurrent<T> {
    fn call(&mut self, request: Vec<u8>) -> impl Future<Output = io::Result<Vec<u8>>> {
        self.0.call(request)
    }

    fn concurrent_handle(&self) -> Option<Self> {
        Some(self.clone())
    }
}

/// A request for `Transfer::serve`.
#[derive(Serialize, Deserialize)]
pub(crate) enum Push<Vote> {
    /// The body is a manifest. Returns the hashes of the missing chunks.
    Offer,
    /// The body is a chunk.
    Put,
    /// The body is a manifest. Returns openraft's response.
    Finish(Vote),
}

/// A request for `Log::serve`.
#[derive(Serialize, Deserialize)]
pub(crate) enum Pull {
    /// Commits a rejoin token. Returns the entry's index.
    Commit(String),
    /// Returns some entries from `from` on and below `to`, as a list of items, or nothing if `from` is purged. In a reply
    /// of version 1, the header says only whether `from` is still in the log.
    Entries { from: u64, to: u64, committed_only: bool },
    /// The response's body is the manifest of the stored snapshot.
    Manifest,
    /// The response's body is a chunk of that snapshot.
    Chunk([u8; 32]),
    /// Asks the peer's supervisor for a new snapshot. Release ea81978 does not know it.
    Snapshot,
}

impl Pull {
    /// A request for no entries, which every release answers.
    pub(crate) const NOTHING: Self = Self::Entries { from: 0, to: 0, committed_only: false };
}

/// The log that a message is about.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Scope {
    pub(crate) cluster: u64,
    pub(crate) group: u64,
}

impl Scope {
    /// `probe` is empty, except in a supervisor's probe.
    pub(crate) fn request(self, request: &Pull, probe: &[u8]) -> io::Result<Vec<u8>> {
        pack(request, &pack(&self, probe)?)
    }

    /// Checks a request. If it has a scope, and so expects [`Self::reply`], also returns its probe.
    pub(crate) fn open_request(self, message: Vec<u8>) -> io::Result<(Pull, Option<Vec<u8>>)> {
        let (request, body) = unpack(message)?;
        if body.is_empty() {
            return Ok((request, None));
        }
        let (caller, probe) = unpack(body)?;
        Self::check(caller, self).map(|()| (request, Some(probe)))
    }

    pub(crate) fn reply(self, message: &[u8]) -> io::Result<Vec<u8>> {
        let mut reply = pack(&self, message)?;
        reply[0] = SCOPED_VERSION;
        Ok(reply)
    }

    /// Checks a reply. Returns the message in it, and whether it had a scope.
    pub(crate) fn open_reply(self, mut reply: Vec<u8>) -> io::Result<(Vec<u8>, bool)> {
        let Some(version @ &mut SCOPED_VERSION) = reply.first_mut() else { return Ok((reply, false)) };
        *version = VERSION;
        let (peer, message) = unpack(reply)?;
        Self::check(self, peer).map(|()| (message, true))
    }

    fn check(caller: Self, callee: Self) -> io::Result<()> {
        if caller == callee {
            return Ok(());
        }
        Err(invalid_data(format!(
            "a request for group {} of cluster {} reached group {} of cluster {}: check the peer's address, and which \
             log serves the request",
            caller.group, caller.cluster, callee.group, callee.cluster
        )))
    }
}

pub(crate) fn pack(header: &impl Serialize, body: &[u8]) -> io::Result<Vec<u8>> {
    let mut message = vec![VERSION];
    rmp_serde::encode::write_named(&mut message, header).map_err(io::Error::other)?;
    message.extend_from_slice(body);
    Ok(message)
}

/// The header and the body.
pub(crate) fn unpack<H: DeserializeOwned>(mut message: Vec<u8>) -> io::Result<(H, Vec<u8>)> {
    let advice = "check that the request reaches the right `serve` method, and the peer's version";
    let Some((&VERSION, mut rest)) = message.split_first() else {
        return Err(invalid_data(format!("a message of an unknown version: {advice}")));
    };
    let header = rmp_serde::from_read(&mut rest);
    let header = header.map_err(|e| invalid_data(format!("a malformed message ({e}): {advice}")))?;
    let body_start = message.len() - rest.len();
    message.drain(..body_start);
    Ok((header, message))
}
