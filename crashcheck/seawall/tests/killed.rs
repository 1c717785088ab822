//! The command is killed at any moment, where it makes stores on a real disk, and nothing of it stays.
//!
//! I own the marks by which what stays is known: a place for temporary files that nobody else has, and that place in
//! the environment of every process.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// How often each command is killed.
const KILLS: u32 = 12;
/// How long the kernel may take to take it all away.
const PATIENCE: Duration = Duration::from_secs(20);

/// The files and processes that are there of the command.
fn left(home: &Path) -> Vec<String> {
    let files = fs::read_dir(home).unwrap().map(|entry| entry.unwrap().path().display().to_string());
    let mark = format!("TMPDIR={}", home.display());
    let is_marked = |process: &fs::DirEntry| {
        let environ = fs::read(process.path().join("environ")).unwrap_or_default();
        environ.split(|byte| *byte == 0).any(|word| word == mark.as_bytes())
    };
    let processes = fs::read_dir("/proc").unwrap().flatten().filter(is_marked);
    files.chain(processes.map(|process| format!("process {:?}", process.file_name()))).collect()
}

#[test]
fn nothing_stays_of_what_is_killed() {
    let home = tempfile::tempdir().unwrap();
    for words in [&["kill", "--cycles", "1000"][..], &["scoreboard", "--row", "links", "--seconds", "60"]] {
        for round in 0..KILLS {
            let mut command = Command::new(env!("CARGO_BIN_EXE_seawall-check"));
            command.args(words).env("TMPDIR", home.path()).stdout(Stdio::null()).stderr(Stdio::null());
            let mut child = command.spawn().unwrap();
            // The first few before anything is there, the others ever later.
            sleep(Duration::from_millis(u64::from(round * round * 4)));
            child.kill().unwrap();
            child.wait().unwrap();
            let since = Instant::now();
            while !left(home.path()).is_empty() {
                assert!(since.elapsed() < PATIENCE, "{words:?}, kill {round}: {:#?}", left(home.path()));
                sleep(Duration::from_millis(2));
            }
        }
    }
}
