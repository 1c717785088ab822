//! Random corruption of one file: flipped bits, zeroed, stale or misdirected sectors, changed lengths and boundary
//! values.

use std::ops::Range;

use seawall::vfs::mem::{Content, Image, PAGE};

use crate::images::{extend, flip_bit, overwrite, sectors};
use crate::random::Random;

/// Boundary values for lengths, counts and positions.
const EDGES: [u64; 15] =
    [0, 1, 2, 127, 128, 511, 512, 4096, 1 << 31, !0 >> 32, 1 << 62, !0 >> 1, 1 << 63, !0 - 1, !0];

/// Changes some bytes of a range: a bit, a byte, or a number of 1 to 8 bytes.
pub(super) fn poke(random: &mut Random, bytes: &mut [u8], range: Range<usize>) {
    let range = range.start..range.end.min(bytes.len());
    if range.is_empty() {
        return;
    }
    let at = range.start + random.index(range.len());
    match random.below(4) {
        0 => bytes[at] ^= 1 << random.below(8),
        1 => bytes[at] = random.byte(),
        2 => {
            let value = random.pick(&EDGES).to_le_bytes();
            let width = [1, 2, 4, 8][random.index(4)].min(range.end - at);
            bytes[at..at + width].copy_from_slice(&value[..width]);
        }
        _ => bytes[at] = bytes[at].wrapping_add(if random.below(2) == 0 { 1 } else { 255 }),
    }
}

/// Picks a used sector of the file, or any sector if none is used.
fn used_sector(random: &mut Random, content: &Content) -> usize {
    let used: Vec<usize> = content.pages.from(0).map(|(n, _)| n).collect();
    let all = usize::try_from(content.len).expect("a small file").div_ceil(PAGE);
    if used.is_empty() { random.index(all.max(1)) } else { *random.pick(&used) }
}

/// Applies one random fault to a file. Stale and misdirected sectors come from `others`.
pub(super) fn damage(random: &mut Random, file: &str, content: &mut Content, others: &[&Image]) {
    let sector = used_sector(random, content);
    match random.below(9) {
        0 => flip(random, content, sector),
        1 => overwrite(content, sector, &[0; PAGE]),
        2 => overwrite(content, sector, &[0xff; PAGE]),
        3 => {
            if let Some(older) = random.pick(others).files.get(file) {
                overwrite(content, sector, &sectors(older, sector, 1));
            }
        }
        4 | 5 => {
            let files = &random.pick(others).files;
            let from = files.values().nth(random.index(files.len())).expect("one of the files");
            let source = used_sector(random, from);
            let bytes = sectors(from, source, 1 + random.index(4));
            overwrite(content, sector, &bytes);
        }
        6 => content.set_len(random.below(content.len.max(1))),
        7 => {
            let most = *random.pick(&[600, 20_000]);
            let more = 1 + random.below(most);
            extend(content, more, *random.pick(&[0, 0xa5, 0xff]));
        }
        _ => (0..=random.below(16)).for_each(|_| flip(random, content, sector)),
    }
}

fn flip(random: &mut Random, content: &mut Content, sector: usize) {
    let at = (sector * PAGE) as u64 + random.below(PAGE as u64);
    flip_bit(content, at * 8 + random.below(8));
}
