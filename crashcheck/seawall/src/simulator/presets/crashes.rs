//! Short lives that are dense with crashes and failed calls. A media fault would excuse many errors, so there is only one, at
//! the end.

use strum::VariantArray;

use crate::random::Random;
use crate::simulator::config::{Config, Setting};
use crate::simulator::generate::Generator;
use crate::simulator::life::Life;
use crate::simulator::step::{Calls, Effect, Failure, FileKind, Harm, Kind, Place, Size, Spot, Step};

const STEPS: usize = 40;

pub(super) fn life(seed: u64) -> Life {
    let mut random = Random::new(Random::new(!seed).next());
    let config = config(&mut random);
    let mut generator = Generator::new(Random::new(random.next()), &config, weight);
    let mut steps = Vec::from_iter(config.mirror().map(|_| Step::Resync));
    for step in generator.steps(STEPS) {
        steps.extend(match (random.below(6), step) {
            (0 | 1, _) => Some(generator.step(Kind::Interrupt)),
            (2 | 3, Step::Pipeline { .. }) => Some(log_failure(&mut random)),
            (2 | 3, Step::Start) => Some(read_failure(&mut random)),
            (2, _) => Some(directory_failure(&mut random)),
            _ => None,
        });
        steps.push(step);
        steps.extend((random.below(8) == 0).then(|| generator.step(Kind::PowerLoss)));
    }
    steps.extend(ending(&mut random));
    Life { config, steps }
}

fn log_failure(random: &mut Random) -> Step {
    let calls = *random.pick(&[Calls::Syncs, Calls::Syncs, Calls::Changes]);
    let effect = Effect::Fail(*random.pick(&[Failure::KeptClean, Failure::Reverted]));
    Step::Interrupt { calls, file: Some(FileKind::Segment), skipped: random.byte() % 4, effect }
}

fn read_failure(random: &mut Random) -> Step {
    let effect = Effect::Fail(Failure::KeptClean);
    Step::Interrupt {
        calls: Calls::Reads,
        file: Some(FileKind::Segment),
        skipped: random.byte() % 32,
        effect,
    }
}

/// Hits a directory, or a file that is not yet in service.
fn directory_failure(random: &mut Random) -> Step {
    let (calls, failure) =
        *random.pick(&[(Calls::Syncs, Failure::KeptClean), (Calls::Opens, Failure::NoDescriptors)]);
    Step::Interrupt {
        calls,
        file: Some(FileKind::Other),
        skipped: random.byte() % 3,
        effect: Effect::Fail(failure),
    }
}

/// A sector goes bad in a log that a snapshot partly covers, and a scrub or a restart finds it.
fn ending(random: &mut Random) -> Vec<Step> {
    let mut steps = vec![
        Step::FixDisks,
        Step::Append { group: 0, entries: 4, size: *random.pick(Size::VARIANTS) },
        Step::Commit { group: 0, lag: random.byte() % 3 },
        Step::Snapshot { group: 0, external: true, size: Size::Small },
        Step::Batch,
    ];
    let effect = Effect::PowerLossAtEach { seed: random.byte() };
    let crashes = Step::Interrupt { calls: Calls::Syncs, file: None, skipped: 0, effect };
    steps.extend(random.pick(&[None, Some(Step::Maintain)]));
    steps.push(bad_sector(random));
    steps.extend(*random.pick::<&[Step]>(&[&[Step::Scrub], &[crashes, Step::Start]]));
    steps.push(Step::Compact { group: 0, kept: random.byte() % 3 });
    steps
}

/// Small segments, so that they often rotate.
fn config(random: &mut Random) -> Config {
    use Setting::*;
    const ODDS: &[(&[Setting], u64)] = &[
        (&[MirrorBoth, MirrorEither, MirrorEither, MirrorStandby], 10),
        (&[FixedSegments, FixedSegments, GrowingSegments], 100),
        (&[SmallUnit], 60),
        (&[Compression], 30),
        (&[Records], 20),
        (&[NoThreads], 30),
        (&[OneLeaderPerTerm], 30),
        (&[LazyReads], 90),
    ];
    Config::with_odds(ODDS, random)
}

fn weight(kind: Kind) -> usize {
    use Kind::*;
    match kind {
        Pipeline => 16,
        Append | Run | Resync => 6,
        Burst | Install | Commit | Snapshot | Seal | Overlap | Start => 3,
        Batch | Elect | Compact | Maintain | FixDisks | PowerLoss => 2,
        Invalid | Record | CreateGroup | RemoveGroup | Shrink | Close | FillDisk => 1,
        _ => 0,
    }
}

fn bad_sector(random: &mut Random) -> Step {
    let flip = Harm::FlipBit(random.next() as u16);
    Step::Corrupt {
        place: Place::First,
        file: FileKind::Segment,
        nth: *random.pick(&[0, 0, 0, 1, 2]),
        at: Spot::Written((random.byte() % 10).saturating_sub(2)),
        harm: *random.pick(&[flip, Harm::Zeros { units: 1 }]),
    }
}
