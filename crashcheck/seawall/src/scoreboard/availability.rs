//! The scoreboard rows that count what it takes to bring a damaged store back.

use super::{COUNTED, Row, Size, case};
use crate::sweeps::availability::{Damage, Ending, Failure, Fault, Fixture, Outcome, Writer};
use crate::tally::{Piece, Tally};

const ENDINGS: [Ending; 3] = [Ending::Crashed, Ending::Idle, Ending::Closed];
const WRITERS: [Writer; 4] = [Writer::Full, Writer::Plain, Writer::Ea81978, Writer::Small];
const RUNS: [u64; 4] = [1, 2, 4, 16];
/// Cases are taken at this stride, so that a row that runs out of time has covered every kind.
const STRIDE: usize = 37;

fn counter(line: &str, outcome: &str) -> String {
    format!("{line}: {outcome}")
}

fn tally(line: &str, checked: Result<Outcome, Failure>) -> Tally {
    let outcome = checked.as_ref().ok().map(|outcome| counter(line, Outcome::NAMES[*outcome as usize]));
    let mut tally = case(checked.map(drop).map_err(|failure| (failure.counter, failure.text)));
    outcome.into_iter().for_each(|name| tally.include(name, 1));
    tally
}

/// Checks the cases, each of which counts toward a line of the table that is added to the row's description.
fn run(row: &mut Row, piece: &Piece, lines: &[String], cases: &[(usize, &Fixture, Damage)]) {
    for line in lines {
        Outcome::NAMES.into_iter().for_each(|outcome| row.tally.include(counter(line, outcome), 0));
    }
    let offsets = row.seed.shifted(0..STRIDE, STRIDE);
    let spread = offsets.flat_map(|first| cases.iter().skip(first).step_by(STRIDE));
    row.run(piece, spread, |_, (line, fixture, damage)| tally(&lines[*line], fixture.check(damage)));
    row.what += &format!("\n    {:22}{}", "", Outcome::NAMES.map(|name| format!("{name:>9}")).concat());
    for line in lines {
        let counts = Outcome::NAMES.map(|outcome| format!("{:9}", row.tally[&counter(line, outcome)]));
        row.what += &format!("\n    {line:22}{}", counts.concat());
    }
}

pub(super) fn sectors(row: &mut Row, _: Size, piece: &Piece) {
    row.what = "runs of sectors from each used one, zeroed, overwritten and unreadable, in crashed, idle and closed stores".into();
    let fixtures = WRITERS.map(|writer| ENDINGS.map(|ending| Fixture::new(writer, ending)));
    let (mut lines, mut cases) = (Vec::new(), Vec::new());
    for (writer, fixtures) in WRITERS.iter().zip(&fixtures) {
        for count in RUNS {
            for fixture in fixtures {
                cases.extend(
                    fixture.sector_damage(count).into_iter().map(|damage| (lines.len(), fixture, damage)),
                );
            }
            lines.push(format!("{writer:?}, {count} x 4 KiB"));
        }
    }
    run(row, piece, &lines, &cases);
}

pub(super) fn bits(row: &mut Row, size: Size, piece: &Piece) {
    let stride = size.pick(101, 1);
    row.what = format!("1 bit in {stride} of a small store, crashed and closed");
    let endings = [Ending::Crashed, Ending::Closed];
    let fixtures = endings.map(|ending| Fixture::new(Writer::Small, ending));
    let offset = row.seed.offset(stride);
    let of_fixture = |(line, fixture)| {
        Fixture::bit_damage(fixture).skip(offset).step_by(stride).map(move |damage| (line, fixture, damage))
    };
    let cases: Vec<_> = fixtures.iter().enumerate().flat_map(of_fixture).collect();
    run(row, piece, &endings.map(|ending| format!("{ending:?}")), &cases);
}

pub(super) fn crashes(row: &mut Row, size: Size, piece: &Piece) {
    row.what = "power loss at every step of the recovery and repair of 1 and 2 zeroed sectors".into();
    let writers = size.pick(&[Writer::Plain, Writer::Ea81978][..], &WRITERS);
    let fixtures: Vec<_> =
        writers.iter().flat_map(|writer| ENDINGS.map(|ending| Fixture::new(*writer, ending))).collect();
    let mut cases = Vec::new();
    for (fixture, count) in fixtures.iter().flat_map(|fixture| [(fixture, 1), (fixture, 2)]) {
        let zeroed =
            fixture.sector_damage(count).into_iter().filter(|damage| damage.fault() == Fault::Zeroed);
        cases.extend(zeroed.map(|damage| (fixture, damage)));
    }
    let offsets = row.seed.shifted(0..size.pick(1, STRIDE), STRIDE);
    let spread = offsets.flat_map(|first| cases.iter().skip(first).step_by(STRIDE));
    row.run(piece, spread, |_, (fixture, damage)| {
        let mut tally = Tally::of(COUNTED);
        match fixture.check_crashes(damage) {
            Ok(states) => tally["cases"] = states,
            Err(failure) => tally.wrong(failure.counter, failure.text),
        }
        tally
    });
}
