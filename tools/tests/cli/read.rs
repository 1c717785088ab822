//! `seawall read`.

use crate::Bench;

#[test]
fn prints_the_appended_lines() {
    let input = "one\n\ntwo\r\nthr\u{e9}e\n";
    let bench = Bench::with_lines(input);
    let before = bench.bytes();
    assert_eq!(bench.run("read", &[], b"").expect_code(0).out(), input);
    assert_eq!(bench.run("read", &["--from", "3", "--to", "3"], b"").expect_code(0).out(), "two\r\n");
    assert_eq!(bench.bytes(), before, "a read writes nothing");
}

#[test]
fn the_final_newline_is_omitted_on_request() {
    let bench = Bench::with_lines("one\ntwo");
    assert_eq!(bench.run("read", &[], b"").expect_code(0).out(), "one\ntwo\n");
    assert_eq!(bench.run("read", &["--no-final-newline"], b"").expect_code(0).out(), "one\ntwo");
}

#[test]
fn a_range_or_a_group_that_is_not_there_is_a_usage_error() {
    let bench = Bench::with_lines("one\ntwo\n");
    bench.run("read", &["--to", "3"], b"").expect_code(2).err_has("1..=2");
    bench.run("read", &["--group", "9"], b"").expect_code(2).err_has("--group: 1");
}

#[test]
fn no_command_succeeds_on_a_store_that_lost_its_newest_segment() {
    let line = format!("{}\n", "x".repeat(200));
    let bench = Bench::with_lines(&line);
    let store = bench.store();
    let snapshot = |command| crate::run(&["snapshot", command, store.to_str().unwrap()], b"state");
    snapshot("write").expect_code(0);
    bench.run("append", &["--batch", "100"], line.repeat(1000).as_bytes()).expect_code(0);
    std::fs::remove_file(bench.files_with("seg").pop().unwrap()).unwrap();

    let salvaged = bench.run("read", &[], b"").expect_code(1);
    assert!(salvaged.out().starts_with(&line) && salvaged.err().contains("has lost"), "{}", salvaged.err());
    bench.run("read", &["--to", "1001"], b"").expect_code(1);
    bench.run("dump", &[], b"").expect_code(1);
    for command in ["list", "show", "verify", "read", "export"] {
        snapshot(command).expect_code(1);
    }
}

#[test]
fn entries_before_a_corrupt_one_are_read_without_an_error() {
    let bench = Bench::with_lines("first line\n");
    bench.run("append", &[], b"second line\n").expect_code(0);
    bench.damage(b"second line");
    assert_eq!(bench.run("read", &["--to", "1"], b"").expect_code(0).out(), "first line\n");
}

#[test]
fn prints_the_entries_before_a_corrupt_one_and_names_it() {
    let bench = Bench::with_lines("first\nsecond\nthird line\nfourth\n");
    bench.damage(b"third line");
    let ran = bench.run("read", &[], b"").expect_code(1);
    assert_eq!(ran.out(), "first\nsecond\n");
    ran.err_has("entry 3 of group 1");
}
