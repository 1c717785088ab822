//! Short lives with several media faults or slips, and little else.
//!
//! Most failures shrink to about ten steps with two or three faults. A long life spends most of its time on a store that has
//! had none, or so many that every outcome has an excuse.

use crate::random::Random;
use crate::simulator::generate;
use crate::simulator::life::Life;
use crate::simulator::step::{Effect, Kind, Step};

const MIN_FAULTS: usize = 2;

pub(super) fn life(seed: u64) -> Life {
    let mut random = Random::new(Random::new(seed).next());
    let is_fault = |step: &&Step| {
        matches!(Kind::from(*step), Kind::Corrupt | Kind::PutBackFile | Kind::CopyFromCheckpoint)
    };
    loop {
        let mut life = generate::life(random.next());
        let length = 10 + random.index(20);
        // The first step creates a group.
        let rest = life.steps.split_off(1).into_iter();
        life.steps.extend(rest.filter(|step| random.below(100) < percent_kept(step)).take(length));
        if life.steps.iter().filter(is_fault).count() >= MIN_FAULTS {
            return life;
        }
    }
}

fn percent_kept(step: &Step) -> u64 {
    use Kind::*;
    match Kind::from(step) {
        Corrupt | PutBackFile | PutBackDirectory | SaveCopy | CopyFromCheckpoint | Checkpoint | GoOnWith
        | Restore | Salvage | Batch | Snapshot | Install => 100,
        Interrupt if matches!(step, Step::Interrupt { effect: Effect::PowerLossAtEach { .. }, .. }) => 5,
        Start | Kill | Close | Resync | CatchUp | Outage | FillDisk | Interrupt => 70,
        Run | Read | Invalid | Repeat | Mislay | Displace | Overlap => 15,
        _ => 35,
    }
}
