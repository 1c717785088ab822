//! Whether a group may vote, and the one procedure by which it gets there: take what the peers have, find a proof, and record it.
//!
//! | hold | ends with |
//! | --- | --- |
//! | `Retracted` | A peer's snapshot that replaces the whole log. The group is then stale |
//! | `Recovering` | A new group or cluster, or a token that the engine has seen committed. If all voters answer instead, it goes on as stale |
//! | `Stale` | A new group, a committed token, or the logs of all voters and a new term |
//! | `Cut` | The logs of all voters or the end of the wait, and a new term unless the log shows who leads |
//! | `Crash`, `Behind` | The logs of the peers that answer |
//!
//! `rejoin` has the proofs of the first three, and `tail` those of the others. A group that has diverged has no proof, and no step.

use std::collections::BTreeSet;

use super::lost_commit::lost_commit;
use super::repair::Trouble;
use super::{Change, Facts, GroupCore, Remedy, Step, StoreCore};

/// Why a group may not vote. If several reasons apply, it is the first of these.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hold {
    /// It has left the cluster's history, but only with blank entries. Its log ended at this index when Raft had stopped.
    Retracted { last: Option<u64> },
    /// It is in a replacement store, and has no vote.
    Recovering,
    /// It may have forgotten votes or entries.
    Stale,
    /// Recovery has cut a torn or damaged write.
    Cut,
    /// The store was not closed. A last write that was destroyed completely would have left no trace.
    Crash,
    /// It has stopped to take the entries that a corrupt peer has committed.
    Behind,
}

/// What ends a hold.
#[derive(Clone, Copy)]
pub(super) enum Proof {
    /// The node cannot have taken part in the group before.
    New,
    /// A peer's snapshot has replaced the log.
    Snapshot,
    /// The others have committed a token of this node, and the log has that commit.
    Token,
    /// The log has what the peers' have. The node must store this term before it votes.
    Logs { next_term: u64 },
}

/// The progress towards a proof.
#[derive(Default)]
pub(super) struct Attempt {
    /// The hold, and the generation of the store. Nothing carries over to another one.
    subject: Option<(Hold, u64)>,
    proof: Option<Proof>,
    /// The first index that may hold the token.
    pub(super) token_from: Option<u64>,
    /// A commit index that covers the token.
    pub(super) committed_at: Option<u64>,
    /// The peers from which there is nothing more to take.
    pub(super) finished: BTreeSet<u64>,
    /// The peers whose entries have been compared with this log's, one by one.
    pub(super) compared: BTreeSet<u64>,
    /// A peer is not finished while its answers may hide entries.
    pub(super) needs_complete_answers: bool,
    pub(super) highest_term: u64,
    /// The last index in the previous step.
    pub(super) last: u64,
}

impl GroupCore {
    /// The next step of a stopped group with this hold, or `None` once Raft may start.
    pub(super) fn pass_gate(
        &mut self,
        hold: Hold,
        trouble: &mut Trouble,
        store: &mut StoreCore,
        facts: &Facts,
    ) -> Option<Step> {
        let generation = store.registry.generation();
        if trouble.attempt.subject != Some((hold, generation)) {
            trouble.attempt = Attempt { subject: Some((hold, generation)), ..Attempt::default() };
        }
        trouble.attempt.needs_complete_answers = self.must_await_voters(store);
        // If the new term could not be stored, the proof is from an earlier step. A peer may have reported a lost commit since.
        if matches!(hold, Hold::Cut | Hold::Crash) && lost_commit(trouble, facts).is_some() {
            trouble.attempt.proof = None;
        }
        let found = match (trouble.attempt.proof, hold) {
            (Some(proof), _) => Ok(proof),
            (None, Hold::Retracted { last }) => self.replace_log(last, trouble, store, facts),
            (None, Hold::Recovering) => self.prove_recovered(trouble, store, facts),
            (None, Hold::Stale) => self.prove_current(trouble, store, facts),
            (None, Hold::Cut | Hold::Crash | Hold::Behind) => self.prove_tail(hold, trouble, store, facts),
        };
        let proof = match found {
            Ok(proof) => proof,
            Err(step) => return Some(step),
        };
        // A recovering group can store no term, so it compares the logs again as a stale one.
        if let Proof::Logs { next_term } = proof
            && hold != Hold::Recovering
        {
            trouble.attempt.proof = Some(proof);
            if next_term > facts.term {
                return Some(trouble.require(Remedy::RaiseTerm(next_term)));
            }
        }
        // These proofs make up for whatever an earlier replica had, even if the log is still empty.
        if hold == Hold::Stale && !matches!(proof, Proof::New) {
            self.had_earlier_replica = false;
        }
        let change = match (hold, proof) {
            (Hold::Retracted { .. }, _) => Change::EndRetraction,
            (Hold::Recovering, Proof::Logs { .. }) => Change::MakeStale,
            (Hold::Recovering | Hold::Stale, _) => Change::MakeCurrent { generation },
            (Hold::Cut | Hold::Crash | Hold::Behind, _) => {
                trouble.attempt = Attempt::default();
                self.end_comparison(store, facts);
                return None;
            }
        };
        Some(trouble.require(Remedy::Record(change)))
    }
}
