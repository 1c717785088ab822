//! Saves a state machine that openraft has dropped, if the store cannot rebuild it.
//!
//! Raft may be shut down, or fail, before anything has found that the snapshot or the log is corrupt. The state machine
//! is then the last copy on this node. So the wrapper passes it to a task of its own, the keeper, which reads both first.
//!
//! Once a state machine is needed, its save counts as [failed](crate::failed_saves) until it is done. So no failure can pass for a success.

use std::io;
use std::sync::Arc;

use seawall::vfs::Vfs;
use tokio::sync::oneshot;

use super::machine::{Calls, Machine, rebuild};
use super::storage::Storage;
use crate::group::SPACE_POLL_INTERVAL;
use crate::store_state::StoreState;

/// The state machine's own errors may be temporary, or the reason why Raft has stopped.
const MAX_FAILURES: u32 = 3;

#[derive(Clone, Copy, PartialEq)]
enum Order {
    Release,
    /// If the disk is full, wait for space.
    Save,
    /// If the disk is full, a copy in memory is enough: the supervisor then stores it, or repairs the store from a peer.
    SaveOrKeep,
}

/// The supervisor's handle of that task. If it is dropped, the task saves the state machine as necessary.
pub(crate) struct Keeper {
    order: oneshot::Sender<Order>,
    ended: oneshot::Receiver<()>,
}

impl Keeper {
    /// Wraps a state machine. The caller must spawn the future.
    pub(crate) fn of<T: Calls<M>, M, V: Vfs>(
        machine: M,
        storage: Arc<Storage<V>>,
    ) -> (Machine<M, V>, Self, impl Future<Output = ()>) {
        let (hand_over, dropped) = oneshot::channel();
        let (order, ordered) = oneshot::channel();
        let (running, ended) = oneshot::channel::<()>();
        let wrapper = Machine::new(machine, storage.clone(), Some(hand_over));
        let task = async move {
            let order = ordered.await.unwrap_or(Order::Save);
            if order != Order::Release {
                save_if_corrupt::<T, M, V>(dropped.await.ok(), &storage, order).await;
            }
            drop((storage, running));
        };
        (wrapper, Self { order, ended }, task)
    }

    /// Lets the state machine go unsaved. When the supervisor stops Raft it has checked the store itself, and it may be about to
    /// give up the log that this state comes from.
    pub(crate) fn release(self) {
        _ = self.order.send(Order::Release);
    }

    /// Waits until the state machine is dropped and, if necessary, saved. The flag says whether the supervisor goes on running
    /// for as long as a snapshot is only in memory.
    pub(crate) async fn finish(self, outlasts_unsaved: bool) {
        _ = self.order.send(if outlasts_unsaved { Order::SaveOrKeep } else { Order::Save });
        _ = self.ended.await;
    }
}

/// There is no state machine if openraft has dropped it in the middle of a change.
async fn save_if_corrupt<T: Calls<M>, M, V: Vfs>(machine: Option<M>, storage: &Storage<V>, order: Order) {
    let log = &storage.log;
    let is_readable = log.find_corruption().await;
    let group = log.id.0;
    match log.lost().first() {
        Some(lost) => tracing::warn!(group, "saving the state machine, because of corruption in {lost}"),
        None if is_readable => return,
        None => tracing::warn!(group, "saving the state machine, because the store could not be checked"),
    }
    let failed = &StoreState::of(&log.engine).failed_saves;
    failed.insert(log.id, "it was interrupted in a change or a snapshot");
    if let Some(mut machine) = machine {
        match save::<T, M, V>(&mut machine, storage, order).await {
            Ok(()) => failed.remove(log.id),
            Err(error) => failed.insert(log.id, error),
        }
    }
    // The application has removed the group.
    if log.status().is_err() {
        failed.remove(log.id);
    }
}

async fn save<T: Calls<M>, M, V: Vfs>(machine: &mut M, storage: &Storage<V>, order: Order) -> io::Result<()> {
    let log = &storage.log;
    let mut failures = 0;
    while let Err(error) = rebuild::<T, M, V>(machine, storage).await {
        tracing::error!(group = log.id.0, %error, "the state machine, which may be the last copy, has not been saved");
        let lacks_space = error.kind() == io::ErrorKind::StorageFull || log.is_snapshot_too_risky();
        failures += u32::from(!lacks_space);
        if order == Order::SaveOrKeep && log.unsaved_last().is_some() {
            break;
        } else if failures == MAX_FAILURES || log.replica.check().is_err() {
            return Err(error);
        }
        // A close of the store does not end this wait, and so does not report success meanwhile.
        tokio::time::sleep(SPACE_POLL_INTERVAL).await;
    }
    Ok(())
}
