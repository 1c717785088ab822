//! `seawall status`.

use crate::Bench;

#[test]
fn prints_the_identity_and_the_groups() {
    let bench = Bench::with_lines("a\nb\nc\n");
    bench.run("append", &["--group", "4", "--term", "9"], b"x\n").expect_code(0);
    let before = bench.bytes();
    let ran = bench.run("status", &["--json"], b"").expect_code(0);
    let status = &ran.json()[0];
    assert_eq!(status["identity"]["cluster"], 7);
    assert_eq!(status["identity"]["node"], 1);
    assert_eq!(status["alarm"], false);
    assert_eq!(status["report"]["clean"], true);
    let group = |n: usize, field: &str| status["groups"][n][field].clone();
    assert_eq!((group(0, "group"), group(0, "last_index")), (1.into(), 3.into()));
    assert_eq!((group(0, "first_index"), group(0, "durable_index")), (1.into(), 3.into()));
    assert_eq!((group(1, "group"), group(1, "last_term")), (4.into(), 9.into()));
    let ran = bench.run("status", &[], b"").expect_code(0);
    ran.out_has("cluster 7, node 1").out_has("group 1: entries 1..=3");
    assert_eq!(bench.bytes(), before, "status writes nothing");
}

#[test]
fn shows_a_group_that_has_diverged() {
    let bench = Bench::with_lines("a\n");
    let (engine, _) = seawall::Engine::open(bench.store(), seawall::Options::default()).unwrap();
    let mut batch = seawall::WriteBatch::new();
    batch.put_record(seawall::GroupId(1), "seawall/history", [0; 8]);
    assert_eq!(engine.write(batch).unwrap().wait(), seawall::Outcome::Durable);
    engine.close().unwrap();
    assert_eq!(bench.run("status", &["--json"], b"").json()[0]["groups"][0]["diverged"], true);
    bench.run("status", &[], b"").expect_code(0).out_has("DIVERGED");
}

#[test]
fn shows_a_stale_group() {
    let bench = Bench::with_lines("a\n");
    assert_eq!(bench.run("status", &["--json"], b"").json()[0]["groups"][0]["stale"], false);
    let (engine, _) = seawall::Engine::open(bench.store(), seawall::Options::default()).unwrap();
    let mut batch = seawall::WriteBatch::new();
    batch.put_record(seawall::GroupId(1), "seawall/history/generation", [1, 0, 0, 0, 0, 0, 0, 0, 1]);
    assert_eq!(engine.write(batch).unwrap().wait(), seawall::Outcome::Durable);
    engine.close().unwrap();
    assert_eq!(bench.run("status", &["--json"], b"").json()[0]["groups"][0]["stale"], true);
    bench.run("status", &[], b"").expect_code(0).out_has("STALE");
}

#[test]
fn status_refuses_a_path_without_a_store() {
    let bench = Bench::new();
    bench.run("status", &[], b"").expect_code(3);
    std::fs::create_dir(bench.store()).expect("a directory");
    bench.run("status", &[], b"").expect_code(3).err_has("next: ");
    assert!(bench.bytes().is_empty(), "status leaves an empty directory empty");
}
