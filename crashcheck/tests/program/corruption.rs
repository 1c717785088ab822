//! The corruption sweep, with shell commands as the programs.

use std::fs;
use std::process::Command;

use crate::common::{Fixture, Ran, finish};

/// Prints `value` only if it matches its checksum.
const CHECKED: &str = "cksum < value | cmp -s - sum && cat value";

fn store() -> Fixture {
    let fixture = Fixture::holding("value", "one\ntwo\nthree\n");
    finish(Command::new("sh").args(["-c", "cksum < value > sum"]).current_dir(fixture.path("data"))).ends(0);
    fixture
}

fn sweep(fixture: &Fixture, read: &str, options: &[&str]) -> Ran {
    fixture.run(&[&["corrupt", "--dir", "data", "--json", "--read", read], options].concat())
}

/// The result of the case that removes `value`, for a command that runs `then` if it is missing.
fn after_removal(then: &str, options: &[&str]) -> Ran {
    let read = format!("test -e sum || exit 1; if test -e value; then cat value; else {then}; fi");
    sweep(&store(), &read, &[&["--case", "remove:value"], options].concat())
}

pub(crate) fn checksums_pass_and_their_absence_is_found() {
    let fixture = store();
    fixture.write("data/unused", "x");
    // The command also changes its files, which neither later cases nor the user may see.
    let read = format!("{CHECKED} && echo more >> value && rm sum");
    let json = sweep(&fixture, &read, &["--places", "3"]).ends(0).out_has("unused  all").json();
    for case in json["cases"].as_array().unwrap() {
        assert_eq!(case["result"], if case["file"] == "unused" { "right" } else { "refused" }, "{case}");
    }
    assert_eq!(json["planned"], json["cases"].as_array().unwrap().len());
    assert_eq!(fixture.read("data/value"), "one\ntwo\nthree\n");
    assert_eq!(fs::read_dir(fixture.path("data")).unwrap().count(), 3);

    let ran = sweep(&fixture, "cat value | sort", &["--places", "2", "--file", "value"]).ends(1);
    let json = ran.out_has("SILENTLY WRONG truncate:0:value\n    the output ends after 0 of 3 lines").json();
    assert_eq!(json["totals"]["refused"], 1, "a failure inside a pipeline is a refusal: {json}");
    assert_eq!(json["totals"]["right"], 1, "sort restores the last newline: {json}");
    assert_eq!(json["totals"]["silently_wrong"], 4, "{json}");
}

pub(crate) fn case_is_written_to_a_directory() {
    let fixture = store();
    let write = |case, into| fixture.run(&["corrupt", "--dir", "data", "--case", case, "--into", into]);
    write("flip:4.0:value", "copy").ends(0);
    assert_eq!(fixture.read("copy/value"), "one\nuwo\nthree\n");
    assert_eq!(fixture.read("copy/sum"), fixture.read("data/sum"));
    write("remove:value", "copy").ends(3).err_has("choose another name");
    write("remove:value", "data/copy").ends(2).err_has("outside --dir");
    write("flip:14.0:value", "other").ends(2).err_has("names no place");
}

pub(crate) fn crashes_and_hangs_are_not_refusals() {
    after_removal("exit 7", &[]).ends(0).out_has("refused remove:value\n    exit code 7");
    after_removal("kill -SEGV $$", &[]).ends(1).out_has("crashed remove:value\n    killed by SIGSEGV");
    after_removal("sh -c 'kill -ABRT $$'; exit", &[]).ends(1).out_has("which a shell gives for SIGABRT");
    after_removal("sleep 600", &["--read-limit", "1500"]).ends(1).out_has("hung remove:value");
}

/// Runs one case with a command that prints the next of these words each time. The first five go to the initial controls.
fn answering(words: &str) -> Ran {
    let fixture = store();
    fixture.write("answers", format!("a a a a empty {words} ").replace(' ', "\n"));
    // An inherited descriptor is the only state that lasts from one read to the next.
    let wrapper = ["sh", "-c", r#"exec "$@" 9<answers"#, "-"];
    let read = "read word <&9 && echo $word";
    let words = ["corrupt", "--dir", "data", "--case", "remove:value", "--read", read];
    finish(&mut fixture.wrapped(&wrapper, &words))
}

pub(crate) fn finding_must_repeat_between_right_controls() {
    answering("b a c a b a").ends(1).out_has("SILENTLY WRONG remove:value");
    answering("b a b a a a a a a").ends(4).out_has("unstable remove:value\n    first SILENTLY WRONG");
    answering("b a b b").ends(3).err_has("is not deterministic");
    answering("a").ends(3).err_has("and later did not");
}

pub(crate) fn server_that_exits_refuses_and_one_that_is_killed_crashes() {
    let run = |otherwise: &str| {
        let server = format!("cp data/value data/served || {otherwise}; touch data/up; exec sleep 600");
        let options = ["--case", "remove:value", "--server", &server, "--ready", "test -e data/up"];
        sweep(&store(), "cat served", &options)
    };
    run("exit 9")
        .ends(0)
        .out_has("refused remove:value\n    the server did not start: it exited with code 9: cp:");
    run("kill -SEGV $$").ends(1).out_has("crashed remove:value");
    run("echo other > data/served").ends(1).out_has("SILENTLY WRONG remove:value");
}

pub(crate) fn no_wrapper_hides_the_crash_of_a_server() {
    // It drops the connection some time before it dies.
    const SERVER: &str = "import os, socket, time
listener = socket.create_server(('127.0.0.1', 7000))
while True:
    with listener.accept()[0] as client:
        if not client.recv(9): continue
        if not os.path.exists('data/value'): break
        client.send(open('data/value', 'rb').read())
time.sleep(0.05)
os.kill(os.getpid(), 11)
";
    let fixture = store();
    fixture.write("server.py", SERVER);
    let read = "bash -ec 'exec 3<>/dev/tcp/127.0.0.1/7000; echo get >&3; read -r line <&3; echo $line'";
    for wrapper in ["", "& wait", "; exit 1", "& exec tail -f /dev/null"] {
        let server = format!("ulimit -c 0; python3 -S server.py {wrapper}");
        let options = ["--case", "remove:value", "--server", &server, "--ready", "7000"];
        sweep(&fixture, read, &options).ends(1).out_has("crashed remove:value").out_has("killed by SIGSEGV");
    }
}

pub(crate) fn pass_needs_a_command_that_could_have_noticed() {
    let fixture = store();
    let run = |read, options: &[&str]| sweep(&fixture, read, &[&["--places", "2"], options].concat());
    let ran = run(CHECKED, &[])
        .ends(0)
        .out_has("covered: 2 of 2 files")
        .out_has("every file overwritten (refused)");
    assert_eq!(ran.json()["coverage"]["controls_caught"][1]["control"], "all_overwritten");
    run("test -e value && echo there", &[]).ends(4).out_has("prints the same when every file is overwritten");

    fixture.write("data/copy", fixture.read("data/value"));
    run(CHECKED, &["--file", "copy"]).ends(4).out_has("never opens the corrupted files");
    let mirrored = format!("cksum < copy | cmp -s - sum && cat copy || {{ {CHECKED}; }}");
    run(&mirrored, &["--file", "copy"]).ends(0);
    run(CHECKED, &[]).ends(0).out_has("covered: 2 of 3 files").out_has("never opens copy\n");

    fixture.write("outside", "data\n");
    std::os::unix::fs::symlink("../outside", fixture.path("data/link")).unwrap();
    run(CHECKED, &[]).ends(0);
    let linked = format!("{CHECKED} && cat link");
    run(&linked, &[]).ends(4).out_has("the link link leads out of the directory");

    fixture.write("data/settings", "../outside");
    run("cat \"$(cat settings)\"", &[]).ends(4).out_has("the output comes from");
}

pub(crate) fn unsuitable_command_is_an_error() {
    let fixture = store();
    for (read, message) in [
        ("cat missing", "does not succeed on the intact directory"),
        ("test -s value", "prints nothing"),
        ("echo data", "prints the same when every file is removed"),
        ("cat value; echo $$", "is not deterministic"),
    ] {
        sweep(&fixture, read, &["--jobs", "1"])
            .ends(3)
            .json_has("verdict", "HARNESS-BROKEN")
            .err_has(message);
    }
    sweep(&fixture, CHECKED, &["--file", "val"]).ends(2).err_has("matches no file");
    sweep(&fixture, CHECKED, &["--seconds", "1ms", "--places", "100"])
        .ends(4)
        .out_has("the sweep stopped after");
    sweep(&Fixture::new(), CHECKED, &[]).ends(4).err_has("nothing to corrupt");
}
