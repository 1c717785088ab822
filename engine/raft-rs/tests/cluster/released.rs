//! The messages between the supervisors of each release since 8781872.
//!
//! Each archive was written by its release's own build, and never changes. In that of 8781872, each directory holds the stores
//! of a leader and of a stopped node, and the requests and replies of that node's next steps.
//!
//! That of 61b2db1 is from the catch-up of a replacement, with an entry that takes two pages. It holds every summary that was
//! sent, the replacement's requests to the leader, the leader's store, and the replies from that store without Raft.

use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};

use raft::eraftpb::{ConfState, Entry, Snapshot};
use raft::{Config, GetEntriesContext, RawNode, StateRole, Storage};
use seawall::replica::Summary;
use seawall::replica::supervised::{Assembled, Assembly};
use seawall::{Engine, GroupId, Index, Options};
use seawall_raft::{Action, ExternalSnapshots, Group, Running, Supervisor};
use seawall_testkit::files;

#[derive(Clone, Copy)]
struct Release {
    name: &'static str,
    archive_hash: &'static str,
}

const UNPAGED: Release = Release { name: "8781872", archive_hash: "da134e2efb686dc0" };
const PAGED: Release = Release { name: "61b2db1", archive_hash: "2b7bfa977a78a645" };
const STATE: &[u8] = b"state";

/// A state machine that keeps its own snapshots.
#[derive(Default)]
struct Machine {
    installed: Mutex<Vec<u8>>,
}

impl ExternalSnapshots for Machine {
    fn snapshot(&self, _: u64, _: u64) -> raft::Result<Snapshot> {
        let mut snapshot = Snapshot { data: STATE.into(), ..Snapshot::default() };
        snapshot.mut_metadata().index = 3;
        snapshot.mut_metadata().set_conf_state(ConfState::from(([1, 2, 3], [4])));
        Ok(snapshot)
    }

    fn install(&self, snapshot: &Snapshot) -> raft::Result<()> {
        *self.installed.lock().unwrap() = snapshot.data.to_vec();
        Ok(())
    }

    fn installed_index(&self) -> raft::Result<u64> {
        Ok(0)
    }
}

fn unpack(release: Release, scenario: &str) -> tempfile::TempDir {
    let archive = format!("{}/tests/released/{}.tar.gz", env!("CARGO_MANIFEST_DIR"), release.name);
    assert_eq!(blake3::hash(&fs::read(&archive).unwrap()).to_hex()[..16], *release.archive_hash);
    let all = tempfile::tempdir().unwrap();
    files::unpack(&archive, all.path());
    let dir = tempfile::tempdir().unwrap();
    files::copy_tree(&all.path().join(scenario), dir.path());
    dir
}

/// The groups of the leader, node 1, and of the stopped node 2.
fn open(dir: &Path) -> [Group; 2] {
    ["leader", "stopped"].map(|name| {
        let (engine, _) = Engine::open(dir.join(name), Options::default()).unwrap();
        Group::open(&Arc::new(engine), 3).unwrap()
    })
}

fn entries_after_snapshot(group: &Group) -> raft::Result<Vec<Entry>> {
    group.entries(4, group.last_index()? + 1, None, GetEntriesContext::empty(false))
}

/// A message without the last field of its summary, which 8781872 neither sends nor reads, and which differs in each open.
fn without_extension(message: &[u8]) -> Vec<u8> {
    let len = u32::from_le_bytes(message[1..5].try_into().unwrap());
    let (summary, rest) = message[5..].split_at(len as usize);
    let (known, _) = std::str::from_utf8(summary).unwrap().split_once(r#","extension":"#).unwrap();
    [&message[..1], &(known.len() as u32 + 1).to_le_bytes(), known.as_bytes(), b"}", rest].concat()
}

/// A request without its summary.
fn body(request: &[u8]) -> &[u8] {
    &request[5 + u32::from_le_bytes(request[1..5].try_into().unwrap()) as usize..]
}

/// The requests and their replies, in order.
fn exchanges(dir: &Path) -> Vec<(Vec<u8>, Vec<u8>)> {
    let read = |nth, side| fs::read(dir.join(format!("{nth}.{side}"))).ok();
    (0..).map_while(|nth| read(nth, "request").zip(read(nth, "reply"))).collect()
}

/// Checks that each node sends the released bytes when it receives the other's. Returns the leader's next action.
fn replay(dir: &Path, leader: &Group, stopped: &Group) -> Action {
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let config = Config { id: 1, applied: 3, ..Config::default() };
    let mut raw = RawNode::new(&config, leader.clone(), &logger).unwrap();
    // An election would change the stored term.
    raw.raft.state = StateRole::Leader;
    let callee = Supervisor::new(leader, 1);
    let step_leader = || callee.step(Some(Running::of(&raw)), |_, _| None).unwrap();
    assert!(matches!(step_leader(), Action::Continue));

    let exchanges = exchanges(dir);
    for (nth, (request, reply)) in exchanges.iter().enumerate() {
        assert_eq!(without_extension(&callee.serve(request)), *reply, "reply {nth}");
    }

    let caller = Supervisor::new(stopped, 2).with_seeds([1]);
    let token = stopped.rejoin_token().unwrap().unwrap_or_default();
    let mut requests = Vec::new();
    let mut exchange = |sent: &[u8]| {
        requests.push(without_extension(sent));
        // Tokens are random.
        let compared = body(sent.strip_suffix(token.as_bytes()).unwrap_or(sent));
        let released = exchanges.iter().find(|(request, _)| body(request).starts_with(compared));
        released.unwrap_or_else(|| panic!("that release has not sent {}", sent.escape_ascii())).1.clone()
    };
    for _ in 0..2 {
        drop(caller.step(None, |node, sent| (node == 1).then(|| exchange(sent))).unwrap());
    }
    assert_eq!(requests[0], exchanges[0].0);
    assert!(requests.last().unwrap().ends_with(token.as_bytes()));
    step_leader()
}

#[test]
fn a_replacement_fetches_chunks_and_entries_and_proposes_its_token() {
    let dir = unpack(UNPAGED, "replacement");
    let [leader, stopped] = open(dir.path());
    let action = replay(dir.path(), &leader, &stopped);
    assert!(matches!(&action, Action::Propose(token) if token.starts_with(b"rejoin-2-")), "{action:?}");
    assert_eq!(std::io::read_to_string(stopped.snapshot_reader().unwrap()).unwrap().as_bytes(), STATE);
    assert_eq!(entries_after_snapshot(&stopped).unwrap(), entries_after_snapshot(&leader).unwrap());
}

#[test]
fn a_replacement_fetches_the_snapshot_of_an_application() {
    let dir = unpack(UNPAGED, "external");
    let machine = Arc::new(Machine::default());
    let [leader, stopped] =
        open(dir.path()).map(|group| group.with_external_snapshots(machine.clone()).unwrap());
    assert!(matches!(replay(dir.path(), &leader, &stopped), Action::Propose(_)));
    assert_eq!(*machine.installed.lock().unwrap(), STATE);
}

/// Entries 4 and 6 are corrupt, and the leader has committed another entry 6.
#[test]
fn a_repair_fetches_one_entry_and_truncates_another() {
    let dir = unpack(UNPAGED, "repair");
    let [leader, stopped] = open(dir.path());
    for index in [4, 6] {
        stopped.engine().read(GroupId(3), Index(index)..Index(index + 1), u64::MAX).unwrap_err();
    }
    assert!(matches!(replay(dir.path(), &leader, &stopped), Action::Continue));
    assert_eq!(entries_after_snapshot(&stopped).unwrap(), entries_after_snapshot(&leader).unwrap()[..2]);
}

#[test]
fn released_summaries_keep_their_encoding() {
    let dir = unpack(PAGED, "catch-up");
    for released in fs::read_to_string(dir.path().join("summaries.txt")).unwrap().lines() {
        let encoded = Summary::decode(released.as_bytes()).expect(released).encode();
        assert_eq!(str::from_utf8(&encoded).unwrap(), released);
    }
}

/// Joins the pages of each reply. Checks that every further page was requested as this build would.
fn whole_replies(exchanges: &[(Vec<u8>, Vec<u8>)]) -> Vec<Vec<u8>> {
    let mut assembly = Assembly::default();
    let mut replies = Vec::new();
    for (nth, (_, response)) in exchanges.iter().enumerate() {
        match assembly.add(response.clone()).unwrap() {
            Assembled::Reply(reply) => replies.push(without_extension(&reply)),
            Assembled::Next(request) => assert_eq!(request, exchanges[nth + 1].0),
        }
    }
    replies
}

#[test]
fn a_released_replacement_gets_the_same_replies_in_pages() {
    let dir = unpack(PAGED, "catch-up");
    let (engine, _) = Engine::open(dir.path().join("leader"), Options::default()).unwrap();
    let supervisor = Supervisor::new(&Group::open(&Arc::new(engine), 9).unwrap(), 4);
    drop(supervisor.step(None, |_, _| None).unwrap());

    let released = exchanges(dir.path());
    let served: Vec<_> =
        released.iter().map(|(request, _)| (request.clone(), supervisor.serve(request))).collect();
    let expected = whole_replies(&released);
    assert!(expected.len() < released.len(), "no reply has several pages");
    let replies = whole_replies(&served);
    assert_eq!(replies.len(), expected.len());
    for (nth, (reply, expected)) in replies.iter().zip(&expected).enumerate() {
        assert!(reply == expected, "reply {nth} differs");
    }
}
