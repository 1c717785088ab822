//! The supervisor and the founding, in openraft 0.9's types.
#![expect(private_interfaces, reason = "only this crate can name the trait")]

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use openraft_0_9::entry::{RaftEntry, RaftPayload};
use openraft_0_9::error::Fatal;
use openraft_0_9::impls::OneshotResponder;
use openraft_0_9::{
    Config, LogIdOptionExt, Membership, Raft, RaftLogId, RaftTypeConfig, ServerState, SnapshotPolicy,
    StoredMembership,
};
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use seawall::{Founding, SalvageReport};

use super::ids::{Of, decode_meta, encode_meta, log_id, position};
use super::{Log, Meta};
use crate::group::NodeIds;
use crate::own_snapshots::Hook;
use crate::supervisor::handle::{Handle, Policy, Roster, Stop, View};
use crate::{Node, OwnSnapshots, Supervisor, found};

impl<C: RaftTypeConfig> Log<C> {
    /// Founds a new cluster: writes the store of its first node, `id`, into a missing or empty directory. Every group gets
    /// `members` as its voters. Durable on return.
    ///
    /// Start this node with [`Intent::Restart`](crate::Intent::Restart) and a [`Supervisor`]. Start the other members with
    /// [`Intent::NewCluster`](crate::Intent::NewCluster), and do not initialize them.
    ///
    /// # Errors
    /// As [`Founding::write_in`], and [`seawall::Error::InvalidOption`] if `id` is not a member.
    pub fn found<S: Vfs>(
        founding: &Founding<S>,
        dir: impl AsRef<Path>,
        id: &C::NodeId,
        members: &BTreeMap<C::NodeId, C::Node>,
    ) -> seawall::Result<SalvageReport> {
        Self::found_in(founding, &OsVfs::at(dir), id, members, Self::open)
    }
}

impl<C: RaftTypeConfig, V: Vfs> Log<C, V> {
    /// Like [`Log::found`], on any file system. `open` must open a log as the application does, for example with its codec.
    ///
    /// # Errors
    /// As [`Log::found`].
    pub fn found_in<S: Vfs>(
        founding: &Founding<S>,
        vfs: &V,
        id: &C::NodeId,
        members: &BTreeMap<C::NodeId, C::Node>,
        open: impl Fn(&Node<V>, u64) -> seawall::Result<Self>,
    ) -> seawall::Result<SalvageReport> {
        let membership = Membership::new(vec![members.keys().cloned().collect()], members.clone());
        let entry =
            |node_ids: &NodeIds, id| Ok(C::Entry::new_membership(log_id(node_ids, id)?, membership.clone()));
        let open = |node: &Node<V>, group| Ok(open(node, group)?.group);
        found::found::<Of<C>, S, V>(founding, vfs, (id, members.keys()), open, entry)
    }

    /// The supervisor of this group on node `id`. `command` must build a command that contains the given string, and changes
    /// nothing that matters: a replacement has two of them committed.
    #[must_use]
    pub fn supervisor(&self, id: C::NodeId, command: fn(String) -> C::D) -> Supervisor<Raft<C>, V>
    where
        C: RaftTypeConfig<Responder = OneshotResponder<C>>,
    {
        Supervisor::new(self.group.clone(), id, command)
    }

    /// Lets a replacement or a repair use the snapshots of a state machine that stores them itself. Call it on every node after
    /// each open, and do not use [`Snapshots`](super::Snapshots) for this group.
    #[must_use]
    pub fn with_own_snapshots(self, snapshots: impl OwnSnapshots<Meta<C>>) -> Self {
        let engine = self.group.engine.clone();
        let encode =
            move |meta: &Meta<C>| Ok((meta.last_log_id.as_ref().map(position), encode_meta(&engine, meta)?));
        self.group.own_snapshots.get_or_init(|| Hook::new(snapshots, encode, decode_meta));
        self
    }
}

fn stored_roster<C: RaftTypeConfig>(
    stored: &StoredMembership<C::NodeId, C::Node>,
) -> Roster<C::NodeId, C::Node> {
    Roster::new(stored.log_id().next_index(), stored.nodes(), stored.voter_ids())
}

impl<C: RaftTypeConfig<Responder = OneshotResponder<C>>> Handle for Raft<C> {
    type NodeId = C::NodeId;
    type Node = C::Node;
    type Command = C::D;
    type Config = Config;
    type Types = Of<C>;

    fn take_over(config: &mut Config, may_elect: bool, may_snapshot: bool) -> Policy {
        let keep = std::mem::replace(&mut config.max_in_snapshot_log_to_keep, u64::MAX);
        let elects = config.enable_elect;
        config.enable_elect &= may_elect;
        let SnapshotPolicy::LogsSinceLast(entries) = config.snapshot_policy else {
            return Policy { keep, elects, ..Policy::default() };
        };
        if !may_snapshot {
            config.snapshot_policy = SnapshotPolicy::Never;
        }
        Policy { keep, elects, takes_snapshots: true, deferred_snapshots: (!may_snapshot).then_some(entries) }
    }

    fn roster_of_entry(entry: &C::Entry) -> Option<Roster<C::NodeId, C::Node>> {
        let membership = entry.get_membership()?;
        Some(Roster::new(entry.get_log_id().index + 1, membership.nodes(), membership.voter_ids()))
    }

    fn roster_of_snapshot(meta: &[u8]) -> Option<Roster<C::NodeId, C::Node>> {
        Some(stored_roster::<C>(&decode_meta(meta).ok()?.last_membership))
    }

    fn view(&self) -> View<C::NodeId, C::Node> {
        let receiver = self.metrics();
        let metrics = receiver.borrow();
        let stop = |fatal: &Fatal<C::NodeId>| match fatal {
            Fatal::Stopped => Stop::Requested,
            Fatal::Panicked => Stop::Panicked,
            failure => Stop::Failed(failure.to_string()),
        };
        View {
            stop: metrics.running_state.as_ref().err().map(stop),
            leads: metrics.state == ServerState::Leader,
            applied: metrics.last_applied.next_index(),
            snapshot: metrics.snapshot.next_index(),
            purged: metrics.purged.next_index(),
            roster: stored_roster::<C>(&metrics.membership_config),
        }
    }

    fn allow_elections(&self, is_allowed: bool) {
        self.runtime_config().elect(is_allowed);
    }

    async fn commit(&self, command: C::D) -> io::Result<u64> {
        let written = self.client_write(command).await.map_err(|e| io::Error::other(e.to_string()))?;
        Ok(written.log_id.index)
    }

    async fn has_panicked(&self) -> bool {
        matches!(self.is_initialized().await, Err(Fatal::Panicked))
    }

    async fn take_snapshot(&self) {
        drop(self.trigger().snapshot().await);
    }

    async fn purge(&self, upto: u64) {
        drop(self.trigger().purge_log(upto - 1).await);
    }

    async fn hand_over(&self, _: C::NodeId) {}

    async fn stop(&self) {
        drop(self.shutdown().await);
    }
}
