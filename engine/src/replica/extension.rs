//! The part of a summary that release 8781872 neither sends nor reads.

use serde::{Deserialize, Serialize};

use super::greeting::Greeting;
use super::leaderships::Leadership;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Extension {
    /// The group's current [`Notice::digest`].
    pub digest: u64,
    pub last: EntryId,
    /// The last entry that it retains beyond its log while it catches up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retained: Option<EntryId>,
    /// The last compacted entry.
    pub purged: EntryId,
    /// Its log or its snapshot is known to be corrupt.
    pub is_corrupt: bool,
    /// If only entries are corrupt, the first of them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_corrupt: Option<u64>,
    /// If its snapshot is corrupt, the last index that it covers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub corrupt_snapshot: Option<u64>,
    /// In a request: the sender wants the notices that have changed since then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<Version>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bulletin: Option<Bulletin>,
    /// A reply repeats the request's question.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub question: Option<Question>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub possession: Option<Possession>,
    pub greeting: Option<Greeting>,
    pub leaderships: Vec<Leadership>,
    /// The last index whose term the sender has [forgotten](super::terms). Release 61b2db10 records no terms.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forgotten_to: Option<u64>,
    /// The id of the sender's replica.
    pub replica: Option<u32>,
    /// Each member that the sender has [seen](super::sightings) take part, with the id of that replica.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sightings: Vec<(u64, u32)>,
    /// The sender is catching up, and a peer has shown that its node may have had another replica of the group.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub had_earlier_replica: bool,
    /// If the group is empty and cannot vote yet, the members that it would begin with.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub first_members: Vec<u64>,
    /// On a founder that has no later entry, the voters that it has never met.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unmet: Vec<u64>,
    /// Raft's messages must not be exchanged yet: the group is stale, or does not know whether the receiver has its history.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_barred: bool,
    /// In a reply: the sender has another history because it was reverted or has lost its store, and will stop.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub yields: bool,
    /// In a reply to a stopped node: the sender may be a raft-rs leader, which sends entries before it stores them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_lead: bool,
    /// In such a reply: its last step has seen entries that were not in the store.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_unstored_entries: bool,
}

/// Identifies an entry in any replica's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EntryId {
    pub index: u64,
    pub term: u64,
    /// Distinguishes the leaders of one term. It is 0 if a term has only one.
    pub leader: u64,
}

/// A point in the sequence of a store's notices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Version {
    /// Differs for each store and each open.
    pub boot: u64,
    pub number: u64,
}

/// What a bulletin reports about one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Notice {
    pub commit: u64,
    /// Changes whenever the group's peers should fetch its summary again.
    pub digest: u64,
}

impl Notice {
    /// The group is no longer supervised.
    pub(crate) const GONE: Self = Self { commit: 0, digest: 0 };
}

/// The notices of a store that have changed between two versions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bulletin {
    /// 0 if the receiver must forget the notices that it has.
    pub after: u64,
    pub upto: Version,
    /// The group, its commit index and its digest.
    pub notices: Vec<(u64, u64, u64)>,
}

/// Asks a peer whether it has an entry that is corrupt on the sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Question {
    pub entry: EntryId,
    /// The term of the sender's last entry.
    pub last_term: u64,
    /// A peer that lacks the entry must raise its term above `last_term`.
    pub needs_fence: bool,
}

/// The answer to a [`Question`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Possession {
    Have,
    Damaged,
    /// It lacks the entry, but could still accept it from a leader that the sender has acknowledged.
    LackSoFar,
    Lack,
    /// It lacks the entry, and so did a leader after the sender's last term.
    Superseded,
    /// It has compacted that index, or may have lost entries itself.
    #[serde(other)]
    Unknown,
}
