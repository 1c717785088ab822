//! Lives with one probe of backups each. A round samples the long series, and [`ROUNDS`] consecutive ones cover them.

use strum::VariantArray;

use super::work::{COMPACT, LARGE, TRUNCATE, append, config, probed, snapshot};
use crate::random::Random;
use crate::simulator::life::Life;
use crate::simulator::step::probe::{BackupProbe, MAX_MIXES, Probe, Sample, Target};
use crate::simulator::step::{Job, Size, Step};

pub(crate) const ROUNDS: u16 = 7;
pub(crate) const STEPS: u8 = 45;
/// After this many steps the store has sealed segments, a snapshot, and committed and uncommitted entries.
pub(crate) const GROWN: u8 = 20;

pub(crate) fn life(seed: u64, at: u8, probe: BackupProbe) -> Life {
    use Step::{Close, CreateGroup, Kill, Seal};
    let random = &mut Random::new(seed);
    let medium = append(0, Size::Medium);
    let slow = append(1, Size::Small);
    let rewrite = Step::Run(Job::Rewrite);
    let steps = [
        // The truncation is in another segment than the entry that it removes.
        &[CreateGroup, CreateGroup, slow, medium, medium, Seal, TRUNCATE, medium, Seal, LARGE, Seal][..],
        &snapshot(random),
        &[COMPACT, LARGE, Step::Commit { group: 0, lag: 1 }, LARGE, slow, Kill],
        &snapshot(random),
        &[COMPACT, rewrite, LARGE, TRUNCATE, Step::Maintain, LARGE, Kill],
        &snapshot(random),
        &[COMPACT, LARGE, slow, rewrite, Step::Run(Job::Maintenance), Seal, Close, LARGE, LARGE],
    ]
    .concat();
    assert_eq!(steps.len(), usize::from(STEPS));
    probed(config(seed, &[]), steps, at.into(), Probe::Backup(probe))
}

/// The lives of a round, except for the mixed copies. The cheap ones are first.
pub(crate) fn round(round: u64) -> Vec<Life> {
    use BackupProbe::*;
    let targets =
        |at, probe: fn(Target) -> BackupProbe| Target::VARIANTS.iter().map(move |it| (at, probe(*it)));
    let series = |end: u8| Sample::in_round(round, ROUNDS).of(1..=end.next_multiple_of(ROUNDS as u8));
    let mut whole = vec![(0, PinLimit), (3, PinsOnFullDisk), (0, MissingSegments), (0, AtomicCopies)];
    whole.extend([Crashes, Corruption, Errors].into_iter().flat_map(|probe| targets(GROWN, probe)));
    whole.extend((0..STEPS).step_by(5).map(|at| (at, PinnedCrashes { operations: 7 })));
    let mut sampled = Vec::from_iter(series(STEPS).map(|every| (0, Rewinds { every })));
    sampled.extend(series(STEPS).map(|operations| (0, SplicedCopies { operations })));
    sampled.extend(series(STEPS - GROWN).map(|operations| (GROWN, ConcurrentWrites { operations })));
    sampled.extend(series(STEPS).flat_map(|at| targets(at, Crashes)));
    let mut lives =
        Vec::from_iter(sampled.into_iter().map(|(at, it)| life(round / u64::from(ROUNDS), at, it)));
    lives.splice(2..2, whole.into_iter().map(|(at, it)| life(round, at, it)));
    lives
}

/// Every mix of the longest span from each step that has at most `most`.
pub(crate) fn mixed_copies(seed: u64, most: u32) -> impl Iterator<Item = Life> {
    let stride = most.div_ceil(MAX_MIXES) as u16;
    let probes = (0..stride).flat_map(move |first| {
        [false, true].map(|each_call| BackupProbe::MixedCopies {
            each_call,
            most,
            mixes: Sample { first, stride },
        })
    });
    probes.flat_map(move |probe| (0..STEPS).map(move |at| life(seed, at, probe)))
}
