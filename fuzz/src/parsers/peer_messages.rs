//! A list of messages for the openraft adapter. Each is named after its role, and none may cause a panic or a hang.

use std::cell::RefCell;
use std::future::ready;
use std::io;

use openraft::storage::RaftLogStorage;
use openraft::{EntryPayload, SnapshotMeta, Vote};
use seawall::vfs::mem::MemVfs;
use seawall_openraft::v0_9::{Log, Snapshots};
use seawall_openraft::{Intent, Transport};

use super::openraft_codec::{Command, Types, append, start};
use super::{GROUP, block_on};
use crate::pack::{pack, unpack};

const PULL: &str = "pull";
const PULL_REPLY: &str = "pulled";
const PUSH: &str = "push";
const PUSH_REPLY: &str = "pushed";

struct Peer {
    log: Log<Types, MemVfs>,
    snapshots: Snapshots<Types, MemVfs>,
}

impl Peer {
    fn new(intent: Intent, id: u64) -> Self {
        let (node, log) = start(intent, id);
        Self { log, snapshots: Snapshots::open(&node, GROUP.0).expect("a new group") }
    }

    /// A node whose first entry has been replaced by a snapshot.
    async fn leader() -> Self {
        let mut leader = Self::new(Intent::NewCluster, 1);
        let first = append(&mut leader.log, 0, EntryPayload::Blank).await;
        leader.commit("second".into()).await.expect("a healthy log");
        let meta = SnapshotMeta { last_log_id: Some(first), ..SnapshotMeta::default() };
        leader.snapshots.save(&meta, &[7; 300]).expect("the first snapshot");
        leader.log.purge(first).await.expect("it is covered");
        leader
    }

    async fn commit(&self, text: String) -> Result<u64, openraft::StorageError<u64>> {
        let mut log = self.log.clone();
        let index = log.get_log_state().await?.last_log_id.map_or(0, |id| id.index + 1);
        let id = append(&mut log, index, EntryPayload::Normal(Command::Text(text))).await;
        log.save_committed(Some(id)).await.map(|()| index)
    }

    async fn serve(&self, role: &str, request: Vec<u8>) -> io::Result<Vec<u8>> {
        if role == PULL {
            return self.log.serve(request, |token| self.commit(token)).await;
        }
        let transfer = self.snapshots.transfer();
        transfer.serve(request, |_: Vote<u64>, _, parcel| transfer.install(parcel)).await
    }

    async fn push(&self, to: impl Transport) -> io::Result<()> {
        let (_, parcel) = self.snapshots.transfer().current()?.expect("a snapshot");
        parcel.send(Vote::new_committed(1, 1_u64), to).await
    }

    /// A token is valid for one handle only, so each recorded token is overwritten, except for its final number.
    async fn rejoin(&self, replies: impl Iterator<Item = Vec<u8>>) -> io::Result<()> {
        let token = self.log.rejoin_token().expect("a new group").expect("a replacement");
        let stem = &token.as_bytes()[..token.len() - 1];
        let renew = |mut reply: Vec<u8>| {
            for at in 0..reply.len().saturating_sub(stem.len()) {
                if reply[at..].starts_with(b"rejoin-") {
                    reply[at..][..stem.len()].copy_from_slice(stem);
                }
            }
            reply
        };
        self.log.rejoin(replay(replies.map(renew))).await
    }
}

fn replay(mut replies: impl Iterator<Item = Vec<u8>>) -> impl Transport {
    move |_: Vec<u8>| ready(replies.next().ok_or_else(|| io::Error::other("the peer is gone")))
}

/// Delivers the messages that have the role of the first one.
pub fn run(input: &[u8]) -> bool {
    let all = unpack(input);
    let Some(&(role, _)) = all.first() else { return false };
    let messages = all.iter().filter(|(name, _)| *name == role).map(|(_, bytes)| bytes.to_vec());
    block_on(async {
        let server = match role {
            PULL_REPLY => return Peer::new(Intent::Replacement, 2).rejoin(messages).await.is_ok(),
            PUSH_REPLY => return Peer::leader().await.push(replay(messages)).await.is_ok(),
            PULL => Peer::leader().await,
            PUSH => Peer::new(Intent::NewCluster, 2),
            _ => return false,
        };
        let mut is_accepted = true;
        for request in messages {
            is_accepted &= server.serve(role, request).await.is_ok();
        }
        is_accepted
    })
}

/// Both directions of a rejoin and of a snapshot transfer.
pub fn seeds() -> Vec<Vec<u8>> {
    let sent = RefCell::new(Vec::new());
    block_on(async {
        let call = async |server: &Peer, roles: [&str; 2], request: Vec<u8>| {
            let reply = server.serve(roles[0], request.clone()).await?;
            sent.borrow_mut().extend(roles.map(String::from).into_iter().zip([request, reply.clone()]));
            Ok(reply)
        };
        let (leader, follower, replacement) =
            (Peer::leader().await, Peer::new(Intent::NewCluster, 2), Peer::new(Intent::Replacement, 2));
        leader.push(|request| call(&follower, [PUSH, PUSH_REPLY], request)).await.expect("a transfer");
        replacement.log.rejoin(|request| call(&leader, [PULL, PULL_REPLY], request)).await.expect("a rejoin");
    });
    let of = |role| pack(&Vec::from_iter(sent.borrow().iter().filter(|(name, _)| name == role).cloned()));
    [PULL, PULL_REPLY, PUSH, PUSH_REPLY].map(of).into()
}
