//! The step that turns on mapped reads. Every later comparison with the model reads through mappings, until a restart.
//!
//! The simulated disk panics where a real mapping would raise `SIGBUS`.

use std::ops::ControlFlow;

use seawall::vfs::mem::MemVfs;
use seawall::vfs::{Access, Vfs, write_all_at};
use seawall::{GroupId, MergePolicy};
use seawall_format::segment::parse_name;

use super::App;
use crate::observe::observe;
use crate::options::open;
use crate::step::GROUPS;

impl App {
    /// The salt is that of a `scatter` step, which provides sealed segments.
    pub(super) fn map(&mut self, salt: u8) {
        self.engine().enable_mapped_reads();
        self.scatter(salt);
        if self.works() && !self.faulty && !self.is_damaged() {
            let slow = GROUPS[usize::from(salt & 1)];
            self.corrupt_under_mapping(slow);
            self.rewrite_during_scan(slow);
        }
    }

    /// Rewrites the segments after a scan has looked up its entries and mapped the first. The scan must not notice (P35).
    fn rewrite_during_scan(&mut self, id: GroupId) {
        let (engine, group) = (self.engine(), &self.history.now().live().groups[&id]);
        let range = group.first..group.last.index.next();
        // This maps every segment that has entries of the group.
        let read = engine.read(id, range.clone(), u64::MAX).map(drop);
        let (mut seen, mut merged) = (Vec::new(), None);
        let scanned = engine.scan(id, range, |entry| {
            seen.push((entry.id, entry.data.to_vec()));
            merged.get_or_insert_with(|| engine.merge(&MergePolicy::EAGER).map(drop));
            ControlFlow::Continue(())
        });
        let is_whole =
            seen.into_iter().eq(group.entries.values().map(|entry| (entry.id, entry.data.to_vec())));
        match read.and(scanned).and(merged.unwrap_or(Ok(()))) {
            Err(e) => self.surprise("a mapped scan", &e),
            Ok(()) if is_whole => {}
            Ok(()) => self.fault("P35", "a mapped scan during a rewrite returned other entries".into()),
        }
    }

    /// In a copy of the store, changes an entry that is already mapped. A read must not return the changed bytes (P13).
    fn corrupt_under_mapping(&mut self, id: GroupId) {
        let (mem, wanted) = (MemVfs::from_image(self.disk.0.image()), self.history.now().live().clone());
        let Ok((engine, _)) = open(&mem) else { return self.fault("P12", "a copy does not open".into()) };
        engine.enable_mapped_reads();
        let before = observe(&engine);
        let Some(entry) = wanted.groups[&id].entries.values().find(|entry| entry.data.len() >= 16) else {
            return;
        };
        for (name, file) in mem.image().files.iter().filter(|(name, _)| parse_name(name).is_some()) {
            if let Some(at) =
                file.to_bytes().windows(entry.data.len()).position(|bytes| *bytes == *entry.data)
            {
                let file = mem.open(name, Access::ReadWrite).expect("the file is listed");
                write_all_at::<MemVfs>(&file, &[!entry.data[0]], at as u64).expect("no fault is armed");
            }
        }
        let after = observe(&engine);
        if after != before && !after.is_err_and(|unread| unread.told) {
            self.fault("P13", format!("a mapped read returned corrupt bytes of entry {}", entry.id));
        }
    }
}
