//! The format of `HIGHWATER`, which records how far the log had durably come at the last open, rotation or
//! close. It lets recovery detect that the end of the log is missing.
//!
//! The file has two slots 4 KiB apart, and the higher valid one counts.

use crate::checksum::{holds, seal};
use crate::layout::{Field, layout};
use crate::types::{END, Epoch, Position, SegmentId};

/// The file's name.
pub const NAME: &str = "HIGHWATER";
/// Where the second slot starts.
pub const SECOND_SLOT: u64 = 4096;
/// The file's length.
pub const FILE_LEN: u64 = 8192;

const MAGIC: [u8; 8] = *b"SEAWHIGH";

layout! {
    /// A durable point of the store's progress.
    #[derive(Default, PartialOrd, Ord)]
    pub struct HighWater {
        /// The newest epoch.
        pub epoch: Epoch,
        /// The newest segment.
        pub segment: SegmentId,
        /// The last position that was durable.
        pub position: Position,
        /// The sequence number of the newest event in the audit log.
        pub evidence: u64,
    }
}

layout! {
    /// The bytes of a slot.
    pub struct SlotBytes {
        /// `SEAWHIGH`.
        magic: [u8; 8],
        /// The store.
        store: [u8; 16],
        high: HighWater,
        /// CRC-32 of the preceding bytes.
        crc: u32,
    }
}

const _: () = assert!(SlotBytes::LEN <= 512, "a slot is within a sector");
const _: () = assert!(SECOND_SLOT >= 4096, "no page holds both slots");
const _: () = assert!(SECOND_SLOT + SlotBytes::LEN as u64 <= FILE_LEN, "the file holds both slots");

impl HighWater {
    /// The bytes of a slot.
    #[must_use]
    pub fn encode(&self, store: &[u8; 16]) -> [u8; SlotBytes::LEN] {
        let mut raw = [0; SlotBytes::LEN];
        SlotBytes { magic: MAGIC, store: *store, high: *self, crc: 0 }.put(&mut &mut raw[..]);
        seal(&mut raw, 0);
        raw
    }

    /// Decodes a slot; `None` unless it is valid and belongs to this store.
    #[must_use]
    pub fn decode(raw: &[u8; SlotBytes::LEN], store: &[u8; 16]) -> Option<Self> {
        let SlotBytes { magic, store: found, high, .. } = Field::take(&mut &raw[..])?;
        let ours = (magic, found) == (MAGIC, *store) && holds(raw, 0);
        let numbers = [high.epoch.0, high.segment.0, high.position.0, high.evidence];
        (ours && numbers.iter().all(|n| *n < END)).then_some(high)
    }
}
