//! Seeded random numbers and test data. A seed gives the same values on every machine and in every release.

/// A `SplitMix64` generator, which gives the same numbers on every machine.
#[derive(Clone, Debug)]
pub struct Random(u64);

impl Random {
    /// A stream of numbers for a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// The next number.
    #[expect(clippy::should_implement_trait, reason = "the stream has no end, so it is no iterator")]
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A number below `n`.
    pub fn below(&mut self, n: u64) -> u64 {
        self.next() % n
    }

    /// An index below `end`.
    ///
    /// # Panics
    /// If that is 0.
    pub fn index(&mut self, end: usize) -> usize {
        usize::try_from(self.below(end as u64)).expect("below a length")
    }

    /// Picks a random element.
    ///
    /// # Panics
    /// If the slice is empty.
    pub fn pick<'a, T>(&mut self, all: &'a [T]) -> &'a T {
        &all[self.index(all.len())]
    }

    /// A random byte.
    pub fn byte(&mut self) -> u8 {
        self.next().to_le_bytes()[3]
    }

    /// Random bytes.
    pub fn bytes(&mut self, len: usize) -> Vec<u8> {
        (0..len).map(|_| self.byte()).collect()
    }

    /// A random salt for a step.
    pub fn salt(&mut self) -> u8 {
        self.next().to_le_bytes()[0]
    }
}

/// Permutes `0..count` with an affine map, so that any prefix is spread over the whole range.
pub(crate) fn shuffle(n: u64, count: u64, seed: u64) -> u64 {
    let mut random = Random::new(seed);
    let shift = random.below(count);
    let mut factor = random.below(count).max(1);
    while gcd(factor, count) != 1 {
        factor = factor % count + 1;
    }
    let product = u128::from(n) * u128::from(factor) + u128::from(shift);
    u64::try_from(product % u128::from(count)).expect("below the count")
}

fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

/// Generates a payload that differs from every other in the run, in every page.
#[must_use]
pub fn payload(serial: u64, bytes: usize) -> Vec<u8> {
    let mut random = Random::new(serial ^ 0x5eed);
    let mut out = format!("#{serial}:").into_bytes();
    while out.len() < bytes {
        out.extend_from_slice(&random.next().to_le_bytes());
    }
    out.truncate(bytes);
    out
}

/// Generates snapshot content. Full chunks are identical across snapshots, which exercises chunk sharing.
#[must_use]
pub fn content(serial: u64, bytes: usize) -> Vec<u8> {
    let same = bytes / 512 * 512;
    [payload(1_000_000, same), payload(serial + 1_000_000, bytes - same)].concat()
}
