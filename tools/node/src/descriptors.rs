//! Keeps the connections of a catch-up from using up the file descriptors that the store needs for it.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex};

use nix::sys::resource::{Resource, getrlimit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::lock;

/// The usual default, which is enough for any store.
const RECOMMENDED: u64 = 1024;
/// The calls to one peer may take one descriptor in this many.
const SHARE: u64 = 24;

/// Limits the adapter's concurrent calls to each peer. Each call takes a connection.
pub(crate) struct CallSlots {
    per_peer: usize,
    peers: Mutex<HashMap<u64, Arc<Semaphore>>>,
}

impl CallSlots {
    /// Warns if the process's limit is low.
    pub(crate) fn new() -> io::Result<Self> {
        let (limit, _) = getrlimit(Resource::RLIMIT_NOFILE)?;
        if limit < RECOMMENDED {
            tracing::warn!("{limit} file descriptors may be too few: set `ulimit -n {RECOMMENDED}`");
        }
        let per_peer = (limit.min(RECOMMENDED) / SHARE).max(2) as usize;
        Ok(Self { per_peer, peers: Mutex::default() })
    }

    pub(crate) async fn take(&self, peer: u64) -> io::Result<OwnedSemaphorePermit> {
        let slots =
            lock(&self.peers).entry(peer).or_insert_with(|| Semaphore::new(self.per_peer).into()).clone();
        slots.acquire_owned().await.map_err(io::Error::other)
    }
}
