//! What a group has lost, and the calls that restore it from a peer.

use raft::Result;
use raft::eraftpb::{Entry, Snapshot};
use seawall::vfs::Vfs;
use seawall::{Lost, Vote};

use super::{Durability, Group};
use crate::convert::stored;
use crate::error::{UsageError, failed, misused};

/// # Everyday calls: failed reads
impl<V: Vfs> Group<V> {
    /// The entries and the snapshot that are known to be corrupt. Until this is empty, the group stores no vote and no
    /// entry, and [`Group::start`] fails.
    #[must_use]
    pub fn lost(&self) -> Vec<Lost> {
        self.status().map(|status| status.lost).unwrap_or_default()
    }

    /// Takes the first read error since the last call that was hidden from raft, because raft would have panicked.
    ///
    /// Corruption also appears in [`Group::lost`]. Other causes, such as a lack of file descriptors, appear only here and
    /// in the log. Raft repeats the read by itself, and `has_ready` stays true until the committed entries can be read.
    #[must_use]
    pub fn take_read_error(&self) -> Option<raft::Error> {
        self.held().read_error.take()
    }
}

/// # Manual recovery
///
/// A [`Supervisor`](crate::Supervisor) does all of this. These calls are for an application that runs without one.
impl<V: Vfs> Group<V> {
    /// The cluster id and the group id. Send them with each request and reply, for the receiver's [`Group::check_peer`].
    #[must_use]
    pub fn address(&self) -> (u64, u64) {
        (self.engine.identity().cluster, self.id.0)
    }

    /// Checks the [address](Group::address) that came with a peer's request or reply. Raft's messages, entries and
    /// snapshots identify neither their cluster nor their group, so call this before using any of them.
    ///
    /// # Errors
    /// [`UsageError::ForeignPeer`].
    pub fn check_peer(&self, peer: (u64, u64)) -> Result<()> {
        let own = self.address();
        if peer == own { Ok(()) } else { Err(misused(UsageError::ForeignPeer { own, peer })) }
    }

    /// The token that the other nodes must commit next, in the data or context of any entry, if this store replaces a
    /// lost one and the group has not caught up. [`Group::start`] fails until this returns `None`.
    ///
    /// # Errors
    /// As [`seawall::Engine::rejoin_token`].
    pub fn rejoin_token(&self) -> Result<Option<String>> {
        self.status()?;
        self.engine.rejoin_token(self.id).map_err(failed)
    }

    /// Gives a recovering group a peer's next entries, which the peer must know to be **committed**. Pass the peer's
    /// snapshot too if it has compacted its log. Durable on return. Does nothing if the group is not recovering.
    /// Entries that the snapshot covers are ignored.
    ///
    /// Call [`Group::check_peer`] first: this call cannot recognize the log of another cluster or group.
    ///
    /// # Errors
    /// As [`seawall::Engine::catch_up`].
    pub fn catch_up(&self, snapshot: Option<&Snapshot>, committed: &[Entry]) -> Result<()> {
        if self.status()?.recovering
            && let Some(snapshot) = snapshot
        {
            self.restore(snapshot, Durability::OnReturn)?;
        }
        let first = self.status()?.first.0;
        let entries: Vec<_> = committed.iter().skip_while(|entry| entry.index < first).map(stored).collect();
        self.engine.catch_up(self.id, &entries, |entry| Vote::new(entry.id.term.0, 0, [])).map_err(failed)
    }

    /// Replaces a corrupt entry with a peer's copy. Returns `false` if the stored entry is intact.
    ///
    /// # Errors
    /// If it is not the entry that was stored at this index, or a write error.
    #[doc(hidden)]
    pub fn repair(&self, entry: &Entry) -> Result<bool> {
        self.status()?;
        self.engine.repair(self.id, &stored(entry)).map_err(failed)
    }

    /// Replaces the corrupt ones among these entries with a peer's copies. Returns how many were corrupt.
    ///
    /// # Errors
    /// If a copy is not the entry that was stored at its index, or a write error. The entries before it are still repaired.
    pub fn repair_range(&self, entries: &[Entry]) -> Result<u64> {
        self.status()?;
        self.engine.repair_range(self.id, &entries.iter().map(stored).collect::<Vec<_>>()).map_err(failed)
    }

    /// Installs a peer's snapshot in a blocked group. That repairs a corrupt snapshot, and the corrupt entries that the
    /// peer's snapshot covers. Returns `false`, and does nothing, if the group is not blocked.
    ///
    /// Call [`Group::check_peer`] and drop the group's `RawNode` first.
    ///
    /// # Errors
    /// [`raft::StorageError::SnapshotOutOfDate`] if the snapshot is older than the stored one, or a write error.
    pub fn repair_with_snapshot(&self, snapshot: &Snapshot) -> Result<bool> {
        if self.status()?.lost.is_empty() {
            return Ok(false);
        }
        self.restore(snapshot, Durability::OnReturn).map(|()| true)
    }
}
