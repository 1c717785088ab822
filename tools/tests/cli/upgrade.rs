//! `seawall upgrade`, and the other commands on what older releases wrote.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::json;

use crate::{Bench, files, run};

fn golden(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("releases/golden").join(path)
}

/// A copy of the store of a golden case.
fn copy_of(case: &str) -> Bench {
    let (bench, source) = (Bench::new(), golden(case).join("store"));
    fs::create_dir_all(bench.store().join("snapshots")).expect("a directory");
    for file in files(&source) {
        fs::copy(&file, bench.store().join(file.strip_prefix(&source).expect("below it"))).expect("a copy");
    }
    bench
}

#[test]
fn only_upgrade_changes_a_store_of_the_first_release() {
    for case in ["948f855/closed/0", "948f855/killed/0"] {
        let bench = copy_of(case);
        let before = bench.bytes();
        for command in ["status", "verify", "dump", "history", "read"] {
            bench.run(command, &[], b"").expect_code(0);
        }
        let entries = bench.run("read", &[], b"").output.stdout;
        let dry_run = bench.run("upgrade", &["--dry-run"], b"");
        dry_run.expect_code(0).out_has("would be upgraded from release 948f855");
        assert!(bench.bytes() == before);

        let upgraded = bench.run("upgrade", &["--json"], b"").expect_code(0).json();
        assert_eq!(upgraded, [json!({ "needed": true, "upgraded": true, "alarm": false })]);
        assert_eq!(bench.run("read", &[], b"").expect_code(0).output.stdout, entries);
        assert_eq!(bench.run("status", &["--json"], b"").json()[0]["features"], json!(["legacy_checksums"]));
        assert!(bench.run("status", &[], b"").out().contains("format features: legacy_checksums\n"));
        assert_nothing_to_convert(&bench);
    }
}

fn assert_nothing_to_convert(bench: &Bench) {
    let before = bench.bytes();
    bench.run("upgrade", &[], b"").expect_code(0).out_has("nothing to convert");
    assert!(bench.bytes() == before);
}

#[test]
fn a_store_in_the_current_format_is_left_alone() {
    assert_nothing_to_convert(&copy_of("7ededbd/killed/0"));
    Bench::new().run("upgrade", &[], b"").expect_code(3);
}

#[test]
fn an_unknown_format_is_refused_and_not_reported_as_corruption() {
    let bench = copy_of("7ededbd/closed/0");
    let mut identity = fs::read(bench.store().join("IDENTITY")).expect("the identity");
    (identity[7], identity[4096 + 7]) = (2, 2);
    fs::write(bench.store().join("IDENTITY"), identity).expect("the identity");
    let before = bench.bytes();
    for command in ["status", "verify", "upgrade", "append"] {
        let error = bench.run(command, &[], b"entry\n").expect_code(3).err();
        assert!(error.contains("format version 2") && !error.contains("damaged"), "{error}");
    }
    assert!(bench.bytes() == before);
}

#[test]
fn a_store_is_created_for_a_named_release() {
    let bench = Bench::new();
    let create =
        |release| bench.run("create", &["--cluster", "3", "--node", "4", "--readable-by", release], b"");
    assert!(create("948f855").expect_code(2).err().contains("readable by: 7ededbd"));
    create("7ededbd").expect_code(0);
    assert_eq!(bench.run("status", &["--json"], b"").json()[0]["features"], json!([]));
}

#[test]
fn the_export_of_each_release_is_imported() {
    let releases = fs::read_dir(golden("")).expect("the golden files");
    let exports: Vec<_> = releases
        .map(|release| release.expect("a release").path().join("export"))
        .filter(|dir| dir.exists())
        .collect();
    assert!(!exports.is_empty());
    for dir in exports {
        let bench = Bench::new();
        bench.run("create", &["--cluster", "3", "--node", "5"], b"").expect_code(0);
        let (store, read) = (bench.store(), |name| fs::read(dir.join(name)).expect("a golden file"));
        let store = store.to_str().expect("a plain path");
        run(&["snapshot", "import", store], &read("export")).expect_code(0);
        assert!(run(&["snapshot", "read", store], b"").expect_code(0).output.stdout == read("content"));
    }
}
