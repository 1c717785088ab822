//! Decides when a replacement applies its log for a peer whose snapshot is corrupt.
//!
//! A store that was restored from a backup may have the last intact snapshot, but an older one than its peers can use. Only the
//! application's Raft can bring that up to date, so the replacement runs one until it has saved a newer snapshot. The log has
//! only committed entries, and the engine still refuses votes and appends, so that Raft cannot take part in any quorum.

use super::repair::{Trouble, has_intact_state};
use super::tail::needs_help;
use super::{Directive, Facts, GroupCore, Remedy, Step};
use crate::failpoints::capacity;
use crate::replica::summary::{Role, Summary};

/// The peers get this long to find another repair.
const DELAY_SECONDS: usize = 15;

fn corrupt_snapshot(peer: &Summary) -> Option<u64> {
    peer.extension.as_ref().filter(|_| needs_help(peer))?.corrupt_snapshot
}

/// The index of the newest corrupt snapshot that this log reaches, and that no other node can replace.
fn needed_index(trouble: &Trouble, facts: &Facts) -> Option<u64> {
    let indexes = trouble.summaries().filter_map(corrupt_snapshot);
    let has_other_source =
        |index| trouble.summaries().any(|peer| peer.role != Role::Stopped && has_intact_state(peer, index));
    indexes.filter(|index| *index <= facts.commit && !has_other_source(*index) && !trouble.has_leader()).max()
}

/// If all peers wait for a snapshot and have purged entries that this log lacks, the last entry that none of them has.
fn end_of_gap(trouble: &Trouble, facts: &Facts) -> Option<u64> {
    let purged = trouble.summaries().map(|peer| corrupt_snapshot(peer).map(|_| peer.purged));
    purged.min()?.filter(|purged| (1..*purged).contains(&facts.last.index))
}

impl GroupCore {
    /// Whether Raft may run although the group has not caught up.
    pub(crate) fn is_replaying(&self) -> bool {
        self.replays_to > 0
    }

    /// Begins a replay, if one has been needed for a while.
    pub(super) fn begin_replay(&mut self, trouble: &mut Trouble, facts: &Facts) -> Option<Step> {
        if let Some(end) = end_of_gap(trouble, facts)
            && trouble.reported_gap.replace(end) != Some(end)
        {
            tracing::warn!(
                group = self.group.0,
                "this store is too old to repair its peers' snapshots: no node that answers has entries {} to {end}. Start \
                 any member that is down, or restore a newer backup",
                facts.last.index + 1
            );
        }
        let index = needed_index(trouble, facts)?;
        if self.seconds - *trouble.replay_needed_at.get_or_insert(self.seconds)
            < capacity("delay of a replay", 2..=DELAY_SECONDS) as u32
        {
            return None;
        }
        if let Some(step) = trouble.untried([Remedy::RepairLocally, Remedy::ReadLog]) {
            return Some(step);
        }
        trouble.replay_needed_at = None;
        // A sole voter would lead before the engine has refused its vote.
        let has_other_voter = self.configuration.voters.iter().flatten().any(|voter| *voter != self.node);
        if !has_other_voter || !(facts.purged..index).contains(&trouble.snapshot) {
            return None;
        }
        tracing::warn!(
            group = self.group.0,
            index,
            "running Raft without a vote, to build a snapshot for the peers whose own is corrupt"
        );
        self.replays_to = index;
        Some(Step::Done(Directive::Start))
    }

    /// Returns `None` once the replay is over, and Raft has stopped.
    pub(super) fn replay(&mut self, trouble: &mut Trouble) -> Option<Step> {
        if let Some(step) = trouble.untried([Remedy::RepairLocally]) {
            return Some(step);
        }
        let is_over = trouble.snapshot >= self.replays_to || trouble.has_leader() || self.is_shutting_down;
        Some(Step::Done(match self.raft {
            Some(_) if is_over => Directive::Stop,
            Some(raft) if raft.applied >= self.replays_to => Directive::Save,
            Some(_) => Directive::Run { successor: None },
            // Raft has failed at a vote, and its state machine may have come far enough.
            None if !is_over && self.kept_applied.is_some() && trouble.saved_at.is_none() => {
                trouble.saved_at = Some(self.seconds);
                Directive::Save
            }
            None => {
                self.replays_to = 0;
                return None;
            }
        }))
    }
}
