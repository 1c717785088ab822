//! Short lives that consist of little more than one episode.
//!
//! In a long life, most episodes meet a store that earlier faults have ruined, where every outcome has an excuse.

use crate::random::Random;
use crate::simulator::config::Config;
use crate::simulator::generate::{Generator, episodes, weight};
use crate::simulator::life::Life;
use crate::simulator::step::{Kind, Step};

pub(super) fn life(seed: u64) -> Life {
    let mut random = Random::new(Random::new(seed).next());
    let config = Config::draw(&mut random);
    let mut generator = Generator::new(Random::new(random.next()), &config, weight);
    let mut steps = generator.steps(0);
    steps.extend(vec![Step::Batch; 1 + random.index(4)]);
    // These need an intact store too, and leave it so.
    steps.push(generator.step(*random.pick(&[Kind::Displace, Kind::Displace, Kind::Mislay])));
    steps.extend(episodes::draw(&mut generator));
    Life { config, steps }
}
