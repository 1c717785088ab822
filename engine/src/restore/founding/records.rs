//! Chooses the vote and the records of a founded group, which Raft does not replicate.
//!
//! | records | taken from |
//! | --- | --- |
//! | The history id, and openraft's encoding | Any source. They must agree |
//! | The other records of the old history | None |
//! | openraft's node ids, without which entries cannot be read | All sources |
//! | raft-rs's records, which describe the application's state machine | Only the first source |
//! | All others | The first source that has the group |

use std::collections::BTreeSet;

use seawall_format::application::Change;
use seawall_format::control::Group;
use seawall_format::types::{GroupId, Index};

use super::invalid_sources;
use super::survey::Survivor;
use crate::recovery::{HISTORY_KEY, survives_replacement};
use crate::replica::leaderships;
use crate::types::error::Result;
use crate::types::report::Lost;

const OLD_HISTORY: &[u8] = b"seawall/history/";
const ENCODING: &[u8] = b"seawall/openraft/encoding";
const NODE_IDS: &[u8] = b"seawall/openraft/node/";
const RAFT_RS: &[u8] = b"seawall/raft/";
/// The history id of a replica that has diverged.
const DIVERGED: [u8; 8] = [0; 8];

/// A group with nothing but the vote and the records. Some source must have it.
pub(super) fn merge(sources: &[Survivor], id: GroupId) -> Result<Group> {
    check_agreement(sources, id)?;
    let copies = || sources.iter().filter_map(|source| source.group(id));
    let first = copies().next().expect("a source has the group");
    let mut merged = Group::new(first.incarnation);
    merged.vote = copies().filter_map(|group| group.vote.clone()).max_by_key(|(_, vote)| vote.key);
    let has_state_machine = sources[0].group(id).is_some();
    for (key, value) in first.records.with_prefix(b"") {
        if !key.starts_with(OLD_HISTORY) && (has_state_machine || !key.starts_with(RAFT_RS)) {
            merged.records.apply(Change::new(key, Some(value)));
        }
    }
    // The record of a node id starts with the last term in which it is needed.
    let term = |value: &[u8]| value.first_chunk().map(|bytes| u64::from_le_bytes(*bytes));
    for (key, value) in copies().flat_map(|group| group.records.with_prefix(b"")) {
        let own = merged.records.get(key);
        let is_needed = match key {
            HISTORY_KEY | ENCODING => own.is_none(),
            _ => key.starts_with(NODE_IDS) && own.is_none_or(|own| term(own) < term(value)),
        };
        if is_needed {
            merged.records.apply(Change::new(key, Some(value)));
        }
    }
    Ok(merged)
}

fn check_agreement(sources: &[Survivor], id: GroupId) -> Result<()> {
    let mut histories = BTreeSet::new();
    let mut encodings = BTreeSet::new();
    let mut leaders = Vec::new();
    for source in sources {
        let Some(group) = source.group(id) else { continue };
        histories.insert(history(group));
        leaders
            .extend(group.records.get(leaderships::KEY).into_iter().flat_map(|it| leaderships::decode(it)));
        // A log without the record has the default encoding.
        let encoding = group.records.get(ENCODING);
        if encoding.is_some() || (group.last.index > Index(0) && are_intact(source, id)) {
            encodings.insert(encoding);
        }
    }
    // A node may not have received the id yet.
    if !histories.contains(&Some(DIVERGED)) {
        histories.remove(&None);
    }
    if histories.len() > 1 || leaders.iter().any(|one| leaders.iter().any(|other| one.contradicts(other))) {
        return Err(invalid_sources(
            "come from different foundings, or one has diverged; use only those of one history. `seawall status` shows a diverged store, which can be used alone",
        ));
    }
    if encodings.len() > 1 {
        return Err(invalid_sources("have different codecs; use only those of one codec"));
    }
    Ok(())
}

pub(super) fn history(group: &Group) -> Option<[u8; 8]> {
    group.records.get(HISTORY_KEY)?.first_chunk().copied()
}

/// Whether a source has a group, and has lost no change to its records.
pub(super) fn are_intact(source: &Survivor, group: GroupId) -> bool {
    let remains = source.remains();
    source.group(group).is_some()
        && remains.is_state_complete()
        && !remains.lost.contains(&Lost::GroupEvent { group })
}

/// Whether any source has records in a group that another node cannot supply.
pub(super) fn are_local(sources: &[Survivor], id: GroupId) -> bool {
    let copies = sources.iter().filter_map(|source| source.group(id));
    copies.flat_map(|group| group.records.with_prefix(b"")).any(|(key, _)| !survives_replacement(key))
}

/// Whether the leader tags may be hashes of openraft's node ids.
pub(super) fn has_hashed_node_ids(group: &Group) -> bool {
    group.records.with_prefix(NODE_IDS).next().is_some()
}
