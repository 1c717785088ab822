//! A merged segment: the live entries of several, and no state.
//!
//! I own what tells it from others, and how large it gets. I do not know which entries are live (see log).

use crate::frame::{HEADER_LEN, twin_distance};
use crate::layout::Field;
use crate::segment::{ENTRY_LEN, Header, RUN_LEN, TrailerBytes};
use crate::space::{ECHO, RECORD};
use crate::types::{END, Position};

/// The name of a merged segment until it is whole.
pub const NEW_NAME: &str = "merge.new";
/// What its header says that a recovery wrote again. No walk comes so far, so the log never ends in it.
pub const RECOVERED_TO: Position = Position(END - 1);
/// What an entry weighs besides its bytes: its row of the entry table, its length and checksum in a directory.
pub const ENTRY_WEIGHT: u64 = ENTRY_LEN as u64 + RECORD - ECHO;
/// What a run weighs besides its entries: its row of the run table, its name in a directory and in an echo.
pub const RUN_WEIGHT: u64 = RUN_LEN as u64 + 2 * ECHO;

impl Header {
    /// Whether it is that of a merged segment.
    #[must_use]
    pub fn is_merged(&self) -> bool {
        self.recovered_to == RECOVERED_TO
    }
}

/// The merged segments of a store.
#[derive(Clone, Copy, Debug)]
pub struct Merged {
    /// Bytes in a whole segment.
    pub size: u64,
    /// The alignment unit in bytes.
    pub unit: u64,
}

impl Merged {
    /// A frame ends when its entries weigh so much.
    #[must_use]
    pub fn frame(self) -> u64 {
        (self.size / 16).clamp(2 * self.unit, 1 << 20)
    }

    /// Bytes that its file has at most, if its entries and runs weigh so much.
    #[must_use]
    pub fn bound(self, weight: u64) -> u64 {
        let start = 2 * self.unit + twin_distance(self.unit);
        let frames = (weight / self.frame() + 1) * (HEADER_LEN as u64 + 2 * ECHO + self.unit);
        start + weight + frames + TrailerBytes::LEN as u64 + self.unit
    }
}
