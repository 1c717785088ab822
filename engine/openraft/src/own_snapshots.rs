//! Snapshots that the application stores itself, when a replacement or a repair needs one.
//!
//! Both nodes stage the snapshot in the engine group that `Snapshots` would use, so it travels like any other: in verified
//! chunks, and resumably. The staged copy is removed when the transfer is over.

use std::io::{self, Read};
use std::sync::{Arc, Mutex, PoisonError};

use seawall::vfs::Vfs;
use seawall::{Error, Index};

use crate::entries::Types;
use crate::group::{Group, Id, io_error};

/// Access to the snapshots of a state machine that stores them itself. `M` is openraft's `SnapshotMeta`. Both methods
/// are called on a thread that may block.
pub trait OwnSnapshots<M>: Send + Sync + 'static {
    /// The newest durable snapshot, if there is one. The content may not be read.
    ///
    /// # Errors
    /// If it cannot be opened.
    fn current(&self) -> io::Result<Option<(M, Box<dyn Read + Send>)>>;

    /// Replaces the snapshot with a peer's newer one, atomically and durably. Raft is not running. The state machine must start
    /// from this snapshot, unless it is ahead of it.
    ///
    /// # Errors
    /// If the content cannot be read or stored. The call may be repeated.
    fn install(&self, meta: M, content: &mut dyn Read) -> io::Result<()>;
}

/// The last entry, the encoded metadata and the content of a snapshot.
type Current = Option<(Option<Id>, Vec<u8>, Box<dyn Read + Send>)>;
type Install = dyn Fn(&[u8], &mut dyn Read) -> io::Result<()> + Send + Sync;

/// [`OwnSnapshots`], without its type.
pub(crate) struct Hook {
    current: Box<dyn Fn() -> io::Result<Current> + Send + Sync>,
    install: Box<Install>,
    /// Held while a snapshot is staged for a peer, or the staged one is removed.
    staging: Mutex<()>,
}

impl Hook {
    pub(crate) fn new<M: 'static>(
        snapshots: impl OwnSnapshots<M>,
        encode: impl Fn(&M) -> io::Result<(Option<Id>, Vec<u8>)> + Send + Sync + 'static,
        decode: fn(&[u8]) -> io::Result<M>,
    ) -> Self {
        let (for_current, for_install) = {
            let shared = Arc::new(snapshots);
            (shared.clone(), shared)
        };
        let current = move || {
            let Some((meta, content)) = for_current.current()? else { return Ok(None) };
            encode(&meta).map(|(last, meta)| Some((last, meta, content)))
        };
        let install = move |meta: &[u8], content: &mut dyn Read| for_install.install(decode(meta)?, content);
        Self { current: Box::new(current), install: Box::new(install), staging: Mutex::default() }
    }
}

impl<V: Vfs> Group<V> {
    /// The encoded metadata of the state machine's snapshot, wherever that is stored.
    pub(crate) fn snapshot_meta(&self) -> io::Result<Option<Vec<u8>>> {
        if let Some(hook) = self.own_snapshots.get() {
            return Ok((hook.current)()?.map(|(_, meta, _)| meta));
        }
        match self.engine.snapshot_reader(self.snapshot_group()) {
            Ok(reader) => Ok(Some(reader.membership().to_vec())),
            Err(Error::NoSnapshot { .. } | Error::UnknownGroup { .. }) => Ok(None),
            Err(e) => Err(io_error(e)),
        }
    }

    /// Whether the application has given access to its own snapshots, and has none yet that covers `id`.
    pub(crate) async fn is_own_snapshot_before(self: &Arc<Self>, id: Id) -> io::Result<bool> {
        if self.own_snapshots.get().is_none() {
            return Ok(false);
        }
        let read = move |group: &Self| group.own_snapshots.get().map_or(Ok(None), |hook| (hook.current)());
        let last = self.blocking(read).await??.and_then(|(last, ..)| last);
        Ok(last.is_none_or(|last| last.index < id.index))
    }

    /// The last entry of the application's own snapshot, if the log has it or continues after it. A log that has lost its end is
    /// first purged up to the snapshot, as a start of Raft would do, so that peers can fetch it. Raft must not be running.
    pub(crate) async fn align_with_own_snapshot<T: Types>(self: &Arc<Self>) -> io::Result<Option<Id>> {
        if self.own_snapshots.get().is_none() {
            return Ok(None);
        }
        let Some(last) = self.snapshot_last::<T>().await? else { return Ok(None) };
        let index = last.stored().index;
        if (Index(1)..index).contains(&self.status()?.last.index) {
            self.purge(last).await?;
            return self.sync().await.map(|()| Some(last));
        }
        Ok(self.id_at(index).ok().filter(|own| *own == last))
    }

    /// The manifest of the snapshot for a peer. The application's own snapshot is staged first.
    pub(crate) fn offer_snapshot(&self) -> io::Result<Vec<u8>> {
        let Some(hook) = self.own_snapshots.get() else {
            return self.replica.manifest().map_err(|e| match e {
                Error::UnknownGroup { .. } => io::Error::other(
                    "the peer has neither the entries nor a snapshot in its store; if it keeps its snapshots elsewhere, call `Log::with_own_snapshots`",
                ),
                e => io_error(e),
            });
        };
        let _staging = hook.staging.lock().unwrap_or_else(PoisonError::into_inner);
        let (last, meta, mut content) =
            (hook.current)()?.ok_or_else(|| io::Error::other("the peer has no snapshot"))?;
        self.create_snapshot_group().map_err(io_error)?;
        let staged = self.engine.snapshot(self.snapshot_group()).map_err(io_error)?;
        if staged
            .is_none_or(|staged| staged.id.index < last.map_or(Index(0), |last| last.of_snapshot().index))
        {
            let saved = self.save_snapshot(last, &meta, |out| io::copy(&mut content, out).map(drop));
            // A founding would take the empty group for a lost snapshot.
            if saved.is_err() && staged.is_none() {
                drop(self.engine.remove_group(self.snapshot_group()));
            }
            saved?;
        }
        self.replica.manifest().map_err(io_error)
    }

    /// Gives a peer's snapshot that ends at `last` to the application, unless that has a newer one.
    pub(crate) fn install_staged_snapshot(&self, last: Id) -> io::Result<()> {
        let Some(hook) = self.own_snapshots.get() else { return Ok(()) };
        if (hook.current)()?.and_then(|(own, ..)| own).is_some_and(|own| own.index >= last.index) {
            return Ok(());
        }
        let mut reader = self.engine.snapshot_reader(self.snapshot_group()).map_err(io_error)?;
        let meta = reader.membership().to_vec();
        (hook.install)(&meta, &mut reader)
    }

    /// Removes a staged snapshot that does not cover `id`, before the log is purged up to there. A founding would take it for
    /// the state machine's snapshot, and the purged entries for lost. A peer that is fetching it keeps its files.
    pub(crate) async fn remove_staged_snapshot_before(self: &Arc<Self>, id: Id) -> io::Result<()> {
        if !self.is_staged_snapshot_before(id) {
            return Ok(());
        }
        let remove = move |group: &Self| {
            if let Some(Ok(_staging)) = group.own_snapshots.get().map(|hook| hook.staging.try_lock())
                && group.is_staged_snapshot_before(id)
            {
                drop(group.engine.remove_group(group.snapshot_group()));
            }
        };
        self.blocking(remove).await
    }

    pub(crate) fn is_staged_snapshot_before(&self, id: Id) -> bool {
        let staged =
            self.own_snapshots.get().and_then(|_| self.engine.snapshot(self.snapshot_group()).ok()?);
        staged.is_some_and(|staged| staged.id.index < id.of_snapshot().index)
    }

    pub(crate) fn has_staged_snapshot(&self) -> bool {
        self.own_snapshots.get().is_some() && self.engine.group(self.snapshot_group()).is_ok()
    }

    /// Removes the staged snapshot if it is corrupt, or if neither this node nor a peer is fetching it. After an error, the next
    /// call tries again.
    pub(crate) fn remove_staged_snapshot(&self) {
        let Some(Ok(_staging)) = self.own_snapshots.get().map(|hook| hook.staging.try_lock()) else { return };
        let may_fetch = !self.lost().is_empty() || self.status().is_ok_and(|status| status.recovering);
        let is_unused = self.replica.release_idle_snapshots() && !may_fetch;
        if (is_unused || !self.is_snapshot_intact()) && self.engine.group(self.snapshot_group()).is_ok() {
            drop(self.engine.remove_group(self.snapshot_group()));
        }
    }
}
