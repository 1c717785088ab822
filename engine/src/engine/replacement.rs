//! Rejoining a cluster with a replacement store, after the node has lost its votes and entries.
//!
//! A group of a replacement is *recovering* for as long as it has no vote, so no other state needs to survive a crash. Its
//! first vote is stored atomically with the committed entry that contains its second token. The engine trusts the
//! application that the entries are committed.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use memchr::memmem::Finder;
use seawall_format::types::{Entry, GroupId, Identity, Vote, VoteKey};

use super::RawEngine;
use super::rebuild::Offers;
use crate::commit::RawTicket;
use crate::state::submit::{Op, SubmittedGroups, WriteBatch};
use crate::sync::{Mutex, lock};
use crate::types::error::{Error, Result};

pub(super) type Replacement = Mutex<Attempt>;

/// One handle's attempt to rejoin. It is not persisted: after a restart, two new tokens are requested.
pub(super) struct Attempt {
    /// Part of each token. Without it, a copy of the store from before it rejoined would accept the old tokens in the
    /// peers' logs, and rejoin without the entries that the node has acknowledged since.
    nonce: u64,
    /// The first tokens that this handle has seen committed.
    seen: BTreeSet<String>,
}

impl Default for Attempt {
    fn default() -> Self {
        // The standard library seeds this hasher from the operating system, and that needs no file descriptor.
        Self { nonce: RandomState::new().hash_one(()), seen: BTreeSet::new() }
    }
}

impl RawEngine {
    pub(crate) fn rejoin_token(&self, group: GroupId) -> Result<Option<String>> {
        let Some((attempt, [first, second])) = self.tokens(group)? else { return Ok(None) };
        failpoint!(OneToken, return Ok(Some(second)));
        Ok(Some(if lock(attempt).seen.contains(&first) { second } else { first }))
    }

    /// The tokens of a group that is recovering.
    fn tokens(&self, group: GroupId) -> Result<Option<(&Replacement, [String; 2])>> {
        let (status, Identity { node, store, .. }) = (self.group(group)?, self.identity());
        let Some(attempt) = self.replacement.as_ref().filter(|_| status.recovering) else { return Ok(None) };
        let unique = u128::from_be_bytes(store) ^ u128::from(lock(attempt).nonce);
        failpoint!(TokenOfNode, let unique = 0);
        let token = |nth| format!("rejoin-{node}-{group}-{}-{unique:032x}-{nth}", status.incarnation.0);
        Ok(Some((attempt, [1, 2].map(token))))
    }

    pub(crate) fn catch_up_encoded<'a>(
        &self,
        group: GroupId,
        committed: &[Entry],
        plain: &dyn Fn(usize) -> &'a [u8],
        vote: &dyn Fn(&Entry) -> Vote,
    ) -> Result<()> {
        self.submit_catch_up(group, committed, plain, vote)?
            .map_or(Ok(()), |ticket| self.await_durable(&ticket))
    }

    /// Returns the ticket of what may not be durable yet. A crash that loses it leaves the group recovering.
    pub(crate) fn submit_catch_up<'a>(
        &self,
        group: GroupId,
        committed: &[Entry],
        plain: &dyn Fn(usize) -> &'a [u8],
        vote: &dyn Fn(&Entry) -> Vote,
    ) -> Result<Option<RawTicket>> {
        // Read this before the tokens, which prove nothing about a group that is recreated afterwards.
        let incarnation = self.group(group)?.incarnation;
        let Some((attempt, [first, second])) = self.tokens(group)? else { return Ok(None) };
        let find = |token: &str| {
            let finder = Finder::new(token);
            let holds = |at| finder.find(plain(at)).is_some();
            failpoint!(AnyEntryRejoins if !committed.is_empty(), return Some(0));
            (0..committed.len()).find(|at| holds(*at))
        };
        let proof = find(&second);
        let Some((last, earlier)) = proof.map_or(committed, |at| &committed[..=at]).split_last() else {
            return Ok(None);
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
        let has_many_groups = !self.has_few_groups();
        for entry in earlier {
            let ticket = self.write_timeout(batch_of(entry), Duration::MAX)?;
            // A ticket that is dropped starts an fsync at once, which would be one for each group.
            if has_many_groups {
                ticket.defer();
            }
        }
        let retained = self.shared.segments.catalog().retained.segments_only_for(group);
        let ticket = self.write_timeout(end, Duration::MAX)?;
        // A rebuild would have dropped the retained entries, so any damage around them is still there.
        for segment in retained.into_iter().filter(|_| proof.is_some()) {
            self.await_durable(&ticket)?;
            self.shared.try_rebuild(segment, &Offers::new())?;
        }
        if find(&first).is_some() {
            lock(attempt).seen.insert(first);
        }
        Ok(Some(ticket))
    }

    pub(crate) fn create_new_group(&self, group: GroupId) -> Result<()> {
        self.commit_batch(self.new_group_batch(group))
    }

    pub(crate) fn skip_catch_up(&self, group: GroupId) -> Result<()> {
        if !self.group(group)?.recovering {
            return Ok(());
        }
        let mut batch = WriteBatch::new();
        batch.push(group, Op::Vouch).vote(group, Vote::new(0, 0, []));
        self.commit_batch(batch)
    }

    pub(crate) fn new_group_batch(&self, group: GroupId) -> WriteBatch {
        let mut batch = WriteBatch::new();
        batch.push(group, Op::Vouch).create_group(group);
        if self.replacement.is_some() {
            batch.vote(group, Vote::new(0, 0, []));
        }
        batch
    }
}

/// Rejects a batch that has a vote or an entry for a recovering group.
#[cold]
pub(super) fn check_recovering(groups: &SubmittedGroups, batch: &WriteBatch) -> Result<()> {
    let mut created = BTreeSet::new();
    for (group, op) in batch.ops() {
        let promises = match op {
            Op::Vouch => return Ok(()),
            Op::Vote(_) | Op::Append(_) => true,
            _ => false,
        };
        failpoint!(RecoveringVotes if matches!(op, Op::Vote(_)), continue);
        failpoint!(RecoveringAppends if matches!(op, Op::Append(_)), continue);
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
