//! Resumable snapshot transfer between stores. The application provides the transport.
//!
//! A transfer starts with an *offer* of a manifest. A group has at most one offer; a new one references its chunks before
//! the old one releases them. Offers are limited in number, chunks, bytes and idle time. The group does not change until
//! [`Received`](crate::Received) is installed, and a later offer cannot delete its files.

use std::collections::BTreeMap;
use std::io;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use seawall_format::snapshot::{ChunkRef, MAX_CHUNKS, Manifest};
use seawall_format::types::{Digest, GroupId, Incarnation, Index, SnapshotPointer};

use super::snapshots::{count_failure, count_install};
use super::throttle::{Stopwatch, Throttle};
use super::{RawEngine, Shared};
use crate::commit::State;
use crate::snapshot::builder::SnapshotBuilder;
use crate::snapshot::incoming::{Incoming, Sample};
use crate::snapshot::reader::RawSnapshotReader;
use crate::snapshot::usage::most_bytes;
use crate::snapshot::wire::{self, Refusal};
use crate::snapshot::{DIR as SNAPSHOTS, SnapshotSpec, collect};
use crate::state::submit::Op;
use crate::sync::{Mutex, lock};
use crate::types::error::{Error, OverloadReason, Result};

/// The maximum number of concurrent incoming transfers.
const MAX_OFFERS: usize = 64;
/// For this long after a transfer has filled the disk, an offer that is unlikely to fit is refused. It ends because the estimate
/// can be wrong, for example on a file system that compresses.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(60);
const RECEIVING: &str = "receiving a snapshot";

/// The implementation of [`SnapshotSender`](crate::SnapshotSender), which documents its methods.
pub(crate) struct RawSnapshotSender {
    reader: RawSnapshotReader,
    parts: Vec<ChunkRef>,
    throttle: Option<Arc<Throttle>>,
}

impl From<RawSnapshotReader> for RawSnapshotSender {
    fn from(reader: RawSnapshotReader) -> Self {
        Self { parts: reader.manifest.distinct(), reader, throttle: None }
    }
}

impl std::fmt::Debug for RawSnapshotSender {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotSender")
            .field("reader", &self.reader)
            .field("parts", &self.parts)
            .field("throttle", &self.throttle)
            .finish()
    }
}

impl RawSnapshotSender {
    pub(crate) fn spec(&self) -> &SnapshotSpec {
        self.reader.spec()
    }

    pub(crate) fn chunks(&self) -> &[ChunkRef] {
        &self.parts
    }

    pub(crate) fn manifest(&self) -> Vec<u8> {
        self.reader.manifest.encode()
    }

    pub(crate) fn chunk(&self, hash: Digest) -> Result<Vec<u8>> {
        let at = self.parts.binary_search_by_key(&hash, |part| part.hash);
        let at =
            at.map_err(|_| Error::Transfer { group: self.reader.group(), refusal: Refusal::ForeignChunk })?;
        let bytes = self.reader.chunk_file(&self.parts[at])?;
        self.throttle.as_ref().inspect(|throttle| throttle.pass(bytes.len()));
        metrics::counter!("seawall_transfer_sent_bytes").increment(bytes.len() as u64);
        Ok(bytes)
    }
}

/// The implementation of [`SnapshotReceiver`](crate::SnapshotReceiver), which documents its methods.
pub(crate) struct RawSnapshotReceiver<'a> {
    engine: &'a RawEngine,
    group: GroupId,
    /// `None` if the group did not exist yet.
    incarnation: Option<Incarnation>,
}

/// The implementation of [`Received`](crate::Received), which documents its methods.
#[must_use = "nothing changes before it is installed"]
pub(crate) struct RawReceived {
    reader: RawSnapshotReader,
    digest: Digest,
}

impl std::fmt::Debug for RawReceived {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Received").field("reader", &self.reader).field("digest", &self.digest).finish()
    }
}

impl RawReceived {
    pub(crate) fn spec(&self) -> &SnapshotSpec {
        self.reader.spec()
    }
}

impl RawSnapshotReceiver<'_> {
    pub(crate) fn offer(&self, manifest: &[u8]) -> Result<Vec<ChunkRef>> {
        let offered = self.examine(manifest).and_then(|(digest, manifest)| self.begin(digest, manifest));
        let missing = offered
            .and_then(|incoming| self.with_descriptors(|| incoming.missing()).map_err(|e| self.failed(e)));
        missing.and_then(|parts| self.check_space(&parts).map(|()| parts)).inspect_err(count_failure)
    }

    pub(crate) fn put(&self, chunk: &[u8]) -> Result<bool> {
        self.put_batch(&[chunk]).map(|new| new > 0)
    }

    pub(crate) fn put_all(&self, chunks: &[&[u8]]) -> Result<usize> {
        if self.engine.transfers.throttle.is_none() {
            return self.put_batch(chunks);
        }
        // A rate limit is meant to spread the writes out.
        let mut new = 0;
        let mut refused = None;
        for chunk in chunks {
            match self.put_batch(&[chunk]) {
                Ok(count) => new += count,
                Err(e @ Error::Transfer { .. }) => refused = refused.or(Some(e)),
                Err(e) => return Err(e),
            }
        }
        refused.map_or(Ok(new), Err)
    }

    fn put_batch(&self, chunks: &[&[u8]]) -> Result<usize> {
        self.engine.check_unpoisoned()?;
        let refuse = |refusal: Refusal| {
            metrics::counter!("seawall_transfer_refused_chunks", "reason" => refusal.reason()).increment(1);
            self.refuse(refusal)
        };
        if chunks.is_empty() {
            return Ok(0);
        }
        let (incoming, _) = self.offered().map_err(refuse)?;
        let mut verified = Vec::new();
        let mut bytes = 0;
        let mut refused = None;
        for chunk in chunks {
            match wire::chunk(chunk, |hash| incoming.part(hash)) {
                Ok(checked) => {
                    verified.push(checked);
                    bytes += chunk.len();
                }
                Err(refusal) => refused = refused.or(Some(refuse(refusal))),
            }
        }
        self.engine.transfers.throttle.as_ref().inspect(|throttle| throttle.pass(bytes));
        let stored = self.with_descriptors(|| incoming.put_all(&verified));
        let new = stored.map_err(|e| self.failed(e)).inspect_err(count_failure)?;
        metrics::counter!("seawall_transfer_received_bytes").increment(bytes as u64);
        if verified.iter().any(|(part, _)| lock(&self.engine.shared.suspect_chunks).contains(&part.hash)) {
            self.engine.shared.try_recheck_snapshots();
        }
        refused.map_or(Ok(new), Err)
    }

    pub(crate) fn finish(&self, manifest: &[u8]) -> Result<RawReceived> {
        let received = self.examine(manifest).and_then(|(digest, _)| self.seal(digest));
        received.inspect(|_| self.engine.shared.try_recheck_snapshots()).inspect_err(count_failure)
    }

    pub(crate) fn install(&self, received: RawReceived) -> Result<SnapshotPointer> {
        let (&Self { engine, group, .. }, id, watch) = (self, received.spec().id, Stopwatch::start());
        let _span = tracing::info_span!("install", group = group.0, index = id.index.0).entered();
        let point = || {
            if received.spec().group != group {
                return Err(self.refuse(Refusal::OtherGroup(received.spec().group)));
            }
            self.check_not_stale().map_err(|refusal| self.refuse(refusal))?;
            engine.check_current(received.spec())?;
            // `received` may come from another handle.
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

    pub(crate) fn cancel(&self) {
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

    /// Validates a peer's manifest and rewrites it with this store's identity. Returns it with its new digest.
    fn examine(&self, bytes: &[u8]) -> Result<(Digest, Manifest)> {
        self.engine.check_unpoisoned()?;
        let mut manifest = wire::manifest(bytes).map_err(|refusal| self.refuse(refusal))?;
        let (spec, identity) = (&mut manifest.spec, self.engine.identity());
        let is_foreign = spec.identity.cluster != identity.cluster;
        failpoint!(TransferOfAnyCluster, let is_foreign = false);
        if is_foreign {
            return Err(self.refuse(Refusal::OtherCluster(spec.identity.cluster)));
        } else if spec.group != self.group {
            return Err(self.refuse(Refusal::OtherGroup(spec.group)));
        } else if spec.id.index > Index::LAST {
            return Err(Error::OutOfRange { group: self.group, index: spec.id.index });
        }
        // An incarnation is a position in one store's log, so the peer's value is meaningless here.
        if spec.identity != identity {
            (spec.identity, spec.incarnation) = (identity, self.engine.group(self.group)?.incarnation);
        }
        self.check_not_stale().map_err(|refusal| self.refuse(refusal))?;
        self.engine.check_current(spec)?;
        Ok((Digest::of(&manifest.encode()), manifest))
    }

    fn begin(&self, digest: Digest, manifest: Manifest) -> Result<OfferGuard> {
        let RawEngine { shared, transfers, .. } = self.engine;
        let is_replaced = |old: &Incoming| old.manifest.spec.group == self.group && old.digest != digest;
        // Keep the previous offer from expiring, so that this one can reuse its chunks.
        let _last = lock(&transfers.offers).get(&self.group).map(Offer::at_work);
        self.engine.end_offers(|_| false);
        failpoint!(TransferBeginsAnew, self.engine.end_offers(is_replaced));
        let mut offers = lock(&transfers.offers);
        let mut replaced = None;
        if offers.get(&self.group).is_none_or(|offer| is_replaced(&offer.incoming)) {
            self.admit(&offers, &manifest)?;
            let incoming = Incoming::begin(&shared.segments.vfs, &shared.snapshots, digest, manifest);
            replaced = offers.insert(self.group, Offer::new(incoming));
        }
        let offer = offers.get_mut(&self.group).expect("found or inserted");
        let incoming = offer.at_work();
        let mut noted =
            if offer.since.is_none() { self.with_descriptors(|| incoming.note()) } else { Ok(()) };
        failpoint!(TransferKeepsReplaced, replaced = None);
        if let Some(old) = replaced {
            // Sync the directory, or the next open could resume the old offer.
            noted = noted.and(old.incoming.end()).and_then(|()| incoming.sync_names());
        }
        offer.since = offer.since.or(noted.is_ok().then(Stopwatch::start));
        drop(offers);
        noted.map(|()| incoming).map_err(|e| self.failed(e))
    }

    /// Checks an offer against the limits, together with the offers of the other groups.
    fn admit(&self, offers: &BTreeMap<GroupId, Offer>, manifest: &Manifest) -> Result<()> {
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

    /// Keeps a node whose disk is too small from downloading the same chunks again and again.
    fn check_space(&self, missing: &[ChunkRef]) -> Result<()> {
        let mut recent = lock(&self.engine.transfers.out_of_space);
        recent.retain(|_, (_, since)| since.elapsed() < FULL_DISK_PAUSE);
        let Some(&(sample, _)) = recent.get(&self.group) else { return Ok(()) };
        drop(recent);
        if self.engine.shared.segments.vfs.available_space().is_ok_and(|space| sample.exceeds(missing, space))
        {
            self.cancel();
            return Err(Error::NoSpace { doing: RECEIVING });
        }
        Ok(())
    }

    fn seal(&self, digest: Digest) -> Result<RawReceived> {
        let RawEngine { shared, transfers, .. } = self.engine;
        let (vfs, known) = (&shared.segments.vfs, &shared.snapshots);
        let offered = self.offered().ok().filter(|(incoming, _)| incoming.digest == digest);
        let (incoming, since) = offered.ok_or(self.refuse(Refusal::NotOffered))?;
        let missing = self.with_descriptors(|| incoming.missing()).map_err(|e| self.failed(e))?.len();
        let is_complete = incoming.unsettled() == 0;
        failpoint!(TransferEndsEarly, let is_complete = true);
        if !is_complete {
            return Err(self.refuse(Refusal::Incomplete(missing)));
        }
        // Hold the lock: the chunks exist only for as long as the offer does.
        let builder = match lock(&transfers.offers).get(&self.group) {
            Some(offer) if Arc::ptr_eq(&offer.incoming, &incoming.0) => {
                SnapshotBuilder::of_synced(vfs.clone(), &incoming.manifest, known.clone())
            }
            _ => return Err(self.refuse(Refusal::NotOffered)),
        };
        let sealed = builder.and_then(SnapshotBuilder::finish).map_err(|e| self.failed(e))?;
        assert_eq!(sealed.digest, digest, "the sealed manifest is the one that was offered");
        let reader = RawSnapshotReader::open_pinned(vfs, &self.engine.identity(), digest, known);
        collect::discard(vfs, known, digest).map_err(Error::io("clean up", SNAPSHOTS))?;
        metrics::histogram!("seawall_transfer_seconds").record(since.elapsed());
        Ok(RawReceived { reader: reader?, digest })
    }

    fn offered(&self) -> std::result::Result<(OfferGuard, Stopwatch), Refusal> {
        self.check_not_stale()?;
        let offers = lock(&self.engine.transfers.offers);
        let offer = offers.get(&self.group).and_then(|offer| Some((offer.at_work(), offer.since?)));
        offer.ok_or(Refusal::NotOffered)
    }

    /// Runs a step that can be repeated, and closes cached segments if it needs their file descriptors.
    fn with_descriptors<T>(&self, step: impl Fn() -> io::Result<T>) -> io::Result<T> {
        self.engine.shared.segments.cache.make_way(step)
    }

    fn refuse(&self, refusal: Refusal) -> Error {
        Error::Transfer { group: self.group, refusal }
    }

    fn failed(&self, error: io::Error) -> Error {
        self.engine.doubt(&error);
        if crate::vfs::is_full(&error) {
            if let Ok((incoming, _)) = self.offered() {
                lock(&self.engine.transfers.out_of_space)
                    .insert(self.group, (incoming.sample(), Stopwatch::start()));
            }
            self.cancel();
        }
        Error::space(RECEIVING, SNAPSHOTS)(error)
    }
}

struct Offer {
    incoming: Arc<Incoming>,
    /// Started when this handle made the offer durable.
    since: Option<Stopwatch>,
    /// Restarted whenever a call finishes using the offer.
    idle: Arc<Mutex<Stopwatch>>,
}

impl Offer {
    fn new(incoming: Incoming) -> Self {
        Self { incoming: Arc::new(incoming), since: None, idle: Arc::new(Mutex::new(Stopwatch::start())) }
    }

    fn at_work(&self) -> OfferGuard {
        OfferGuard(self.incoming.clone(), self.idle.clone())
    }

    /// Whether the offer is unused and has been idle for at least `most`.
    fn is_left(&self, most: Duration) -> bool {
        Arc::strong_count(&self.idle) == 1 && lock(&self.idle).elapsed() >= most
    }
}

/// Keeps an offer from expiring while a call uses it.
struct OfferGuard(Arc<Incoming>, Arc<Mutex<Stopwatch>>);

impl Deref for OfferGuard {
    type Target = Incoming;

    fn deref(&self) -> &Incoming {
        &self.0
    }
}

impl Drop for OfferGuard {
    fn drop(&mut self) {
        *lock(&self.1) = Stopwatch::start();
    }
}

/// The transfers of one handle.
pub(super) struct Transfers {
    /// Lock order: before the commit queue and the snapshot table. Appends never wait for this lock.
    offers: Mutex<BTreeMap<GroupId, Offer>>,
    throttle: Option<Arc<Throttle>>,
    /// What the transfers that have recently filled the disk had received by then.
    out_of_space: Mutex<BTreeMap<GroupId, (Sample, Stopwatch)>>,
    closed: Arc<AtomicBool>,
    /// Held from reading a group's pointer until the next one is submitted, so that a duplicate pointer is counted once.
    pub(super) pointing: Mutex<()>,
}

impl Transfers {
    pub(super) fn new(shared: &Shared) -> Self {
        let resumed = Incoming::resumed(&shared.segments.vfs, &shared.snapshots);
        let offers = resumed.map(|incoming| (incoming.manifest.spec.group, Offer::new(incoming))).collect();
        let throttle = shared.options.transfer_bytes_per_second.map(|rate| Arc::new(Throttle::new(rate)));
        Self {
            pointing: Mutex::default(),
            out_of_space: Mutex::default(),
            offers: Mutex::new(offers),
            throttle,
            closed: lock(&shared.snapshots).closed.clone(),
        }
    }

    /// Stops objects that outlive the handle from deleting files, which the next handle may need.
    pub(super) fn close(&self) {
        self.closed.store(true, Ordering::Release);
    }
}

impl RawEngine {
    pub(crate) fn snapshot_sender(&self, group: GroupId) -> Result<RawSnapshotSender> {
        Ok(RawSnapshotSender {
            throttle: self.transfers.throttle.clone(),
            ..self.snapshot_reader(group)?.into()
        })
    }

    pub(crate) fn snapshot_receiver(&self, group: GroupId) -> RawSnapshotReceiver<'_> {
        RawSnapshotReceiver {
            engine: self,
            group,
            incarnation: self.group(group).ok().map(|status| status.incarnation),
        }
    }

    pub(crate) fn incoming_snapshots(&self) -> Vec<SnapshotSpec> {
        lock(&self.transfers.offers).values().map(|offer| offer.incoming.manifest.spec.clone()).collect()
    }

    /// Cancels the offers that have expired or can no longer be installed.
    pub(super) fn end_stale_offers(&self) {
        self.end_offers(|_| false);
    }

    /// Like [`RawEngine::end_stale_offers`], but does not wait for the lock. Returns whether any offer was cancelled.
    #[cold]
    pub(super) fn try_end_stale_offers(&self) -> bool {
        self.check_unpoisoned().is_ok()
            && self.transfers.offers.try_lock().is_ok_and(|mut offers| self.end_among(&mut offers, |_| false))
    }

    /// Cancels the matching offers and the stale ones. A poisoned handle leaves them for the next open, as the disk may be
    /// hung.
    fn end_offers(&self, is_meant: impl Fn(&Incoming) -> bool) {
        if self.check_unpoisoned().is_ok() {
            self.end_among(&mut lock(&self.transfers.offers), is_meant);
        }
    }

    fn end_among(&self, offers: &mut BTreeMap<GroupId, Offer>, is_meant: impl Fn(&Incoming) -> bool) -> bool {
        let before = offers.len();
        offers.retain(|_, offer| {
            let (is_left, incoming) = (offer.is_left(self.shared.options.max_incoming_idle), &offer.incoming);
            let ends = is_left || is_meant(incoming) || self.check_current(&incoming.manifest.spec).is_err();
            if ends && let Err(e) = incoming.end() {
                metrics::counter!("seawall_reclaim_failures").increment(1);
                tracing::warn!(%e, "failed to reclaim disk space");
            }
            !ends
        });
        offers.len() < before
    }

    /// Checks that the snapshot's group has the same incarnation and no newer snapshot.
    fn check_current(&self, spec: &SnapshotSpec) -> Result<()> {
        let (group, status) = (spec.group, self.group(spec.group)?);
        if status.incarnation != spec.incarnation {
            return Err(Error::Transfer { group, refusal: Refusal::OtherIncarnation });
        }
        let newer = status.snapshot.map(|pointer| pointer.id).filter(|present| present.index > spec.id.index);
        newer.map_or(Ok(()), |present| Err(Error::StaleSnapshot { group, offered: spec.id, present }))
    }

    fn check_unpoisoned(&self) -> Result<()> {
        self.shared.queue.read(State::check_poison)
    }
}
