//! The command-line interface: exit codes, error messages that suggest a fix, JSON, progress bars and colours.

use std::fs;
use std::process::{Command, Stdio};

use crate::common::{CRASHCHECK, Fixture, finish};

const MISTAKES: &[(&str, i32, &str)] = &[
    ("test --dir nothing -- true", 3, "make it with mkdir"),
    ("test --dir junk -- true", 3, "name the one that the command writes to"),
    ("test --dir /etc -- true", 3, "name a directory of yours"),
    ("test --dir data -- true", 4, "give --dir"),
    ("test --dir data --time-limit 0 -- sleep 600", 4, "raise that"),
    ("test --dir data --allow-rings -- true", 2, "requires --by ptrace"),
    ("test --dir data --html no/page -- touch ran", 2, "make that directory"),
    ("record --dir data -o no/trace -- touch ran", 2, "make that directory"),
    ("explore junk --check true", 3, "`crashcheck record`"),
    ("explore run.trace", 2, "--check COMMAND"),
    ("explore run.trace --check false", 3, "make it pass there"),
    ("explore run.trace --check true --baseline junk", 3, "remove it"),
    ("mount /etc -- touch ran", 3, "name a directory of yours"),
    ("mount data -o no/trace -- touch ran", 2, "make that directory"),
    ("mount data --losses 2 --expect kv --check true -- touch ran", 2, "use --check alone"),
    ("mount data data -- touch ran", 2, "each once"),
    ("mount data /etc -- touch ran", 3, "name a directory of yours"),
    ("mount data --hang 1:1 -- touch data/a", 4, "name an earlier one"),
    ("mount data --flip 1 -- touch data/a", 4, "raise --losses"),
    ("mount data -- true", 4, "name the directory that it writes to"),
    ("mount data -- false", 4, "make it run first"),
    ("mount data --time-limit 0 -- sleep 600", 4, "raise that"),
    ("mount data --check false -- touch data/a", 3, "make it pass there"),
    ("mount data --fail fsync:EIO:1 -- touch data/a", 4, "`crashcheck show"),
    ("replay 99 run.trace --into state", 2, "copy the name"),
    ("fuzz --dir data --expect opens -- true", 2, "log, kv or consensus"),
    ("show nothing", 3, "check the path"),
    ("mutate-syncs run.trace --check true", 4, "`crashcheck explore`"),
    ("fault --dir data --call fsync --error EIO -- true", 4, "`crashcheck show"),
    ("fault --dir data --call fsync --error E -- true", 2, "such as EIO"),
    ("fault --dir data --call fsync --error EIO --nth x -- true", 2, "a number, or `all`"),
];

const SCRIPT: &str = "echo new > data/conf";

pub(crate) fn errors_suggest_a_fix() {
    let fixture = Fixture::of_shell(&[], SCRIPT);
    fixture.write("junk", "junk");
    for (line, code, next) in MISTAKES {
        let mut words: Vec<&str> = line.split(' ').collect();
        words.insert(1, "--json");
        let ran = fixture.run(&words).ends(*code).prints(next);
        assert!(ran.json().is_object(), "{line}");
    }
    assert!(!fixture.path("ran").exists(), "nothing is run whose result has no place");
    fixture.run(&["init", "log", "data"]).ends(3);
    assert_eq!(fs::read_dir(fixture.data()).unwrap().count(), 1);
}

pub(crate) fn show_and_replay_print_json() {
    let fixture = Fixture::of_shell(&[], SCRIPT);
    assert_eq!(fixture.run(&["show", "run.trace", "--json"]).ends(0).json()["steps"][1]["call"], "write");
    fixture.run(&["replay", "2", "run.trace", "--into", "state", "--json"]).ends(0).json_has("cut", 2);
}

pub(crate) fn progress_and_colours_need_a_terminal() {
    let fixture = Fixture::of_shell(&[], SCRIPT);
    // Whether there is progress, and whether there is colour.
    let shown = |before: &str, after: &str| {
        let line = format!("stty cols 80 rows 24; {before} \"$TOOL\" explore run.trace --check true {after}");
        let mut script = Command::new("script");
        script.args(["-qec", &line, "/dev/null"]).current_dir(fixture.home.path()).stdin(Stdio::null());
        script.env("TOOL", CRASHCHECK).env("SHELL", "/bin/sh");
        let ran = finish(script.env("TERM", "xterm").env_remove("NO_COLOR")).ends(0);
        assert!(ran.out.contains("PASS") && !ran.out.contains("/0 "), "{}", ran.out);
        (ran.out.contains("00:00:"), ran.out.contains("\x1b[32mPASS"))
    };
    assert_eq!(shown("", ""), (true, true));
    assert_eq!(shown("", "--quiet"), (false, true));
    assert!(!shown("NO_COLOR=1", "").1);
    assert_eq!(shown("", "2>&1 | cat"), (false, false));
}

pub(crate) fn help_begins_with_what_a_first_run_needs() {
    let fixture = Fixture::new();
    let help = fixture.run(&["--help"]).ends(0).out;
    assert!(help.contains("Commands:\n  test ") && !help.contains("calibrate"), "{help}");
    let commands = help.split("\n\n").find(|section| section.starts_with("Commands:")).unwrap();
    assert!(help.starts_with("Examples:") && commands.contains("\n  generate "), "{help}");
    let help = fixture.run(&["test", "-h"]).ends(0).out;
    let first = help.split("\n\n").find(|section| section.starts_with("Options:")).unwrap();
    assert!(first.contains("--check <") && !first.contains("--prune") && help.contains("--prune"), "{help}");
    let explore = |limit| fixture.run(&["explore", "nothing", "--check-limit", limit]).err;
    assert!(explore("4").contains("means 4 milliseconds") && !explore("4ms").contains("milliseconds"));
}
