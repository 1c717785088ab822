//! Steps with several flushes in flight, which are synced and acknowledged in an order that the salt selects.

use seawall::{CreateOptions, Flush, GroupId, Synced, Vote};

use super::App;
use crate::inject::FaultyVfs;
use crate::options::create_options;
use crate::oracle::{Act, What};
use crate::random::payload;
use crate::sequence::Sequence;
use crate::step::Kind;

impl App {
    /// Runs two overlapping flushes.
    pub(crate) fn overlap(&mut self, salt: u8) {
        let mut flushes = Vec::new();
        let mut early = Vec::new();
        let mut before = None;
        for n in 0..2 {
            let mut acts = self.append_acts(salt.wrapping_add(n));
            if n == 1 && salt & 64 != 0 {
                // A batch without payload, in the group of the first.
                let id = before.take().expect("the first batch was accepted");
                acts = vec![Act::new(id, What::Commit(self.history.now().live().groups[&id].last.index))];
            }
            before = Some(acts[0].group);
            if !self.issue(acts) {
                break;
            }
            self.call_back();
            match self.begin_flush().unwrap_or_default() {
                // The first is synced before the second is written, but acknowledged afterwards.
                Some(flush) if n == 0 && salt & 32 != 0 => early.push(flush.sync()),
                flush => flushes.extend(flush),
            }
            self.poll();
        }
        if salt & 12 == 12 {
            // Maintenance must not advance the durable watermark over a flush in flight.
            self.maintain(0);
        }
        self.acknowledge(early);
        if salt & 8 != 0 {
            let acts = self.append_acts(salt);
            self.issue(acts);
        }
        if salt & 2 == 0 {
            flushes.reverse();
        }
        let mut synced = Vec::new();
        let mut third = Vec::new();
        let mut pending = flushes.len();
        for flush in flushes {
            pending -= 1;
            synced.push(flush.sync());
            self.poll();
            if salt & 4 != 0 {
                let (events, only) = (self.history.events.len(), pending > 0 && salt & 34 == 0);
                self.acknowledge(synced.drain(..));
                // The third is written while the first is not synced.
                if pending > 0 && salt & 128 != 0 {
                    third.extend(self.begin_flush().unwrap_or_default());
                }
                // With both written and only the later one synced, nothing may be acknowledged.
                if only && !self.poisoned && self.history.events.len() > events {
                    self.fault("P16", "acknowledged before an earlier flush was synced".into());
                }
            }
        }
        synced.extend(third.into_iter().map(|flush| flush.sync()));
        if salt & 16 != 0 {
            synced.reverse();
        }
        self.acknowledge(synced);
        self.settle();
    }

    /// Stalls an fsync, so that the batches submitted meanwhile form one frame.
    pub(crate) fn stall(&mut self, salt: u8) {
        let kinds =
            [Kind::Storm, Kind::Append, Kind::Overwrite, Kind::Vote, Kind::CompactExternal, Kind::Group];
        self.behind_a_sync(salt, |app| {
            for n in 0..4 {
                let kind = kinds[usize::from(salt.wrapping_add(n)) % kinds.len()];
                for acts in app.plan((salt >> 3).wrapping_add(n), |planner| planner.plan(kind)) {
                    app.issue(acts);
                }
            }
        });
    }

    /// Makes 2,000 groups vote in one frame, in a separate store with larger segments. Then simulates a power loss and
    /// a process crash.
    pub(crate) fn crowd(&mut self, salt: u8) {
        let options =
            CreateOptions { segment_bytes: 4 << 20, first_segment_bytes: 4 << 20, ..create_options(512) };
        let mut other = Self::create(&Sequence::of(Vec::new()), &options);
        let groups: Vec<GroupId> = (0..2_000).map(|n| GroupId(1_000 + n)).collect();
        other.batch(groups.iter().map(|id| Act::new(*id, What::Create(None))).collect());
        other.behind_a_sync(salt, |app| {
            for some in groups.chunks(groups.len() >> (salt & 3)) {
                let vote = |id: &GroupId| Act::new(*id, What::Vote(Vote::new(2, 0, payload(id.0, 11))));
                app.issue(some.iter().map(vote).collect());
            }
        });
        other.lose_power();
        other.reopen(false);
        self.wrong.append(&mut other.wrong);
    }

    /// Writes an entry, and delays its fsync until `submit` has queued its batches.
    fn behind_a_sync(&mut self, salt: u8, submit: impl FnOnce(&mut Self)) {
        let acts = self.append_acts(salt);
        if !self.issue(acts) {
            return;
        }
        let Ok(flush) = self.begin_flush() else { return };
        submit(self);
        self.end_flush(flush);
    }

    /// Begins a flush if anything is queued. An engine error is recorded and returned as `Err(())`.
    pub(super) fn begin_flush(&mut self) -> Result<Option<Flush<FaultyVfs>>, ()> {
        self.engine().begin_flush().map_err(|e| self.surprise("begin_flush", &e))
    }

    /// Completes a flush, and then any batches that were submitted during it.
    pub(super) fn end_flush(&mut self, flush: Option<Flush<FaultyVfs>>) {
        let synced: Vec<_> = flush.into_iter().map(|flush| flush.sync()).collect();
        self.poll();
        self.acknowledge(synced);
        self.settle();
    }

    pub(super) fn acknowledge(&mut self, synced: impl IntoIterator<Item = Synced<FaultyVfs>>) {
        for one in synced {
            let result = one.acknowledge();
            self.poll();
            if let Err(e) = result {
                self.surprise("acknowledge", &e);
            }
        }
    }
}
