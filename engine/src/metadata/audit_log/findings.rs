//! Keeps known corruption in the audit log, whose ring would otherwise overwrite it. Does no I/O.
//!
//! An open verifies every file that an event in the ring calls corrupt. While any group is blocked, such an event is
//! therefore repeated before the ring reaches it. If there are too many files for that, one event stands for all files.

use std::collections::BTreeMap;

use super::{Act, Event, Evidence, SLOTS};
use crate::failpoints::capacity;

/// The text of the finding that stands for all files, and of the repair that withdraws it.
const ALL_FILES: &str = "all files";
/// The most files that are listed one by one. Their repetitions take at most half of the ring.
const MAX_FILES: usize = SLOTS as usize / 4;

/// The files that may be corrupt, each with its latest finding and that event's number (0 until it is written).
#[derive(Clone, Debug, Default)]
pub(crate) struct Findings(BTreeMap<String, (u64, Event)>);

impl Findings {
    /// `reached` is the newest event that the high-water file records. If events are lost, any file may be corrupt.
    pub(crate) fn of(log: &Evidence, reached: u64) -> Self {
        let mut findings = Self::default();
        log.events.iter().for_each(|noted| findings.record(&noted.event, noted.sequence));
        if log.missing || !log.gone.is_empty() || log.newest() < reached {
            findings.record(&Event::new(Act::Found, ALL_FILES, 0..0), 0);
        }
        findings
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn suspects(&self, path: &str) -> bool {
        self.0.contains_key(ALL_FILES) || self.0.contains_key(path)
    }

    /// Takes an event into account. A repair counts as a finding, because it is recorded before it succeeds.
    pub(super) fn record(&mut self, event: &Event, sequence: u64) {
        match event.act {
            Act::Mended if event.text == ALL_FILES => self.0.clear(),
            Act::Found | Act::Restored | Act::RestoredChunk => {
                if event.text == ALL_FILES {
                    self.0.clear();
                }
                if !self.0.contains_key(ALL_FILES) {
                    self.0.insert(event.text.clone(), (sequence, Event { act: Act::Found, ..event.clone() }));
                }
            }
            _ => {}
        }
    }

    /// A finding that must be written before any other event follows the one numbered `newest`.
    pub(super) fn due(&self, newest: u64) -> Option<Event> {
        if self.0.len() > capacity("files with findings", 1..=MAX_FILES) {
            return Some(Event::new(Act::Found, ALL_FILES, 0..0));
        }
        let (sequence, event) = self.0.values().min_by_key(|(sequence, _)| *sequence)?;
        (*sequence == 0 || sequence + SLOTS / 2 <= newest).then(|| event.clone())
    }

    /// Stops repeating the findings. Returns the event to write if later opens would otherwise verify all files.
    pub(super) fn clear(&mut self) -> Option<Event> {
        let (sequence, _) = std::mem::take(&mut self.0).remove(ALL_FILES)?;
        (sequence > 0).then(|| Event::new(Act::Mended, ALL_FILES, 0..0))
    }
}
