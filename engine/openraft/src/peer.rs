//! Fetches what a group lacks from a peer, and serves such requests: the catch-up of a replacement, and repair.

mod chunks;
mod ranges;
mod remote;
mod repair;

use std::fmt::Display;
use std::io;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use seawall::replica::supervised::{
    ENTRY_BUDGET_BYTES, Window, deferred, is_driven_by_caller, raw, retained_entries,
};
use seawall::vfs::Vfs;
use seawall::{Digest, Entry, Index, SnapshotReceiver};
use serde::de::DeserializeOwned;

use crate::entries::Types;
use crate::group::{Group, Id, io_error};
use crate::shipment::Purpose;
use crate::transfer::if_any;
use crate::transport::{Pull, Scope, Transport, pack, unpack};
pub(crate) use remote::Remote;

/// How often, and at what interval, a peer is asked for an entry that it does not yet know to be committed.
const POLLS: u32 = 500;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Many groups take each step of their catch-up together, once in this period.
const REJOIN_PERIOD: Duration = Duration::from_millis(100);

/// When a catch-up takes its next step.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Pace {
    /// An application may let its groups rejoin one after the other, and they would then only wait.
    AtOnce,
    /// Supervisors run concurrently.
    WithOtherGroups,
}

/// What the sender of a request understands.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Caller {
    /// Release ea81978.
    Unscoped,
    Scoped,
    /// It takes a large reply in pages. It gets at least two entries, because it may need the first only to compare the logs.
    Paged,
}

impl<V: Vfs> Group<V> {
    pub(crate) fn scope(&self) -> Scope {
        Scope { cluster: self.engine.identity().cluster, group: self.id.0 }
    }

    /// The peer's reply, and whether it has version 2.
    async fn call(&self, peer: &mut impl Transport, request: Pull) -> io::Result<(Vec<u8>, bool)> {
        let request = self.scope().request(&request, &[])?;
        self.scope().open_reply(peer.call(request).await?)
    }

    pub(crate) async fn ask<H: DeserializeOwned>(
        &self,
        peer: &mut impl Transport,
        request: Pull,
    ) -> io::Result<(H, Vec<u8>)> {
        unpack(self.call(peer, request).await?.0)
    }

    /// `None` if a snapshot is needed instead: the peer has purged `from`, or a repair cannot decode its entries.
    pub(crate) async fn fetch<T: Types>(
        &self,
        peer: &mut impl Transport,
        (from, to): (u64, u64),
        purpose: Purpose,
    ) -> io::Result<Option<Vec<T::Entry>>> {
        let committed_only = purpose == Purpose::Rejoin;
        let (reply, is_scoped) = self.call(peer, Pull::Entries { from, to, committed_only }).await?;
        let entries = if is_scoped {
            let (items, body): (Option<_>, _) = unpack(reply)?;
            items.map(|items| self.unload::<T>(items, &body))
        } else {
            let (present, body): (bool, _) = unpack(reply)?;
            present.then(|| self.unload_v1::<T>(&body, purpose))
        };
        entries.filter(|entries| entries.is_ok() || purpose == Purpose::Rejoin).transpose()
    }

    fn next_index(&self) -> io::Result<u64> {
        Ok(self.status()?.last.index.0)
    }

    /// Has the peer commit each rejoin token, and fetches the log up to it.
    pub(crate) async fn rejoin<T: Types>(
        self: &Arc<Self>,
        mut peer: impl Transport,
        pace: Pace,
    ) -> io::Result<()> {
        let token = || self.engine.rejoin_token(self.id).map_err(io_error);
        while let Some(current) = token()? {
            self.await_other_groups(pace).await;
            let (index, _): (u64, _) = self.ask(&mut peer, Pull::Commit(current.clone())).await?;
            self.check_last_entry::<T>(&mut peer).await?;
            let mut skipped = self.restore_snapshot::<T>(&mut peer).await?;
            skipped |= self.fetch_committed::<T>(&mut peer, index.saturating_add(1)).await?;
            // A snapshot may have covered the token, which is then committed again.
            if !skipped && token()? == Some(current) {
                let message = format!(
                    "entry {index} does not contain the rejoin token: the peer's command must hold it unchanged"
                );
                return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
            } else if token()?.is_none() {
                self.await_other_groups(pace).await;
                return self.sync().await;
            }
        }
        // An earlier call may have been cancelled before its fsync.
        let status = self.engine.group(self.id).map_err(io_error)?;
        if status.durable_last < status.last.index {
            self.sync().await?;
        }
        Ok(())
    }

    /// In a store with many groups, waits for a moment at which all that are rejoining go on. Their tokens then share the peers'
    /// fsyncs, and their entries share this node's.
    async fn await_other_groups(&self, pace: Pace) {
        static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
        let engine = raw(&self.engine);
        if pace == Pace::WithOtherGroups && deferred::has_many_groups(engine) && !is_driven_by_caller(engine)
        {
            let into_period =
                Duration::from_nanos_u128(ORIGIN.elapsed().as_nanos() % REJOIN_PERIOD.as_nanos());
            tokio::time::sleep(REJOIN_PERIOD - into_period).await;
        }
    }

    /// Fetches the committed entries below `end` that continue this log, from a peer that need not be running. Durable on return.
    pub(crate) async fn extend_log<T: Types>(
        self: &Arc<Self>,
        peer: &mut impl Transport,
        end: u64,
    ) -> io::Result<()> {
        self.check_last_entry::<T>(peer).await?;
        while self.next_index()? < end && self.status()?.recovering {
            let next = self.next_index()?;
            let entries = self.fetch::<T>(peer, (next, end), Purpose::Rejoin).await?;
            let committed = self.encode_committed::<T>(&entries.unwrap_or_default())?;
            self.blocking(move |group| group.catch_up_durably(committed)).await??;
            if self.next_index()? == next {
                break;
            } else if self.next_index()? == end {
                tracing::info!(
                    group = self.id.0,
                    last = end,
                    "fetched all committed entries of a stopped peer"
                );
            }
        }
        Ok(())
    }

    /// Makes sure that a snapshot covers the purged entries. Returns whether it has fetched one.
    async fn restore_snapshot<T: Types>(self: &Arc<Self>, peer: &mut impl Transport) -> io::Result<bool> {
        if self.stores_snapshots() {
            self.blocking(move |group| group.create_snapshot_group()).await?.map_err(io_error)?;
        }
        if !self.lacks_snapshot().await? {
            return Ok(false);
        }
        let fetched = self.fetch_snapshot::<T>(peer).await;
        if self.lacks_snapshot().await? {
            // Only a supervisor answers this.
            drop(self.ask::<()>(peer, Pull::Snapshot).await);
            let why = fetched.map_or_else(|e| e.to_string(), |()| "the peer's is too old".into());
            return Err(io::Error::other(format!(
                "no snapshot covers the purged entries ({why}): trigger a snapshot on the peer, and try again"
            )));
        }
        fetched.map(|()| true)
    }

    /// Fails if the peer has committed another entry at this log's last index, so that its log does not continue this one.
    async fn check_last_entry<T: Types>(&self, peer: &mut impl Transport) -> io::Result<()> {
        let status = self.status()?;
        let last = status.last.index;
        if last < status.first {
            return Ok(());
        }
        let theirs = self.fetch::<T>(peer, (last.0 - 1, last.0), Purpose::Rejoin).await?.unwrap_or_default();
        let own = self.id_at(last)?;
        if self.encode::<T>(&theirs)?.iter().any(|entry| entry.id.index == last && Id::of(entry) != own) {
            let message = format!(
                "the peer has committed another entry {}: move this store aside, and start an empty replacement",
                last.0 - 1
            );
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        Ok(())
    }

    /// Catches up to just below `end`. Returns whether a snapshot took the place of some entries.
    async fn fetch_committed<T: Types>(
        self: &Arc<Self>,
        peer: &mut impl Transport,
        end: u64,
    ) -> io::Result<bool> {
        let (mut skipped, mut polls) = (false, 0);
        let mut window = Window::for_entries();
        while self.next_index()? < end && self.status()?.recovering {
            let next = self.next_index()?;
            let entries = self.fetch::<T>(peer, (next, end), Purpose::Rejoin).await?;
            if let Some(committed) =
                entries.map(|entries| self.encode_committed::<T>(&entries)).transpose()?
            {
                self.append_and_fetch_ahead::<T>(peer, &mut window, committed, end).await?;
            } else {
                self.fetch_snapshot::<T>(peer).await?;
                skipped = true;
            }
            polls = if self.next_index()? > next { 0 } else { polls + 1 };
            if polls == POLLS {
                let message = format!("the peer cannot supply the committed entry {next}: ask the leader");
                return Err(io::Error::new(io::ErrorKind::TimedOut, message));
            } else if polls > 0 {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(skipped)
    }

    /// Stores the peer's snapshot, unless the stored one is newer, and purges the log up to it.
    async fn fetch_snapshot<T: Types>(self: &Arc<Self>, peer: &mut impl Transport) -> io::Result<()> {
        let ((), manifest) = self.ask(peer, Pull::Manifest).await?;
        let offered = manifest.clone();
        self.blocking(move |group| group.create_snapshot_group()).await?.map_err(io_error)?;
        if let Some(missing) = self.receive(move |receiver| receiver.offer(&offered)).await? {
            self.fetch_chunks(peer, &missing).await?;
            if let Some(received) = self.receive(move |receiver| receiver.finish(&manifest)).await? {
                // openraft would not start after a crash that left the snapshot next to a conflicting entry. Earlier
                // entries may be committed, and stay until the snapshot is durable.
                if let Some(last) = T::snapshot_id(&self.node_ids, &received.spec().membership)?
                    && self.conflicts_with(last)?
                {
                    self.truncate(last.index).await?;
                }
                self.receive(move |receiver| receiver.install(received)).await?;
            }
        }
        let stored = self.engine.snapshot_sender(self.snapshot_group()).map_err(io_error)?;
        let last = T::snapshot_id(&self.node_ids, &stored.spec().membership)?;
        let Some(last) = last else { return Ok(()) };
        self.blocking(move |group| group.install_staged_snapshot(last)).await??;
        self.purge(last).await?;
        self.sync().await?;
        self.blocking(Self::remove_staged_snapshot).await
    }

    /// One step of receiving a snapshot. `None` if a newer one is stored.
    pub(crate) async fn receive<R: Send + 'static>(
        self: &Arc<Self>,
        step: impl FnOnce(SnapshotReceiver<'_, V>) -> seawall::Result<R> + Send + 'static,
    ) -> io::Result<Option<R>> {
        self.status()?;
        if_any(
            self.blocking(move |group| step(group.engine.snapshot_receiver(group.snapshot_group()))).await?,
        )
    }

    /// Answers a request of [`Self::rejoin`] or [`Self::repair_from`].
    pub(crate) async fn serve<T: Types, E: Display, F: Future<Output = Result<u64, E>>>(
        self: &Arc<Self>,
        request: Vec<u8>,
        commit: impl FnOnce(String) -> F,
    ) -> io::Result<Vec<u8>> {
        let (request, probe) = self.scope().open_request(request)?;
        self.answer::<T, E, F>(
            request,
            if probe.is_some() { Caller::Scoped } else { Caller::Unscoped },
            commit,
        )
        .await
    }

    pub(crate) async fn answer<T: Types, E: Display, F: Future<Output = Result<u64, E>>>(
        self: &Arc<Self>,
        request: Pull,
        caller: Caller,
        commit: impl FnOnce(String) -> F,
    ) -> io::Result<Vec<u8>> {
        let is_scoped = caller != Caller::Unscoped;
        let reply = match request {
            Pull::Commit(token) => {
                pack(&commit(token).await.map_err(|e| io::Error::other(e.to_string()))?, &[])
            }
            Pull::Entries { from, to, committed_only } => {
                let purpose = if committed_only { Purpose::Rejoin } else { Purpose::Repair };
                match (self.read_for_peer((from, to), purpose, caller)?, is_scoped) {
                    (Some(entries), true) => {
                        self.ship::<T>(&entries).and_then(|(items, body)| pack(&Some(items), &body))
                    }
                    (None, true) => pack(&None::<()>, &[]),
                    (Some(entries), false) => pack(&true, &self.ship_v1::<T>(&entries, purpose)?),
                    (None, false) => pack(&false, &[]),
                }
            }
            Pull::Manifest => self.serve_snapshot(None).await,
            Pull::Chunk(hash) => self.serve_snapshot(Some(Digest(hash))).await,
            Pull::Snapshot => Err(io::Error::other("the peer has no supervisor: trigger a snapshot on it")),
        }?;
        if is_scoped { self.scope().reply(&reply) } else { Ok(reply) }
    }

    /// A chunk of the stored snapshot, or its manifest.
    async fn serve_snapshot(self: &Arc<Self>, chunk: Option<Digest>) -> io::Result<Vec<u8>> {
        let read = move |group: &Self| {
            chunk.map_or_else(|| group.offer_snapshot(), |hash| group.replica.chunk(hash).map_err(io_error))
        };
        pack(&(), &self.blocking(read).await??)
    }

    /// `None` if `from` is purged. A repair gets the intact entries, unless it is of a release that expects no gaps.
    fn read_for_peer(
        &self,
        (from, mut to): (u64, u64),
        purpose: Purpose,
        caller: Caller,
    ) -> io::Result<Option<Vec<Entry>>> {
        if purpose == Purpose::Rejoin {
            to = to.min(self.committed()?.map_or(0, |id| id.index.saturating_add(1)));
        }
        let [from, to] = [from, to.max(from)].map(|index| Index(index.saturating_add(1)));
        let may_skip = caller != Caller::Unscoped && purpose == Purpose::Repair;
        let read = |from, bytes| {
            if may_skip { self.read_intact(from, to, bytes) } else { self.read_stored(from, to, bytes) }
        };
        let entries = read(from, ENTRY_BUDGET_BYTES as u64).and_then(|mut entries| {
            if let ([only], Caller::Paged) = (&entries[..], caller) {
                entries.extend(read(only.id.index.next(), 1)?);
            }
            if entries.len() < 2 && may_skip && caller == Caller::Paged {
                entries.extend(
                    retained_entries(raw(&self.engine), self.id, from.0, to.0 - 1).map_err(io_error)?,
                );
            }
            Ok(entries)
        });
        // Checked after the read, which starts later if the log is purged meanwhile, and fails if a full disk was the reason.
        (from >= self.status()?.first).then_some(entries).transpose()
    }
}
