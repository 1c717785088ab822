//! Decides how many calls a catch-up has in flight. Does no I/O, and reads no clock.
//!
//! A link with a round trip of 20 ms is idle most of the time if it carries one call at a time. But concurrent calls share
//! its bandwidth, and on a slow link each would outlast its timeout. So the window starts at one call, and grows only while
//! calls return quickly.

use std::time::Duration;

use seawall_format::snapshot::ChunkRef;
use seawall_format::types::Entry;

use super::pages::{ENTRY_BUDGET_BYTES, MAX_MESSAGE_BYTES};

const MAX_CALLS: usize = 16;
/// One window is in flight, one is queued and one is being stored. A crash costs at most these, or three larger chunks.
const MAX_BYTES: usize = 16 << 20;
/// The window grows by one after a call that is faster than the first, and shrinks after one that is slower than the second.
const FAST: Duration = Duration::from_millis(200);
const SLOW: Duration = Duration::from_millis(500);

/// The number of concurrent calls to a peer.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    size: usize,
    limit: usize,
}

impl Window {
    /// The window at the start of a transfer of some of these chunks.
    #[must_use]
    pub fn for_chunks(parts: &[ChunkRef]) -> Self {
        let largest = parts.iter().map(|part| part.raw_len as usize).fold(1, usize::max);
        Self { size: 1, limit: (MAX_BYTES / largest).clamp(1, MAX_CALLS) }
    }

    /// The window at the start of a transfer of entries.
    #[must_use]
    pub fn for_entries() -> Self {
        Self { size: 1, limit: MAX_CALLS }
    }

    /// How many calls may be in flight now.
    #[must_use]
    pub fn size(&self) -> usize {
        self.size
    }

    /// The size to which it can grow.
    #[must_use]
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Adapts to the time that a call has taken.
    pub fn on_answered(&mut self, elapsed: Duration) {
        if elapsed < FAST {
            self.size = self.limit.min(self.size + 1);
        } else if elapsed > SLOW {
            self.size = 1.max(self.size - 1);
        }
    }

    /// Halves the window for good. The cause may be the concurrency itself, such as a limit on connections.
    pub fn on_failed(&mut self) {
        self.size = 1.max(self.size / 2);
        self.limit = self.size;
    }
}

/// How many entries like those of this reply fit into one, with a margin. `None` if they are too large to fetch many at once.
#[must_use]
pub fn entries_per_call(reply: &[Entry]) -> Option<u64> {
    let bytes: u64 = reply.iter().map(Entry::cost).sum();
    let average =
        bytes.checked_div(reply.len() as u64).filter(|average| *average <= MAX_MESSAGE_BYTES as u64)?;
    Some(1.max(ENTRY_BUDGET_BYTES as u64 / 8 * 7 / average))
}

#[cfg(test)]
mod tests {
    use seawall_format::types::Digest;

    use super::*;

    /// The window after a while on a link with a round trip of 20 ms.
    fn adapted(mut window: Window, per_call: Duration) -> Window {
        for _ in 0..30 {
            window.on_answered(Duration::from_millis(20) + per_call * u32::try_from(window.size).unwrap());
        }
        window
    }

    #[test]
    fn the_window_fits_the_link_and_the_memory() {
        let of = |raw_len| Window::for_chunks(&[ChunkRef { hash: Digest([0; 32]), raw_len }]);
        let mut fast = adapted(of(1 << 20), Duration::from_millis(6));
        assert_eq!(fast.size, 16);
        assert_eq!(adapted(fast, Duration::from_millis(600)).size, 1);
        assert_eq!(adapted(of(1 << 20), Duration::from_millis(60)).size, 3);
        assert_eq!(adapted(of(8 << 20), Duration::ZERO).size, 2);
        assert_eq!(adapted(of(64 << 20), Duration::ZERO).size, 1);
        fast.on_failed();
        assert_eq!(adapted(fast, Duration::ZERO).size, 8);
    }

    #[test]
    fn large_entries_are_fetched_one_call_at_a_time() {
        let of = |bytes| entries_per_call(&[Entry::command(1, 1, vec![0; bytes])]);
        assert_eq!([100_000, 600_000, 2_000_000].map(of), [Some(4), Some(1), None]);
        assert_eq!(entries_per_call(&[]), None);
    }
}
