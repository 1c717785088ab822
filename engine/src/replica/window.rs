//! Decides how many snapshot chunks are requested or sent at once. Does no I/O, and reads no clock.
//!
//! A link with a round trip of 20 ms is idle most of the time if it carries one chunk at a time. But concurrent calls share
//! its bandwidth, and on a slow link each would outlast its timeout. So the window starts at one chunk, and grows only while
//! all of its calls return quickly.

use std::time::Duration;

use seawall_format::snapshot::ChunkRef;

const MAX_CHUNKS: usize = 32;
/// One window is stored while the next arrives, so a crash costs at most twice this, or two larger chunks.
const MAX_BYTES: usize = 32 << 20;
/// The window doubles after calls that are faster than the first, and halves after calls that are slower than the second.
const FAST: Duration = Duration::from_millis(200);
const SLOW: Duration = Duration::from_millis(500);

/// The number of concurrent calls in a transfer.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    chunks: usize,
    limit: usize,
}

impl Window {
    /// The window at the start of a transfer of some of these chunks.
    #[must_use]
    pub fn new(parts: &[ChunkRef]) -> Self {
        let largest = parts.iter().map(|part| part.raw_len as usize).fold(1, usize::max);
        Self { chunks: 1, limit: (MAX_BYTES / largest).clamp(1, MAX_CHUNKS) }
    }

    /// Removes the next window from the front of `rest`.
    pub fn take<'a, T>(&self, rest: &mut &'a [T]) -> &'a [T] {
        let (first, others) = rest.split_at(self.chunks.min(rest.len()));
        *rest = others;
        first
    }

    /// Adapts to the time that the calls of a window have taken together.
    pub fn on_answered(&mut self, elapsed: Duration) {
        if elapsed < FAST {
            self.chunks = self.limit.min(2 * self.chunks);
        } else if elapsed > SLOW {
            self.chunks = self.chunks.div_ceil(2);
        }
    }
}

#[cfg(test)]
mod tests {
    use seawall_format::types::Digest;

    use super::*;

    /// The size of the window after a while on a link with a round trip of 20 ms.
    fn settled(mut window: Window, per_chunk: Duration) -> Window {
        for _ in 0..10 {
            window.on_answered(Duration::from_millis(20) + per_chunk * u32::try_from(window.chunks).unwrap());
        }
        window
    }

    #[test]
    fn the_window_fits_the_link_and_the_memory() {
        let of = |raw_len| Window::new(&[ChunkRef { hash: Digest([0; 32]), raw_len }]);
        let fast = settled(of(1 << 20), Duration::from_millis(6));
        assert_eq!(fast.chunks, 32);
        assert_eq!(settled(fast, Duration::from_millis(600)).chunks, 1);
        assert_eq!(settled(of(1 << 20), Duration::from_millis(60)).chunks, 4);
        assert_eq!(settled(of(16 << 20), Duration::ZERO).chunks, 2);
        assert_eq!(settled(of(64 << 20), Duration::ZERO).chunks, 1);
    }
}
