//! Decides which entries are worth compressing, and which batches are worth a second thread. It affects only speed and size.

use seawall_format::envelope::MAX_COMPRESSED_ENTRY;

/// A shorter entry cannot save much more than the envelope costs.
const MIN_ENTRY: usize = 64;
/// The test for random data reads this many windows of `WINDOW` bytes, spread evenly over the entry.
const WINDOWS: usize = 4;
const WINDOW: usize = 16;
/// 64 random bytes have 57 distinct values on average, and fewer than 49 once in several thousand tries. Text has about 30.
const RANDOM_DISTINCT: usize = 49;
/// Even that test costs several cache misses. After this many random entries in a row, only every `RETEST_EVERY`-th is tested.
const RANDOM_RUN: usize = 4;
const RETEST_EVERY: usize = 16;
/// Compressing this much takes several times as long as waking a thread.
const MIN_SHARED_BYTES: usize = 32 << 10;

/// Whether to share the compression of a batch with the assistant thread.
pub(super) fn is_worth_sharing(entries: usize, bytes: usize) -> bool {
    entries > 1 && bytes >= MIN_SHARED_BYTES
}

/// Selects the entries of one batch that are worth compressing.
#[derive(Default)]
pub(crate) struct EntryFilter {
    /// How many entries in a row were taken for random data.
    random: usize,
}

impl EntryFilter {
    /// Whether to try to compress the batch's next entry.
    #[inline]
    pub(crate) fn admits(&mut self, entry: &[u8]) -> bool {
        if !(MIN_ENTRY..=MAX_COMPRESSED_ENTRY).contains(&entry.len()) {
            return false;
        }
        let is_tested = self.random < RANDOM_RUN || self.random.is_multiple_of(RETEST_EVERY);
        self.random = if is_tested && !looks_random(entry) { 0 } else { self.random + 1 };
        self.random == 0
    }
}

/// Recognizes encrypted or already compressed data from a sample of 64 bytes.
fn looks_random(entry: &[u8]) -> bool {
    let mut seen = [0_u8; 256];
    for part in entry.chunks_exact(entry.len() / WINDOWS) {
        part[part.len() - WINDOW..].iter().for_each(|byte| seen[usize::from(*byte)] = 1);
    }
    usize::from(seen.iter().sum::<u8>()) >= RANDOM_DISTINCT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_compressed_and_random_or_short_entries_are_not() {
        let text = b"{\"operation\":\"order.update\",\"sequence\":1000001},".repeat(100);
        let mut random = vec![0; text.len()];
        blake3::Hasher::new().finalize_xof().fill(&mut random);
        for len in [0, 63, 64, 65, 67, 1024, text.len()] {
            assert_eq!(EntryFilter::default().admits(&text[..len]), len >= MIN_ENTRY, "{len} bytes");
            assert!(!EntryFilter::default().admits(&random[..len]), "{len} bytes");
        }
        for (run, skipped) in [(RANDOM_RUN - 1, 0), (RANDOM_RUN, RETEST_EVERY - RANDOM_RUN)] {
            let mut screen = EntryFilter::default();
            assert!((0..run).all(|_| !screen.admits(&random)));
            assert_eq!((0..100).filter(|_| !screen.admits(&text)).count(), skipped);
        }
    }
}
