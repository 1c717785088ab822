//! Short runs of steps that belong together, and that independent draws would hardly ever put in a row.
//!
//! An episode sets up a situation. Its steps are drawn like any others, and the oracle knows nothing about it.

use super::Generator;
use crate::simulator::step::{
    Calls, Effect, Failure, FileKind, Harm, Job, Kind, Member, Place, Size, Spot, Step,
};

pub(in crate::simulator) fn draw(generator: &mut Generator) -> Vec<Step> {
    type Episode = fn(&mut Generator) -> Vec<Step>;
    let mut episodes: Vec<Episode> = vec![
        destroyed_tail,
        destroyed_vote,
        long_gap,
        many_leaders,
        fork,
        second_copy,
        failing_repair,
        interrupted_close,
    ];
    if generator.is_mirrored {
        let of_mirror: [Episode; 4] =
            [one_member_damaged, both_tails_damaged, both_lose_a_segment, degraded_tail];
        episodes.extend(of_mirror.repeat(2));
    }
    if generator.has_guard {
        episodes.extend([rollback as Episode; 2]);
    }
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

fn start_or_salvage(generator: &mut Generator) -> Step {
    if generator.random.below(3) == 0 { generator.step(Kind::Salvage) } else { Step::Start }
}

/// Many sectors near the end of the log are destroyed, with or without a watermark after them.
fn destroyed_tail(generator: &mut Generator) -> Vec<Step> {
    let mut steps = work(generator, 6);
    let units = 1 + generator.small(5);
    let endings: [&[Step]; 4] =
        [&[], &[Step::Run(Job::Timer)], &[Step::Overlap(Job::Timer), Step::Batch], &[Step::Drop]];
    steps.extend(*generator.random.pick(&endings));
    let spared = generator.small(2);
    steps.push(in_segment(0, Spot::Written(units - 1 + spared), Harm::Zeros { units }));
    steps.push(start_or_salvage(generator));
    steps
}

/// Both copies of a vote may be destroyed, while later records of its group survive.
fn destroyed_vote(generator: &mut Generator) -> Vec<Step> {
    let group = generator.small(2);
    let mut steps = vec![Step::Elect { group, same_term: generator.flag(), replaced: 0, entries: 0 }];
    steps.push(if generator.has_records {
        Step::Record { group, key: generator.small(1), bytes: 1 + generator.small(3) }
    } else {
        Step::Append { group, entries: 1, size: Size::Small }
    });
    steps.extend([Step::Batch, Step::Run(Job::Timer)]);
    let harm = Harm::Zeros { units: 2 + generator.small(1) };
    steps.push(in_segment(0, Spot::Written(3 + generator.random.byte() % 3), harm));
    steps.push(start_or_salvage(generator));
    steps
}

/// Record headers are repeated for 64 KiB. A longer run of sectors is destroyed, so that nothing identifies its first records.
fn long_gap(generator: &mut Generator) -> Vec<Step> {
    let group = generator.small(2);
    let append = Step::Append { group, entries: 3, size: Size::Small };
    let elect = Step::Elect { group, same_term: generator.flag(), replaced: 2, entries: generator.small(2) };
    let filler = Step::Burst { group: group + 1, batches: 28 };
    let mut steps = vec![append, Step::Run(Job::Timer), Step::Start, elect, filler, Step::Run(Job::Timer)];
    let units = 20 + generator.random.byte() % 8;
    steps.push(in_segment(0, Spot::Start(3 + generator.small(1)), Harm::Zeros { units }));
    steps.push(if generator.flag() { generator.step(Kind::Salvage) } else { Step::Start });
    steps
}

/// A system call fails while an entry of a sealed segment is repaired.
fn failing_repair(generator: &mut Generator) -> Vec<Step> {
    let mut steps = vec![Step::Batch, Step::Batch, Step::Batch, Step::Seal];
    let flip = Harm::FlipBit(generator.random.next() as u16);
    let harm = *generator.random.pick(&[flip, Harm::Zeros { units: 1 }]);
    steps.extend([in_segment(1, Spot::Written(1 + generator.small(2)), harm), Step::Scrub]);
    let calls = *generator.random.pick(&[Calls::Changes, Calls::Syncs]);
    let effect = Effect::Fail(*generator.random.pick(&[Failure::KeptClean, Failure::Reverted]));
    let file = generator.flag().then_some(FileKind::Other);
    steps.extend([Step::Interrupt { calls, file, skipped: generator.small(3), effect }, Step::Repair]);
    steps
}

/// The power fails during a close whose footer takes several sectors.
fn interrupted_close(generator: &mut Generator) -> Vec<Step> {
    let append = Step::Append { group: generator.small(2), entries: 12, size: Size::Small };
    let mut steps = Vec::new();
    for _ in 0..3 {
        let effect = Effect::PowerLossAtEach { seed: generator.random.byte() };
        steps.extend([append; 6]);
        steps.push(Step::Interrupt {
            calls: Calls::Syncs,
            file: Some(FileKind::Segment),
            skipped: 0,
            effect,
        });
        steps.push(Step::Close);
    }
    steps
}

/// The whole store is put back as it was between two updates of the guard file.
fn rollback(generator: &mut Generator) -> Vec<Step> {
    let mut steps = Vec::new();
    for _ in 0..1 + generator.random.below(2) {
        steps.extend([Step::Batch, Step::Run(Job::Guard)]);
    }
    steps.push(Step::SaveCopy);
    steps.extend(work(generator, 2));
    steps.extend([Step::Run(Job::Guard), Step::PutBackDirectory { copy: 0, member: None }, Step::Start]);
    steps
}

/// A segment is rewritten, one of its sources comes back, and the new copy of its entries is damaged.
fn second_copy(generator: &mut Generator) -> Vec<Step> {
    let mut steps = [Step::Batch, Step::Seal].repeat(3);
    steps.extend([Step::SaveCopy, Step::Run(Job::Rewrite)]);
    steps.push(in_segment(1, Spot::Written(1 + generator.small(1)), Harm::Zeros { units: 1 }));
    let nth = 1 + generator.random.byte() % 3;
    steps.push(Step::PutBackFile { copy: 0, member: Member::First, file: FileKind::Segment, nth });
    steps.push(if generator.flag() { generator.step(Kind::Salvage) } else { Step::Start });
    steps
}

fn on_member(generator: &mut Generator, place: Place, nth: u8) -> Step {
    let flip = Harm::FlipBit(generator.random.next() as u16);
    let zeros = Harm::Zeros { units: 1 + generator.small(2) };
    let harm = *generator.random.pick(&[flip, zeros, zeros, Harm::Delete]);
    Step::Corrupt {
        place,
        file: FileKind::Segment,
        nth,
        at: Spot::Written(generator.random.byte() % 4),
        harm,
    }
}

/// A mirror that is in sync has to use the other member's copy.
fn one_member_damaged(generator: &mut Generator) -> Vec<Step> {
    let mut steps = vec![Step::FixDisks, Step::Resync];
    steps.extend(work(generator, 4));
    let is_sealed = generator.flag();
    steps.extend([Step::Batch, if is_sealed { Step::Seal } else { Step::Run(Job::Timer) }]);
    let place = *generator.random.pick(&[Place::First, Place::Second]);
    steps.push(on_member(generator, place, is_sealed.into()));
    let kind = *generator.random.pick(&[
        Kind::Read,
        Kind::Read,
        Kind::Scrub,
        Kind::Checkpoint,
        Kind::Start,
        Kind::Start,
    ]);
    steps.push(generator.step(kind));
    steps
}

/// Each member loses another segment.
fn both_lose_a_segment(generator: &mut Generator) -> Vec<Step> {
    let mut steps = vec![Step::FixDisks, Step::Resync];
    steps.extend([Step::Batch, Step::Seal].repeat(2));
    let first = 1 + generator.small(1);
    for (place, nth) in [(Place::First, first), (Place::Second, 3 - first)] {
        steps.push(Step::Corrupt {
            place,
            file: FileKind::Segment,
            nth,
            at: Spot::Start(0),
            harm: Harm::Delete,
        });
    }
    steps.push(Step::Start);
    steps
}

/// One member drops out. The other then loses its last frames, some of which the first still has.
fn degraded_tail(generator: &mut Generator) -> Vec<Step> {
    let (out, place) =
        *generator.random.pick(&[(Member::Second, Place::First), (Member::First, Place::Second)]);
    let mut steps = vec![Step::FixDisks, Step::Resync, Step::Batch, Step::Batch];
    steps.extend([Step::Outage(out, generator.any()), Step::Batch, Step::FixDisks]);
    let units = 2 + generator.small(2);
    let at = Spot::Written(units - 1);
    steps.push(Step::Corrupt { place, file: FileKind::Segment, nth: 0, at, harm: Harm::Zeros { units } });
    steps.push(Step::Start);
    steps
}

/// Each member loses other frames at the end of the log, possibly after one of them has dropped out.
fn both_tails_damaged(generator: &mut Generator) -> Vec<Step> {
    let mut steps = vec![Step::FixDisks, Step::Resync];
    steps.extend(work(generator, 6));
    if generator.flag() {
        steps.extend([generator.step(Kind::Outage), Step::Batch, Step::FixDisks]);
    }
    steps.extend([Place::First, Place::Second].map(|place| on_member(generator, place, 0)));
    steps.push(Step::Start);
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
    steps.push(start_or_salvage(generator));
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
