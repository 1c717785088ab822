//! The guide's loop, on a network that loses messages.

#[path = "../../examples/raft_quickstart/node.rs"]
mod node;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use raft::eraftpb::{ConfState, Message, MessageType};
use seawall::{CreateOptions, Engine, Options};
use seawall_raft::{Group, Supervisor};
use seawall_testkit::faults::within;

use node::{Event, Network, Node};

const NODES: [u64; 3] = [1, 2, 3];
const TIMEOUT: Duration = Duration::from_secs(120);

/// Where a node's Raft messages and its calls go.
type Member = (Sender<Event>, Arc<Supervisor>);

#[derive(Default)]
struct Routes {
    members: OnceLock<BTreeMap<u64, Member>>,
    isolates_third: AtomicBool,
    snapshots: AtomicUsize,
}

/// Loses the first snapshot, and all traffic of node 3 while it is isolated.
#[derive(Clone)]
struct Link {
    own: u64,
    routes: Arc<Routes>,
}

impl Link {
    fn peer(&self, to: u64) -> Option<&Member> {
        let is_cut = [self.own, to].contains(&3) && self.routes.isolates_third.load(SeqCst);
        (!is_cut).then(|| &self.routes.members.wait()[&to])
    }
}

impl Network for Link {
    fn send(&self, message: Message) {
        let Some((inbox, _)) = self.peer(message.to) else { return };
        if message.get_msg_type() != MessageType::MsgSnapshot
            || self.routes.snapshots.fetch_add(1, SeqCst) > 0
        {
            drop(inbox.send(Event::Message(message)));
        }
    }

    fn call(&self, to: u64, request: &[u8]) -> Option<Vec<u8>> {
        Some(self.peer(to)?.1.serve(request))
    }
}

#[test]
fn a_lost_snapshot_is_sent_again() {
    let home = tempfile::tempdir().unwrap();
    let network = Arc::<Routes>::default();
    network.isolates_third.store(true, SeqCst);
    let mut members = BTreeMap::new();
    let nodes = NODES.map(|id| {
        let dir = home.path().join(id.to_string());
        Engine::create(&dir, &CreateOptions::new(1, id)).unwrap();
        let group = Group::open(&Arc::new(Engine::open(&dir, Options::default()).unwrap().0), 1).unwrap();
        group.bootstrap(&ConfState::from((NODES, [])), b"").unwrap();
        let supervisor = Arc::new(Supervisor::new(&group, id));
        let (inbox, events) = channel();
        members.insert(id, (inbox.clone(), supervisor.clone()));
        let link = Link { own: id, routes: network.clone() };
        let node = Arc::new(Node { id, group, supervisor, network: link, machine: Arc::default() });
        let running = node.clone();
        std::thread::spawn(move || running.run(inbox, &events));
        node
    });
    let members = network.members.get_or_init(|| members);
    let has_compacted = |node: &Arc<Node<_>>| raft::Storage::first_index(&node.group).unwrap() > 20;
    assert!(within(TIMEOUT, || {
        members[&1].0.send(Event::Proposal("line".into())).unwrap();
        nodes[..2].iter().all(has_compacted)
    }));
    network.isolates_third.store(false, SeqCst);
    assert!(within(TIMEOUT, || !nodes[2].machine.lock().unwrap().text.is_empty()));
    assert!(network.snapshots.load(SeqCst) > 1);
    for (inbox, _) in members.values() {
        // A fault ends the loop.
        inbox.send(Event::Action(Err(seawall::replica::Fault::Removed))).unwrap();
    }
}
