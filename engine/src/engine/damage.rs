//! Groups that have lost acknowledged data: the scrub that finds them, and what they may not do.
//!
//! A group with a loss accepts no vote and no entry (E6). A loss is forgotten when the data verifies again, or when an
//! accepted operation makes it unnecessary (E7).

use super::Engine;
use crate::commit::Front;
use crate::error::{Error, Result};
use crate::planted::Bug;
use crate::record::Kind;
use crate::report::Lost;
use crate::sync::lock;
use crate::types::{GroupId, Index};
use crate::vfs::Vfs;

/// A round of scrubbing: the groups that were there when it began and are not done, the next last, and where
/// it goes on in that one.
pub(super) struct Scrub {
    groups: Vec<GroupId>,
    next: Index,
}

/// What a scrub read and found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scrubbed {
    /// Payload bytes that hold.
    pub bytes: u64,
    /// Entries read.
    pub entries: u64,
    /// Corrupt entries that neither the open nor an earlier scrub has reported.
    pub lost: Vec<Lost>,
    /// The last entry was reached; the next call begins with the first.
    pub wrapped: bool,
}

impl<V: Vfs> Engine<V> {
    /// The acknowledged data that is corrupt or missing, as found by the open, a scrub or any read. Empty for a sound store.
    #[must_use]
    pub fn lost(&self) -> Vec<Lost> {
        self.shared.front().blocked.clone()
    }

    /// Reads entries again, about `max_bytes` of them, and checks them; goes on where the last call ended.
    /// What is damaged is added to [`Engine::lost`], blocks its group and is written down as evidence.
    /// Call it at the rate that the
    /// disk can spare. It sees what the kernel gives: of the bytes in the page cache only those that fail are fetched anew.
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
                // Compacted, truncated or removed since.
                Err(Error::Compacted { .. } | Error::PastEnd { .. } | Error::UnknownGroup { .. }) => continue,
                Err(e) => {
                    // The next call tries it again.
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

    /// The next entry, in the order of groups and indexes; `None` after the last, and then a round begins anew.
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

    /// Takes an entry that has verified off the list of losses.
    pub(super) fn forget_lost_entry(&self, group: GroupId, index: Index) {
        let mut front = self.shared.front();
        if front.blocked.iter().any(|lost| lost.holds_entry(group, index)) {
            front.blocked = front.blocked.iter().flat_map(|lost| without(lost, group, index)).collect();
            lock(&self.found_by_reads).remove(&(group, index));
        }
    }
}

/// What is left of a loss when one entry is back.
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

/// What groups still lack after the batch that is examined; refuses one with a vote or an entry for such a
/// group.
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

/// What the batch that is examined leaves of a loss: nothing can be missing of what is gone or replaced.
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
