//! The application's own records in a Raft group, and how they join the log's batches.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, MutexGuard, PoisonError};

use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use seawall::{MAX_GROUP_RECORD_BYTES, MAX_RECORD_KEY_BYTES, MAX_RECORD_VALUE_BYTES, WriteBatch};

use crate::group::{Group, io_error};

const RESERVED_PREFIX: &[u8] = b"seawall/";
/// The application's share of a group's records. The rest is left for the adapter, whose writes must not fail.
const MAX_TOTAL_BYTES: u64 = MAX_GROUP_RECORD_BYTES - (8 << 10);
/// What the engine counts for a record in addition to its key and value.
const OVERHEAD_BYTES: usize = 20;

/// New values by key. `None` deletes the key.
pub(crate) type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// A small key-value map that the application keeps with a group's log. It is local to the node, and not replicated.
///
/// A change is a key with `Some(value)`, or with `None` to delete it. Keys have at most 256 bytes and must not start with
/// `seawall/`. Values have at most 16 KiB, and all records of a group at most 56 KiB. They do not go through the log's codec.
/// The records of all groups must also fit in a segment's state header, or a write fails with [`seawall::Error::StateFull`].
#[derive(Clone)]
pub struct Records<V: Vfs = OsVfs>(pub(crate) Arc<Group<V>>);

impl<V: Vfs> Records<V> {
    /// The value of a key, including writes that are not durable yet, but not staged changes.
    ///
    /// # Errors
    /// If the group was removed.
    pub fn get(&self, key: impl AsRef<[u8]>) -> io::Result<Option<Vec<u8>>> {
        let value = self.0.engine.record(self.0.id, key).map_err(io_error)?;
        self.0.status().map(|_| value)
    }

    /// The application's keys that start with `prefix`, with their values, in ascending order.
    ///
    /// # Errors
    /// If the group was removed.
    pub fn scan(&self, prefix: impl AsRef<[u8]>) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let mut found = self.0.engine.records(self.0.id, prefix).map_err(io_error)?;
        found.retain(|(key, _)| !key.starts_with(RESERVED_PREFIX));
        self.0.status().map(|_| found)
    }

    /// Makes changes part of the log's next `append`, `save_vote`, truncation or `purge`: after a crash, the store has
    /// them only if it has all of that write. Call it from a wrapper of the log, just before the write. If that write fails,
    /// the changes are dropped.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidInput`] if a key is reserved or a limit would be exceeded. Nothing is staged then.
    pub fn stage<K: Into<Vec<u8>>, W: Into<Vec<u8>>>(
        &self,
        changes: impl IntoIterator<Item = (K, Option<W>)>,
    ) -> io::Result<()> {
        let mut staged = self.0.staged();
        let mut all = staged.clone();
        all.extend(collect(changes));
        self.check(&all)?;
        *staged = all;
        Ok(())
    }

    /// Writes changes atomically, in a batch of their own. Durable on return.
    ///
    /// # Errors
    /// As [`Records::stage`], or if the write fails.
    pub async fn write<K: Into<Vec<u8>>, W: Into<Vec<u8>>>(
        &self,
        changes: impl IntoIterator<Item = (K, Option<W>)>,
    ) -> io::Result<()> {
        let changes = collect(changes);
        self.check(&changes)?;
        let mut batch = self.0.batch()?;
        self.0.add_changes(&mut batch, &changes);
        self.0.write_durably(batch).await
    }

    /// openraft stops at a batch that the engine refuses, so the limits are checked beforehand.
    fn check(&self, changes: &Changes) -> io::Result<()> {
        let refuse = |why: String| Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        let mut sizes: BTreeMap<_, _> =
            self.scan([])?.into_iter().map(|(key, old)| (key, old.len())).collect();
        for (key, value) in changes {
            let bytes = value.as_ref().map_or(0, Vec::len);
            if key.starts_with(RESERVED_PREFIX) {
                return refuse("record keys that start with `seawall/` are reserved: use another key".into());
            } else if key.len() as u64 > MAX_RECORD_KEY_BYTES {
                return refuse(format!("a record key has at most {MAX_RECORD_KEY_BYTES} bytes: shorten it"));
            } else if bytes as u64 > MAX_RECORD_VALUE_BYTES {
                let limit = MAX_RECORD_VALUE_BYTES;
                return refuse(format!("a record value has at most {limit} bytes, not {bytes}: split it"));
            }
            // The limit holds after each change, so a value that shrinks counts at its old size.
            let old = sizes.remove(key).unwrap_or(0);
            sizes.extend(value.as_ref().map(|_| (key.clone(), old.max(bytes))));
        }
        let total: usize = sizes.iter().map(|(key, bytes)| key.len() + bytes + OVERHEAD_BYTES).sum();
        if total as u64 > MAX_TOTAL_BYTES {
            return refuse(format!(
                "a group's records take at most {MAX_TOTAL_BYTES} bytes, not {total}: delete some"
            ));
        }
        Ok(())
    }
}

fn collect<K: Into<Vec<u8>>, W: Into<Vec<u8>>>(changes: impl IntoIterator<Item = (K, Option<W>)>) -> Changes {
    changes.into_iter().map(|(key, value)| (key.into(), value.map(Into::into))).collect()
}

impl<V: Vfs> Group<V> {
    fn staged(&self) -> MutexGuard<'_, Changes> {
        self.staged.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The changes that belong to the write that openraft has just asked for.
    pub(crate) fn take_staged(&self) -> Changes {
        std::mem::take(&mut self.staged())
    }

    /// Deletions go first, to make room.
    pub(crate) fn add_changes(&self, batch: &mut WriteBatch, changes: &Changes) {
        for (key, _) in changes.iter().filter(|(_, value)| value.is_none()) {
            batch.delete_record(self.id, key);
        }
        for (key, value) in changes.iter().filter_map(|(key, value)| Some((key, value.as_ref()?))) {
            batch.put_record(self.id, key, value);
        }
    }
}
