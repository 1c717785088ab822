//! `crashcheck test`, with shell one-liners as the programs.

use super::fixture::symptoms;
use crate::common::{CRASHCHECK, Fixture, Ran, finish};

/// Replaces a file without a sync.
const REPLACE: &str = "echo new > data/tmp && mv data/tmp data/conf";

fn test(fixture: &Fixture, options: &[&str], script: &str) -> Ran {
    let head = ["test", "--json", "--dir", "data"];
    fixture.run(&[&head, options, &["--", "/bin/sh", "-c", script]].concat())
}

/// The built-in checks find the bug without a checker.
pub(crate) fn finds_a_bug_without_a_checker() {
    let fixture = Fixture::holding("conf", "old\n");
    let ran = test(&fixture, &[], REPLACE).ends(1);
    assert_eq!(symptoms(&ran.json()).len(), 1, "{}", ran.out);
    ran.finds("conf holds only zeros", "fsync of tmp after step 1").err_has("must succeed when run again");
    // The program itself runs as the recovery, in its original working directory.
    let safe = "echo new > data/tmp && sync data/tmp && mv data/tmp data/conf && sync data";
    test(&fixture, &["--nested", "2"], safe).ends(0).out_has("crashes within 2 recoveries");
    // An acknowledged line in a new file, which needs two syncs, and a program that does not start on what a crash leaves.
    let ran = test(&fixture, &[], "echo one >> data/log; echo durable-ack one");
    assert_eq!((ran.code, symptoms(&ran.json()).len()), (1, 2), "{}{}", ran.out, ran.err);
    assert!(ran.out.contains("acknowledged, but in no file any more: \"one\""), "{}", ran.out);
    let starts =
        "test ! -e data/size || test -s data/size || { echo no size >&2; exit 1; }; echo 1 > data/size";
    test(&fixture, &[], starts).finds("no size", "");
    fixture.leaves_nothing();
}

/// A command that cannot run twice is not rerun, but its files are still checked.
pub(crate) fn checks_a_command_that_runs_only_once() {
    let fixture = Fixture::new();
    let ran = test(&fixture, &[], &format!("mkdir data/once && {REPLACE}")).ends(1);
    ran.out_has("fails when run again").err_has("is not run again").finds("conf is empty", "");
}

/// `test` accepts the options of `record` and `explore`, and reports as they do.
pub(crate) fn matches_record_and_explore() {
    let fixture = Fixture::holding("conf", "old\n");
    let check = "test -s conf || { echo nothing in it >&2; false; }";
    let ran = test(&fixture, &["-o", "run.trace", "--check", check, "--html", "page.html"], REPLACE).ends(1);
    let explored = fixture.check(check, &[]).json();
    assert_eq!(ran.json()["classes"], explored["classes"]);
    let page = || fixture.read("page.html");
    assert!(page().contains("crashcheck replay 3-1x2 run.trace --into state"));
    // Without a saved recording, no state can be replayed.
    test(&fixture, &["--check", check, "--html", "page.html"], REPLACE).ends(1);
    assert!(!page().contains("crashcheck replay") && page().contains("keep the recording"));
    let ran = fixture.run(&["test", "--dir", "/etc", "--", "touch", "/etc/never"]);
    assert!(ran.code == 3 && !std::path::Path::new("/etc/never").exists(), "{}", ran.err);
}

/// A command that failed or changed nothing never passes.
pub(crate) fn failed_or_idle_command_does_not_pass() {
    for (script, message) in [
        ("echo a > data/a; sync data/a data; exit 7", "the recorded command failed (exit code 7)"),
        ("no-such-program", "the recorded command failed (exit code 127)"),
        ("echo a > elsewhere", "the recorded command changed nothing in "),
    ] {
        let fixture = Fixture::new();
        let options = ["-o", "run.trace", "--check", "true"];
        let ran = test(&fixture, &options, script);
        let explored = fixture.check("true", &[]);
        for ran in [ran.ends(4), explored.ends(4)] {
            let json = ran.json();
            assert!(json["reason"].as_str().unwrap().starts_with(message), "{json}");
            assert!(ran.out.contains("NOT-MEASURED") && !ran.out.contains("PASS"), "{}", ran.out);
        }
    }
}

/// Without arguments, crashcheck prints an example that finds a bug.
pub(crate) fn example_in_the_usage_finds_a_bug() {
    let fixture = Fixture::new();
    let ran = fixture.run(&[]).ends(2);
    let lines: Vec<&str> = ran.out.lines().map(str::trim).filter(|line| line.contains("data")).collect();
    let script = lines.join("\n").replace("crashcheck test", &format!("{CRASHCHECK} test"));
    let home = tempfile::tempdir().unwrap();
    let shown = finish(std::process::Command::new("/bin/sh").args(["-ec", &script]).current_dir(&home));
    shown.ends(1).out_has("conf is empty");
}

/// The report explains a loop once, but a baseline knows each of its files.
pub(crate) fn one_cause_in_several_files_is_explained_once() {
    let fixture = Fixture::new();
    let save = |files: &str| {
        let script = format!("for f in {files}; do echo new >data/$f.tmp; mv data/$f.tmp data/$f; done");
        test(&fixture, &["--tears", "0", "--states", "150", "--baseline", "known.json"], &script)
    };
    let ran =
        save("apple bread cheese").ends(1).out_has("in 1 class").out_has(", and 1 more that --verbose lists");
    assert_eq!(ran.out.lines().filter(|line| line.starts_with("class")).count(), 1, "{}", ran.out);
    save("apple bread dates").ends(1).out_has("2 classes known, 1 new");
    // These files differ in their roles.
    let script = "echo new >data/tmp; mv data/tmp data/conf; echo one >>data/apple; echo durable-ack one";
    test(&fixture, &["--tears", "0"], script).ends(1).out_has("in 2 classes");
}

/// The fault in the last file gets no class of its own, so the baseline cannot tell that it is new.
pub(crate) fn baseline_gives_no_pass_at_the_limit_of_classes() {
    let fixture = Fixture::new();
    let rewrite = |last: char| {
        let files = Vec::from_iter(('a'..=last).map(|name| format!("data/{name}")));
        files.iter().for_each(|file| fixture.write(file, "old\n"));
        let script = format!(
            "test -z \"$CRASHCHECK_ACKS\" || exit 0; for f in {}; do echo $f >$f; sync $f; done",
            files.join(" ")
        );
        test(&fixture, &["--tears", "0", "--baseline", "known.json"], &script)
    };
    rewrite('x').ends(1).out_has("24 classes written");
    rewrite('y').ends(4).out_has("tells only 24 causes apart");
}

pub(crate) fn temporary_file_may_be_in_tmpdir() {
    let fixture = Fixture::holding("conf", "old\n");
    let save = |sync| format!(r#"t=$(mktemp -p .); echo new >$t; {sync} $t; mv $t data/conf"#);
    test(&fixture, &["--tears", "0"], &save(":")).ends(1).finds("conf", "fsync of conf");
    fixture.write("data/conf", "old\n");
    test(&fixture, &["--tears", "0"], &save("sync")).ends(0).out_has("judged: conf");
}
