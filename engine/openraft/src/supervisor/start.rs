//! The parts of `Supervisor::start` and `Supervisor::wrap` that are the same for both versions of openraft.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use seawall::replica::Fault;
use seawall::vfs::Vfs;
use tokio::sync::{MutexGuard, oneshot};
use tokio::time::sleep;

use super::Supervisor;
use super::handle::Handle;
use super::state::Shared;
use crate::door::keeper::Keeper;
use crate::door::storage::Storage;
use crate::group::{Group, io_error};
use crate::store_state::StoreState;

/// The members probe a node about once a second.
const TIME_TO_CALL: Duration = Duration::from_secs(2);

/// The end of a supervisor's task.
pub(crate) type Watching = BoxFuture<'static, io::Result<()>>;

impl<R: Handle, V: Vfs> Supervisor<R, V> {
    pub(crate) fn id(&self) -> R::NodeId {
        self.0.id.clone()
    }

    pub(crate) fn group(&self) -> Arc<Group<V>> {
        self.0.group.clone()
    }

    pub(crate) fn with_storage(self, storage: Arc<Storage<V>>) -> Self {
        self.0.state().storage = Some(storage);
        self
    }

    /// The storage of a wrapped state machine. A supervisor that no builder has made opens it now.
    pub(crate) fn storage(&self) -> io::Result<Arc<Storage<V>>> {
        let mut state = self.0.state();
        if let Some(storage) = &state.storage {
            return Ok(storage.clone());
        }
        Ok(state.storage.insert(Storage::open(self.group())?).clone())
    }

    pub(crate) fn set_keeper(&self, keeper: Keeper) {
        self.0.release_machine();
        self.0.state().keeper = Some(keeper);
    }

    /// Two instances of Raft on one log could vote twice in a term.
    pub(crate) fn claim_start(&self) -> io::Result<MutexGuard<'_, ()>> {
        let claim = self.0.starting.try_lock().ok().filter(|_| self.0.activity.try_write().is_ok());
        let message = "this group has been started already: get its Raft from `Supervisor::raft`";
        claim.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, message))
    }

    /// A node has lost its disk, and is started as a new cluster by mistake. It knows no peer to ask, and its leader may still
    /// trust the address. So an empty group gives the members time to call before Raft answers anyone.
    pub(crate) async fn await_callers(&self) -> io::Result<()> {
        let status = self.0.group.status()?;
        let is_empty =
            status.vote.as_ref().is_none_or(|vote| vote.key.term.0 == 0) && status.last.index.0 == 0;
        if is_empty && !status.recovering && !self.0.knows_a_peer() {
            sleep(TIME_TO_CALL).await;
        }
        Ok(())
    }

    /// The first members, if this node is one and no peer has shown that the cluster exists.
    pub(crate) fn members_to_initialize(&self) -> Option<Vec<(R::NodeId, R::Node)>> {
        let state = self.0.state();
        let is_member = state.seeds.iter().any(|(id, _)| *id == self.0.id);
        (is_member && !state.status.has_found_cluster).then(|| state.seeds.clone())
    }

    /// Ends a start that has failed.
    pub(crate) async fn give_up(&self, error: io::Error) -> io::Error {
        self.0.release_machine();
        Box::pin(self.end()).await;
        self.0.state().status.waiting = Some(error.to_string());
        error
    }

    /// Returns the result of [`Self::watch`], and the task that produces it.
    pub(crate) fn watch_in_task<F: Future<Output = io::Result<Vec<u8>>>>(
        self,
        raft: R,
        call: impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) -> (oneshot::Receiver<io::Result<()>>, impl Future<Output = ()>) {
        let (sender, ended) = oneshot::channel();
        let task = async move {
            let result = self.clone().watch(raft, call).await;
            if let Err(error) = &result {
                // The application may ignore the result.
                tracing::warn!(group = self.0.group.id.0, "Raft has stopped: {error}");
                self.0.state().status.waiting = Some(error.to_string());
            }
            drop(self);
            drop(sender.send(result));
        };
        (ended, task)
    }
}

impl<R: Handle, V: Vfs> Shared<R, V> {
    pub(super) fn release_machine(&self) {
        let keeper = self.state().keeper.take();
        keeper.into_iter().for_each(Keeper::release);
    }

    /// Turns a normal end into an error if the state machine was needed, and could not be saved.
    pub(super) fn unless_save_failed(&self, ended: io::Result<()>) -> io::Result<()> {
        if ended.as_ref().err().is_none_or(is_removal) {
            StoreState::of(&self.group.engine).failed_saves.check(self.group.id).map_err(io_error)?;
        }
        ended
    }
}

fn is_removal(error: &io::Error) -> bool {
    error.get_ref().and_then(|it| it.downcast_ref()) == Some(&Fault::Removed)
}

async fn result_of(ended: oneshot::Receiver<io::Result<()>>) -> io::Result<()> {
    ended
        .await
        .unwrap_or_else(|_| Err(io::Error::other("the supervisor has panicked, or its runtime has ended")))
}

/// A removal from the cluster is a normal end.
pub(crate) fn watching(ended: oneshot::Receiver<io::Result<()>>) -> Watching {
    result_of(ended).map(|result| result.or_else(|e| if is_removal(&e) { Ok(()) } else { Err(e) })).boxed()
}

/// Why a supervisor has ended before its Raft was ready.
pub(crate) async fn early_end(ended: oneshot::Receiver<io::Result<()>>) -> io::Error {
    result_of(ended).await.err().unwrap_or_else(|| io_error(seawall::Error::Closed))
}
