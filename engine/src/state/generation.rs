//! The record that shows whether a supervised group is stale.
//!
//! The store's generation is the highest that is recorded. A group is stale unless its record shows it as current in that
//! generation, so one write makes all groups stale, including those that the store has forgotten.

use seawall_format::control::Group;
use seawall_format::types::GroupId;

pub(crate) const GENERATION_KEY: &[u8] = b"seawall/history/generation";
/// Only a group that has had a supervisor has records with this prefix.
const SUPERVISOR_PREFIX: &[u8] = b"seawall/history";
const CURRENT: u8 = 0;
const STALE: u8 = 1;
const DECLARED: u8 = 2;
const HAD_EARLIER_REPLICA: u8 = 1;

/// The generation of the store that a group has last seen. It is stored as eight little-endian bytes, one for the state, and
/// one more if it had an earlier replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Generation {
    pub number: u64,
    pub is_stale: bool,
    /// It is current only because the application has declared it new.
    pub is_declared: bool,
    /// It must catch up, and not pass for new, because a peer has seen its node with another replica.
    pub had_earlier_replica: bool,
}

impl Generation {
    pub(crate) fn new(number: u64, is_stale: bool) -> Self {
        Self { number, is_stale, ..Self::default() }
    }

    pub(crate) fn is_current(self, of_store: u64) -> bool {
        self.number >= of_store && !self.is_stale
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        let state = match self {
            Self { is_stale: true, .. } => STALE,
            Self { is_declared: true, .. } => DECLARED,
            _ => CURRENT,
        };
        let mut bytes = [&self.number.to_le_bytes()[..], &[state]].concat();
        bytes.extend(self.had_earlier_replica.then_some(HAD_EARLIER_REPLICA));
        bytes
    }

    pub(crate) fn decode(record: Option<&[u8]>) -> Self {
        match record.and_then(<[u8]>::split_first_chunk) {
            Some((number, state)) => Self {
                number: u64::from_le_bytes(*number),
                is_stale: !matches!(state, [CURRENT | DECLARED] | [CURRENT, HAD_EARLIER_REPLICA]),
                is_declared: state == [DECLARED],
                had_earlier_replica: matches!(state, [_, HAD_EARLIER_REPLICA]),
            },
            None => Self::default(),
        }
    }
}

/// Whether a supervisor has found that the group has another history than its peers.
pub(crate) fn has_diverged(group: &Group) -> bool {
    group.records.get(SUPERVISOR_PREFIX).is_some_and(|history| history.starts_with(&[0; 8]))
}

/// The stale ones among all groups of a store, in ascending order. A recovering group has no vote, and is not stale.
pub(crate) fn stale_groups<'a>(groups: impl Iterator<Item = (GroupId, &'a Group)>) -> Vec<GroupId> {
    let mut of_store = 0;
    let mut supervised = Vec::new();
    for (id, group) in groups.filter(|(_, it)| it.records.with_prefix(SUPERVISOR_PREFIX).next().is_some()) {
        let generation = Generation::decode(group.records.get(GENERATION_KEY).map(|value| &value[..]));
        of_store = generation.number.max(of_store);
        if generation.is_stale || group.vote.is_some() {
            supervised.push((id, generation));
        }
    }
    supervised.retain(|(_, generation)| !generation.is_current(of_store));
    supervised.sort_unstable_by_key(|(id, _)| *id);
    supervised.into_iter().map(|(id, _)| id).collect()
}
