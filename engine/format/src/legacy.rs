//! The payload checksum of the first release, 948f855.
//!
//! Its segments have today's layout, but each payload's CRC is seeded differently, and nothing in a segment says so. The
//! identity file does: in a store that this release created, a payload is valid under either checksum. Writers always
//! use the current one.

use crate::checksum::{crc, mix, seed};
use crate::record::Name;

/// Which payload checksums a store may contain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Checksums {
    /// Only [`Name::checksum`].
    #[default]
    Current,
    /// That one, or the checksum of release 948f855.
    CurrentOrLegacy,
}

impl Checksums {
    /// Whether `sum` is a checksum of `payload` under this name, in the segment with this salt.
    #[must_use]
    #[inline]
    pub fn verify(self, name: &Name, salt: u64, payload: &[u8], sum: u32) -> bool {
        name.checksum(salt, payload) == sum
            || (self == Self::CurrentOrLegacy && legacy_checksum(name, salt, payload) == sum)
    }
}

fn legacy_checksum(name: &Name, salt: u64, payload: &[u8]) -> u32 {
    let fields = [name.group.0, name.incarnation.0, name.id.index.0, name.id.term.0, name.kind as u64];
    crc(seed(fields.into_iter().fold(salt, mix)), payload)
}
