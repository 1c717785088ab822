//! The messages that the adapter exchanges with a peer, over a connection that the application provides.
//!
//! A message is a version byte, a header in MessagePack, and a body of raw bytes.

use std::io;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::group::invalid_data;

const VERSION: u8 = 1;

/// A connection to one peer: a single RPC that carries opaque bytes both ways. Any closure
/// `|request: Vec<u8>| async { ... }` is one.
///
/// The peer passes the request to a `serve` method, and sends its result back. A message holds at most one snapshot chunk
/// or manifest, or about 4 MiB of entries. Timeouts, authentication and encryption are up to the transport.
pub trait Transport {
    /// Delivers a request, and returns the peer's response.
    ///
    /// # Errors
    /// If the peer cannot be reached, or its `serve` failed.
    fn call(&mut self, request: Vec<u8>) -> impl Future<Output = io::Result<Vec<u8>>>;
}

impl<F: FnMut(Vec<u8>) -> R, R: Future<Output = io::Result<Vec<u8>>>> Transport for F {
    fn call(&mut self, request: Vec<u8>) -> impl Future<Output = io::Result<Vec<u8>>> {
        self(request)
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
    /// Returns whether `from` is still in the log. If so, the body has some entries from there on, and below `to`.
    Entries { from: u64, to: u64, committed_only: bool },
    /// The response's body is the manifest of the stored snapshot.
    Manifest,
    /// The response's body is a chunk of that snapshot.
    Chunk([u8; 32]),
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
