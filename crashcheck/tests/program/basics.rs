//! The main paths of `record`, `explore`, `replay`, `mutate-syncs` and `fault`.

use std::fs;
use std::process::Command;

use crashcheck::program::file;
use serde_json::Value;

use super::fixture::{RECORDERS, copy_program, me, play, symptoms, traces_of};
use crate::common::{Fixture, ROLE, finish, signal, until};

pub(crate) fn directory_can_stall_again_at_once() {
    let fixture = Fixture::new();
    let mut command = Command::new("timeout");
    command.args(["-s", "KILL", "30", &me(), "stall-again"]).arg(fixture.data()).env(ROLE, "1");
    assert!(command.status().unwrap().success());
}

/// Many threads make calls at once, while their stacks are captured.
pub(crate) fn program_may_be_inside_the_directory() {
    let fixture = Fixture::new();
    copy_program(me(), fixture.path("data/roles"));
    let record = ["record", "--dir", "data", "-o", "run.trace", "--", "data/roles", "many-at-once", "data"];
    finish(&mut fixture.wrapped(&["timeout", "-s", "KILL", "60"], &record)).ends(0);
}

pub(crate) fn rename_without_sync_is_found() {
    let fixture = Fixture::new();
    fixture.record("publish").json_has("syncs", 0).json_has("acks", 3);
    let ran = fixture.explore("check-publish", &[]).ends(1).json_has("verdict", "FAIL");
    let ran = ran.finds("conf holds", "fsync of conf.tmp after step 1 (write");
    let json = ran.finds("acknowledged", "fsync of the directory itself after step 2 (rename").json();
    for class in json["classes"].as_array().unwrap() {
        let profiles: Vec<&str> =
            class["profiles"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
        let unsynced_name = class["missing_sync"].as_str().is_some_and(|sync| sync.contains("directory"));
        assert!(!unsynced_name || profiles.len() == 6, "no file system keeps a name without a sync: {class}");
        let forgiven = class["symptom"].as_str().unwrap().contains("conf holds");
        assert!(profiles.contains(&"posix-strict"));
        assert!(!forgiven || class["id"] == "3-1" || profiles.contains(&"ext4"), "{class}");
    }
}

pub(crate) fn file_sync_alone_can_lose_the_rename() {
    let found = symptoms(&Fixture::of("publish-file-sync").explore("check-publish", &[]).ends(1).json());
    for (symptom, sync) in &found {
        assert!(symptom.contains("acknowledged"), "{found:#?}");
        assert!(sync.starts_with("fsync of the directory itself after step"), "{found:#?}");
    }
}

pub(crate) fn rename_with_both_syncs_passes() {
    let fixture = Fixture::of("publish-synced");
    let json = fixture.explore("check-publish", &["-k", "3"]).ends(0).json();
    assert_eq!((json["verdict"].as_str(), json["failed_states"].as_u64()), (Some("PASS"), Some(0)));
    assert!(json["distinct_states"].as_u64().unwrap() > 10);
    assert!(json["certificate"].as_str().unwrap().contains("up to 3 operations lost complete"));
}

pub(crate) fn msync_covers_only_its_range() {
    for by in RECORDERS {
        for (role, code) in [("map-record", 1), ("map-record-synced", 0)] {
            let ran = Fixture::of_with(&by, role).explore("check-map-record", &[]).ends(code);
            assert_eq!(ran.out.contains("msync of m"), code == 1, "{by:?}: {}", ran.out);
        }
    }
}

pub(crate) fn mapped_writes_are_recorded() {
    value_and_header("map", "store: a write of 8192 bytes at 0 of m");
}

pub(crate) fn io_uring_is_recorded() {
    value_and_header("ring", "a write of 5 bytes at 4096 of m");
}

/// A value and a header that marks it valid, first without a sync between them, then with one.
fn value_and_header(role: &str, recorded: &str) {
    let fixture = Fixture::of(role);
    fixture.shows(&[recorded]);
    fixture.explore("check-map", &[]).ends(1).finds("the value is not", "");
    Fixture::of(&format!("{role}-synced")).explore("check-map", &[]).ends(0);
}

pub(crate) fn write_that_missed_a_group_commit_is_found() {
    check_group_commit(&Fixture::of("group-commit"), &[]);
}

/// The correct group commit in `fixture` passes, and the buggy one fails when it is recorded with `options`.
pub(crate) fn check_group_commit(fixture: &Fixture, options: &[&str]) {
    fixture.explore("check-slots", &["--states", "600"]).ends(0);
    let buggy = Fixture::of_with(options, "group-commit-late");
    buggy.explore("check-slots", &["--fail-fast"]).ends(1).finds("is not there", "");
}

pub(crate) fn every_operation_is_recorded() {
    let fixture = Fixture::of("everything");
    fixture
        .shows(&["symlink", "link", "rename", "exchange", "zeroed", "unlink", "rmdir", "truncate", "mkdir"]);
    fixture.explore("check-nothing", &["--override-controls", "--states", "600"]).ends(0);
}

pub(crate) fn dsync_write_is_a_write_and_a_sync() {
    let fixture = Fixture::new();
    fixture.record("dsync").json_has("syncs", 9);
    fixture.explore("check-dsync", &[]).ends(0);
}

pub(crate) fn lookup_is_an_acknowledgement() {
    let fixture = Fixture::new();
    fixture.record("lookup").json_has("acks", 3);
    let shown = fixture.show();
    let lines: Vec<&str> =
        shown.lines().map(|line| line.trim_start().split_once(' ').map_or("", |l| l.1.trim())).collect();
    let place = |what: &str| {
        lines.iter().position(|line| line.contains(what)).unwrap_or_else(|| panic!("{what}: {shown}"))
    };
    assert!(place("a write of 1 bytes") < place("ack one") && place("ack one") < place("a write of 2 bytes"));
    assert!(place("a write of 2 bytes") < place("ack two words"));
}

pub(crate) fn changes_by_the_checker_are_undone() {
    Fixture::of("many").explore("check-and-meddle", &["--states", "400", "--jobs", "1"]).ends(0);
}

pub(crate) fn persistent_checker_gives_the_same_result() {
    let fixture = Fixture::of("publish");
    let one = fixture.explore("check-publish", &[]).json();
    let once = fixture.explore("serve-publish", &["--persistent"]).json();
    assert_eq!(symptoms(&one), symptoms(&once));
    assert_eq!(
        (&one["distinct_states"], &one["failed_states"]),
        (&once["distinct_states"], &once["failed_states"])
    );
    // Its death counts as a failure, and it is restarted.
    let dies = fixture.explore("serve-and-die", &["--persistent"]).json();
    assert_eq!(dies["failed_states"], one["failed_states"]);
    assert!(symptoms(&dies).iter().all(|(symptom, _)| symptom.contains("SIGABRT")), "{dies}");
}

pub(crate) fn broken_checker_is_a_harness_error() {
    let fixture = Fixture::of("publish");
    for (role, options, message) in [
        ("check-dies", &[][..], "SIGABRT"),
        ("check-hangs", &["--check-limit", "200"][..], "no answer within 200 ms"),
        ("no-such-role", &[][..], "no role"),
    ] {
        fixture.explore(role, options).ends(3).json_has("verdict", "HARNESS-BROKEN").out_has(message);
    }
    let ran = fixture.run(&["explore", "run.trace", "--check", "/no/such/program"]);
    ran.ends(3).out_has("/no/such/program: No such file");
    // Processes that a checker leaves behind are killed.
    fixture.explore("check-leaves-a-child", &["--override-controls", "--states", "60"]).ends(0);
}

pub(crate) fn same_seed_gives_the_same_states() {
    let fixture = Fixture::of("many");
    let run = |check: &str, states: &str, jobs: &str| {
        let options = ["--seed", "7", "--check", check, "--states", states, "--jobs", jobs];
        let mut json = fixture.explore_with(&options).json();
        for timed in ["seconds", "states_per_second", "first_failure_seconds"] {
            json[timed] = Value::Null;
        }
        json
    };
    let first = run("true", "150", "2");
    assert_eq!(first["distinct_states"], 150);
    assert_eq!(first, run("true", "150", "1"));
    // Failures influence what is tried next, but the assignment of states to workers must not.
    let no_hole = r#"test "$(cat * | tr -d a-z | wc -c)" = 0 || { echo a hole >&2; false; }"#;
    let first = run(no_hole, "250", "8");
    assert!(first["failed_states"].as_u64().unwrap() > 10, "{first}");
    assert_eq!(first, run(no_hole, "250", "1"));
}

pub(crate) fn state_is_replayed() {
    let fixture = Fixture::of("publish");
    let json = fixture.explore("check-publish", &[]).json();
    let class = &json["classes"].as_array().unwrap()[0];
    let id = class["id"].as_str().unwrap();
    fixture.run(&["replay", id, "run.trace", "--into", "laid"]).ends(0);
    assert!(fixture.path("laid").is_dir());
    fixture.run(&["replay", "99999", "run.trace", "--into", "other"]).ends(2).err_has("names no state");
}

pub(crate) fn recording_over_a_limit_is_not_measured() {
    let fixture = Fixture::new();
    let ran = fixture.record_with(&["--limit", "8"], "gigabytes").ends(4);
    assert!(ran.err.contains("limit of 8 MiB") && !fixture.trace().exists(), "{}", ran.err);
    fixture.record_with(&["--time-limit", "1"], "sleep").ends(4).err_has("--time-limit");
    fixture.leaves_nothing();
}

pub(crate) fn failing_workload_is_reported() {
    let fixture = Fixture::new();
    let ran = fixture.record_with(&[], "fail").ends(1).json_has("exit", 1);
    assert!(fixture.trace().exists() && ran.err.contains("on purpose"), "{}", ran.err);
    fixture.record_with(&[], "spawn").ends(0);
    until("the child lives on", || traces_of(&fixture.data()).0 == 0);
    fixture.run(&["record", "--dir", "nowhere", "-o", "t", "--", "true"]).ends(3).err_has("nowhere");
    let ran = fixture.run(&["record", "--dir", "data", "-o", "t", "--", "./no-such-program"]);
    ran.ends(1).err_has("no-such-program");
}

pub(crate) fn unreadable_recording_is_rejected() {
    let fixture = Fixture::of("publish");
    let whole = fs::read(fixture.trace()).unwrap();
    let refuse = |bytes: &[u8], message: &str| {
        fs::write(fixture.trace(), bytes).unwrap();
        fixture.run(&["show", "run.trace"]).ends(3).err_has(message);
    };
    // The seal only identifies the author, so a foreign one is not damage.
    for at in (12..44).chain(76..whole.len()) {
        let mut bytes = whole.clone();
        bytes[at] ^= 1 << (at % 8);
        let error = file::decode(&bytes[..if at % 2 == 0 { bytes.len() } else { at }], "run".as_ref());
        assert!(error.unwrap_err().to_string().contains("damaged"), "byte {at}");
    }
    refuse(&whole[..whole.len() - 1], "damaged");
    let of_version = |version: u32| [&whole[..8], &version.to_le_bytes(), &whole[12..]].concat();
    refuse(&of_version(9), "use a newer one");
    refuse(&of_version(5), "does not read any more");
    refuse(b"#!/bin/sh\n", "is not a crashcheck recording");
}

/// Starts a recording of an endless program, and an exploration with an endless checker.
fn started(fixture: &Fixture) -> [std::process::Child; 2] {
    fixture.record("publish");
    let other = fixture.path("other");
    fs::create_dir(&other).unwrap();
    let record =
        fixture.spawn(&["record", "--dir", "other", "-o", "no.trace", "--", &me(), "sleep", "other"]);
    until("the program does not start", || other.join("started").exists());
    let check = ["--check", &play("check-hangs"), "--check-limit", "600000"];
    let explore = fixture.spawn(&[&["explore", "run.trace"], &check[..]].concat());
    until("the checker does not start", || traces_of(&fixture.data()).1 > 0);
    assert!(traces_of(&other).1 > 0, "the program's mount is seen");
    [record, explore]
}

pub(crate) fn interrupt_leaves_nothing_behind() {
    let fixture = Fixture::new();
    let [mut record, mut explore] = started(&fixture);
    signal(&record, "INT");
    assert_eq!(record.wait().unwrap().code(), Some(4));
    // The checker hangs on the final state, so only the second signal stops the run.
    signal(&explore, "TERM");
    until("the second signal has no effect", || {
        signal(&explore, "TERM");
        traces_of(&fixture.data()).1 == 0
    });
    explore.wait().unwrap();
    fixture.leaves_nothing();
    assert!(fixture.path("no.trace").exists(), "an interrupted recording is kept");
}

pub(crate) fn kill_leaves_nothing_behind() {
    let fixture = Fixture::new();
    for mut child in started(&fixture) {
        signal(&child, "KILL");
        child.wait().unwrap();
    }
    fixture.leaves_nothing();
    assert!(fixture.path("other/started").exists(), "what the program wrote is there");
}

pub(crate) fn crash_during_recovery_is_found() {
    let fixture = Fixture::of("publish-synced");
    // Its recovery removes a partial value and updates an open counter in place.
    let options = ["--nested", "4", "--junit", "report.xml"];
    let json = fixture.explore("recover-in-place", &options).ends(1).json();
    let found = symptoms(&json);
    assert!(
        found.iter().all(|(symptom, _)| symptom.starts_with("after a crash within its own recovery")),
        "{found:#?}"
    );
    assert!(json["classes"][0]["id"].as_str().unwrap().contains('/'), "{json}");
    let junit = fixture.read("report.xml");
    assert!(junit.contains("<failure message=\"after a crash within its own recovery"), "{junit}");
    let ran = fixture.explore("recover-by-rename", &["--nested", "4"]).ends(0);
    assert!(ran.json()["certificate"].as_str().unwrap().contains("crashes within"), "{}", ran.out);
    // The budget covers nested crashes too, and running out is not a pass.
    let json = fixture.explore("recover-by-rename", &["--nested", "12", "--states", "60"]).ends(4).json();
    assert!((31..=60).contains(&json["distinct_states"].as_u64().unwrap()), "{json}");
    assert!(json["reason"].as_str().unwrap().contains("recoveries"), "{json}");
    let ran = fixture.explore("recover-by-rename", &["--nested", "12", "--seconds", "0"]);
    ran.ends(4).json_has("distinct_states", 0);
}

/// The first failure ends the search, and is explained.
pub(crate) fn fail_fast_stops_at_the_first_failure() {
    let fixture = Fixture::of("publish");
    let whole = fixture.explore("check-publish", &[]).json();
    let ran = fixture.explore("check-publish", &["--fail-fast", "--jobs", "1"]).ends(1);
    let (json, count) = (ran.json(), |json: &Value| json["failed_states"].as_u64().unwrap());
    // States that were already queued are reported too.
    assert!((1..=5).contains(&count(&json)) && count(&whole) > 5, "{}", ran.out);
    assert!(!symptoms(&json).is_empty());
    // More seconds than a clock can represent.
    fixture.explore("check-publish", &["--fail-fast", "--seconds", "18446744073709551615"]).ends(2);
}

pub(crate) fn options_take_units_stdin_and_tilde() {
    let fixture = Fixture::new();
    let ran = fixture.record_shell(&["--limit", "512K"], "head -c 1000000 /dev/zero > data/big").ends(4);
    ran.err_has("limit of 524288 bytes");
    fixture.record_shell(&["--time-limit", "200ms"], "sleep 600").ends(4).err_has("--time-limit");

    let fixture = Fixture::of("publish-synced");
    let piped = |arguments: &[&str]| {
        finish(fixture.command(arguments).stdin(fs::File::open(fixture.trace()).unwrap()))
    };
    let check = play("check-publish");
    let explore =
        ["explore", "-", "--check", &check, "--check-limit", "1m", "--seconds", "10m", "--states", "200"];
    piped(&explore).ends(0);
    assert_eq!(piped(&["mutate-syncs", "-", "--json", "--check", &check]).ends(0).json()["missed"], 6);
    assert_eq!(piped(&["show", "-", "--json"]).json(), fixture.run(&["show", "run.trace", "--json"]).json());
    let mut show = fixture.command(&["show", "~/run.trace"]);
    assert!(show.env("HOME", fixture.home.path()).current_dir("/").output().unwrap().status.success());
}

pub(crate) fn undetected_sync_removals_are_reported() {
    let fixture = Fixture::of("publish-synced");
    let mutate = |role: &str| fixture.run(&["mutate-syncs", "run.trace", "--json", "--check", &play(role)]);
    mutate("check-publish").ends(0).json_has("syncs", 6).json_has("missed", 6);
    mutate("check-nothing").ends(1).json_has("survivors", 6).json_has("verdict", "FAIL");
}

pub(crate) fn injected_errors_are_followed_by_crashes() {
    let fixture = Fixture::holding("conf", "value 0\n");
    let (me, check) = (me(), play("check-publish"));
    let fault = |role: &str, call: &str, error: &str| {
        let head = ["fault", "--json", "--dir", "data", "--call", call, "--error", error, "--check", &check];
        fixture.run(&[&head[..], &["--", &me, role, "data"]].concat())
    };
    // A program that exits on the first error leaves a valid state.
    let ran = fault("publish-synced", "fsync", "EIO").ends(0).json_has("calls", 6);
    assert!(ran.json()["runs"].as_array().unwrap().iter().all(|run| run["exit"] == 1), "{}", ran.out);
    // One that retries the sync wrongly believes that its data is durable.
    fault("publish-and-retry", "fsync", "EIO").ends(1);
    fault("publish-synced", "write", "short").ends(0);
    assert_eq!(fixture.read("data/conf"), "value 0\n", "the directory is not touched");
    fault("publish-synced", "fsync", "EOOPS").ends(2);
}
