//! Steps that leave old segments mostly garbage, and rewrite them.
//!
//! Readers must see no change at any point during a rewrite (P35), and the files must be small afterwards (P36).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use seawall::{Index, MergePolicy};

use super::App;
use crate::observe::observe;
use crate::oracle::{Act, What};
use crate::step::{GROUPS, Kind, Step};

impl App {
    /// Repeats one to four times: one group appends a little, then the other fills the segment and discards its
    /// entries.
    pub(super) fn scatter(&mut self, salt: u8) {
        let (slow, fast) = (salt & 1, !salt & 1);
        for _ in 0..=salt >> 1 & 3 {
            let from = self.history.now().live().groups[&GROUPS[usize::from(fast)]].last.index.next();
            self.planned(Step::new(if salt & 8 == 0 { Kind::Append } else { Kind::Overwrite }, slow + 2));
            // The first change in the directory may be a preallocation rather than a rotation.
            let newest =
                |app: &Self| app.disk.0.image().files.into_keys().rfind(|name| name.ends_with(".seg"));
            let before = newest(self);
            self.rotate(fast);
            if newest(self) == before {
                self.rotate(fast);
            }
            if salt & 16 == 0 {
                self.batch(vec![Act::new(GROUPS[usize::from(fast)], What::Truncate(from))]);
            } else {
                self.planned(Step::new(Kind::CompactExternal, fast + 6));
            }
        }
    }

    /// Rewrites segments. Salt bit 2 adds a truncation that is not yet durable, and bit 4 a concurrent reader.
    pub(super) fn merge(&mut self, salt: u8) {
        let mut flush = None;
        if salt & 2 != 0 {
            let id = GROUPS[usize::from(salt & 1)];
            let group = &self.history.now().live().groups[&id];
            let from = Index::next(group.commit.max(group.purged.index));
            if from <= group.last.index && self.issue(vec![Act::new(id, What::Truncate(from))]) {
                let Ok(begun) = self.begin_flush() else { return };
                flush = begun;
            }
        }
        let merged = if salt & 4 != 0 && !self.is_damaged() && self.works() {
            self.rewrite_during_read()
        } else {
            self.engine().merge(&MergePolicy::EAGER)
        };
        match merged {
            Err(e) => self.surprise("merge", &e),
            Ok(_) if self.faulty || self.is_damaged() || flush.is_some() => {}
            Ok(status) => self.must_be_small(status.held),
        }
        if flush.is_some() {
            self.end_flush(flush);
        }
    }

    /// Reads the whole store before each file-system call of the rewrite.
    fn rewrite_during_read(&mut self) -> seawall::Result<seawall::MergeStatus> {
        let engine = Arc::new(self.engine.take().expect("a handle is open"));
        let (reader, wanted) = (Arc::downgrade(&engine), self.history.now().live().clone());
        let (wrong, reads) = (Arc::new(Mutex::new(None)), AtomicBool::new(false));
        let found = wrong.clone();
        self.set_faults(Some(Arc::new(move |call| {
            let engine = reader.upgrade().filter(|_| !reads.swap(true, Ordering::Relaxed))?;
            let seen = observe(&*engine);
            if !seen.as_ref().is_ok_and(|seen| wanted.admits(seen)) {
                *found.lock().expect("no panic under the lock") = Some(format!("{call:?}: {:?}", seen.err()));
            }
            reads.store(false, Ordering::Relaxed);
            None
        })));
        let merged = engine.merge(&MergePolicy::EAGER);
        self.disarm();
        self.engine = Arc::into_inner(engine);
        if let Some(text) = wrong.lock().expect("no panic under the lock").take() {
            self.fault("P35", format!("a reader during a rewrite, before {text}"));
        }
        merged
    }

    /// Checks that the sealed segments are not much larger than the model's live entries (P36).
    fn must_be_small(&mut self, held: Option<String>) {
        self.maintain(0);
        let (image, state) = (self.disk.0.image(), self.history.now().live().clone());
        let sealed = image.files.iter().filter(|(name, _)| name.ends_with(".seg")).rev().skip(1);
        // Each entry here has its own index run, and padding can double the size of such small frames.
        let entries = state.groups.values().flat_map(|group| group.entries.values());
        let live: u64 = entries.map(|entry| entry.data.len() as u64 + 211).sum();
        // A segment that grew with the state may hold more than a rewritten one can.
        let sealed = sealed.filter(|(_, content)| content.len.min(2 * live) <= self.segment_bytes);
        let (len, files) = sealed.fold((0, 0), |(len, files), (_, content)| (len + content.len, files + 1));
        if len > 2 * live + files * (4_500 + 4 * self.unit) || held.is_some() {
            self.fault(
                "P36",
                format!("after a merge {files} files have {len} bytes for {live}; held: {held:?}"),
            );
        }
    }
}
