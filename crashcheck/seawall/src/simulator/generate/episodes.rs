//! Short runs of steps that belong together, and that independent draws would hardly ever put in a row.
//!
//! An episode sets up a situation. Its steps are drawn like any others, and the oracle knows nothing about it.

use super::Generator;
use crate::simulator::step::{FileKind, Harm, Job, Kind, Place, Size, Spot, Step};

pub(super) fn draw(generator: &mut Generator) -> Vec<Step> {
    let episodes = [destroyed_tail, destroyed_tail, many_leaders, fork];
    (*generator.random.pick(&episodes))(generator)
}

/// Between one and `most` steps of ordinary work.
fn work(generator: &mut Generator, most: u64) -> Vec<Step> {
    use Kind::{Append, Batch, Commit, Elect, Snapshot};
    let kinds = [Append, Append, Batch, Elect, Elect, Commit, Snapshot];
    let count = 1 + generator.random.below(most);
    let draw = |_| {
        let kind = *generator.random.pick(&kinds);
        generator.step(kind)
    };
    (0..count).map(draw).collect()
}

fn in_segment(nth: u8, at: Spot, harm: Harm) -> Step {
    Step::Corrupt { place: Place::First, file: FileKind::Segment, nth, at, harm }
}

/// Many sectors near the end of the log are destroyed, with or without a watermark after them.
fn destroyed_tail(generator: &mut Generator) -> Vec<Step> {
    let mut steps = work(generator, 6);
    let units = 1 + generator.small(5);
    // Record headers are repeated for 64 KiB, so only a longer run leaves records that nothing identifies.
    let filler = Step::Append { group: generator.small(2), entries: 1, size: Size::Huge };
    steps.extend(vec![filler; usize::from(generator.small(3))]);
    let endings: [&[Step]; 4] =
        [&[], &[Step::Run(Job::Timer)], &[Step::Overlap(Job::Timer), Step::Batch], &[Step::Drop]];
    steps.extend(*generator.random.pick(&endings));
    let spared = generator.small(2);
    steps.push(in_segment(0, Spot::Written(units - 1 + spared), Harm::Zeros { units }));
    steps.push(if generator.random.below(4) == 0 { generator.step(Kind::Salvage) } else { Step::Start });
    steps
}

/// Leaders replace each other's entries over many segments, and then some of those are lost.
fn many_leaders(generator: &mut Generator) -> Vec<Step> {
    let mut steps = Vec::new();
    let rounds = 2 + generator.random.byte() % 8;
    for _ in 0..rounds {
        let kind = *generator.random.pick(&[Kind::ElectAll, Kind::Elect, Kind::Elect]);
        steps.push(generator.step(kind));
        steps.extend(work(generator, 1));
        steps.push(*generator.random.pick(&[Step::Seal, Step::Start, Step::Close]));
    }
    steps.push(Step::Start);
    for _ in 0..1 + generator.random.below(2) {
        let harm = *generator.random.pick(&[Harm::Delete, Harm::Delete, Harm::Truncate]);
        steps.push(in_segment(1 + generator.random.byte() % rounds, Spot::Written(generator.small(3)), harm));
    }
    steps.push(if generator.random.below(4) == 0 { generator.step(Kind::Salvage) } else { Step::Start });
    steps
}

/// The store is restored with its votes and takes another course. Then files of the first course come back.
fn fork(generator: &mut Generator) -> Vec<Step> {
    let course = |generator: &mut Generator| {
        let mut steps = Vec::new();
        for _ in 0..1 + generator.random.below(3) {
            steps.extend(work(generator, 3));
            steps.push(*generator.random.pick(&[Step::Start, Step::Close]));
        }
        steps
    };
    let mut steps =
        vec![Step::Checkpoint { linked: false }, Step::SaveCopy, Step::Restore { keep_votes: true }];
    steps.extend(course(generator));
    steps.extend([Step::SaveCopy, Step::Restore { keep_votes: true }]);
    steps.extend(course(generator));
    // The restore has saved a copy too.
    let put_back = Step::PutBackFile {
        copy: 1,
        member: generator.any(),
        file: FileKind::Segment,
        nth: generator.small(2),
    };
    let returns: [&[Step]; 3] =
        [&[put_back], &[Step::OnEachFile, put_back], &[Step::PutBackDirectory { copy: 1, member: None }]];
    steps.extend(*generator.random.pick(&returns));
    steps.push(Step::Start);
    steps
}
