//! The `compress` step, which appends compressible entries, optionally on a full disk or while a call fails.
//!
//! The step appends enough for the store to train its dictionary, so these faults reach the replacement of the identity
//! file too. Compression stays on until the next restart.

use seawall::Compression;
use seawall::backup::Purpose;
use seawall::vfs::mem::{Fault, Image, SyncFailure};
use seawall_format::checksum::crc;
use seawall_format::envelope::{self, Dictionary};
use seawall_format::identity::{self, SECOND_COPY};
use seawall_testkit::faults::Inject;

use super::App;
use super::faults::EIO;
use super::records::{CHANGING, SYNCS};
use crate::observe::observe;
use crate::oracle::{Act, What};
use crate::restored::restores_for;
use crate::step::{GROUPS, TEXT_BATCH_BYTES};
use crate::violation::{Judged, must};

impl App {
    /// The salt's lowest bit selects the group, and the next one adds an entry that looks like an envelope. Salts 64 to 95
    /// end with a restore, 96 to 111 do not turn compression on, 112 to 127 fill the disk, 128 to 191 make a call fail,
    /// and higher ones an fsync.
    pub(super) fn compress(&mut self, salt: u8) {
        // Fault numbers count from the first attempt to store the dictionary, or from the batch before it.
        let is_new = dictionary(&self.disk.0.image()).is_none();
        let is_faulty = salt >= 112 && !self.is_damaged();
        if is_faulty && !is_new {
            self.disturb(salt);
        }
        if !(96..112).contains(&salt)
            && let Err(e) = self.engine().set_compression(Compression::Zstd)
        {
            self.surprise("set_compression", &e);
        }
        // The store samples a quarter of a segment.
        let sampled = if is_new { (self.segment_bytes / 4).div_ceil(TEXT_BATCH_BYTES) } else { 0 };
        for batch in 1..=sampled + 1 {
            if is_faulty && batch == sampled {
                self.disturb(salt);
            }
            if self.works() {
                let acts = self.plan(salt & 1, |planner| planner.text());
                self.batch(acts);
            }
        }
        self.disk.0.set_capacity(None);
        self.go_on();
        if salt & 2 != 0 && self.works() {
            self.append_marked(salt);
        }
        if (64..96).contains(&salt) && self.works() && !self.is_damaged() {
            let restored = self.restore_replacement(salt);
            self.wrong.extend(restored.err());
        }
    }

    /// Commits the entries, and checks that a replacement, which has a new identity file, can read them.
    fn restore_replacement(&mut self, salt: u8) -> Judged {
        let group = GROUPS[usize::from(salt & 1)];
        let last = self.history.now().live().groups[&group].last.index;
        self.batch(vec![Act::new(group, What::Commit(last))]);
        let (backup, state) =
            (must("backup", self.engine().backup())?, must("read", observe(self.engine()))?);
        restores_for(Purpose::Replacement, &backup, &state)
    }

    fn disturb(&mut self, salt: u8) {
        self.faulty = true;
        match salt {
            0..128 => _ = self.disk.0.leave_free(0),
            128..192 => self.arm((salt >> 2 & 15).into(), CHANGING, Fault::Errno(EIO)),
            _ => {
                let failures = [SyncFailure::KeptClean, SyncFailure::Reverted];
                self.arm(
                    (salt >> 2 & 3).into(),
                    SYNCS,
                    Fault::FailSync(failures[usize::from(salt >> 4 & 1)]),
                );
            }
        }
    }

    /// Appends an entry that starts with the store's marker, and so looks like an envelope.
    fn append_marked(&mut self, salt: u8) {
        if let Some(dictionary) = dictionary(&self.disk.0.image()) {
            let acts = self.plan(salt & 1, |planner| planner.starting_with(&dictionary.marker()));
            self.batch(acts);
        }
    }
}

/// The dictionary in the first valid copy of the identity.
fn dictionary(image: &Image) -> Option<Dictionary> {
    image.read(identity::NAME)?.as_chunks::<SECOND_COPY>().0.iter().find_map(|copy| {
        match identity::decode(copy) {
            identity::Copy::Good { file, .. } => identity::dictionary(&file),
            _ => None,
        }
    })
}

/// The bytes that stand for `payload` in a segment: the envelope that has its CRC, or else the payload itself.
pub(super) fn stored_form<'a>(image: &Image, segment: &'a [u8], payload: &'a [u8]) -> &'a [u8] {
    let Some(dictionary) = dictionary(image) else { return payload };
    let starts = (0..segment.len()).map(|at| &segment[at..]).filter(|rest| dictionary.marks(rest));
    let mut envelopes =
        starts.flat_map(|rest| (envelope::OVERHEAD..payload.len()).filter_map(|len| rest.get(..len)));
    let wanted = crc(0, payload);
    envelopes.find(|envelope| crc(0, envelope) == wanted).unwrap_or(payload)
}
