//! Identifiers of crash states.
//!
//! The format is `seed.run.cut.choice`, followed by `/cut.choice` for each interrupted recovery. The first cut counts
//! steps of the run, and later ones count steps of the preceding recovery. A choice is `k` and the kept set in hex. A
//! tear adds `-t`, the torn micro-operation, `n` or `o` (the first bytes are new or old), and the offset. An ID is
//! valid only with the profile and unit under which it was found.

use std::fmt;

/// The maximum number of free micro-operations at a crash point. Newer ones beyond this are treated as lost.
pub const MAX_FREE: usize = 64 * WORDS;

const WORDS: usize = 8;

/// A bit set of the free micro-operations at a crash point.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Mask([u64; WORDS]);

impl Mask {
    /// Returns the set `0..n`.
    #[must_use]
    pub fn first(n: usize) -> Self {
        (0..n).fold(Self::default(), |mut mask, bit| {
            mask.insert(bit);
            mask
        })
    }

    /// Adds an element.
    pub fn insert(&mut self, bit: usize) {
        self.0[bit / 64] |= 1 << (bit % 64);
    }

    /// Removes an element.
    pub fn remove(&mut self, bit: usize) {
        self.0[bit / 64] &= !(1 << (bit % 64));
    }

    /// Returns whether the set contains `bit`, which is never the case from [`MAX_FREE`] on.
    #[must_use]
    #[inline]
    pub fn has(&self, bit: usize) -> bool {
        self.0.get(bit / 64).is_some_and(|word| word >> (bit % 64) & 1 == 1)
    }

    /// Returns the union.
    #[must_use]
    pub fn or(&self, other: &Self) -> Self {
        Self(std::array::from_fn(|i| self.0[i] | other.0[i]))
    }

    /// Returns the intersection.
    #[must_use]
    pub fn and(&self, other: &Self) -> Self {
        Self(std::array::from_fn(|i| self.0[i] & other.0[i]))
    }

    /// Returns the difference.
    #[must_use]
    pub fn minus(&self, other: &Self) -> Self {
        Self(std::array::from_fn(|i| self.0[i] & !other.0[i]))
    }

    /// Returns whether this is a subset of `other`.
    #[must_use]
    pub fn within(&self, other: &Self) -> bool {
        self.0.iter().zip(&other.0).all(|(a, b)| a & !b == 0)
    }

    /// Returns whether the set is empty.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    /// Returns the largest element.
    #[must_use]
    pub fn last(&self) -> Option<usize> {
        let word = self.0.iter().rposition(|word| *word != 0)?;
        Some(word * 64 + 63 - self.0[word].leading_zeros() as usize)
    }

    /// Iterates over the elements in ascending order.
    pub fn bits(&self) -> impl Iterator<Item = usize> + '_ {
        self.0.iter().enumerate().flat_map(|(i, word)| {
            let mut rest = *word;
            std::iter::from_fn(move || {
                let bit = rest.trailing_zeros() as usize;
                rest &= rest.checked_sub(1)?;
                Some(i * 64 + bit)
            })
        })
    }
}

impl fmt::Display for Mask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text: String = self.0.iter().rev().map(|word| format!("{word:016x}")).collect();
        let short = text.trim_start_matches('0');
        f.write_str(if short.is_empty() { "0" } else { short })
    }
}

/// A torn write of one unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Tear {
    /// The index of the torn micro-operation, which is not in the kept set.
    pub bit: usize,
    /// The tear's byte offset within the enclosing 4096-byte block.
    pub at: usize,
    /// Whether the bytes before `at` are new and the rest old, or the reverse.
    pub new_first: bool,
}

/// Selects one crash state at a crash point.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Choice {
    /// The micro-operations that persist.
    pub kept: Mask,
    /// The torn write, if any.
    pub tear: Option<Tear>,
}

impl fmt::Display for Choice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "k{}", self.kept)?;
        match self.tear {
            Some(Tear { bit, at, new_first }) => {
                write!(f, "-t{bit}{}{at}", if new_first { 'n' } else { 'o' })
            }
            None => Ok(()),
        }
    }
}

impl Choice {
    /// Parses the `Display` format.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.strip_prefix('k')?.splitn(2, "-t");
        let mut choice = Self::default();
        for (i, digit) in parts.next()?.chars().rev().enumerate() {
            let digit = digit.to_digit(16)?;
            for bit in (0..4).filter(|bit| digit >> bit & 1 == 1).map(|bit| i * 4 + bit) {
                (bit < MAX_FREE).then(|| choice.kept.insert(bit))?;
            }
        }
        if let Some(tear) = parts.next() {
            let (bit, at) = tear.split_once(['n', 'o'])?;
            let (bit, at) = (bit.parse().ok()?, at.parse().ok()?);
            choice.tear = Some(Tear { bit, at, new_first: tear.contains('n') });
        }
        Some(choice)
    }
}

/// Identifies a crash state for [`replay`](crate::replay::replay).
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Id {
    /// The seed that generated the runs.
    pub seed: u64,
    /// The run's number.
    pub run: u64,
    /// The crash point and choice in the run's trace, followed by those in each recovery's trace.
    pub path: Vec<(usize, Choice)>,
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.seed, self.run)?;
        for (i, (cut, choice)) in self.path.iter().enumerate() {
            write!(f, "{}{cut}.{choice}", if i == 0 { '.' } else { '/' })?;
        }
        Ok(())
    }
}

impl Id {
    /// Parses the `Display` format.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (seed, rest) = text.split_once('.')?;
        let (run, rest) = rest.split_once('.')?;
        let level = |part: &str| {
            let (cut, choice) = part.split_once('.')?;
            Some((cut.parse().ok()?, Choice::parse(choice)?))
        };
        let path = rest.split('/').map(level).collect::<Option<Vec<_>>>()?;
        Some(Self { seed: seed.parse().ok()?, run: run.parse().ok()?, path })
    }
}
