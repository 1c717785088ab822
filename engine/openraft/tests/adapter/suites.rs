//! openraft's own suites over the adapters, plainly and with a restart before every single call.

use seawall_conformance::outcome::Tally;
use seawall_conformance::subjects::suites;
use seawall_conformance::suite::Restarts;

#[track_caller]
fn passes(tally: &Tally, cases: usize) {
    assert_eq!((tally.cases, tally.passed), (cases, cases), "{tally:#?}");
}

#[test]
fn the_suite_of_0_9_passes() {
    passes(&suites::nine(Restarts::Never), 35);
}

#[test]
fn the_suite_of_0_9_passes_with_a_restart_before_every_call() {
    passes(&suites::nine(Restarts::EveryCall), 35);
}

#[test]
fn the_suite_of_0_10_passes() {
    passes(&suites::ten(Restarts::Never), 45);
}

#[test]
fn the_suite_of_0_10_passes_with_a_restart_before_every_call() {
    passes(&suites::ten(Restarts::EveryCall), 45);
}
