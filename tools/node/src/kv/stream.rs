//! Writes and reads the map one record at a time, so that a snapshot is never in memory as a whole.
//!
//! The bytes are postcard's encoding of the map's fields in order, which must never change.

use std::io::{Read, Write};

use serde::{Serialize, Serializer};

use super::{Map, Record};
use crate::admission::MAX_REQUEST_BYTES;

/// Encoded like a sequence of bytes, but copied at once.
struct Slice<'a>(&'a [u8]);

impl Serialize for Slice<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_bytes(self.0)
    }
}

impl Map {
    pub(crate) fn write_to(&self, out: &mut impl Write) -> postcard::Result<()> {
        postcard::to_io(&(self.changes, self.bytes, self.records.len()), &mut *out)?;
        self.records.iter().try_for_each(|(key, Record { created, modified, version, value })| {
            postcard::to_io(&(Slice(key), created, modified, version, Slice(value)), &mut *out).map(drop)
        })
    }

    pub(crate) fn read_from(input: &mut impl Read) -> postcard::Result<Self> {
        // A key and its value came in one request.
        let mut buffer = vec![0; MAX_REQUEST_BYTES];
        let (changes, bytes, count): (_, _, usize) = postcard::from_io((&mut *input, &mut buffer))?.0;
        let mut map = Self { changes, bytes, ..Self::default() };
        for _ in 0..count {
            let (key, created, modified, version, value): (&[u8], _, _, _, &[u8]) =
                postcard::from_io((&mut *input, &mut buffer))?.0;
            map.records.insert(key.into(), Record { created, modified, version, value: value.into() });
        }
        Ok(map)
    }
}
