//! Checksums, salts and the hash chain.
//!
//! A CRC detects corruption. Its seed ties the bytes to one store, segment and epoch, and the chain ties a
//! frame to all the frames before it. Most on-disk structures end with the CRC of their preceding bytes.

use std::sync::LazyLock;

/// The CRC-32 (IEEE) of `bytes`, with `seed` as the initial value.
#[must_use]
#[inline]
pub fn crc(seed: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(seed);
    hasher.update(bytes);
    hasher.finalize()
}

/// `crc(0, bytes)`, but faster for short inputs because it detects CPU features only once.
#[inline]
pub(crate) fn plain_crc(bytes: &[u8]) -> u32 {
    static FRESH: LazyLock<crc32fast::Hasher> = LazyLock::new(crc32fast::Hasher::new);
    let mut hasher = FRESH.clone();
    hasher.update(bytes);
    hasher.finalize()
}

/// The `len` bytes, at most four, that take a CRC-32 from `from` to `to`, if any do. Runs the shift register backwards.
#[must_use]
#[inline]
pub fn crc_suffix(from: u32, to: u32, len: usize) -> [u8; 4] {
    ((0..8 * len).fold(!to, |state, _| shift_back(state)) ^ !from).to_le_bytes()
}

#[inline]
fn shift_back(state: u32) -> u32 {
    const POLYNOMIAL: u32 = 0xedb8_8320;
    if state >> 31 == 1 { ((state ^ POLYNOMIAL) << 1) | 1 } else { state << 1 }
}

/// The one bit of `len` bytes whose flip changes their CRC-32 by `difference`, if there is one.
pub(crate) fn flipped_bit(mut difference: u32, len: usize) -> Option<usize> {
    (0..8 * len).rev().find(|_| {
        difference = shift_back(difference);
        difference == 1
    })
}

/// 2^64 divided by the golden ratio. It is odd, so a product with it loses no bit.
pub(crate) const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;

/// Mixes a number into a running value. The finalizer of SplitMix64 (Steele, Lea and Flood,
/// OOPSLA 2014): every input bit reaches every output bit, and no input is lost.
#[must_use]
#[inline]
pub fn mix(value: u64, number: u64) -> u64 {
    let mut z = value.rotate_left(29) ^ number.wrapping_add(GOLDEN);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// The salt of a segment. It depends on the store, segment number and epoch, so that stale bytes in a
/// recycled file fail their checksums. Segment numbers are never reused.
#[must_use]
pub fn salt(store: [u8; 16], segment: u64, epoch: u64) -> u64 {
    let store = u128::from_le_bytes(store);
    let (low, high) = ((store & u128::from(u64::MAX)) as u64, (store >> 64) as u64);
    mix(mix(mix(low, high), segment), epoch)
}

/// The low half of a number, as a CRC's seed.
#[must_use]
#[inline]
pub fn seed(value: u64) -> u32 {
    (value & 0xffff_ffff) as u32
}

const CRC_LEN: usize = 4;

/// Sets the last four bytes to the CRC of the preceding bytes.
///
/// # Panics
/// If `raw` is shorter than four bytes.
pub fn seal(raw: &mut [u8], seed: u32) {
    let (checked, sum) = raw.split_at_mut(raw.len() - CRC_LEN);
    sum.copy_from_slice(&crc(seed, checked).to_le_bytes());
}

/// Whether the last four bytes are the CRC of the preceding bytes.
#[must_use]
pub fn holds(raw: &[u8], seed: u32) -> bool {
    raw.split_last_chunk().is_some_and(|(checked, sum)| crc(seed, checked).to_le_bytes() == *sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crc_is_ieee() {
        assert_eq!(crc(0, b"123456789"), 0xcbf4_3926);
    }

    #[test]
    fn a_checksum_verifies_only_with_the_same_seed_and_bytes() {
        let mut raw = *b"some bytes....";
        assert!(!holds(&raw, 7));
        seal(&mut raw, 7);
        assert!(raw.starts_with(b"some bytes") && holds(&raw, 7) && !holds(&raw, 8) && !holds(&raw[1..], 7));
        assert!(!holds(&raw[..3], 7));
    }

    #[test]
    fn each_flipped_bit_is_located() {
        let bytes = *b"a record index of some length";
        assert_eq!(flipped_bit(0, bytes.len()), None);
        for bit in 0..8 * bytes.len() {
            let mut flipped = bytes;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(flipped_bit(crc(7, &bytes) ^ crc(7, &flipped), bytes.len()), Some(bit));
        }
    }

    #[test]
    fn salts_differ() {
        let base = salt([1; 16], 1, 1);
        assert_ne!(base, salt([2; 16], 1, 1));
        assert_ne!(base, salt([1; 16], 2, 1));
        assert_ne!(base, salt([1; 16], 1, 2));
        assert_ne!(salt([1; 16], 1, 2), salt([1; 16], 2, 1));
    }
}
