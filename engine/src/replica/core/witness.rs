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
    /// The store has just become stale.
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
        // A cluster with another history may call this address by mistake, and its member had another store.
        let is_about_this_node =
            !conflicts || mark.store == registry.own.store || own.has_diverged_from(peer);
        let is_stale = is_about_this_node && registry.is_accused_by(peer.node, &mark);
        let shows_fork = conflicts && self.has_caused_fork(own, peer, &mark);
        if !is_stale && !shows_fork {
            return Testimony::NoObjection;
        }
        // Copies of all volumes were started at other addresses. They have seen later states of each other, but nobody calls them.
        if origin == Origin::Request && !registry.recognizes(peer.node, &greeting.mark) {
            self.registry.await_verification(peer.node);
            return Testimony::Unverified { shows_fork };
        }
        if is_stale {
            self.registry.convict(peer.node, &mark);
        }
        if shows_fork { Testimony::Forked } else { Testimony::Stale }
    }

    /// Whether the mark of a peer with another history shows that this node has lost what the peer continues.
    fn has_caused_fork(&self, own: &Summary, peer: &Summary, mark: &Mark) -> bool {
        let registry = &self.registry;
        let is_accused = |mark| registry.is_accused_by(peer.node, mark);
        match (mark.store == registry.own.store, own.has_diverged_from(peer)) {
            // Another group may have heard this witness first, and raised the generation.
            (true, true) => {
                is_accused(&Mark { generation: registry.generation().max(mark.generation), ..*mark })
            }
            (true, false) => is_accused(mark),
            // A replacement has acknowledged nothing. It may be the peer that has left the others' history.
            (false, true) => !own.is_recovering && is_accused(mark),
            // The first members of a cluster have lost their volumes, and have begun again. A member that was added later calls.
            (false, false) => {
                own.founded_at.is_none()
                    && !own.is_recovering
                    && !registry.remembers(peer.node)
                    && !registry.has_past()
                    && is_accused(mark)
            }
        }
    }
}
