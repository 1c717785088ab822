//! Three nodes of openraft 0.10, a process each. While a client writes, the leader's disk stops answering: another node
//! leads, and nothing that was acknowledged is lost.
//!
//! `cargo run --release -p seawall-openraft --features v0_10 --example stalled_disk`

#[path = "../cluster_0_10/machine.rs"]
mod machine;
mod node;
mod peer;
#[path = "../cluster_0_10/wire.rs"]
mod wire;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::{Child, Command};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use crashcheck::program::sandbox;
use crashcheck::program::stalling::StallingDir;
use machine::{Machine, Set, Types};
use openraft_0_10 as openraft;
use peer::{Call, Peer};
use seawall::CreateOptions;
use seawall_openraft::Node;

const NODES: [u64; 3] = [1, 2, 3];
/// How long anything is waited for.
const PATIENCE: Duration = Duration::from_secs(30);

fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [dir, id] => node::run(Path::new(dir), id.parse()?),
        _ => watch(),
    }
}

/// The process of a node, which ends with this value.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // It may have ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Tries until it is done.
fn patiently<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let begun = Instant::now();
    loop {
        match attempt() {
            Err(_) if begun.elapsed() < PATIENCE => sleep(Duration::from_millis(5)),
            done => return done,
        }
    }
}

/// Writes a value through whoever leads; that is `leader` afterwards.
fn write(peers: &[Peer], leader: &mut usize, key: u32) -> Result<()> {
    let set = Set { key: key.to_string(), value: format!("value {key}") };
    patiently(|| {
        let written = peers[*leader].ask(&Call::Write(set.clone()));
        if written.is_err() {
            *leader = (*leader + 1) % peers.len();
        }
        written
    })
}

/// Waits until a node holds all that was acknowledged.
fn read_back(peer: &Peer, keys: u32) -> Result<()> {
    patiently(|| {
        let values: BTreeMap<String, String> = peer.ask(&Call::Values)?;
        let missing = (0..keys).find(|key| values.get(&key.to_string()) != Some(&format!("value {key}")));
        missing.map_or(Ok(()), |key| bail!("value {key} is missing"))
    })
}

fn watch() -> Result<()> {
    // In memory: whatever else the machine does, a sync takes no time there, and no other disk stalls.
    let dir = tempfile::tempdir_in("/dev/shm")?;
    let mount = |id: &u64| {
        let disk = node::disk(dir.path(), *id);
        fs::create_dir(&disk)?;
        StallingDir::mount(&disk)
    };
    let disks = match sandbox::enter().and_then(|()| NODES.iter().map(mount).collect::<Result<Vec<_>>>()) {
        Ok(disks) => disks,
        Err(e) => {
            println!("SKIPPED 1 step: {e:#}");
            return Ok(());
        }
    };
    for id in NODES {
        // After 100 values a segment is nearly full: what is submitted to a disk that stalls then needs room, too.
        let create = CreateOptions {
            segment_bytes: 512 << 10,
            first_segment_bytes: 512 << 10,
            ..CreateOptions::new(1, id)
        };
        Node::create(node::store(dir.path(), id), &create)?;
    }
    let start = |id: &u64| {
        let started = Command::new(std::env::current_exe()?).arg(dir.path()).arg(id.to_string()).spawn();
        Ok(Running(started?))
    };
    let mut processes = NODES.iter().map(start).collect::<Result<Vec<_>>>()?;
    let peers = NODES.map(|id| Peer::of(dir.path(), id));
    patiently(|| peers[0].ask::<()>(&Call::Initialize))?;

    let (mut leader, mut keys) = (0, 0..);
    for key in keys.by_ref().take(100) {
        write(&peers, &mut leader, key)?;
    }
    println!("node {} leads; 100 values are written", NODES[leader]);
    let (stalled, silence, begun) = (leader, disks[leader].stall(), Instant::now());
    println!("its disk stops answering");
    while leader == stalled {
        write(&peers, &mut leader, keys.start)?;
        keys.start += 1;
    }
    println!("node {} leads, {} ms after that", NODES[leader], begun.elapsed().as_millis());
    for key in keys.by_ref().take(100) {
        write(&peers, &mut leader, key)?;
    }
    let ended = processes[stalled].0.wait()?;
    ensure!(ended.success(), "the node whose disk stalls: {ended}");
    println!("the process of node {} has ended; its disk does not answer yet", NODES[stalled]);
    for peer in peers.iter().enumerate().filter(|(n, _)| *n != stalled).map(|(_, peer)| peer) {
        read_back(peer, keys.start)?;
    }
    println!("the others have all {} values that were acknowledged", keys.start);
    drop(silence);
    processes[stalled] = start(&NODES[stalled])?;
    read_back(&peers[stalled], keys.start)?;
    println!("the disk answers again, and node {} has them too", NODES[stalled]);
    Ok(())
}
