//! A test of durability that could not have failed does not pass, and a test of consistency alone says what it is.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;

use serde_json::json;

use super::fixture::RECORDERS;
use crate::common::{Fixture, Ran, finish};

/// Requires that every acknowledged text is a line of the log.
const DURABLE: &str = r#"for n in $(cat "$CRASHCHECK_ACKS"); do grep -qx "$n" wal/log || exit 1; done"#;

/// Syncs the log, and then acknowledges the line.
const SYNC_AND_ACK: &str = "sync data/wal/log; echo durable-ack $n";

/// A store that appends two lines to its log, and runs `after` for each.
fn store(after: &str) -> String {
    format!("echo running >data/pid; for n in 1 2; do echo $n >>data/wal/log; {after}; done")
}

fn with_log() -> Fixture {
    let fixture = Fixture::new();
    fs::create_dir(fixture.path("data/wal")).unwrap();
    fixture.write("data/wal/log", "");
    fixture
}

/// A fixture whose log is behind a link that leaves the directory.
fn with_log_outside() -> Fixture {
    let fixture = Fixture::new();
    fs::create_dir(fixture.path("wal")).unwrap();
    fixture.write("wal/log", "");
    symlink(fixture.path("wal"), fixture.path("data/wal")).unwrap();
    fixture
}

fn test(fixture: &Fixture, options: &[&str], script: &str) -> Ran {
    let head = ["test", "--json", "--tears", "0", "-k", "1", "--dir", "data"];
    fixture.run(&[&head, options, &["--", "sh", "-c", script]].concat())
}

/// Tests a script that starts with an empty log, with [`DURABLE`] as the checker.
fn test_durable(script: &str) -> Ran {
    test(&with_log(), &["--check", DURABLE], script)
}

#[track_caller]
fn passes(ran: Ran, durability: &str) -> Ran {
    assert_eq!(ran.json()["coverage"]["durability"], durability, "{}", ran.out);
    ran.ends(0)
}

/// Asserts that a corrected setup passes if the store syncs its log, and fails if it does not.
#[track_caller]
fn is_sound(fixture: fn() -> Fixture, options: &[&str]) {
    passes(test(&fixture(), options, &store(SYNC_AND_ACK)), "tested");
    test(&fixture(), &[options, &["--fail-fast"]].concat(), &store("echo durable-ack $n")).ends(1);
}

pub(crate) fn pass_names_the_control_that_was_caught() {
    let script = store(SYNC_AND_ACK);
    for check in [&["--check", DURABLE][..], &["--expect", "files"]] {
        let ran = passes(test(&with_log(), check, &script), "tested");
        let control = "the state at acknowledgement 1 with 2 acknowledgements";
        assert_eq!(ran.json()["coverage"]["controls"], json!([{ "control": control, "caught": true }]));
        ran.out_has(&format!("the durability of 2 acknowledgements; negative control caught: {control}\n"));
    }
}

pub(crate) fn pass_names_a_control_that_was_missed() {
    let script = store(SYNC_AND_ACK);
    for (check, is_missed) in [(DURABLE.replace("cat", "head -n 1"), true), (DURABLE.to_owned(), false)] {
        let ran = passes(test(&with_log(), &["--check", &check], &script), "tested");
        assert_eq!(
            ran.out.contains("note: the checker accepted the state at acknowledgement 1 with 2"),
            is_missed
        );
    }
}

pub(crate) fn unrecognised_acknowledgements_do_not_pass() {
    for (ack, hint) in [
        ("echo INFO durable-ack $n", "line \"INFO durable-ack 1\" is no acknowledgement"),
        ("echo durable_ack $n >&2", "line \"durable_ack 1\""),
        ("echo durable-ack: $n", "line \"durable-ack: 1\""),
        ("echo stored $n", "print `durable-ack TEXT`"),
        ("echo durable-ack $n >/dev/null", "print `durable-ack TEXT`"),
    ] {
        test_durable(&store(ack)).ends(4).out_has(hint);
    }
    is_sound(with_log, &["--check", DURABLE]);
    let persistent = r#"while read -r state; do ok=true
        case $state in *'"acks":["1","2"]'*) grep -q 2 "$CRASHCHECK_DIR/wal/log" || ok=false ;; esac
        echo "{\"ok\": $ok}"; done"#;
    test(&with_log(), &["--persistent", "--check", persistent], &store("echo durable-ack: $n")).ends(4);
    is_sound(with_log, &["--persistent", "--check", persistent]);
    // The built-in check, and one that looks for one particular acknowledgement.
    for check in
        [["--expect", "files"], ["--check", r#"! grep -qx 2 "$CRASHCHECK_ACKS" || grep -q 2 wal/log"#]]
    {
        test(&with_log(), &check, &store("echo durable-ack: $n")).ends(4).out_has("is no acknowledgement");
        is_sound(with_log, &check);
    }
}

pub(crate) fn acknowledgement_is_not_dropped_silently() {
    let script = |last: &str| format!("{}; echo 3 >>data/wal/log; {last}", store(SYNC_AND_ACK));
    test_durable(&script("printf 'durable-ack 3'")).ends(1);
    test_durable(&script("echo durable_ack 3")).ends(4);
    test_durable(&script("sync data/wal/log; echo durable_ack 3"))
        .ends(0)
        .out_has("note: line \"durable_ack 3\"");
    test_durable(&script("echo progress... durable-ack 3"))
        .ends(4)
        .out_has("line \"progress... durable-ack 3\" is no acknowledgement");
    // The shell's trace repeats each acknowledgement with a prefix.
    let traced = format!("set -x; {}", script("sync data/wal/log; echo durable-ack 3"));
    assert!(!passes(test_durable(&traced), "tested").out.contains("is no ack"));
}

pub(crate) fn working_directory_and_failed_clone_are_recorded() {
    let fixture = with_log();
    fixture.write("source", "1\n");
    for by in RECORDERS {
        fixture.write("data/wal/log", "");
        let script = "cp ../source wal/log; sync wal/log; echo durable-ack 1";
        let words = ["--dir", ".", "--check", DURABLE, "--", "sh", "-c", script];
        let mut command = fixture.command(&[&["test", "--json"], &by[..], &words].concat());
        let ran = finish(command.current_dir(fixture.data()));
        // On a file system with reflinks, the clone succeeds.
        let clone = ["--reflink=always", "source", "clone"];
        let has_reflinks = || finish(Command::new("cp").args(clone).current_dir(&fixture.home)).code == 0;
        if !ran.out.contains("cloned") || !has_reflinks() {
            passes(ran, "tested");
        }
    }
}

pub(crate) fn buffered_acknowledgements_are_pointed_out() {
    let script = format!("{}; sync data/wal/log; seq -f 'durable-ack %g' 2", store(":"));
    passes(test_durable(&script), "all-at-once").out_has("flush each line");
    let flushed = store(SYNC_AND_ACK);
    assert!(!passes(test_durable(&flushed), "tested").out.contains("flush each line"));
}

pub(crate) fn data_outside_the_directory_does_not_pass() {
    let script = store("echo durable-ack $n");
    for by in RECORDERS {
        let fixture = with_log_outside();
        let ran = test(&fixture, &[&by[..], &["-o", "run.trace", "--check", DURABLE]].concat(), &script);
        let cause = format!("outside the directory, to {}", fixture.path("wal/log").display());
        ran.ends(4).out_has(&cause);
        fixture.check(DURABLE, &[]).ends(4).out_has(&cause);
        assert_eq!(fixture.read("wal/log"), "1\n2\n");
    }
    // The initial state fails for the lack of another file, and the log is replaced by a rename.
    let check = r#"[ ! -s "$CRASHCHECK_ACKS" ] || { [ -e pid ] && grep -q 2 wal/log; }"#;
    let script = "for n in 1 2; do echo $n >data/pid; sync data; echo $n >wal/new; mv wal/new wal/log; echo durable-ack $n; done";
    test(&with_log_outside(), &["--check", check], script).ends(4).out_has("wal/log: if there are several");
    let options = ["--dir", "wal", "--check", &format!("cd data; {check}")];
    let synced = script.replace("mv wal/new wal/log", "sync wal/new; mv wal/new wal/log; sync wal");
    let synced = synced.replace("for n in 1 2", "for n in 2 22");
    passes(test(&with_log_outside(), &options, &synced), "tested");
}

pub(crate) fn check_that_cannot_miss_a_write_does_not_pass() {
    let script = store("echo durable-ack $n");
    let used = with_log();
    used.write("data/wal/log", "1\n2\n");
    test(&used, &["--check", DURABLE], &script).ends(4).out_has("start from a directory that lacks it");
    let replaced = with_log();
    replaced.write("data/conf", "new\n");
    let is_saved = r#"! grep -q saved "$CRASHCHECK_ACKS" || grep -q new conf"#;
    let save = "cd data; echo new >tmp; sync tmp; mv tmp conf; echo durable-ack saved";
    test(&replaced, &["--check", is_saved], save).ends(4).out_has("start from a directory that lacks it");
    test(&replaced, &["--check", is_saved], &format!("{save} >/dev/null"))
        .ends(4)
        .out_has("nothing was acknowledged");
    let logged = format!("echo started >>data/app.log; {save}");
    test(&replaced, &["--check", is_saved], &logged).ends(4).out_has("start from a directory that lacks it");
    replaced.write("data/conf", "old\n");
    passes(test(&replaced, &["--check", is_saved], &logged.replace("conf;", "conf; sync .;")), "tested");
    test(&with_log(), &["--ignore", "*"], &script).ends(2).err_has("leaves nothing to test");
    let piped = with_log();
    piped.write("verify", DURABLE);
    fs::set_permissions(piped.path("verify"), PermissionsExt::from_mode(0o755)).unwrap();
    test(&piped, &["--check", "./verify|cat"], &script).ends(4).out_has("it also accepts garbage");
    let swallowed = format!("({DURABLE}); true");
    test(&with_log(), &["--check", &swallowed], &script).ends(4).out_has("it also accepts garbage");
    test(&with_log(), &["--check", DURABLE, "--ignore", "log"], &script).ends(4).out_has("given to --ignore");
    // The initial state fails for the lack of a file that is not ignored.
    let with_pid = format!(r#"[ ! -s "$CRASHCHECK_ACKS" ] || [ -e pid ] || exit; {DURABLE}"#);
    let named = store("sync data; echo durable-ack $n");
    test(&with_log(), &["--check", &with_pid, "--ignore", "log"], &named)
        .ends(4)
        .out_has("given to --ignore");
    is_sound(with_log, &["--check", DURABLE, "--ignore", "pid"]);
    // A checker in the working directory is found wherever the command line runs it.
    for check in ["./verify", "verify", "env sh -e verify", "exec ./verify", "true && X=1 timeout 9 ./verify"]
    {
        piped.write("data/wal/log", "");
        piped.write("verify", format!("#!/bin/sh\n{DURABLE}"));
        passes(test(&piped, &["--check", check], &store(SYNC_AND_ACK)), "tested");
    }
}

pub(crate) fn test_of_consistency_alone_passes() {
    let script = format!("echo started >out.log; {}", store("echo durable-ack $n"));
    let intact = "! tr -d '\\000' <wal/log | grep -q '[^12]'";
    for check in ["true", intact, &format!("cat \"$CRASHCHECK_ACKS\"; {intact}")] {
        let ran = passes(test(&with_log(), &["--check", check], &script), "not-tested");
        let ran =
            ran.out_has("consistency only; durability was not tested").out_has("out.log, written outside");
        assert_eq!(check.contains("ACKS"), !ran.out.contains("never read $CRASHCHECK_ACKS"), "{check}");
    }
    passes(test(&with_log(), &["--check", intact], &store("echo INFO durable-ack $n")), "not-tested");
}

pub(crate) fn several_directories_are_recorded_together() {
    let check = format!("cd data; {DURABLE}");
    for (after, code) in [("echo durable-ack $n", 1), ("sync wal/log; echo durable-ack $n", 0)] {
        let fixture = with_log_outside();
        let options = ["--dir", "wal", "-o", "run.trace", "--check", &check];
        let ran = test(&fixture, &options, &store(after)).ends(code);
        if code == 0 {
            passes(ran, "tested");
        } else {
            ran.finds("", "fsync of wal/log");
        }
        fixture.check(&check, &["--fail-fast"]).ends(code);
        assert_eq!(fixture.read("wal/log"), "");
        fixture.leaves_nothing();
    }
    test(&with_log_outside(), &["--dir", "wal", "--by", "ptrace"], "true").ends(2).err_has("--by fuse");
    test(&with_log(), &["--dir", "data/wal"], "true").ends(2).err_has("none within another");
    for (log, is_wrong) in [("log", true), ("wal/log", false)] {
        let options = ["--dir", "wal", "--check", &format!("! grep -qs Z {log}")];
        let ran = test(&with_log_outside(), &options, &store(":")).ends(if is_wrong { 4 } else { 0 });
        assert_eq!(ran.out.contains("the directories' common parent"), is_wrong, "{}", ran.out);
    }
    let moved =
        test(&with_log_outside(), &["--dir", "wal", "--check", "true"], "touch data/a; mv data/a wal");
    assert!(!moved.ends(4).out_has("crosses the border").out.contains("--by ptrace"));
}

pub(crate) fn mount_point_in_the_directory_does_not_pass() {
    let (fixture, script) = (with_log(), store("mv data/wal/log data/wal/old; true"));
    let words = [
        "test",
        "--tears",
        "0",
        "--dir",
        "data",
        "--override-controls",
        "--check",
        "test -d data",
        "--",
        "sh",
        "-c",
        &script,
    ];
    let mounted = ["unshare", "-m", "sh", "-c", r#"mount -t tmpfs none data/wal; exec "$@""#, "-"];
    finish(&mut fixture.wrapped(&mounted, &words)).ends(4).out_has("wal: it is a mount point");
    fixture.run(&words).ends(0).err_has("in the checker's command, data stands for /");
}

pub(crate) fn mount_and_fault_run_controls() {
    for subcommand in [
        &["mount", "data", "--losses", "2"][..],
        &["fault", "--dir", "data", "--call", "fsync", "--error", "EIO"],
    ] {
        let run = |fixture: &Fixture, ack: &str| {
            let script = store(&format!("sync data/wal/log || exit; {ack}"));
            fixture.run(&[subcommand, &["--json", "--check", DURABLE, "--", "sh", "-c", &script]].concat())
        };
        run(&with_log(), "echo durable_ack $n").ends(4).out_has("durable_ack 1");
        run(&with_log(), "echo durable-ack $n >/dev/null").ends(4).out_has("nothing was acknowledged");
        let sound = run(&with_log(), "echo durable-ack $n").ends(0);
        passes(sound, "tested").out_has("covered: ");
        if subcommand[0] == "mount" {
            run(&with_log_outside(), "echo durable-ack $n").ends(4).out_has("wal/log: if there are several");
        }
    }
}

pub(crate) fn fault_that_never_occurs_does_not_pass() {
    let run = |options: &[&str]| {
        let head = ["fault", "--dir", "data", "--call", "fsync", "--check", "true"];
        with_log().run(&[&head, options, &["--", "sh", "-c", &store("sync data/wal/log")]].concat())
    };
    run(&["--error", "EIO", "--nth", "3"]).ends(4).out_has("no call failed");
    run(&["--error", "EIO", "--nth", "2"])
        .ends(0)
        .out_has("after EIO in 1 of 2 calls of fsync: consistency only");
    run(&["--error", "EIO", "--most", "1"]).ends(0).out_has("raise --max-runs");
    run(&["--error", "short"]).ends(2);
}

pub(crate) fn fault_needs_a_sound_run_without_one() {
    let fixture = with_log();
    let run = |options: &[&str], script: &str| {
        let head = ["fault", "--json", "--dir", "data", "--call", "fsync"];
        fixture.run(&[&head, options, &["--", "sh", "-c", script]].concat())
    };
    let (options, script) =
        (["--error", "EIO", "--check", DURABLE], store("sync data/wal/log || exit; echo durable-ack $n"));
    passes(run(&options, &script), "tested").json_has("verdict", "PASS");
    run(&options, &format!("{script}; false"))
        .ends(4)
        .out_has("even without a fault, the program exited with code 1");
    run(&["--error", "EIO", "--check", "./missing"], &script)
        .ends(3)
        .err_has("the checker fails even without");
    run(&["--error", "EIO"], &script).ends(0).out_has("UNCHECKED: 2 calls of fsync, 2 runs");

    run(&["--error", "ENOSYS"], &script).ends(2);
    // Only the first run finds something to read.
    let reads = format!("read -r line || exit 0; {script}");
    fixture.write("input", "line\n");
    let words = [&["fault", "--dir", "data", "--call", "fsync"], &options[..], &["--", "sh", "-c", &reads]];
    let ran = finish(&mut fixture.wrapped(&["sh", "-c", r#""$@" <input"#, "-"], &words.concat()));
    ran.ends(4).out_has("never made the call");

    // A retry is enough after an interrupt, but not after an I/O error.
    let retries = store("sync data/wal/log || sync data/wal/log; echo durable-ack $n");
    passes(run(&["--error", "EINTR", "--check", DURABLE], &retries), "tested");
    let ran = run(&[&options[..], &["--nth", "all"]].concat(), &retries).ends(1);
    let replay = ran.out.lines().rev().find_map(|line| line.strip_prefix("  replay: ")).unwrap();
    let again = finish(Command::new("sh").args(["-c", replay]).current_dir(&fixture.home));
    again.ends(1).out_has("fsync 2 with EIO").out_has("1 run with a fault");
}

pub(crate) fn failures_with_all_syncs_detect_no_removal() {
    let mutate = |synced: &str| {
        let fixture = with_log();
        fixture
            .record_shell(&[], &store(&format!("echo $n >data/pid; sync {synced}; echo durable-ack $n")))
            .ends(0);
        fixture.run(&["mutate-syncs", "run.trace", "--check", DURABLE])
    };
    mutate("data").ends(4).err_has("fails even with all syncs");
    mutate("data/wal/log").ends(0).out_has("2 of 2 sync removals");
}

pub(crate) fn program_that_cannot_write_is_named_before_the_checker() {
    let check = ["--check", "test -e wal/new"];
    let ran = test(&with_log(), &check, "echo 1 >data/missing/new").ends(3);
    assert!(ran.out.starts_with("HARNESS-BROKEN: the recorded command failed"), "{}", ran.out);
    test(&with_log(), &check, "echo 1 >data/wal/other").ends(3).out_has("HARNESS-BROKEN: the checker fails");
}

pub(crate) fn cluster_node_with_its_data_outside_does_not_pass() {
    let run_in = |fixture: Fixture, node: &str| {
        let node = format!("$CC node power-on data -- sh -c '{node}'; $CC node wait data");
        let harness =
            format!("CC={}; {node}; $CC node power-off data --lose all; {node}", crate::common::CRASHCHECK);
        fixture.run(&["cluster", "data", "--", "sh", "-ec", &harness])
    };
    let run = |node: &str| run_in(with_log_outside(), node);
    run(&store(":")).ends(0).out_has("wal/log, written outside data\n");
    run(&store("cat data/wal/log")).ends(4).err_has("never synced its directory").err_has("wal/log");
    let inside = run_in(with_log(), &store("cat data/wal/log")).ends(0).out_has("PASS");
    assert!(!inside.out.contains("outside"), "{}", inside.out);
    run(&store("sync data/pid; cat data/wal/log"))
        .ends(0)
        .out_has("covered: power losses of 1 of 1 node")
        .out_has("after a restart it read");
}
