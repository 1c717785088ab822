//! Derives a row's random cases and samples from the scoreboard's seed.
//!
//! The default seed changes nothing, so progress files that record no seed resume with the same cases.

use serde::{Deserialize, Serialize};

use crate::random::Random;

/// The seed of a scoreboard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seed(pub u64);

impl Default for Seed {
    fn default() -> Self {
        Self(1)
    }
}

impl Seed {
    /// Returns the seed of one numbered case. With the default seed, that is its number.
    #[must_use]
    pub fn of_case(self, number: u64) -> u64 {
        number ^ Random::new(self.0).next() ^ Random::new(Self::default().0).next()
    }

    /// Returns where a sample of one case in `stride` starts. With the default seed, that is 0.
    #[must_use]
    pub fn offset(self, stride: usize) -> usize {
        usize::try_from(self.of_case(0) % stride.max(1) as u64).expect("below the stride")
    }

    /// Moves a sample of `0..count` to another part of that range.
    pub fn shifted(self, sample: impl Iterator<Item = usize>, count: usize) -> impl Iterator<Item = usize> {
        sample.map(move |number| (number + self.offset(count)) % count)
    }

    /// Returns all the cases from another starting point, so that runs with a time limit cover different ones.
    pub fn rotated<T>(self, mut cases: Vec<T>) -> impl Iterator<Item = T> {
        let first = self.offset(cases.len());
        cases.rotate_left(first);
        cases.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_default_seed_changes_nothing() {
        let seed = Seed::default();
        assert_eq!(seed.of_case(7), 7);
        assert!(seed.shifted(5..8, 32).eq(5..8));
        assert!(seed.rotated(vec![1, 2, 3]).eq([1, 2, 3]));
    }

    #[test]
    fn seeds_reach_every_offset_and_share_no_case() {
        let offsets: BTreeSet<_> = (0..1000).map(|seed| Seed(seed).offset(53)).collect();
        assert!(offsets.into_iter().eq(0..53));
        let cases = (0..10).flat_map(|seed| (0..100).map(move |number| Seed(seed).of_case(number)));
        assert_eq!(cases.collect::<BTreeSet<_>>().len(), 1000);
    }
}
