//! The vote of a group, and why a restarted leader does not resume its term.
//!
//! openraft starts as the leader, without an election, if it finds a committed vote for itself. After a crash that is
//! unsafe. Its commit index may be old, so it would serve stale reads. With 0.10 it may also have lost entries that it
//! already replicated, and would write different ones with the same ids.
//!
//! So a committed vote for this node is reported as uncommitted, unless it was saved through this handle. The stored
//! vote does not change. No vote lies between the two forms, so the next one that openraft saves is not lower.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use seawall::vfs::Vfs;
use seawall::{Error, GroupStatus, LogId, Vote};

use super::{Group, io_error};

/// The bit of a rank that puts a vote above all others of its term.
const WON: u128 = 1 << 127;

/// A vote as openraft sees it.
pub(crate) struct Ballot {
    pub(crate) term: u64,
    pub(crate) node: u64,
    pub(crate) committed: bool,
}

impl Ballot {
    /// The vote, ranked in openraft's order. If a term has `one_leader`, a node follows it whoever it voted for.
    pub(crate) fn stored(&self, one_leader: bool) -> Vote {
        let won = if one_leader && self.committed { WON } else { 0 };
        Vote::new(self.term, won | u128::from(self.node) << 1 | u128::from(self.committed), [])
    }

    fn of(status: &GroupStatus) -> io::Result<Option<Self>> {
        let Some(Vote { key, .. }) = status.vote else { return Ok(None) };
        // A program other than this adapter may have written the vote.
        let node = u64::try_from((key.rank & !WON) >> 1)
            .map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))?;
        Ok(Some(Self { term: key.term.0, node, committed: key.rank & 1 == 1 }))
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
    /// Stores a vote. Durable on return.
    pub(crate) async fn save_vote(&self, vote: Vote) -> io::Result<()> {
        self.check_intact()?;
        let mut batch = self.batch()?;
        batch.vote(self.id, vote);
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
        let mut ballot = Ballot::of(&status)?;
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
        if Ballot::of(&status)?.is_some_and(|vote| vote.term == last.term.0 && vote.node != own) {
            self.leadership.foreign_term.store(last.term.0, Ordering::Relaxed);
            if status.durable_last < last.index {
                return self.write_durably(seawall::WriteBatch::new()).await;
            }
        }
        Ok(())
    }
}
