//! Follows a peer's log through several replies, for `Remedy::AdoptLog`. The adapter fetches and stores the entries.
//!
//! As in Raft's own replication, entries are taken only if the one before them is the same in both logs.

use std::ops::RangeInclusive;

use seawall_format::types::Entry;

use super::{ENTRY_BUDGET_BYTES, Outcome, STEP_BYTES, Supervised};
use crate::sync::lock;

pub struct Adoption<'a> {
    supervised: &'a Supervised,
    /// The next entries must continue this log's entry at this index.
    matched: u64,
    commit: u64,
    peer_commit: u64,
    last: u64,
    bytes: usize,
    /// The size of the last reply.
    reply_bytes: usize,
}

/// What some of a peer's entries mean for this log.
pub enum Continuation<'a> {
    /// Append these, of which there may be none.
    Append(&'a [Entry]),
    /// The first of these conflicts with a stored entry. If the peer's log is newer, they replace the rest of this one.
    Conflict(&'a [Entry]),
    End(Outcome),
}

impl Supervised {
    /// Begins to follow a peer's log up to `last`.
    pub fn adoption(&self, peer: u64, last: u64) -> Adoption<'_> {
        let core = &mut lock(&self.state).core;
        let commit = core.raise_commit(0);
        let peer_commit = core.summary_of(peer).map_or(0, |peer| peer.commit);
        Adoption {
            supervised: self,
            matched: commit,
            commit,
            peer_commit,
            last,
            bytes: 0,
            reply_bytes: ENTRY_BUDGET_BYTES,
        }
    }
}

impl Adoption<'_> {
    /// The entries to fetch next, or the outcome. The last continuation must have been stored.
    pub fn wanted(&mut self) -> Result<RangeInclusive<u64>, Outcome> {
        self.commit = lock(&self.supervised.state).core.raise_commit(self.matched.min(self.peer_commit));
        if self.matched >= self.last {
            Err(Outcome::Finished)
        } else if self.bytes >= STEP_BYTES && self.matched <= self.commit {
            Err(Outcome::Unfinished)
        } else {
            Ok(self.first_wanted()..=self.last)
        }
    }

    /// An entry that both nodes have committed need not be compared.
    fn first_wanted(&self) -> u64 {
        self.matched + u64::from(self.matched <= self.commit.min(self.peer_commit))
    }

    pub fn compare<'e>(&mut self, entries: &'e [Entry]) -> Continuation<'e> {
        let expected = entries.iter().zip(self.first_wanted()..=self.last);
        let entries = &entries[..expected.take_while(|(entry, index)| entry.id.index.0 == *index).count()];
        let new = &entries[entries.iter().take_while(|entry| self.is_stored(entry)).count()..];
        let first_new = new.first().map(|entry| entry.id.index.0);
        let last = entries.last().map_or(0, |entry| entry.id.index.0);
        match first_new {
            // The peer's log conflicts with a committed entry, so nothing after that can be committed.
            Some(index) if index <= self.commit => return Continuation::End(Outcome::Finished),
            // The peer's log has changed meanwhile.
            Some(index) if index <= self.matched => return Continuation::End(Outcome::Failed),
            // The length of the log is unknown if the peer has no supervisor.
            None if last <= self.matched && self.last == u64::MAX => {
                return Continuation::End(Outcome::Finished);
            }
            // The peer's next entry is corrupt or gone.
            None if last <= self.matched => return Continuation::End(Outcome::Failed),
            _ => {}
        }
        self.matched = last;
        let bytes = entries.iter().map(|entry| entry.cost() as usize).sum();
        self.bytes += bytes;
        // A log of unknown length may grow between any two replies. If both would have fitted into one, the first had reached its end.
        if self.last == u64::MAX
            && std::mem::replace(&mut self.reply_bytes, bytes) + bytes < ENTRY_BUDGET_BYTES
        {
            self.last = last;
        }
        match first_new.map(|index| self.supervised.entry_id(index)) {
            None | Some(Ok(None)) => Continuation::Append(new),
            Some(Ok(Some(_))) => Continuation::Conflict(new),
            Some(Err(_)) => Continuation::End(Outcome::Failed),
        }
    }

    fn is_stored(&self, entry: &Entry) -> bool {
        let replica = &self.supervised.replica;
        self.supervised.is_copy(entry)
            || replica.engine.group(replica.log).is_ok_and(|it| it.purged == entry.id)
    }
}
