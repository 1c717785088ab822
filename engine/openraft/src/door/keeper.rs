//! Saves a state machine that openraft has dropped, if the store cannot rebuild it.
//!
//! Raft may be shut down, or fail, before anything has found that the snapshot or the log is corrupt. The state machine
//! is then the last copy on this node. So the wrapper passes it to a task of its own, the keeper, which reads both first.

use std::fmt::Display;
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
    ended: oneshot::Receiver<io::Result<()>>,
}

impl Keeper {
    /// Wraps a state machine. The caller must spawn the future.
    pub(crate) fn of<T: Calls<M>, M, V: Vfs>(
        machine: M,
        storage: Arc<Storage<V>>,
    ) -> (Machine<M, V>, Self, impl Future<Output = ()>) {
        let (hand_over, dropped) = oneshot::channel();
        let (order, ordered) = oneshot::channel();
        let (report, ended) = oneshot::channel();
        let wrapper = Machine::new(machine, storage.clone(), Some(hand_over));
        let task = async move {
            let order = ordered.await.unwrap_or(Order::Save);
            let mut saved = Ok(());
            if order != Order::Release
                && let Ok(mut machine) = dropped.await
            {
                saved = save_if_corrupt::<T, M, V>(&mut machine, &storage, order).await;
            }
            // After a failure of Raft, the supervisor reports that and goes on to repair the store.
            if let (Err(error), Order::Save) = (&saved, order) {
                StoreState::of(&storage.log.engine).fail_close(storage.log.id, error);
            }
            drop(storage);
            drop(report.send(saved));
        };
        (wrapper, Self { order, ended }, task)
    }

    /// Lets the state machine go unsaved. When the supervisor stops Raft it has checked the store itself, and it may be about to
    /// give up the log that this state comes from.
    pub(crate) fn release(self) {
        _ = self.order.send(Order::Release);
    }

    /// Waits until the state machine is dropped and, if necessary, saved. The flag says whether the supervisor goes on running
    /// for as long as a snapshot is only in memory. Fails if the state machine was needed, and has been dropped unsaved.
    pub(crate) async fn finish(self, outlasts_unsaved: bool) -> io::Result<()> {
        _ = self.order.send(if outlasts_unsaved { Order::SaveOrKeep } else { Order::Save });
        self.ended.await.unwrap_or_else(|_| Err(not_saved("it has panicked, or its runtime has ended")))
    }
}

fn not_saved(cause: impl Display) -> io::Error {
    io::Error::other(format!(
        "the state machine may have been the last copy of corrupt data, and could not be saved ({cause}): restart this node, \
         and repair it from its peers or a backup"
    ))
}

async fn save_if_corrupt<T: Calls<M>, M, V: Vfs>(
    machine: &mut M,
    storage: &Storage<V>,
    order: Order,
) -> io::Result<()> {
    let log = &storage.log;
    let is_readable = log.find_corruption().await;
    let group = log.id.0;
    match log.lost().first() {
        Some(lost) => tracing::warn!(group, "saving the state machine, because of corruption in {lost}"),
        None if is_readable => return Ok(()),
        None => tracing::warn!(group, "saving the state machine, because the store could not be checked"),
    }
    let mut failures = 0;
    while let Err(error) = rebuild::<T, M, V>(machine, storage).await {
        tracing::error!(group, %error, "the state machine, which may be the last copy, has not been saved");
        let is_kept = order == Order::SaveOrKeep && log.unsaved_last().is_some();
        let lacks_space = error.kind() == io::ErrorKind::StorageFull || log.is_snapshot_too_risky();
        failures += u32::from(!lacks_space);
        if is_kept {
            break;
        } else if failures == MAX_FAILURES || log.replica.check().is_err() {
            return Err(not_saved(error));
        }
        // A close of the store does not end this wait, and so does not report success meanwhile.
        tokio::time::sleep(SPACE_POLL_INTERVAL).await;
    }
    Ok(())
}
