//! A snapshot from one store to another, over whatever carries bytes (P39, P40).
//!
//! I own which offers are taken and for how long. (T1) A group has one offer, the last that came; it holds its chunks before
//! the one before it lets go. (T2) Offers are bounded in number, chunks, bytes and idle time. (T3) Nothing changes for the group
//! before [`Received`] is installed, and no later offer takes its files away. I know no transport, and no file (see
//! snapshot).

use std::collections::BTreeMap;
use std::io;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use seawall_format::snapshot::{ChunkRef, MAX_CHUNKS, Manifest};

use super::Engine;
use super::snapshots::{count_failure, count_install};
use crate::commit::Shared;
use crate::commit::throttle::{Stopwatch, Throttle};
use crate::error::{Error, OverloadReason, Result};
use crate::planted::Bug;
use crate::snapshot::builder::SnapshotBuilder;
use crate::snapshot::footprint::most_bytes;
use crate::snapshot::incoming::Incoming;
use crate::snapshot::reader::SnapshotReader;
use crate::snapshot::wire::{self, Refusal};
use crate::snapshot::{DIR as SNAPSHOTS, SnapshotSpec, collect};
use crate::submit::Op;
use crate::sync::{Mutex, lock};
use crate::types::{Digest, GroupId, Incarnation, Index, SnapshotPointer};
use crate::vfs::Vfs;
use crate::vfs::os::OsVfs;

/// Snapshots that may be on their way in at once.
const MAX_OFFERS: usize = 64;

/// Gives a peer the manifest of a snapshot, and the chunks that it asks for. It remembers nothing of the peer: after a restart
/// a new one goes on. Any number of threads may use it.
#[derive(Debug)]
pub struct SnapshotSender<V: Vfs = OsVfs> {
    reader: SnapshotReader<V>,
    parts: Vec<ChunkRef>,
    throttle: Option<Arc<Throttle>>,
}

/// Without a rate limit. For a reader of a read-only [`Store`](crate::Store).
impl<V: Vfs> From<SnapshotReader<V>> for SnapshotSender<V> {
    fn from(reader: SnapshotReader<V>) -> Self {
        Self { parts: reader.manifest.distinct(), reader, throttle: None }
    }
}

impl<V: Vfs> SnapshotSender<V> {
    /// What the snapshot is of.
    #[must_use]
    pub fn spec(&self) -> &SnapshotSpec {
        self.reader.spec()
    }

    /// The chunks, each once, ordered by hash.
    #[must_use]
    pub fn chunks(&self) -> &[ChunkRef] {
        &self.parts
    }

    /// The bytes for [`SnapshotReceiver::offer`]: 36 for each chunk, and the membership.
    #[must_use]
    pub fn manifest(&self) -> Vec<u8> {
        self.reader.manifest.encode()
    }

    /// The bytes for [`SnapshotReceiver::put`]: verified, and compressed as they are stored. Waits for the rate limit.
    ///
    /// # Errors
    /// [`Refusal::ForeignChunk`] if the snapshot has no such chunk; [`Error::Snapshot`] if it is damaged here.
    pub fn chunk(&self, hash: Digest) -> Result<Vec<u8>> {
        let at = self.parts.binary_search_by_key(&hash, |part| part.hash);
        let at =
            at.map_err(|_| Error::Transfer { group: self.reader.group(), refusal: Refusal::ForeignChunk })?;
        let bytes = self.reader.chunk_file(&self.parts[at])?;
        self.throttle.as_ref().inspect(|throttle| throttle.pass(bytes.len()));
        metrics::counter!("seawall_transfer_sent_bytes").increment(bytes.len() as u64);
        Ok(bytes)
    }
}

/// Takes a peer's snapshot for one group. The store remembers the transfer, over restarts too; this is only a way to it, and
/// may be made anew for each message, on any thread. Every call blocks. If the group is removed and created again, the
/// receiver refuses every call with [`Refusal::OtherIncarnation`].
pub struct SnapshotReceiver<'a, V: Vfs = OsVfs> {
    engine: &'a Engine<V>,
    group: GroupId,
    /// `None` if the group did not exist yet.
    incarnation: Option<Incarnation>,
}

/// A snapshot that has arrived whole and does not count yet. It can be installed whatever is offered meanwhile.
#[derive(Debug)]
#[must_use = "nothing changes before it is installed"]
pub struct Received<V: Vfs = OsVfs> {
    reader: SnapshotReader<V>,
    digest: Digest,
}

impl<V: Vfs> Received<V> {
    /// What the snapshot is of.
    #[must_use]
    pub fn spec(&self) -> &SnapshotSpec {
        self.reader.spec()
    }
}

impl<V: Vfs> SnapshotReceiver<'_, V> {
    /// Begins a transfer or goes on with it, and names the chunks that the store lacks. Durable on return. Another manifest
    /// takes the place of the last one, and keeps the chunks that both name. So does an older one, for a new leader may
    /// have no other. Chunks that are here are read and verified, once for each manifest and open.
    ///
    /// # Errors
    /// [`Error::Transfer`], [`Error::StaleSnapshot`]; [`Error::Overloaded`] while too much else is on its way in.
    pub fn offer(&self, manifest: &[u8]) -> Result<Vec<ChunkRef>> {
        let offered = self.examine(manifest).and_then(|(digest, manifest)| self.begin(digest, manifest));
        let missing = offered.and_then(|incoming| incoming.missing().map_err(|e| self.failed(e)));
        missing.inspect_err(count_failure)
    }

    /// Verifies and stores a chunk; `false` if it was there. Durable on return. Waits for the rate limit.
    ///
    /// # Errors
    /// [`Error::Transfer`]; the transfer goes on. After [`Error::NoSpace`] it is given up, so that the log has the room.
    pub fn put(&self, chunk: &[u8]) -> Result<bool> {
        self.engine.check_unpoisoned()?;
        let checked = self.offered().and_then(|(incoming, _)| {
            wire::chunk::<V>(chunk, |hash| incoming.part(hash)).map(|checked| (incoming, checked))
        });
        let (incoming, (part, stored)) = checked.map_err(|refusal| {
            metrics::counter!("seawall_transfer_refused_chunks", "reason" => refusal.reason()).increment(1);
            self.refuse(refusal)
        })?;
        self.engine.transfers.throttle.as_ref().inspect(|throttle| throttle.pass(chunk.len()));
        let is_new = incoming.put(&part, stored).map_err(|e| self.failed(e)).inspect_err(count_failure)?;
        metrics::counter!("seawall_transfer_received_bytes").increment(chunk.len() as u64);
        if lock(&self.engine.shared.suspect_chunks).contains(&part.hash) {
            self.engine.try_recheck_snapshots();
        }
        Ok(is_new)
    }

    /// Makes all files of the offered snapshot durable. Consensus may then decide whether to [install](Self::install) it.
    ///
    /// # Errors
    /// [`Refusal::Incomplete`]; [`Refusal::NotOffered`] if this is not the manifest that was offered last.
    pub fn finish(&self, manifest: &[u8]) -> Result<Received<V>> {
        let received = self.examine(manifest).and_then(|(digest, _)| self.seal(digest));
        received.inspect(|_| self.engine.try_recheck_snapshots()).inspect_err(count_failure)
    }

    /// Switches snapshot, log and membership in one step, as [`SnapshotWriter::install`](crate::SnapshotWriter::install) does,
    /// with one record. Durable on return.
    ///
    /// # Errors
    /// [`Error::StaleSnapshot`] and [`Error::Committed`] end the transfer, and change nothing else.
    pub fn install(&self, received: Received<V>) -> Result<SnapshotPointer> {
        let (&Self { engine, group, .. }, id, watch) = (self, received.spec().id, Stopwatch::start());
        let _span = tracing::info_span!("install", group = group.0, index = id.index.0).entered();
        let point = || {
            if received.spec().group != group {
                return Err(self.refuse(Refusal::OtherGroup(received.spec().group)));
            }
            self.check_not_stale().map_err(|refusal| self.refuse(refusal))?;
            engine.check_current(received.spec())?;
            // It may be of another handle.
            if !lock(&engine.shared.snapshots).hold(received.digest) {
                return Err(self.refuse(Refusal::NotOffered));
            }
            engine.point_to((group, received.spec().incarnation), id, received.digest, Op::Install)
        };
        let installed = point();
        let is_over = matches!(installed, Ok(_) | Err(Error::Committed { .. }));
        engine.end_offers(|incoming| is_over && incoming.digest == received.digest);
        count_install(installed, watch, received.reader.len())
    }

    /// Gives the transfer up, if there is one, and its space back, sooner than
    /// [`max_incoming_idle`](crate::Options::max_incoming_idle) does. A crash may bring it back.
    pub fn cancel(&self) {
        if self.check_not_stale().is_ok() {
            self.engine.end_offers(|incoming| incoming.manifest.spec.group == self.group);
        }
    }

    /// Refuses a receiver that was made for an earlier group with the same id.
    fn check_not_stale(&self) -> std::result::Result<(), Refusal> {
        match (self.incarnation, self.engine.group(self.group)) {
            (Some(own), Ok(now)) if own != now.incarnation => Err(Refusal::OtherIncarnation),
            _ => Ok(()),
        }
    }

    /// A peer's manifest as this store would keep it, and its digest then.
    fn examine(&self, bytes: &[u8]) -> Result<(Digest, Manifest)> {
        self.engine.check_unpoisoned()?;
        let mut manifest = wire::manifest(bytes).map_err(|refusal| self.refuse(refusal))?;
        let (spec, identity) = (&mut manifest.spec, self.engine.identity());
        if spec.identity.cluster != identity.cluster && !V::planted(Bug::TransferOfAnyCluster) {
            return Err(self.refuse(Refusal::OtherCluster(spec.identity.cluster)));
        } else if spec.group != self.group {
            return Err(self.refuse(Refusal::OtherGroup(spec.group)));
        } else if spec.id.index > Index::LAST {
            return Err(Error::OutOfRange { group: self.group, index: spec.id.index });
        }
        // An incarnation is a position in one store's log. That of another store says nothing here.
        if spec.identity != identity {
            (spec.identity, spec.incarnation) = (identity, self.engine.group(self.group)?.incarnation);
        }
        self.check_not_stale().map_err(|refusal| self.refuse(refusal))?;
        self.engine.check_current(spec)?;
        Ok((Digest::of(&manifest.encode()), manifest))
    }

    fn begin(&self, digest: Digest, manifest: Manifest) -> Result<AtWork<V>> {
        let Engine { shared, transfers, .. } = self.engine;
        let is_replaced = |old: &Incoming<V>| old.manifest.spec.group == self.group && old.digest != digest;
        // However idle it was, it keeps its chunks for this one.
        let _last = lock(&transfers.offers).get(&self.group).map(Offer::at_work);
        self.engine.end_offers(|old| V::planted(Bug::TransferBeginsAnew) && is_replaced(old));
        let mut offers = lock(&transfers.offers);
        let mut replaced = None;
        if offers.get(&self.group).is_none_or(|offer| is_replaced(&offer.incoming)) {
            self.admit(&offers, &manifest)?;
            let incoming = Incoming::begin(&shared.segments.vfs, &shared.snapshots, digest, manifest);
            replaced = offers.insert(self.group, Offer::new(incoming));
        }
        let offer = offers.get_mut(&self.group).expect("found or inserted");
        let incoming = offer.at_work();
        let mut noted = if offer.since.is_none() { incoming.note() } else { Ok(()) };
        if let Some(old) = replaced.filter(|_| !V::planted(Bug::TransferKeepsReplaced)) {
            // Synced, or the next open might take the old offer for the last one.
            noted = noted.and(old.incoming.end()).and_then(|()| incoming.sync_names());
        }
        offer.since = offer.since.or(noted.is_ok().then(Stopwatch::start));
        drop(offers);
        noted.map(|()| incoming).map_err(|e| self.failed(e))
    }

    /// Whether there is room for an offer beside those of the other groups.
    fn admit(&self, offers: &BTreeMap<GroupId, Offer<V>>, manifest: &Manifest) -> Result<()> {
        let (size, limit) = (most_bytes(manifest), self.engine.shared.options.max_incoming_bytes);
        if size > limit {
            return Err(self.refuse(Refusal::TooLarge { size, limit }));
        }
        let others =
            || offers.iter().filter(|(group, _)| **group != self.group).map(|(_, o)| &o.incoming.manifest);
        let in_flight: u64 = others().map(most_bytes).sum();
        let chunks: usize = others().chain([manifest]).map(|manifest| manifest.chunks.len()).sum();
        if others().count() < MAX_OFFERS && chunks <= MAX_CHUNKS as usize && in_flight + size <= limit {
            return Ok(());
        }
        let until_admission = (in_flight + size).saturating_sub(limit).max(1);
        Err(Error::Overloaded { reason: OverloadReason::Snapshots, in_flight, until_admission })
    }

    fn seal(&self, digest: Digest) -> Result<Received<V>> {
        let Engine { shared, transfers, .. } = self.engine;
        let (vfs, known) = (&shared.segments.vfs, &shared.snapshots);
        let offered = self.offered().ok().filter(|(incoming, _)| incoming.digest == digest);
        let (incoming, since) = offered.ok_or(self.refuse(Refusal::NotOffered))?;
        let missing = incoming.missing().map_err(|e| self.failed(e))?.len();
        if incoming.unsettled() > 0 && !V::planted(Bug::TransferEndsEarly) {
            return Err(self.refuse(Refusal::Incomplete(missing)));
        }
        // Under the lock: the chunks are there for as long as the offer is.
        let builder = match lock(&transfers.offers).get(&self.group) {
            Some(offer) if Arc::ptr_eq(&offer.incoming, &incoming.0) => {
                SnapshotBuilder::of_synced(vfs.clone(), &incoming.manifest, known.clone())
            }
            _ => return Err(self.refuse(Refusal::NotOffered)),
        };
        let sealed = builder.and_then(SnapshotBuilder::finish).map_err(|e| self.failed(e))?;
        assert_eq!(sealed.digest, digest, "the offer is the manifest");
        let reader = SnapshotReader::open_pinned(vfs, &self.engine.identity(), digest, known);
        collect::discard(vfs, known, digest).map_err(Error::io("drop", SNAPSHOTS))?;
        metrics::histogram!("seawall_transfer_seconds").record(since.elapsed());
        Ok(Received { reader: reader?, digest })
    }

    fn offered(&self) -> std::result::Result<(AtWork<V>, Stopwatch), Refusal> {
        self.check_not_stale()?;
        let offers = lock(&self.engine.transfers.offers);
        let offer = offers.get(&self.group).and_then(|offer| Some((offer.at_work(), offer.since?)));
        offer.ok_or(Refusal::NotOffered)
    }

    fn refuse(&self, refusal: Refusal) -> Error {
        Error::Transfer { group: self.group, refusal }
    }

    fn failed(&self, error: io::Error) -> Error {
        self.engine.doubt(&error);
        if crate::vfs::is_full(&error) {
            self.cancel();
        }
        Error::space("receiving a snapshot", SNAPSHOTS)(error)
    }
}

struct Offer<V: Vfs> {
    incoming: Arc<Incoming<V>>,
    /// Since this handle made it durable.
    since: Option<Stopwatch>,
    /// Since the last call ended that was at work on it.
    idle: Arc<Mutex<Stopwatch>>,
}

impl<V: Vfs> Offer<V> {
    fn new(incoming: Incoming<V>) -> Self {
        Self { incoming: Arc::new(incoming), since: None, idle: Arc::new(Mutex::new(Stopwatch::start())) }
    }

    fn at_work(&self) -> AtWork<V> {
        AtWork(self.incoming.clone(), self.idle.clone())
    }

    /// Whether its peer has vanished.
    fn is_left(&self, most: Duration) -> bool {
        Arc::strong_count(&self.idle) == 1 && lock(&self.idle).elapsed() >= most
    }
}

/// An offer, for as long as a call is at work on it. That is no idle time.
struct AtWork<V: Vfs>(Arc<Incoming<V>>, Arc<Mutex<Stopwatch>>);

impl<V: Vfs> Deref for AtWork<V> {
    type Target = Incoming<V>;

    fn deref(&self) -> &Incoming<V> {
        &self.0
    }
}

impl<V: Vfs> Drop for AtWork<V> {
    fn drop(&mut self) {
        *lock(&self.1) = Stopwatch::start();
    }
}

/// The transfers of one handle.
pub(super) struct Transfers<V: Vfs> {
    /// Taken before the front's lock and the table's. No append waits for it.
    offers: Mutex<BTreeMap<GroupId, Offer<V>>>,
    throttle: Option<Arc<Throttle>>,
    closed: Arc<AtomicBool>,
    /// Held from the look at a group's pointer until the next is submitted: a pointer that comes twice is counted once.
    pub(super) pointing: Mutex<()>,
}

impl<V: Vfs> Transfers<V> {
    pub(super) fn new(shared: &Shared<V>) -> Self {
        let resumed = Incoming::resumed(&shared.segments.vfs, &shared.snapshots);
        let offers = resumed.map(|incoming| (incoming.manifest.spec.group, Offer::new(incoming))).collect();
        let throttle = shared.options.transfer_bytes_per_second.map(|rate| Arc::new(Throttle::new(rate)));
        Self {
            pointing: Mutex::default(),
            offers: Mutex::new(offers),
            throttle,
            closed: lock(&shared.snapshots).closed.clone(),
        }
    }

    /// What outlives the handle removes no file: the next handle may need it.
    pub(super) fn close(&self) {
        self.closed.store(true, Ordering::Release);
    }
}

impl<V: Vfs> Engine<V> {
    /// A sender of a group's owned snapshot. The files stay while it lives, also if a newer snapshot is published.
    pub fn snapshot_sender(&self, group: GroupId) -> Result<SnapshotSender<V>> {
        Ok(SnapshotSender {
            throttle: self.transfers.throttle.clone(),
            ..self.snapshot_reader(group)?.into()
        })
    }

    /// The receiver of a peer's snapshot for a group.
    #[must_use]
    pub fn snapshot_receiver(&self, group: GroupId) -> SnapshotReceiver<'_, V> {
        SnapshotReceiver {
            engine: self,
            group,
            incarnation: self.group(group).ok().map(|status| status.incarnation),
        }
    }

    /// The snapshots that were offered, and neither installed nor given up; by group.
    #[must_use]
    pub fn incoming_snapshots(&self) -> Vec<SnapshotSpec> {
        lock(&self.transfers.offers).values().map(|offer| offer.incoming.manifest.spec.clone()).collect()
    }

    /// Ends the offers that can be installed no more, or whose peer has vanished.
    pub(super) fn end_stale_offers(&self) {
        self.end_offers(|_| false);
    }

    /// As [`Engine::end_stale_offers`], for who needs room, and waits for no transfer. Says whether there was one.
    #[cold]
    pub(super) fn try_end_stale_offers(&self) -> bool {
        self.check_unpoisoned().is_ok()
            && self.transfers.offers.try_lock().is_ok_and(|mut offers| self.end_among(&mut offers, |_| false))
    }

    /// Ends these offers, and the stale ones. A poisoned handle leaves them to the next open: its disk may not answer.
    fn end_offers(&self, is_meant: impl Fn(&Incoming<V>) -> bool) {
        if self.check_unpoisoned().is_ok() {
            self.end_among(&mut lock(&self.transfers.offers), is_meant);
        }
    }

    fn end_among(
        &self,
        offers: &mut BTreeMap<GroupId, Offer<V>>,
        is_meant: impl Fn(&Incoming<V>) -> bool,
    ) -> bool {
        let before = offers.len();
        offers.retain(|_, offer| {
            let (is_left, incoming) = (offer.is_left(self.shared.options.max_incoming_idle), &offer.incoming);
            let ends = is_left || is_meant(incoming) || self.check_current(&incoming.manifest.spec).is_err();
            if ends && let Err(e) = incoming.end() {
                metrics::counter!("seawall_reclaim_failures").increment(1);
                tracing::warn!(%e, "space was not reclaimed");
            }
            !ends
        });
        offers.len() < before
    }

    /// Whether the group is still the one that a snapshot is for, and has no newer one.
    fn check_current(&self, spec: &SnapshotSpec) -> Result<()> {
        let (group, status) = (spec.group, self.group(spec.group)?);
        if status.incarnation != spec.incarnation {
            return Err(Error::Transfer { group, refusal: Refusal::OtherIncarnation });
        }
        let newer = status.snapshot.map(|pointer| pointer.id).filter(|present| present.index > spec.id.index);
        newer.map_or(Ok(()), |present| Err(Error::StaleSnapshot { group, offered: spec.id, present }))
    }

    fn check_unpoisoned(&self) -> Result<()> {
        self.shared.front().poison.clone().map_or(Ok(()), |cause| Err(Error::Poisoned { cause }))
    }
}
