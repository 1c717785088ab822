//! A client of `crashcheck cluster`, which gives each node its own power supply and disk.

use std::fs::{self, DirBuilder, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const SOCKET: &str = "crashcheck.sock";
const LOG: &str = "crashcheck.log";
const TIMEOUT: Duration = Duration::from_secs(120);

/// Which unsynced changes a power loss drops.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Lose {
    Random,
    All,
    None,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Disk {
    Eio,
    SyncEio,
    Full,
    Hang,
    #[serde(rename = "none")]
    Healthy,
}

/// crashcheck's counts for one machine.
#[derive(Clone, Copy, Deserialize)]
pub struct Counts {
    pub losses: u64,
    /// The power losses that dropped something.
    pub lossy: u64,
    pub faulted_calls: u64,
}

/// The name of a node, which is also its directory.
pub fn name(node: usize) -> String {
    format!("n{}", node + 1)
}

pub fn names(nodes: &[usize]) -> Vec<String> {
    nodes.iter().copied().map(name).collect()
}

pub struct Machines {
    crashcheck: Child,
    socket: BufReader<UnixStream>,
}

impl Machines {
    /// Creates the nodes' directories in the current one. All machines are off.
    pub fn new(program: &Path, nodes: usize, seed: u64) -> anyhow::Result<Self> {
        let dirs: Vec<_> = (0..nodes).map(name).collect();
        dirs.iter().try_for_each(|dir| DirBuilder::new().mode(0o700).create(dir))?;
        let log = File::create(LOG)?;
        let mut command = Command::new(program);
        command.arg("cluster").args(&dirs).args(["--socket", SOCKET, "--seed", &seed.to_string()]);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let mut crashcheck = command.spawn().with_context(|| format!("cannot run {}", program.display()))?;
        let started = Instant::now();
        let socket = loop {
            if let Ok(socket) = UnixStream::connect(SOCKET) {
                break socket;
            }
            let is_starting = crashcheck.try_wait()?.is_none() && started.elapsed() < TIMEOUT;
            ensure!(is_starting, "crashcheck did not start: {}", fs::read_to_string(LOG)?.trim());
            sleep(Duration::from_millis(10));
        };
        socket.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self { crashcheck, socket: BufReader::new(socket) })
    }

    pub fn power_on(&mut self, node: usize, command: &[String], namespace: &str) -> anyhow::Result<()> {
        self.call(&json!({"op": "power-on", "nodes": [name(node)], "command": command, "netns": namespace}))
            .map(drop)
    }

    pub fn power_off(&mut self, nodes: &[usize], lose: Lose) -> anyhow::Result<()> {
        self.call(&json!({"op": "power-off", "nodes": names(nodes), "lose": lose})).map(drop)
    }

    pub fn set_disk(&mut self, nodes: &[usize], disk: Disk) -> anyhow::Result<()> {
        self.call(&json!({"op": "disk", "nodes": names(nodes), "fault": disk})).map(drop)
    }

    /// The sum of one count over some machines.
    pub fn count(&mut self, nodes: &[usize], which: fn(&Counts) -> u64) -> anyhow::Result<u64> {
        let mut reply = self.call(&json!({"op": "status", "nodes": names(nodes)}))?;
        Ok(serde_json::from_value::<Vec<Counts>>(reply["nodes"].take())?.iter().map(which).sum())
    }

    fn call(&mut self, request: &Value) -> anyhow::Result<Value> {
        let mut line = String::new();
        let sent = self.socket.get_mut().write_all(format!("{request}\n").as_bytes());
        let reply = sent.and_then(|()| self.socket.read_line(&mut line)).map_err(anyhow::Error::new);
        let reply = reply.and_then(|_| Ok(serde_json::from_str::<Value>(&line)?));
        let reply = reply.with_context(|| format!("crashcheck did not answer {request}: see {LOG}"))?;
        ensure!(reply["ok"] == true, "crashcheck refused {request}: {}", reply["message"]);
        Ok(reply)
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        // The nodes end with crashcheck in either case.
        if self.call(&json!({"op": "quit"})).is_err() {
            drop(self.crashcheck.kill());
        }
        drop(self.crashcheck.wait());
    }
}
