//! A store that replaces a lost one: its node has forgotten what it promised.
//!
//! I own when a group of such a store takes part again (P31). It is recovering for as long as it has no vote, so that
//! nothing but the identity and the vote must survive a crash. Its first vote is stored in one batch with the committed
//! entry that holds its second token. I do not know peers: that an entry is committed is the host's word.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Engine;
use crate::error::{Error, Result};
use crate::planted::Bug;
use crate::submit::{Op, SubmittedGroups, WriteBatch};
use crate::sync::{Mutex, lock};
use crate::types::{Entry, GroupId, Identity, Vote, VoteKey};
use crate::vfs::Vfs;

/// What the handle of a replacement remembers: the first tokens that it has seen committed. After a restart it asks again.
pub(super) type Replacement = Mutex<BTreeSet<String>>;

impl<V: Vfs> Engine<V> {
    /// What the other nodes must commit next, so that a group of a [replacement](crate::CreateOptions::replacement) can
    /// take part again; `None` once it does. Start consensus then, and not before.
    ///
    /// The host proposes any command that holds these ASCII bytes as they are, calls [`Engine::catch_up`], and asks again.
    /// No entry from before the loss holds a token, so a quorum that commits one has overruled all that the lost store
    /// promised. It takes two tokens; [the model](crate::docs::model#replace-a-store) says why. The idea is the nonce in
    /// Liskov and Cowling, "Viewstamped Replication Revisited", 2012, section 4.3.
    ///
    /// ```
    /// # use seawall::{CreateOptions, Engine, Entry, GroupId, Options, Vote};
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (dir, group) = (tempfile::tempdir()?, GroupId(1));
    /// # let usual = CreateOptions { segment_bytes: 1 << 20, ..CreateOptions::new(1, 1) };
    /// # let commit_at_peers = |token: String, from: seawall::Index| [Entry::command(from.0, 3, token.into_bytes())];
    /// Engine::create(&dir, &CreateOptions { replacement: true, ..usual })?;
    /// let (engine, _) = Engine::open(&dir, Options::default())?;
    /// engine.create_group(group)?;
    /// assert!(engine.save_vote(group, Vote::new(4, 0, [])).is_err());
    ///
    /// while let Some(token) = engine.rejoin_token(group)? {
    ///     let committed = commit_at_peers(token, engine.group(group)?.last.index.next());
    ///     engine.catch_up(group, &committed, |entry| Vote::new(entry.id.term.0, 0, []))?;
    /// }
    /// engine.save_vote(group, Vote::new(4, 0, []))?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::UnknownGroup`].
    pub fn rejoin_token(&self, group: GroupId) -> Result<Option<String>> {
        let Some((seen, [first, second])) = self.tokens(group)? else { return Ok(None) };
        Ok(Some(if lock(seen).contains(&first) || V::planted(Bug::OneToken) { second } else { first }))
    }

    /// The tokens of a group that is recovering.
    fn tokens(&self, group: GroupId) -> Result<Option<(&Replacement, [String; 2])>> {
        let (status, Identity { node, store, .. }) = (self.group(group)?, self.identity());
        let store = if V::planted(Bug::TokenOfNode) { 0 } else { u128::from_be_bytes(store) };
        let token = |nth| format!("rejoin-{node}-{group}-{}-{store:032x}-{nth}", status.incarnation.0);
        Ok(self.replacement.as_ref().filter(|_| status.recovering).map(|seen| (seen, [1, 2].map(token))))
    }

    /// Gives a recovering group the next entries of a peer, which must know them to be **committed**. Durable on return.
    /// Where the peer has compacted its log, install its snapshot first.
    ///
    /// With the entry that holds its last [token](Engine::rejoin_token) the group takes part again. `vote` says under which
    /// vote that entry was written. Later entries are left to consensus, as are all for a group that is not recovering.
    ///
    /// # Errors
    /// As [`Engine::append`]; [`Error::StaleVote`] for a vote below the entry's term. Earlier entries may be stored then.
    /// Go on after [`GroupStatus::last`](crate::GroupStatus::last), as after a crash.
    pub fn catch_up(&self, group: GroupId, committed: &[Entry], vote: impl Fn(&Entry) -> Vote) -> Result<()> {
        // Before the tokens: they prove nothing for a group that is created after them.
        let incarnation = self.group(group)?.incarnation;
        let Some((seen, [first, second])) = self.tokens(group)? else { return Ok(()) };
        let find = |token: &str| {
            let holds = |entry: &Entry| entry.data.windows(token.len()).any(|part| part == token.as_bytes());
            committed.iter().position(|entry| holds(entry) || V::planted(Bug::AnyEntryRejoins))
        };
        let proof = find(&second);
        let Some((last, earlier)) = proof.map_or(committed, |at| &committed[..=at]).split_last() else {
            return Ok(());
        };
        let batch_of = |entry: &Entry| {
            let mut batch = WriteBatch::new();
            batch.expect_incarnation(group, incarnation).push(group, Op::Vouch).append(group, entry.clone());
            batch
        };
        let mut end = batch_of(last);
        end.commit(group, last.id.index.max(self.group(group)?.commit));
        if proof.is_some() {
            let (vote, least) = (vote(last), VoteKey { term: last.id.term, rank: 0 });
            if vote.key < least {
                return Err(Error::StaleVote { group, offered: vote.key, present: least });
            }
            end.vote(group, vote);
        }
        for entry in earlier {
            drop(self.write_timeout(batch_of(entry), Duration::MAX)?);
        }
        self.await_durable(&self.write_timeout(end, Duration::MAX)?)?;
        if find(&first).is_some() {
            lock(seen).insert(first);
        }
        Ok(())
    }

    /// Creates a group of which this node was never a member, so that there is nothing that it can have forgotten. In
    /// a [replacement](crate::CreateOptions::replacement) it takes part at once, with the lowest vote: term 0, rank 0, no
    /// bytes. In any other store this is [`Engine::create_group`]. Durable on return.
    ///
    /// # Errors
    /// [`Error::GroupExists`], also of one that is recovering; or of writing.
    pub fn create_new_group(&self, group: GroupId) -> Result<()> {
        let mut batch = WriteBatch::new();
        batch.push(group, Op::Vouch).create_group(group);
        if self.replacement.is_some() {
            batch.vote(group, Vote::new(0, 0, []));
        }
        self.commit_batch(batch)
    }
}

/// Refuses a batch for a replacement in which a recovering group votes or takes an entry.
#[cold]
pub(super) fn check_recovering<V: Vfs>(groups: &SubmittedGroups, batch: &WriteBatch) -> Result<()> {
    let mut created = BTreeSet::new();
    for (group, op) in batch.ops() {
        let promises = match op {
            Op::Vouch => return Ok(()),
            Op::Vote(_) => !V::planted(Bug::RecoveringVotes),
            Op::Append(_) => !V::planted(Bug::RecoveringAppends),
            _ => false,
        };
        if *op == Op::Create {
            created.insert(group);
        }
        let has_no_vote = || groups.get(*group).is_some_and(|known| known.state.vote.is_none());
        if promises && (created.contains(group) || has_no_vote()) {
            return Err(Error::Recovering { group: *group });
        }
    }
    Ok(())
}
