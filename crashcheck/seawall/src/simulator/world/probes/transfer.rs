//! Probes snapshot transfer over a network that drops, duplicates, reorders and corrupts messages (P39, P40).
//!
//! A fork of the life receives, into its first group. Its second group shares and releases chunks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crashcheck_core::disk::{Call, CallKind, Disk, Fault, SyncFailure};
use rustix::io::Errno;
use seawall::{Digest, Error, GroupId, LogId, Refusal, Side, Term};
use seawall_format::mend;
use seawall_format::snapshot::FileName;

use super::fork::Origin;
use crate::options::CHUNK;
use crate::random::Random;
use crate::simulator::config::Setting;
use crate::simulator::step::Step;
use crate::simulator::step::probe::{Delivery, Probe, TransferEvent};
use crate::violation::{Judged, ensure, must};

mod node;

use node::{Node, Version, keeps_no_more, live_chunks};

const MAX_EVENTS: usize = 100;
/// The number of distinct chunks. It is small, so that snapshots share and repeat them.
const KINDS: u64 = 9;

/// Returns the number of crash states checked.
pub(super) fn run(origin: &Origin<'_>, chunks: u8) -> Judged<u64> {
    // With threads, unreferenced files stay until the next maintenance.
    let origin = origin.with(Setting::CompressedChunks).with(Setting::NoThreads);
    let receiver = Node::new(origin.fork()?)?;
    let cluster = receiver.fork.world.cluster;
    let group = receiver.groups[0];
    let sender = Node::with_group(origin.stranger(cluster, u64::MAX)?, group)?;
    let mut transfer =
        Transfer { group, sender, receiver, versions: Vec::new(), network: Vec::new(), missing: None };
    transfer.publish(chunks)?;
    let foreign = Node::with_group(origin.stranger(cluster + 1, 2)?, group)?;
    let is_refused = transfer.newest().send_to(foreign.engine()).is_err();
    ensure(is_refused, "P39", || "a snapshot of another cluster is installed".into())?;
    [false, true]
        .into_iter()
        .try_for_each(|is_corrupt| leftover_chunk(&origin, &transfer.newest(), is_corrupt))?;
    for step in origin.future.iter().take(MAX_EVENTS) {
        if let Step::Probe(Probe::InTransfer(event)) = step {
            transfer.handle(*event)?;
            let fork = &transfer.receiver.fork;
            keeps_no_more(
                fork.engine(),
                &fork.paths().volume(&fork.disk(), Side::First),
                &transfer.versions,
            )?;
        }
    }
    transfer.offer(transfer.newest())?;
    transfer.receiver.complete(&transfer.newest())?;
    Ok(transfer.sender.explore()? + transfer.receiver.explore()?)
}

/// A few chunks, of which some compress; the last may be short.
fn content(seed: u8) -> Vec<u8> {
    let mut random = Random::new(seed.into());
    let chunk = |kind: u64| {
        let mut bytes = Random::new(kind);
        (0..CHUNK).map(move |at| if kind.is_multiple_of(2) || at < 8 { bytes.salt() } else { 0 })
    };
    let mut all: Vec<u8> = (0..3 + random.below(3)).flat_map(|_| chunk(random.below(KINDS))).collect();
    all.truncate(all.len() - 100 * random.index(2));
    all
}

/// Sends to a receiver that has one of the chunks already: unsynced, or corrupt and shared with another snapshot.
fn leftover_chunk(origin: &Origin<'_>, version: &Version, is_corrupt: bool) -> Judged {
    let (hash, chunk) = version.chunks.first_key_value().expect("no snapshot is empty");
    let mut node = Node::new(origin.fork()?)?;
    let disk = node.fork.disk();
    let paths = node.fork.paths();
    if is_corrupt {
        node.publish_other(&version.snapshot.content)?;
    } else {
        let receiver = node.engine().snapshot_receiver(version.group);
        must("put", receiver.offer(&version.manifest).and_then(|_| receiver.put(chunk)))?;
    }
    // Leave the chunk unsynced, as a writer that was killed before its fsync would.
    let path = paths.at(Side::First, &FileName::Chunk(*hash).path());
    let mut bytes = must("read", disk.read(&path))?;
    bytes[90] ^= u8::from(is_corrupt);
    must("write", disk.remove(&path).and_then(|()| disk.create_new(&path)?.write_at(&bytes, 0)))?;
    drop(node);
    let engine = paths.recover(&disk)?;
    must("transfer", version.send_to(&engine))?;
    version.is_in(&paths.recover(&Disk::from_image(disk.durable_image()))?)
}

struct Transfer {
    group: GroupId,
    sender: Node,
    receiver: Node,
    /// What the sender has published.
    versions: Vec<Arc<Version>>,
    /// Chunks in flight, each with the hash that was requested.
    network: Vec<(Digest, Vec<u8>)>,
    /// The chunks that the receiver has requested but not received, or `None` without an offer.
    missing: Option<BTreeSet<Digest>>,
}

impl Transfer {
    fn newest(&self) -> Arc<Version> {
        self.versions.last().expect("one at least").clone()
    }

    fn handle(&mut self, event: TransferEvent) -> Judged {
        match event {
            TransferEvent::Publish { chunks } => self.publish(chunks),
            TransferEvent::PublishOther { chunks } => {
                self.receiver.publish_other(&content(chunks))?;
                // The receiver may now have more of the offered chunks.
                let offered = self.receiver.progress.offer.clone().filter(|_| self.missing.is_some());
                offered.map_or(Ok(()), |version| self.offer(version))
            }
            TransferEvent::RestartSender { power_loss } => self.sender.restart(power_loss),
            TransferEvent::RestartReceiver { power_loss } => {
                self.missing = None;
                self.receiver.restart(power_loss)
            }
            TransferEvent::Offer { age } => {
                let version = self.versions.iter().rev().cycle().nth(age.into()).expect("one at least");
                self.offer(version.clone())
            }
            TransferEvent::Deliver { nth, how } => self.deliver(nth, how),
            TransferEvent::Finish => self.finish(),
            TransferEvent::Fail { call, no_space } => {
                self.fail(call, if no_space { Errno::NOSPC } else { Errno::IO })
            }
        }
    }

    /// Gives the sender a snapshot at the next index. The receiver's log may end before it, at it or after it.
    fn publish(&mut self, chunks: u8) -> Judged {
        let log = &self.receiver.fork.state().groups[&self.group];
        let index = self.versions.last().map_or(log.floor(), |it| it.snapshot.id.index).next();
        let term = log.term(index).unwrap_or(log.last.term.max(Term(1)));
        self.versions.push(self.sender.install(LogId { index, term }, &content(chunks))?.into());
        Ok(())
    }

    fn offer(&mut self, version: Arc<Version>) -> Judged {
        let offered = self.receiver.engine().snapshot_receiver(self.group).offer(&version.manifest);
        if self.receiver.installed() > Some(version.snapshot.id) {
            let is_refused = matches!(offered, Err(Error::StaleSnapshot { .. }));
            ensure(is_refused, "P39", || format!("a stale offer returns {offered:?}"))?;
            return self.receiver.mark();
        }
        let missing: BTreeSet<_> = must("offer", offered)?.iter().map(|part| part.hash).collect();
        let live = live_chunks(self.receiver.engine())?;
        let progress = &mut self.receiver.progress;
        progress.arrived.extend(live);
        progress.arrived.retain(|hash| version.chunks.contains_key(hash));
        ensure(missing.is_disjoint(&progress.arrived), "P40", || "a chunk is requested again".into())?;
        progress.offer = Some(version);
        // The sender keeps only its newest snapshot.
        let (sender, newest) =
            (must("send", self.sender.engine().snapshot_sender(self.group))?, self.newest());
        ensure(sender.manifest() == newest.manifest, "P40", || "the sender's manifest has changed".into())?;
        for hash in missing.iter().filter(|hash| newest.chunks.contains_key(hash)) {
            self.network.push((*hash, must("send", sender.chunk(*hash))?));
        }
        self.missing = Some(missing);
        self.receiver.mark()
    }

    fn deliver(&mut self, nth: u8, how: Delivery) -> Judged {
        let is_batched = nth % 2 == 1;
        let Some(nth) = usize::from(nth).checked_rem(self.network.len()) else { return Ok(()) };
        let (hash, sent) = self.network.swap_remove(nth);
        let mut bytes = sent.clone();
        match how {
            Delivery::Dropped => return Ok(()),
            Delivery::Duplicated => self.network.push((hash, sent.clone())),
            Delivery::FlipBit(bit) => bytes[usize::from(bit / 8) % sent.len()] ^= 1 << (bit % 8),
            Delivery::Truncated(len) => bytes.truncate(usize::from(len) % sent.len()),
            Delivery::Extended => bytes.push(0),
            // Skip compressed chunks, which might still decompress to the same bytes.
            Delivery::Forged if sent.len() > CHUNK => {
                bytes[CHUNK] ^= 1;
                mend::chunk(&mut bytes);
            }
            Delivery::Forged | Delivery::Intact => {}
        }
        let companion = if is_batched { self.take_companion(hash) } else { None };
        let receiver = self.receiver.engine().snapshot_receiver(self.group);
        let put = match &companion {
            Some(other) => receiver.put_all(&[other, &bytes, other]).map(|new| new == 2),
            None => receiver.put(&bytes),
        };
        let is_offered =
            self.receiver.progress.offer.as_ref().is_some_and(|it| it.chunks.contains_key(&hash));
        if let Some(missing) = self.missing.as_mut().filter(|_| is_offered && bytes == sent) {
            let is_new = must("put", put)?;
            ensure(is_new == missing.remove(&hash), "P40", || "a chunk is not taken exactly once".into())?;
            self.receiver.progress.arrived.extend(is_new.then_some(hash));
        } else {
            ensure(matches!(put, Err(Error::Transfer { .. })), "P39", || format!("a wrong chunk: {put:?}"))?;
        }
        self.receiver.mark()
    }

    /// Another missing chunk for the same batch. It counts as arrived, even if the batch has a wrong one.
    fn take_companion(&mut self, of: Digest) -> Option<Vec<u8>> {
        let missing = self.missing.as_mut()?;
        let (hash, chunk) = self.network.iter().find(|(hash, _)| *hash != of && missing.contains(hash))?;
        missing.remove(hash);
        self.receiver.progress.arrived.insert(*hash);
        Some(chunk.clone())
    }

    fn finish(&mut self) -> Judged {
        let version = self.receiver.progress.offer.clone().unwrap_or_else(|| self.newest());
        let expected = match self.missing.as_ref().map(BTreeSet::len) {
            Some(0) => {
                self.missing = None;
                return self.receiver.complete(&version);
            }
            Some(missing) => Refusal::Incomplete(missing),
            None => Refusal::NotOffered,
        };
        let finished =
            self.receiver.engine().snapshot_receiver(self.group).finish(&version.manifest).map(drop);
        let is_refused = matches!(finished, Err(Error::Transfer { refusal, .. }) if refusal == expected);
        ensure(is_refused, "P39", || format!("{expected:?}, and finish returns {finished:?}"))?;
        self.receiver.mark()
    }

    fn fail(&mut self, nth: u8, errno: Errno) -> Judged {
        let disk = self.receiver.fork.disk();
        let version = self.newest();
        let calls = AtomicU64::new(0);
        disk.set_faults(Some(Arc::new(move |call: &Call| {
            let fault = match call.kind {
                CallKind::SyncData => Fault::FailSync(SyncFailure::KeptClean),
                CallKind::Create | CallKind::Write | CallKind::Rename => Fault::Errno(errno.raw_os_error()),
                CallKind::SyncDir | CallKind::Remove => Fault::Errno(Errno::IO.raw_os_error()),
                _ => return None,
            };
            (call.path.contains("/snapshots") && calls.fetch_add(1, Relaxed) == u64::from(nth))
                .then_some(fault)
        })));
        self.missing = None;
        if version.send_to(self.receiver.engine()).is_ok() {
            self.receiver.fork.acknowledge_unchecked(&[version.act()]);
        }
        disk.set_faults(None);
        self.receiver.fork.reopen()?;
        self.receiver.end_transfer()
    }
}
