//! The vote of a group, and why a restarted leader does not resume its term.
//!
//! Before 0.10.2, openraft starts as the leader, without an election, if it finds a committed vote for itself. After a
//! crash its commit index may be old, so it would serve stale reads. The alpha of 0.10 may also have lost entries that
//! it already replicated, and would write different ones with the same ids. After a repair, its log may be a successor's.
//!
//! So to those versions, a committed vote for this node is reported as uncommitted. The stored
//! vote does not change. No vote lies between the two forms, so the next one that openraft saves is not lower.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{cmp, io};

use seawall::vfs::Vfs;
use seawall::{Entry, Error, GroupStatus, Index, Vote, WriteBatch};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Group, Id, invalid_data, io_error};
use crate::entries::Types;

/// The bit of a rank that puts a vote above all others of its term.
const WON: u128 = 1 << 127;

/// The lowest bit of a rank's step. The node's number and the committed flag are below it.
const STEP_SHIFT: u32 = 65;

/// The record with the number of the node's Raft id, if that is not the store's node id.
const RAFT_ID_KEY: &str = "seawall/openraft/raft-id";

/// A vote as openraft sees it.
pub(crate) struct Ballot {
    pub(crate) term: u64,
    pub(crate) node: u64,
    pub(crate) committed: bool,
    /// Orders the votes of one term if node ids are not `u64`, because their numbers are not in the order of the ids.
    /// It starts at 1, and grows with each vote for a greater id. Otherwise it is 0.
    pub(super) step: u64,
}

impl Ballot {
    /// The vote, ranked in openraft's order. If a term has `one_leader`, a node follows it whoever it voted for.
    pub(super) fn stored(&self, one_leader: bool) -> Vote {
        let won = if one_leader && self.committed { WON } else { 0 };
        let step = u128::from(self.step) << STEP_SHIFT;
        Vote::new(self.term, won | step | u128::from(self.node) << 1 | u128::from(self.committed), [])
    }
}

/// The stored vote, unless it is the empty one with which a replacement store marks a group as new.
pub(super) fn real_vote(status: &GroupStatus) -> Option<&Vote> {
    status.vote.as_ref().filter(|vote| (vote.key.term.0, vote.key.rank) != (0, 0))
}

/// How openraft treats leaders, and what this handle has observed of its node's role.
#[derive(Default)]
pub(super) struct Leadership {
    pub(super) one_per_term: bool,
    resumes_term: bool,
    /// The last stored index that the node may have replicated under a Raft id that is not the store's node id, or 0.
    replicated: AtomicU64,
    /// Whether Raft has appended an entry since its start, during which a follower too reads uncommitted ones.
    pub(super) has_appended: AtomicBool,
}

impl Leadership {
    pub(super) fn of<T: Types>() -> Self {
        Self {
            one_per_term: T::has_one_leader_per_term(),
            resumes_term: T::leader_resumes_term(),
            ..Self::default()
        }
    }

    /// Whether the node may be the leader that commits the entry after `commit`, and would resume its term after a crash.
    pub(super) fn would_resume(&self, commit: Index) -> bool {
        commit.0 < self.replicated.load(Ordering::Relaxed)
    }
}

impl<V: Vfs> Group<V> {
    pub(super) fn first_step(&self) -> u64 {
        self.node_ids.in_records.into()
    }

    /// The stored vote.
    pub(crate) fn ballot(&self, status: &GroupStatus) -> io::Result<Option<Ballot>> {
        let Some(Vote { key, .. }) = real_vote(status) else { return Ok(None) };
        let (node, step) = ((key.rank >> 1) as u64, ((key.rank & !WON) >> STEP_SHIFT) as u64);
        if step != 0 && !self.node_ids.in_records {
            return Err(invalid_data(format!("another program wrote the vote of group {}", self.id)));
        }
        Ok(Some(Ballot { term: key.term.0, node, committed: key.rank & 1 == 1, step }))
    }

    /// Translates a vote of openraft, for [`Self::save_vote`].
    pub(crate) fn new_ballot<N>(&self, term: u64, id: &N, committed: bool) -> io::Result<Ballot>
    where
        N: Serialize + DeserializeOwned + Ord + 'static,
    {
        let (node, mut step) = (self.node_ids.number(id)?, self.first_step());
        if self.node_ids.in_records
            && let Some(stored) = self.ballot(&self.status()?)?.filter(|stored| stored.term == term)
        {
            step = match id.cmp(&self.node_ids.id(stored.node)?) {
                // The engine refuses it as stale, unless the node has won the term.
                cmp::Ordering::Less => 0,
                cmp::Ordering::Equal => stored.step,
                cmp::Ordering::Greater => stored.step + 1,
            };
        }
        Ok(Ballot { term, node, committed, step })
    }

    /// Stores a vote. Durable on return.
    pub(crate) async fn save_vote(&self, ballot: Ballot) -> io::Result<()> {
        let changes = self.take_staged();
        self.check_intact()?;
        self.check_founding()?;
        let mut batch = self.vote_batch(&ballot)?;
        self.add_changes(&mut batch, &changes);
        self.write_durably(batch).await
    }

    pub(crate) fn vote_batch(&self, ballot: &Ballot) -> io::Result<WriteBatch> {
        let mut batch = self.batch()?;
        batch.vote(self.id, ballot.stored(self.leadership.one_per_term));
        self.put_node_ids(&mut batch, [(ballot.term, ballot.node)]).map(|()| batch)
    }

    /// Raises the vote to the leader of a peer's snapshot. openraft assumes that no entry is newer than the vote, and
    /// would otherwise accept entries of a deposed leader.
    pub(crate) async fn raise_vote<T: Types>(&self, last: Id) -> io::Result<()> {
        let (status, node) = (self.status()?, self.vote_for(last));
        if status.recovering || !self.node_ids.knows(node) {
            return Ok(());
        }
        let ballot = self.new_ballot(last.term, &self.node_ids.id::<T::NodeId>(node)?, false)?;
        let is_higher = status.vote.is_none_or(|Vote { key, .. }| {
            key.term.0 < last.term || (!self.leadership.one_per_term && key < ballot.stored(false).key)
        });
        if is_higher { self.save_vote(ballot).await } else { Ok(()) }
    }

    /// The node to vote for in the term of a committed entry.
    ///
    /// With one leader per term, a log id has no node. A vote for this node serves as well: every candidate of that term
    /// has an older log, and is refused for that.
    pub(super) fn vote_for(&self, id: Id) -> u64 {
        if self.node_ids.knows(id.node) { id.node } else { self.engine.identity().node }
    }

    /// A node that can stand for the leader of a future entry, if any id is known. Only a leader accepts a command, and
    /// its vote has the id that the entry will get.
    pub(crate) fn likely_leader(&self) -> io::Result<Option<u64>> {
        let node = self.ballot(&self.status()?)?.map_or(self.engine.identity().node, |vote| vote.node);
        Ok(self.node_ids.knows(node).then_some(node))
    }

    /// The vote that openraft starts with. Fails while the group is recovering, so that openraft does not start.
    pub(crate) fn vote(&self) -> io::Result<Option<Ballot>> {
        let status = self.status()?;
        if status.recovering && !self.watch.is_replaying.load(Ordering::Relaxed) {
            return Err(io_error(Error::Recovering { group: self.id }));
        }
        self.node_ids.check_own().map_err(io_error)?;
        let mut ballot = self.ballot(&status)?;
        if let Some(ballot) = &mut ballot
            && self.leadership.resumes_term
            && (self.is_stored_as_own(ballot.node) || self.watch.raft_id.get() == Some(&ballot.node))
        {
            ballot.committed = false;
        }
        Ok(ballot)
    }

    fn is_stored_as_own(&self, node: u64) -> bool {
        node == self.engine.identity().node
            || self
                .engine
                .record(self.id, RAFT_ID_KEY)
                .ok()
                .flatten()
                .is_some_and(|it| it == node.to_le_bytes())
    }

    /// Called before entries are returned to openraft. Once it has started, only a leader reads uncommitted ones, to send
    /// them to a follower.
    ///
    /// If the vote names another node, the application's Raft id is not the store's node id. It is then recorded for
    /// [`Self::vote`]. A full disk may refuse the record, so entries are also durable before they are sent, and commit
    /// indexes before they are applied. That alone makes it safe to resume the term, unless the last write is damaged.
    pub(super) async fn before_replicating(&self, entries: &[Entry]) -> io::Result<()> {
        let Some(Entry { id: last, .. }) = entries.last().filter(|_| self.leadership.resumes_term) else {
            return Ok(());
        };
        let status = self.status()?;
        let own = self.engine.identity().node;
        let is_foreign = |vote: &Ballot| vote.committed && vote.term == last.term.0 && vote.node != own;
        if last.index > self.commit.get(&status)
            && let Some(vote) = self.ballot(&status)?.filter(is_foreign)
        {
            self.leadership.replicated.fetch_max(last.index.0, Ordering::Relaxed);
            if self.record_raft_id(vote.node) || status.durable_last < last.index {
                return self.write_durably(WriteBatch::new()).await;
            }
        }
        Ok(())
    }

    /// Returns whether it has submitted the record.
    fn record_raft_id(&self, node: u64) -> bool {
        if !self.leadership.has_appended.load(Ordering::Relaxed) || self.is_stored_as_own(node) {
            return false;
        }
        let mut batch = WriteBatch::new();
        batch.expect_incarnation(self.id, self.incarnation).put_record(
            self.id,
            RAFT_ID_KEY,
            node.to_le_bytes(),
        );
        self.engine.write(batch).is_ok()
    }

    /// The last purged entry and the last entry, which openraft reads at its start.
    pub(crate) fn state_at_start(&self) -> io::Result<(Option<Id>, Option<Id>)> {
        self.leadership.has_appended.store(false, Ordering::Relaxed);
        self.state()
    }
}
