//! `crashcheck test`, with shell one-liners as the programs.

use std::fs;

use super::cases::symptoms;
use super::tool::{Bench, Ran, traces_of, until};

/// Replaces a file without a sync.
const REPLACE: &str = "echo new > data/tmp && mv data/tmp data/conf";

fn test(bench: &Bench, options: &[&str], script: &str) -> Ran {
    let head = ["test", "--json", "--dir", "data"];
    bench.run(&[&head, options, &["--", "/bin/sh", "-c", script]].concat())
}

/// The built-in checks find the bug without a checker.
pub(crate) fn without_a_checker() {
    let bench = Bench::new();
    fs::write(bench.data().join("conf"), "old\n").unwrap();
    let ran = test(&bench, &[], REPLACE).ends(1);
    let found = symptoms(&ran.json());
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(
        found[0].0 == "conf holds only zeros" && found[0].1.starts_with("fsync of tmp after step 1"),
        "{found:?}"
    );
    assert!(ran.err.contains("the command must succeed when run again"), "{}", ran.err);
    // The program itself runs as the recovery, in its original working directory.
    let safe = "echo new > data/tmp && sync data/tmp && mv data/tmp data/conf && sync data";
    let ran = test(&bench, &["--nested", "2"], safe).ends(0);
    assert!(ran.out.contains("crashes within 2 recoveries"), "{}", ran.out);
    // A line that was acknowledged, and a program that does not start on what a crash leaves.
    let ran = test(&bench, &[], "echo one >> data/log; echo durable-ack one");
    assert_eq!((ran.code, symptoms(&ran.json()).len()), (1, 1), "{}{}", ran.out, ran.err);
    assert!(ran.out.contains("acknowledged, but in no file any more: \"one\""), "{}", ran.out);
    let starts =
        "test ! -e data/size || test -s data/size || { echo no size >&2; exit 1; }; echo 1 > data/size";
    let ran = test(&bench, &[], starts);
    assert!(symptoms(&ran.json()).iter().any(|(symptom, _)| symptom == "no size"), "{}{}", ran.out, ran.err);
    until("processes or mounts are left", || traces_of(bench.home.path()) == (0, 0));
}

/// A command that cannot run twice is not rerun, but its files are still checked.
pub(crate) fn of_a_command_that_runs_once() {
    let bench = Bench::new();
    let ran = test(&bench, &[], &format!("mkdir data/once && {REPLACE}")).ends(1);
    assert!(ran.err.contains("fails when run again") && ran.err.contains("is not run again"));
    assert!(symptoms(&ran.json())[0].0 == "conf holds only zeros", "{}", ran.out);
}

/// `test` accepts the options of `record` and `explore`, and reports as they do.
pub(crate) fn as_two_commands() {
    let bench = Bench::new();
    fs::write(bench.data().join("conf"), "old\n").unwrap();
    let check = "test -s conf || { echo nothing in it >&2; false; }";
    let ran = test(&bench, &["-o", "run.trace", "--check", check, "--html", "page.html"], REPLACE).ends(1);
    let explored = bench.run(&["explore", "run.trace", "--json", "--check", check]).json();
    assert_eq!(ran.json()["classes"], explored["classes"]);
    let page = || bench.read("page.html");
    assert!(page().contains("crashcheck replay 3-2 run.trace --into state"));
    // Without a saved recording, no state can be replayed.
    test(&bench, &["--check", check, "--html", "page.html"], REPLACE).ends(1);
    assert!(!page().contains("crashcheck replay") && page().contains("keep the recording"));
    let ran = bench.run(&["test", "--dir", "/etc", "--", "touch", "/etc/never"]);
    assert!(ran.code == 3 && !std::path::Path::new("/etc/never").exists(), "{}", ran.err);
}

/// A command that failed or changed nothing never passes.
pub(crate) fn of_nothing_is_no_pass() {
    for (script, says) in [
        ("echo a > data/a; sync data/a data; exit 7", "the recorded command failed (exit code 7)"),
        ("no-such-program", "the recorded command failed (exit code 127)"),
        ("echo a > elsewhere", "the recorded command changed nothing in "),
    ] {
        let bench = Bench::new();
        let options = ["-o", "run.trace", "--check", "true"];
        let ran = test(&bench, &options, script);
        let explored = bench.run(&["explore", "run.trace", "--json", "--check", "true"]);
        for ran in [ran, explored] {
            assert_eq!(ran.code, 4, "{script}: {}{}", ran.out, ran.err);
            let json = ran.json();
            assert!(json["reason"].as_str().unwrap().starts_with(says), "{json}");
            assert!(ran.out.contains("NOT-MEASURED") && !ran.out.contains("PASS"), "{}", ran.out);
        }
    }
}

/// Without arguments, crashcheck prints an example that finds a bug.
pub(crate) fn by_who_only_gives_the_name() {
    let bench = Bench::new();
    let ran = bench.run(&[]);
    assert_eq!(ran.code, 2, "{}", ran.err);
    let lines: Vec<&str> = ran.out.lines().map(str::trim).filter(|line| line.contains("data")).collect();
    let script =
        lines.join("\n").replace("crashcheck test", &format!("{} test", env!("CARGO_BIN_EXE_crashcheck")));
    let home = tempfile::tempdir().unwrap();
    let shown =
        std::process::Command::new("/bin/sh").args(["-ec", &script]).current_dir(&home).output().unwrap();
    let shown = Ran::from(shown);
    assert!(shown.code == 1 && shown.out.contains("conf is empty"), "{script}\n{}{}", shown.out, shown.err);
}
