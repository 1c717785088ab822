//! [`Objection`], and its messages for the operator.

use std::fmt;

/// Why a node's store is not accepted as its current one. It displays as a message for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Objection {
    /// The store is empty, and so are those of the members that have answered.
    Empty {
        /// The members that have not answered.
        absent: Vec<u64>,
    },
    /// The store is empty, and this node is not among its own seeds.
    Unlisted,
    /// Two empty nodes disagree about the first members.
    OtherMembers {
        /// The other node.
        peer: u64,
        /// Its first members.
        members: Vec<u64>,
    },
    /// The node may have forgotten votes or entries, and too few other members can make up for that.
    Stale {
        /// The peers that have answered, and are not catching up themselves.
        current: Vec<u64>,
    },
    /// The node can call these peers, but they have not reached it.
    Unreached {
        /// The peers.
        peers: Vec<u64>,
    },
    /// Another process runs as this node.
    Duplicate {
        /// A peer that reaches the other process.
        peer: u64,
    },
    /// Other members were reverted or have lost their stores, and have gone on with another history.
    SecondCluster,
    /// A caller has seen a later state of this node's store, but has not answered at its own address.
    Unverified {
        /// The caller.
        peer: u64,
    },
    /// Too few peers to outvote this node have other entries under the same ids.
    OtherEntries {
        /// The peers.
        peers: Vec<u64>,
    },
}

impl fmt::Display for Objection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty { absent } if absent.is_empty() => {
                write!(f, "the cluster has not begun; starting unless an existing one calls now")
            }
            Self::Empty { absent } => write!(
                f,
                "the store is empty, and a cluster begins only if all members are; waiting for nodes {absent:?}. Start them, \
                 check that their supervisors answer, or correct the list of members or the cluster id"
            ),
            Self::Unlisted => write!(
                f,
                "the store is empty; waiting for a cluster to call this node or add it. If it has been a member, check that its \
                 volume is mounted, and start the other members. Only to begin a cluster that has never run, list this node \
                 among the members, or delete its directory and guard file and start it as a new cluster"
            ),
            Self::OtherMembers { peer, members } => {
                write!(f, "node {peer} has other first members, {members:?}; give all nodes the same list")
            }
            Self::Stale { current } => write!(
                f,
                "the store is empty or an old copy, and must catch up, which needs a quorum of members with current stores; \
                 nodes {current:?} have one. If this lasts, check that each node has its own volume mounted and its own guard \
                 file, and start those that are down. If the log shows that a peer is refused, the members have two histories, and \
                 those nodes may have the wrong one. If a majority has lost its current store for good, keep all directories, and found a new \
                 cluster from them. To use a group's id again, first remove that group from all nodes"
            ),
            Self::Unreached { peers } => write!(
                f,
                "waiting for a call from nodes {peers:?}; check that they can reach this node at its address in the membership"
            ),
            Self::Duplicate { peer } => write!(
                f,
                "node {peer} reaches another process with this node's id, so this one does not take part. Stop this one if it \
                 is a clone, or correct its id"
            ),
            Self::SecondCluster => write!(
                f,
                "other members were reverted or have lost their stores, and have begun a second cluster. Keep this store, which \
                 may have the only copy of the first one's data. Give them their right volumes back, or found a new cluster from \
                 the side that is right"
            ),
            Self::Unverified { peer } => write!(
                f,
                "node {peer} reports that this store is an old copy, but does not answer at its address in the membership. Check \
                 that this node can reach it there, or stop the caller if it is a copy of that node"
            ),
            Self::OtherEntries { peers } => write!(
                f,
                "nodes {peers:?} have a different history, because some member was reverted. Keep all directories, and start the \
                 members that are down. If this node is right, start those nodes on empty directories. If their right \
                 volumes are back and this persists, restart this node"
            ),
        }
    }
}
