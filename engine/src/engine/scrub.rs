//! Scrubbing, and the list of acknowledged data that is lost. `admission` blocks the groups on that list.

use super::Engine;
use crate::commit::State;
use crate::error::{Error, Result};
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
        self.shared.queue.read(|state| state.losses.all().iter().cloned().collect())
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
                self.shared.expire_findings();
                break;
            };
            match self.entry_unrecorded(group, index) {
                Ok(entry) => {
                    done.bytes += entry.data.len() as u64;
                    self.forget_lost_entry(group, index);
                }
                Err(Error::Damaged { .. }) => {
                    let found_by_read = lock(&self.shared.found_by_reads).remove(&(group, index));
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
            let bounds =
                |state: &State| state.groups.get(group).map(|g| (g.state.first(), g.state.last.index));
            if let Some((first, last)) = self.shared.queue.read(bounds)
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
        self.shared.queue.update_losses(|losses, _, _| {
            if losses.holds_entry(group, index) {
                losses.remove_entry(group, index);
                lock(&self.shared.found_by_reads).remove(&(group, index));
            }
        });
    }
}
