//! The thread that scrubs a store continuously, at a given rate. The scrub itself is in `engine::scrub`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Background;
use crate::types::error::{Error, Result};

/// A step reads what the rate allows in a tenth of a second, within these bounds.
const STEP_BYTES: (u64, u64) = (4 << 10, 4 << 20);
/// The shortest pause after a pass, so that a small store does not keep the thread busy, and after an error.
const REST: Duration = Duration::from_secs(1);

impl Background {
    /// Calls `step` with a number of bytes until the store closes. It returns the bytes read, and whether a pass ended.
    /// `rest` returns how long to pause after a pass.
    pub(crate) fn start_scrub(
        self: &Arc<Self>,
        bytes_per_second: u64,
        step: impl Fn(u64) -> Result<(u64, bool)> + Send + 'static,
        rest: impl Fn() -> Duration + Send + 'static,
    ) -> Result<()> {
        let run = move |this: &Self| {
            let mut next = (Instant::now(), Duration::ZERO);
            while this.queue.check_writable().is_ok() {
                if let Some(left) = next.1.checked_sub(next.0.elapsed()).filter(|left| !left.is_zero()) {
                    this.queue.wait_for_close(left);
                    continue;
                }
                let began = Instant::now();
                let stepped = step((bytes_per_second / 10).clamp(STEP_BYTES.0, STEP_BYTES.1));
                let (bytes, rests) =
                    stepped.inspect_err(|e| tracing::warn!(%e, "a scrub failed")).unwrap_or((0, true));
                let due = Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64);
                next = (began, if rests { due + rest().max(REST) } else { due });
            }
        };
        self.spawn("seawall-scrub", run).map_err(Error::io("start", "the scrub thread"))
    }
}
