//! The peer messages of each release since ea81978.
//!
//! Each archive was written by its release's own build, and never changes. It holds the store of the node "amber", and its
//! requests and replies in a rejoin and in a snapshot transfer. A repair uses the same messages as a rejoin.
//!
//! That of 8781872 also holds the store of "birch" with a corrupt entry, what its supervisor exchanged with amber's, and
//! entries of a custom codec in both forms in which they travel.
//!
//! Release 61b2db1 has changed only what supervisors exchange. Its archive holds every summary that those two nodes sent while
//! birch sought a repair, birch's requests, amber's store, and the replies from that store.

use std::future::{pending, ready};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;
use std::{fs, io};

use openraft::raft::SnapshotResponse;
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::{
    EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
};
use openraft::{Config, Raft, RaftLogReader, RaftSnapshotBuilder};
use openraft_0_10 as openraft;
use seawall::replica::Summary;
use seawall_openraft::v0_10::{Log, Snapshots};
use seawall_openraft::{Codec, Intent, Node, Supervisor};
use tokio::sync::Notify;
use tokio::time::sleep;

openraft::declare_raft_types!(pub(crate) Types: D = String, R = (), NodeId = String);

#[derive(Clone, Copy)]
struct Release {
    name: &'static str,
    archive_hash: &'static str,
    sends_scope: bool,
}

const UNSUPERVISED: Release =
    Release { name: "ea81978", archive_hash: "82721892e1df689c", sends_scope: false };
const SUPERVISED: Release = Release { name: "8781872", archive_hash: "4d10b1ebc98dd705", sends_scope: true };
const EXTENDED: Release = Release { name: "61b2db1", archive_hash: "df6ca42481c2d0b7", sends_scope: true };
/// The releases whose archives have a rejoin and a snapshot transfer.
const RELEASES: [Release; 2] = [UNSUPERVISED, SUPERVISED];

struct Released(tempfile::TempDir);

impl Released {
    fn unpack(release: Release) -> Self {
        let archive = format!("{}/tests/released/{}.tar.gz", env!("CARGO_MANIFEST_DIR"), release.name);
        assert_eq!(blake3::hash(&fs::read(&archive).unwrap()).to_hex()[..16], *release.archive_hash);
        let dir = tempfile::tempdir().unwrap();
        seawall_testkit::files::unpack(&archive, dir.path());
        Self(dir)
    }

    fn node(&self, dir: &str, intent: Intent, id: &str) -> Node {
        let (node, _) = Node::start_with(self.0.path().join(dir), intent, 7, id, |create, _| {
            create.segment_bytes = 256 << 10
        })
        .unwrap();
        node
    }

    fn open(&self, dir: &str, intent: Intent, id: &str) -> (Log<Types>, Snapshots<Types>) {
        let node = self.node(dir, intent, id);
        (Log::open(&node, 3).unwrap(), Snapshots::open(&node, 3).unwrap())
    }

    fn exchanges(&self, protocol: &str, count: usize) -> Vec<[Vec<u8>; 2]> {
        let read = |n, side| fs::read(self.0.path().join(format!("{protocol}/{n}.{side}"))).unwrap();
        (0..count).map(|n| [read(n, "request"), read(n, "reply")]).collect()
    }
}

/// A request for `Log::serve` as ea81978 sends and reads it: without a body.
pub(crate) fn without_scope(request: Vec<u8>) -> Vec<u8> {
    let mut body = &request[1..];
    rmp_serde::from_read::<_, serde::de::IgnoredAny>(&mut body).unwrap();
    request[..request.len() - body.len()].to_vec()
}

#[tokio::test]
async fn a_released_replacement_gets_the_same_replies() {
    for release in RELEASES {
        let released = Released::unpack(release);
        let ((peer, _), mut tokens) = (released.open("peer", Intent::Restart, "amber"), 10..);
        for [request, reply] in released.exchanges("rejoin", 7) {
            assert_eq!(peer.serve(request, |_| ready(tokens.next().ok_or(""))).await.unwrap(), reply);
        }
    }
}

#[tokio::test]
async fn a_replacement_sends_the_released_requests_and_reads_their_replies() {
    for release in RELEASES {
        let released = Released::unpack(release);
        let (mut log, snapshots) = released.open("new", Intent::Replacement, "birch");
        // Tokens are random, so only the first round can be replayed, and its first request differs in the token.
        let token = log.rejoin_token().unwrap().unwrap();
        let mut exchanges = released.exchanges("rejoin", 5).into_iter();
        let peer = |request| {
            let reply = exchanges.next().map(|[expected, reply]| {
                let mut request = if release.sends_scope { request } else { without_scope(request) };
                if let Some(at) = request.windows(token.len()).position(|part| part == token.as_bytes()) {
                    request[at..][..token.len()].copy_from_slice(&expected[at..][..token.len()]);
                }
                assert_eq!(request, expected);
                reply
            });
            ready(reply.ok_or(io::ErrorKind::UnexpectedEof.into()))
        };
        assert_eq!(log.rejoin(peer).await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        let (mut peer, stored) = released.open("peer", Intent::Restart, "amber");
        assert_eq!(log.try_get_log_entries(..).await.unwrap(), peer.try_get_log_entries(..11).await.unwrap());
        assert_eq!(snapshots.load().unwrap(), stored.load().unwrap());
    }
}

#[tokio::test]
async fn a_snapshot_transfer_has_the_released_messages() {
    for release in RELEASES {
        let released = Released::unpack(release);
        let (_, leader) = released.open("peer", Intent::Restart, "amber");
        let (_, follower) = released.open("new", Intent::NewCluster, "cedar");
        let (transfer, mut exchanges) = (&follower.transfer(), released.exchanges("transfer", 3).into_iter());
        let install = |vote, _, parcel| async {
            transfer.install(parcel).await.map(|()| SnapshotResponse::<Types>::new(vote))
        };
        let compare = |request: Vec<u8>| {
            let expected = exchanges.next().unwrap();
            async move {
                let reply = transfer.serve(request.clone(), install).await?;
                assert_eq!([request, reply.clone()], expected);
                Ok(reply)
            }
        };
        let (_, parcel) = leader.transfer().current().unwrap().unwrap();
        let _: SnapshotResponse<Types> =
            parcel.send(VoteOf::<Types>::new_committed(2, "amber".into()), compare).await.unwrap();
        assert_eq!(follower.load().unwrap().unwrap().1, b"state");
    }
}

/// The state machine of a Raft that never starts.
pub(crate) enum NoMachine {}

impl RaftSnapshotBuilder<Types> for NoMachine {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, ()>> {
        match *self {}
    }
}

impl RaftStateMachine<Types> for NoMachine {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        match *self {}
    }

    async fn apply<S: Send>(&mut self, _: S) -> io::Result<()> {
        match *self {}
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        match *self {}
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<Types>, (): ()) -> io::Result<()> {
        match *self {}
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, ()>>> {
        match *self {}
    }
}

/// A message without the last field of its summary, which 8781872 neither sends nor reads, and which differs in each open.
fn without_extension(message: &[u8]) -> Vec<u8> {
    let Some(start) = message.windows(8).position(|bytes| bytes == br#"{"node":"#) else {
        return message.into();
    };
    // The summary follows its length, in MessagePack.
    let [head @ .., 0xcd, high, low] = &message[..start] else { panic!("the summary is short") };
    let (summary, rest) = message[start..].split_at(u16::from_be_bytes([*high, *low]).into());
    let (known, _) = std::str::from_utf8(summary).unwrap().split_once(r#","extension":"#).unwrap();
    [head, &rmp_serde::to_vec(&(known.len() + 1)).unwrap(), known.as_bytes(), b"}", rest].concat()
}

/// Runs a supervisor whose Raft never starts, until `done` is notified. `answer` stands in for its peers.
async fn run_until(
    supervisor: &Supervisor<Raft<Types, NoMachine>>,
    done: &Notify,
    answer: impl Fn(Vec<u8>) -> Option<Vec<u8>>,
) {
    let call = |_, _, request| ready(answer(request).ok_or(io::ErrorKind::NotConnected.into()));
    let running = supervisor.clone().run(Config::default(), |_| pending::<io::Result<_>>(), call);
    tokio::select! {
        () = done.notified() => {}
        ended = running => panic!("the supervisor has stopped: {ended:?}"),
        () = sleep(Duration::from_secs(60)) => panic!("the expected request was not sent: {supervisor:?}"),
    }
}

/// The supervisor of "amber", ready to answer.
async fn stopped_peer(released: &Released) -> Supervisor<Raft<Types, NoMachine>> {
    let (log, _) = released.open("peer", Intent::Restart, "amber");
    let supervisor = log.supervisor("amber".into(), |token| token);
    // It has read its membership by the time that it calls a peer.
    let called = Notify::new();
    let answer = |_| {
        called.notify_one();
        None
    };
    run_until(&supervisor, &called, answer).await;
    supervisor
}

#[tokio::test]
async fn a_supervisor_answers_a_released_one() {
    let released = Released::unpack(SUPERVISED);
    let supervisor = stopped_peer(&released).await;
    let [probe, reply] = released.exchanges("probe-stopped", 1).remove(0);
    assert_eq!(without_extension(&supervisor.serve(probe).await.unwrap()), reply);
    // It cannot take a snapshot without Raft. A request that it could not decode would be `InvalidData`.
    let [request, _] = released.exchanges("take-snapshot", 1).remove(0);
    assert_eq!(supervisor.serve(request).await.unwrap_err().kind(), io::ErrorKind::Other);
}

#[tokio::test]
async fn a_supervisor_answers_a_released_one_that_seeks_a_repair() {
    let released = Released::unpack(EXTENDED);
    let supervisor = stopped_peer(&released).await;
    for [request, reply] in released.exchanges("repair", 3) {
        assert_eq!(without_extension(&supervisor.serve(request).await.unwrap()), without_extension(&reply));
    }
}

#[test]
fn released_summaries_keep_their_encoding() {
    let released = Released::unpack(EXTENDED);
    for summary in fs::read_to_string(released.0.path().join("summaries.txt")).unwrap().lines() {
        let encoded = Summary::decode(summary.as_bytes()).expect(summary).encode();
        assert_eq!(str::from_utf8(&encoded).unwrap(), summary);
    }
}

/// It asks only if the reply to its probe shows a running peer that has committed the entry, and has no snapshot of it yet.
#[tokio::test]
async fn a_supervisor_with_a_corrupt_entry_asks_a_released_one_for_a_snapshot() {
    let released = Released::unpack(SUPERVISED);
    let (mut log, _) = released.open("corrupt", Intent::Restart, "birch");
    log.try_get_log_entries(..).await.unwrap_err();
    let [probe, description] = released.exchanges("probe-leader", 1).remove(0);
    let [take_snapshot, accepted] = released.exchanges("take-snapshot", 1).remove(0);
    let asked = Notify::new();
    let answer = |request: Vec<u8>| {
        if request == take_snapshot {
            asked.notify_one();
            return Some(accepted.clone());
        }
        (without_extension(&request) == probe).then(|| description.clone())
    };
    run_until(&log.supervisor("birch".into(), |token| token), &asked, answer).await;
}

/// JSON after a nonce. No two encodings are equal, so entries travel as they are stored unless serde is declared lossless.
struct Salted {
    serde_is_lossless: bool,
}

impl Codec<EntryOf<Types>> for Salted {
    fn id(&self) -> &str {
        "salted"
    }

    fn encode(&self, entry: &EntryOf<Types>) -> io::Result<Vec<u8>> {
        static NONCE: AtomicU8 = AtomicU8::new(0);
        Ok([vec![NONCE.fetch_add(1, Ordering::Relaxed)], serde_json::to_vec(entry)?].concat())
    }

    fn decode(&self, bytes: &[u8]) -> io::Result<EntryOf<Types>> {
        Ok(serde_json::from_slice(&bytes[1..])?)
    }

    fn serde_is_lossless(&self) -> bool {
        self.serde_is_lossless
    }
}

#[tokio::test]
async fn entries_of_a_custom_codec_travel_in_the_released_forms() {
    for (form, serde_is_lossless) in [("codec-serde", true), ("codec-stored", false)] {
        let released = Released::unpack(SUPERVISED);
        let open = |node| Log::<Types>::open_with(&node, 3, Salted { serde_is_lossless }).unwrap();
        let mut peer = open(released.node("codec-peer", Intent::Restart, "amber"));
        let exchanges = released.exchanges(form, 2);
        for [request, reply] in exchanges.clone() {
            assert_eq!(peer.serve(request, |_| ready(io::Result::Ok(2))).await.unwrap(), reply, "{form}");
        }

        let mut log = open(released.node("new", Intent::Replacement, "birch"));
        let mut replies = exchanges.into_iter().map(|[_, reply]| reply);
        // The rejoin fails once it has stored the entries, because none of them holds its token.
        let error = log.rejoin(|_| ready(Ok(replies.next().unwrap()))).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput, "{form}: {error}");
        assert_eq!(log.try_get_log_entries(..).await.unwrap(), peer.try_get_log_entries(..).await.unwrap());
    }
}
