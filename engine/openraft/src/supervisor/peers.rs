//! The loop that exchanges summaries with the peers, and acts on them.
//!
//! A probe is a request for no entries, followed by the caller's description. A peer without a supervisor ignores that, and its
//! reply shows only that it is alive.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use seawall::replica::{Fault, Role, Summary};
use seawall::vfs::Vfs;
use seawall::{EntryKind, Index};
use serde::de::IgnoredAny;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use super::handle::{Handle, RosterOf};
use super::state::{Peer, Round, Shared};
use crate::group::{invalid_data, io_error};
use crate::transport::{Pull, pack, unpack};
use crate::{Transport, codec, node_number};

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The lack of a quorum is logged once it has lasted this long.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);
/// A node whose address has changed stops after this many rounds in which nobody has reached it.
const ROUNDS_UNTIL_MOVED: u32 = 6;

/// What a supervisor reports about its node.
pub(super) struct Description {
    pub(super) summary: Summary,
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
    /// Reads the newest membership that is intact in the store. Raft may be unable to start and report it.
    pub(super) async fn load_roster(&self) -> io::Result<()> {
        let group = self.group.clone();
        let find = move || {
            let (meta, status) = (group.snapshot_meta().ok().flatten(), group.status()?);
            let (mut from, mut newest) = (status.first.max(Index(group.snapshot_index() + 1)), None);
            // Whatever else keeps the log from being read is reported when Raft starts.
            while let Ok(entries) = group.read_intact(from, status.last.index.next())
                && let Some(last) = entries.last()
            {
                from = last.id.index.next();
                newest = entries.into_iter().rfind(|entry| entry.kind == EntryKind::Membership).or(newest);
            }
            io::Result::Ok((newest, meta))
        };
        let (entry, meta) = spawn_blocking(find).await??;
        let in_log = entry.and_then(|entry| R::roster_of_entry(&self.group.decode::<R::Types>(&entry).ok()?));
        self.state().roster = in_log.or_else(|| R::roster_of_snapshot(&meta?)).unwrap_or_default();
        Ok(())
    }

    pub(super) async fn describe(&self) -> io::Result<Description> {
        let (role, snapshot, members, roster) = {
            let view = self.raft().map(|raft| raft.view()).filter(|view| view.stop.is_none());
            let role = view
                .as_ref()
                .map_or(Role::Stopped, |it| if it.leads { Role::Leader } else { Role::Follower });
            let (snapshot, mut state) = (view.as_ref().map_or(0, |view| view.snapshot), self.state());
            if let Some(view) = view {
                state.roster = view.roster;
            }
            (role, snapshot, state.roster.members(), codec::encode_message(&state.roster).unwrap_or_default())
        };
        let (group, node) = (self.group.clone(), node_number(&self.id));
        let summary =
            spawn_blocking(move || group.replica.summary(node, role, members)).await?.map_err(io_error)?;
        Ok(Description { summary, snapshot: snapshot.max(self.group.snapshot_index()), roster })
    }

    /// Returns `None` for a peer without a supervisor.
    pub(super) async fn probe(
        &self,
        own: &Description,
        peer: &mut impl Transport,
    ) -> io::Result<Option<Description>> {
        let scope = self.group.scope();
        let request =
            scope.request(&Pull::Entries { from: 0, to: 0, committed_only: false }, &own.encode()?)?;
        let (reply, is_scoped) = scope.open_reply(peer.call(request).await?)?;
        let (IgnoredAny, body) = unpack(reply)?;
        (is_scoped && !body.is_empty()).then(|| Description::decode(body)).transpose()
    }

    pub(super) async fn answer_probe(&self, probe: Vec<u8>) -> io::Result<Vec<u8>> {
        let (caller, own) = (Description::decode(probe)?, self.describe().await?);
        self.state().rounds_unreached = 0;
        // The caller finds a conflict in the reply. Otherwise, this node may just have taken its history id.
        drop(self.admit(&own.summary, &caller).await);
        pack(&(), &self.describe().await?.encode()?)
    }

    /// Fails if the peer has another history. Otherwise, learns from it.
    pub(super) async fn admit(&self, own: &Summary, peer: &Description) -> io::Result<()> {
        let (group, own, other) = (self.group.clone(), own.clone(), peer.summary.clone());
        spawn_blocking(move || group.replica.admit(&own, &other)).await?.map_err(io::Error::other)?;
        let mut state = self.state();
        state.status.has_found_cluster |= peer.summary.commit > 0;
        if peer.summary.members.index > state.reported.index
            && let Ok(roster) = codec::decode::<RosterOf<R>>(&peer.roster)
        {
            state.reported = roster;
        }
        Ok(())
    }

    /// The nodes to probe. This node is among them only if it may have moved.
    pub(super) fn addresses(&self) -> Vec<(R::NodeId, R::Node)> {
        let (moved, state) = (self.stored_address_if_moved(), self.state());
        let needs_seeds = state.raft.is_none() || state.roster.nodes.is_empty();
        let seeds = state.seeds.iter().filter(|_| needs_seeds).cloned();
        let reported = state.reported.addresses().filter(|_| state.reported.index > state.roster.index);
        let mut all = Vec::new();
        for address in seeds.chain(reported).chain(state.roster.addresses()) {
            if address.0 != self.id && !all.contains(&address) {
                all.push(address);
            }
        }
        all.extend(moved.map(|stored| (self.id.clone(), stored)));
        all
    }

    /// The address that the cluster has for this node, if the application has given another and a peer needs it.
    fn stored_address_if_moved(&self) -> Option<R::Node> {
        let state = self.state();
        let newest = if state.reported.index > state.roster.index { &state.reported } else { &state.roster };
        let (_, given) = state.seeds.iter().find(|(id, _)| *id == self.id && newest.nodes.len() > 1)?;
        newest.addresses().find(|(id, stored)| *id == self.id && stored != given).map(|(_, stored)| stored)
    }

    /// Runs rounds until one finds a fault.
    pub(super) async fn watch_peers<F: Future<Output = io::Result<Vec<u8>>>>(
        &self,
        call: &impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) -> io::Result<()> {
        let (mut had_quorum_at, mut has_warned) = (Instant::now(), false);
        loop {
            // A member that starts to fetch this snapshot, or an older one, is seen in the round that follows.
            let purge = self.wanted_purge();
            let round = Arc::new(self.round(call).await?);
            self.manage_space(&round, purge).await;
            if round.has_quorum() {
                (had_quorum_at, has_warned) = (Instant::now(), false);
            } else if had_quorum_at.elapsed() >= QUORUM_TIMEOUT && !std::mem::replace(&mut has_warned, true) {
                let group = self.group.id.0;
                tracing::warn!(
                    group,
                    "no majority of the voters answers; if they are lost for good, found a new cluster"
                );
            }
            self.last_round.send_replace(Some(round));
            if timeout(ROUND_INTERVAL, self.hurry.notified()).await.is_err() {
                self.check_address()?;
            }
        }
    }

    async fn round<F: Future<Output = io::Result<Vec<u8>>>>(
        &self,
        call: &impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) -> io::Result<Round<R>> {
        self.state().rounds_begun += 1;
        let number = self.state().rounds_begun;
        let own = &self.describe().await?;
        let probes = self.addresses().into_iter().map(|(id, node)| async move {
            let (to, at) = (id.clone(), node.clone());
            let mut transport = move |request| call(to.clone(), at.clone(), request);
            let reply = timeout(PROBE_TIMEOUT, self.probe(own, &mut transport)).await.ok()?.ok()?;
            // Another node may have taken over the address.
            let is_meant = reply.as_ref().is_none_or(|reply| reply.summary.node == node_number(&id));
            (is_meant && id != self.id).then_some((id, node, reply))
        });
        let (mut peers, mut summaries) = (Vec::new(), Vec::new());
        for (id, node, reply) in join_all(probes).await.into_iter().flatten() {
            summaries.extend(reply.as_ref().map(|reply| reply.summary.clone()));
            match reply {
                None => peers.push(Peer { id, node, summary: None, snapshot: u64::MAX }),
                Some(reply) => match self.admit(&own.summary, &reply).await {
                    Ok(()) => {
                        peers.push(Peer { id, node, summary: Some(reply.summary), snapshot: reply.snapshot })
                    }
                    Err(e) => tracing::warn!(peer = ?id, "{e}"),
                },
            }
        }
        peers.sort_by_key(|peer| !peer.leads());
        let (group, summary) = (self.group.clone(), own.summary.clone());
        let review =
            move || group.replica.review(&summary, &summaries).map(|()| group.remove_staged_snapshot());
        spawn_blocking(review).await?.map_err(io::Error::other)?;
        Ok(Round { number, own: own.summary.clone(), peers })
    }

    fn check_address(&self) -> io::Result<()> {
        let (stored, mut state) = (self.stored_address_if_moved(), self.state());
        state.rounds_unreached = if stored.is_some() { state.rounds_unreached + 1 } else { 0 };
        match stored.filter(|_| state.rounds_unreached >= ROUNDS_UNTIL_MOVED) {
            Some(stored) => Err(io::Error::other(Fault::Moved { stored: format!("{stored:?}") })),
            None => Ok(()),
        }
    }
}
