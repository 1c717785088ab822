//! The scoreboard rows for compressed entries: crashes, errors and a full disk, and then corruption.

use super::records::corrupt;
use super::{Row, Size, sequences};
use crate::sweeps::media::Known;
use crate::tally::Piece;

/// What follows the first compressed entries: each way in which they are copied, repaired or read by another handle.
const AFTER: [&str; 8] = [
    "rotate.0,rotate.1,compact.6,compact.7,maintain.0",
    "reopen.0,compress.98,compress.3",
    "close.0,overwrite.1,compress.1",
    "scatter.2,merge.0",
    "commit.3,backup.5",
    "rot.146,maintain.0",
    "rot.128,reopen.0,rot.129,reopen.0",
    "record.0,reopen.0",
];

pub(super) fn crashes(row: &mut Row, size: Size, piece: &Piece) {
    row.what = "the dictionary is stored, also on a full disk and with failing calls; then recycling, restarts with and \
                without compression, a rewrite, a backup and repairs; power loss at every step"
        .into();
    let faults = || [112].into_iter().chain((128..160).step_by(4)).chain((192..224).step_by(4));
    let alone = (0..4).chain([64, 67]).chain(faults()).map(|salt| format!("compress.{salt}"));
    let first = row.seed.shifted(size.pick(1..2, 0..256), 256);
    let followed = first.flat_map(|salt| AFTER.map(|after| format!("compress.{salt},{after}")));
    let retried = faults().map(|salt| format!("compress.{salt},compress.2"));
    let reopened = faults().map(|salt| format!("compress.0,reopen.0,compress.{salt}"));
    sequences(row, piece, alone.chain(followed).chain(retried).chain(reopened));
}

pub(super) fn corruption(row: &mut Row, size: Size, piece: &Piece) {
    corrupt(row, size, piece, "compressed entries", &Known::compressed());
}
