//! Tests snapshot transfer over a network that drops, duplicates, reorders and corrupts messages (P39, P40).
//!
//! Meanwhile the sender publishes newer snapshots, a second group on the receiver shares and releases chunks, calls
//! fail, and either store restarts. `node` checks the crash states of both disks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crashcheck_core::subject::Violation;
use seawall::vfs::mem::{Call, CallKind, Fault, MemVfs, SyncFailure};
use seawall::{Digest, Error, GroupId, Refusal};
use seawall_format::mend;
use seawall_format::snapshot::FileName;

use crate::panics::quiet_result;
use crate::random::Random;
use crate::violation::{Judged, ensure, must, p22};

mod node;

use node::{CHUNK, GROUP, TransferNode, Version};

const CLUSTER: u64 = 11;
const OTHER: GroupId = GroupId(2);
const STEPS: usize = 40;
/// The number of distinct chunks. It is small, so that snapshots share and repeat them.
const KINDS: u64 = 9;
const EIO: i32 = 5;
const ENOSPC: i32 = 28;

/// Runs one seed, and returns the number of crash states and the first violation.
#[must_use]
pub fn run(seed: u64) -> (u64, Option<Violation>) {
    let run = || {
        let mut world = TransferTest::new(seed)?;
        world.odd_starts()?;
        (0..STEPS).try_for_each(|_| world.step())?;
        world.offer(world.newest())?;
        world.receiver.change(|node| node.complete(world.versions.last().expect("one at least")))?;
        Ok(world.sender.explore()? + world.receiver.explore()?)
    };
    match quiet_result(run).unwrap_or_else(|panic| Err(p22(&panic))) {
        Ok(states) => (states, None),
        Err(wrong) => (1, Some(Violation { text: format!("seed {seed}: {}", wrong.text), ..wrong })),
    }
}

/// A few chunks, of which some compress; the last may be short.
fn content(random: &mut Random) -> Vec<u8> {
    let chunk = |kind: u64| {
        let mut bytes = Random::new(kind);
        (0..CHUNK).map(move |at| if kind.is_multiple_of(2) || at < 8 { bytes.salt() } else { 0 })
    };
    let mut all: Vec<u8> = (0..3 + random.below(3)).flat_map(|_| chunk(random.below(KINDS))).collect();
    all.truncate(all.len() - 100 * random.index(2));
    all
}

struct TransferTest {
    random: Random,
    sender: TransferNode,
    receiver: TransferNode,
    /// What the sender has published.
    versions: Vec<Arc<Version>>,
    /// Chunks in flight, each with the hash that was requested.
    network: Vec<(Digest, Vec<u8>)>,
    /// The chunks that the receiver has requested but not received, or `None` without an offer.
    missing: Option<BTreeSet<Digest>>,
}

impl TransferTest {
    fn new(seed: u64) -> Judged<Self> {
        let (mut random, mut sender) = (Random::new(seed), TransferNode::create(CLUSTER, 1, &[GROUP], 0)?);
        // The log of the receiver ends before a snapshot, at it or after it.
        let receiver = TransferNode::create(CLUSTER, 2, &[GROUP, OTHER], random.below(4))?;
        let versions = vec![sender.publish(GROUP, content(&mut random))?];
        Ok(Self { random, sender, receiver, versions, network: Vec::new(), missing: None })
    }

    fn newest(&self) -> Arc<Version> {
        self.versions.last().expect("one at least").clone()
    }

    fn step(&mut self) -> Judged {
        match self.random.below(32) {
            0..=1 => self.versions.push(self.sender.publish(GROUP, content(&mut self.random))?),
            2 => {
                self.receiver.publish(OTHER, content(&mut self.random))?;
                // The receiver may now have more of the offered chunks.
                let offered = self.receiver.promise.offer.clone().filter(|_| self.missing.is_some());
                offered.map_or(Ok(()), |version| self.offer(version))?;
            }
            3 => self.sender.restart(self.random.below(2) == 0)?,
            4..=5 => {
                self.receiver.restart(self.random.below(2) == 0)?;
                self.missing = None;
            }
            6 => {
                let late = self.random.pick(&self.versions).clone();
                self.offer(late)?;
            }
            7 => self.fail()?,
            8..=11 => self.offer(self.newest())?,
            12..=14 => self.finish()?,
            _ => self.deliver()?,
        }
        self.receiver.keeps_no_more(&self.versions)
    }

    fn offer(&mut self, version: Arc<Version>) -> Judged {
        let present = must("look", self.receiver.engine().snapshot(GROUP))?;
        let offered = self.receiver.engine().snapshot_receiver(GROUP).offer(&version.manifest);
        if present.is_some_and(|pointer| pointer.id > version.id) {
            ensure(matches!(offered, Err(Error::StaleSnapshot { .. })), "P39", || {
                format!("stale, and {offered:?}")
            })?;
            return self.receiver.unchanged();
        }
        let missing: BTreeSet<_> = must("offer", offered)?.iter().map(|part| part.hash).collect();
        let (live, promise) = (self.receiver.live_chunks()?, &mut self.receiver.promise);
        promise.arrived.extend(live);
        promise.arrived.retain(|hash| version.chunks.contains_key(hash));
        ensure(missing.is_disjoint(&promise.arrived), "P40", || "a chunk is asked for again".into())?;
        promise.offer = Some(version);
        // The sender keeps only its newest snapshot.
        let (sender, newest) = (must("send", self.sender.engine().snapshot_sender(GROUP))?, self.newest());
        ensure(sender.manifest() == newest.manifest, "P40", || "the sender's manifest has changed".into())?;
        for hash in missing.iter().filter(|hash| newest.chunks.contains_key(hash)) {
            self.network.push((*hash, must("send", sender.chunk(*hash))?));
        }
        self.missing = Some(missing);
        self.receiver.unchanged()
    }

    fn deliver(&mut self) -> Judged {
        if self.network.is_empty() {
            return Ok(());
        }
        let (hash, sent) = self.network.swap_remove(self.random.index(self.network.len()));
        let (mut bytes, at) = (sent.clone(), self.random.index(sent.len()));
        match self.random.below(14) {
            0 => return Ok(()),
            1..=2 => self.network.push((hash, sent.clone())),
            3 => bytes[at] ^= 1 << self.random.below(8),
            4 => bytes.truncate(at),
            5 => bytes.push(0),
            // Alter it and recompute its checksums. Skip compressed chunks, which might still decompress to the same
            // bytes.
            6 if sent.len() > CHUNK => {
                bytes[CHUNK] ^= 1;
                mend::chunk(&mut bytes);
            }
            _ => {}
        }
        let put = self.receiver.engine().snapshot_receiver(GROUP).put(&bytes);
        let is_named =
            self.receiver.promise.offer.as_ref().is_some_and(|offer| offer.chunks.contains_key(&hash));
        match self.missing.as_mut().filter(|_| is_named && bytes == sent) {
            None => ensure(matches!(put, Err(Error::Transfer { .. })), "P39", || {
                format!("a wrong chunk: {put:?}")
            })?,
            Some(missing) => {
                let is_new = must("put", put)?;
                ensure(is_new == missing.remove(&hash), "P40", || {
                    "a chunk is not taken exactly once".into()
                })?;
                self.receiver.promise.arrived.extend(is_new.then_some(hash));
            }
        }
        self.receiver.unchanged()
    }

    fn finish(&mut self) -> Judged {
        let version = self.receiver.promise.offer.clone().unwrap_or_else(|| self.newest());
        let expected = match self.missing.as_ref().map(BTreeSet::len) {
            Some(0) => {
                self.missing = None;
                return self.receiver.change(|node| node.complete(&version));
            }
            Some(missing) => Refusal::Incomplete(missing),
            None => Refusal::NotOffered,
        };
        let finished = self.receiver.engine().snapshot_receiver(GROUP).finish(&version.manifest).map(drop);
        let is_refused = matches!(finished, Err(Error::Transfer { refusal, .. }) if refusal == expected);
        ensure(is_refused, "P39", || format!("{expected:?}, and finish says {finished:?}"))?;
        self.receiver.unchanged()
    }

    /// Fails one call on a snapshot file during a whole transfer, then restarts the receiver without a power loss.
    fn fail(&mut self) -> Judged {
        let (nth, calls, errno) =
            (self.random.below(24), AtomicU64::new(0), *self.random.pick(&[EIO, ENOSPC]));
        self.receiver.disk.set_faults(Some(Arc::new(move |call: &Call| {
            let fault = match call.kind {
                CallKind::SyncData => Fault::FailSync(SyncFailure::KeptClean),
                CallKind::Create | CallKind::Write | CallKind::Rename => Fault::Errno(errno),
                CallKind::SyncDir | CallKind::Remove => Fault::Errno(EIO),
                _ => return None,
            };
            (call.path.starts_with("snapshots") && calls.fetch_add(1, Relaxed) == nth).then_some(fault)
        })));
        let (version, before) = (self.newest(), self.receiver.promise.state.clone());
        self.missing = None;
        self.receiver.change(|node| {
            let is_installed = version.send_to(node.engine()).is_ok();
            node.disk.set_faults(None);
            node.reopen()?;
            if is_installed { version.is_in(node.engine()) } else { node.holds(&before) }
        })
    }

    /// Tests three special receivers: in another cluster, with an unsynced chunk, and with a corrupt shared chunk.
    fn odd_starts(&mut self) -> Judged {
        let version = self.newest();
        let foreign = version.send_to(TransferNode::create(CLUSTER + 1, 2, &[GROUP], 0)?.engine());
        ensure(foreign.is_err(), "P39", || "a snapshot of another cluster is installed".into())?;
        let (hash, chunk) = version.chunks.first_key_value().expect("no snapshot is empty");
        for is_corrupt in [false, true] {
            let (mut node, path) =
                (TransferNode::create(CLUSTER, 2, &[GROUP, OTHER], 0)?, FileName::Chunk(*hash).path());
            if is_corrupt {
                node.publish(OTHER, version.content.clone())?;
            } else {
                let receiver = node.engine().snapshot_receiver(GROUP);
                must("put", receiver.offer(&version.manifest).and_then(|_| receiver.put(chunk)))?;
            }
            // Leave the chunk unsynced, as a writer that was killed before its fsync would.
            let mut bytes = must("read", node.disk.read(&path))?;
            bytes[90] ^= u8::from(is_corrupt);
            must(
                "write",
                node.disk.remove(&path).and_then(|()| node.disk.create_new(&path)?.write_at(&bytes, 0)),
            )?;
            node.reopen()?;
            must("transfer", version.send_to(node.engine()))?;
            version.is_in(TransferNode::on(MemVfs::from_image(node.disk.durable_image()))?.engine())?;
        }
        Ok(())
    }
}
