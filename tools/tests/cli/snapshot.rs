//! `seawall snapshot`.

use std::process::Command;

use seawall_testkit::fixtures::noise;

use crate::{Bench, Ran, run};

fn snapshot(bench: &Bench, args: &[&str], input: &[u8]) -> Ran {
    let store = bench.store();
    run(&[&["snapshot", args[0], store.to_str().expect("a plain path")], &args[1..]].concat(), input)
}

/// A store with a snapshot of several chunks, its bytes, and its export.
fn leader() -> (Bench, String, Vec<u8>) {
    let bench = Bench::with_lines("one\ntwo\n");
    let rows = (0..250_000).map(|row| format!("row {row}\n")).collect::<Vec<_>>().concat();
    snapshot(&bench, &["write", "--level", "0", "--membership", "a b"], rows.as_bytes()).expect_code(0);
    let export = snapshot(&bench, &["export"], b"").expect_code(0).output.stdout;
    (bench, rows, export)
}

#[test]
fn an_interrupted_import_resumes_with_the_missing_chunks() {
    let ((leader, rows, export), peer) = (leader(), Bench::with_lines("one\n"));
    snapshot(&peer, &["import"], &export[..export.len() - 1]).expect_code(3).err_has("1 chunks are missing");
    assert_eq!(snapshot(&peer, &["list"], b"").expect_code(0).out(), "");
    let asked = peer.file("asked", b"");
    snapshot(&peer, &["import", &asked, "--ask", &asked], b"").expect_code(2);
    let other = peer.file("other", &export);
    snapshot(&peer, &["import", "--ask", &other], b"").expect_code(2).err_has("not a list of chunks");
    assert!(std::fs::read(&other).unwrap() == export);
    for code in [3, 0] {
        let rest = snapshot(&leader, &["export", "--only", &asked], b"").expect_code(0).output.stdout;
        assert!(rest.len() < export.len() / 2);
        snapshot(&peer, &["import", "--ask", &asked, "--rate", "100000000"], &rest).expect_code(code);
    }
    assert!(snapshot(&peer, &["read"], b"").expect_code(0).out() == rows);
    assert_eq!(snapshot(&peer, &["list", "--json"], b"").json()[0]["bytes"], rows.len());
    assert_eq!(snapshot(&peer, &["show", "--json"], b"").json()[0]["membership"]["data"], "a b");
}

#[test]
fn an_import_reports_an_empty_input_and_the_entries_that_it_removes() {
    let (_leader, _, export) = leader();
    let peer = Bench::with_lines("one\n");
    peer.run("append", &["--term", "2"], b"two\nthree\nfour\n").expect_code(0);
    snapshot(&peer, &["import"], b"").expect_code(3).err_has("standard input is empty");
    snapshot(&peer, &["import"], &export).expect_code(0).err_has("removed entries 3 to 4");
}

#[test]
fn a_corrupt_chunk_fails_reads_and_exports_until_an_import_repairs_it() {
    let (bench, _, export) = leader();
    bench.damage(b"row 77\n");
    for command in ["verify", "read", "export"] {
        assert!(snapshot(&bench, &[command], b"").expect_code(1).all().contains(".chunk is corrupt"));
    }
    assert!(snapshot(&bench, &["import"], &export).expect_code(0).out().contains(" 1 new chunks"));
    snapshot(&bench, &["verify"], b"").expect_code(0);
}

#[test]
fn an_invalid_export_is_refused_and_cancel_frees_its_space() {
    let ((leader, rows, mut export), peer) = (leader(), Bench::with_lines("one\n"));
    snapshot(&peer, &["import", "--group", "2"], &export).expect_code(3).err_has("pass `--group 1`");
    *export.last_mut().expect("a byte") ^= 1;
    for input in [b"", rows.as_bytes(), &[0; 8], &export] {
        snapshot(&peer, &["import"], input).expect_code(3);
    }
    snapshot(&peer, &["read"], b"").expect_code(2);
    snapshot(&leader, &["export", "--only", "/dev/zero"], b"").expect_code(2);
    let files = || crate::files(&peer.store().join("snapshots")).len();
    assert!(files() > 1);
    snapshot(&peer, &["cancel"], b"").expect_code(0);
    assert_eq!(files(), 0);
}

/// Runs a script next to the store, in which `$0` is the command. Returns its exit code, which is 124 if it hangs.
fn script(bench: &Bench, text: &str) -> Option<i32> {
    let arguments = ["120", "bash", "-o", "pipefail", "-c", text, env!("CARGO_BIN_EXE_seawall")];
    Command::new("timeout").args(arguments).current_dir(bench.dir.path()).status().unwrap().code()
}

#[test]
fn a_pipeline_with_a_fifo_ends_whichever_side_fails() {
    let (bench, ..) = leader();
    assert_eq!(script(&bench, "mkfifo asked; $0 create peer --cluster 7 --node 2"), Some(0));
    for source in ["missing", "store --group 9", "store --mistyped", "store"] {
        for target in ["missing", "peer --group 9", "peer --mistyped", "peer missing", "peer"] {
            let line =
                format!("$0 snapshot export {source} --only asked | $0 snapshot import {target} --ask asked");
            let expected = if (source, target) == ("store", "peer") { 0..=0 } else { 2..=4 };
            assert!(script(&bench, &line).is_some_and(|code| expected.contains(&code)), "{line}");
        }
    }
}

#[test]
fn an_import_needs_few_descriptors() {
    let bench = Bench::with_lines("one\n");
    snapshot(&bench, &["write"], &noise(1, 24 << 20)).expect_code(0);
    assert_eq!(script(&bench, "$0 snapshot export store > export"), Some(0));
    // The segments that the open has read take some too.
    for lines in [1, 6000] {
        let text = format!(
            "rm -rf peer && $0 create peer --cluster 7 --node 2 --segment-bytes 64K && seq {lines} | $0 append peer --group 2 && \
             ulimit -n 24 && $0 snapshot import peer export && $0 snapshot verify peer"
        );
        assert_eq!(script(&bench, &text), Some(0), "{lines} lines");
    }
}

#[test]
fn the_group_of_an_openraft_snapshot_is_suggested() {
    let bench = Bench::with_lines("one\n");
    let group = (1 + (1_u64 << 63)).to_string();
    bench.run("append", &["--group", &group], b"one\n").expect_code(0);
    snapshot(&bench, &["write", "--group", &group], b"state").expect_code(0);
    snapshot(&bench, &["export"], b"").expect_code(2).err_has(&format!("--group {group}"));
}
