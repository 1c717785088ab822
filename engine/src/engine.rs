//! [`RawEngine`], a store that is open for writing: how it is opened and closed. Its other methods are in the submodules.
//!
//! An accepted write is readable at once, and durable when its ticket reports it. A rejected write changes nothing. A
//! write passes through `admission` (limits), `submit` (validation), `commit` (group commit) and `log` (files).

use std::any::Any;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize};

use seawall_format::space::Space;
use seawall_format::types::{Epoch, Identity, Position, Shape};

use crate::admission::Losses;
use crate::metadata::identity;
use crate::metadata::peer_files::PeerFiles;
use crate::recovery::{self, Conditions, Opened, Recovered};
use crate::sync::Mutex;
use crate::types::error::{Error, Result};
use crate::types::options::Options;
use crate::types::report::RecoveryReport;
use crate::vfs::{DynFile, DynVfs};

mod claim;
mod compression;
pub(crate) mod create;
pub(crate) mod directory;
mod features;
mod garbage_collection;
mod gate;
pub(crate) mod guard;
mod maintenance;
mod mirror_control;
mod read_corruption;
mod reads;
pub(crate) mod rebuild;
mod records;
mod remnants;
mod repair;
mod replacement;
mod retained;
mod scrub;
mod shared;
mod snapshots;
mod space;
pub(crate) mod staging;
mod stale;
mod status;
mod submitted;
mod supervision;
mod throttle;
mod transfer;
mod write;

pub use claim::Claim;
pub(crate) use mirror_control::{MirrorControl, NO_MIRROR};
pub use scrub::Scrubbed;
pub(crate) use shared::Shared;
pub(crate) use snapshots::RawSnapshotWriter;
pub(crate) use throttle::Stopwatch;
pub(crate) use transfer::{RawReceived, RawSnapshotReceiver, RawSnapshotSender};

/// The implementation of [`Engine`](crate::Engine), which documents its methods.
pub struct RawEngine {
    pub(crate) shared: Arc<Shared>,
    pub(crate) shape: Shape,
    epoch: Epoch,
    /// The bits of the store's format features.
    pub(crate) features: Arc<AtomicU32>,
    /// Those that are known to be durable. After a failed directory sync, an open can see a feature that a power loss
    /// would still undo.
    pub(crate) durable_features: AtomicU32,
    /// The identity file has the bit of a stale store.
    is_marked_stale: AtomicBool,
    pub(crate) gate: gate::Gate,
    /// The number of unfinished snapshot writers.
    writers: Arc<AtomicUsize>,
    transfers: transfer::Transfers,
    claims: claim::Claims,
    /// Set if this store replaces a lost one.
    replacement: Option<replacement::Replacement>,
    pub(crate) mirror: Option<Arc<dyn MirrorControl>>,
    /// Updates the guard file, if there is one.
    pub(crate) record_progress: Option<Arc<dyn Fn() -> Result<()> + Send + Sync>>,
    pub(crate) guard_hold: guard::GuardHold,
    /// It was opened with [`Builder::open_auto`](crate::Builder::open_auto).
    pub(crate) is_automatic: bool,
    peer_files: Mutex<PeerFiles>,
    /// The last position that recovery found.
    opened_at: Position,
    is_scrubbed: AtomicBool,
    /// Whether a supervisor has started the stall watchdog.
    is_watched: AtomicBool,
    snapshots_without_space: AtomicUsize,
    /// The store had not been closed, and the logs have not been compared with the peers' since.
    has_unconfirmed_crash: AtomicBool,
    /// What the supervisors of all groups share. Its type belongs to a higher layer.
    supervision: Mutex<Option<Arc<dyn Any + Send + Sync>>>,
}

impl RawEngine {
    pub(crate) fn open_in(vfs: DynVfs, options: &Options) -> Result<(Self, RecoveryReport)> {
        Self::open_plain(vfs, Conditions::of(options))
    }

    pub(crate) fn open_plain(vfs: DynVfs, conditions: Conditions<'_>) -> Result<(Self, RecoveryReport)> {
        conditions.options.check()?;
        let _span = tracing::info_span!("open").entered();
        let directory = match vfs.lock_root() {
            Err(e) if e.kind() == ErrorKind::WouldBlock => return Err(Error::Locked),
            directory => directory,
        };
        // This has the better error for a directory that is missing or cannot be read.
        let (lock, found) = identity::lock(&vfs)?;
        let directory = directory.map_err(Error::io("lock", "."))?;
        let (engine, report) = Self::open_locked(vfs, lock, &found, conditions)?;
        engine.shared.store_lock.keep_directory(directory);
        engine.restore_records_feature()?;
        Ok((engine, report))
    }

    /// Opens a store whose identity file has already been locked and read.
    pub(crate) fn open_locked(
        vfs: DynVfs,
        lock: DynFile,
        found: &identity::IdentityFile,
        conditions: Conditions<'_>,
    ) -> Result<(Self, RecoveryReport)> {
        let shape = found.shape;
        let options = conditions.options.clone();
        let space = Space::of(&shape, shape.longest(), u64::from(options.max_batch_bytes));
        let Opened { recovered, suspect_chunks: suspects, marked, peer_files } =
            recovery::recover(&vfs, &lock, found, conditions)?;
        let Recovered { log, mut report, blocking, damaged, usage } = recovered;
        let is_replacement = found.is_replacement || marked.is_some();
        let lock = marked.unwrap_or(lock);
        metrics::gauge!("commit_index_monotonic").set(1.0);
        metrics::counter!("seawall_invariant_violations").absolute(0);
        tracing::info!(epoch = report.epoch.0, position = report.position.0, "opened");
        // A record is accepted only when its feature is durable.
        let has_records = log.groups.iter().any(|(_, group)| group.records.weight() > 0);
        let proven = if has_records { identity::Feature::ApplicationRecords.bit() } else { 0 };
        let (losses, dictionary) = (Losses::new(blocking), found.dictionary.clone());
        let shared = Shared::start(log, options, space, losses, (usage, suspects), lock, dictionary)?;
        let caveat = shared.segments.vfs.caveat().map_err(Error::io("inspect", "the file system"))?;
        report.warn(caveat);
        let replacement = is_replacement.then(Mutex::default);
        let transfers = transfer::Transfers::new(&shared);
        let durable_features = (found.features & proven).into();
        let engine = Self {
            shared,
            shape,
            epoch: report.epoch,
            features: Arc::new(found.features.into()),
            durable_features,
            is_marked_stale: found.is_stale.into(),
            gate: gate::Gate::default(),
            writers: Arc::default(),
            transfers,
            claims: claim::Claims::default(),
            replacement,
            mirror: None,
            record_progress: None,
            guard_hold: guard::GuardHold::default(),
            is_automatic: false,
            peer_files: Mutex::new(peer_files),
            opened_at: report.position,
            is_scrubbed: false.into(),
            is_watched: false.into(),
            snapshots_without_space: 0.into(),
            has_unconfirmed_crash: (!report.clean).into(),
            supervision: Mutex::default(),
        };
        engine.hold_groups();
        engine.finish_repairs(&damaged, &mut report)?;
        Ok((engine, report))
    }

    pub(crate) fn identity(&self) -> Identity {
        self.shape.identity
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub(crate) fn close(&self) -> Result<()> {
        let Shared { queue, background, .. } = &*self.shared;
        let drained = queue.drain();
        failpoint!(CloseErrorLost if drained.is_err(), return Ok(()));
        drained?;
        background.remove_retired_snapshots()?;
        self.record_unconfirmed_crash()?;
        // The disk is too full to record a cut or a crash. After a clean close, a supervisor would no longer ask the peers that
        // may have the last write.
        if !self.shared.audit_log.record_dropped_cut()? {
            return Ok(());
        }
        queue.seal_closed()?;
        queue.trim_segments()?;
        self.update_guard();
        self.mirror.as_deref().inspect(|mirror| mirror.closed());
        Ok(())
    }
}

impl Drop for RawEngine {
    fn drop(&mut self) {
        self.transfers.close();
        self.shared.shut_down();
        self.mirror.as_deref().inspect(|mirror| mirror.end());
    }
}
