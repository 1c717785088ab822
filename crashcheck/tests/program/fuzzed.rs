//! `crashcheck fuzz` with correct stores, buggy stores and misbehaving adapters.

use std::fs;
use std::process::Stdio;

use serde_json::json;

use super::tool::{Bench, Ran, signal, traces_of, until};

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

fn leaves_nothing(bench: &Bench) {
    assert_eq!(fs::read_dir(bench.data()).unwrap().count(), 0);
    until("processes or mounts are left", || traces_of(bench.home.path()) == (0, 0));
}

pub(crate) fn find_the_minimal_program() {
    let bench = Bench::new();
    let right = bench.run(&words("--depth 1 --random 0 --sizes 8", LOG)).ends(0).json();
    assert!(right["short_programs"] == 3 && right["orders"] != 0, "{right}");
    let wrong = LOG.replace("sync .", r#"[ "$(wc -l < log)" = 2 ] || sync ."#);
    let ran = bench.run(&words("--sizes 600,8 --states 15 -o run.trace", &wrong)).ends(1);
    assert_eq!(ran.json()["program"], json!(["v1.00000", "v2.00000"]));
    assert!(ran.out.contains("missing: fsync of the directory"), "{}", ran.out);
    assert!(bench.show().contains("v2.00000"));
    leaves_nothing(&bench);
}

pub(crate) fn blame_no_store_for_its_adapter() {
    let bench = Bench::new();
    for (options, adapter, code, says) in [
        ("", "exit 7", 3, "exited with code 7"),
        ("", "true", 3, "must print `durable-begin"),
        ("", "echo junk", 3, "was never announced, without a crash"),
        ("", &format!("said=$({LOG}); printf %s \"${{said:+$said\n}}\""), 3, "flush each line"),
        ("--check-limit 100", "sleep 600 & yes", 3, "raise --check-limit"),
        ("--seconds 0", LOG, 4, "raise --seconds"),
        ("--depth 1 --random 0 --sizes 8 --states 1", LOG, 4, "raise --seconds or --states"),
    ] {
        let ran = bench.run(&words(options, adapter)).ends(code);
        assert!(ran.json()["reason"].as_str().unwrap().contains(says), "{adapter}: {}", ran.out);
    }
    // Run from inside the directory, and outside the temporary directories, which are private anyway.
    let within = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut command =
        bench.command(&["fuzz", "--dir", ".", "--expect", "log", "--", "sh", "-c", "touch a; false"]);
    Ran::from(command.current_dir(&within).output().unwrap()).ends(3);
    assert!(!within.path().join("a").exists());
    for (name, code) in [("TERM", 4), ("KILL", -1)] {
        leaves_nothing(&bench);
        let child = bench.command(&words("", "sleep 600; true")).stdout(Stdio::piped()).spawn().unwrap();
        until("the adapter does not run", || traces_of(&bench.data()).0 > 1);
        assert!(signal(&child, name));
        Ran::from(child.wait_with_output().unwrap()).ends(code);
    }
    leaves_nothing(&bench);
}
