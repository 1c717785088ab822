//! The vote of a group, and why a restarted leader does not resume its term.
//!
//! openraft starts as the leader, without an election, if it finds a committed vote for itself. After a crash that is
//! unsafe. Its commit index may be old, so it would serve stale reads. With 0.10 it may also have lost entries that it
//! already replicated, and would write different ones with the same ids.
//!
//! So a committed vote for this node is reported as uncommitted, unless it was saved through this handle. The stored
//! vote does not change. No vote lies between the two forms, so the next one that openraft saves is not lower.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{cmp, io};

use seawall::vfs::Vfs;
use seawall::{Error, GroupStatus, LogId, Vote};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Group, invalid_data, io_error};

/// The bit of a rank that puts a vote above all others of its term.
const WON: u128 = 1 << 127;

/// The lowest bit of a rank's step. The node's number and the committed flag are below it.
const STEP_SHIFT: u32 = 65;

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

/// What this handle has observed of its node's role.
#[derive(Default)]
pub(super) struct Leadership {
    /// Whether a vote was saved through this handle.
    has_voted: AtomicBool,
    /// The last term in which the node led under a Raft id that is not the store's node id, or 0.
    foreign_term: AtomicU64,
}

impl Leadership {
    /// Whether the node leads in `term`, and would resume that term after a crash.
    pub(super) fn would_resume(&self, term: u64) -> bool {
        term != 0 && self.foreign_term.load(Ordering::Relaxed) == term
    }
}

impl<V: Vfs> Group<V> {
    pub(super) fn first_step(&self) -> u64 {
        self.node_ids.in_records.into()
    }

    /// The stored vote.
    pub(crate) fn ballot(&self, status: &GroupStatus) -> io::Result<Option<Ballot>> {
        let Some(Vote { key, .. }) = status.vote else { return Ok(None) };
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
    pub(crate) async fn save_vote(&self, ballot: Ballot, one_leader: bool) -> io::Result<()> {
        let changes = self.take_staged();
        self.check_intact()?;
        let mut batch = self.batch()?;
        batch.vote(self.id, ballot.stored(one_leader));
        self.put_node_ids(&mut batch, [(ballot.term, ballot.node)])?;
        self.add_changes(&mut batch, &changes);
        self.write_durably(batch).await?;
        self.leadership.has_voted.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// The vote that openraft starts with. Fails while the group is recovering, so that openraft does not start.
    pub(crate) fn vote(&self) -> io::Result<Option<Ballot>> {
        let status = self.status()?;
        if status.recovering {
            return Err(io_error(Error::Recovering { group: self.id }));
        }
        let mut ballot = self.ballot(&status)?;
        if let Some(ballot) = &mut ballot
            && ballot.node == self.engine.identity().node
        {
            ballot.committed &= self.leadership.has_voted.load(Ordering::Relaxed);
        }
        Ok(ballot)
    }

    /// Called before entries up to `last` are sent to a follower, which only a leader does.
    ///
    /// If the vote names another node, the application's Raft id is not the store's node id, and [`Self::vote`] will not
    /// recognize the vote after a restart. Resuming the term is made safe instead: entries are durable before they are
    /// sent, and commit indexes before they are applied.
    pub(super) async fn before_replicating(&self, last: LogId) -> io::Result<()> {
        let (status, own) = (self.status()?, self.engine.identity().node);
        if self.ballot(&status)?.is_some_and(|vote| vote.term == last.term.0 && vote.node != own) {
            self.leadership.foreign_term.store(last.term.0, Ordering::Relaxed);
            if status.durable_last < last.index {
                return self.write_durably(seawall::WriteBatch::new()).await;
            }
        }
        Ok(())
    }
}
