//! The peer messages of release ea81978.
//!
//! The archive was written by that release's own build, and never changes. It holds the store of the node "amber", and its
//! requests and replies in a rejoin and in a snapshot transfer. A repair uses the same messages as a rejoin.

use std::future::ready;
use std::process::Command;
use std::{fs, io};

use openraft::RaftLogReader;
use openraft::raft::SnapshotResponse;
use openraft::type_config::alias::VoteOf;
use openraft_0_10 as openraft;
use seawall_openraft::v0_10::{Log, Snapshots};
use seawall_openraft::{Intent, Node};

openraft::declare_raft_types!(Types: D = String, R = (), NodeId = String);

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/ea81978.tar.gz");

struct Released(tempfile::TempDir);

impl Released {
    fn unpack() -> Self {
        assert_eq!(blake3::hash(&fs::read(ARCHIVE).unwrap()).to_hex()[..16], *"82721892e1df689c");
        let dir = tempfile::tempdir().unwrap();
        assert!(
            Command::new("tar").args(["-xzf", ARCHIVE, "-C"]).arg(dir.path()).status().unwrap().success()
        );
        Self(dir)
    }

    fn open(&self, dir: &str, intent: Intent, id: &str) -> (Log<Types>, Snapshots<Types>) {
        let (node, _) = Node::start_with(self.0.path().join(dir), intent, 7, id, |create, _| {
            create.segment_bytes = 256 << 10
        })
        .unwrap();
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
    let released = Released::unpack();
    let ((peer, _), mut tokens) = (released.open("peer", Intent::Restart, "amber"), 10..);
    for [request, reply] in released.exchanges("rejoin", 7) {
        assert_eq!(peer.serve(request, |_| ready(tokens.next().ok_or(""))).await.unwrap(), reply);
    }
}

#[tokio::test]
async fn a_replacement_sends_the_released_requests_and_reads_their_replies() {
    let released = Released::unpack();
    let (mut log, snapshots) = released.open("new", Intent::Replacement, "birch");
    // Tokens are random, so only the first round can be replayed, and its first request differs in the token.
    let token_bytes = log.rejoin_token().unwrap().unwrap().len();
    let mut exchanges = released.exchanges("rejoin", 5).into_iter().enumerate();
    let peer = |request| {
        let reply = exchanges.next().map(|(n, [expected, reply])| {
            let compared = expected.len() - if n == 0 { token_bytes } else { 0 };
            assert_eq!(without_scope(request)[..compared], expected[..compared]);
            reply
        });
        ready(reply.ok_or(io::ErrorKind::UnexpectedEof.into()))
    };
    assert_eq!(log.rejoin(peer).await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    let (mut peer, stored) = released.open("peer", Intent::Restart, "amber");
    assert_eq!(log.try_get_log_entries(..).await.unwrap(), peer.try_get_log_entries(..11).await.unwrap());
    assert_eq!(snapshots.load().unwrap(), stored.load().unwrap());
}

#[tokio::test]
async fn a_snapshot_transfer_has_the_released_messages() {
    let released = Released::unpack();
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
