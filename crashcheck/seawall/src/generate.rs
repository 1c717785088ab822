//! Maps a seed and a number to a test sequence. The mapping is stable, so a number reproduces its sequence.
//!
//! The order is: the empty sequence, each single step, each kind of corruption followed by a restart, every sequence
//! over [`EXHAUSTIVE`] up to the requested length (shuffled within each length), and then random sequences.
//!
//! At least 30% of random steps are truncations, compactions, snapshots or installs. Each random sequence disables a
//! random subset of the kinds, so that rare combinations occur (swarm testing: Groce et al., ISSTA 2012).

use crate::execute::damages;
#[doc(hidden)]
pub use crate::random::Random;
use crate::random::shuffle;
#[doc(hidden)]
pub use crate::sequence::Sequence;
use crate::step::{Kind, Step};

/// The kinds whose sequences are enumerated exhaustively. A step's position determines its variant.
pub const EXHAUSTIVE: [Kind; 10] = [
    Kind::Append,
    Kind::Batch,
    Kind::Vote,
    Kind::Truncate,
    Kind::Overwrite,
    Kind::CompactExternal,
    Kind::Publish,
    Kind::Install,
    Kind::Reopen,
    Kind::Overlap,
];

/// The plan of a campaign.
#[derive(Clone, Debug)]
pub struct Plan {
    seed: u64,
    /// The first number of each section: empty sequences, `short`, each enumerated length, and random sequences.
    starts: Vec<u64>,
    /// Each single step, and each kind of corruption followed by a restart.
    short: Vec<Vec<Step>>,
    length: u32,
    groups: usize,
}

impl Plan {
    /// Creates a plan that enumerates sequences up to `length` and then samples.
    #[must_use]
    pub fn new(seed: u64, length: u32, groups: usize) -> Self {
        let singles = Kind::ALL.iter().flat_map(|kind| [0, 3].map(|salt| vec![Step::new(*kind, salt)]));
        let corrupted = damages().map(|salt| vec![Step::new(Kind::Rot, salt), Step::new(Kind::Reopen, 0)]);
        let short: Vec<_> = singles.chain(corrupted).collect();
        // The empty sequence comes twice, with and without the store's creation.
        let mut starts = vec![0, 2, 2 + short.len() as u64];
        for k in 1..=length {
            let count = (EXHAUSTIVE.len() as u64).pow(k);
            starts.push(starts.last().expect("not empty") + count);
        }
        Self { seed, starts, short, length, groups }
    }

    /// How many sequences are enumerated; later numbers are sampled.
    #[must_use]
    pub fn enumerated(&self) -> u64 {
        *self.starts.last().expect("not empty")
    }

    /// The greatest length such that each sequence up to it has a number below `done`.
    #[must_use]
    pub fn complete_length(&self, done: u64) -> u32 {
        (1..=self.length).take_while(|k| done >= self.starts[2 + *k as usize]).last().unwrap_or(0)
    }

    /// The sequence of a number.
    #[must_use]
    pub fn sequence(&self, number: u64) -> Sequence {
        Sequence { groups: self.groups, ..self.over_two(number) }
    }

    fn over_two(&self, number: u64) -> Sequence {
        if number < self.starts[1] {
            return Sequence { from_nothing: number == 0, ..Sequence::of(Vec::new()) };
        }
        if number < self.starts[2] {
            let steps = self.short[usize::try_from(number - self.starts[1]).expect("few kinds")].clone();
            return Sequence { prefix_known: steps.len() == 1, ..Sequence::of(steps) };
        }
        match (1..=self.length).find(|k| number < self.starts[2 + *k as usize]) {
            Some(k) => {
                let steps = self.enumerate(k, number - self.starts[1 + k as usize]);
                Sequence { prefix_known: true, ..Sequence::of(steps) }
            }
            None => self.sample(number),
        }
    }

    /// The `n`-th sequence of `length` steps, in an order that the seed shuffles.
    fn enumerate(&self, length: u32, n: u64) -> Vec<Step> {
        let count = (EXHAUSTIVE.len() as u64).pow(length);
        let mut n = shuffle(n, count, self.seed ^ u64::from(length));
        let digits = (0..length).map(|place| {
            let kind = EXHAUSTIVE[usize::try_from(n % EXHAUSTIVE.len() as u64).expect("ten kinds")];
            n /= EXHAUSTIVE.len() as u64;
            // Adjacent steps use different groups and variants.
            Step::new(kind, u8::try_from(place * 3 % 256).expect("below 256"))
        });
        digits.collect()
    }

    fn sample(&self, number: u64) -> Sequence {
        let mut random = Random::new(self.seed.wrapping_mul(0x2545_f491_4f6c_dd1d) ^ number);
        let off = random.next() & random.next();
        let mut all = Kind::ALL.to_vec();
        all.retain(|kind| kind.weight() > 0);
        // Sort these two after `Storm`, so that existing seeds keep their sequences.
        all.sort_by_key(|kind| if matches!(kind, Kind::Stall | Kind::Crowd) { Kind::Storm } else { *kind });
        let on = all.iter().enumerate().filter(|(i, _)| off >> i & 1 == 0);
        let mut on: Vec<Kind> = on.map(|(_, kind)| *kind).collect();
        if on.is_empty() {
            on = all;
        }
        let length = 3 + random.below(8);
        let mut steps: Vec<_> = (0..length).map(|_| draw(&mut random, &on)).collect();
        let from_nothing = random.below(16) == 0;
        let unit = if random.below(8) == 0 { 4096 } else { 512 };
        // One store in six can grow.
        if random.below(6) == 0 {
            let at = random.index(steps.len());
            steps[at].kind = Kind::Grow;
        }
        for step in steps.iter_mut().filter(|step| step.kind == Kind::Install) {
            step.kind = *random.pick(&[Kind::Install, Kind::Transfer]);
        }
        if random.below(6) == 0 {
            steps.insert(random.index(steps.len() + 1), Step::new(Kind::Backup, random.salt()));
        }
        // One store in four gets application records, each followed by a step that they must survive.
        for _ in 0..random.below(8).saturating_sub(5) {
            let at = random.index(steps.len() + 1);
            let after = *random.pick(&[Kind::Overwrite, Kind::CompactExternal, Kind::Install]);
            steps.splice(at..at, [Kind::Record, after].map(|kind| Step::new(kind, random.salt())));
        }
        // Half of the stores that grow shrink again later.
        if let Some(at) =
            steps.iter().position(|step| step.kind == Kind::Grow).filter(|_| random.below(2) == 0)
        {
            steps.insert(at + 1 + random.index(steps.len() - at), Step::new(Kind::Shrink, random.salt()));
        }
        if random.below(8) == 0 {
            steps.insert(random.index(steps.len()), Step::new(Kind::Map, random.salt()));
        }
        // One store in eight gets compressed entries, each time followed by a step that they must survive.
        for _ in 0..random.below(16).saturating_sub(13) {
            let at = random.index(steps.len() + 1);
            let after = *random.pick(&[Kind::Overwrite, Kind::CompactExternal, Kind::Scatter]);
            steps.splice(at..at, [Kind::Compress, after].map(|kind| Step::new(kind, random.salt())));
        }
        Sequence { from_nothing, unit, ..Sequence::of(steps) }
    }
}

/// A sequence of one or two steps, each with what it needs to have an effect. Every kind is equally likely, so these reach
/// the rare variants of a step far sooner than long sequences do.
#[must_use]
pub fn brief(seed: u64, number: u64) -> Sequence {
    use Kind::{
        Close, Commit, CompactExternal, Errno, Fail, FailMerge, Grow, Maintain, Merge, Publish, Reopen,
    };
    use Kind::{Rot, Rotate, Scatter, SecondErrno, Shrink};
    let mut random = Random::new(Random::new(seed).next() ^ number);
    let mut kinds = Vec::from_iter((random.below(3) == 0).then_some(Rotate));
    for _ in 0..=random.below(3) / 2 {
        match *random.pick(Kind::ALL) {
            Errno | Fail => kinds.extend([Errno, Fail]),
            SecondErrno => kinds.extend([Errno, SecondErrno, Fail]),
            kind @ (Merge | FailMerge) => kinds.extend([Scatter, kind]),
            Shrink => kinds.extend([Grow, Shrink]),
            Maintain => kinds.extend([Commit, *random.pick(&[CompactExternal, Publish]), Maintain]),
            Rot => kinds.extend([Rot, *random.pick(&[Maintain, Close, Reopen])]),
            kind => kinds.push(kind),
        }
    }
    let steps = kinds.into_iter().map(|kind| Step::new(kind, random.salt())).collect();
    Sequence { unit: if random.below(8) == 0 { 4096 } else { 512 }, ..Sequence::of(steps) }
}

fn draw(random: &mut Random, kinds: &[Kind]) -> Step {
    let mut n = random.below(kinds.iter().map(|kind| kind.weight()).sum());
    for kind in kinds {
        if n < kind.weight() {
            return Step::new(*kind, random.salt());
        }
        n -= kind.weight();
    }
    unreachable!("below the sum of the weights")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_sequence_up_to_the_length_has_one_number() {
        let plan = Plan::new(9, 3, 2);
        let longer = (plan.starts[2]..plan.enumerated()).map(|n| plan.sequence(n).steps);
        let kinds: BTreeSet<Vec<Kind>> = longer.map(|steps| steps.iter().map(|s| s.kind).collect()).collect();
        assert_eq!(kinds.len(), 10 + 100 + 1000);
        assert!(kinds.iter().flatten().all(|k| EXHAUSTIVE.contains(k)));
        assert_eq!(plan.complete_length(plan.enumerated()), 3);
        assert_eq!(plan.complete_length(plan.enumerated() - 1), 2);
    }

    #[test]
    fn the_seed_and_number_determine_the_sequence() {
        let (a, b) = (Plan::new(4, 2, 2), Plan::new(4, 2, 2));
        assert!((0..2000).all(|n| a.sequence(n) == b.sequence(n)));
        assert!((0..2000).any(|n| a.sequence(n) != Plan::new(5, 2, 2).sequence(n)));
    }
}
