//! Changes bits and sectors of a disk image.

use seawall::vfs::mem::{Content, Image, PAGE};

/// Returns a copy of the image with one file modified.
#[must_use]
pub fn changed(image: &Image, file: &str, change: impl FnOnce(&mut Content)) -> Image {
    let mut image = image.clone();
    change(image.files.get_mut(file).expect("a file of the image"));
    image
}

/// Returns a copy of the image with one bit flipped.
#[must_use]
pub fn flip(image: &Image, file: &str, bit: u64) -> Image {
    changed(image, file, |content| flip_bit(content, bit))
}

/// Flips one bit, if it is within the file.
pub fn flip_bit(content: &mut Content, bit: u64) {
    let mut value = [0];
    if content.read(bit / 8, &mut value) == 1 {
        content.write(bit / 8, &[value[0] ^ 1 << (bit % 8)]);
    }
}

/// Makes a file longer by `more` bytes of one value.
pub fn extend(content: &mut Content, more: u64, byte: u8) {
    let len = content.len;
    content.set_len(len + more);
    content.write(len, &vec![byte; usize::try_from(more).expect("a small file")]);
}

/// The bytes of whole sectors.
#[must_use]
pub fn sectors(content: &Content, sector: usize, count: usize) -> Vec<u8> {
    let mut bytes = vec![0; count * PAGE];
    content.read((sector * PAGE) as u64, &mut bytes);
    bytes
}

/// Writes whole sectors without making the file longer.
pub fn overwrite(content: &mut Content, sector: usize, bytes: &[u8]) {
    let at = (sector * PAGE) as u64;
    let room = usize::try_from(content.len.saturating_sub(at)).expect("a small file").min(bytes.len());
    content.write(at, &bytes[..room]);
}
