//! A search that knows nothing about the bug, and so shows what the ordinary tests would find.
//!
//! Every bug gets the same cases: the simulator's lives, the explorer's sequences, and those of the scoreboard's other tests.
//! No hand-written sequence is among them. The tests take turns, each with a fixed share of the time.

use std::rc::Rc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use crashcheck_core::choices::{Bounds, Tears};
use crashcheck_core::subject::Violation;

use super::{Damaged, Kill, MOVES, Row, control, whole_files};
use crate::campaign::first_failure;
use crate::certificate::sequence_text;
use crate::execute::{execute, stall, stalls};
use crate::generate::{Plan, brief};
use crate::images::flip;
use crate::independent::kill;
use crate::inject::{Fault, current, with};
use crate::panics::quiet_result;
use crate::random::{Random, shuffle};
use crate::replacement;
use crate::sequence::Sequence;
use crate::simulator::presets::Preset;
use crate::simulator::{check, run_here};
use crate::sweeps::availability::{Ending, Fixture, Writer};
use crate::sweeps::flip::processor_time;
use crate::sweeps::media::{Known, damaged_sectors};
use crate::sweeps::{misread, replicas};
use crate::tally::seconds;

/// A violated property, and the case that violated it.
type Finding = Option<(&'static str, String)>;
type Cases = Box<dyn Iterator<Item = Box<dyn FnOnce() -> Finding>>>;
/// A test's name, its share of the time, and its cases for a seed.
type Test = (&'static str, u32, fn(u64) -> Cases);

const TESTS: &[Test] = &[
    ("lives", 5, |seed| lives(Preset::All, seed)),
    ("crashes", 24, |seed| lives(Preset::Crashes, seed)),
    ("brief sequences", 10, |seed| briefly(seed, None)),
    ("brief sequences, crashed", 6, |seed| briefly(!seed, Some(few_crashes(0)))),
    ("long sequences", 2, |seed| cases(random(seed), |sequence| explored(&sequence, None))),
    ("nested crashes", 2, |seed| short(seed, few_crashes(1))),
    ("tears", 1, |seed| short(seed, Bounds { tears: Tears::One, ..few_crashes(0) })),
    ("bits", 2, bits),
    ("files", 2, |seed| damaged(seed, whole_files)),
    ("sectors", 1, |seed| damaged(seed, |known| damaged_sectors(known, 4))),
    ("availability", 3, availability),
    ("transfer", 2, |seed| preset(Preset::Transfer, seed)),
    ("replacement", 1, |seed| cases(seed.., |seed| Some(("P31", replacement::finding(seed)?.1)))),
    ("replicas", 1, |_| cases(2..=2, |count| Some(("P13", replicas::first_finding(count)?)))),
    ("mirror", 3, |seed| preset(Preset::Mirror, seed)),
    ("backups", 3, |seed| preset(Preset::Backup, seed)),
    ("scenarios", 1, |seed| preset(Preset::Scenarios, seed)),
    ("misreads", 1, |seed| {
        cases(shuffled(misread::cases().collect(), seed), |case| Some(("P30", case.finding()?.1)))
    }),
    ("stalls", 1, |_| cases(stalls(), |(nth, answer)| stall(nth, answer)?.pop().map(finding))),
    ("killed processes", 1, |seed| cases(seed..=seed, killed)),
];

/// Each test starts as if it had used this much, so that those with a small share do not all set up first.
const HEAD_START: Duration = Duration::from_millis(100);

/// A case that takes this long is hung.
const HANG: Duration = Duration::from_secs(120);

/// Searches for one bug for about `limit` of CPU time.
pub(crate) fn hunt(bug: Fault, seed: u64, limit: Duration) -> Row {
    let (begun, (sender, events)) = (Instant::now(), mpsc::channel());
    // Sends each case's test before it runs, and `Err` with a finding. A thread that hangs is leaked.
    std::thread::spawn(move || {
        let search = || search(seed, limit, |test| drop(sender.send(Ok(test))));
        let found = quiet_result(|| with(Some(bug), search)).unwrap_or_else(|panic| Some(("P22", panic)));
        found.map(|found| sender.send(Err(found)))
    });
    let mut tried = Vec::new();
    let found = loop {
        match events.recv_timeout(HANG) {
            Ok(Ok(test)) => tried.push(test),
            Ok(Err(found)) => break Some(found),
            Err(RecvTimeoutError::Timeout) => break Some(("P22", "a case hangs".into())),
            Err(RecvTimeoutError::Disconnected) => break None,
        }
    };
    let killed = found.zip(tried.split_last()).map(|((property, text), (test, before))| {
        let (name, _, cases) = TESTS[*test];
        control(cases(seed).nth(before.iter().filter(|it| *it == test).count()).and_then(|case| case()));
        let (by, states) = (format!("{name}: {text}"), tried.len() as u64);
        Kill { property, by, operations: 1, states, weaker: Vec::new() }
    });
    Row { bug: bug.name(), text: bug.text(), killed, seconds: seconds(begun, 100.0) }
}

/// Runs the next case of whichever test is furthest behind its share, on a new thread's CPU time.
fn search(seed: u64, limit: Duration, begin: impl Fn(usize)) -> Finding {
    let mut tests: Vec<_> = TESTS.iter().map(|_| (HEAD_START, None)).collect();
    while processor_time() < limit {
        let next = (0..TESTS.len()).min_by_key(|at| tests[*at].0 / TESTS[*at].1)?;
        let (started, (spent, cases)) = (processor_time(), &mut tests[next]);
        begin(next);
        match cases.get_or_insert_with(|| TESTS[next].2(seed)).next().map(|case| case()) {
            Some(None) => *spent += processor_time() - started,
            Some(found) => return found,
            None => *spent = Duration::MAX,
        }
    }
    None
}

fn cases<T: 'static>(
    inputs: impl Iterator<Item = T> + 'static,
    run: impl Fn(T) -> Finding + Clone + 'static,
) -> Cases {
    Box::new(inputs.map(move |input| -> Box<dyn FnOnce() -> Finding> {
        let run = run.clone();
        Box::new(move || run(input))
    }))
}

/// A life counts only if it passes without the bug, so that no failure of the engine itself is taken for a catch.
fn lives(preset: Preset, seed: u64) -> Cases {
    cases(seed.., move |seed| {
        let life = preset.life(seed);
        let finding = run_here(&life).finding?;
        let passes = with(None, || run_here(&life).finding.is_none());
        passes.then(|| (finding.check.property(), format!("seed {seed}: {}", finding.text)))
    })
}

fn preset(preset: Preset, seed: u64) -> Cases {
    cases(preset.rounds(seed, 1 << 10), |life| check(&life).err().map(finding))
}

/// The children's CPU time is not counted, so this test has only one case.
fn killed(seed: u64) -> Finding {
    let settings = kill::Settings { cycles: MOVES, dir: None, segment_bytes: 64 << 10, seed, bug: current() };
    Some(("P1", kill::run(&settings, |_| {}).ok()?.findings.into_iter().next()?))
}

fn shuffled<T>(all: Vec<T>, seed: u64) -> impl Iterator<Item = T> {
    let (count, mut all) = (all.len() as u64, all.into_iter().map(Some).collect::<Vec<_>>());
    (0..count).filter_map(move |n| all[shuffle(n, count, seed) as usize].take())
}

fn finding(violation: Violation) -> (&'static str, String) {
    (violation.property, violation.text)
}

fn few_crashes(nested_depth: u8) -> Bounds {
    Bounds { max_subset_units: 3, omissions: 1, nested_depth, ..Bounds::default() }
}

/// Runs a sequence, and checks its crash states if there are `bounds`.
fn explored(sequence: &Sequence, bounds: Option<Bounds>) -> Finding {
    let run = execute(sequence);
    let property = match bounds {
        Some(bounds) => first_failure(&run, &bounds)?.0.violation.property,
        None => run.wrong.first()?.property,
    };
    Some((property, sequence_text(sequence)))
}

fn briefly(seed: u64, bounds: Option<Bounds>) -> Cases {
    cases(0.., move |number| explored(&brief(seed, number), bounds))
}

fn random(seed: u64) -> impl Iterator<Item = Sequence> {
    let plan = Plan::new(seed, 0, 2);
    (plan.enumerated()..).map(move |number| plan.sequence(number))
}

/// The store's creation, and then each single step and each kind of corruption.
fn short(seed: u64, bounds: Bounds) -> Cases {
    let plan = Plan::new(seed, 0, 2);
    let numbers = std::iter::once(0).chain(shuffled((2..plan.enumerated()).collect(), seed));
    cases(numbers, move |number| explored(&plan.sequence(number), Some(bounds)))
}

fn stores() -> [Rc<Known>; 3] {
    [Known::unclean(), Known::clean(), Known::merged()].map(Rc::new)
}

/// Flips a random bit of a page that is not all zeros.
fn bits(seed: u64) -> Cases {
    let mut pages = Vec::new();
    for known in stores() {
        for (file, content) in &known.image.files {
            let bits = |page: usize| page as u64 * 4096..(content.len * 8).min((page as u64 + 1) * 4096);
            pages.extend(content.pages.from(0).map(|(page, _)| (known.clone(), file.clone(), bits(page))));
        }
    }
    let mut random = Random::new(seed);
    let draw = move || {
        let (known, file, bits) = random.pick(&pages).clone();
        (known, file, bits.start + random.below(bits.end - bits.start))
    };
    cases(std::iter::repeat_with(draw), |(known, file, bit)| {
        let is_wrong = known.probe_all_readers(flip(&known.image, &file, bit)).is_wrong();
        is_wrong.then(|| ("P13", format!("bit {bit} of {file} flipped, in the store {}", known.name)))
    })
}

fn damaged(seed: u64, damage: fn(&Known) -> Damaged) -> Cases {
    let of_store = |known: Rc<Known>| damage(&known).into_iter().map(move |it| (known.clone(), it));
    cases(shuffled(stores().into_iter().flat_map(of_store).collect(), seed), |(known, (what, image))| {
        known
            .probe_all_readers(image)
            .is_wrong()
            .then(|| ("P13", format!("{what}, in the store {}", known.name)))
    })
}

fn availability(seed: u64) -> Cases {
    let mut all = Vec::new();
    for writer in [Writer::Plain, Writer::Ea81978] {
        for fixture in [Ending::Crashed, Ending::Idle].map(|ending| Rc::new(Fixture::new(writer, ending))) {
            let damages = [1, 2].into_iter().flat_map(|sectors| fixture.sector_damage(sectors));
            all.extend(damages.map(|damage| (fixture.clone(), damage)));
        }
    }
    cases(shuffled(all, seed), |(fixture, damage)| Some(("P13", fixture.check(&damage).err()?.text)))
}
