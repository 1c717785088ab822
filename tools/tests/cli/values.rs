//! Values as operators type them: units, `-` for standard input, and a `~` that no shell expanded.

use std::fs;

use crate::{Bench, command, run};

#[test]
fn sizes_and_durations_take_units() {
    let bench = Bench::new();
    let sizes = ["--segment-bytes", "1M", "--first-segment-bytes", "1MiB", "--unit", "4K"];
    bench.run("create", &[&["--cluster", "1", "--node", "1"], &sizes[..]].concat(), b"").expect_code(0);
    assert_eq!(bench.bytes().iter().map(|(_, bytes)| bytes.len()).max(), Some(1 << 20));
    bench.run("append", &["--wait", "1.5s"], b"a\n").expect_code(0);
    assert!(bench.run("append", &["--wait", "soon"], b"").expect_code(2).err().contains("such as 200ms"));
    assert!(bench.run("top", &["--interval", "9ms"], b"").expect_code(2).err().contains("at least 10ms"));
    // The interval is accepted, and no monitor runs.
    bench.run("top", &["--interval", "1s"], b"").expect_code(3);
}

#[test]
fn a_dash_is_standard_input_where_a_file_is_read_and_refused_elsewhere() {
    let (from, to) = (Bench::with_lines(""), Bench::with_lines(""));
    from.run("append", &["-"], b"a\nb\n").expect_code(0);
    assert_eq!(from.run("read", &[], b"").out(), "a\nb\n");
    let (source, target) = (from.store().display().to_string(), to.store().display().to_string());
    run(&["snapshot", "write", &source, "-"], b"state").expect_code(0);
    run(&["snapshot", "export", &source, "--only", "-"], b"").expect_code(0);
    let export = command(&["snapshot", "export", &source]).output().expect("the binary runs").stdout;
    run(&["snapshot", "import", &target, "-", "--rate", "10M"], &export).expect_code(0);
    assert_eq!(run(&["snapshot", "read", &target], b"").out(), "state");
    for args in
        [&["status", "-"][..], &["checkpoint", &source, "-"], &["snapshot", "import", &target, "--ask", "-"]]
    {
        let output = command(args).current_dir(from.dir.path()).output().expect("the binary runs");
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("write ./-"), "{output:?}");
    }
}

#[test]
fn an_empty_input_reads_back_as_empty() {
    assert_eq!(Bench::with_lines("").run("read", &[], b"").expect_code(0).out(), "");
}

#[test]
fn a_tilde_is_the_home_directory_and_never_a_new_directory() {
    let bench = Bench::with_lines("a\n");
    let (here, home) = (bench.dir.path(), bench.dir.path().join("home"));
    fs::create_dir(&home).expect("a directory");
    let run = |args: &[&str], home: &std::path::Path| {
        let output = command(args).current_dir(here).env("HOME", home).output().expect("the binary runs");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    for (args, made) in [
        (&["checkpoint", "store", "~/copy"][..], "copy"),
        (&["restore", "~/copy", "~/restored"], "restored"),
        (&["generate", "man", "~/man"], "man"),
    ] {
        let (code, message) = run(args, "".as_ref());
        assert!(code == Some(2) && message.contains("HOME is not set"), "{message}");
        assert_eq!(run(args, &home).0, Some(0), "{args:?}");
        assert!(home.join(made).is_dir() && !here.join("~").exists(), "{args:?}");
    }
    assert_eq!(run(&["checkpoint", "store", "./~/copy"], &home).0, Some(0));
    let (code, message) = run(&["status", "~/copy"], &home);
    assert!(code == Some(2) && message.contains("ambiguous"), "{message}");
}
