//! The marker and size bounds of a merged segment, which is the output of a segment rewrite. It holds the
//! live entries of its sources and no group state.

use crate::frame::{HEADER_LEN, twin_distance};
use crate::layout::Field;
use crate::segment::{ENTRY_LEN, Header, RUN_LEN, TrailerBytes};
use crate::space::{ECHO, RECORD};
use crate::types::{END, Position};

/// The temporary name of a merged segment.
pub const NEW_NAME: &str = "merge.new";
/// The `recovered_to` of a merged segment. No scan reaches it, so recovery never takes one for the newest
/// segment.
pub const RECOVERED_TO: Position = Position(END - 1);
/// An entry's overhead: its row in the entry table, and its length and checksum in the record index.
pub const ENTRY_WEIGHT: u64 = ENTRY_LEN as u64 + RECORD - ECHO;
/// A run's overhead: its row in the run table, and its name in two record indexes.
pub const RUN_WEIGHT: u64 = RUN_LEN as u64 + 2 * ECHO;

impl Header {
    /// Whether this is the header of a merged segment.
    #[must_use]
    pub fn is_merged(&self) -> bool {
        self.recovered_to == RECOVERED_TO
    }
}

/// Computes size bounds for a store's merged segments.
#[derive(Clone, Copy, Debug)]
pub struct Merged {
    /// The length of a full-size segment.
    pub size: u64,
    /// The alignment unit in bytes.
    pub unit: u64,
}

impl Merged {
    /// The size of entries, with overhead, at which a frame is cut.
    #[must_use]
    pub fn frame(self) -> u64 {
        (self.size / 16).clamp(2 * self.unit, 1 << 20)
    }

    /// An upper bound on the file's length. `weight` is the size of its entries and runs, with overhead.
    #[must_use]
    pub fn bound(self, weight: u64) -> u64 {
        let start = 2 * self.unit + twin_distance(self.unit);
        let frames = (weight / self.frame() + 1) * (HEADER_LEN as u64 + 2 * ECHO + self.unit);
        start + weight + frames + TrailerBytes::LEN as u64 + self.unit
    }
}
