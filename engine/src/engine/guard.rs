//! Keeps the guard file of an open store up to date.

use std::sync::Arc;
use std::time::Duration;

use super::Engine;
use crate::metadata::guard::{Guard, Progress};
use crate::sync::{Mutex, lock};
use crate::types::error::{Error, Result};
use crate::vfs::Vfs;

const INTERVAL: Duration = Duration::from_secs(1);

impl<V: Vfs> Engine<V> {
    /// Starts to record the progress of a store that has just been opened.
    pub(super) fn start_guard(&mut self, guard: Guard<impl Vfs>) -> Result<()> {
        let timeline =
            self.shared.segments.catalog().lineage.timeline(self.epoch).expect("the open has a timeline").id;
        let start = Progress { timeline, ..Progress::new(self.identity(), self.epoch.0, 0) };
        if guard.records.is_empty() && self.status().groups.values().any(|group| group.vote.is_some()) {
            tracing::warn!("there is no guard file, so nothing shows whether this store is an old copy");
        }
        let (guard, queue) = (Mutex::new(guard), self.shared.queue.clone());
        let record: Arc<dyn Fn() -> Result<()> + Send + Sync> = Arc::new(move || {
            let mut guard = lock(&guard);
            guard.record(Progress { position: queue.read(|state| state.frames.durable.0), ..start })
        });
        match record() {
            Err(e @ Error::NoSpace { .. }) => tracing::warn!(%e, "the guard file will be written later"),
            recorded => recorded?,
        }
        self.record_progress = Some(record.clone());
        self.shared.background.repeat("seawall-guard", INTERVAL, move || record())
    }

    /// An outdated guard file only detects less, so an error is not fatal.
    pub(super) fn update_guard(&self) {
        if let Some(Err(e)) = self.record_progress.as_ref().map(|record| record()) {
            tracing::warn!(%e, "the guard file was not updated");
        }
    }
}
