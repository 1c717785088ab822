//! Lives that mix a mirror, segment rewrites, transfers, backups, corruption and restarts while handles are held.
//!
//! They are drawn from the same table that translates the released short form, `LAYOUT:KIND.N,KIND.N+N`.

use strum::VariantArray;

use super::work::config;
use crate::random::Random;
use crate::simulator::config::Setting;
use crate::simulator::life::Life;
use crate::simulator::step::probe::{Action, Handle, Probe, SnapshotHarm};
use crate::simulator::step::{Fit, Job, Member, Size, Step};

const LAYOUTS: [(&str, Option<Setting>); 4] = [
    ("single", None),
    ("both", Some(Setting::MirrorBoth)),
    ("either", Some(Setting::MirrorEither)),
    ("standby", Some(Setting::MirrorStandby)),
];

/// A name, a weight, how many in four get an overlapping reader, and the steps of each variant.
struct Kind(&'static str, usize, u64, fn(u8) -> Vec<Step>);

const KINDS: &[Kind] = &[
    Kind("append", 8, 1, |n| match n % 4 {
        3 => vec![act(Action::Fill)],
        _ => vec![Step::Append { group: 0, entries: 1 + n % 3, size: nth(n) }],
    }),
    Kind("vote", 1, 0, |_| vec![Step::Elect { group: 0, same_term: false, replaced: 0, entries: 0 }]),
    Kind("record", 3, 0, |n| {
        vec![Step::Record { group: 0, key: n % 3, bytes: [0, 1, 11, 41][usize::from(n % 4)] }]
    }),
    Kind("truncate", 2, 0, |n| vec![act(Action::Truncate { all: n % 2 == 0 })]),
    Kind("publish", 5, 1, |n| vec![act(Action::Publish { size: snapshot_size(n), compact: n % 4 > 0 })]),
    Kind("install", 2, 0, |n| vec![Step::Install { group: 0, fit: nth(n / 3), transfer: false }]),
    Kind("transfer", 2, 1, |_| vec![Step::Install { group: 0, fit: Fit::Ahead, transfer: true }]),
    Kind("remove", 4, 1, |n| match n % 3 {
        0 => vec![act(Action::Recreate)],
        1 => vec![Step::RemoveGroup { group: 0 }, Step::CreateGroup],
        _ => vec![Step::RemoveGroup { group: 0 }],
    }),
    Kind("crowd", 1, 0, |_| vec![act(Action::ManyGroups)]),
    Kind("seal", 4, 1, |_| vec![Step::Seal]),
    Kind("rewrite", 6, 3, |n| {
        (n % 4 > 0).then_some(Step::Seal).into_iter().chain([Step::Run(Job::Rewrite)]).collect()
    }),
    Kind("maintain", 2, 1, |_| vec![Step::Maintain]),
    Kind("resync", 1, 1, |_| vec![Step::Resync]),
    Kind("scrub", 1, 0, |_| vec![Step::Scrub]),
    Kind("backup", 1, 0, |_| vec![Step::Checkpoint { linked: false }]),
    Kind("hold", 7, 0, |n| {
        let handle = match nth(n % 9) {
            Handle::Batch if n / 9 % 2 == 1 => Handle::GuardedBatch,
            handle => handle,
        };
        vec![act(Action::Hold(handle, snapshot_size(n / 9)))]
    }),
    Kind("use", 3, 0, |_| vec![act(Action::UseHandles)]),
    Kind("corrupt-entries", 2, 0, |n| {
        vec![act(Action::CorruptEntries { entries: 1 + n % 6, spared: member(n / 6), scrub: n < 48 })]
    }),
    Kind("corrupt-snapshot", 2, 0, |n| {
        let harm = match n % 6 {
            0 => SnapshotHarm::MissingChunk,
            3 => SnapshotHarm::Chunk,
            _ => SnapshotHarm::Manifest,
        };
        restart(act(Action::CorruptSnapshot(harm)), n)
    }),
    Kind("repair", 2, 1, |_| vec![Step::Repair]),
    Kind("restart", 2, 0, |n| restart(if n % 2 == 0 { Step::Kill } else { Step::Close }, n)),
    Kind("audit", 1, 0, |_| vec![act(Action::Audit)]),
];

fn act(action: Action) -> Step {
    Step::Probe(Probe::InScenario(action))
}

fn nth<T: VariantArray + Copy>(n: u8) -> T {
    T::VARIANTS[usize::from(n) % T::VARIANTS.len()]
}

fn member(n: u8) -> Option<Member> {
    (n % 4 < 2).then(|| nth(n))
}

fn snapshot_size(n: u8) -> Size {
    [Size::Medium, Size::Text, Size::Large][usize::from(n % 3)]
}

fn restart(step: Step, n: u8) -> Vec<Step> {
    [step].into_iter().chain((n % 4 < 2).then_some(Step::Resync)).collect()
}

impl Kind {
    /// `number` selects the group and the variant, and `reader` when and how a second thread reads.
    fn steps(&self, number: u8, reader: Option<u8>) -> Vec<Step> {
        let Self(_, _, overlaps, steps) = self;
        let reader = reader
            .filter(|_| *overlaps > 0)
            .map(|n| act(Action::ReadDuringNext { method: nth(n), at: nth(n / 3), failing: member(n / 9) }));
        let steps = steps(number / 3).into_iter().flat_map(|step| reader.into_iter().chain([step]));
        [act(Action::Select(number % 3))].into_iter().chain(steps).collect()
    }
}

fn empty(mirror: Option<Setting>) -> Life {
    let settings = Vec::from_iter(mirror.into_iter().chain([Setting::Budgets]));
    Life { config: config(0, &settings), steps: vec![Step::Probe(Probe::Scenario), Step::Resync] }
}

/// Leaves out a random quarter of the kinds, so that rare mixes occur.
fn draw(seed: u64) -> (Life, Vec<&'static str>) {
    let mut random = Random::new(seed);
    let mut life = empty(random.pick(&LAYOUTS).1);
    let mut names = Vec::new();
    let kinds = KINDS.iter().filter(|Kind(name, ..)| *name == "append" || random.below(4) > 0);
    let weighted: Vec<_> = kinds.flat_map(|kind @ Kind(_, weight, ..)| vec![kind; *weight]).collect();
    for _ in 0..10 + random.below(25) {
        let kind @ Kind(name, _, overlaps, _) = *random.pick(&weighted);
        let has_reader = *overlaps > 0 && random.below(4) < *overlaps;
        life.steps.extend(kind.steps(random.salt(), has_reader.then(|| random.salt())));
        names.push(*name);
    }
    (life, names)
}

pub(super) fn life(seed: u64) -> Life {
    draw(seed).0
}

/// Translates the short form of a scenario, such as `standby:hold.218,rewrite.4+7`.
pub fn parse_scenario(text: &str) -> Result<Life, String> {
    let invalid = || format!("{text:?} must begin with single:, both:, either: or standby:");
    let (layout, steps) = text.split_once(':').ok_or_else(invalid)?;
    let mut life = empty(LAYOUTS.iter().find(|(name, _)| *name == layout).ok_or_else(invalid)?.1);
    for step in steps.split(',').filter(|step| !step.is_empty()) {
        let invalid = || format!("{step:?} is not a step: write KIND.N or KIND.N+N, with N from 0 to 255");
        let (name, numbers) = step.split_once('.').ok_or_else(invalid)?;
        let kind = KINDS.iter().find(|Kind(known, ..)| *known == name).ok_or_else(invalid)?;
        let (number, reader) = numbers.split_once('+').map_or((numbers, None), |(a, b)| (a, Some(b)));
        let parse = |digits: &str| digits.parse().map_err(|_| invalid());
        life.steps.extend(kind.steps(parse(number)?, reader.map(parse).transpose()?));
    }
    Ok(life)
}

#[test]
fn every_pair_of_kinds_occurs_with_and_without_a_mirror() {
    let mut pairs = std::collections::BTreeSet::new();
    for (life, names) in (0..1000).map(|number| draw(Random::new(1).next() ^ number)) {
        for (at, first) in names.iter().enumerate() {
            pairs.extend(
                names[at + 1..].iter().map(|second| (life.config.mirror().is_some(), *first, *second)),
            );
        }
    }
    assert_eq!(pairs.len(), 2 * KINDS.len().pow(2));
}
