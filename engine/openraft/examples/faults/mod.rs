//! The faults that a quickstart survives. An application does not need this file.
//!
//! It runs the quickstart itself as a child process, with a directory and a task. With `write`, the child prints each line
//! that its nodes have acknowledged. With `read`, it writes "restarted in process ...", and prints the lines that all nodes have.

use std::fs;
use std::io::{self, BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

/// Zeroes the 4 KiB of a node's log that hold a text.
fn destroy_sector(store: &Path, text: &[u8]) -> Result<()> {
    let paths = fs::read_dir(store)?.map(|file| Ok(file?.path())).collect::<Result<Vec<_>>>()?;
    let holds_text = |path| {
        let bytes = fs::read(path).ok()?;
        Some((path, bytes.windows(text.len()).position(|part| part == text)? / 4096, bytes))
    };
    let (path, sector, mut bytes) = paths.iter().find_map(holds_text).context("no file has the text")?;
    bytes[sector * 4096..][..4096].fill(0);
    Ok(fs::write(path, bytes)?)
}

/// Kills all nodes, corrupts one and wipes another. Each name is that of a node's directory.
pub(crate) fn inject(corrupted: &str, wiped: &str) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let program = std::env::current_exe()?;
    let spawn = |task| Command::new(&program).arg(dir.path()).arg(task).stdout(Stdio::piped()).spawn();
    let mut writer = spawn("write")?;
    let mut output = BufReader::new(writer.stdout.take().context("a pipe")?).lines();
    let acknowledged: Vec<String> = output.by_ref().take(100).collect::<io::Result<_>>()?;
    writer.kill()?;
    writer.wait()?;
    ensure!(acknowledged.len() == 100, "the writer ended early");
    let restart = |what: &str| {
        let lines = String::from_utf8(spawn("read")?.wait_with_output()?.stdout)?;
        ensure!(
            acknowledged.iter().all(|line| lines.lines().any(|it| it == line)),
            "{what}: a write is missing"
        );
        println!("{what}: every node has all 100 acknowledged writes");
        Ok(())
    };
    restart("killed all three nodes")?;
    destroy_sector(&dir.path().join(corrupted), b"restarted in process")?;
    restart(&format!("zeroed a sector of {corrupted}"))?;
    fs::remove_dir_all(dir.path().join(wiped))?;
    restart(&format!("lost the disk of {wiped}"))
}
