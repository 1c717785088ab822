//! Decides what the peers' histories and memberships mean for this node.

use super::repair::Trouble;
use super::{GroupCore, Library, StoreCore};
use crate::replica::Fault;
use crate::replica::history::FIRST_ENTRY;
use crate::replica::summary::{Role, Summary};

/// How long a group with entries and no history id waits for its leader's, before it takes another peer's.
const HISTORY_SECONDS: u32 = 3;

/// A peer's reply to a probe.
#[derive(Clone, Debug)]
pub(crate) struct Answer {
    pub node: u64,
    /// `None` if the peer serves its log without a supervisor.
    pub summary: Option<Summary>,
    /// It has the same history.
    pub is_admitted: bool,
    /// The peer's step count, if its summary describes Raft as of its last step.
    pub steps: Option<u64>,
}

impl Answer {
    pub(super) fn admitted(&self) -> Option<&Summary> {
        self.summary.as_ref().filter(|_| self.is_admitted)
    }

    pub(super) fn yields(&self) -> bool {
        self.summary
            .as_ref()
            .and_then(|peer| peer.extension.as_ref())
            .is_some_and(|extension| extension.yields)
    }

    /// Whether it may mean that this node must stop.
    pub(super) fn is_suspicious(&self, own: &Summary) -> bool {
        !self.is_admitted || self.admitted().is_some_and(|peer| peer.may_have_removed(own))
    }
}

impl StoreCore {
    /// Whether this node has begun a cluster as new, although a voter that it has never met remembers its earlier store.
    pub(crate) fn must_yield(&self, own: &Summary, refused: &Summary) -> bool {
        let registry = &self.registry;
        let recollection = refused.greeting().and_then(|greeting| greeting.recollection.as_ref());
        let remembered = recollection.filter(|it| it.node == own.node).and_then(|it| it.mark);
        remembered.is_some_and(|mark| mark.store != registry.own.store)
            && own.scope == refused.scope
            && own.members.voters.contains(&refused.node)
            && own.leaderships().iter().any(|leadership| leadership.index == FIRST_ENTRY.0)
            && !(registry.remembers(refused.node) || registry.is_replacement || registry.has_past())
    }
}

impl GroupCore {
    /// The peer may belong to an earlier group with this id, which the terms alone would not show.
    pub(crate) fn should_await_history(&mut self, own: &Summary, peer: &Summary) -> bool {
        let is_offered = own.history.is_none() && peer.history.is_some() && peer.greeting().is_some();
        let is_related = (peer.role == Role::Leader && peer.term >= own.term) || own.shares_leadership(peer);
        is_offered
            && !is_related
            && self.is_running()
            && own.last >= FIRST_ENTRY.0
            && self.seconds - *self.offered_at.get_or_insert(self.seconds) < HISTORY_SECONDS
    }

    /// Whether a peer that this step has refused began with the same history.
    pub(crate) fn has_diverged(&self) -> bool {
        self.trouble.as_ref().is_some_and(|trouble| {
            trouble.answers().flat_map(|it| &it.summary).any(|peer| trouble.own.has_diverged_from(peer))
        })
    }

    /// Fails if the peers show that this node must stop.
    pub(super) fn review(&self, trouble: &mut Trouble, store: &StoreCore) -> Result<(), Fault> {
        let own = &trouble.own;
        let refused = || trouble.answers().filter(|answer| !answer.is_admitted);
        let is_outvoted = own.is_quorum(refused().filter(|it| !it.yields()).map(|it| it.node));
        if is_outvoted || refused().flat_map(|it| &it.summary).any(|peer| store.must_yield(own, peer)) {
            return Err(Fault::OtherHistory);
        }
        let earlier = trouble.removed_by.take();
        let peers: Vec<_> = trouble.summaries().collect();
        // A node that was only bootstrapped may still be waiting to be added.
        let is_bootstrapped = self.library == Library::RaftRs && own.commit <= 1;
        let Some(leader) = own.remover(&peers).filter(|_| !is_bootstrapped).map(|leader| leader.node) else {
            return Ok(());
        };
        let Some(steps) = trouble.peers().find(|peer| peer.node == leader).and_then(|peer| peer.steps) else {
            return Err(Fault::Removed);
        };
        // The leader reports the membership of its last step, which may be from just before it added this node. Its second
        // step from now is the first that is certain to have observed Raft after this reply.
        let first = earlier.filter(|(node, first)| *node == leader && *first <= steps);
        let (_, first) = *trouble.removed_by.insert(first.unwrap_or((leader, steps)));
        if steps - first >= 2 { Err(Fault::Removed) } else { Ok(()) }
    }
}
