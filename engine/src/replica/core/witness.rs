//! Decides what a peer's memory of this store shows, before anything is concluded from their histories.
//!
//! Two of three machines are reverted, and elect a leader while the third is down. They are the majority, but the third has the
//! only copy of acknowledged writes. So a node that a witness has shown to be old stops, and its refusal does not count.

use super::StoreCore;
use crate::replica::greeting::Mark;
use crate::replica::summary::Summary;

/// How a peer's summary has arrived.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// From the peer's address.
    Reply,
    /// From anywhere.
    Request,
}

/// What a peer's mark shows about this store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Testimony {
    NoObjection,
    /// It accuses the store, but comes from a caller that may be a copy of that node.
    Unverified {
        shows_fork: bool,
    },
    /// The store is stale, and this peer is a witness of that.
    Stale,
    /// The group has another history than the peer because this store is an old copy, or a new one in the place of another.
    Forked,
}

impl Testimony {
    /// Whether the peer must not count this node's refusal.
    pub(crate) fn yields(self) -> bool {
        matches!(self, Self::Forked | Self::Unverified { shows_fork: true })
    }
}

impl StoreCore {
    pub(crate) fn hear(&mut self, own: &Summary, peer: &Summary, origin: Origin) -> Testimony {
        if origin == Origin::Reply {
            self.registry.end_verification(peer.node);
        }
        let Some(greeting) = peer.greeting().filter(|_| own.scope == peer.scope && own.node != peer.node)
        else {
            return Testimony::NoObjection;
        };
        let recollection = greeting.recollection.as_ref().filter(|it| it.node == own.node);
        let Some(mark) = recollection.and_then(|it| it.mark) else { return Testimony::NoObjection };
        let registry = &self.registry;
        let conflicts = own.conflicts_with(peer);
        // Wiped members begin again and take writes. For a second, a follower has neither their history id nor their leader's id.
        let may_have_begun_again = mark.store != registry.own.store && own.lacks_link_to(peer);
        let shows_fork = (conflicts || may_have_begun_again) && self.has_caused_fork(own, peer, &mark);
        // A cluster with another history may call this address by mistake, and its member had another store.
        let is_about_this_node =
            !conflicts || shows_fork || mark.store == registry.own.store || own.has_diverged_from(peer);
        let is_stale = is_about_this_node && registry.is_accused_by(peer.node, &mark);
        // An old copy has no address for a member that was added after it was made, and so cannot call that member back.
        let is_stranger = !own.members.voters.is_empty() && !own.members.contains(peer.node);
        // Copies of all volumes were started at other addresses. They have seen later states of each other, but nobody calls them.
        let is_believed =
            origin == Origin::Reply || is_stranger || registry.recognizes(peer.node, &greeting.mark);
        if !is_stale && !shows_fork {
            let is_witness = is_believed && own.is_barred() && self.has_seen_later_state(peer, &mark);
            return if is_witness { Testimony::Stale } else { Testimony::NoObjection };
        } else if !is_believed {
            self.registry.await_verification(peer.node);
            return Testimony::Unverified { shows_fork };
        }
        if is_stale {
            self.registry.convict(peer.node, &mark, shows_fork);
        }
        if shows_fork { Testimony::Forked } else { Testimony::Stale }
    }

    /// This ignores the generation, which another group may have raised when it heard this witness.
    fn has_seen_later_state(&self, peer: &Summary, mark: &Mark) -> bool {
        let generation = self.registry.generation().max(mark.generation);
        mark.store == self.registry.own.store
            && self.registry.is_accused_by(peer.node, &Mark { generation, ..*mark })
    }

    /// Whether the mark of a peer with another history shows that this node has lost what the peer continues.
    fn has_caused_fork(&self, own: &Summary, peer: &Summary, mark: &Mark) -> bool {
        let registry = &self.registry;
        let is_accused = |mark| registry.is_accused_by(peer.node, mark);
        match (mark.store == registry.own.store, own.has_diverged_from(peer)) {
            (true, true) => self.has_seen_later_state(peer, mark),
            (true, false) => is_accused(mark),
            // A replacement has acknowledged nothing. It may be the peer that has left the others' history.
            (false, true) => !own.is_recovering && is_accused(mark),
            // The first members of a cluster have lost their volumes, and have begun again. A member that was added later calls.
            (false, false) => {
                let is_first = !own.is_recovering && !registry.remembers(peer.node) && !registry.has_past();
                // Another group may have heard this witness first, and made the store stale.
                let is_known =
                    registry.stores.lost_store == Some(mark.store) && (own.is_barred() || !own.is_recovering);
                own.founded_at.is_none() && ((is_first && is_accused(mark)) || is_known)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::Role;
    use crate::replica::extension::Extension;
    use crate::replica::greeting::{Greeting, Recollection};
    use crate::replica::summary::tests::node;

    /// Node 4, which has seen node 1 with store 7.
    fn witness_of_other_store() -> Summary {
        let mark = Some(Mark { store: 7, ..Mark::default() });
        let recollection = Some(Recollection { node: 1, mark, ..Recollection::default() });
        let greeting = Some(Greeting { recollection, ..Greeting::default() });
        let extension = Some(Extension { greeting, ..Extension::default() }.into());
        Summary { extension, ..node(4, Role::Follower, &[(2, 9, 1)]) }
    }

    #[test]
    fn each_group_of_a_store_that_has_begun_again_yields_to_the_witness() {
        let witness = Summary { history: Some(1), ..witness_of_other_store() };
        let mut store = StoreCore::default();
        for is_stale in [false, true] {
            let own = Summary {
                history: Some(2),
                is_recovering: is_stale,
                extension: Some(Extension { is_barred: is_stale, ..Extension::default() }.into()),
                ..node(1, Role::Follower, &[(2, 5, 1)])
            };
            assert_eq!(store.hear(&own, &witness, Origin::Reply), Testimony::Forked);
            assert_eq!(store.registry.generation(), 1);
        }
    }

    #[test]
    fn a_caller_that_has_restarted_is_verified_only_if_it_is_a_member() {
        let caller = witness_of_other_store();
        let unverified = Testimony::Unverified { shows_fork: false };
        for (voters, testimony) in [(&[1, 4][..], unverified), (&[], unverified), (&[1, 2], Testimony::Stale)]
        {
            let mut store = StoreCore::default();
            store.registry.stores.marks.insert(4, Mark { epoch: 1, timeline: 5, ..Mark::default() });
            let mut own = node(1, Role::Follower, &[(2, 5, 1)]);
            own.members.voters = voters.iter().copied().collect();
            assert_eq!(store.hear(&own, &caller, Origin::Request), testimony, "{voters:?}");
        }
    }
}
