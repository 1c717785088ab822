//! The supervisor and the founding, in openraft 0.10's types.
//!
//! Both need openraft's own membership type. The alpha has no other, and no name for it in a type configuration, so it is
//! recognized at run time.
#![expect(private_interfaces, reason = "only this crate can name the trait")]

use std::any::Any;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use openraft_0_10::async_runtime::watch::WatchReceiver;
use openraft_0_10::entry::RaftEntry;
use openraft_0_10::errors::Fatal;
use openraft_0_10::storage::RaftStateMachine;
use openraft_0_10::type_config::alias::{LogIdOf, SnapshotMetaOf, StoredMembershipOf};
use openraft_0_10::{Config, Membership, Raft, ServerState, SnapshotPolicy};
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use seawall::{Founding, SalvageReport};

use super::types::{Of, log_id, position};
use super::{AnyConfig, Log};
use crate::group::{NodeIds, cast};
use crate::own_snapshots::Hook;
use crate::supervisor::handle::{Handle, Policy, Roster, Stop, View};
use crate::{Node, OwnSnapshots, Supervisor, codec, found};

impl<C: AnyConfig> Log<C> {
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

impl<C: AnyConfig, V: Vfs> Log<C, V> {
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
        let entry = |node_ids: &NodeIds, id| {
            let voters = vec![members.keys().cloned().collect()];
            let membership =
                Membership::<C::NodeId, C::Node>::new(voters, members.clone()).ok().and_then(cast);
            let membership =
                membership.ok_or_else(|| io::Error::other("it is not openraft's own membership type"))?;
            Ok(C::Entry::new_membership(log_id::<C>(node_ids, id)?, membership))
        };
        let open = |node: &Node<V>, group| Ok(open(node, group)?.group);
        found::found::<Of<C>, S, V>(founding, vfs, (id, members.keys()), open, entry)
    }

    /// The supervisor of this group on node `id`. `command` must build a command that contains the given string, and changes
    /// nothing that matters: a replacement has two of them committed.
    #[must_use]
    pub fn supervisor<SM: RaftStateMachine<C>>(
        &self,
        id: C::NodeId,
        command: fn(String) -> C::D,
    ) -> Supervisor<Raft<C, SM>, V> {
        Supervisor::new(self.group.clone(), id, command)
    }

    /// Lets a replacement or a repair use the snapshots of a state machine that stores them itself. Call it on every node after
    /// each open, and do not use [`Snapshots`](super::Snapshots) for this group.
    #[must_use]
    pub fn with_own_snapshots(self, snapshots: impl OwnSnapshots<SnapshotMetaOf<C>>) -> Self {
        let engine = self.group.engine.clone();
        let encode = move |meta: &SnapshotMetaOf<C>| {
            Ok((meta.last_log_id.as_ref().map(position::<C>), codec::encode_portable(&engine, meta)?))
        };
        self.group.own_snapshots.get_or_init(|| Hook::new(snapshots, encode, codec::decode));
        self
    }
}

fn next_index<C: AnyConfig>(id: Option<&LogIdOf<C>>) -> u64 {
    id.map_or(0, |id| id.index() + 1)
}

fn roster<C: AnyConfig>(index: u64, membership: &dyn Any) -> Option<Roster<C::NodeId, C::Node>> {
    let membership = membership.downcast_ref::<Membership<C::NodeId, C::Node>>()?;
    Some(Roster::new(index, membership.nodes(), membership.voter_ids()))
}

fn stored_roster<C: AnyConfig>(stored: &StoredMembershipOf<C>) -> Option<Roster<C::NodeId, C::Node>> {
    roster::<C>(next_index::<C>(stored.log_id().as_ref()), stored.membership())
}

impl<C: AnyConfig, SM: RaftStateMachine<C>> Handle for Raft<C, SM> {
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
        roster::<C>(entry.index() + 1, &entry.get_membership()?)
    }

    fn roster_of_snapshot(meta: &[u8]) -> Option<Roster<C::NodeId, C::Node>> {
        stored_roster::<C>(&codec::decode::<SnapshotMetaOf<C>>(meta).ok()?.last_membership)
    }

    fn view(&self) -> View<C::NodeId, C::Node> {
        let receiver = self.metrics();
        let metrics = receiver.borrow_watched();
        let stop = |fatal: &Fatal<C>| match fatal {
            Fatal::Stopped => Stop::Requested,
            Fatal::Panicked => Stop::Panicked,
            failure => Stop::Failed(failure.to_string()),
        };
        View {
            stop: metrics.running_state.as_ref().err().map(stop),
            leads: metrics.state == ServerState::Leader,
            applied: next_index::<C>(metrics.last_applied.as_ref()),
            snapshot: next_index::<C>(metrics.snapshot.as_ref()),
            purged: next_index::<C>(metrics.purged.as_ref()),
            roster: stored_roster::<C>(&metrics.membership_config).unwrap_or_default(),
        }
    }

    fn allow_elections(&self, is_allowed: bool) {
        self.runtime_config().elect(is_allowed);
    }

    async fn commit(&self, command: C::D) -> io::Result<u64> {
        let written = self.client_write(command).await.map_err(|e| io::Error::other(e.to_string()))?;
        Ok(written.log_id.index())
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

    async fn hand_over(&self, to: C::NodeId) {
        drop(self.trigger().transfer_leader(to).await);
    }

    async fn stop(&self) {
        drop(self.shutdown().await);
    }
}
