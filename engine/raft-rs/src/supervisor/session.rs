//! The calls to peers within one step. Only the answers of peers with the same history are passed on.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use seawall::replica::{Fault, Role, Summary};
use seawall::vfs::Vfs;

use super::wire::{Fields, Reply, Request};
use super::{Progress, Supervisor};

/// A step stops fetching after this many bytes, so that it returns to the application's loop.
const STEP_BYTES: usize = 16 << 20;

pub(super) type Rpc<'a> = &'a mut dyn FnMut(u64, &[u8]) -> Option<Vec<u8>>;

pub(super) struct Session<'a, V: Vfs> {
    pub(super) supervisor: &'a Supervisor<V>,
    pub(super) own: Summary,
    /// The admitted peers that answered, with the highest commit index first.
    pub(super) peers: Vec<Summary>,
    call: Rpc<'a>,
    /// The peers whose call has failed. They are not called again in this step, because each call may take a timeout.
    silent: BTreeSet<u64>,
    received_bytes: usize,
}

impl<'a, V: Vfs> Session<'a, V> {
    /// Exchanges summaries with every node that may be a member, and decides whether this one may go on.
    pub(super) fn open(
        supervisor: &'a Supervisor<V>,
        own: Summary,
        progress: &mut Progress,
        call: Rpc<'a>,
    ) -> Result<Self, Fault> {
        let mut nodes: BTreeSet<_> = supervisor.view().admitted.keys().copied().collect();
        nodes.extend(own.members.voters.iter().chain(&own.members.learners));
        if own.role == Role::Stopped || own.members.voters.is_empty() {
            nodes.extend(progress.stored_peers.iter().flatten().chain(&supervisor.seeds));
        }
        let (peers, silent) = Default::default();
        let mut session = Self { supervisor, own, peers, call, silent, received_bytes: 0 };
        let (mut called, mut replies) = (BTreeSet::from([0, supervisor.node]), Vec::new());
        while let Some(node) = nodes.pop_first() {
            let reply = called.insert(node).then(|| session.exchange(node, &Request::Summary));
            let Some(reply) = reply.flatten() else { continue };
            let peer = &reply.summary;
            if supervisor.admit(&session.own, peer) {
                if peer.members.index > session.own.members.index {
                    nodes.extend(peer.members.voters.iter().chain(&peer.members.learners));
                }
                session.peers.push(peer.clone());
            }
            replies.push(reply);
        }
        session.peers.sort_by_key(|peer| Reverse(peer.commit));
        supervisor.view().peers.clone_from(&session.peers);
        session.review(&replies, progress).map(|()| session)
    }

    fn review(&self, replies: &[Reply], progress: &mut Progress) -> Result<(), Fault> {
        let summaries: Vec<_> = replies.iter().map(|reply| reply.summary.clone()).collect();
        let (verdict, earlier) =
            (self.supervisor.replica.review(&self.own, &summaries), progress.removed_by.take());
        if verdict != Err(Fault::Removed) {
            return verdict;
        }
        // A node that was only bootstrapped may still be waiting to be added.
        if self.own.commit <= 1 && !self.own.is_recovering {
            return Ok(());
        }
        // A leader reports the membership of its last step, which may be from just before it added this node. Its second
        // step from now is the first that is certain to have observed Raft after this reply.
        let leaders = replies.iter().filter(|reply| reply.summary.role == Role::Leader);
        let Some(Reply { summary, steps, .. }) = leaders.max_by_key(|reply| reply.summary.term) else {
            return Ok(());
        };
        let since = earlier.filter(|(node, since)| *node == summary.node && since <= steps);
        let (_, since) = *progress.removed_by.insert(since.unwrap_or((summary.node, *steps)));
        if steps - since >= 2 && !summary.members.contains(self.own.node) { verdict } else { Ok(()) }
    }

    fn exchange(&mut self, node: u64, request: &Request) -> Option<Reply> {
        if self.silent.contains(&node) {
            return None;
        }
        let bytes = (self.call)(node, &request.encode(&self.own)).unwrap_or_default();
        self.received_bytes += bytes.len();
        // Another node may have taken over the address.
        let reply = Reply::decode(&bytes).filter(|reply| reply.summary.node == node);
        if reply.is_none() {
            self.silent.insert(node);
        }
        reply
    }

    /// The peer's summary as of its answer, and the answer. `None` if the call failed.
    pub(super) fn ask(&mut self, node: u64, request: &Request) -> Option<(Summary, Fields)> {
        let Reply { summary, answer, .. } = self.exchange(node, request)?;
        self.supervisor.admit(&self.own, &summary).then_some((summary, answer))
    }

    /// The answer to a request that has a single field, if the peer has fulfilled it.
    pub(super) fn fetch(&mut self, node: u64, request: &Request) -> Option<Vec<u8>> {
        self.ask(node, request)?.1.pop()
    }

    /// The peers that have committed at least this index.
    pub(super) fn peers_at(&self, commit: u64) -> Vec<u64> {
        self.peers.iter().filter(|peer| peer.commit >= commit).map(|peer| peer.node).collect()
    }

    pub(super) fn is_silent(&self, node: u64) -> bool {
        self.silent.contains(&node)
    }

    pub(super) fn may_fetch_more(&self) -> bool {
        self.received_bytes < STEP_BYTES
    }

    /// Whether this node is the only member, and knows of no other node to ask.
    pub(super) fn is_alone(&self) -> bool {
        let members = &self.own.members;
        members.voters == BTreeSet::from([self.own.node])
            && members.learners.is_empty()
            && self.peers.is_empty()
            && self.silent.is_empty()
    }
}
