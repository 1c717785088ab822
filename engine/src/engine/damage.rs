//! Scrubbing, and the blocking of groups that have lost acknowledged data.
//!
//! A group with a loss accepts no votes and no entries. The loss is cleared when the data verifies again, or when an
//! accepted operation makes the data unnecessary.

use super::Engine;
use crate::commit::Front;
use crate::error::{Error, Result};
use crate::planted::Bug;
use crate::record::Kind;
use crate::report::Lost;
use crate::sync::lock;
use crate::types::{GroupId, Index};
use crate::vfs::Vfs;

/// The progress of a scrub pass: the remaining groups in reverse order, and the next index in the current group.
pub(super) struct Scrub {
    groups: Vec<GroupId>,
    next: Index,
}

/// The result of one call of [`Engine::scrub`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scrubbed {
    /// Payload bytes that passed verification.
    pub bytes: u64,
    /// Entries read.
    pub entries: u64,
    /// Corrupt entries that neither the open nor an earlier scrub has reported.
    pub lost: Vec<Lost>,
    /// The pass is complete. The next call starts again from the first entry.
    pub wrapped: bool,
}

impl<V: Vfs> Engine<V> {
    /// The acknowledged data that is corrupt or missing, as found by recovery, a scrub or a read. Empty for a healthy
    /// store.
    #[must_use]
    pub fn lost(&self) -> Vec<Lost> {
        self.shared.front().blocked.clone()
    }

    /// Verifies the checksums of about `max_bytes` of entries, continuing where the previous call stopped.
    ///
    /// A corrupt entry is added to [`Engine::lost`] and to the audit log, and blocks its group. Call this as often as the
    /// disk can afford. It reads through the page cache: cached bytes are read from the disk again only if they fail
    /// verification.
    pub fn scrub(&self, max_bytes: u64) -> Result<Scrubbed> {
        let mut done = Scrubbed::default();
        let mut scrub = lock(&self.scrubbed);
        while done.bytes < max_bytes {
            let Some((group, index)) = self.next_entry(&mut scrub) else {
                done.wrapped = true;
                self.try_recheck_snapshots();
                break;
            };
            match self.entry_unrecorded(group, index) {
                Ok(entry) => {
                    done.bytes += entry.data.len() as u64;
                    self.forget_lost_entry(group, index);
                }
                Err(Error::Damaged { .. }) => {
                    let found_by_read = lock(&self.found_by_reads).remove(&(group, index));
                    let found = self.record_corrupt(group, index)?.or(found_by_read);
                    metrics::counter!("seawall_scrub_damaged").increment(found.is_some().into());
                    done.lost.extend(found);
                }
                // The entry was removed concurrently.
                Err(Error::Compacted { .. } | Error::PastEnd { .. } | Error::UnknownGroup { .. }) => continue,
                Err(e) => {
                    // Retry this entry in the next call.
                    if let Some(scrub) = scrub.as_mut() {
                        scrub.next = index;
                    }
                    return Err(e);
                }
            }
            done.entries += 1;
        }
        metrics::counter!("seawall_scrubbed_bytes").increment(done.bytes);
        Ok(done)
    }

    /// The next entry to scrub, by group and index. Returns `None` at the end of a pass, and resets the progress.
    fn next_entry(&self, scrub: &mut Option<Scrub>) -> Option<(GroupId, Index)> {
        let Scrub { groups, next } = scrub.get_or_insert_with(|| {
            let mut groups = self.groups();
            groups.reverse();
            Scrub { groups, next: Index(0) }
        });
        while let Some(group) = groups.last().copied() {
            let bounds = self.shared.front().groups.get(group).map(|l| (l.state.first(), l.state.last.index));
            if let Some((first, last)) = bounds
                && first.max(*next) <= last
            {
                let index = first.max(*next);
                *next = index.next();
                return Some((group, index));
            }
            groups.pop();
            *next = Index(0);
        }
        *scrub = None;
        None
    }

    /// Blocks the group of an entry that a read found corrupt. Returns the loss unless it was known, or the entry is gone.
    pub(super) fn record_corrupt(&self, group: GroupId, index: Index) -> Result<Option<Lost>> {
        let Ok(term) = self.term(group, index) else { return Ok(None) };
        self.shared.found_corrupt_entry(group, index, term)
    }

    /// Removes an entry that passed verification from the list of losses.
    pub(super) fn forget_lost_entry(&self, group: GroupId, index: Index) {
        let mut front = self.shared.front();
        if front.blocked.iter().any(|lost| lost.holds_entry(group, index)) {
            front.blocked = front.blocked.iter().flat_map(|lost| without(lost, group, index)).collect();
            lock(&self.found_by_reads).remove(&(group, index));
        }
    }
}

/// The parts of a loss that remain after one entry has been repaired.
fn without(lost: &Lost, group: GroupId, index: Index) -> Vec<Lost> {
    match lost {
        Lost::Entries { from, to, term, .. } if lost.holds_entry(group, index) => {
            let parts = [(*from, Index(index.0 - 1)), (index.next(), *to)];
            let left = parts.into_iter().filter(|(from, to)| from <= to);
            left.map(|(from, to)| Lost::Entries { group, from, to, term: *term }).collect()
        }
        other => vec![other.clone()],
    }
}

/// Returns the losses that remain after the batch in `front.draft`. Rejects the batch if it has a vote or an entry for a
/// group that would still be blocked.
pub(super) fn still_lost<V: Vfs>(front: &Front) -> Result<Vec<Lost>> {
    let left_of = |lost: &Lost| match left_of(front, lost) {
        Some(_) if V::planted(Bug::LossKeptWhole) => Some(lost.clone()),
        left => left,
    };
    let left: Vec<Lost> = front.blocked.iter().filter_map(left_of).collect();
    if left.is_empty() || V::planted(Bug::BlockedVotes) {
        return Ok(left);
    }
    for record in front.draft.records.iter().filter(|r| r.name.kind.is_entry() || r.name.kind == Kind::Vote) {
        let group = record.name.group;
        if let Some(lost) = left.iter().find(|lost| lost.group() == Some(group)) {
            return Err(Error::Blocked { group, lost: lost.clone() });
        }
    }
    Ok(left)
}

/// The part of a loss that remains after the batch in `front.draft`. Data that it removes or replaces is no longer lost.
fn left_of(front: &Front, lost: &Lost) -> Option<Lost> {
    let mut left = lost.clone();
    for record in front.draft.records.iter().filter(|record| Some(record.name.group) == lost.group()) {
        let (kind, index) = (record.name.kind, record.name.id.index);
        match &mut left {
            _ if kind == Kind::RemoveGroup => return None,
            Lost::SnapshotPointer { .. } if matches!(kind, Kind::Snapshot | Kind::Install) => return None,
            Lost::Entries { from, to, .. } => {
                let keeps_suffix = record.pointer().is_some_and(|(_, keeps)| keeps);
                match kind {
                    Kind::Truncate => *to = Index(index.0 - 1).min(*to),
                    Kind::Install if !keeps_suffix => return None,
                    Kind::Install | Kind::Compact => *from = index.next().max(*from),
                    _ => {}
                }
                if from > to {
                    return None;
                }
            }
            _ => {}
        }
    }
    Some(left)
}
