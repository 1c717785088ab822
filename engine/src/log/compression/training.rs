//! Collects samples of a store's first compressible entries, and makes a dictionary from them.

use seawall_format::envelope::{Dictionary, MARKER_LEN, MAX_DICTIONARY};

/// A dictionary is trained on this many bytes, or on a quarter of a segment if that is less.
const SAMPLE_BYTES: u64 = 64 << 10;
/// Only the start of a longer entry is sampled. The rest gains little from a dictionary.
const BYTES_PER_SAMPLE: usize = 2 << 10;

/// The concatenated samples, and the length of each.
#[derive(Default)]
pub(crate) struct Samples {
    bytes: Vec<u8>,
    lengths: Vec<usize>,
}

impl Samples {
    /// Samples entries, and returns all samples once there are enough for a store with this segment size.
    pub(crate) fn add<'a>(
        &mut self,
        entries: impl Iterator<Item = &'a [u8]>,
        segment_bytes: u64,
    ) -> Option<Self> {
        for entry in entries {
            let sample = &entry[..entry.len().min(BYTES_PER_SAMPLE)];
            self.bytes.extend_from_slice(sample);
            self.lengths.push(sample.len());
            if self.bytes.len() as u64 >= SAMPLE_BYTES.min(segment_bytes / 4) {
                return Some(std::mem::take(self));
            }
        }
        None
    }
}

/// Makes a dictionary. `entropy` must be unknown to whoever wrote the store's earlier entries, so that none of them starts
/// with the marker.
pub(crate) fn train(samples: &Samples, entropy: [u8; 16]) -> Dictionary {
    let mut bytes = Vec::with_capacity(MAX_DICTIONARY);
    if zstd::zstd_safe::train_from_buffer(&mut bytes, &samples.bytes, &samples.lengths).is_err() {
        // There are too few samples, so use them directly. The leading zero rules out zstd's dictionary magic number.
        bytes = [0].iter().chain(&samples.bytes).copied().take(MAX_DICTIONARY).collect();
    }
    let hash = blake3::Hasher::new().update(&entropy).update(&bytes).finalize();
    let marker = *hash.as_bytes().first_chunk::<MARKER_LEN>().expect("a hash has 32 bytes");
    Dictionary::new(marker, bytes).expect("the length is bounded above")
}
