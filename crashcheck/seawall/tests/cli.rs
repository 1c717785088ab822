//! Tests the exit codes and output of the `seawall-check` program.

use std::process::{Command, Output, Stdio};

use seawall_check::scoreboard::Row;
use serde_json::{Value, json};

const PROGRAM: &str = env!("CARGO_BIN_EXE_seawall-check");

#[track_caller]
fn check(args: &[&str], code: i32) -> Output {
    let output = Command::new(PROGRAM).args(args).output().expect("the program starts");
    let text =
        String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{args:?}: {text}");
    output
}

/// Like [`check`], and parses the JSON summary on the last line of the output.
#[track_caller]
fn summary(args: &[&str], code: i32) -> Value {
    let text = String::from_utf8(check(args, code).stdout).expect("the output is UTF-8");
    serde_json::from_str(text.lines().last().expect("something is printed")).expect("the last line is JSON")
}

#[test]
fn usage_errors_exit_with_2_and_a_hint() {
    for args in [&["explore", "--nested", "9"][..], &["fly"], &["mutants", "--complete"], &[]] {
        let output = check(args, 2);
        assert!(!output.stderr.is_empty());
    }
    let output = check(&["replay", "fly.1"], 2);
    assert!(String::from_utf8_lossy(&output.stderr).contains("as a finding prints it"));
}

#[test]
fn the_stall_row_prints_no_panic_of_its_harness() {
    let output = check(&["scoreboard", "--row", "stall"], 0);
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
}

#[test]
fn the_search_without_hints_catches_a_missing_sync() {
    assert_eq!(summary(&["mutants", "--no-hints", "--row", "AckWithoutSync", "--json"], 0)["killed"], 1);
}

#[test]
fn sizes_and_durations_take_units() {
    check(&["explore", "--seconds", "10m", "--states", "300", "--max-units", "6", "--nested", "0"], 0);
    // An error in a later option shows that the size was accepted.
    let output = check(&["kill", "--segment-bytes", "64K", "--dir", "-"], 2);
    assert!(String::from_utf8_lossy(&output.stderr).contains("write ./-"));
}

#[test]
fn help_exits_with_0_and_lists_the_exit_codes() {
    let output = check(&["explore", "--help"], 0);
    assert!(String::from_utf8_lossy(&output.stdout).contains("Exit codes"));
}

#[test]
fn a_short_exploration_passes_and_prints_a_json_summary() {
    let value = summary(&["explore", "--states", "300", "--max-units", "6", "--nested", "0", "--json"], 0);
    assert_eq!(value["verdict"], "PASS");
    assert!(value["distinct_states"].as_u64().unwrap() >= 300);
    assert_eq!(value["silent"], 0);
    assert_eq!(value["false_alarms"], 0);
    for key in [
        "nested_states",
        "states_per_second",
        "complete_bounds",
        "violations",
        "generated",
        "sequences",
        "seed",
        "resume",
    ] {
        assert!(!value[key].is_null(), "{key}");
    }
}

#[test]
fn the_tour_recovers_every_state_and_catches_the_bug() {
    let text = String::from_utf8(check(&["tour"], 0).stdout).unwrap();
    for part in ["all acknowledged writes intact", "group 7: entry 4 is missing", "\nPASS\n"] {
        assert!(text.contains(part), "{part}: {text}");
    }
}

#[test]
fn a_zero_time_limit_reports_not_measured() {
    assert_eq!(summary(&["explore", "--seconds", "0", "--json"], 4)["verdict"], "NOT-MEASURED");
}

#[test]
fn a_state_is_replayed() {
    check(&["replay", "append.0"], 0);
    check(&["replay", "append.0@0.0.1.k0"], 0);
    check(&["replay", "append.0@0.0.99999.k0"], 2);
}

#[test]
fn five_kill_cycles_lose_no_acknowledged_write() {
    let value = summary(&["kill", "--cycles", "5", "--json"], 0);
    assert_eq!(
        (value["cycles"].as_u64(), value["lost"].as_u64(), value["resurrected"].as_u64()),
        (Some(5), Some(0), Some(0))
    );
    assert!(value["acknowledged"].as_u64().unwrap() > 0, "nothing was written: {value}");
}

#[test]
fn a_scoreboard_resumes_from_its_progress_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("progress");
    let row = ["scoreboard", "--row", "stall", "--json", "--progress", file.to_str().unwrap()];
    let whole = summary(&row[..4], 0)["rows"][0].clone();
    let none = summary(&[&row[..], &["--seconds", "0"]].concat(), 4);
    assert_eq!(none["rows"][0]["cases"], 0);
    let mut earlier = 0;
    loop {
        let piece = summary(&[&row[..], &["--seconds", "1"]].concat(), 0)["rows"][0].clone();
        let next = piece["next"].as_u64().unwrap();
        assert!(next > earlier, "nothing was tried in a second: {piece}");
        earlier = next;
        if piece["finished"] == true {
            assert_eq!((&piece["cases"], &piece["next"]), (&whole["cases"], &whole["next"]));
            break;
        }
    }
    check(&["scoreboard", "full", "--progress", file.to_str().unwrap()], 2);
}

#[test]
fn the_seed_selects_the_cases_of_a_scoreboard() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("progress");
    let states_of_last_sequence = |seed: u64| {
        let mut row = Row::new("brief sequences");
        row.next = 999;
        std::fs::write(&file, json!({ "size": "gate", "seed": seed, "rows": [row] }).to_string()).unwrap();
        let args = ["scoreboard", "--row", "brief", "--json", "--progress", file.to_str().unwrap()];
        let value = summary(&[&args[..], &["--seed", &seed.to_string()]].concat(), 0);
        assert_eq!(value["seed"], seed);
        value["rows"][0]["cases"].clone()
    };
    let states = states_of_last_sequence(2);
    assert_eq!(states, states_of_last_sequence(2));
    assert_ne!(states, states_of_last_sequence(3));
}

#[test]
fn a_scoreboard_resumes_only_with_the_same_seed() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("progress");
    let args = ["scoreboard", "--row", "stall", "--progress", file.to_str().unwrap()];
    let run =
        |seed, seconds, code| check(&[&args[..], &["--seed", seed, "--seconds", seconds]].concat(), code);
    run("7", "1", 0);
    run("7", "0", 0);
    assert!(String::from_utf8_lossy(&run("1", "0", 2).stderr).contains("--seed 7"));
    // Earlier releases recorded no seed.
    std::fs::write(&file, r#"{"size":"gate","rows":[]}"#).unwrap();
    run("7", "0", 2);
    run("1", "0", 4);
}

#[test]
fn a_non_empty_directory_is_a_usage_error() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("file"), "x").unwrap();
    check(&["kill", "--cycles", "1", "--dir", dir.path().to_str().unwrap()], 2);
}

#[test]
fn a_closed_pipe_ends_quietly() {
    let mut child = Command::new(PROGRAM)
        .args(["explore", "--states", "1", "--json"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    drop(child.stdout.take());
    let Output { status, stderr, .. } = child.wait_with_output().unwrap();
    assert_eq!((status.code(), &*String::from_utf8_lossy(&stderr)), (Some(0), ""));
}

#[test]
fn concurrent_inspection_raises_no_false_alarm() {
    let value = summary(&["scoreboard", "--row", "looks", "--seconds", "3", "--json"], 0);
    assert!(value["rows"][0]["cases"].as_u64().unwrap() > 0, "{value}");
}
