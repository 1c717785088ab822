//! `seawall create`.

use seawall_openraft::{Intent, Node};

use crate::Bench;

#[test]
fn makes_a_store_once() {
    let bench = Bench::new();
    bench.run("create", &["--cluster", "7", "--node", "3"], b"").expect_code(0).out_has("cluster 7, node 3");
    let before = bench.bytes();
    bench.run("create", &["--cluster", "7", "--node", "3"], b"").expect_code(3).err_has("next: ");
    assert_eq!(bench.bytes(), before, "a refused creation changes nothing");
}

#[test]
fn the_openraft_adapter_opens_a_store_with_a_string_id() {
    // MessagePack has a different header for each of these lengths.
    for id in ["amber", &"node-1.".repeat(5), &"é".repeat(200)] {
        for (subcommand, flags) in [("create", &[][..]), ("append", &["--create"])] {
            let bench = Bench::new();
            bench.run(subcommand, &[flags, &["--cluster", "7", "--node", id]].concat(), b"").expect_code(0);
            Node::start(bench.store(), Intent::Restart, 7, id).expect("the ids match");
        }
    }
}

#[test]
fn a_malformed_number_is_not_a_string_id() {
    for flag in ["--node=", "--node=-1", "--node= 1", "--node=18446744073709551616"] {
        Bench::new().run("create", &["--cluster", "7", flag], b"").expect_code(2);
    }
}

#[test]
fn refuses_an_option_out_of_range() {
    let bench = Bench::new();
    bench.run("create", &["--cluster", "7", "--node", "3", "--unit", "1000"], b"").expect_code(2);
    bench.run("create", &["--cluster", "7"], b"").expect_code(2);
    assert!(!bench.store().exists(), "a refused creation leaves nothing");
}

#[test]
fn an_interrupted_create_is_reported_with_a_next_step() {
    let bench = Bench::new();
    bench.run("create", &["--cluster", "7", "--node", "3"], b"").expect_code(0);
    let path = |name| bench.store().join(name);
    std::fs::rename(path("IDENTITY"), path("IDENTITY.new")).expect("both are in the store");
    for (subcommand, args) in
        [("status", &[][..]), ("create", &["--cluster", "7", "--node", "3"]), ("verify", &[])]
    {
        bench.run(subcommand, args, b"").expect_code(3).err_has("next: remove the directory");
    }
}

#[test]
fn create_mentions_replacement_and_a_replacement_refuses_appends() {
    let new = Bench::new().run("create", &["--cluster", "7", "--node", "3"], b"");
    new.expect_code(0).out_has("--replacement");
    let bench = Bench::new();
    bench.run("create", &["--cluster", "7", "--node", "3", "--replacement"], b"").expect_code(0);
    bench.run("append", &[], b"a line\n").expect_code(3).err_has("is recovering");
    let (engine, _) = seawall::Engine::open(bench.store(), seawall::Options::default()).expect("it opens");
    engine.create_group(seawall::GroupId(1)).expect("a group");
    for (subcommand, says) in
        [("status", "a replacement"), ("status", "RECOVERING"), ("history", "as a replacement")]
    {
        bench.run(subcommand, &[], b"").expect_code(0).out_has(says);
    }
}
