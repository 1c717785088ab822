//! Splits a large state header into parts with two parity parts, which takes less space than duplicating it.
//!
//! The even parts XOR to zero, and so do the odd parts, so one of each can be rebuilt. Each part is a frame
//! of whole pages, so one bad page or misdirected write affects at most two parts, which are adjacent. See
//! Patterson, Gibson and Katz, "A Case for Redundant Arrays of Inexpensive Disks", SIGMOD 1988.

use crate::frame::{HEADER_LEN, TWIN_DISTANCE, twin_distance};
use crate::record::{put_varint, take_varint};
use crate::space::MAX_SEGMENT_BYTES;

/// The maximum number of data parts. At this count, parity adds one sixteenth.
const MOST: usize = 32;
/// The number of parity parts.
const PARITY: usize = 2;

/// How an encoded state is split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Parts {
    /// The state's length.
    len: usize,
    /// The length of each part.
    each: usize,
}

impl Parts {
    /// How to split a state of `len` bytes. `None` if a duplicate would take no more space.
    #[must_use]
    pub fn of(len: usize, unit: u32) -> Option<Self> {
        let frame = (HEADER_LEN + len.div_ceil(MOST)).next_multiple_of(TWIN_DISTANCE as usize);
        let parts = Self { len, each: frame - HEADER_LEN };
        let twice = |frame: u64| frame + twin_distance(frame);
        let whole = twice(((HEADER_LEN + len) as u64).next_multiple_of(unit.into()));
        (twice(unit.into()) + parts.span(unit) < whole).then_some(parts)
    }

    /// The number of parts, including parity.
    #[must_use]
    pub fn count(&self) -> usize {
        self.len.div_ceil(self.each) + PARITY
    }

    /// The length of each part.
    #[must_use]
    pub fn each(&self) -> usize {
        self.each
    }

    /// The distance between the frames of consecutive parts.
    #[must_use]
    pub fn stride(&self, unit: u32) -> u32 {
        u32::try_from(HEADER_LEN + self.each).expect("a part fits a segment").next_multiple_of(unit)
    }

    /// The total length of their frames.
    #[must_use]
    pub fn span(&self, unit: u32) -> u64 {
        self.count() as u64 * u64::from(self.stride(unit))
    }

    /// Encodes the stub that replaces the state in the first frame: a group count of zero and the two
    /// lengths.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![0];
        [self.len, self.each].into_iter().for_each(|n| put_varint(&mut out, n as u64));
        out
    }

    /// Decodes the stub; `None` if the bytes are anything else.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut bytes = bytes.strip_prefix(&[0])?;
        let mut take = || usize::try_from(take_varint(&mut bytes).filter(|n| *n <= MAX_SEGMENT_BYTES)?).ok();
        let (len, each) = (take()?, take()?);
        (bytes.is_empty() && each < len && len <= MOST * each).then_some(Self { len, each })
    }

    /// Pads the state and appends the parity. Returns the parts concatenated.
    #[must_use]
    pub fn cut(&self, mut state: Vec<u8>) -> Vec<u8> {
        assert_eq!(state.len(), self.len, "the state has the length that the parts were sized for");
        state.resize(self.count() * self.each, 0);
        (self.count() - PARITY..self.count()).for_each(|place| self.rebuild(&mut state, place));
        state
    }

    /// Recovers the state from its concatenated parts. Those in `missing` must be zeroed. `None` if they
    /// cannot be rebuilt.
    #[must_use]
    pub fn join(&self, mut parts: Vec<u8>, missing: &[usize]) -> Option<Vec<u8>> {
        assert_eq!(parts.len(), self.count() * self.each, "the buffer holds exactly all parts");
        if missing.len() > PARITY || matches!(missing, [one, other] if one % PARITY == other % PARITY) {
            return None;
        }
        missing.iter().for_each(|place| self.rebuild(&mut parts, *place));
        parts.truncate(self.len);
        Some(parts)
    }

    /// Rebuilds the zeroed part at `place` from the others.
    fn rebuild(&self, parts: &mut [u8], place: usize) {
        let mut sum = vec![0; self.each];
        for part in parts.chunks(self.each).skip(place % PARITY).step_by(PARITY) {
            sum.iter_mut().zip(part).for_each(|(sum, byte)| *sum ^= byte);
        }
        parts[place * self.each..][..self.each].copy_from_slice(&sum);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_even_and_one_odd_part_may_be_missing() {
        for len in [15_000, 19_960, 19_961, 200_000] {
            let (parts, mut n) = (Parts::of(len, 512).unwrap(), 0);
            let state: Vec<_> = std::iter::repeat_with(|| {
                n = crate::checksum::mix(n, 1);
                n.to_le_bytes()[0]
            })
            .take(len)
            .collect();
            let cut = parts.cut(state.clone());
            assert_eq!(parts.join(cut.clone(), &[]).as_ref(), Some(&state));
            for (one, other) in (0..parts.count()).flat_map(|other| (0..other).map(move |one| (one, other))) {
                let mut left = cut.clone();
                [one, other].iter().for_each(|place| left[place * parts.each..][..parts.each].fill(0));
                let expected = ((other - one) % 2 == 1).then_some(&state);
                assert!(
                    parts.join(left, &[one, other]).as_ref() == expected,
                    "{one} and {other} of {len} bytes"
                );
            }
            assert_eq!(parts.join(cut, &[0, 1, 2]), None);
        }
    }

    #[test]
    fn a_large_state_has_little_parity_overhead() {
        for unit in [512, 4096] {
            assert!((0..14_000).all(|len| Parts::of(len, unit).is_none()));
            for len in (21_000..40 << 20).step_by(4_999) {
                let parts = Parts::of(len, unit).unwrap();
                assert_eq!(Parts::decode(&parts.encode()), Some(parts));
                assert!(len < 2 << 20 || parts.span(unit) < len as u64 * 8 / 7, "{len} bytes");
            }
        }
    }

    #[test]
    fn impossible_lengths_are_rejected() {
        for (len, each) in [(0, 0), (9, 0), (9, 9), (33, 1), (1 << 31, 1 << 30)] {
            assert_eq!(Parts::decode(&Parts { len, each }.encode()), None, "{len} bytes in parts of {each}");
        }
    }
}
