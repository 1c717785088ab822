//! A command that never exits: what was recorded until a time limit or a signal is kept and explored.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use super::fixture::RECORDERS;
use crate::common::{Fixture, Ran, signal, until};

const ENDLESS: &str = "echo new > data/tmp; mv data/tmp data/conf; touch started; sleep 600";
const CHECK: [&str; 2] = ["--check", "test -s conf"];

pub(crate) fn time_limit_keeps_the_recording() {
    for by in RECORDERS {
        let fixture = Fixture::holding("conf", "old\n");
        let head = ["test", "--json", "--time-limit", "1500ms", "--dir", "data", "-o", "run.trace"];
        let ran = fixture.run(&[&head[..], &by, &["--", "sh", "-c", ENDLESS]].concat());
        assert!(!ran.err.contains("fails when run again"), "an endless command is no checker: {}", ran.err);
        ran.ends(1).finds("", "fsync of tmp");
        // The rest of the command's work is unknown, so there is no pass.
        fixture.check("true", &[]).ends(4).out_has("killed at --time-limit");
        fixture.leaves_nothing();
    }
}

pub(crate) fn signal_keeps_the_recording() {
    let fixture = Fixture::holding("conf", "old\n");
    let mut record =
        fixture.spawn(&["record", "--dir", "data", "-o", "run.trace", "--", "sh", "-c", ENDLESS]);
    until("the command does not start", || fixture.path("started").exists());
    // `timeout` sends its signal twice.
    signal(&record, "TERM");
    signal(&record, "TERM");
    assert_eq!(record.wait().unwrap().code(), Some(4));
    fixture.explore_with(&CHECK).ends(1).finds("", "fsync of tmp");

    let fixture = Fixture::holding("conf", "old\n");
    let head = ["test", "--json", "--seconds", "2", "--dir", "data"];
    let mut test = fixture.command(&[&head[..], &CHECK, &["--", "sh", "-c", ENDLESS]].concat());
    let mut test = test.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut errors = BufReader::new(test.stderr.take().unwrap()).lines();
    assert!(errors.next().unwrap().unwrap().contains("checking states in"));
    assert!(errors.next().unwrap().unwrap().contains("press Ctrl-C to explore what was recorded"));
    until("the command does not start", || fixture.path("started").exists());
    signal(&test, "INT");
    Ran::from(test.wait_with_output().unwrap()).ends(1).finds("", "fsync of tmp");
    fixture.leaves_nothing();
}
