//! Steps that drop or close the engine and reopen it, checking the recovered state against the model.

use std::io::Write;

use seawall::Epoch;
use seawall::vfs::mem::{Image, MemVfs};
use seawall::{Engine, Error, RecoveryReport};

use super::{App, heal};
use crate::audit::false_copy;
use crate::difference::difference;
use crate::inject::FaultyVfs;
use crate::observe::observe;
use crate::options::open;
use crate::oracle::Event;
use crate::random::content;
use crate::step::GROUPS;

/// The number of restarts in a `restarts` step.
const RESTARTS: usize = 8;

impl App {
    /// Drops the handle with nothing queued.
    pub(crate) fn close_quietly(&mut self) {
        self.engine = None;
        self.poll();
    }

    /// Restarts, optionally in the middle of writing a snapshot.
    pub(crate) fn restart(&mut self, salt: u8) {
        if salt & 2 != 0 {
            let id = self.history.now().live().groups[&GROUPS[1]].last;
            let written = self.engine().snapshot_writer(GROUPS[1], id, b"cut short").map(|mut writer| {
                let written = writer.write_all(&content(0, 1500));
                // Leak the writer, as a killed process would, so that nothing is cleaned up.
                std::mem::forget(writer);
                written
            });
            if !matches!(written, Ok(Ok(()))) {
                self.fault("P12", format!("a snapshot could not be written: {written:?}"));
            }
        }
        self.reopen(salt & 1 == 1);
    }

    /// Drops the handle, perhaps with a batch queued, and opens again.
    pub(crate) fn reopen(&mut self, queued: bool) {
        if queued && !self.poisoned {
            let acts = self.append_acts(1);
            self.issue(acts);
        }
        self.close_quietly();
        if !self.tickets.is_empty() || self.uncalled > 0 {
            self.fault("P16", "a dropped handle left a ticket without an answer".into());
        }
        self.open();
    }

    /// Discards all unsynced writes and reopens.
    pub(super) fn lose_power(&mut self) {
        let image = self.disk.0.durable_image();
        self.close_quietly();
        self.disk = FaultyVfs(MemVfs::from_image(image));
        self.open();
    }

    /// Closes with a batch queued, and opens again.
    pub(crate) fn close(&mut self, salt: u8) {
        if !self.poisoned && salt & 1 == 0 {
            let acts = self.append_acts(salt);
            self.issue(acts);
        }
        let found = self.scrub();
        self.event(Event::Closing);
        let closed = self.engine.take().expect("a handle is open").close();
        self.poll();
        match closed {
            Ok(()) if self.tickets.is_empty() && self.uncalled == 0 => {
                self.event(Event::Closed);
                if !found.is_empty() {
                    self.must_name(&found);
                }
            }
            Ok(()) => self.fault("P1", "close succeeded and a batch has no outcome".into()),
            Err(e) => self.surprise("close", &e),
        }
        self.disarm();
        self.open();
    }

    /// Restarts repeatedly with an append each time, and checks that a restart does not cost a whole segment.
    pub(crate) fn restarts(&mut self) {
        let taken = |app: &Self| app.disk.0.image().files.values().map(|file| file.len).sum::<u64>();
        let mut after = Vec::new();
        for _ in 0..RESTARTS {
            if !self.works() {
                return;
            }
            self.close(0);
            after.push(taken(self));
        }
        // The first few restarts use up the segments that were preallocated beyond the reserve.
        let half = RESTARTS / 2;
        let grown = after[RESTARTS - 1].saturating_sub(after[half - 1]);
        // The two headers, a frame and the footer need five units, which is most of a minimum-size segment.
        let votes = self.history.now().live().groups.values().filter_map(|group| group.vote.as_ref());
        // The state is stored in the state header, its duplicate and the footer.
        let state = 3 * votes.map(|vote| vote.data.len() as u64).sum::<u64>();
        let most = (self.segment_bytes * 3 / 4).max(5 * self.unit) + state;
        if !self.poisoned && grown > half as u64 * most {
            self.fault("P11", format!("{half} restarts with an entry each took {grown} bytes: {after:?}"));
        }
    }

    /// Opens the store, and resolves unknown outcomes from what was recovered.
    pub(crate) fn open(&mut self) {
        self.tickets.clear();
        self.called.lock().expect("no panic under the lock").clear();
        self.uncalled = 0;
        match self.try_open() {
            Ok((engine, report)) => self.opened(engine, &report),
            // After a lying fsync the error may surface now, so the open is allowed to fail.
            Err(_) if self.history.now().lied => {}
            Err(e) => self.fault("P12", format!("open refused: {e}")),
        }
    }

    pub(crate) fn try_open(&mut self) -> Result<(Engine<FaultyVfs>, RecoveryReport), Error> {
        self.before_open = self.is_damaged().then(|| [self.disk.0.image(), self.disk.0.durable_image()]);
        open(&self.disk.0).inspect_err(|_| {
            let (cached, durable) = (self.disk.0.image().files, self.disk.0.durable_image().files);
            self.unfinished.extend(cached.keys().filter(|it| cached.get(*it) != durable.get(*it)).cloned());
        })
    }

    /// Whether an open that failed left a repair in the page cache (M4), so that this one saw no damage. That is a copy of
    /// the identity, or the length that ends a segment at its new footer.
    fn hides_corruption(&self, report: &RecoveryReport) -> bool {
        let durable = self.disk.0.durable_image().files;
        self.disk.0.image().files.iter().any(|(name, cached)| {
            let is_longer = name.ends_with(".seg") && durable.get(name).is_some_and(|it| it.len > cached.len);
            (is_longer || name == "IDENTITY" && durable.get(name) != Some(cached))
                && report.repaired.iter().all(|repair| repair.file != *name)
        })
    }

    fn next_open_alarms(&self) -> bool {
        open(&MemVfs::from_image(self.disk.0.image())).is_ok_and(|(_, report)| report.is_alarm())
    }

    pub(crate) fn opened(&mut self, engine: Engine<FaultyVfs>, report: &RecoveryReport) {
        let moment = self.history.now().clone();
        if moment.lied {
            self.poisoned = false;
            self.engine = Some(engine);
            return;
        }
        if moment.damaged
            && let Err(e) = heal(&engine, &moment.allowed)
        {
            return self.fault("P13", format!("repair from peers failed: {e}"));
        }
        let seen = match observe(&engine) {
            Ok(seen) => seen,
            Err(e) => return self.fault("P12", format!("after an open, {e}")),
        };
        if report.is_alarm() && !moment.damaged {
            self.fault("P12", format!("open raised an alarm without a media fault: {report}"));
        }
        if report.epoch <= moment.epoch {
            self.fault("P20", format!("epoch {} after epoch {}", report.epoch, moment.epoch));
        }
        let Some(n) = moment.allowed.iter().position(|s| s.admits(&seen)) else {
            let text = difference(&moment.allowed, &seen);
            return self.fault("P1", format!("reopened without a power loss, and {text}"));
        };
        let false_by = |before: &Image| false_copy(before, &self.disk.0.image(), &report.quarantined);
        let wrong =
            self.before_open.take().and_then(|[cached, durable]| false_by(&durable).and(false_by(&cached)));
        if let Some(wrong) = wrong {
            self.fault("P23", wrong);
        }
        // Corruption may remain only if the report says so. Otherwise it is a false alarm at the next open.
        let is_postponed = || self.faulty && report.caveat.is_some() && self.next_open_alarms();
        if moment.damaged && (is_postponed() || self.hides_corruption(report)) {
            self.is_with_peers = false;
            self.event(Event::RepairPostponed);
        }
        self.poisoned = false;
        self.engine = Some(engine);
        self.event(Event::Opened { kept: moment.unknown[..n].to_vec(), epoch: Epoch(report.epoch.0) });
        self.unfinished.retain(|name| !report.quarantined.contains(name));
        self.note_kept();
    }
}
