//! openraft's own suites over the adapters, plainly and with a restart before every single call.

use seawall_conformance::outcome::Tally;
use seawall_conformance::subjects::suites;
use seawall_conformance::suite::Restarts;
use seawall_openraft::v0_10::Log;

use crate::codecs::{Cipher, Postcard};
use crate::types::{Named, Own};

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
    passes(&suites::ten(Restarts::Never), 47);
}

#[test]
fn the_suite_of_0_10_passes_with_a_restart_before_every_call() {
    passes(&suites::ten(Restarts::EveryCall), 47);
}

#[test]
fn the_suite_of_0_10_passes_with_string_ids_and_an_encrypting_codec() {
    for restarts in [Restarts::Never, Restarts::EveryCall] {
        passes(
            &suites::ten_with::<Named>(|node, group| Log::open_with(node, group, Cipher::RANDOM), restarts),
            47,
        );
    }
}

#[test]
fn the_suite_of_0_10_passes_with_uuids_one_leader_per_term_a_custom_entry_and_postcard() {
    for restarts in [Restarts::Never, Restarts::EveryCall] {
        passes(&suites::ten_with::<Own>(|node, group| Log::open_with(node, group, Postcard), restarts), 47);
    }
}
