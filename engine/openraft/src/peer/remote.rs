//! A peer as the shared remedies see it, over this adapter's requests and the application's codec.

use std::io;
use std::marker::PhantomData;
use std::ops::RangeInclusive;
use std::sync::Arc;

use seawall::replica::RawReplica;
use seawall::replica::supervised::Peer;
use seawall::vfs::Vfs;
use seawall::{Digest, Entry, Error};

use crate::entries::Types;
use crate::group::{Group, io_error};
use crate::retry::retry_blocking;
use crate::shipment::Purpose;
use crate::transport::{Pull, Transport};

pub(crate) struct Remote<'a, T, V: Vfs, P> {
    group: &'a Arc<Group<V>>,
    transport: &'a mut P,
    purpose: Purpose,
    /// A copy has arrived, but could not be stored.
    pub(crate) has_store_failed: bool,
    /// The last index that the peer is known to have purged.
    pub(crate) purged: u64,
    types: PhantomData<fn() -> T>,
}

impl<'a, T, V: Vfs, P> Remote<'a, T, V, P> {
    pub(crate) fn new(group: &'a Arc<Group<V>>, transport: &'a mut P, purpose: Purpose) -> Self {
        Self { group, transport, purpose, has_store_failed: false, purged: 0, types: PhantomData }
    }
}

impl<T: Types, V: Vfs, P: Transport> Peer for Remote<'_, T, V, P> {
    type Error = io::Error;

    fn replica(&self) -> &RawReplica {
        &self.group.replica
    }

    async fn entries(&mut self, range: RangeInclusive<u64>) -> io::Result<Vec<Entry>> {
        let after = range.start() - 1;
        let last = *range.end();
        let mut entries = self.group.fetch::<T>(self.transport, (after, last), self.purpose).await?;
        // A peer sends nothing of a range whose start it has purged, but a repair can use the rest.
        if entries.is_none() && self.purpose == Purpose::Repair && (after + 1..last).contains(&self.purged) {
            entries = self.group.fetch::<T>(self.transport, (self.purged, last), self.purpose).await?;
        }
        match self.group.encode::<T>(&entries.unwrap_or_default()) {
            // A snapshot can repair what this store cannot encode.
            Err(_) if self.purpose == Purpose::Repair => Ok(Vec::new()),
            encoded => encoded,
        }
    }

    async fn chunk(&mut self, hash: Digest) -> io::Result<Option<Vec<u8>>> {
        match self.group.ask(self.transport, Pull::Chunk(hash.0)).await {
            Ok(((), chunk)) => Ok(Some(chunk)),
            // A peer that lacks the chunk still answers.
            Err(_) => self.group.call(self.transport, Pull::NOTHING).await.map(|_| None),
        }
    }

    /// An entry may have been stored in an older encoding.
    async fn repair(&mut self, copies: Vec<Entry>) -> io::Result<bool> {
        let repair =
            move |group: &Group<V>| group.repair(&group.encodings::<T>(&group.decode_all::<T>(&copies)?)?);
        match self.group.blocking(repair).await? {
            Ok(_) => Ok(true),
            Err(error) if is_mismatch(&error) => Ok(false),
            Err(error) => {
                self.has_store_failed = true;
                Err(error)
            }
        }
    }

    async fn on_disk<R: Send + 'static>(
        &mut self,
        work: impl Fn(&RawReplica) -> seawall::Result<R> + Send + 'static,
    ) -> io::Result<R> {
        let retried =
            move |group: &Group<V>| retry_blocking(&group.engine, || work(&group.replica).map_err(io_error));
        self.group.blocking(retried).await?
    }
}

fn is_mismatch(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    matches!(cause, Some(Error::RepairMismatch { .. } | Error::Conflict { .. }))
        || error.kind() == io::ErrorKind::InvalidInput
}
