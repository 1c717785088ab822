//! Usage errors, help, escaping and broken pipes.

use std::io::Read;

use crate::{Bench, command, run};

#[test]
fn usage_errors_have_their_own_code() {
    for args in [&[][..], &["mend"], &["status"], &["append", "store", "--batch", "0"]] {
        run(args, b"").expect_code(2);
    }
}

#[test]
fn a_url_is_never_taken_for_a_directory() {
    let bench = Bench::with_lines("first\n");
    let mut lines = vec![
        "create URL --cluster 7 --node 1",
        "append --create URL",
        "checkpoint store URL",
        "restore store URL",
        "restore URL copy",
        "salvage store URL --new-cluster 2",
        "verify URL",
        "doctor URL",
    ];
    if cfg!(feature = "archive") {
        bench.check(&[("archive push @/store @/vault", 0, "point 1")]);
        lines.push("archive restore vault URL");
    }
    let run_here = |line: &str| {
        let words = Vec::from_iter(line.split(' '));
        command(&words).current_dir(bench.dir.path()).output().unwrap()
    };
    let names = || std::fs::read_dir(bench.dir.path()).unwrap().count();
    let before = names();
    for url in ["s3://bucket/prefix", "s3:/bucket", "gs://bucket"] {
        for line in lines.iter().map(|line| line.replace("URL", url)) {
            let output = run_here(&line);
            assert_eq!((output.status.code(), names()), (Some(2), before), "{line}");
            assert!(String::from_utf8_lossy(&output.stderr).contains("not a URL"), "{line}");
        }
    }
    assert_eq!((run_here("archive push store s3:/bucket").status.code(), names()), (Some(2), before));
    assert!(run_here("checkpoint store ./s3://bucket").status.success());
}

/// File names and stored entries may contain terminal control sequences.
#[test]
fn terminal_control_characters_are_escaped() {
    let harmless = |text: &str| {
        let obeyed = |c: char| c.is_control() && c != '\n' || "\u{ad}\u{202e}\u{feff}".contains(c);
        assert!(!text.contains(obeyed) && !text.contains("\nforged"), "{text:?}");
    };
    const ODD: &str = "x\u{1b}[31m\u{7f}\u{9b}\u{202e}\u{feff}";
    for args in
        [&["status", "no\u{1b}[31m\nforged"][..], &["--\u{1b}[31m\u{202e}"], &["append", "no\nforged"]]
    {
        let ran = run(args, b"");
        assert!(!ran.err().is_empty());
        harmless(&ran.all());
    }
    let bench = Bench::with_lines(&format!("{ODD}\n"));
    for args in
        [&["dump", "--json"][..], &["dump"], &["status", "--json"], &["status"], &["verify"], &["history"]]
    {
        let ran = bench.run(args[0], &args[1..], b"").expect_code(0);
        harmless(&ran.all());
    }
    let records = bench.run("dump", &["--json"], b"").json();
    assert!(records.iter().any(|record| record["data"] == ODD), "{records:?}");
}

#[test]
fn help_lists_the_exit_codes() {
    let help = run(&["--help"], b"").expect_code(0).out();
    for line in ["0  success", "1  the store or archive is damaged", "2  ", "3  refused", "4  "] {
        assert!(help.contains(line), "{line:?} is missing in\n{help}");
    }
}

#[test]
fn a_closed_pipe_is_no_error() {
    let bench = Bench::with_lines(&"a line of some length\n".repeat(20_000));
    let store = bench.store();
    let mut child =
        command(&["read", store.to_str().expect("a plain path")]).spawn().expect("the binary runs");
    let mut pipe = child.stdout.take().expect("a pipe");
    let mut first = [0; 7];
    pipe.read_exact(&mut first).expect("some bytes");
    drop(pipe);
    let output = child.wait_with_output().expect("the binary ends");
    assert_eq!(&first, b"a line ");
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
}

#[test]
fn a_closed_pipe_hides_no_damage() {
    let bench = Bench::with_lines(&format!("a needle\n{}", "a line\n".repeat(500)));
    bench.damage(b"a needle");
    let mut lines = vec!["verify store", "status store", "dump store", "salvage store new --new-cluster 9"];
    if cfg!(feature = "archive") {
        bench.check(&[("archive push @/store @/archive", 0, "LOST")]);
        lines.push("archive verify archive");
    }
    // `status` does not read old entries.
    bench.file("store/HIGHWATER", b"");
    for line in lines {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = command(&line.split(' ').collect::<Vec<_>>());
        command.current_dir(&bench.dir).stderr(writer.try_clone().unwrap()).stdout(writer);
        assert_eq!(command.status().unwrap().code(), Some(1), "{line}");
    }
}
