//! The scoreboard rows for application records: crashes, errors and a full disk, and then corruption.

use super::{Row, Size, sequences};
use crate::images::flip;
use crate::sweeps::media::{self, Known};
use crate::tally::Piece;

/// What follows the first record: each way in which a state header or footer takes over, and a second change.
const AFTER: [&str; 6] = [
    "rotate.0,rotate.1,compact.6,compact.7,maintain.0",
    "append.0,reopen.0,record.4",
    "close.0,record.8",
    "scatter.2,merge.0",
    "backup.5",
    "group.0,record.12,group.2",
];

pub(super) fn crashes(row: &mut Row, size: Size, piece: &Piece) {
    row.what = "set, overwritten, deleted and refused; on a full disk and with failing calls; then recycling, restarts, \
                a rewrite, a backup and group removal; power loss at every step"
        .into();
    let first = row.seed.shifted(size.pick(2..4, 0..256), 256);
    let alone =
        (0..16).chain([112, 113]).chain(128..136).chain(192..200).map(|salt| format!("record.{salt}"));
    let followed = first.flat_map(|salt| AFTER.map(|after| format!("record.{salt},{after}")));
    let retried = (128..136).chain(192..200).map(|salt| format!("record.{salt},record.2"));
    sequences(row, piece, alone.chain(followed).chain(retried));
}

pub(super) fn corruption(row: &mut Row, size: Size, piece: &Piece) {
    corrupt(row, size, piece, "application records", &Known::with_records());
}

/// Corrupts bits, sectors and files of a store that has the described contents.
pub(super) fn corrupt(row: &mut Row, size: Size, piece: &Piece, contents: &str, known: &Known) {
    let (stride, longest) = size.pick((61, 1), (1, 16));
    row.what = format!(
        "in a store with {contents}, 1 bit in {stride} flipped; sectors zeroed, filled with ones, stale, or \
         misdirected in runs of 1 to {longest}; whole files damaged"
    );
    let image = &known.image;
    let pages =
        image.files.iter().flat_map(|(name, file)| file.pages.from(0).map(move |(page, _)| (name, page)));
    let bits = pages.flat_map(|(name, page)| (0..4096).map(move |bit| (name, page as u64 * 4096 + bit)));
    let flips = bits
        .skip(row.seed.offset(stride))
        .step_by(stride)
        .map(|(name, bit)| (format!("bit {bit} of {name}"), flip(image, name, bit)));
    let files = media::damaged_files(known).into_iter().map(|damage| (damage.what.clone(), damage.on(image)));
    let all = flips.chain(files).chain(media::damaged_sectors(known, longest));
    row.run(piece, all, |_, (what, image)| known.probe_all_readers(image).tally(&what));
}
