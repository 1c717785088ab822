//! The runner as a user starts it: several directories, too little space, and an interrupt.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

const BENCH: &str = env!("CARGO_BIN_EXE_seawall-bench");

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

fn entries(dir: &Path) -> Vec<fs::DirEntry> {
    fs::read_dir(dir).into_iter().flatten().flatten().collect()
}

fn has_file(dir: &Path) -> bool {
    entries(dir).iter().any(|entry| entry.path().is_file() || has_file(&entry.path()))
}

#[track_caller]
fn until(what: &str, holds: impl Fn() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < Duration::from_secs(120), "waited in vain until {what}");
        sleep(Duration::from_millis(10));
    }
}

#[test]
fn two_directories_on_one_kind_of_file_system_keep_their_results() {
    let work = tempfile::tempdir().unwrap();
    let dirs = ["a", "b"].map(|name| work.path().join(name));
    dirs.iter().for_each(|dir| fs::create_dir(dir).unwrap());
    let run = |line: &str| {
        let output = Command::new(BENCH).args(line.split(' ')).current_dir(&work).output().unwrap();
        assert!(output.status.success(), "{}", text(&output));
        text(&output)
    };
    run("targets --rows disk-1-writer --rounds 1 --seconds 0.05 --on a,b,a --keep kept");
    run("targets --rows disk-1-writer --rounds 1 --seconds 0.05 --on ./a/ --keep kept");
    let saved = run("targets --from kept");
    let count = |text| saved.matches(text).count();
    assert_eq!(["/a | throughput", "/b | throughput", "| throughput"].map(count), [1, 1, 2], "{saved}");
    assert!(dirs.iter().all(|dir| entries(dir).is_empty()));
}

#[test]
fn an_interrupt_or_a_kill_leaves_no_file() {
    let endless = "targets --rows disk-1-writer --rounds 1000000 --seconds 0.05";
    for (line, signal) in [
        (format!("{endless} --dir"), Signal::SIGINT),
        (format!("{endless} --on"), Signal::SIGKILL),
        ("new-store --engines seawall --workloads 1-writer --seconds 3600 --dir".into(), Signal::SIGTERM),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new(BENCH);
        command.args(line.split(' ')).arg(dir.path()).stdout(Stdio::null()).process_group(0);
        let mut child = command.spawn().unwrap();
        until("a store is written", || has_file(dir.path()));
        killpg(Pid::from_raw(child.id().cast_signed()), signal).unwrap();
        assert!(!child.wait().unwrap().success());
        until("the directory is empty", || entries(dir.path()).is_empty());
    }
}

#[test]
fn a_load_that_does_not_fit_gives_no_result() {
    let is_allowed = Command::new("unshare").args(["--mount", "true"]).output();
    if !is_allowed.is_ok_and(|output| output.status.success()) {
        return println!("SKIPPED 1 test: it needs to mount a file system");
    }
    let dir = tempfile::tempdir().unwrap();
    // The load of 512 MiB stops at 70 % of the space, long before the disk is full.
    let script = r#"mount -t tmpfs -o size=500m none "$1" &&
        "$0" new-store --engines seawall --workloads bulk-64k --rounds 1 --dir "$1""#;
    let output = Command::new("unshare")
        .args(["--mount", "sh", "-c", script, BENCH])
        .arg(dir.path())
        .output()
        .unwrap();
    let said = text(&output);
    assert!(!output.status.success() && said.contains("seawall had no space for the whole load"), "{said}");
}
