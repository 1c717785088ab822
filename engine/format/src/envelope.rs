//! The envelope that holds a compressed entry, and the dictionary that is needed to open it.
//!
//! A payload is an envelope if it starts with the store's marker. An envelope has the same CRC-32 as the entry's original
//! bytes, so a stored checksum verifies both forms: a peer's copy can be checked without compressing it the same way.

use crate::checksum::{crc_suffix, plain_crc};

/// The length of a marker.
pub const MARKER_LEN: usize = 8;
/// The bytes of an envelope besides its body: the marker, the method and the four bytes that adjust the CRC.
pub const OVERHEAD: usize = MARKER_LEN + 1 + 4;
/// The longest entry that may be compressed. A reader never allocates more than this for a length that a frame claims.
pub const MAX_COMPRESSED_ENTRY: usize = 16 << 20;
/// The longest dictionary that fits a copy of the identity.
pub const MAX_DICTIONARY: usize = 4008;

/// How the body of an envelope is encoded. The discriminants are stored on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[repr(u8)]
pub enum Method {
    /// The entry itself, which happens to start with the marker.
    Stored = 0,
    /// A zstd frame without its magic number, followed by any padding.
    Zstd = 1,
}

/// Identifies a dictionary in the frames and footers that are written once it is durable. A reader can then tell that
/// its identity file is outdated, and does not mistake envelopes for entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct DictionaryTag(pub(crate) u16);

impl DictionaryTag {
    /// No dictionary is recorded.
    pub const NONE: Self = Self(0);
}

/// What a store's compressed entries depend on. It never changes once the store has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dictionary {
    marker: [u8; MARKER_LEN],
    bytes: Vec<u8>,
}

impl Dictionary {
    /// Returns `None` unless `bytes` has from 1 to [`MAX_DICTIONARY`] bytes.
    #[must_use]
    pub fn new(marker: [u8; MARKER_LEN], bytes: Vec<u8>) -> Option<Self> {
        (1..=MAX_DICTIONARY).contains(&bytes.len()).then_some(Self { marker, bytes })
    }

    /// The random bytes with which every envelope of the store starts.
    #[must_use]
    pub fn marker(&self) -> [u8; MARKER_LEN] {
        self.marker
    }

    /// The tag, which is never [`DictionaryTag::NONE`].
    #[must_use]
    pub fn tag(&self) -> DictionaryTag {
        DictionaryTag(u16::from_le_bytes([self.marker[0], self.marker[1]]).max(1))
    }

    /// The zstd dictionary.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Whether a payload starts with the marker.
    #[must_use]
    #[inline]
    pub fn marks(&self, payload: &[u8]) -> bool {
        payload.first_chunk() == Some(&self.marker)
    }

    /// Replaces the contents of `out` with the envelope of `original`, whose encoding is `body`.
    pub fn wrap(&self, method: Method, body: &[u8], original: &[u8], out: &mut Vec<u8>) {
        out.clear();
        out.extend_from_slice(&self.marker);
        out.push(method as u8);
        out.extend_from_slice(body);
        let adjustment = crc_suffix(plain_crc(out), plain_crc(original), 4);
        out.extend_from_slice(&adjustment);
    }
}

/// The method and body of an envelope. `None` if it is too short or the method is unknown.
#[must_use]
pub fn unwrap(envelope: &[u8]) -> Option<(Method, &[u8])> {
    let (method, rest) = envelope.get(MARKER_LEN..)?.split_first()?;
    let method = [Method::Stored, Method::Zstd].into_iter().find(|known| *known as u8 == *method)?;
    Some((method, rest.split_last_chunk::<4>()?.0))
}

/// Whether `original` is what the envelope was made from, as far as a CRC-32 can tell.
#[must_use]
pub fn matches(envelope: &[u8], original: &[u8]) -> bool {
    plain_crc(envelope) == plain_crc(original)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_envelope_has_the_crc_of_the_original() {
        let dictionary = Dictionary::new(*b"a marker", vec![1]).unwrap();
        let mut envelope = Vec::new();
        dictionary.wrap(Method::Zstd, b"body", b"the original", &mut envelope);
        assert_eq!(envelope.len(), OVERHEAD + 4);
        assert!(dictionary.marks(&envelope) && !dictionary.marks(b"a mark"));
        assert!(matches(&envelope, b"the original") && !matches(&envelope, b"another"));
        assert_eq!(unwrap(&envelope), Some((Method::Zstd, &b"body"[..])));
        assert_eq!(unwrap(&envelope[..OVERHEAD - 1]), None);
        envelope[MARKER_LEN] = 2;
        assert_eq!(unwrap(&envelope), None);
    }
}
