//! The adapter's state that all groups of a store share.

use std::io;
use std::sync::{Arc, OnceLock};

use seawall::replica::supervised::{adapter_state, raw};
use seawall::vfs::Vfs;
use seawall::{Engine, Error, GroupId};
use tokio::sync::Semaphore;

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
    /// The first group whose state machine was dropped although the store could not rebuild it, and why.
    dropped_copy: OnceLock<(GroupId, String)>,
}

impl Default for StoreState {
    fn default() -> Self {
        Self {
            lanes: [(); 2].map(|()| Arc::new(Semaphore::new(THREADS_PER_LANE))),
            catch_ups: Arc::new(Semaphore::new(MAX_CATCH_UPS)),
            closing: Arc::default(),
            unsaved: Slots::default(),
            dropped_copy: OnceLock::new(),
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

    /// Reports that a group's state machine could not be saved. An application without a supervisor learns that from the close.
    pub(crate) fn fail_close(&self, group: GroupId, error: &io::Error) {
        self.dropped_copy.get_or_init(|| (group, error.to_string()));
    }

    pub(crate) fn check_close(&self) -> seawall::Result<()> {
        let Some((group, why)) = self.dropped_copy.get() else { return Ok(()) };
        Err(Error::Io { doing: "stopping", path: format!("group {group}"), source: io::Error::other(&**why) })
    }
}
