//! `crashcheck fuzz` with correct stores, buggy stores and misbehaving adapters.

use std::fs;
use std::process::Stdio;

use serde_json::json;

use super::fixture::traces_of;
use crate::common::{Fixture, Ran, finish, signal, until};

/// A log that is rewritten for every line.
const LOG: &str = r#"cd "$2"; if [ "$1" = dump ]; then test ! -e log || cat log; exit; fi; shift 2
for line; do
  [ "$line" = reopen ] && continue
  echo "durable-begin $line"; { test ! -e log || cat log; echo "$line"; } > new; sync new; mv new log; sync .
  echo "durable-ack $line"
done"#;

fn words<'a>(options: &'a str, adapter: &'a str) -> Vec<&'a str> {
    let head = "fuzz --json --dir data --expect log".split(' ').chain(options.split_whitespace());
    head.chain(["--", "/bin/sh", "-c", adapter, "adapter"]).collect()
}

fn leaves_no_data(fixture: &Fixture) {
    assert_eq!(fs::read_dir(fixture.data()).unwrap().count(), 0);
    fixture.leaves_nothing();
}

pub(crate) fn finds_the_minimal_program() {
    let fixture = Fixture::new();
    let right = fixture.run(&words("--depth 1 --random 0 --sizes 8", LOG)).ends(0).json();
    assert!(right["short_programs"] == 3 && right["orders"] != 0, "{right}");
    let wrong = LOG.replace("sync .", r#"[ "$(wc -l < log)" = 2 ] || sync ."#);
    let ran = fixture.run(&words("--sizes 600,8 --states 15 -o run.trace", &wrong)).ends(1);
    assert_eq!(ran.json()["program"], json!(["v1.00000", "v2.00000"]));
    assert!(ran.out.contains("missing: fsync of the directory"), "{}", ran.out);
    fixture.shows(&["v2.00000"]);
    leaves_no_data(&fixture);
}

pub(crate) fn broken_adapter_is_not_a_finding() {
    let fixture = Fixture::new();
    for (options, adapter, code, message) in [
        ("", "exit 7", 3, "exited with code 7"),
        ("", "true", 3, "must print `durable-begin"),
        ("", "echo junk", 3, "was never announced, without a crash"),
        ("", &format!("said=$({LOG}); printf %s \"${{said:+$said\n}}\""), 3, "flush each line"),
        ("--check-limit 100", "sleep 600 & yes", 3, "raise --check-limit"),
        ("--seconds 0", LOG, 4, "raise --seconds"),
        ("--depth 1 --random 0 --sizes 8 --states 1", LOG, 4, "raise --seconds or --states"),
    ] {
        let ran = fixture.run(&words(options, adapter)).ends(code);
        assert!(ran.json()["reason"].as_str().unwrap().contains(message), "{adapter}: {}", ran.out);
    }
    // Run from inside the directory, and outside the temporary directories, which are private anyway.
    let within = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut command =
        fixture.command(&["fuzz", "--dir", ".", "--expect", "log", "--", "sh", "-c", "touch a; false"]);
    finish(command.current_dir(&within)).ends(3);
    assert!(!within.path().join("a").exists());
    for (name, code) in [("TERM", 4), ("KILL", -1)] {
        leaves_no_data(&fixture);
        let child = fixture.command(&words("", "sleep 600; true")).stdout(Stdio::piped()).spawn().unwrap();
        until("the adapter does not run", || traces_of(&fixture.data()).0 > 1);
        signal(&child, name);
        Ran::from(child.wait_with_output().unwrap()).ends(code);
    }
    leaves_no_data(&fixture);
}
