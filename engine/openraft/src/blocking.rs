//! Runs the calls that block on the disk, on a number of threads that does not grow with the groups of a store.
//!
//! A store with `Driver::Caller` has no threads, so its calls run in the calling task. That keeps a simulation repeatable.

use std::io;
use std::sync::Arc;

use seawall::Engine;
use seawall::replica::supervised::{is_driven_by_caller, raw};
use seawall::vfs::Vfs;

use crate::group::Group;
use crate::store_state::StoreState;

/// Raft's writes do not wait for a thread behind long repairs.
pub(crate) enum Lane {
    Write,
    Maintenance,
}

/// Fails if `work` panics, or the runtime is shutting down.
pub(crate) async fn run<T: Send + 'static, V: Vfs>(
    engine: &Engine<V>,
    lane: Lane,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    if is_driven_by_caller(raw(engine)) {
        return Ok(work());
    }
    let threads = StoreState::of(engine).lanes[lane as usize].clone();
    let permit = threads.acquire_owned().await.map_err(io::Error::other)?;
    let task = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        work()
    });
    Ok(task.await?)
}

impl<V: Vfs> Group<V> {
    pub(crate) async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> io::Result<T> {
        let group = self.clone();
        run(&self.engine, Lane::Maintenance, move || work(&group)).await
    }
}
