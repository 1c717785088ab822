//! Runs random scenarios that combine features. `SEAWALL_SEED` and `SEAWALL_SCENARIOS` set the seed and the count, and
//! `SEAWALL_SCENARIO` replays one.

mod scenario;

use std::collections::BTreeSet;
use std::time::Instant;

use scenario::{Finding, Kind, Scenario, search};

const COMMAND: &str = "cargo test -p seawall-check --test scenarios random -- --nocapture";

fn number(variable: &str, default: u64) -> u64 {
    let parse = |text: String| text.parse().unwrap_or_else(|_| panic!("{variable} must be a number"));
    std::env::var(variable).map_or(default, parse)
}

#[test]
fn random_scenarios_pass() {
    if let Ok(text) = std::env::var("SEAWALL_SCENARIO") {
        return assert_eq!(text.parse::<Scenario>().unwrap().run(), []);
    }
    let (seed, count, begun) = (number("SEAWALL_SEED", 1), number("SEAWALL_SCENARIOS", 100), Instant::now());
    let failed = search(seed, count, |Finding { number, reduced, failure }| {
        println!("{}: {}", failure.check, failure.text);
        println!("  scenario {number} of seed {seed}, found and reduced after {:.1?}", begun.elapsed());
        println!("  SEAWALL_SCENARIO={reduced} {COMMAND}");
    });
    println!("{count} scenarios of seed {seed} in {:.1?}", begun.elapsed());
    assert!(failed.is_empty(), "scenarios in which each check failed: {failed:?}");
}

#[test]
fn regression_scenarios_pass() {
    for text in [
        // The offer did not ask for chunks that only the lagging member still had, so the transfer could not finish.
        "standby:install.6,remove.6,maintain.1,hold.61,resync.1",
        // A backup was written without the snapshot that the store had deleted after a restart.
        "standby:publish.178,hold.134,restart.24,publish.175,restart.187",
    ] {
        assert_eq!(text.parse::<Scenario>().unwrap().run(), [], "{text}");
    }
}

#[test]
fn every_pair_of_kinds_occurs_with_and_without_a_mirror() {
    let mut pairs = BTreeSet::new();
    for Scenario { mirror, steps } in (0..1000).map(|number| Scenario::generate(1, number)) {
        for (at, first) in steps.iter().enumerate() {
            pairs.extend(steps[at + 1..].iter().map(|second| (mirror.is_some(), first.kind, second.kind)));
        }
    }
    assert_eq!(pairs.len(), 2 * Kind::ALL.len().pow(2));
}

#[test]
fn a_scenario_is_parsed_from_its_text() {
    for scenario in (0..50).map(|number| Scenario::generate(2, number)) {
        assert_eq!(scenario.to_string().parse(), Ok(scenario));
    }
    for text in ["append.0", "triple:append.0", "single:fly.0", "single:append.256", "both:seal.1+"] {
        assert!(text.parse::<Scenario>().is_err(), "{text}");
    }
}
