//! Frames with known damage: correcting one flipped bit, and encoding entries whose payload is lost.

use super::{Encoded, HEADER_LEN, Header, Place, believe, dictionary_tag, put_header};
use crate::checksum::{crc, flipped_bit, seed};
use crate::record::{put_items, take_items};

/// Makes the header at the start of `bytes` valid by flipping at most one bit, and returns it.
pub fn correct_header(bytes: &mut [u8], place: &Place, offset: u32) -> Option<Header> {
    let raw = bytes.first_chunk_mut::<HEADER_LEN>()?;
    let valid =
        |raw: &[u8; HEADER_LEN]| raw.starts_with(&super::MAGIC).then(|| believe(raw, place, offset))?;
    valid(raw).or_else(|| {
        (0..8 * HEADER_LEN).find_map(|bit| {
            let mut flipped = *raw;
            flipped[bit / 8] ^= 1 << (bit % 8);
            valid(&flipped).inspect(|_| *raw = flipped)
        })
    })
}

/// Flips the one bit, if there is one, that makes a batch frame's record indexes pass their checksum.
pub fn correct_index(bytes: &mut [u8], header: &Header, salt: u64) {
    let Some(indexes) = bytes.get_mut(HEADER_LEN..header.payload().start) else { return };
    if let Some(bit) = flipped_bit(crc(seed(salt), indexes) ^ header.content_crc, indexes.len()) {
        indexes[bit / 8] ^= 1 << (bit % 8);
    }
}

impl Encoded {
    /// Replaces the payload checksums of some records, each given by its number in the frame. Those records then fail
    /// verification, which is how a rewritten segment keeps an entry whose payload is lost.
    pub fn replace_checksums(&mut self, checksums: &[(usize, u32)], salt: u64) {
        let index = HEADER_LEN..HEADER_LEN + self.header.directory_len as usize;
        let mut items = take_items(&self.bytes[index.clone()], false).expect("it was just encoded");
        checksums.iter().for_each(|(n, checksum)| self.directory.sizes[*n].1 = *checksum);
        let sizes = items.iter_mut().flat_map(|item| &mut item.sizes);
        sizes.zip(&self.directory.sizes).for_each(|(size, new)| *size = *new);
        let mut coded = Vec::new();
        put_items(&mut coded, &items, false);
        self.bytes[index].copy_from_slice(&coded);
        self.header.content_crc = crc(seed(salt), &self.bytes[HEADER_LEN..self.header.payload().start]);
        let tag = dictionary_tag(&self.bytes);
        put_header(&mut self.bytes, &self.header, tag, salt);
    }
}
