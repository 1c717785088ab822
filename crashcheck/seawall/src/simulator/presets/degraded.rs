//! Short lives in which a mirror loses a member, the other one is damaged, and both meet again.

use strum::VariantArray;

use crate::random::Random;
use crate::simulator::config::{Config, Setting};
use crate::simulator::generate::{Generator, weight};
use crate::simulator::life::Life;
use crate::simulator::step::{FileKind, Harm, Kind, Member, Outage, Place, Spot, Step};

const EPISODES: usize = 2;

pub(super) fn life(seed: u64) -> Life {
    let mut random = Random::new(Random::new(seed).next());
    let mode = *random.pick(&[Setting::MirrorBoth, Setting::MirrorEither, Setting::MirrorStandby]);
    let mut config = Config(vec![mode, Setting::FixedSegments]);
    config.0.extend([Setting::SmallUnit, Setting::LazyReads].into_iter().filter(|_| random.below(2) == 0));
    let mut generator = Generator::new(Random::new(random.next()), &config, weight);
    let mut steps = vec![Step::CreateGroup; 1 + random.index(2)];
    for _ in 0..EPISODES {
        let mut work = |random: &mut Random| -> Vec<Step> {
            let kinds = [Kind::Batch, Kind::Batch, Kind::Append, Kind::Append, Kind::Elect, Kind::Snapshot];
            (0..1 + random.below(3)).map(|_| generator.step(*random.pick(&kinds))).collect()
        };
        let (kept, other, place) = *random.pick(&[
            (Member::First, Member::Second, Place::First),
            (Member::Second, Member::First, Place::Second),
        ]);
        let outage = Step::Outage(other, *random.pick(Outage::VARIANTS));
        steps.push(Step::Resync);
        steps.extend(random.pick(&[None, Some(Step::Close)]));
        steps.push(Step::SaveCopy);
        steps.extend(work(&mut random));
        let put_back = Step::PutBackDirectory { copy: 0, member: Some(kept) };
        let separations: [&[Step]; 5] =
            [&[outage], &[outage], &[Step::Kill], &[Step::GoOnWith(kept)], &[put_back, Step::GoOnWith(kept)]];
        steps.extend(*random.pick(&separations));
        steps.extend(work(&mut random));
        steps.extend(random.pick(&[None, None, Some(Step::Seal), Some(Step::Close), Some(Step::Start)]));
        steps.extend([Step::FixDisks, fault(&mut random, place)]);
        steps.extend(random.pick(&[None, None, Some(Step::Kill)]));
        steps.extend([Step::Resync, Step::Start, Step::Repair]);
    }
    Life { config, steps }
}

fn fault(random: &mut Random, place: Place) -> Step {
    let zeros = Harm::Zeros { units: 1 + random.byte() % 4 };
    let flip = Harm::FlipBit(random.next() as u16);
    Step::Corrupt {
        place,
        file: if random.below(5) == 0 { *random.pick(FileKind::VARIANTS) } else { FileKind::Segment },
        nth: random.byte() % 2,
        at: Spot::Written(random.byte() % 6),
        harm: *random.pick(&[zeros, zeros, zeros, flip, Harm::Truncate, Harm::Delete]),
    }
}
