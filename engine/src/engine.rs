//! [`Engine`], the writable handle of a store: how it is created, opened and closed. Its other methods are in the submodules.
//!
//! An accepted write is readable at once, and durable when its ticket reports it. A rejected write changes nothing. A
//! write passes through `admission` (limits), `submit` (validation), `commit` (group commit) and `log` (files).

use std::any::Any;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize};

use seawall_format::space::Space;
use seawall_format::types::{Epoch, Identity, Position, Shape};

use crate::admission::Losses;
use crate::metadata::identity;
use crate::metadata::peer_files::PeerFiles;
use crate::mirror::MirrorControl;
use crate::recovery::{self, Conditions, Opened, Recovered};
use crate::sync::Mutex;
use crate::types::error::{Error, Result};
use crate::types::options::{CreateOptions, Options};
use crate::types::report::RecoveryReport;
use crate::vfs::Vfs;
use crate::vfs::os::OsVfs;

mod backup;
mod builder;
mod claim;
mod compression;
pub(crate) mod create;
mod features;
mod garbage_collection;
mod guard;
mod maintenance;
mod mirror;
mod read_corruption;
mod reads;
mod rebuild;
mod records;
mod repair;
mod replacement;
pub(crate) mod restore;
mod resync;
mod retained;
mod scrub;
mod shared;
#[cfg(feature = "mem")]
pub mod simulation;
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

pub use builder::Builder;
pub use claim::Claim;
pub use scrub::Scrubbed;
use shared::Shared;
pub use snapshots::SnapshotWriter;
pub(crate) use throttle::Stopwatch;
pub use transfer::{Received, SnapshotReceiver, SnapshotSender};

/// A store that is open for writing: one write-ahead log and one snapshot store, shared by any number of Raft groups.
///
/// Share the handle between threads by reference or in an `Arc`. The first failed write or fsync *poisons* it: all later
/// writes fail with [`Error::Poisoned`] until the store is reopened.
pub struct Engine<V: Vfs = OsVfs> {
    shared: Arc<Shared<V>>,
    shape: Shape,
    epoch: Epoch,
    /// The bits of the store's format features.
    features: Arc<AtomicU32>,
    /// Those that are known to be durable. After a failed directory sync, an open can see a feature that a power loss
    /// would still undo.
    durable_features: AtomicU32,
    /// The identity file has the bit of a stale store.
    is_marked_stale: AtomicBool,
    /// The number of unfinished snapshot writers.
    writers: Arc<AtomicUsize>,
    transfers: transfer::Transfers<V>,
    claims: claim::Claims,
    /// Set if this store replaces a lost one.
    replacement: Option<replacement::Replacement>,
    mirror: Option<Arc<dyn MirrorControl>>,
    /// Updates the guard file, if there is one.
    record_progress: Option<Arc<dyn Fn() -> Result<()> + Send + Sync>>,
    guard_hold: guard::GuardHold,
    /// It was opened with [`Builder::open_auto`].
    is_automatic: bool,
    peer_files: Mutex<PeerFiles>,
    /// The last position that recovery found.
    opened_at: Position,
    is_scrubbed: AtomicBool,
    /// Whether a supervisor has started the stall watchdog.
    is_watched: AtomicBool,
    snapshots_without_space: AtomicUsize,
    /// Whether the store had been closed cleanly.
    was_closed: bool,
    /// What the supervisors of all groups share. Its type belongs to a higher layer.
    supervision: Mutex<Option<Arc<dyn Any + Send + Sync>>>,
}

impl Engine<OsVfs> {
    /// Creates an empty store in a directory that is missing or empty. Durable on return.
    ///
    /// If the node had a store before, set [`CreateOptions::replacement`]. Otherwise it may vote twice in one term.
    pub fn create(dir: impl AsRef<Path>, options: &CreateOptions) -> Result<Identity> {
        Self::builder().create(dir, options)
    }

    /// Locks a store, runs crash recovery and opens it for writing. The recovered state is durable on return.
    pub fn open(dir: impl AsRef<Path>, options: Options) -> Result<(Self, RecoveryReport)> {
        match options.mirror.as_ref().map(|mirror| mirror.dir.clone()) {
            None => Self::open_in(OsVfs::at(dir), options),
            Some(second) => Self::open_both([dir.as_ref(), &second], Conditions::of(&options)),
        }
    }
}

impl<V: Vfs> Engine<V> {
    /// Like [`Engine::create`], on any file system.
    ///
    /// The identity file is written under a temporary name, and renamed once the segments and the snapshot directory exist.
    /// That rename is the commit point: after an earlier crash, opening fails with [`Error::CreationIncomplete`].
    pub fn create_in(vfs: &V, options: &CreateOptions) -> Result<Identity> {
        Builder::default().create_in(vfs, options)
    }

    /// Like [`Engine::open`], on any file system.
    pub fn open_in(vfs: V, options: Options) -> Result<(Self, RecoveryReport)> {
        Self::open_plain(vfs, Conditions::of(&options))
    }

    fn open_plain(vfs: V, conditions: Conditions<'_>) -> Result<(Self, RecoveryReport)> {
        conditions.options.check()?;
        let _span = tracing::info_span!("open").entered();
        let (lock, found) = identity::lock(&vfs)?;
        let (engine, report) = Self::open_locked(vfs, lock, &found, conditions)?;
        engine.restore_records_feature()?;
        Ok((engine, report))
    }

    /// Opens a store whose identity file has already been locked and read.
    fn open_locked(
        vfs: V,
        lock: V::File,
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
            was_closed: report.clean,
            supervision: Mutex::default(),
        };
        engine.finish_repairs(&damaged, &mut report)?;
        Ok((engine, report))
    }

    /// The cluster, node and unique id of this store.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.shape.identity
    }

    /// The epoch of this handle. It increases with every writable open.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Makes all submitted writes durable, seals the active segment and releases the lock. After an error, the next open
    /// recovers the store as it does after a crash.
    pub fn close(self) -> Result<()> {
        let Shared { queue, background, .. } = &*self.shared;
        let drained = queue.drain();
        failpoint!(CloseErrorLost if drained.is_err(), return Ok(()));
        drained?;
        background.remove_retired_snapshots()?;
        queue.seal_closed()?;
        background.restore_at_shutdown()?;
        queue.trim_segments()?;
        self.update_guard();
        self.mirror.as_deref().inspect(|mirror| mirror.closed());
        Ok(())
    }
}

impl<V: Vfs> Drop for Engine<V> {
    fn drop(&mut self) {
        self.transfers.close();
        self.shared.shut_down();
        self.mirror.as_deref().inspect(|mirror| mirror.end());
    }
}
