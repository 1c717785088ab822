//! Stall detection: reports writes, fsyncs and preallocations that make no progress. The application decides what to do.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Background;
use super::uptime::Uptime;
use crate::commit::State;

/// The watcher wakes this often within the limit, so a pause of the process counts for this fraction of it at most.
const SLICES: u32 = 8;

impl Background {
    /// The longest time for which an operation in progress has been waiting for the disk.
    pub(crate) fn longest_stall(&self, state: &State) -> Option<Duration> {
        state.disk_operations(self.segments.moved()).map(|(_, progressed)| progressed.elapsed()).max()
    }

    /// Starts a thread that calls `callback` once for each operation that makes no progress for `limit`.
    pub(crate) fn on_stall(
        self: &Arc<Self>,
        limit: Duration,
        callback: impl FnMut(Duration) + Send + 'static,
    ) -> std::io::Result<()> {
        // A zero limit would make the thread spin.
        let (limit, uptime) = (limit.max(Duration::from_millis(1)), Uptime::new(Instant::now()));
        self.spawn("seawall-watch", move |this| this.watch(limit, uptime, callback))
    }

    fn watch(&self, limit: Duration, mut uptime: Uptime, mut callback: impl FnMut(Duration)) {
        let (mut reported, slice) = (Vec::new(), limit / SLICES);
        let sample = |state: &State| -> Option<(Vec<_>, _)> {
            (!state.closed).then(|| (state.disk_operations(self.segments.moved()).collect(), Instant::now()))
        };
        while let Some((operations, now)) = self.queue.read(sample) {
            reported.retain(|reported| operations.iter().any(|(started, _)| started == reported));
            let unreported = operations.into_iter().filter(|(started, _)| !reported.contains(started));
            let oldest = unreported.min_by_key(|(_, progressed)| *progressed);
            let since = oldest.map_or(now, |(_, progressed)| progressed);
            uptime.tick(now, slice, since);
            let stalled = uptime.since(since);
            if stalled < limit {
                self.queue.wait_for_close(slice.min(limit - stalled));
            } else {
                reported.extend(oldest.map(|(started, _)| started));
                callback(stalled);
            }
        }
    }
}
