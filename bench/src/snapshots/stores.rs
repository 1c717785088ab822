//! Runs the `seawall` command on three stores. Store 1 sends, and this process relays and counts every byte.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use seawall::{ChunkRef, GroupId, Store};

pub(super) struct Stores {
    dir: tempfile::TempDir,
    seawall: PathBuf,
}

impl Stores {
    pub(super) fn new(dir: &Path) -> Result<Self> {
        let seawall = std::env::current_exe()?.with_file_name("seawall");
        ensure!(seawall.exists(), "{} is missing: build seawall-tools too", seawall.display());
        let stores = Self { dir: tempfile::tempdir_in(dir.canonicalize()?)?, seawall };
        fs::write(stores.path("entry"), "entry\n")?;
        for node in 1..=3 {
            end(stores
                .command(&format!("create {node} --cluster 1 --node {node} --segment-bytes 1048576"))
                .spawn()?)?;
        }
        Ok(stores)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self, words: &str) -> Command {
        let mut command = Command::new(&self.seawall);
        command.args(words.split(' ')).current_dir(&self.dir);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    pub(super) fn publish(&self, file: &Path) -> Result<()> {
        end(self.command("append 1 entry").spawn()?)?;
        end(self.command("snapshot write 1").arg(file).spawn()?).map(drop)
    }

    pub(super) fn chunks(&self) -> Result<Vec<ChunkRef>> {
        Ok(Store::open_read_only(self.path("1"))?.0.snapshot_reader(GroupId(1))?.chunks().to_vec())
    }

    /// Sender and receiver, and how many bytes have gone between them: all, or `most`.
    fn relay(&self, to: &str, most: u64) -> Result<([Child; 2], io::Result<u64>)> {
        if !self.path("asked").exists() {
            nix::unistd::mkfifo(&self.path("asked"), nix::sys::stat::Mode::S_IRWXU)?;
        }
        let mut sender = self.command("snapshot export 1 --only asked").spawn()?;
        let mut receiver = self.command(&format!("snapshot import {to} --ask asked")).spawn()?;
        let (from, to) = sender.stdout.as_mut().zip(receiver.stdin.as_mut()).context("pipes")?;
        let sent = io::copy(&mut from.take(most), to);
        Ok(([sender, receiver], sent))
    }

    /// Returns the bytes sent and the number of new chunks.
    pub(super) fn transfer(&self, to: &str) -> Result<(u64, usize)> {
        let (both, sent) = self.relay(to, u64::MAX)?;
        let [exported, imported] = both.map(end);
        let said = exported.and(imported)?;
        let count = said.split_once(": ").and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
        Ok((sent?, count.context(said)?))
    }

    /// Kills the sender (0) or the receiver (1). The other process must notice and exit on its own.
    pub(super) fn kill_after(&self, to: &str, bytes: u64, side: usize) -> Result<()> {
        // Relay at least one byte, so that both processes have opened the request pipe.
        let (mut both, sent) = self.relay(to, bytes.max(1))?;
        both[side].kill()?;
        both[0].stdout = None;
        both.reverse();
        let ends = both.map(end);
        ensure!(sent.is_ok_and(|sent| sent >= bytes), "the transfer ended before the kill: {ends:?}");
        ensure!(ends[0].is_err(), "a part of a snapshot was installed");
        Ok(())
    }

    /// The snapshot of a store must be this file.
    pub(super) fn compare(&self, store: &str, file: &Path) -> Result<()> {
        let mut read = self.command(&format!("snapshot read {store}")).spawn()?;
        let compared = Command::new("cmp").arg(file).stdin(read.stdout.take().context("a pipe")?).status()?;
        end(read)?;
        ensure!(compared.success(), "store {store} gives other bytes back");
        Ok(())
    }
}

/// What a command printed, which must succeed.
fn end(child: Child) -> Result<String> {
    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "{}: {}", output.status, String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
