//! Steps that make segments and the reserve grow and shrink.
//!
//! After either, the store must still restart and accept votes on a completely full disk (P37).

use std::sync::{Arc, mpsc};

use seawall::vfs::mem::{CallKind, Fault, Image, MemVfs};
use seawall::vfs::{Access, File, Vfs};
use seawall::{Entry, GroupId, Vote};
use seawall_format::segment::{is_spare, parse_name};
use seawall_testkit::faults::Inject;

use super::App;
use super::faults::EIO;
use crate::frames::frames;
use crate::images::changed;
use crate::observe::observe;
use crate::options::open;
use crate::oracle::{Act, What};
use crate::random::payload;
use crate::step::{GROUPS, term_of};

/// The calls that create and remove preallocated segments.
const CHANGING: &[CallKind] =
    &[CallKind::Create, CallKind::Write, CallKind::SyncAll, CallKind::SyncDir, CallKind::Remove];

impl App {
    /// The salt's two low bits select what grows. Salts 32 to 63 grow the state until its header is split into parts.
    /// Salts 64 to 127 leave few free blocks, and higher ones make a call fail.
    pub(super) fn grow(&mut self, salt: u8) {
        self.resize(salt, |app| app.grow_by(salt));
    }

    /// Salts 64 to 127 leave few free blocks, and higher ones make a call fail.
    pub(super) fn shrink(&mut self, salt: u8) {
        self.resize(salt, |app| {
            match if salt < 64 { app.shrink_with_copies() } else { app.engine().shrink() } {
                Err(e) => app.surprise("shrink", &e),
                Ok(()) if app.faulty || app.is_damaged() => {}
                Ok(()) => app.check_shrunk(),
            }
        });
    }

    /// Shrinks the store, and checks that a kill before any directory sync leaves one that restarts on a full disk.
    fn shrink_with_copies(&mut self) -> seawall::Result<()> {
        let (disk, (sender, images)) = (self.disk.0.clone(), mpsc::channel());
        self.set_faults(Some(Arc::new(move |call| {
            if call.kind == CallKind::SyncDir {
                sender.send(disk.image()).expect("the receiver outlives the hook");
            }
            None
        })));
        let shrunk = self.engine().shrink();
        self.disarm();
        if !self.faulty && !self.is_damaged() {
            images.try_iter().for_each(|image| self.restart_a_full_copy(image));
        }
        shrunk
    }

    /// Checks that the active segment is no longer than the spares, which all have one length.
    fn check_shrunk(&mut self) {
        let files = self.disk.0.image().files;
        let mut spares = files.iter().filter(|(name, _)| is_spare(name)).map(|(_, file)| file.len);
        let active =
            files.iter().rfind(|(name, _)| parse_name(name).is_some()).map_or(0, |(_, file)| file.len);
        if let Some(len) = spares.next().filter(|len| active > *len || spares.any(|other| other != *len)) {
            self.fault("P37", format!("after a shrink, a segment is not as short as a spare of {len} bytes"));
        }
    }

    fn grow_by(&mut self, salt: u8) {
        match salt & 3 {
            _ if (32..64).contains(&salt) => self.checkpoint_in_parts(),
            0 => self.lengthen(),
            // Grow the state with two votes or one, or write a large frame.
            1 => GROUPS[..2].iter().for_each(|id| self.vote_and_append(*id, 4000, None)),
            2 => self.vote_and_append(GROUPS[0], 6500, None),
            _ => self.vote_and_append(GROUPS[0], 8, Some(6000)),
        }
    }

    /// Runs `change` under the fault that the salt selects, and then checks the reserve.
    fn resize(&mut self, salt: u8, change: impl FnOnce(&mut Self)) {
        let is_tried = !self.is_damaged();
        if salt >= 128 {
            self.faulty = true;
            self.arm(u64::from(salt >> 2 & 31), CHANGING, Fault::Errno(EIO));
        } else if salt >= 64 && is_tried {
            self.faulty = true;
            self.maintain(0);
            self.disk.0.leave_free(u64::from((salt >> 2 & 15) * 16));
        }
        change(self);
        if (64..128).contains(&salt) && is_tried {
            self.votes_on_full_disk();
            self.disk.0.set_capacity(None);
        }
        if salt < 128 && is_tried && self.works() {
            self.check_spares_have_blocks();
            self.restart_a_full_copy(self.disk.0.image());
            self.open_without_spares();
        }
        self.go_on();
    }

    /// Appends until a segment of the full size is written.
    fn lengthen(&mut self) {
        for _ in 0..40 {
            let mut segments =
                self.disk.0.image().files.into_iter().filter(|(name, _)| parse_name(name).is_some());
            if segments.next_back().is_some_and(|(_, newest)| newest.len >= self.segment_bytes) {
                return;
            }
            let acts = self.plan(0, |planner| planner.filler());
            if !self.batch(acts) {
                return;
            }
        }
        if !self.faulty {
            self.fault("P37", "segments do not grow with use".into());
        }
    }

    /// Saves two very large votes repeatedly, until a rotation writes a state header in several parts.
    fn checkpoint_in_parts(&mut self) {
        let bytes = usize::try_from(self.segment_bytes / 4 - 700).expect("small");
        let newest =
            |app: &Self| app.disk.0.image().files.into_keys().rfind(|name| parse_name(name).is_some());
        let mut before = None;
        for (n, id) in GROUPS[..2].iter().cycle().take(12).enumerate() {
            self.vote_and_append(*id, bytes, None);
            if n > 1 && newest(self) != before {
                break;
            }
            before = newest(self);
        }
        if let Some(file) = newest(self).filter(|_| !self.faulty && !self.is_damaged() && self.works()) {
            self.lose_each_page(&file);
        }
    }

    /// Checks that corrupting any one page of the segment's headers loses nothing, at any aligned offset (P13).
    fn lose_each_page(&mut self, file: &str) {
        let image = self.disk.0.image();
        let state = |image| {
            let (engine, report) = open(&MemVfs::from_image(image)).map_err(|e| e.to_string())?;
            observe(&engine).map(|state| (state, report.lost)).map_err(|e| e.text)
        };
        let (whole, end) = (state(image.clone()), frames(&image, file).first().map_or(0, |batch| batch.at));
        let unit = usize::try_from(self.unit).expect("small");
        let damaged = |at: &u64| changed(&image, file, |content| content.write(*at, &[0xa5; 4096]));
        if let Some(at) = (0..end.saturating_sub(4095)).step_by(unit).find(|at| state(damaged(at)) != whole) {
            self.fault("P13", format!("4,096 other bytes at {at} of {file} cost the state"));
        }
    }

    /// Writes one batch with a vote and optionally an entry, of the given sizes.
    fn vote_and_append(&mut self, id: GroupId, vote: usize, entry: Option<usize>) {
        let group = &self.history.now().live().groups[&id];
        let (term, index) = (term_of(group) + 1, group.last.index.0 + 1);
        self.serial += 1;
        let vote = What::Vote(Vote::new(term, 0, payload(self.serial, vote)));
        let entry = entry.map(|bytes| What::Append(Entry::command(index, term, payload(self.serial, bytes))));
        self.batch([vote].into_iter().chain(entry).map(|what| Act::new(id, what)).collect());
    }

    /// Checks that each preallocated segment is at least five times the size of the state.
    pub(super) fn measure_spares(&mut self) {
        let groups = self.history.now().live().groups.values();
        let votes = groups.map(|group| group.vote.as_ref().map_or(0, |vote| vote.data.len() as u64));
        let least = 5 * votes.map(|bytes| 176 + bytes.max(64)).sum::<u64>();
        let mut files = self.disk.0.image().files.into_iter();
        if let Some((name, file)) = files.find(|(name, file)| is_spare(name) && file.len < least) {
            self.fault("P37", format!("{name} has {} bytes, and the state needs {least}", file.len));
        }
    }

    /// Checks that preallocated segments are not sparse. A full disk may not reveal that, as entries are refused early.
    fn check_spares_have_blocks(&mut self) {
        // An image does not record holes, but a copy does.
        let mem = self.disk.0.copy();
        let has_hole =
            |name: &String| mem.open(name, Access::Read).and_then(|file| file.has_hole()).unwrap_or(false);
        let mut spares = mem.image().files.into_keys().filter(|name| is_spare(name));
        if let Some(name) = spares.find(has_hole).filter(|_| !self.faulty) {
            self.fault("P37", format!("{name} has a hole"));
        }
    }

    /// Checks that recovery creates a long enough segment when none is preallocated.
    fn open_without_spares(&mut self) {
        let mut image = self.disk.0.image();
        image.files.retain(|name, _| !is_spare(name));
        if let Err(e) = open(&MemVfs::from_image(image)) {
            self.fault("P37", format!("a store that has grown does not open without spare segments: {e}"));
        }
    }

    /// Checks that a copy of the store restarts and accepts votes on a full disk.
    fn restart_a_full_copy(&mut self, image: Image) {
        let (mem, term) = (MemVfs::from_image(image), self.live_term());
        let lived = (0..3).try_for_each(|life| {
            mem.leave_free(0);
            let (engine, _) = open(&mem)?;
            (1..=30).try_for_each(|n| engine.save_vote(GROUPS[1], Vote::new(term + 30 * life + n, 0, [7; 6])))
        });
        if let Err(e) = lived {
            self.fault("P37", format!("a store that has grown or shrunk fails on a full disk: {e}"));
        }
    }
}
