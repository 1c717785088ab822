//! Sends the core's probes to the peers' addresses, and answers theirs.
//!
//! A probe is a request for no entries, followed by the caller's description. A peer without a supervisor ignores that, and its
//! reply shows only that it is alive. A probe that is overdue is not cancelled: its reply shows how long to wait next time.

use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::select_ok;
use futures_util::stream::{FuturesUnordered, StreamExt};
use seawall::replica::supervised::Supervised;
use seawall::replica::{Fault, Role, Summary};
use seawall::vfs::Vfs;
use serde::de::IgnoredAny;
use tokio::time::{Instant, sleep, timeout};

use super::handle::{Handle, RosterOf};
use super::state::{Peer, Shared};
use crate::group::{Probe, invalid_data};
use crate::transport::{Pull, pack, unpack};
use crate::{Transport, codec, node_number};

/// How long an overdue probe may still take.
const LATE_TIMEOUT: Duration = Duration::from_secs(30);
/// A node whose address has changed stops after this many seconds in which nobody has reached it.
const SECONDS_UNTIL_MOVED: u32 = 6;

/// A peer that has just been called needs a moment to call back. The pause grows with each attempt.
const CHECK_ATTEMPTS: u32 = 5;
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// What a supervisor reports about its node.
struct Description {
    summary: Summary,
    snapshot: u64,
    /// The encoded roster. A peer that cannot decode it does without.
    roster: Vec<u8>,
}

impl Description {
    fn encode(&self) -> io::Result<Vec<u8>> {
        let summary = self.summary.encode();
        pack(&(self.snapshot, summary.len()), &[&summary[..], &self.roster].concat())
    }

    fn decode(message: Vec<u8>) -> io::Result<Self> {
        let ((snapshot, len), body): ((u64, usize), _) = unpack(message)?;
        let parts =
            body.split_at_checked(len).and_then(|(head, rest)| Some((Summary::decode(head)?, rest.to_vec())));
        let (summary, roster) =
            parts.ok_or_else(|| invalid_data("a malformed probe: check the transport".into()))?;
        Ok(Self { summary, snapshot, roster })
    }
}

impl<R: Handle, V: Vfs> Shared<R, V> {
    /// Brings the core's view of Raft up to date, between two steps.
    pub(super) fn refresh(&self) {
        if let Some(raft) = self.raft() {
            self.core.observe(Some(self.translate(&raft, &raft.view())));
        }
    }

    fn describe(&self, mut summary: Summary) -> io::Result<Vec<u8>> {
        // A large entry may not fit before the disk counts as low on space.
        summary.is_low_on_space |= self.group.watch.is_core_waiting.load(Ordering::Relaxed);
        let stored = self.group.snapshot_index();
        let state = self.state();
        let roster = codec::encode_message(&state.roster).unwrap_or_default();
        Description { summary, snapshot: stored.max(state.snapshot), roster }.encode()
    }

    /// Returns `None` for a peer without a supervisor.
    async fn exchange(&self, own: Summary, peer: &mut impl Transport) -> io::Result<Option<Description>> {
        let scope = self.group.scope();
        let request = scope.request(&Pull::NOTHING, &self.describe(own)?)?;
        let (reply, is_scoped) = scope.open_reply(peer.call(request).await?)?;
        let (IgnoredAny, body) = unpack(reply)?;
        (is_scoped && !body.is_empty()).then(|| Description::decode(body)).transpose()
    }

    pub(super) async fn answer_probe(&self, probe: Vec<u8>) -> io::Result<Vec<u8>> {
        let caller = Description::decode(probe)?;
        self.refresh();
        let (own, is_admitted) = if Supervised::has_question(&caller.summary) {
            let summary = caller.summary.clone();
            self.blocking(move |core| core.on_request(&summary)).await??
        } else {
            self.core.on_request(&caller.summary)?
        };
        // A caller with another history finds that in the reply. An old copy may have to call members that it has forgotten.
        if is_admitted || (!self.core.is_current() && caller.summary.members.contains(own.node)) {
            let node = caller.summary.node;
            self.state().status.has_found_cluster |= caller.summary.commit > 0;
            // The caller may belong to another cluster that once had this address. The node at the known address comes first.
            if self.addresses_of(node).is_empty() || self.core.is_unreachable(node) {
                self.learn(&caller);
            }
            if self.core.should_call_back(&caller.summary) {
                self.group.watch.probes.push(Probe { node, done: None });
            }
        }
        self.act_on_greeting().await;
        pack(&(), &self.describe(own)?)
    }

    async fn act_on_greeting(&self) {
        if !self.core.is_current() {
            self.group.watch.wake.notify_one();
        }
        if self.core.has_new_peers() {
            // The next round tries again.
            drop(self.blocking(Supervised::save_peers).await);
        }
    }

    /// Fails if the peer is not the expected node or has another history, or if either node's store is not accepted.
    pub(super) async fn check_peer(&self, expected: Option<u64>, mut peer: impl Transport) -> io::Result<()> {
        self.refresh();
        // The first reply shows which node it is.
        let mut own = self.core.summary()?;
        for attempt in 0..CHECK_ATTEMPTS {
            let other = match self.exchange(own.clone(), &mut peer).await {
                Ok(Some(other)) => other,
                // The peer has no supervisor: it serves only its log, or has answered that it lacks the RPC.
                Ok(None) => return self.check_unsupervised(expected),
                Err(e) if e.kind() == io::ErrorKind::Unsupported && attempt == 0 => {
                    return self.check_unsupervised(expected);
                }
                Err(e) => return Err(e),
            };
            let node = other.summary.node;
            // Raft would count that node's acknowledgements twice.
            if expected.is_some_and(|expected| expected != node) {
                return Err(invalid_data(format!(
                    "node {node} has replied in place of the peer: check the address"
                )));
            }
            if own.conflicts_with(&other.summary)
                || !self.core.on_reply(node, &node, Some(other.summary.clone()), None)
            {
                self.check()?;
                return Err(io::Error::other(Fault::OtherHistory));
            }
            self.learn(&other);
            self.act_on_greeting().await;
            // openraft queues every request while an append waits, and each may hold megabytes.
            if other.summary.is_low_on_space && other.summary.role == Role::Stopped {
                return Err(io::Error::new(io::ErrorKind::ConnectionRefused, "the peer's disk is full"));
            }
            if self.core.is_accepted_by(node) && self.core.recognizes(&other.summary) {
                return Ok(());
            }
            sleep(attempt * CHECK_INTERVAL).await;
            own = self.core.probe(node)?;
        }
        let why = "one of the two nodes must catch up first, or the peer has not reached this one: try again";
        Err(io::Error::new(io::ErrorKind::ConnectionRefused, why))
    }

    /// A proxy may answer for a peer that it cannot reach. That must not end a refusal.
    fn check_unsupervised(&self, expected: Option<u64>) -> io::Result<()> {
        let Some(node) = expected else { return Ok(()) };
        self.core.on_missing_rpc(node);
        if self.core.doubts(node) {
            let why =
                "the peer has no supervisor, and either it has been refused or this node must catch up first";
            return Err(io::Error::new(io::ErrorKind::ConnectionRefused, why));
        }
        Ok(())
    }

    fn learn(&self, peer: &Description) {
        let is_stranger = self.addresses_of(peer.summary.node).is_empty();
        let mut state = self.state();
        state.status.has_found_cluster |= peer.summary.commit > 0;
        // A node that has begun again with a wrong list has a membership that is as new as the real one.
        let index = peer.summary.members.index;
        if (index > state.reported.index.max(state.roster.index)
            || (is_stranger && index >= state.reported.index))
            && let Ok(roster) = codec::decode::<RosterOf<R>>(&peer.roster)
        {
            state.reported = roster;
        }
    }

    /// Each address that the node with this number may have. This node has one only if it may have moved.
    fn addresses_of(&self, number: u64) -> Vec<(R::NodeId, R::Node)> {
        if number == node_number(&self.id) {
            return self
                .stored_address_if_moved()
                .map(|stored| (self.id.clone(), stored))
                .into_iter()
                .collect();
        }
        let state = self.state();
        let needs_seeds = state.raft.is_none() || state.roster.nodes.is_empty();
        let seeds = state.seeds.iter().filter(|_| needs_seeds).cloned();
        let is_stranger =
            state.raft.is_none() && state.roster.addresses().all(|(id, _)| node_number(&id) != number);
        let reported =
            state.reported.addresses().filter(|_| is_stranger || state.reported.index > state.roster.index);
        let mut all = Vec::new();
        for address in seeds.chain(reported).chain(state.roster.addresses()) {
            if node_number(&address.0) == number && !all.contains(&address) {
                all.push(address);
            }
        }
        all
    }

    /// Whether any other node has an address.
    pub(super) fn knows_a_peer(&self) -> bool {
        let state = self.state();
        let mut all =
            state.seeds.iter().cloned().chain(state.reported.addresses()).chain(state.roster.addresses());
        all.any(|(id, _)| id != self.id)
    }

    /// The address that the cluster has for this node, if the application has given another and a peer needs it.
    fn stored_address_if_moved(&self) -> Option<R::Node> {
        let state = self.state();
        let newest = if state.reported.index > state.roster.index { &state.reported } else { &state.roster };
        let (_, given) = state.seeds.iter().find(|(id, _)| *id == self.id && newest.nodes.len() > 1)?;
        let (_, stored, _) = newest.nodes.iter().find(|(id, stored, _)| *id == self.id && stored != given)?;
        Some(stored.clone())
    }

    /// Called once a second. A node that may have moved calls itself at the stored address, which may be another name for it.
    pub(super) fn check_address(&self) -> io::Result<()> {
        let stored = self.stored_address_if_moved();
        let mut state = self.state();
        state.seconds_moved = if stored.is_some() { state.seconds_moved + 1 } else { 0 };
        let Some(stored) = stored else { return Ok(()) };
        let unreached = state.seconds_moved.min(self.core.seconds_since_call());
        if unreached > SECONDS_UNTIL_MOVED {
            return Err(io::Error::other(Fault::Moved { stored: format!("{stored:?}") }));
        } else if unreached > 1 {
            self.group.watch.probes.push(Probe { node: node_number(&self.id), done: None });
        }
        Ok(())
    }

    /// Runs concurrently with the steps.
    pub(super) async fn send_probes<F: Future<Output = io::Result<Vec<u8>>>>(
        &self,
        call: &impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) -> Infallible {
        let mut in_flight = FuturesUnordered::new();
        loop {
            let probes = self.group.watch.probes.take();
            in_flight.extend(probes.into_iter().map(|probe| Box::pin(self.send_probe(probe, call))));
            tokio::select! {
                biased;
                Some(()) = in_flight.next() => {}
                () = self.group.watch.probes.has_more.notified() => {}
            }
        }
    }

    async fn send_probe<F: Future<Output = io::Result<Vec<u8>>>>(
        &self,
        Probe { node, mut done }: Probe,
        call: &impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) {
        let mut addresses = self.addresses_of(node);
        // A node campaigns until its removal is committed. Without a call, it could neither win nor let another node win. No step
        // awaits that call, because the node is probably gone.
        if addresses.is_empty() && done.is_none() {
            addresses.extend(self.state().seeds.iter().filter(|(id, _)| node_number(id) == node).cloned());
        }
        let Some((id, _)) = addresses.first().cloned() else { return self.core.on_unknown_address(node) };
        let is_awaited = done.is_some();
        let began = Instant::now();
        let mut attempts = Vec::new();
        for (id, address) in addresses {
            attempts.push(Box::pin(self.probe_at(id, address, call)));
        }
        let mut first_reply = pin!(select_ok(attempts));
        let reply = match timeout(self.core.timeout(node), &mut first_reply).await {
            Ok(reply) => reply.inspect_err(|cause| self.core.on_failure(node, &id, cause)),
            Err(_) => {
                self.core.on_failure(node, &id, &"no reply in time");
                done.take();
                timeout(LATE_TIMEOUT, first_reply).await.unwrap_or_else(|late| Err(late.into()))
            }
        };
        if reply.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::Unsupported) {
            self.core.on_missing_rpc(node);
        }
        let Ok(((address, reply), _)) = reply else { return };
        self.core.record_latency(node, began.elapsed());
        if self.core.on_reply(node, &id, reply.as_ref().map(|reply| reply.summary.clone()), None) {
            reply.iter().for_each(|reply| self.learn(reply));
            let mut state = self.state();
            if is_awaited {
                state.peers.retain(|peer| peer.id != id);
                state.peers.push(Peer {
                    id,
                    node: address,
                    snapshot: reply.map_or(u64::MAX, |reply| reply.snapshot),
                });
            }
        }
        self.act_on_greeting().await;
    }

    async fn probe_at<F: Future<Output = io::Result<Vec<u8>>>>(
        &self,
        id: R::NodeId,
        address: R::Node,
        call: &impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) -> io::Result<(R::Node, Option<Description>)> {
        let node = node_number(&id);
        let at = address.clone();
        let reply = self
            .exchange(self.core.probe(node)?, &mut move |request| call(id.clone(), at.clone(), request))
            .await?;
        match reply {
            Some(other) if other.summary.node != node => {
                Err(invalid_data(format!("another node has replied at {address:?}: check the address")))
            }
            reply => Ok((address, reply)),
        }
    }
}
