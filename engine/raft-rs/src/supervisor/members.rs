//! The membership of a group whose Raft instance is stopped: the stored configuration, and the changes in the log after it.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use raft::eraftpb::{ConfChangeType, ConfState};
use seawall::EntryKind;
use seawall::replica::Members;
use seawall::vfs::Vfs;

use crate::conf_change;
use crate::group::Group;

pub(super) fn of(index: u64, conf: &ConfState) -> Members {
    let voters: BTreeSet<_> = conf.voters.iter().chain(&conf.voters_outgoing).copied().collect();
    Members { index, voters, learners: conf.learners.iter().copied().collect() }
}

/// The committed membership as far as it can be read, and every node that is a member at some point after the applied index.
///
/// This reads all entries that Raft would deliver, so the engine knows of the corrupt ones afterwards.
pub(super) fn stored<V: Vfs>(group: &Group<V>) -> raft::Result<(Members, BTreeSet<u64>)> {
    let (status, applied) = (group.status()?, group.applied()?);
    let conf = match group.initial_configuration(&status) {
        // The manifest is corrupt. The seeds and the nodes that call remain.
        Err(_) if !group.lost().is_empty() => ConfState::default(),
        conf => conf?,
    };
    let mut members = of(applied.max(status.commit.0), &conf);
    let mut nodes: BTreeSet<_> = members.voters.union(&members.learners).copied().collect();
    group.scan_intact(applied.max(group.founded_at) + 1..=status.last.index.0, |entry| {
        let changes = (entry.kind == EntryKind::Membership).then(|| conf_change::changes(entry.data));
        for (change, node) in changes.flatten().unwrap_or_default() {
            nodes.insert(node);
            if entry.id.index <= status.commit {
                members.voters.remove(&node);
                members.learners.remove(&node);
                match change {
                    ConfChangeType::AddNode => _ = members.voters.insert(node),
                    ConfChangeType::AddLearnerNode => _ = members.learners.insert(node),
                    ConfChangeType::RemoveNode => {}
                }
            }
        }
        ControlFlow::Continue(())
    })?;
    Ok((members, nodes))
}
