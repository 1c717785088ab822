//! Lives with one probe of a mirror each.
//!
//! A round has every probe in every mode and on each member, but only a sample of the calls and sectors. [`ROUNDS`]
//! consecutive rounds sample the same work, and together cover all of it.

use strum::VariantArray;

use super::work::{COMPACT, LARGE, TRUNCATE, config, probed, snapshot};
use crate::random::Random;
use crate::simulator::config::Setting::{self, MirrorBoth, MirrorEither, MirrorStandby};
use crate::simulator::life::Life;
use crate::simulator::step::probe::{Condition, MemberFault, MirrorProbe, Probe, Resync, Sample};
use crate::simulator::step::{FileKind, Job, Member, Outage, Step};

pub(crate) const ROUNDS: u16 = 53;
const MODES: [Setting; 3] = [MirrorBoth, MirrorEither, MirrorStandby];

/// The lives of a round, the cheap ones first.
pub(super) fn round(round: u64) -> Vec<Life> {
    use MirrorProbe::{Corruption, Crashes, Fault, NestedCrashes, Outages, SingleErrors};
    let pairs = MODES.into_iter().flat_map(|mode| [Member::Second, Member::First].map(|it| (mode, it)));
    let pairs = (0..).map(|n| round + 9 * n).zip(pairs);
    // The work changes once a sample with this stride has covered it.
    let work = |stride: u16| round / u64::from(stride);
    let mut lives = Vec::new();
    for (_, (mode, member)) in pairs.clone() {
        lives.extend(MemberFault::VARIANTS.iter().map(|it| life(round, mode, Fault(member, *it))));
    }
    lives.extend((0..4).map(|part| life(round, MirrorBoth, SingleErrors(Sample::in_round(part, 4)))));
    for (turn, (mode, member)) in pairs.clone() {
        for &when in Condition::VARIANTS {
            let stride = if when == Condition::Degraded { 5 } else { 14 };
            lives.push(life(work(stride), mode, Corruption(member, when, Sample::in_round(turn, stride))));
        }
    }
    lives.extend(MODES.map(|mode| life(round, mode, Crashes)));
    // Few calls write a role record, but each is a commit point, so none is left out.
    for (_, (mode, member)) in pairs.clone() {
        let outage = Outage::LosesWrites;
        let file = Some(FileKind::Role);
        lives.push(life(round, mode, Outages { member, outage, file, operations: 3, calls: Sample::ALL }));
    }
    for (turn, (mode, member)) in pairs {
        let outages = |outage, operations, calls| {
            life(work(ROUNDS), mode, Outages { member, outage, file: None, operations, calls })
        };
        lives.extend(Outage::VARIANTS.iter().map(|it| outages(*it, 1, Sample::in_round(turn, ROUNDS))));
        let mut random = Random::new(turn);
        let outage = *random.pick(Outage::VARIANTS);
        let call = Sample::in_round(random.next(), if outage == Outage::Dead { 500 } else { 100 });
        lives.push(outages(outage, u8::MAX, call));
    }
    let nested = |(turn, mode)| life(work(14), mode, NestedCrashes(Sample::in_round(turn, 14)));
    lives.extend((round..).step_by(4).zip(MODES).map(nested));
    lives.extend(rollbacks(round));
    lives
}

pub(crate) fn rollbacks(seed: u64) -> Vec<Life> {
    Resync::VARIANTS.iter().map(|it| life(seed, MirrorBoth, MirrorProbe::Rollback(*it))).collect()
}

pub(crate) fn single_errors(calls: Sample) -> Life {
    life(0, MirrorBoth, MirrorProbe::SingleErrors(calls))
}

/// Draws enough work to fill several segments, recycle some and replace a snapshot, and puts the probe where it needs to be.
fn life(seed: u64, mode: Setting, probe: MirrorProbe) -> Life {
    let random = &mut Random::new(seed);
    let maintenance = Step::Run(Job::Maintenance);
    let early = [&[Step::CreateGroup, LARGE, LARGE, TRUNCATE, LARGE][..], &snapshot(random), &[LARGE, LARGE]]
        .concat();
    let middle = [&[Step::Seal][..], &snapshot(random), &[COMPACT, maintenance, LARGE]].concat();
    let late = [LARGE, LARGE, Step::Batch, LARGE, LARGE];
    let restarted = [&early[..], &[Step::Close], &middle, &[Step::Kill], &late].concat();
    let synced = [&[Step::Resync], &early[..], &middle, &late].concat();
    let (steps, at) = match probe {
        MirrorProbe::Outages { file: Some(_), .. } => {
            ([&[Step::Resync], &early[..2], &[Step::Kill], &[Step::Batch; 7]].concat(), 3)
        }
        MirrorProbe::Crashes | MirrorProbe::NestedCrashes(_) | MirrorProbe::Outages { .. } => (restarted, 0),
        MirrorProbe::Fault(..) | MirrorProbe::Rollback(Resync::Behind | Resync::DiskFull) => {
            (synced, 1 + early.len())
        }
        _ => (synced, usize::MAX),
    };
    probed(config(seed, &[mode]), steps, at, Probe::Mirror(probe))
}
