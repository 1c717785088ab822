//! The supervisors of one store share their calls and their repairs.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use raft::eraftpb::Entry;
use raft::{Config, RawNode};
use seawall::vfs::mem::{CallKind, MemVfs};
use seawall::{CreateOptions, Driver, Engine, Options};
use seawall_raft::{Action, Group, Running, Supervisor, Writer};
use seawall_testkit::faults::Inject;
use seawall_testkit::fixtures::new_store;

use super::{Remains, command};

const GROUPS: u64 = 40;

struct Replica {
    raw: Option<RawNode<Group<MemVfs>>>,
    supervisor: Supervisor<MemVfs>,
    group: Group<MemVfs>,
}

struct Node {
    replicas: BTreeMap<u64, Replica>,
    engine: Arc<Engine<MemVfs>>,
    vfs: MemVfs,
}

impl Node {
    /// Each group has one entry, and all of those are in one frame.
    fn new(id: u64, groups: impl Iterator<Item = u64>, data: &[u8]) -> Self {
        let vfs = new_store(&CreateOptions { segment_bytes: 16 << 20, ..CreateOptions::new(1, id) });
        let options = Options { driver: Driver::Caller, ..Options::default() };
        let engine = Arc::new(Engine::open_in(vfs.clone(), options).unwrap().0);
        let mut writer = Writer::new(&engine);
        let mut replicas = BTreeMap::new();
        for number in groups {
            let group = Group::open(&engine, number).unwrap();
            group.bootstrap(&([1, 2], []).into(), b"").unwrap();
            writer
                .entries(
                    &group,
                    &[Entry { index: 2, term: 1, data: data.to_vec().into(), ..Entry::default() }],
                )
                .unwrap();
            replicas.insert(number, Replica { raw: None, supervisor: Supervisor::new(&group, id), group });
        }
        writer.submit().unwrap().wait().unwrap();
        Self { replicas, engine, vfs }
    }

    /// Steps each group once, and returns the number of calls.
    fn step(&mut self, peer: Option<&Self>) -> usize {
        let calls = Cell::new(0);
        for (number, replica) in &mut self.replicas {
            let call = |_, request: &[u8]| {
                calls.set(calls.get() + 1);
                let reply = peer?.replicas.get(number)?.supervisor.serve(request);
                assert!(reply.len() <= 1 << 20);
                Some(reply)
            };
            if let Action::Start =
                replica.supervisor.step(replica.raw.as_ref().map(Running::of), call).unwrap()
            {
                let config = Config { id: self.engine.identity().node, applied: 1, ..Config::default() };
                let logger = slog::Logger::root(slog::Discard, slog::o!());
                replica.raw = Some(RawNode::new(&config, replica.group.clone(), &logger).unwrap());
            }
        }
        calls.get()
    }

    fn is_running(&self) -> bool {
        self.replicas.values().all(|replica| replica.raw.is_some())
    }
}

/// Returns the number of calls in the last round.
fn rounds(first: &mut Node, second: &mut Node, count: usize) -> usize {
    (0..count).fold(0, |_, _| first.step(Some(second)) + second.step(Some(first)))
}

#[test]
fn idle_groups_share_one_call_that_reports_each_change() {
    let [mut first, mut second] = [1, 2].map(|id| Node::new(id, 1..=GROUPS, b""));
    assert_eq!(rounds(&mut first, &mut second, 5), 2);
    let is_running = |node: &Node, group| node.replicas[&group].supervisor.can_remove(1);
    assert!((1..=GROUPS).all(|group| is_running(&first, group)));

    second.replicas.remove(&7);
    assert_eq!(rounds(&mut first, &mut second, 20), 2);
    assert!((1..=GROUPS).all(|group| is_running(&first, group) == (group != 7)));
    assert!(first.replicas[&GROUPS].supervisor.admits(2));
}

#[test]
fn a_silent_peer_costs_one_call_in_a_round() {
    let mut node = Node::new(1, 1..=GROUPS, b"");
    assert_eq!([(); 3].map(|()| node.step(None)), [1; 3]);
    assert!(node.is_running());
}

#[test]
fn groups_that_a_peer_lacks_do_not_cut_off_the_others() {
    let mut first = Node::new(1, 1..=GROUPS, b"");
    let mut second = Node::new(2, GROUPS..=GROUPS, b"");
    rounds(&mut first, &mut second, 5);
    for _ in 0..20 {
        assert!(rounds(&mut first, &mut second, 1) <= 3);
        assert!(first.replicas[&GROUPS].supervisor.can_remove(1));
    }
}

/// Destroys a sector of the first node, and returns how many groups that blocks and how many files their repair replaces.
fn repair(groups: u64, data: &[u8]) -> (usize, usize) {
    let [mut first, second] = [1, 2].map(|id| Node::new(id, 1..=groups, data));
    let disk = Remains { vfs: first.vfs.clone(), state: Default::default() };
    disk.zero(&disk.sectors_of(0, ".seg")[1..2]);
    while !first.engine.scrub(u64::MAX).unwrap().wrapped {}
    let blocked = first.engine.repair_locally().unwrap().len();
    let renames = first.vfs.calls(|call| call.kind == CallKind::Rename && !call.path.contains("quarantine"));
    for _ in 0..3 {
        first.step(Some(&second));
    }
    assert!(first.is_running() && first.engine.lost().is_empty());
    (blocked, renames.try_iter().count())
}

#[test]
fn a_sector_of_many_groups_is_repaired_at_once() {
    let (blocked, replaced) = repair(GROUPS, &command(0)[..200]);
    assert!(blocked > 10 && (1..=2).contains(&replaced), "{blocked} groups, {replaced} files");
}

#[test]
fn an_entry_that_exceeds_a_message_is_fetched_in_pages() {
    assert_eq!(repair(1, &command(0).repeat(1500)).0, 1);
}

#[test]
fn a_call_that_reaches_another_group_stops_neither() {
    let [first, second] = [1, 2].map(|id| Node::new(id, 1..=2, b""));
    let [caller, callee] = [&first.replicas[&1].supervisor, &second.replicas[&2].supervisor];
    _ = first.replicas[&2].supervisor.step(None, |_, request| Some(callee.serve(request))).unwrap();
    _ = caller.step(None, |_, request| Some(callee.serve(request))).unwrap();
    assert!(!caller.admits(2) && callee.admits(1));
}

#[test]
fn a_group_that_cannot_start_does_not_keep_the_others_from_being_prepared() {
    let node = Node::new(1, 1..=3, b"");
    node.engine.remove_group(seawall::GroupId(2)).unwrap();
    let supervisors = node.replicas.values().map(|replica| &replica.supervisor);
    assert_eq!(Supervisor::prepare(supervisors, |_, _, _| None), Ok(vec![2]));
}
