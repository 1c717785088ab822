//! Kills the program at varying moments, and checks that it leaves no files or processes behind.
//!
//! The test gives it a private `TMPDIR`, which also identifies its processes by their environment.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// How often each command is killed.
const KILLS: u32 = 12;
/// How long the cleanup may take.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the command's remaining files and processes.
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
fn a_killed_run_leaves_no_files_or_processes() {
    let home = tempfile::tempdir().unwrap();
    for words in [&["kill", "--cycles", "1000"][..], &["scoreboard", "--row", "links", "--seconds", "60"]] {
        for round in 0..KILLS {
            let mut command = Command::new(env!("CARGO_BIN_EXE_seawall-check"));
            command.args(words).env("TMPDIR", home.path()).stdout(Stdio::null()).stderr(Stdio::null());
            let mut child = command.spawn().unwrap();
            // The first kills come before anything is created, and the others progressively later.
            sleep(Duration::from_millis(u64::from(round * round * 4)));
            child.kill().unwrap();
            child.wait().unwrap();
            let since = Instant::now();
            while !left(home.path()).is_empty() {
                assert!(since.elapsed() < TIMEOUT, "{words:?}, kill {round}: {:#?}", left(home.path()));
                sleep(Duration::from_millis(2));
            }
        }
    }
}
