//! Writes and reads the map one record at a time, so that a snapshot is never in memory as a whole.
//!
//! The bytes are postcard's encoding of the map's fields in order, which must never change.

use std::io::{self, Read, Write};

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

/// Keeps the error of a read, which postcard reports as the end of the data.
struct Watched<R> {
    input: R,
    error: Option<io::Error>,
}

impl<R: Read> Read for Watched<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.input.read(buffer).map_err(|error| self.error.insert(error).kind().into())
    }
}

impl Map {
    pub(crate) fn write_to(&self, out: &mut impl Write) -> postcard::Result<()> {
        postcard::to_io(&(self.changes, self.bytes, self.records.len()), &mut *out)?;
        self.records.iter().try_for_each(|(key, Record { created, modified, version, value })| {
            postcard::to_io(&(Slice(key), created, modified, version, Slice(value)), &mut *out).map(drop)
        })
    }

    pub(crate) fn read_from(input: &mut impl Read) -> io::Result<Self> {
        let mut input = Watched { input, error: None };
        Self::decode_from(&mut input).map_err(|e| input.error.unwrap_or_else(|| io::Error::other(e)))
    }

    fn decode_from(input: &mut impl Read) -> postcard::Result<Self> {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails once, and is then empty.
    struct Flaky(Option<io::Error>);

    impl Read for Flaky {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            self.0.take().map_or(Ok(0), Err)
        }
    }

    #[test]
    fn a_failed_read_is_reported_with_its_cause() {
        let read = Map::read_from(&mut Flaky(Some(io::Error::other("too many open files"))));
        assert!(read.is_err_and(|e| e.to_string() == "too many open files"));
    }
}
