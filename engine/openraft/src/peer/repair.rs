//! Repairs a group: from its own store, with a peer's copies of entries and chunks, or with a peer's snapshot.
//!
//! Only the copies may be stored while Raft runs. The other repairs change the log.

use std::fmt::Display;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use seawall::replica::supervised::STEP_BYTES;
use seawall::vfs::Vfs;
use seawall::{Entry, Lost};

use crate::entries::Types;
use crate::group::{Group, Id, io_error};
use crate::retry::retry_blocking;
use crate::shipment::Purpose;
use crate::transport::{Pull, Transport};

/// The forms in which a corrupt entry may have been stored.
#[derive(Clone, Copy)]
pub(crate) enum Encodings {
    Current,
    All,
}

impl<V: Vfs> Group<V> {
    /// Repairs whatever the group has lost, with one peer.
    pub(crate) async fn repair_from<T: Types>(self: &Arc<Self>, mut peer: impl Transport) -> io::Result<()> {
        let stored = self.copy_entries::<T>(&mut peer).await;
        let copied = match &stored {
            Ok(_) => self.copy_chunks(&mut peer).await,
            Err(_) => Ok(()),
        };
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
        let not_stored = stored?.err();
        copied?;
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

    /// The peer's copies of the entries in these ranges, each in these encodings. Stops after about one step's worth.
    pub(crate) async fn fetch_copies<T: Types>(
        &self,
        peer: &mut impl Transport,
        ranges: Vec<Range<u64>>,
        encodings: Encodings,
    ) -> io::Result<Vec<Vec<Entry>>> {
        let encode = |entries: Vec<T::Entry>| match encodings {
            Encodings::Current => {
                Ok(self.encode::<T>(&entries)?.into_iter().map(|entry| vec![entry]).collect())
            }
            Encodings::All => self.encodings::<T>(&entries),
        };
        let mut all = Vec::new();
        let mut bytes = 0;
        for mut range in ranges {
            while !range.is_empty() && bytes < STEP_BYTES {
                let entries = self.fetch::<T>(peer, (range.start, range.end), Purpose::Repair).await?;
                let Some(mut copies) = entries.and_then(|entries| encode(entries).ok()) else { break };
                let next = copies.last().and_then(|last| Some(last.first()?.id.index.0));
                let Some(next) = next.filter(|next| *next > range.start) else { break };
                range.start = next;
                let is_own = |copy: &Entry| self.id_at(copy.id.index).is_ok_and(|id| id == Id::of(copy));
                copies.retain(|encodings| encodings.first().is_some_and(is_own));
                bytes += copies.iter().map(|encodings| encodings[0].data.len()).sum::<usize>();
                all.extend(copies);
            }
        }
        Ok(all)
    }

    /// Takes the peer's copies of the corrupt entries that it has intact. Each repair rewrites a segment, so they are stored
    /// together. The inner error means that a copy has arrived, but could not be stored.
    pub(crate) async fn copy_entries<T: Types>(
        self: &Arc<Self>,
        peer: &mut impl Transport,
    ) -> io::Result<io::Result<()>> {
        loop {
            let lost = self.lost_entries();
            let copies = self.fetch_copies::<T>(peer, lost.clone(), Encodings::All).await?;
            if copies.is_empty() {
                return Ok(Ok(()));
            }
            match self.blocking(move |group| group.repair(&copies)).await? {
                // A copy that does not match the stored checksum is left to a snapshot.
                Err(error) if is_mismatch(&error) => return Ok(Ok(())),
                Err(error) => return Ok(Err(error)),
                Ok(_) if self.lost_entries() == lost => return Ok(Ok(())),
                Ok(_) => {}
            }
        }
    }

    /// Takes the peer's copies of the corrupt chunks.
    pub(crate) async fn copy_chunks(self: &Arc<Self>, peer: &mut impl Transport) -> io::Result<()> {
        let damaged = if self.is_snapshot_intact() { Vec::new() } else { self.damaged_chunks().await? };
        for hash in damaged {
            // The peer's snapshot may be of another index, and have only some of these chunks. Go on if it still answers.
            let Ok(((), chunk)) = self.ask(peer, Pull::Chunk(hash.0)).await else {
                self.call(peer, Pull::NOTHING).await?;
                continue;
            };
            self.blocking(move |group| group.replica.repair_chunk(&chunk)).await?.map_err(io_error)?;
        }
        Ok(())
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

fn is_mismatch(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    matches!(cause, Some(seawall::Error::RepairMismatch { .. } | seawall::Error::Conflict { .. }))
        || error.kind() == io::ErrorKind::InvalidInput
}
