//! Repairs a group: from its own store, with a peer's copies of entries and chunks, or with a peer's snapshot.
//!
//! Only [`Group::repair_segments`] and [`Group::repair_with_copies`] may run while Raft does. The others change the log.

use std::fmt::Display;
use std::io;
use std::sync::Arc;

use seawall::Lost;
use seawall::vfs::Vfs;
use tokio::task::spawn_blocking;

use crate::entries::Types;
use crate::group::{Group, Id, io_error};
use crate::shipment::Purpose;
use crate::transport::{Pull, Transport};

impl<V: Vfs> Group<V> {
    /// Repairs whatever the group has lost, with one peer.
    pub(crate) async fn repair_from<T: Types>(self: &Arc<Self>, mut peer: impl Transport) -> io::Result<()> {
        let copied = self.repair_with_copies::<T>(&mut peer).await;
        self.repair_locally::<T>().await?;
        let Some(lost) = self.lost().into_iter().next() else {
            return self.raise_vote_to_snapshot::<T>().await;
        };
        copied?;
        let remains = |why: &dyn Display| {
            format!("{lost} could not be repaired ({why}): trigger a snapshot on the peer, and try again")
        };
        self.repair_with_snapshot::<T>(&mut peer).await.map_err(|e| io::Error::new(e.kind(), remains(&e)))?;
        if self.lost().is_empty() {
            return Ok(());
        }
        Err(io::Error::new(io::ErrorKind::InvalidData, remains(&"the peer's snapshot is too old")))
    }

    /// The engine's index that a snapshot must cover to replace all that is lost.
    pub(crate) fn last_lost_index(&self) -> Option<u64> {
        let last = |lost| match lost {
            Lost::Entries { to, .. } => to.0,
            _ => self.snapshot_index(),
        };
        self.lost().into_iter().map(last).max()
    }

    pub(crate) fn is_snapshot_intact(&self) -> bool {
        self.lost().iter().all(|lost| matches!(lost, Lost::Entries { .. }))
    }

    /// Repairs entries of which the store has a second copy.
    pub(crate) async fn repair_segments(self: &Arc<Self>) -> io::Result<()> {
        let group = self.clone();
        spawn_blocking(move || group.replica.repair_locally().map(|()| group.remove_staged_snapshot()))
            .await?
            .map_err(io_error)
    }

    /// Repairs what needs no peer. If an intact snapshot covers a corrupt entry, the log is purged up to that snapshot.
    pub(crate) async fn repair_locally<T: Types>(self: &Arc<Self>) -> io::Result<()> {
        if self.lost().is_empty() {
            return Ok(());
        }
        self.repair_segments().await?;
        let Some(first) = self.lost_entries().first().map(|range| range.start) else { return Ok(()) };
        let Some(last) = self.snapshot_last::<T>().await?.filter(|last| last.index >= first) else {
            return Ok(());
        };
        if self.damaged_chunks().await?.is_empty() && self.is_snapshot_intact() {
            self.purge(last).await?;
            self.sync().await?;
        }
        Ok(())
    }

    async fn damaged_chunks(self: &Arc<Self>) -> io::Result<Vec<seawall::Digest>> {
        let group = self.clone();
        spawn_blocking(move || group.replica.damaged_chunks()).await?.map_err(io_error)
    }

    /// Takes the peer's copies of the corrupt entries and chunks that it has intact.
    pub(crate) async fn repair_with_copies<T: Types>(
        self: &Arc<Self>,
        peer: &mut impl Transport,
    ) -> io::Result<()> {
        for mut range in self.lost_entries() {
            while !range.is_empty() {
                let entries = self.fetch::<T>(peer, (range.start, range.end), Purpose::Repair).await?;
                let Some(copies) = entries.and_then(|entries| self.encodings::<T>(&entries).ok()) else {
                    break;
                };
                let (group, next) =
                    (self.clone(), copies.last().and_then(|last| Some(last.first()?.id.index.0)));
                let Some(next) = next.filter(|next| *next > range.start) else { break };
                if spawn_blocking(move || group.repair(&copies)).await?.is_err() {
                    break;
                }
                range.start = next;
            }
        }
        let damaged = if self.is_snapshot_intact() { Vec::new() } else { self.damaged_chunks().await? };
        for hash in damaged {
            // The peer's snapshot may be of another index, and have only some of these chunks. Go on if it still answers.
            let Ok(((), chunk)) = self.ask(peer, Pull::Chunk(hash.0)).await else {
                self.fetch::<T>(peer, (0, 0), Purpose::Repair).await?;
                continue;
            };
            let group = self.clone();
            spawn_blocking(move || group.replica.repair_chunk(&chunk)).await?.map_err(io_error)?;
        }
        Ok(())
    }

    /// Truncates corrupt entries that can never be committed, because the peer has committed another entry at or before their
    /// index. `peer_commit` is an index of the engine.
    pub(crate) async fn truncate_superseded<T: Types>(
        &self,
        peer: &mut impl Transport,
        peer_commit: u64,
    ) -> io::Result<()> {
        let commit = self.status()?.commit.0;
        let first =
            self.lost_entries().iter().find(|range| range.end > commit).map(|range| range.start.max(commit));
        let Some(index) = first.zip(peer_commit.checked_sub(1)).map(|(first, last)| first.min(last)) else {
            return Ok(());
        };
        let entries = self.fetch::<T>(peer, (index, index + 1), Purpose::Rejoin).await?;
        let committed =
            entries.iter().flatten().next().map(|entry| T::id(&self.node_ids, entry)).transpose()?;
        match committed {
            Some(id) if self.conflicts_with(id)? => self.truncate(id.index).await,
            _ => Ok(()),
        }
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
    async fn snapshot_last<T: Types>(self: &Arc<Self>) -> io::Result<Option<Id>> {
        let group = self.clone();
        let meta = spawn_blocking(move || group.snapshot_meta()).await?.ok().flatten();
        Ok(meta.map(|meta| T::snapshot_id(&self.node_ids, &meta)).transpose()?.flatten())
    }
}
