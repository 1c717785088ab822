//! The nodes, and the client that stalls the leader's disk.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use crashcheck::program::sandbox;
use crashcheck::program::stalling::StallingDir;
use seawall::{CreateOptions, Engine};
use seawall_openraft::{Intent, Node};
use seawall_testkit::cluster::{ALL as NODES, Call, Network, Peer, Progress, Set, Setup, V0_10};
use tokio::runtime::{Builder, Runtime};

/// How long anything is waited for.
const PATIENCE: Duration = Duration::from_secs(30);
/// How long a node waits for its disk.
const STALL_LIMIT: Duration = Duration::from_millis(400);

pub(crate) fn run() -> Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [dir, id] = &arguments[..] else { return watch() };
    sandbox::die_with_parent()?;
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_time().build()?;
    let ended = runtime.block_on(serve(Path::new(dir), id.parse()?));
    // A thread may hang in a system call.
    runtime.shutdown_background();
    ended
}

fn store(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("{id}/store"))
}

fn socket(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("{id}.socket"))
}

/// Runs one node until openraft stops, as it does when its storage fails.
async fn serve(dir: &Path, id: u64) -> Result<()> {
    let (store, _) =
        Node::start_from(&Engine::builder(), store(dir, id), Intent::Restart, 1, &id, |_, _| ())?;
    store.engine().abandon_on_stall(STALL_LIMIT, move |since| {
        println!("node {id} gives its store up: no answer from the disk for {} ms", since.as_millis());
    })?;
    let network = Network::default();
    network.routes().extend(NODES.map(|id| (id, Peer::at(socket(dir, id)))));
    let setup = Setup { store, network, timeouts: [40, 100, 200], manual: false, padding_mib: 0 };
    let node = Peer((V0_10.start)(setup).await?);
    node.listen(&socket(dir, id))?;
    loop {
        if let Some(why) = node.ask::<Progress>(Call::Progress).await?.failure {
            println!("node {id} leaves the cluster: {why}");
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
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
            Err(_) if begun.elapsed() < PATIENCE => std::thread::sleep(Duration::from_millis(5)),
            done => return done,
        }
    }
}

/// Writes a value through whoever leads; that is `leader` afterwards.
fn write(client: &Runtime, peers: &[Peer], leader: &mut usize, key: u32) -> Result<()> {
    let set = Set { key: key.to_string(), value: format!("value {key}") };
    patiently(|| {
        let written = client.block_on(peers[*leader].ask::<u64>(Call::Write(set.clone())));
        if written.is_err() {
            *leader = (*leader + 1) % peers.len();
        }
        Ok(written.map(drop)?)
    })
}

/// Waits until a node holds all that was acknowledged.
fn read_back(client: &Runtime, peer: &Peer, keys: u32) -> Result<()> {
    patiently(|| {
        let values: BTreeMap<String, String> = client.block_on(peer.ask(Call::Values))?;
        let missing = (0..keys).find(|key| values.get(&key.to_string()) != Some(&format!("value {key}")));
        missing.map_or(Ok(()), |key| bail!("value {key} is missing"))
    })
}

fn watch() -> Result<()> {
    // In memory: whatever else the machine does, a sync takes no time there, and no other disk stalls.
    let dir = tempfile::tempdir_in("/dev/shm")?;
    let mount = |id: &u64| {
        let disk = dir.path().join(id.to_string());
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
        Engine::create(store(dir.path(), id), &create)?;
    }
    let start = |id: &u64| {
        let started = Command::new(std::env::current_exe()?).arg(dir.path()).arg(id.to_string()).spawn();
        Ok(Running(started?))
    };
    let mut processes = NODES.iter().map(start).collect::<Result<Vec<_>>>()?;
    let peers = NODES.map(|id| Peer::at(socket(dir.path(), id)));
    let client = Builder::new_current_thread().build()?;
    patiently(|| Ok(client.block_on(peers[0].ask::<()>(Call::Initialize))?))?;

    let (mut leader, mut keys) = (0, 0..);
    for key in keys.by_ref().take(100) {
        write(&client, &peers, &mut leader, key)?;
    }
    println!("node {} leads; 100 values are written", NODES[leader]);
    let (stalled, silence, begun) = (leader, disks[leader].stall(), Instant::now());
    println!("its disk stops answering");
    while leader == stalled {
        write(&client, &peers, &mut leader, keys.start)?;
        keys.start += 1;
    }
    println!("node {} leads, {} ms after that", NODES[leader], begun.elapsed().as_millis());
    for key in keys.by_ref().take(100) {
        write(&client, &peers, &mut leader, key)?;
    }
    let ended = processes[stalled].0.wait()?;
    ensure!(ended.success(), "the node whose disk stalls: {ended}");
    println!("the process of node {} has ended; its disk does not answer yet", NODES[stalled]);
    for peer in peers.iter().enumerate().filter(|(n, _)| *n != stalled).map(|(_, peer)| peer) {
        read_back(&client, peer, keys.start)?;
    }
    println!("the others have all {} values that were acknowledged", keys.start);
    drop(silence);
    processes[stalled] = start(&NODES[stalled])?;
    read_back(&client, &peers[stalled], keys.start)?;
    println!("the disk answers again, and node {} has them too", NODES[stalled]);
    Ok(())
}
