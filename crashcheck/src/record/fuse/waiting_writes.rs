//! The writes that wait for forced writeback. They are already in the page cache, but are not recorded yet.
//!
//! A page that is written back meanwhile contains such a write. If the write's bytes are intact, they are taken out of
//! the page, so that the write is its own step after the store. If not, another thread has stored over them, and the
//! write takes the newer bytes so that it does not undo that store.
//!
//! Both [`WaitingWrites::reconcile`] and [`Ticket::take`] are called under the trace lock, which orders them.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex};

use super::nodes::Node;
use crate::lock;
use crate::trace::sparse;

/// The writes, by the ID of their request.
#[derive(Debug, Default)]
pub(super) struct WaitingWrites(Mutex<HashMap<u64, Write>>);

#[derive(Debug)]
struct Write {
    backing_ino: u64,
    offset: u64,
    bytes: Vec<u8>,
    /// False for direct I/O, which bypasses the page cache.
    is_cached: bool,
}

/// Stands for one write. Dropping it discards the write.
pub(super) struct Ticket {
    writes: Arc<WaitingWrites>,
    id: u64,
}

impl WaitingWrites {
    pub(super) fn add(
        self: &Arc<Self>,
        id: u64,
        node: &Node,
        offset: u64,
        bytes: &[u8],
        is_cached: bool,
    ) -> Ticket {
        let write = Write { backing_ino: node.backing_ino, offset, bytes: bytes.to_vec(), is_cached };
        lock(&self.0).insert(id, write);
        Ticket { writes: Arc::clone(self), id }
    }

    /// Settles which bytes belong to the pages that are written back at `offset`, and which to a write.
    pub(super) fn reconcile(&self, node: &Node, offset: u64, pages: &mut [u8]) -> io::Result<()> {
        let mut writes = lock(&self.0);
        for write in writes.values_mut().filter(|it| it.is_cached && it.backing_ino == node.backing_ino) {
            let start = offset.max(write.offset);
            let end = (offset + pages.len() as u64).min(write.offset + write.bytes.len() as u64);
            if start >= end {
                continue;
            }
            let part = |from: u64| (start - from) as usize..(end - from) as usize;
            let stored = &mut pages[part(offset)];
            let written = &mut write.bytes[part(write.offset)];
            if stored == written {
                let have = sparse::read_at(&node.open(0)?, stored, start)?;
                stored[have..].fill(0);
            } else {
                written.copy_from_slice(stored);
            }
        }
        Ok(())
    }
}

impl Ticket {
    /// Ends the wait, and returns the bytes to write.
    pub(super) fn take(self) -> Vec<u8> {
        lock(&self.writes.0).remove(&self.id).expect("only its ticket removes a write").bytes
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        lock(&self.writes.0).remove(&self.id);
    }
}
