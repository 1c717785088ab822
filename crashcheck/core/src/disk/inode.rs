//! One simulated file: its cached contents, its on-disk contents, and the effect of successful and failed syncs.
//!
//! Every page that may differ between cache and disk is in `dirty`, unless a failed sync marked it clean.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use super::bad_sectors::{BadSectors, SECTOR};
use super::fault::{Fate, SyncFailure};
use crate::image::{Content, PAGE, bytes_of, page_of, pages_of};

#[derive(Clone, Debug, Default)]
pub(super) struct Inode {
    /// The cached contents, which readers see.
    pub(super) live: Content,
    /// Ranges of pages that were never written and occupy no blocks.
    holes: Vec<Range<usize>>,
    /// The on-disk contents; `None` if they equal `live`.
    kept: Option<Content>,
    dirty: BTreeSet<usize>,
    len_dirty: bool,
    pub(super) bad_sectors: BadSectors,
    /// The number of failed syncs, and whether the latest has been reported (like Linux's `errseq_t`).
    errors: u64,
    reported: bool,
    /// The number of directory entries that refer to this file.
    pub(super) links: u32,
    /// The number of open handles.
    pub(super) open: u32,
    /// The handle that holds the file lock.
    pub(super) lock: Option<u32>,
    /// Whether the file was already unlinked when the recording started.
    pub(super) unseen: bool,
}

impl Inode {
    pub(super) fn new(live: Content) -> Self {
        Self { live, links: 1, reported: true, ..Self::default() }
    }

    /// Copies the file for another disk, with all contents durable. An unlinked file becomes empty.
    pub(super) fn copy(&self) -> Self {
        if self.links == 0 {
            return Self::default();
        }
        Self { holes: self.holes.clone(), links: self.links, ..Self::new(self.live.clone()) }
    }

    /// Copies the file with its unsynced changes, but without its handles.
    pub(super) fn closed(&self) -> Self {
        Self { open: 0, lock: None, ..self.clone() }
    }

    /// Drops the cache, after writing back the changes that `fate` selects.
    pub(super) fn lose_power(&mut self, fate: &mut impl FnMut() -> Fate) {
        let Some(mut kept) = self.kept.take() else { return };
        if kept.len != self.live.len && fate() == Fate::Kept {
            kept.set_len(self.live.len);
        }
        let end = pages_of(kept.len.min(self.live.len));
        for page in kept.pages.differing(&self.live.pages).into_iter().filter(|page| *page < end) {
            let written = match fate() {
                Fate::Lost => continue,
                Fate::Kept => PAGE,
                Fate::Torn(bytes) => bytes.min(PAGE),
            };
            let read = |content: &Content| *bytes_of(content.pages.get(page).and_then(Option::as_ref));
            let mut bytes = read(&kept);
            bytes[..written].copy_from_slice(&read(&self.live)[..written]);
            kept.pages.set(page, page_of(&bytes));
        }
        kept.clear_tail();
        self.fill(&(pages_of(kept.len)..usize::MAX));
        self.bad_sectors.truncate(kept.len);
        self.live = kept;
        self.errors = 0;
        self.settle();
    }

    pub(super) fn corrupt(&mut self, offset: u64, bytes: &[u8]) {
        for content in [&mut self.live].into_iter().chain(&mut self.kept) {
            let within = content.len.saturating_sub(offset).min(bytes.len() as u64);
            content.write(offset, &bytes[..within as usize]);
        }
    }

    pub(super) fn durable(&self) -> &Content {
        self.kept.as_ref().unwrap_or(&self.live)
    }

    /// Marks the current contents as durable.
    pub(super) fn settle(&mut self) {
        self.kept = None;
        self.dirty.clear();
        self.len_dirty = false;
        self.unseen = self.links == 0;
    }

    /// Returns the number of allocated blocks.
    pub(super) fn blocks(&self) -> u64 {
        (pages_of(self.live.len) - self.holes.iter().map(Range::len).sum::<usize>()) as u64
    }

    pub(super) fn has_hole(&self) -> bool {
        !self.holes.is_empty()
    }

    /// Makes a sector unreadable. It is allocated as a whole, or a full disk would cut short the write that remaps it.
    pub(super) fn add_bad_sector(&mut self, offset: u64) {
        let start = offset / SECTOR * SECTOR;
        self.fill(&(page_at(start)..page_at(start + SECTOR)));
        self.bad_sectors.add(offset);
    }

    /// Removes a range of pages from `holes`.
    fn fill(&mut self, pages: &Range<usize>) {
        if self.has_hole() {
            let around = |hole: &Range<usize>| {
                [hole.start..hole.end.min(pages.start), hole.start.max(pages.end)..hole.end]
            };
            self.holes = self.holes.iter().flat_map(around).filter(|hole| !hole.is_empty()).collect();
        }
    }

    /// Returns how many of `len` bytes at `offset` can be written with `free` blocks available.
    pub(super) fn fits(&self, offset: u64, len: usize, mut free: u64) -> usize {
        let (old_end, end) = (pages_of(self.live.len), pages_of(offset + len as u64));
        for page in page_at(offset)..end {
            if page < old_end && !self.holes.iter().any(|hole| hole.contains(&page)) {
                continue;
            }
            if free == 0 {
                return ((page * PAGE) as u64).saturating_sub(offset) as usize;
            }
            free -= 1;
        }
        len
    }

    pub(super) fn write(&mut self, offset: u64, bytes: &[u8], tracking: bool) {
        let end = offset + bytes.len() as u64;
        let (old_end, pages) = (pages_of(self.live.len), page_at(offset)..pages_of(end));
        if old_end < pages.start {
            self.holes.push(old_end..pages.start);
        }
        self.fill(&pages);
        if tracking {
            let kept = self.kept.get_or_insert_with(|| self.live.clone());
            self.len_dirty |= end > self.live.len || end > kept.len;
            self.dirty.extend(pages);
        }
        self.live.write(offset, bytes);
    }

    pub(super) fn set_len(&mut self, len: u64, tracking: bool) {
        let (old_end, end) = (pages_of(self.live.len), pages_of(len));
        if old_end < end {
            self.holes.push(old_end..end);
        }
        if tracking && len != self.live.len {
            let kept = self.kept.get_or_insert_with(|| self.live.clone());
            self.len_dirty = true;
            // Dirty the page that contains the new end, and the truncated pages that have data on disk.
            // As in a trace's crash states, that does not bring back data that a failed sync has lost.
            let last = page_at(len);
            let is_lost = self.errors > 0 && last < end && kept.pages.get(last) != self.live.pages.get(last);
            let cut = if is_lost { end } else { last }..old_end;
            self.dirty.extend(cut.clone().take(1));
            self.dirty.extend(kept.pages.from(cut.start).map(|(page, _)| page).take_while(|p| *p < cut.end));
        }
        self.live.set_len(len);
        self.bad_sectors.truncate(len);
        self.fill(&(end..usize::MAX));
    }

    /// Returns the initial error count for a new handle. As on Linux, a new handle also reports an error that no handle
    /// has reported yet.
    pub(super) fn errors_seen_at_open(&self) -> u64 {
        if self.reported || self.errors == 0 { self.errors } else { self.errors - 1 }
    }

    /// Performs fsync (`all`) or fdatasync, and returns `false` on error. `seen` is the calling handle's error count.
    pub(super) fn sync(&mut self, all: bool, failure: Option<SyncFailure>, seen: &AtomicU64) -> bool {
        match failure {
            None => self.write_back(all),
            Some(failure) => self.fail(all, failure),
        }
        // A late failure is reported by the next sync.
        let late = u64::from(failure == Some(SyncFailure::Late));
        let reported = self.errors - late;
        let ok = seen.swap(reported, Ordering::Relaxed) == reported;
        self.reported |= !ok && late == 0;
        ok
    }

    fn fail(&mut self, all: bool, failure: SyncFailure) {
        match failure {
            SyncFailure::KeptClean | SyncFailure::Late => {}
            SyncFailure::Reverted => self.revert(),
            SyncFailure::Partial => {
                let skipped: Vec<usize> = self.dirty.iter().copied().step_by(2).collect();
                for page in skipped {
                    self.dirty.remove(&page);
                }
                self.write_back(all);
            }
        }
        self.dirty.clear();
        self.len_dirty = false;
        self.errors += 1;
        self.reported = false;
    }

    fn write_back(&mut self, all: bool) {
        let Some(kept) = &mut self.kept else { return };
        let shrunk = self.live.len < kept.len;
        if self.len_dirty && (all || !shrunk) {
            kept.set_len(self.live.len);
            self.len_dirty = false;
        }
        let shrink_waits = self.len_dirty;
        let end = pages_of(self.live.len);
        for &page in self.dirty.range(..end.min(pages_of(kept.len))) {
            kept.pages.set(page, self.live.pages.get(page).cloned().flatten());
        }
        kept.clear_tail();
        // fdatasync does not persist a truncation, so the truncated pages stay dirty.
        self.dirty.retain(|page| shrink_waits && *page >= end);
    }

    /// Reloads clean pages from disk. Pages beyond the on-disk size are unchanged.
    pub(super) fn forget(&mut self, pages: Range<usize>) {
        let Some(kept) = &self.kept else { return };
        let end = pages.end.min(pages_of(self.live.len.min(kept.len)));
        for page in (pages.start..end).filter(|page| !self.dirty.contains(page)) {
            self.live.pages.set(page, kept.pages.get(page).cloned().flatten());
        }
        self.live.clear_tail();
    }

    fn revert(&mut self) {
        let Some(kept) = &self.kept else { return };
        if self.len_dirty {
            self.live.set_len(kept.len);
        }
        let end = pages_of(self.live.len);
        for &page in self.dirty.range(..end) {
            self.live.pages.set(page, kept.pages.get(page).cloned().flatten());
        }
        self.live.clear_tail();
        self.fill(&(end..usize::MAX));
    }
}

/// Returns the index of the page that contains `offset`.
fn page_at(offset: u64) -> usize {
    pages_of(offset + 1) - 1
}
