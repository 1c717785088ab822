//! Scrubbing, and the list of acknowledged data that is lost. `admission` blocks the groups on that list.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall_format::types::{GroupId, Index, SegmentId};

use super::rebuild::Offers;
use super::{RawEngine, Shared};
use crate::commit::State;
use crate::recovery::has_damaged_frames;
use crate::sync::lock;
use crate::types::error::{Error, Result};
use crate::types::report::Lost;

/// The progress of a scrub pass: the remaining groups in reverse order, and the next index in the current group.
/// The structure of the segments comes before the entries of all groups, and the snapshots come after them.
pub(super) struct Scrub {
    /// The remaining sealed segments in reverse order, each with the length of its frames.
    segments: Vec<(SegmentId, u64)>,
    groups: Vec<GroupId>,
    next: Index,
    /// The groups whose snapshots remain, in reverse order, and the next chunk of the current one.
    snapshots: Vec<GroupId>,
    next_chunk: usize,
}

/// The result of one call of [`Engine::scrub`](crate::Engine::scrub).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scrubbed {
    /// Bytes of entries and snapshot chunks that passed verification.
    pub bytes: u64,
    /// Entries read.
    pub entries: u64,
    /// Corrupt entries that neither the open nor an earlier scrub has reported, and snapshots that this call found corrupt.
    pub lost: Vec<Lost>,
    /// The pass is complete. The next call starts again from the first entry.
    pub wrapped: bool,
}

impl RawEngine {
    pub(crate) fn lost(&self) -> Vec<Lost> {
        self.shared.queue.read(|state| state.losses.all().iter().cloned().collect())
    }

    pub(crate) fn scrub(&self, max_bytes: u64) -> Result<Scrubbed> {
        self.shared.scrub(max_bytes).map(|(done, _)| done)
    }

    pub(crate) fn scrub_in_background(&self, bytes_per_second: u64, rest_per_group: Duration) -> Result<()> {
        if self.is_scrubbed.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        let shared = Arc::downgrade(&self.shared);
        let step = move |max_bytes| {
            let (done, segment_bytes) =
                shared.upgrade().map_or(Ok(Default::default()), |it| it.scrub(max_bytes))?;
            Ok((done.bytes + segment_bytes, done.wrapped))
        };
        let queue = self.shared.queue.clone();
        let rest = move || rest_per_group.mul_f64(queue.read(|state| state.groups.len()) as f64);
        self.shared.background.start_scrub(bytes_per_second, step, rest)
    }
}

impl Shared {
    /// Also returns the bytes that were read to check the structure of segments.
    fn scrub(self: &Arc<Self>, mut max_bytes: u64) -> Result<(Scrubbed, u64)> {
        let (mut done, mut segment_bytes) = (Scrubbed::default(), 0);
        let mut scrub = lock(&self.scrubbed);
        while done.bytes < max_bytes {
            let pass = scrub.get_or_insert_with(|| self.begin_pass());
            if let Some((id, len)) = pass.segments.pop() {
                if self.check_writable().is_ok() {
                    self.try_rebuild(id, &Offers::new())?;
                }
                (segment_bytes, max_bytes) = (segment_bytes + len, max_bytes.saturating_sub(len));
                continue;
            }
            let Some((group, index)) = self.next_entry(pass) else {
                if self.scrub_snapshot(pass, max_bytes, &mut done)? {
                    continue;
                }
                *scrub = None;
                segment_bytes += self.scrub_active_segment()?;
                done.wrapped = true;
                self.try_recheck_snapshots();
                self.expire_findings();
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
                    pass.next = index;
                    return Err(e);
                }
            }
            done.entries += 1;
        }
        metrics::counter!("seawall_scrubbed_bytes").increment(done.bytes);
        Ok((done, segment_bytes))
    }

    /// Seals the active segment of a supervised store if its frames are damaged. That writes the votes and the entries' ids from
    /// memory, which a crash would lose. Returns the bytes that were read.
    fn scrub_active_segment(&self) -> Result<u64> {
        if !self.is_supervised.load(Ordering::Relaxed) || self.check_writable().is_err() {
            return Ok(0);
        }
        let catalog = self.segments.catalog();
        let Some(written) = catalog.written.filter(|it| it.header.segment == catalog.active) else {
            return Ok(0);
        };
        let reader = catalog.reader.clone();
        drop(catalog);
        let is_damaged = has_damaged_frames(&*reader.file()?, written, reader.cached.checksums());
        let is_active = self.segments.catalog().active == written.header.segment;
        if is_active && is_damaged.map_err(Error::io("read", &reader.path))? {
            tracing::warn!(path = reader.path, "sealing the active segment, because a frame is damaged");
            self.seal()?;
        }
        Ok(written.end.into())
    }

    fn begin_pass(&self) -> Scrub {
        let mut groups: Vec<_> = self.queue.read(|state| state.groups.iter().map(|(id, _)| *id).collect());
        groups.sort_unstable_by(|a, b| b.cmp(a));
        let catalog = self.segments.catalog();
        let sealed = catalog.sealed.iter().rev().filter(|(id, _)| catalog.index.is_live(**id));
        let segments = sealed.filter_map(|(id, reader)| Some((*id, reader.trailer?.cut.into()))).collect();
        Scrub { segments, snapshots: groups.clone(), groups, next: Index(0), next_chunk: 0 }
    }

    /// Verifies chunks of the next snapshot until `done` has `max_bytes`. Returns `false` if no snapshot is left.
    fn scrub_snapshot(
        self: &Arc<Self>,
        scrub: &mut Scrub,
        max_bytes: u64,
        done: &mut Scrubbed,
    ) -> Result<bool> {
        let Some(&group) = scrub.snapshots.last() else { return Ok(false) };
        let is_snapshot = |lost: &&Lost| matches!(lost, Lost::SnapshotPointer { .. });
        let lost = || self.queue.read(|state| state.losses.of(group).find(is_snapshot).cloned());
        let known = lost();
        // The reader records the corruption that it finds.
        let is_finished = self.snapshot_reader(group).and_then(|reader| {
            while let Some(chunk) = reader.chunks().get(scrub.next_chunk).filter(|_| done.bytes < max_bytes) {
                done.bytes += reader.read_chunk(chunk)?.len() as u64;
                scrub.next_chunk += 1;
            }
            Ok(scrub.next_chunk >= reader.chunks().len())
        });
        // A lack of descriptors passes, so the next call tries this snapshot again.
        if !matches!(is_finished, Ok(false) | Err(Error::OutOfDescriptors { .. })) {
            scrub.snapshots.pop();
            scrub.next_chunk = 0;
        }
        match is_finished {
            Ok(_) | Err(Error::NoSnapshot { .. } | Error::UnknownGroup { .. }) => {}
            Err(Error::Snapshot { fault }) if fault.corrupt_file().is_some() => {
                let found = lost().filter(|_| known.is_none());
                metrics::counter!("seawall_scrub_damaged").increment(found.is_some().into());
                done.lost.extend(found);
            }
            Err(e) => return Err(e),
        }
        Ok(true)
    }

    /// The next entry to scrub, by group and index. Returns `None` after the last.
    fn next_entry(&self, Scrub { groups, next, .. }: &mut Scrub) -> Option<(GroupId, Index)> {
        while let Some(group) = groups.last().copied() {
            let bounds =
                |state: &State| state.groups.get(group).map(|g| (g.state.first(), g.state.last.index));
            if let Some((first, last)) = self.queue.read(bounds)
                && first.max(*next) <= last
            {
                let index = first.max(*next);
                *next = index.next();
                return Some((group, index));
            }
            groups.pop();
            *next = Index(0);
        }
        None
    }
}
