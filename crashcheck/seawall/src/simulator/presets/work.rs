//! The parts from which presets build their lives. Group 0 is busy, and any other never compacts.

use crate::random::Random;
use crate::simulator::config::{Config, Setting};
use crate::simulator::life::Life;
use crate::simulator::step::probe::Probe;
use crate::simulator::step::{Size, Step};

pub(super) const LARGE: Step = append(0, Size::Large);
pub(super) const COMPACT: Step = Step::Compact { group: 0, kept: 0 };
pub(super) const TRUNCATE: Step = Step::Elect { group: 0, same_term: false, replaced: 1, entries: 0 };

pub(super) const fn append(group: u8, size: Size) -> Step {
    Step::Append { group, entries: 1, size }
}

/// Draws a write, and then takes a snapshot that leaves one entry uncovered.
pub(super) fn snapshot(random: &mut Random) -> [Step; 4] {
    let election = Step::Elect { group: 0, same_term: true, replaced: 1, entries: 2 };
    let write = *random.pick(&[LARGE, append(0, Size::Small), append(0, Size::Text), election]);
    let size = *random.pick(&[Size::Small, Size::Medium, Size::Medium, Size::Text]);
    [write, LARGE, Step::Commit { group: 0, lag: 1 }, Step::Snapshot { group: 0, external: false, size }]
}

/// A small store. Odd numbers write in the order of the background threads.
pub(super) fn config(number: u64, more: &[Setting]) -> Config {
    use Setting::{FixedSegments, LazyReads, NoThreads, SmallChunks, SmallUnit};
    let settings = more.iter().copied().chain([SmallUnit, FixedSegments, SmallChunks, LazyReads]);
    Config(settings.chain(number.is_multiple_of(2).then_some(NoThreads)).collect())
}

/// Inserts a probe before the step with this index, or at the end.
pub(super) fn probed(config: Config, mut steps: Vec<Step>, at: usize, probe: Probe) -> Life {
    steps.insert(at.min(steps.len()), Step::Probe(probe));
    Life { config, steps }
}
