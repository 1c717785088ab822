//! Writes and reads the map one record at a time, so that a snapshot is never in memory as a whole.
//!
//! The bytes are postcard's encoding of the map's fields in order, which must never change.

use std::convert::Infallible;
use std::io::{self, Read, Write};

use postcard::de_flavors::Flavor;
use postcard::{DecodeError, Deserializer, DeserializerError};
use serde::{Deserialize, Serialize, Serializer};

use super::{Map, Record};
use crate::admission::MAX_REQUEST_BYTES;

/// Encoded like a sequence of bytes, but copied at once.
struct Slice<'a>(&'a [u8]);

impl Serialize for Slice<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_bytes(self.0)
    }
}

/// Lets postcard decode from a reader. Byte strings are borrowed from `scratch`, which bounds their total length.
struct Input<'a, R> {
    reader: R,
    scratch: &'a mut [u8],
}

impl<'a, R: Read> Flavor<'a> for Input<'a, R> {
    type Remainder = ();
    type PopError = io::Error;
    type FinalizeError = Infallible;

    fn pop(&mut self) -> io::Result<u8> {
        let mut byte = [0];
        self.reader.read_exact(&mut byte)?;
        Ok(byte[0])
    }

    fn try_take_n(&mut self, len: usize) -> io::Result<&'a [u8]> {
        let too_long = || io::Error::new(io::ErrorKind::InvalidData, "a record is longer than any request");
        let bytes = self.scratch.split_off_mut(..len).ok_or_else(too_long)?;
        self.reader.read_exact(bytes)?;
        Ok(bytes)
    }

    fn finalize(self) -> Result<(), Infallible> {
        Ok(())
    }
}

fn read<'a, T: Deserialize<'a>>(reader: impl Read, scratch: &'a mut [u8]) -> io::Result<T> {
    T::deserialize(&mut Deserializer::from_flavor(Input { reader, scratch })).map_err(|error| match error {
        DeserializerError::Decode(DecodeError::Pop(cause)) => cause,
        other => io::Error::new(io::ErrorKind::InvalidData, other),
    })
}

fn write(out: &mut impl Write, value: &impl Serialize) -> io::Result<()> {
    out.write_all(&postcard::to_vec(value).map_err(io::Error::other)?)
}

impl Map {
    pub(crate) fn write_to(&self, out: &mut impl Write) -> io::Result<()> {
        write(out, &(self.changes, self.bytes, self.records.len()))?;
        self.records.iter().try_for_each(|(key, Record { created, modified, version, value })| {
            write(out, &(Slice(key), created, modified, version, Slice(value)))
        })
    }

    pub(crate) fn read_from(input: &mut impl Read) -> io::Result<Self> {
        // A key and its value came in one request.
        let mut scratch = vec![0; MAX_REQUEST_BYTES];
        let (changes, bytes, count): (_, _, usize) = read(&mut *input, &mut scratch)?;
        let mut map = Self { changes, bytes, ..Self::default() };
        for _ in 0..count {
            let (key, created, modified, version, value): (&[u8], _, _, _, &[u8]) =
                read(&mut *input, &mut scratch)?;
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
