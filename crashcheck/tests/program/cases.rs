//! The list of all test cases, and the basic ones. Each runs in its own directory and leaves nothing behind.

use std::fs;
use std::process::{Command, Stdio};
use std::time::Instant;

use serde_json::Value;

use super::tool::{Bench, me, play, signal, traces_of, until};
use super::{
    alone, apart, attacks, causes, controls, fuzzed, holes, hostile, killed, manners, mount, others, pages,
    promises, quick, scripts, talk, unmapping, words,
};

/// The cases by name.
pub(crate) const CASES: &[(&str, fn())] = &[
    ("a_rename_without_a_sync_is_found_and_the_sync_is_named", rename_without_sync),
    ("a_file_sync_alone_leaves_the_name_in_doubt", rename_with_file_sync),
    ("a_rename_with_both_syncs_passes", rename_with_syncs),
    ("options_take_units_a_dash_and_a_tilde", typed_values),
    ("stores_into_a_mapping_are_recorded", mapping),
    ("an_msync_covers_its_range_alone", msync_ranges),
    ("threads_that_unmap_beside_calls_are_recorded", unmapping::is_recorded),
    ("threads_that_unmap_for_ever_end_at_the_time_limit", unmapping::is_ended),
    ("calls_of_an_io_uring_are_recorded", ring),
    ("a_write_that_came_too_late_for_a_sync_of_another_thread_is_found", threads),
    ("every_operation_is_recorded", everything),
    ("a_synced_write_is_a_write_and_a_sync", synced_writes),
    ("a_lookup_is_an_acknowledgement", lookups),
    ("what_a_checker_changes_is_undone", meddling),
    ("a_checker_shares_no_place_for_temporary_files", apart::places),
    ("what_is_mounted_in_such_a_place_stays_there", apart::mounts_within),
    ("without_layers_it_is_told_what_is_shared", apart::no_layers),
    ("a_persistent_checker_says_the_same", persistent),
    ("a_checker_that_crashes_or_hangs_is_a_failure_of_the_control", broken_checkers),
    ("the_same_seed_gives_the_same_states", determinism),
    ("a_state_is_laid_out_again", replay),
    ("a_recording_that_is_too_long_is_not_measured", limits),
    ("a_mount_finds_the_planted_bug_alone", mount::finds_the_planted_bug_alone),
    ("a_mount_goes_on_from_what_is_left", mount::goes_on_from_what_is_left),
    ("a_mount_keeps_earlier_promises", mount::keeps_earlier_promises),
    ("a_mount_stops_all_nodes_at_once", mount::stops_all_nodes_at_once),
    ("a_mount_takes_several_directories", mount::of_several_directories),
    ("a_mount_hangs_syncs_and_flips_bits", mount::hangs_and_flips),
    ("a_mount_fails_calls_and_fills_up", mount::with_errors),
    ("a_mount_is_cut_or_ended_from_outside", mount::from_outside),
    ("holes_cost_nothing", holes::cost_nothing),
    ("the_limit_is_for_all_that_is_held", holes::limits),
    ("a_workload_that_fails_or_leaves_children_is_reported", failures),
    ("a_recording_that_cannot_be_read_is_refused", refusals),
    ("a_directory_that_is_made_anew_is_not_touched", attacks::another_directory),
    ("a_strangers_recording_is_shown_where_the_user_says", attacks::strangers_recordings),
    ("a_directorys_name_is_a_word_of_the_shell", attacks::words_of_a_shell),
    ("a_recording_that_no_recorder_made_is_refused", attacks::impossible_recordings),
    ("modes_let_nobody_else_in", attacks::modes),
    ("a_page_has_every_class_and_needs_nothing_else", pages::page),
    ("a_page_has_every_verdict", pages::other_pages),
    ("a_sync_of_everything_is_seen_by_tracing", pages::whole_syncs),
    ("a_sync_of_another_file_system_is_none", pages::foreign_syncs),
    ("a_traced_program_is_as_it_was", pages::traced_programs),
    ("a_crash_within_the_checkers_recovery_is_found", nested),
    ("the_first_failure_may_end_it", fail_fast),
    ("a_sync_that_nothing_misses_is_named", dropped_syncs),
    ("a_failing_call_is_followed_by_crashes", failing_calls),
    ("one_command_finds_a_fault_without_a_checker", quick::without_a_checker),
    ("one_command_looks_at_a_program_that_runs_once", quick::of_a_command_that_runs_once),
    ("generated_workloads_find_the_minimal_program", fuzzed::find_the_minimal_program),
    ("generated_workloads_blame_no_store_for_its_adapter", fuzzed::blame_no_store_for_its_adapter),
    ("one_command_says_what_two_say", quick::as_two_commands),
    ("a_recording_of_nothing_is_no_pass", quick::of_nothing_is_no_pass),
    ("who_only_gives_the_name_is_shown_a_first_finding", quick::by_who_only_gives_the_name),
    ("a_program_that_does_not_open_needs_no_oracle", promises::opens),
    ("an_sqlite_file_is_asked_whether_it_is_whole", promises::sqlite),
    ("a_dump_is_held_against_what_was_announced", promises::dumps),
    ("what_is_known_is_no_finding_and_what_is_new_is", promises::ratchet),
    ("one_cause_is_one_class_in_a_mapping_that_nobody_syncs", causes::mapped_log),
    ("one_cause_is_one_class_whatever_is_said_of_it", causes::few_classes),
    ("names_with_a_random_part_are_known_again", causes::random_names),
    ("a_finding_has_the_profiles_of_the_state_that_is_shown", causes::profiles),
    ("what_needs_a_torn_sector_is_told_apart", causes::torn_sectors),
    ("random_states_end_when_nothing_new_comes", promises::exhausted),
    ("a_search_goes_on_where_it_ended", promises::resumed),
    ("a_search_that_ended_early_is_no_pass", promises::cut_short),
    ("a_checker_that_does_not_read_is_not_waited_for", talk::deaf),
    ("an_answer_that_nobody_asked_for_is_refused", talk::unasked),
    ("a_checker_that_talks_for_ever_is_bounded", talk::endless),
    ("a_program_that_talks_for_ever_is_bounded", talk::endless_programs),
    ("calls_alone_tell_the_same_steps_as_a_file_system", alone::same_steps),
    ("calls_alone_tell_what_threads_do_side_by_side", alone::threads),
    ("stores_are_found_by_comparison", alone::stores),
    ("a_ring_is_refused_or_nothing_is_measured", alone::rings),
    ("a_write_to_a_closed_descriptor_is_an_acknowledgement", alone::closed_descriptors),
    ("files_come_from_outside_and_leave", alone::foreign_files),
    ("anybody_may_record_by_calls_alone", alone::as_anybody),
    ("calls_alone_leave_nothing_behind", alone::ends),
    ("a_program_that_may_not_be_traced_ends_in_time", alone::untraceable),
    ("a_finding_names_the_place_in_the_program", alone::call_sites),
    ("places_in_a_debug_build_of_rust", scripts::rust),
    ("places_in_python", scripts::python),
    ("places_in_node", scripts::node),
    ("a_forked_checker_is_as_one_that_is_started_anew", scripts::forked),
    ("controls_pass_under_all_profiles", controls::pass),
    ("a_repair_of_a_torn_state_is_cut_too", controls::repairs),
    ("a_directory_has_one_recorder", attacks::second_recorder),
    ("a_thread_may_become_another_program", alone::threads_that_exec),
    ("a_file_that_has_changed_names_nothing", alone::other_files),
    ("stacks_are_left_out_if_asked", alone::no_stacks),
    ("no_place_that_this_run_needs_shows_states", hostile::places),
    ("a_working_directorys_name_is_no_command", hostile::names_are_no_commands),
    ("a_small_recording_takes_little_memory", hostile::small_files),
    ("directories_that_are_moved_for_ever_hold_nobody_up", hostile::endless_moves),
    ("a_key_that_others_could_have_put_there_seals_nothing", hostile::keys_of_others),
    ("zeros_that_were_written_are_read_again", hostile::zeros_come_back),
    ("the_recorder_keeps_its_mask_and_follows_no_link", hostile::private_files),
    ("another_user_records_and_checks_without_rights", hostile::without_rights),
    ("a_changed_recording_is_an_error_or_bounded", hostile::mutations),
    ("nothing_that_a_terminal_obeys_comes_through", words::odd_words),
    ("a_mistake_is_told_the_next_step", manners::mistakes),
    ("steps_and_states_are_told_to_scripts", manners::scripts),
    ("progress_and_colours_are_for_terminals", manners::terminals),
    ("an_interrupt_leaves_nothing_behind", interrupts),
    ("who_is_run_has_no_right_over_the_machine_and_a_checker_sees_nobody", hostile::machine_and_processes),
    ("states_are_laid_out_with_the_rights_of_who_goes_on_beside", hostile::files_of_another),
    ("a_subject_has_no_right_of_roots", others::rightless),
    ("a_subject_ends_with_the_tool", others::ends),
    ("a_directory_can_stall_again_at_once", stalls),
    ("the_program_may_lie_in_the_directory", program_within),
    ("a_kill_leaves_nothing_behind", kills),
    ("a_kill_at_any_moment_leaves_nothing_behind", killed::any_moment),
    ("an_orphan_does_not_ask_to_be_traced", killed::orphan),
];

pub(crate) fn symptoms(json: &Value) -> Vec<(String, String)> {
    let classes = json["classes"].as_array().cloned().unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or("none").to_owned();
    classes.iter().map(|class| (text(&class["symptom"]), text(&class["missing_sync"]))).collect()
}

fn stalls() {
    let bench = Bench::new();
    let mut command = Command::new("timeout");
    command.args(["-s", "KILL", "30", &me(), "stall-again"]).arg(bench.data()).env(crate::ROLE, "1");
    assert!(command.status().unwrap().success());
}

/// Many threads make calls at once, while their stacks are captured.
fn program_within() {
    let bench = Bench::new();
    fs::copy(me(), bench.data().join("roles")).unwrap();
    let mut command = Command::new("timeout");
    command.args(["-s", "KILL", "60", env!("CARGO_BIN_EXE_crashcheck"), "record", "--dir", "data"]);
    command.args(["-o", "run.trace", "--", "data/roles", "many-at-once", "data"]);
    let status = command.current_dir(bench.home.path()).env(crate::ROLE, "1").status().unwrap();
    assert!(status.success(), "{status}");
}

fn rename_without_sync() {
    let bench = Bench::new();
    let begun = Instant::now();
    let recorded = bench.record("publish");
    assert_eq!((recorded["syncs"].as_u64(), recorded["acks"].as_u64()), (Some(0), Some(3)));
    let ran = bench.explore("check-publish", &[]).ends(1);
    println!("  first finding {:.2} s after the command began", begun.elapsed().as_secs_f64());
    let json = ran.json();
    assert_eq!(json["verdict"], "FAIL");
    let found = symptoms(&json);
    let is_found = |symptom: &str, sync: &str| {
        found.iter().any(|(said, missing)| said.contains(symptom) && missing.starts_with(sync))
    };
    assert!(is_found("conf holds", "fsync of conf.tmp after step 1 (write"), "{found:#?}");
    assert!(is_found("acknowledged", "fsync of the directory itself after step 2 (rename"), "{found:#?}");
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

fn rename_with_file_sync() {
    let bench = Bench::of("publish-file-sync");
    let json = bench.explore("check-publish", &[]).json();
    let found = symptoms(&json);
    assert!(
        !found.is_empty() && found.iter().all(|(symptom, _)| symptom.contains("acknowledged")),
        "{found:#?}"
    );
    assert!(
        found.iter().all(|(_, sync)| sync.starts_with("fsync of the directory itself after step")),
        "{found:#?}"
    );
}

fn rename_with_syncs() {
    let bench = Bench::of("publish-synced");
    let json = bench.explore("check-publish", &["-k", "3"]).ends(0).json();
    assert_eq!((json["verdict"].as_str(), json["failed_states"].as_u64()), (Some("PASS"), Some(0)));
    assert!(json["distinct_states"].as_u64().unwrap() > 10);
    assert!(json["certificate"].as_str().unwrap().contains("up to 3 operations lost complete"));
}

fn msync_ranges() {
    for by in ["fuse", "ptrace"] {
        for (role, code) in [("map-record", 1), ("map-record-synced", 0)] {
            let bench = Bench::new();
            bench.record_with(&["--by", by], role).ends(0);
            let ran = bench.explore("check-map-record", &[]).ends(code);
            assert_eq!(ran.out.contains("msync of m"), code == 1, "{by}: {}", ran.out);
        }
    }
}

fn mapping() {
    value_and_header("map", "store: a write of 8192 bytes at 0 of m");
}

fn ring() {
    value_and_header("ring", "a write of 5 bytes at 4096 of m");
}

/// A value and a header that marks it valid, first without a sync between them, then with one.
fn value_and_header(role: &str, recorded: &str) {
    let bench = Bench::of(role);
    let ran = bench.explore("check-map", &[]);
    assert_eq!(ran.code, 1, "{}{}\n{}", ran.out, ran.err, bench.show());
    assert!(bench.show().contains(recorded), "{}", bench.show());
    let found = symptoms(&ran.json());
    assert!(found.iter().any(|(symptom, _)| symptom.contains("the value is not")), "{found:#?}");
    let bench = Bench::of(&format!("{role}-synced"));
    let ran = bench.explore("check-map", &[]);
    assert_eq!(ran.code, 0, "{}{}\n{}", ran.out, ran.err, bench.show());
}

fn threads() {
    let bench = Bench::of("group-commit");
    let states = ["--states", "600"];
    bench.explore("check-slots", &states).ends(0);
    let bench = Bench::of("group-commit-late");
    let json = bench.explore("check-slots", &states).ends(1).json();
    assert!(symptoms(&json)[0].0.contains("is not there"), "{json}");
}

fn everything() {
    let bench = Bench::of("everything");
    let shown = bench.show();
    for what in ["symlink", "link", "rename", "exchange", "zeroed", "unlink", "rmdir", "truncate", "mkdir"] {
        assert!(shown.contains(what), "{what} is not in\n{shown}");
    }
    bench.explore("check-nothing", &["--states", "600"]).ends(0);
}

fn synced_writes() {
    let bench = Bench::new();
    let recorded = bench.record("dsync");
    assert_eq!(recorded["syncs"], 9, "{}", bench.show());
    bench.explore("check-dsync", &[]).ends(0);
}

fn lookups() {
    let bench = Bench::new();
    let recorded = bench.record("lookup");
    assert_eq!(recorded["acks"], 3);
    let shown = bench.show();
    let lines: Vec<&str> =
        shown.lines().map(|line| line.trim_start().split_once(' ').map_or("", |l| l.1.trim())).collect();
    let place = |what: &str| {
        lines.iter().position(|line| line.contains(what)).unwrap_or_else(|| panic!("{what}: {shown}"))
    };
    assert!(place("a write of 1 bytes") < place("ack one") && place("ack one") < place("a write of 2 bytes"));
    assert!(place("a write of 2 bytes") < place("ack two words"));
}

fn meddling() {
    let bench = Bench::of("many");
    bench.explore("check-and-meddle", &["--states", "400", "--jobs", "1"]).ends(0);
}

fn persistent() {
    let bench = Bench::of("publish");
    let one = bench.explore("check-publish", &[]).json();
    let once = bench.explore("serve-publish", &["--persistent"]).json();
    assert_eq!(symptoms(&one), symptoms(&once));
    assert_eq!(
        (&one["distinct_states"], &one["failed_states"]),
        (&once["distinct_states"], &once["failed_states"])
    );
    // Its death counts as a failure, and it is restarted.
    let dies = bench.explore("serve-and-die", &["--persistent"]).json();
    assert_eq!(dies["failed_states"], one["failed_states"]);
    assert!(symptoms(&dies).iter().all(|(symptom, _)| symptom.contains("SIGABRT")), "{dies}");
}

fn broken_checkers() {
    let bench = Bench::of("publish");
    for (role, options, says) in [
        ("check-dies", &[][..], "SIGABRT"),
        ("check-hangs", &["--check-limit", "200"][..], "no answer within 200 ms"),
        ("no-such-role", &[][..], "no role"),
    ] {
        let ran = bench.explore(role, options);
        assert_eq!(ran.code, 3, "{role}: {}{}", ran.out, ran.err);
        assert_eq!(ran.json()["verdict"], "HARNESS-BROKEN");
        assert!(ran.out.contains(says), "{}", ran.out);
    }
    let ran = bench.run(&["explore", "run.trace", "--check", "/no/such/program"]);
    assert_eq!(ran.code, 3);
    assert!(ran.out.contains("/no/such/program: No such file"), "{}{}", ran.out, ran.err);
    // Processes that a checker leaves behind are killed.
    bench.explore("check-leaves-a-child", &["--states", "60"]).ends(0);
}

fn determinism() {
    let bench = Bench::of("many");
    let run = |check: &str, states: &str, jobs: &str| {
        let options = ["--json", "--seed", "7", "--check", check, "--states", states, "--jobs", jobs];
        let mut json = bench.run(&[&["explore", "run.trace"], &options[..]].concat()).json();
        for timed in ["seconds", "states_per_second", "first_failure_seconds"] {
            json[timed] = Value::Null;
        }
        json
    };
    let first = run("true", "500", "2");
    assert_eq!(first["distinct_states"], 500);
    assert_eq!(first, run("true", "500", "1"));
    // Failures influence what is tried next, but the assignment of states to workers must not.
    let no_hole = r#"test "$(cat * | tr -d a-z | wc -c)" = 0 || { echo a hole >&2; false; }"#;
    let first = run(no_hole, "250", "8");
    assert!(first["failed_states"].as_u64().unwrap() > 10, "{first}");
    assert_eq!(first, run(no_hole, "250", "1"));
}

fn replay() {
    let bench = Bench::of("publish");
    let json = bench.explore("check-publish", &[]).json();
    let class = &json["classes"].as_array().unwrap()[0];
    let id = class["id"].as_str().unwrap();
    bench.run(&["replay", id, "run.trace", "--into", "laid"]).ends(0);
    assert!(bench.home.path().join("laid").is_dir());
    let other = bench.run(&["replay", "99999", "run.trace", "--into", "other"]);
    assert_eq!(other.code, 2);
    assert!(other.err.contains("names no state"), "{}", other.err);
}

fn limits() {
    let bench = Bench::new();
    let ran = bench.record_with(&["--limit", "8"], "gigabytes").ends(4);
    assert!(ran.err.contains("limit of 8 MiB") && !bench.trace().exists(), "{}", ran.err);
    let ran = bench.record_with(&["--time-limit", "1"], "sleep").ends(4);
    assert!(ran.err.contains("--time-limit"), "{}", ran.err);
    until("processes or mounts are left", || traces_of(bench.home.path()) == (0, 0));
}

fn failures() {
    let bench = Bench::new();
    let ran = bench.record_with(&[], "fail");
    assert_eq!((ran.code, ran.json()["exit"].as_i64()), (1, Some(1)), "{}{}", ran.out, ran.err);
    assert!(bench.trace().exists() && ran.err.contains("on purpose"), "{}", ran.err);
    bench.record_with(&[], "spawn").ends(0);
    until("the child lives on", || traces_of(&bench.data()).0 == 0);
    let ran = bench.run(&["record", "--dir", "nowhere", "-o", "t", "--", "true"]);
    assert_eq!(ran.code, 3);
    assert!(ran.err.contains("nowhere"), "{}", ran.err);
    let ran = bench.run(&["record", "--dir", "data", "-o", "t", "--", "./no-such-program"]);
    assert_eq!(ran.code, 1);
    assert!(ran.err.contains("no-such-program"), "{}", ran.err);
}

fn refusals() {
    let bench = Bench::of("publish");
    let whole = fs::read(bench.trace()).unwrap();
    let refuse = |bytes: &[u8], says: &str| {
        fs::write(bench.trace(), bytes).unwrap();
        let ran = bench.run(&["show", "run.trace"]);
        assert_eq!(ran.code, 3, "{}", ran.out);
        assert!(ran.err.contains(says), "{}", ran.err);
    };
    // The seal only identifies the author, so a foreign one is not damage.
    for at in (12..44).chain(76..whole.len()) {
        let mut bytes = whole.clone();
        bytes[at] ^= 1 << (at % 8);
        refuse(&bytes[..if at % 2 == 0 { bytes.len() } else { at }], "damaged");
    }
    let of_version = |version: u32| [&whole[..8], &version.to_le_bytes(), &whole[12..]].concat();
    refuse(&of_version(7), "use a newer one");
    refuse(&of_version(5), "does not read any more");
    refuse(b"#!/bin/sh\n", "is not a crashcheck recording");
}

/// Starts a recording of an endless program, and an exploration with an endless checker.
fn started(bench: &Bench) -> [std::process::Child; 2] {
    bench.record("publish");
    let other = bench.home.path().join("other");
    fs::create_dir(&other).unwrap();
    let start = |arguments: &[&str]| {
        bench.command(arguments).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
    };
    let record = start(&["record", "--dir", "other", "-o", "no.trace", "--", &me(), "sleep", "other"]);
    until("the program does not start", || other.join("started").exists());
    let check = ["--check", &play("check-hangs"), "--check-limit", "600000"];
    let explore = start(&[&["explore", "run.trace"], &check[..]].concat());
    until("the checker does not start", || traces_of(&bench.data()).1 > 0);
    assert!(traces_of(&other).1 > 0, "the program's mount is seen");
    [record, explore]
}

fn interrupts() {
    let bench = Bench::new();
    let [mut record, mut explore] = started(&bench);
    assert!(signal(&record, "INT"));
    assert_eq!(record.wait().unwrap().code(), Some(4));
    // The checker hangs on the final state, so only the second signal stops the run.
    assert!(signal(&explore, "TERM"));
    until("the second signal has no effect", || {
        let _ = signal(&explore, "TERM");
        traces_of(&bench.data()).1 == 0
    });
    explore.wait().unwrap();
    until("processes or mounts are left", || traces_of(bench.home.path()) == (0, 0));
    assert!(!bench.home.path().join("no.trace").exists());
}

fn kills() {
    let bench = Bench::new();
    for mut child in started(&bench) {
        assert!(signal(&child, "KILL"));
        child.wait().unwrap();
    }
    until("processes or mounts are left", || traces_of(bench.home.path()) == (0, 0));
    assert!(bench.home.path().join("other/started").exists(), "what the program wrote is there");
}

fn nested() {
    let bench = Bench::of("publish-synced");
    // Its recovery removes a partial value and updates an open counter in place.
    let options = ["--nested", "12", "--junit", "report.xml"];
    let json = bench.explore("recover-in-place", &options).ends(1).json();
    let found = symptoms(&json);
    assert!(
        found.iter().all(|(symptom, _)| symptom.starts_with("after a crash within its own recovery")),
        "{found:#?}"
    );
    assert!(json["classes"][0]["id"].as_str().unwrap().contains('/'), "{json}");
    let junit = bench.read("report.xml");
    assert!(junit.contains("<failure message=\"after a crash within its own recovery"), "{junit}");
    let ran = bench.explore("recover-by-rename", &["--nested", "12"]).ends(0);
    assert!(ran.json()["certificate"].as_str().unwrap().contains("crashes within"), "{}", ran.out);
    // The budget covers nested crashes too, and running out is not a pass.
    let ran = bench.explore("recover-by-rename", &["--nested", "12", "--states", "60"]);
    let json = ran.json();
    assert!((31..=60).contains(&json["distinct_states"].as_u64().unwrap()), "{}", ran.out);
    assert_eq!(ran.code, 4, "{}{}", ran.out, ran.err);
    assert!(json["reason"].as_str().unwrap().contains("recoveries"), "{json}");
    let ran = bench.explore("recover-by-rename", &["--nested", "12", "--seconds", "0"]);
    assert_eq!((ran.code, &ran.json()["distinct_states"]), (4, &0.into()), "{}{}", ran.out, ran.err);
}

/// The first failure ends the search, and is explained.
fn fail_fast() {
    let bench = Bench::of("publish");
    let whole = bench.explore("check-publish", &[]).json();
    let ran = bench.explore("check-publish", &["--fail-fast", "--jobs", "1"]).ends(1);
    let (json, count) = (ran.json(), |json: &Value| json["failed_states"].as_u64().unwrap());
    // States that were already queued are reported too.
    assert!((1..=5).contains(&count(&json)) && count(&whole) > 5, "{}", ran.out);
    assert!(!symptoms(&json).is_empty());
    // More seconds than a clock can represent.
    bench.explore("check-publish", &["--fail-fast", "--seconds", "18446744073709551615"]).ends(2);
}

fn typed_values() {
    let bench = Bench::new();
    let ran = bench.record_shell(&["--limit", "512K"], "head -c 1000000 /dev/zero > data/big").ends(4);
    assert!(ran.err.contains("limit of 0.5 MiB"), "{}", ran.err);
    let ran = bench.record_shell(&["--time-limit", "200ms"], "sleep 600").ends(4);
    assert!(ran.err.contains("--time-limit"), "{}", ran.err);

    let bench = Bench::of("publish-synced");
    let piped = |arguments: &[&str]| -> super::tool::Ran {
        let mut command = bench.command(arguments);
        command.stdin(fs::File::open(bench.trace()).unwrap()).output().unwrap().into()
    };
    let check = play("check-publish");
    let explore =
        ["explore", "-", "--check", &check, "--check-limit", "1m", "--seconds", "10m", "--states", "200"];
    piped(&explore).ends(0);
    assert_eq!(piped(&["mutate-syncs", "-", "--json", "--check", &check]).ends(0).json()["missed"], 6);
    assert_eq!(piped(&["show", "-", "--json"]).json(), bench.run(&["show", "run.trace", "--json"]).json());
    let mut show = bench.command(&["show", "~/run.trace"]);
    assert!(show.env("HOME", bench.home.path()).current_dir("/").output().unwrap().status.success());
}

fn dropped_syncs() {
    let bench = Bench::of("publish-synced");
    let mutate = |role: &str| bench.run(&["mutate-syncs", "run.trace", "--json", "--check", &play(role)]);
    let ran = mutate("check-publish").ends(0);
    assert_eq!((&ran.json()["syncs"], &ran.json()["missed"]), (&6.into(), &6.into()));
    let ran = mutate("check-nothing");
    assert_eq!((ran.code, &ran.json()["survivors"]), (1, &6.into()), "{}", ran.out);
}

fn failing_calls() {
    let bench = Bench::new();
    fs::write(bench.data().join("conf"), "value 0\n").unwrap();
    let (me, check) = (me(), play("check-publish"));
    let fault = |role: &str, call: &str, error: &str| {
        let head = ["fault", "--json", "--dir", "data", "--call", call, "--error", error, "--check", &check];
        bench.run(&[&head[..], &["--", &me, role, "data"]].concat())
    };
    // A program that exits on the first error leaves a valid state.
    let ran = fault("publish-synced", "fsync", "EIO");
    assert_eq!((ran.code, &ran.json()["calls"]), (0, &6.into()), "{}{}", ran.out, ran.err);
    assert!(ran.json()["runs"].as_array().unwrap().iter().all(|run| run["exit"] == 1), "{}", ran.out);
    // One that retries the sync wrongly believes that its data is durable.
    fault("publish-and-retry", "fsync", "EIO").ends(1);
    fault("publish-synced", "write", "short").ends(0);
    assert_eq!(bench.read("data/conf"), "value 0\n", "the directory is not touched");
    assert_eq!(fault("publish-synced", "fsync", "EOOPS").code, 2);
}
