//! The adapter's state that all groups of a store share.

use std::sync::Arc;

use seawall::Engine;
use seawall::replica::supervised::{adapter_state, raw};
use seawall::vfs::Vfs;
use tokio::sync::Semaphore;

use crate::failed_saves::FailedSaves;
use crate::unsaved::Slots;

const THREADS_PER_LANE: usize = 16;
/// Thousands of concurrent catch-ups would delay each other beyond their timeouts, and start again without end.
const MAX_CATCH_UPS: usize = 512;

pub(crate) struct StoreState {
    /// The threads of each [`Lane`](crate::blocking::Lane).
    pub(crate) lanes: [Arc<Semaphore>; 2],
    pub(crate) catch_ups: Arc<Semaphore>,
    /// Each call of `Node::close` holds a clone while it waits.
    pub(crate) closing: Arc<()>,
    pub(crate) unsaved: Slots,
    pub(crate) failed_saves: FailedSaves,
}

impl Default for StoreState {
    fn default() -> Self {
        Self {
            lanes: [(); 2].map(|()| Arc::new(Semaphore::new(THREADS_PER_LANE))),
            catch_ups: Arc::new(Semaphore::new(MAX_CATCH_UPS)),
            closing: Arc::default(),
            unsaved: Slots::default(),
            failed_saves: FailedSaves::default(),
        }
    }
}

impl StoreState {
    pub(crate) fn of<V: Vfs>(engine: &Engine<V>) -> Arc<Self> {
        adapter_state(raw(engine))
    }

    pub(crate) fn is_closing(&self) -> bool {
        Arc::strong_count(&self.closing) > 1
    }
}
