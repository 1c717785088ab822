//! Writing and reading snapshots. A snapshot is streamed to files, and takes effect when its pointer is logged.
//!
//! The files are durable before the pointer is submitted. If the pointer is rejected, the files are deleted, or left for
//! the next open if the handle is poisoned. `crate::snapshot` implements the files themselves.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use seawall_format::types::{Digest, GroupId, Incarnation, LogId, Outcome, SnapshotOwner, SnapshotPointer};

use crate::metadata::audit_log::{Act, AuditLog, Event};
use crate::snapshot::DIR as SNAPSHOTS;
use crate::snapshot::builder::SnapshotBuilder;
use crate::snapshot::reader::RawSnapshotReader;
use crate::snapshot::usage::RepairAudit;
use crate::snapshot::{SnapshotFault, SnapshotIo, SnapshotSpec, collect};
use crate::state::submit::SubmittedGroup;
use crate::state::submit::{Op, WriteBatch};
use crate::sync::lock;
use crate::types::error::{Error, OverloadReason, Result};

use super::throttle::Stopwatch;
use super::{RawEngine, Shared};

/// The implementation of [`SnapshotWriter`](crate::SnapshotWriter), which documents its methods.
pub(crate) struct RawSnapshotWriter<'a> {
    engine: &'a RawEngine,
    builder: SnapshotBuilder,
    group: GroupId,
    /// The group may be removed and created again before the snapshot is finished.
    incarnation: Incarnation,
    id: LogId,
    /// This writer's slot in the limit on unfinished writers.
    place: WriterSlot,
}

/// The maximum number of unfinished snapshot writers.
const MAX_WRITERS: usize = 64;
/// The number of writers that get worker threads. The others compress on the caller's thread.
const MAX_WITH_THREADS: usize = 4;

/// A slot in the count of unfinished writers, and the time when it was taken. Dropping it frees the slot.
struct WriterSlot(Arc<AtomicUsize>, Stopwatch);

impl WriterSlot {
    /// Takes a slot, and returns whether the writer gets worker threads.
    fn take(unfinished: &Arc<AtomicUsize>) -> Result<(Self, bool)> {
        let before = unfinished.fetch_add(1, Ordering::Relaxed);
        let place = Self(unfinished.clone(), Stopwatch::start());
        if before < MAX_WRITERS {
            return Ok((place, before < MAX_WITH_THREADS));
        }
        Err(Error::Overloaded { reason: OverloadReason::Snapshots, in_flight: 0, until_admission: 0 })
    }
}

impl Drop for WriterSlot {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl RawSnapshotWriter<'_> {
    pub(crate) fn read_from(&mut self, reader: &mut (dyn io::Read + Send)) -> io::Result<u64> {
        let read = self.builder.read_from(reader);
        // The reader may be another snapshot's reader. Its errors must not poison this store.
        read.inspect_err(|e| {
            if self.builder.is_spent() {
                self.engine.doubt(e);
            }
        })
    }

    pub(crate) fn publish(self) -> Result<SnapshotPointer> {
        let (watch, bytes) = (self.place.1, self.builder.len());
        let pointer = self.finish(Op::Snapshot)?;
        metrics::histogram!("seawall_publish_seconds").record(watch.elapsed());
        metrics::counter!("seawall_published_bytes").increment(bytes);
        Ok(pointer)
    }

    pub(crate) fn install(self) -> Result<SnapshotPointer> {
        let _span = tracing::info_span!("install", group = self.group.0, index = self.id.index.0).entered();
        let (watch, bytes) = (Stopwatch::start(), self.builder.len());
        count_install(self.finish(Op::Install), watch, bytes)
    }

    fn finish(self, op: fn(SnapshotPointer) -> Op) -> Result<SnapshotPointer> {
        let Self { engine, builder, group, incarnation, id, place: _place } = self;
        let sealed =
            builder.finish().inspect_err(|e| engine.doubt(e)).map_err(|e| match crate::vfs::is_full(&e) {
                true => Error::NoSpace { doing: "writing a snapshot" },
                false => Error::io("write", SNAPSHOTS)(e),
            })?;
        engine.point_to((group, incarnation), id, sealed.digest, op).inspect(|_| engine.end_stale_offers())
    }
}

impl RepairAudit for Weak<AuditLog> {
    fn before_repair(&self, path: &str) -> io::Result<()> {
        let event = Event::new(Act::Mended, format!("{path}: from a new snapshot"), 0..0);
        self.upgrade().ok_or(Error::Closed).and_then(|log| log.note(event)).map_err(io::Error::other)
    }
}

/// Records the metrics of an install.
pub(super) fn count_install<T>(installed: Result<T>, watch: Stopwatch, bytes: u64) -> Result<T> {
    let pointer = installed.inspect_err(count_failure)?;
    metrics::histogram!("seawall_install_seconds").record(watch.elapsed());
    metrics::counter!("seawall_installed_bytes").increment(bytes);
    Ok(pointer)
}

/// Counts a failed install by its reason.
pub(super) fn count_failure(error: &Error) {
    let reason = match error {
        Error::Transfer { refusal, .. } => refusal.reason(),
        Error::OutOfRange { .. } => "malformed",
        Error::UnknownGroup { .. } | Error::StaleHandle { .. } => "foreign",
        Error::StaleSnapshot { .. } => "stale",
        Error::Committed { .. } => "conflict",
        Error::Overloaded { .. } => "overloaded",
        Error::NoSpace { .. } => "no_space",
        _ => "storage",
    };
    metrics::counter!("snapshot_install_failures", "reason" => reason).increment(1);
}

impl Shared {
    fn pointer(&self, group: GroupId) -> Result<(Option<SnapshotPointer>, Incarnation)> {
        let of = |g: &SubmittedGroup| (g.state.snapshot.map(|(_, pointer)| pointer), g.state.incarnation);
        self.queue.read(|state| state.groups.get(group).map(of)).ok_or(Error::UnknownGroup { group })
    }

    /// A reader that records the corruption that it finds.
    pub(super) fn snapshot_reader(self: &Arc<Self>, group: GroupId) -> Result<RawSnapshotReader> {
        loop {
            let digest = self.pointer(group)?.0.map(|pointer| pointer.digest).unwrap_or(Digest([0; 32]));
            let shared = Arc::downgrade(self);
            let observer = move |fault: &SnapshotFault| {
                shared.upgrade().inspect(|shared| shared.found_corrupt_snapshot(group, digest, fault));
            };
            let mut opened = self.open_snapshot(group);
            // A manifest that was corrupt at the open counts as missing until it is checked again. A resync may have repaired it.
            if matches!(opened, Err(Error::Snapshot { fault: SnapshotFault::Missing { .. } })) {
                self.try_recheck_snapshots();
                opened = self.open_snapshot(group);
            }
            if self.pointer(group)?.0.is_some_and(|pointer| pointer.digest != digest) {
                // It was replaced meanwhile, and its files may be gone.
                continue;
            }
            if let Err(Error::Snapshot { fault }) = &opened {
                observer(fault);
            }
            return Ok(opened?.observed_by(Box::new(observer)).on_threads(self.options.unpacking_threads()));
        }
    }

    /// A reader that records no corruption.
    pub(super) fn open_snapshot(&self, group: GroupId) -> Result<RawSnapshotReader> {
        let (pointer, incarnation) = self.pointer(group)?;
        let pointer =
            pointer.filter(|p| p.owner == SnapshotOwner::Owned).ok_or(Error::NoSnapshot { group })?;
        let (vfs, identity) = (&self.segments.vfs, &self.segments.shape.identity);
        let reader = RawSnapshotReader::open_pinned(vfs, identity, pointer.digest, &self.snapshots)?;
        reader.check_incarnation(incarnation)?;
        Ok(reader)
    }
}

impl RawEngine {
    pub(crate) fn snapshot_writer(
        &self,
        group: GroupId,
        id: LogId,
        membership: &[u8],
    ) -> Result<RawSnapshotWriter<'_>> {
        let incarnation = self.group(group)?.incarnation;
        let (place, threads) = WriterSlot::take(&self.writers)?;
        self.try_end_stale_offers();
        let (identity, membership) = (self.shape.identity, membership.to_vec());
        let spec = SnapshotSpec { identity, group, incarnation, id, membership };
        let vfs = self.shared.segments.vfs.clone();
        let options = &self.shared.options;
        let known = self.shared.snapshots.clone();
        let builder = SnapshotBuilder::new(vfs, spec, options.zstd_level, options.chunk_bytes, known);
        let builder = builder.map_err(Error::io("start", SNAPSHOTS))?;
        let builder = builder.on_threads(if threads { options.packing_threads() } else { 0 });
        Ok(RawSnapshotWriter { engine: self, builder, group, incarnation, id, place })
    }

    pub(crate) fn snapshot(&self, group: GroupId) -> Result<Option<SnapshotPointer>> {
        Ok(self.group(group)?.snapshot)
    }

    pub(crate) fn snapshot_reader(&self, group: GroupId) -> Result<RawSnapshotReader> {
        self.shared.snapshot_reader(group)
    }

    /// Logs the pointer to a finished snapshot. The pointer takes over the caller's references to the files.
    pub(super) fn point_to(
        &self,
        group: (GroupId, Incarnation),
        id: LogId,
        digest: Digest,
        op: fn(SnapshotPointer) -> Op,
    ) -> Result<SnapshotPointer> {
        let pointed = self.write_pointer(group, id, digest, op);
        self.shared.background.note_snapshot_sizes();
        self.shared.try_recheck_snapshots();
        pointed
    }

    fn write_pointer(
        &self,
        (group, incarnation): (GroupId, Incarnation),
        id: LogId,
        digest: Digest,
        op: fn(SnapshotPointer) -> Op,
    ) -> Result<SnapshotPointer> {
        let shared = &self.shared;
        let pointer = SnapshotPointer { id, owner: SnapshotOwner::Owned, digest };
        let pointing = lock(&self.transfers.pointing);
        let before = self.snapshot(group).ok().flatten();
        let mut batch = WriteBatch::new();
        batch.expect_incarnation(group, incarnation).push(group, op(pointer));
        let vfs = shared.segments.vfs.clone();
        let discard = || {
            // The disk may be hung. The next open deletes the files.
            if shared.queue.read(|state| state.poison.is_some()) {
                return Ok(());
            }
            collect::discard(&vfs, &shared.snapshots, digest).map_err(Error::io("clean up", SNAPSHOTS))
        };
        let submitted = self.write(batch);
        drop(pointing);
        let ticket = match submitted {
            Ok(ticket) => ticket,
            Err(e) => {
                discard()?;
                return Err(e);
            }
        };
        match ticket.wait() {
            Outcome::Durable if before == Some(pointer) => discard()?,
            Outcome::Durable => lock(&shared.snapshots).point(digest),
            outcome => {
                if outcome == Outcome::NotDurable {
                    discard()?;
                }
                let cause = shared.queue.read(|state| state.poison.clone()).unwrap_or_default();
                return Err(Error::NotAcknowledged { outcome, cause });
            }
        }
        self.tidy(ticket.position());
        Ok(pointer)
    }

    /// Poisons the handle if the error is a failed write or fsync of a snapshot file, and counts a lack of space.
    pub(super) fn doubt(&self, error: &io::Error) {
        self.snapshots_without_space.fetch_add(crate::vfs::is_full(error).into(), Ordering::Relaxed);
        if SnapshotIo::is_failure(error) {
            self.shared.queue.poison(&format!("writing a snapshot: {error}"));
        }
    }
}

impl std::io::Write for RawSnapshotWriter<'_> {
    fn write(&mut self, buf: &[u8]) -> std::io::Result<usize> {
        self.builder.write(buf).inspect_err(|e| self.engine.doubt(e))
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.builder.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vfs::mem::MemVfs;
    use crate::{CreateOptions, Engine, Index, Lost, Options, Store};

    /// An earlier release could store such a pointer.
    #[test]
    fn an_open_reports_a_snapshot_of_another_incarnation() {
        let (vfs, group, id) = (MemVfs::new(), GroupId(1), LogId::new(5, 1));
        Engine::create_in(&vfs, &CreateOptions::new(1, 1)).unwrap();
        let open = || Engine::open_in(vfs.clone(), Options::default()).unwrap().0;
        let engine = open();
        engine.create_group(group).unwrap();
        let stale = engine.raw.snapshot_writer(group, id, b"").unwrap();
        engine.remove_group(group).and_then(|()| engine.create_group(group)).unwrap();
        RawSnapshotWriter { incarnation: engine.group(group).unwrap().incarnation, ..stale }
            .install()
            .unwrap();
        engine.close().unwrap();

        let lost = [Lost::SnapshotPointer { group, index: Index(5) }];
        assert_eq!(Store::open_read_only_in(vfs.clone()).unwrap().1.lost, lost);
        let engine = open();
        assert_eq!(engine.lost(), lost);
        let refused = engine.snapshot_reader(group);
        assert!(
            matches!(refused, Err(Error::Snapshot { fault: SnapshotFault::Foreign { .. } })),
            "{refused:?}"
        );
        engine.snapshot_writer(group, id, b"").unwrap().install().unwrap();
        assert_eq!(engine.lost(), []);
    }
}
