//! The parts of an open store, and the order in which they start and shut down.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use seawall_format::envelope::Dictionary;
use seawall_format::space::Space;
use seawall_format::types::{Digest, GroupId, Index, Position};

use super::compression::Compressor;
use crate::admission::Losses;
use crate::background::Background;
use crate::commit::CommitQueue;
use crate::commit::Rotation;
use crate::log::{Log, Priority, Segments};
use crate::metadata::audit_log::AuditLog;
use crate::metadata::store_lock::StoreLock;
use crate::snapshot::usage::ChunkUse;
use crate::sync::{Mutex, Process, unwound};
use crate::types::error::{Error, Result};
use crate::types::options::Options;
use crate::types::report::Lost;
use crate::vfs::DynFile;

/// Owned by the engine. Snapshot readers and the mirror's thread hold weak references to it.
pub(crate) struct Shared {
    pub(crate) queue: Arc<CommitQueue>,
    pub(crate) background: Arc<Background>,
    pub(crate) segments: Arc<Segments>,
    pub(crate) audit_log: Arc<AuditLog>,
    pub(crate) options: Options,
    /// The capacity of the longest segment that this store may have.
    pub(super) space: Space,
    pub(crate) snapshots: Arc<Mutex<ChunkUse>>,
    /// Chunks that a read found corrupt, and that have not been verified since.
    pub(super) suspect_chunks: Mutex<BTreeSet<Digest>>,
    /// Corrupt entries that a read has found and the next scrub has yet to report.
    pub(super) found_by_reads: Mutex<BTreeMap<(GroupId, Index), Lost>>,
    /// Where the last scrub stopped. The lock is held for the duration of a scrub.
    pub(super) scrubbed: Mutex<Option<super::scrub::Scrub>>,
    /// Whether a group of the store has had a supervisor.
    pub(super) is_supervised: std::sync::atomic::AtomicBool,
    pub(super) process: Process,
    pub(super) store_lock: Arc<StoreLock>,
    pub(crate) compressor: Compressor,
}

impl Shared {
    pub(super) fn start(
        log: Log,
        options: Options,
        space: Space,
        losses: Losses,
        (mut snapshots, suspect_chunks): (ChunkUse, BTreeSet<Digest>),
        locked: DynFile,
        dictionary: Option<Dictionary>,
    ) -> Result<Arc<Self>> {
        let (segments, audit_log) = (log.segments.clone(), log.audit_log.clone());
        snapshots.audit = Some(Arc::new(Arc::downgrade(&audit_log)));
        let snapshots = Arc::new(Mutex::new(snapshots));
        let store_lock = Arc::new(StoreLock::new(locked));
        let queue = Arc::new(CommitQueue::new(log, space, losses, options.clone(), store_lock.clone()));
        let background =
            queue.read_log(|log| Background::new(queue.clone(), log, snapshots.clone(), &options))?;
        let shared = Self {
            queue,
            background: Arc::new(background),
            segments,
            audit_log,
            options,
            space,
            snapshots,
            suspect_chunks: Mutex::new(suspect_chunks),
            found_by_reads: Mutex::default(),
            scrubbed: Mutex::default(),
            is_supervised: false.into(),
            process: Process::this(),
            store_lock,
            compressor: Compressor::new(dictionary),
        };
        let shared = Arc::new(shared);
        shared.background.on_corruption(shared.corruption_observer());
        shared.background.note_snapshot_sizes();
        let started = shared.background.start().map_err(Error::io("start", "the background threads"));
        let period = shared.options.mark_when_idle;
        let started =
            started.and_then(|()| period.map_or(Ok(()), |period| shared.background.start_timer(period)));
        started.inspect_err(|_| shared.shut_down())?;
        Ok(shared)
    }

    /// Completes all outstanding batches, joins the threads, saves the watermark and unlocks the store. A forked child
    /// does none of this.
    pub(super) fn shut_down(&self) {
        if !self.process.is_this() {
            return;
        }
        if !self.queue.close() {
            failpoint!(GivenUpUnlocked, self.store_lock.release());
            return;
        }
        self.background.join();
        // Even a poisoned handle checks, because it may have the last copy of the active segment.
        if self.queue.check_names().is_ok() {
            if let Ok(Err(e)) = unwound(|| self.background.save_watermark()) {
                tracing::error!(%e, "the durable watermark was not saved");
            }
            // After a failed rewrite, a segment's name may rightly refer to the output.
            if self.queue.read(|state| state.poison.is_none())
                && let Err(e) = unwound(|| self.keep_displaced_segments())
            {
                tracing::error!(%e, "deleted or replaced segments were not written back");
            }
        }
        self.queue.end_delivery();
        drop(self.store_lock.guard_metadata());
        self.store_lock.release();
    }

    /// Seals the active segment, first preallocating what the queued frames need. Returns the last sealed position.
    pub(crate) fn seal(&self) -> Result<Position> {
        loop {
            let request = match self.queue.try_seal(Rotation::UnlessEmpty)? {
                ControlFlow::Break(sealed) => return Ok(sealed),
                ControlFlow::Continue(shortage) => self.queue.request_space(shortage),
            };
            self.background.serve(request, Priority::Urgent)?;
        }
    }

    pub(super) fn check_writable(&self) -> Result<()> {
        self.queue.check_writable()
    }

    pub(crate) fn poison_on(&self, error: &Error) {
        self.queue.poison_on(error);
    }
}
