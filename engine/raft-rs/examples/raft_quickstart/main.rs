//! The manual's example: three nodes of raft-rs write, are killed, restart and read. Then one loses a sector and another its
//! disk. `node.rs` is the part to copy.
//!
//! `cargo run -p seawall-raft --example raft_quickstart`

#[path = "../../../openraft/examples/faults/mod.rs"] // Remove this line in your own project.
mod faults;
mod node;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use raft::eraftpb::{ConfState, Message};
use seawall::{CreateOptions, Engine};
use seawall_raft::{Group, Supervisor};

use node::{Event, Machine, Network, Node};

const NODES: [u64; 3] = [1, 2, 3];

#[derive(Clone)]
struct Member {
    inbox: Sender<Event>,
    supervisor: Arc<Supervisor>,
    machine: Arc<Mutex<Machine>>,
}

/// In one process, an RPC is a call on the other node's handle.
#[derive(Clone, Default)]
struct Cluster(Arc<Mutex<BTreeMap<u64, Member>>>);

impl Network for Cluster {
    fn send(&self, message: Message) {
        if let Some(member) = self.member(message.to) {
            drop(member.inbox.send(Event::Message(message)));
        }
    }

    fn call(&self, to: u64, request: &[u8]) -> Option<Vec<u8>> {
        Some(self.member(to)?.supervisor.serve(request))
    }
}

impl Cluster {
    fn member(&self, id: u64) -> Option<Member> {
        self.0.lock().unwrap().get(&id).cloned()
    }

    fn start(&self, dir: &Path, id: u64) -> Result<()> {
        let dir = dir.join(format!("node-{id}"));
        let (engine, _report) = Engine::builder().supervised().open_auto(dir, &CreateOptions::new(1, id))?;
        let group = Group::open(&Arc::new(engine), 1)?;
        group.bootstrap(&ConfState::from((NODES, [])), b"")?;
        let supervisor = Arc::new(Supervisor::new(&group, id).with_seeds(NODES));
        let (inbox, events) = channel();
        let member = Member { inbox: inbox.clone(), supervisor: supervisor.clone(), machine: Arc::default() };
        let node = Node { id, group, supervisor, network: self.clone(), machine: member.machine.clone() };
        self.0.lock().unwrap().insert(id, member);
        std::thread::spawn(move || {
            node.run(inbox, &events).inspect_err(|e| eprintln!("node {id} has stopped: {e}"))
        });
        Ok(())
    }

    fn texts(&self) -> Vec<String> {
        let members = NODES.into_iter().filter_map(|id| self.member(id));
        members.map(|member| member.machine.lock().unwrap().text.clone()).collect()
    }

    /// Proposes a line on each node in turn, until all have applied it. It may be applied more than once.
    fn write(&self, line: &str) -> Result<()> {
        let line = format!("{line}\n");
        let deadline = Instant::now() + Duration::from_secs(120);
        for member in NODES.into_iter().cycle().filter_map(|id| self.member(id)) {
            ensure!(Instant::now() < deadline, "the nodes do not apply {line:?}");
            drop(member.inbox.send(Event::Proposal(line.clone())));
            for _ in 0..200 {
                if self.texts().iter().all(|text| text.contains(&line)) {
                    return Ok(());
                }
                std::thread::sleep(Duration::from_millis(5));
            }
        }
        Ok(())
    }
}

/// Runs the three nodes. They write lines until they are killed, or else print the lines that all have.
fn run(dir: &Path, task: &str) -> Result<()> {
    let cluster = Cluster::default();
    NODES.into_iter().try_for_each(|id| cluster.start(dir, id))?;
    if task == "write" {
        for number in 0..u64::MAX {
            cluster.write(&format!("line {number}"))?;
            println!("line {number}");
        }
    }
    for step in ["restarted", "written", "read"] {
        cluster.write(&format!("{step} in process {}", std::process::id()))?;
    }
    let texts = cluster.texts();
    let common = texts[0].lines().filter(|line| texts.iter().all(|text| text.lines().any(|it| it == *line)));
    common.for_each(|line| println!("{line}"));
    Ok(())
}

fn main() -> Result<()> {
    match &Vec::from_iter(std::env::args())[..] {
        [_, dir, task] => run(dir.as_ref(), task),
        _ => faults::inject("node-1", "node-2"),
    }
}
