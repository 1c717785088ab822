//! [`Machine`]: the wrapper that saves, loads and rebuilds the snapshots of the application's state machine.

use std::io;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use tokio::sync::oneshot;

use super::storage::{Header, Storage};
use crate::group::Id;

/// The application's state machine `M`, with durable snapshots. It dereferences to `M`.
///
/// | When | The wrapper |
/// | --- | --- |
/// | At the start | Installs the stored snapshot, unless `M` has applied as much. Refuses `M` if the log has committed another term at its index |
/// | `M` builds a snapshot, or one arrives | Stores it durably, before openraft purges the log or installs it |
/// | openraft asks for the current snapshot | Reads the stored one. If that is corrupt, it has `M` build another |
/// | Raft is shut down, or fails | Checks the snapshot and the log. If either is corrupt, it saves `M`, which may be the last copy. Before you exit, await the supervisor's end or [`Node::close`](crate::Node::close) |
///
/// The snapshot data must be `Vec<u8>`, `Cursor<Vec<u8>>` or [`Parcel`](crate::Parcel), unless `M` stores its snapshots itself.
pub struct Machine<M, V: Vfs = OsVfs> {
    /// It is taken only when the wrapper is dropped.
    inner: Option<M>,
    pub(crate) storage: Arc<Storage<V>>,
    /// Gets the state machine when openraft drops it.
    keeper: Option<oneshot::Sender<M>>,
    /// Set during a change, and after one that has failed or was cancelled. Such a state must not be saved.
    pub(crate) is_changing: bool,
}

/// The calls of a state machine `M`, which have other signatures in each version of openraft.
pub(crate) trait Calls<M> {
    type Data: 'static;

    async fn applied(machine: &mut M) -> io::Result<Option<Id>>;
    async fn install(machine: &mut M, meta: &[u8], data: Self::Data) -> io::Result<()>;
    async fn build<V: Vfs>(machine: &mut M, storage: &Storage<V>) -> io::Result<(Header, Self::Data)>;
}

/// The engine's index of the last entry that a state machine has applied, or 0.
async fn applied_index<T: Calls<M>, M>(machine: &mut M) -> io::Result<u64> {
    Ok(T::applied(machine).await?.map_or(0, |id| id.stored().index.0))
}

/// Replaces the stored snapshot with the live state.
pub(crate) async fn rebuild<T: Calls<M>, M, V: Vfs>(machine: &mut M, storage: &Storage<V>) -> io::Result<()> {
    // A state machine that is being loaded is behind the snapshot, and cannot stand in for it.
    if applied_index::<T, M>(machine).await? < storage.log.snapshot_index() {
        return Err(io::Error::other("the state machine is behind the stored snapshot"));
    }
    let (header, data) = T::build(machine, storage).await?;
    storage.save(header, data).await.map(drop)
}

impl<M, V: Vfs> Machine<M, V> {
    pub(crate) fn new(inner: M, storage: Arc<Storage<V>>, keeper: Option<oneshot::Sender<M>>) -> Self {
        Self { inner: Some(inner), storage, keeper, is_changing: false }
    }

    /// Brings a state machine up to the stored snapshot. openraft applies the rest of the log.
    pub(crate) async fn load<T: Calls<M>>(machine: &mut M, storage: &Storage<V>) -> io::Result<()> {
        storage.check::<T::Data>()?;
        if applied_index::<T, M>(machine).await? < storage.log.snapshot_index()
            && let Some((meta, data)) = storage.load().await?
        {
            T::install(machine, &meta, data).await?;
        }
        Self::check_history::<T>(machine, storage).await?;
        // openraft asks a state machine with its own snapshots for them, and 0.10 then installs one.
        let applied = applied_index::<T, M>(machine).await?;
        match storage.log.state()?.0 {
            Some(purged) if storage.snapshots.is_some() && applied < purged.stored().index.0 => {
                let message = format!(
                    "the log is purged up to entry {}, which neither the state machine nor the stored snapshot has: restore the \
                     state machine, or replace this node",
                    purged.index
                );
                Err(io::Error::new(io::ErrorKind::InvalidData, message))
            }
            _ => Ok(()),
        }
    }

    /// Refuses a state machine whose last entry has another term than the log has committed at that index. openraft does not compare them.
    ///
    /// A node that has left the cluster's history is replaced, but keeps its durable state machine. It would serve that history's writes.
    /// An entry that is not known to be committed proves nothing, because 0.10 may apply its successor before the fsync.
    async fn check_history<T: Calls<M>>(machine: &mut M, storage: &Storage<V>) -> io::Result<()> {
        let Some(applied) = T::applied(machine).await? else { return Ok(()) };
        let committed = storage.log.committed_id_at(applied.stored().index)?;
        let Some(own) = committed.filter(|own| own.term != applied.term) else { return Ok(()) };
        let message = format!(
            "the state machine belongs to another history: it has applied entry {} of term {}, but the log has committed that \
             of term {}. Move the state machine aside, and start with an empty one",
            applied.index, applied.term, own.term
        );
        Err(io::Error::new(io::ErrorKind::InvalidData, message))
    }

    /// Refuses a store that is older than the state machine shows it to have been. Without a supervisor, nothing would let it catch up.
    ///
    /// A node stores a leader's term before it applies that leader's entries. A store without it has forgotten votes, and the node
    /// could lead in that term a second time. An index beyond the log proves nothing, because 0.10 may apply before its fsync.
    pub(crate) async fn check_term<T: Calls<M>>(machine: &mut M, storage: &Storage<V>) -> io::Result<()> {
        let Some(applied) = T::applied(machine).await? else { return Ok(()) };
        let status = storage.log.status()?;
        let stored = status.vote.map_or(0, |vote| vote.key.term.0).max(status.last.term.0);
        if applied.term <= stored || applied.stored().index.0 <= storage.log.snapshot_index() {
            return Ok(());
        }
        let message = format!(
            "the state machine has applied an entry of term {}, but the store has reached only term {stored}, so it is empty, an \
             old copy or another node's: put the right one back, or replace this node and empty its state machine too",
            applied.term
        );
        Err(io::Error::new(io::ErrorKind::InvalidData, message))
    }

    /// The stored snapshot, for openraft. An error would make openraft drop the state machine, which may be the last copy.
    pub(crate) async fn current<T: Calls<M>>(&mut self) -> io::Result<Option<(Vec<u8>, T::Data)>> {
        let storage = self.storage.clone();
        if let Ok(stored) = storage.load().await {
            return Ok(stored);
        }
        if let Some(snapshots) = &storage.snapshots {
            snapshots.rebuild_corrupt_snapshot(rebuild::<T, M, V>(self, &storage)).await;
        }
        storage.load().await
    }
}

impl<M, V: Vfs> Deref for Machine<M, V> {
    type Target = M;

    fn deref(&self) -> &M {
        self.inner.as_ref().expect("it is taken only by `drop`")
    }
}

impl<M, V: Vfs> DerefMut for Machine<M, V> {
    fn deref_mut(&mut self) -> &mut M {
        self.inner.as_mut().expect("it is taken only by `drop`")
    }
}

impl<M, V: Vfs> Drop for Machine<M, V> {
    fn drop(&mut self) {
        if let Some((keeper, inner)) = self.keeper.take().zip(self.inner.take())
            && !self.is_changing
        {
            // This fails if the supervisor has released the state machine.
            drop(keeper.send(inner));
        }
    }
}

impl<M, V: Vfs> std::fmt::Debug for Machine<M, V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Machine").finish_non_exhaustive()
    }
}
