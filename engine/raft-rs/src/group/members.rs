//! The configurations of a group: Raft's current one, and those that the changes in the log lead to.

use std::ops::ControlFlow;

use raft::eraftpb::{ConfChangeType, ConfState};
use seawall::replica::supervised::{Configuration, first_members, raw};
use seawall::vfs::Vfs;
use seawall::{EntryKind, Lost};

use super::Group;
use crate::conf_change;

/// The incoming voters come first.
pub(crate) fn of(index: u64, conf: &ConfState) -> Configuration {
    let sorted = |nodes: &[u64]| {
        let mut nodes = nodes.to_vec();
        nodes.sort_unstable();
        nodes
    };
    let mut voters = vec![sorted(&conf.voters), sorted(&conf.voters_outgoing)];
    voters.retain(|voters| !voters.is_empty());
    Configuration { index, voters, learners: sorted(&conf.learners) }
}

/// The configuration at the stored applied index, and all later ones.
///
/// This reads all entries that Raft would deliver, so the engine knows of the corrupt ones afterwards.
pub(crate) fn stored<V: Vfs>(group: &Group<V>) -> raft::Result<Vec<Configuration>> {
    let conf = match group.initial_configuration(&group.status()?) {
        // The manifest is corrupt. The seeds and the nodes that call remain.
        Err(_) if group.lost().iter().any(|lost| !matches!(lost, Lost::Entries { .. })) => {
            ConfState::default()
        }
        conf => conf?,
    };
    let applied = group.applied()?;
    let mut all = with_later(group, of(applied, &conf))?;
    if conf.voters.len().is_multiple_of(2) && first_members::hold_at(raw(&group.engine), group.id, applied) {
        all[0].index = applied.min(first_members::INDEX);
    }
    Ok(all)
}

/// A configuration, followed by the result of each intact change that the log has after it.
pub(crate) fn with_later<V: Vfs>(group: &Group<V>, first: Configuration) -> raft::Result<Vec<Configuration>> {
    let mut current = first.clone();
    let mut all = vec![first];
    group.scan_intact(current.index + 1..=u64::MAX, |entry| {
        if entry.kind == EntryKind::Membership && entry.id.index.0 > group.founded_at {
            current.index = entry.id.index.0;
            apply(&mut current, entry.data);
            all.push(current.clone());
        }
        ControlFlow::Continue(())
    })?;
    Ok(all)
}

fn apply(configuration: &mut Configuration, stored: &[u8]) {
    let Some(changes) = conf_change::changes(stored) else { return };
    let Configuration { voters, learners, .. } = configuration;
    // Without the earlier voters, the nodes can only serve as addresses.
    let Some(before) = voters.first().cloned() else {
        return learners.extend(changes.iter().map(|(_, node)| node));
    };
    voters.truncate(1);
    if conf_change::enters_joint(stored) {
        voters.push(before);
    }
    for (change, node) in changes {
        voters[0].retain(|voter| *voter != node);
        learners.retain(|learner| *learner != node);
        match change {
            ConfChangeType::AddNode => voters[0].push(node),
            ConfChangeType::AddLearnerNode => learners.push(node),
            ConfChangeType::RemoveNode => {}
        }
    }
}
