//! Converts file names to UTF-8 text and back.
//!
//! Each byte that is not valid UTF-8 maps to a private-use character in U+F780 to U+F7FF. The conversion is reversible,
//! except for names that already contain one of those characters.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

/// The code point to which an invalid byte's value is added.
const BASE: u32 = 0xF700;

/// Returns whether a path is relative and has no empty, `.` or `..` component and no NUL.
#[must_use]
pub fn is_plain(path: &str) -> bool {
    path.split('/').all(|part| !matches!(part, "" | "." | "..") && !part.contains('\0'))
}

/// Encodes a file name as text.
#[must_use]
pub fn text(name: &OsStr) -> String {
    let mut out = String::new();
    for chunk in name.as_bytes().utf8_chunks() {
        out.push_str(chunk.valid());
        let odd = chunk.invalid().iter().map(|byte| char::from_u32(BASE + u32::from(*byte)));
        out.extend(odd.map(|c| c.expect("a character of the private range")));
    }
    out
}

/// Decodes the output of [`text`].
#[must_use]
pub fn name(text: &str) -> OsString {
    let mut bytes = Vec::with_capacity(text.len());
    for c in text.chars() {
        match odd_byte(c) {
            Some(byte) => bytes.push(byte),
            None => bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    OsString::from_vec(bytes)
}

/// Returns the invalid byte that a character encodes, if any.
#[must_use]
pub fn odd_byte(c: char) -> Option<u8> {
    let odd = u32::from(c).checked_sub(BASE).and_then(|odd| u8::try_from(odd).ok());
    odd.filter(|byte| *byte >= 0x80)
}

/// Serde functions for paths that may not be valid UTF-8.
pub mod as_text {
    use std::path::{Path, PathBuf};

    use serde::{Deserialize, Deserializer, Serializer};

    /// Serialises a path as text.
    ///
    /// # Errors
    /// If the serialiser fails.
    pub fn serialize<S: Serializer>(path: &Path, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&super::text(path.as_os_str()))
    }

    /// Deserialises the output of `serialize`.
    ///
    /// # Errors
    /// If the value is not a string.
    pub fn deserialize<'d, D: Deserializer<'d>>(from: D) -> Result<PathBuf, D::Error> {
        String::deserialize(from).map(|text| super::name(&text).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_round_trips() {
        for bytes in [&b"plain"[..], "\u{e9}\u{4e16}".as_bytes(), b"\xff\xfe.db", b"a\x80b", b"\xc3"] {
            let original = OsStr::from_bytes(bytes);
            assert_eq!(name(&text(original)), original);
        }
    }
}
