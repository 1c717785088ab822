//! Runs the lives of the scenarios preset. `SEAWALL_SEED` and `SEAWALL_SCENARIOS` set the seed and the count, and
//! `SEAWALL_SCENARIO` replays one in its released short form.

use seawall_check::random::Random;
use seawall_check::simulator::presets::{Preset, parse_scenario};
use seawall_check::simulator::{Life, run, shrink};

fn number(variable: &str, default: u64) -> u64 {
    let parse = |text: String| text.parse().unwrap_or_else(|_| panic!("{variable} must be a number"));
    std::env::var(variable).map_or(default, parse)
}

fn check(life: &Life) {
    let lived = run(life);
    if let Some(finding) = lived.finding {
        panic!("{finding}\nseawall-check simulate --replay '{}'", shrink(life, &finding, || false));
    }
    assert!(lived.coverage.states > 0, "the scenario did not run");
}

#[test]
fn random_scenarios_pass() {
    if let Ok(text) = std::env::var("SEAWALL_SCENARIO") {
        return check(&parse_scenario(&text).unwrap());
    }
    let seed = Random::new(number("SEAWALL_SEED", 1)).next();
    (0..number("SEAWALL_SCENARIOS", 100)).for_each(|n| check(&Preset::Scenarios.life(seed ^ n)));
}

#[test]
fn regression_scenarios_pass() {
    for text in [
        // The offer did not ask for chunks that only the lagging member still had, so the transfer could not finish.
        "standby:install.6,remove.6,maintain.1,hold.61,resync.1",
        // A backup was written without the snapshot that the store had deleted after a restart.
        "standby:publish.178,hold.134,restart.24,publish.175,restart.187",
    ] {
        check(&parse_scenario(text).unwrap());
    }
}

#[test]
fn a_malformed_scenario_is_rejected() {
    for text in ["append.0", "triple:append.0", "single:fly.0", "single:append.256", "both:seal.1+"] {
        assert!(parse_scenario(text).is_err(), "{text}");
    }
}
