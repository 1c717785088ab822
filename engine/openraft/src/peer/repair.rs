//! Repairs a group: from its own store, with a peer's copies of entries and chunks, or with a peer's snapshot.
//!
//! Only the copies may be stored while Raft runs. The other repairs change the log.

use std::fmt::Display;
use std::io;
use std::sync::Arc;

use seawall::Lost;
use seawall::replica::supervised::{Outcome, copy_chunks, copy_entries};
use seawall::vfs::Vfs;

use super::Remote;
use crate::entries::Types;
use crate::group::{Group, Id, io_error};
use crate::retry::retry_blocking;
use crate::shipment::Purpose;
use crate::transport::Transport;

impl<V: Vfs> Group<V> {
    /// Repairs whatever the group has lost, with one peer.
    pub(crate) async fn repair_from<T: Types>(self: &Arc<Self>, mut peer: impl Transport) -> io::Result<()> {
        let copied = self.take_copies::<T>(&mut peer).await;
        if !self.lost().is_empty() {
            let repair =
                |group: &Self| group.replica.repair_locally().map(|()| group.remove_staged_snapshot());
            self.blocking(repair).await?.map_err(io_error)?;
            self.purge_corrupt_entries(self.snapshot_last::<T>().await?).await?;
        }
        let Some(lost) = self.lost().into_iter().next() else {
            return self.raise_vote_to_snapshot::<T>().await;
        };
        // If the copies could not be stored, a snapshot may still fit, and frees the corrupt segment.
        let not_stored = copied?;
        let remains = |why: &dyn Display| match &not_stored {
            Some(error) => {
                format!("{lost} could not be repaired: its copy was not stored ({error}), and {why}")
            }
            None => {
                format!("{lost} could not be repaired ({why}): trigger a snapshot on the peer, and try again")
            }
        };
        self.repair_with_snapshot::<T>(&mut peer).await.map_err(|e| io::Error::new(e.kind(), remains(&e)))?;
        if self.lost().is_empty() {
            return Ok(());
        }
        Err(io::Error::new(io::ErrorKind::InvalidData, remains(&"the peer's snapshot is too old")))
    }

    /// Returns the error with which the copy of an entry has failed to be stored, if any.
    async fn take_copies<T: Types>(
        self: &Arc<Self>,
        peer: &mut impl Transport,
    ) -> io::Result<Option<io::Error>> {
        let mut peer = Remote::<T, V, _>::new(self, peer, Purpose::Repair);
        let not_stored = loop {
            match copy_entries(&mut peer).await {
                Ok(Outcome::Unfinished) => {}
                Ok(_) => break None,
                Err(error) if peer.has_store_failed => break Some(error),
                Err(error) => return Err(error),
            }
        };
        while !self.is_snapshot_intact() && copy_chunks(&mut peer).await? == Outcome::Unfinished {}
        Ok(not_stored)
    }

    pub(crate) fn is_snapshot_intact(&self) -> bool {
        self.lost().iter().all(|lost| matches!(lost, Lost::Entries { .. }))
    }

    /// Whether the state after this entry depends on data that is known to be corrupt.
    pub(crate) fn is_corrupt_through(&self, last: Id) -> bool {
        !self.is_snapshot_intact() || self.lost_entries().iter().any(|range| range.start <= last.index)
    }

    /// Purges the log up to the snapshot's last entry, if the snapshot is intact and covers a corrupt entry.
    pub(crate) async fn purge_corrupt_entries(self: &Arc<Self>, last: Option<Id>) -> io::Result<()> {
        let Some(first) = self.lost_entries().first().map(|range| range.start) else { return Ok(()) };
        let Some(last) = last.filter(|last| last.index >= first) else { return Ok(()) };
        if self.damaged_chunks().await?.is_empty() && self.is_snapshot_intact() {
            self.purge(last).await?;
            self.sync().await?;
        }
        Ok(())
    }

    pub(crate) async fn damaged_chunks(self: &Arc<Self>) -> io::Result<Vec<seawall::Digest>> {
        self.blocking(|group| {
            retry_blocking(&group.engine, || group.replica.damaged_chunks().map_err(io_error))
        })
        .await?
    }

    /// Takes the peer's snapshot in place of all that it covers.
    pub(crate) async fn repair_with_snapshot<T: Types>(
        self: &Arc<Self>,
        peer: &mut impl Transport,
    ) -> io::Result<()> {
        self.fetch_snapshot::<T>(peer).await?;
        if self.lost().is_empty() { self.raise_vote_to_snapshot::<T>().await } else { Ok(()) }
    }

    /// A blocked group cannot store a vote, so a peer's snapshot may have left the vote behind.
    pub(crate) async fn raise_vote_to_snapshot<T: Types>(self: &Arc<Self>) -> io::Result<()> {
        let Some(last) = self.snapshot_last::<T>().await?.or(self.state()?.0) else { return Ok(()) };
        self.raise_vote::<T>(last).await
    }

    /// The last entry that the snapshot covers, if its metadata can be read.
    pub(crate) async fn snapshot_last<T: Types>(self: &Arc<Self>) -> io::Result<Option<Id>> {
        let meta = self.blocking(move |group| group.snapshot_meta()).await?.ok().flatten();
        Ok(meta.map(|meta| T::snapshot_id(&self.node_ids, &meta)).transpose()?.flatten())
    }
}
