//! A pass without a checker says which files were judged, and needs a judge for all data that the program replaces.

use std::process::Command;

use serde_json::json;

use crate::common::{Fixture, Ran, finish};

/// Tests a script that runs in the directory, after another has filled it.
fn test(setup: &str, options: &[&str], script: &str) -> Ran {
    let fixture = Fixture::holding("conf", "old\n");
    finish(Command::new("sh").args(["-ec", setup]).current_dir(fixture.data())).ends(0);
    let script = format!("cd data; {script}");
    let head = ["test", "--json", "--tears", "0", "--states", "400", "--fail-fast", "--dir", "data"];
    fixture.run(&[&head, options, &["--", "sh", "-ec", &script]].concat())
}

pub(crate) fn overwritten_data_needs_a_judge() {
    let overwrite = "printf n 1<>conf";
    let ran = test(":", &[], overwrite).ends(4).out_has("in conf, which is updated in place: add --check");
    assert_eq!(ran.json()["coverage"]["unjudged_files"], json!(["conf"]));
    test(":", &["--expect", "files"], "echo new >conf").ends(4).out_has("is truncated and written again");
    test(":", &[], "truncate -s 1 conf; echo k >>conf").ends(4);
    test(":", &["--override-controls"], overwrite).ends(0).out_has("overridden by");
    test(":", &["--then", "grep -q ld data/conf"], overwrite).ends(0);
    test(":", &["--ignore", "conf"], &format!("{overwrite}; echo 1 >new")).ends(0);
}

pub(crate) fn pass_says_what_was_judged() {
    let script = "echo 1 >>log; printf 2 1<>log; printf 3 1<>reserved; printf o 1<>conf";
    test("truncate -s 9 reserved", &[], script)
        .ends(0)
        .out_has("judged: no file; no rule judged the changes to log, reserved");
    let ran = test(":", &[], "echo new >tmp; sync tmp; mv tmp conf").ends(0).out_has("judged: conf\n");
    assert_eq!(ran.json()["coverage"]["judged_files"], json!(["conf"]));
}

pub(crate) fn each_update_is_judged_by_itself() {
    let safe = "echo new >tmp; sync tmp; mv tmp";
    for first in [format!("{safe} other; sync ."), format!("{safe} conf; sync .")] {
        test(":", &[], &format!("{first}; echo new >conf; sync conf")).ends(1).out_has("old data of conf");
    }
    // Both saves can leave the same state, and the other file is a copy for neither.
    let save = |text: &str| format!("echo {text} >tmp; sync tmp; rm -f conf; mv tmp conf; sync .");
    test(":", &[], &format!("{safe} other; sync .; {}; {}", save("new"), save("newer"))).ends(1);
    test("cp conf log", &[], "echo new >conf; sync conf; echo line >>log")
        .ends(1)
        .out_has("old data of conf");
    let refresh = "cp conf conf.bak; sync conf.bak; echo new >conf; sync conf";
    test("cp conf conf.bak", &[], refresh).ends(0).out_has("judged: conf");
    let rotate = "rm -f conf.1; mv conf conf.1 || :; echo line >>conf";
    test("echo older >conf.1", &[], &format!("{rotate}; {rotate}")).ends(0);
}

pub(crate) fn guess_neither_accuses_nor_passes() {
    for (setup, script, guess) in [
        ("echo older >conf.bak", "cp conf conf.bak", "may be a backup"),
        (":", "echo 1 >draft; cp draft conf; echo 2 >draft", "may be a backup"),
        (":", "echo 1 >conf.new; cp conf.new conf; echo 2 >conf.new", "may be a backup"),
        ("echo 0 >a.json", "echo 1 >a.draft; cp a.draft a.json; echo 2 >a.draft", "may be a backup"),
        (":", "echo 1 >>conf; sync conf; echo 2 >conf", "may be a log"),
        (r"printf '\177ELF1' >a.out", r"rm -f a.out; printf '\177ELF2' >a.out", "may be output"),
        ("echo one >COMMIT_EDITMSG", "echo two >COMMIT_EDITMSG", "may be output"),
    ] {
        test(setup, &[], script).ends(4).out_has(guess);
    }
}

pub(crate) fn database_is_recognised_by_its_contents() {
    if Command::new("sqlite3").arg("-version").output().is_err() {
        return crate::skip("it needs sqlite3");
    }
    let setup = "sqlite3 store 'create table t(x unique); insert into t values (1)'";
    let insert =
        |mode| format!("sqlite3 store 'pragma journal_mode = {mode}; insert into t values (random())'");
    test(setup, &[], &insert("off")).ends(1).out_has("store is a damaged database");
    test(setup, &[], &insert("delete")).ends(0).out_has("judged: store");
    // The integrity check cannot read this file even without a crash.
    test(
        r"printf 'SQLite format 3\0 and more' >store",
        &[],
        "printf A | dd of=store bs=1 seek=17 conv=notrunc",
    )
    .ends(4);
}

/// Such a user has no key with which to seal a recording.
pub(crate) fn controls_run_without_a_home() {
    let check =
        r#"for n in $(cat "$CRASHCHECK_ACKS"); do test -e marker && grep -qx $n ../log || exit 1; done"#;
    let script = ": >data/marker; sync data; echo 1 >>log; echo durable-ack 1";
    let fixture = Fixture::new();
    let run = |words: &[&str]| {
        finish(fixture.command(words).env("HOME", "/proc/none").env_remove("XDG_STATE_HOME"))
    };
    run(&["test", "-o", "run.trace", "--dir", "data", "--check", check, "--", "sh", "-ec", script])
        .ends(4)
        .out_has("written outside the directory");
    run(&["explore", "run.trace", "--at", "data", "--check", check]).ends(4).out_has("untrusted recording");
}

/// The unsynced log is written after more outside files than the recorder follows.
pub(crate) fn many_outside_files_hide_no_log() {
    let check =
        r#"for n in $(cat "$CRASHCHECK_ACKS"); do test -e marker && grep -qx $n ../log || exit 1; done"#;
    let script = "for n in $(seq 300); do echo 1 >cache$n; done
        : >data/marker; sync data; echo 1 >>log; echo durable-ack 1";
    let fixture = Fixture::new();
    fixture.run(&["record", "-o", "run.trace", "--dir", "data", "--", "sh", "-ec", script]).ends(0);
    fixture.run(&["explore", "run.trace", "--check", check]).ends(4).out_has("wrote too many there");
}

pub(crate) fn long_log_with_acknowledged_lines_needs_a_judge() {
    let setup = "truncate -s 17M log; echo >>log";
    test(setup, &[], "echo one >>log; echo durable-ack one")
        .ends(4)
        .out_has("log is too long to be searched");
    test(setup, &[], "echo one >>log").ends(0);
}
