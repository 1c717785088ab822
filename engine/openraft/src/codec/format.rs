//! The bytes of the exact format, and the writer that produces them.
//!
//! A payload is [`MARKER`], a [`Style`] byte and one value. A value starts with a tag byte. Its high four bits are
//! the kind. Its low four bits are a number: 0 to 10 stand for themselves, and 11 to 15 mean that the number follows in
//! 1, 2, 4, 8 or 16 little-endian bytes. Kind 15 has no number; its tags are listed one by one.
//!
//! A struct is a map from field names to values, and a tuple is a sequence. A unit variant is its name, and any other
//! variant is a map with one entry, from its name to its content. These are the shapes that serde expects when it
//! buffers a value for `flatten` or for an untagged or internally tagged enum.

use serde::Serialize;
use serde::de::value::Error;

use super::ser::{Sink, Walker};

/// The first byte of a payload. MessagePack never uses it.
pub(super) const MARKER: u8 = 0xc1;

/// How many sequences, maps, `Some`s and newtypes may enclose a value. This bounds the decoder's stack.
pub(super) const MAX_DEPTH: usize = 1024;

// Kinds whose number is the value. Signed integers are zigzag-encoded.
pub(super) const U8: u8 = 0x00;
pub(super) const U16: u8 = 0x10;
pub(super) const U32: u8 = 0x20;
pub(super) const U64: u8 = 0x30;
pub(super) const U128: u8 = 0x40;
pub(super) const I8: u8 = 0x50;
pub(super) const I16: u8 = 0x60;
pub(super) const I32: u8 = 0x70;
pub(super) const I64: u8 = 0x80;
pub(super) const I128: u8 = 0x90;
pub(super) const CHAR: u8 = 0xa0;
// Kinds whose number is the count of the bytes that follow.
pub(super) const STR: u8 = 0xb0;
pub(super) const BYTES: u8 = 0xc0;
/// A sequence whose elements are all `u8`, such as a `Vec<u8>`.
pub(super) const BYTE_SEQ: u8 = 0xd0;
// Tags without a number.
pub(super) const UNIT: u8 = 0xf0;
pub(super) const FALSE: u8 = 0xf1;
pub(super) const TRUE: u8 = 0xf2;
pub(super) const NONE: u8 = 0xf3;
/// One value follows.
pub(super) const SOME: u8 = 0xf4;
/// One value follows. Only [`Style::Explicit`] writes it.
pub(super) const NEWTYPE: u8 = 0xf5;
/// Four little-endian bytes follow.
pub(super) const F32: u8 = 0xf6;
/// Eight little-endian bytes follow.
pub(super) const F64: u8 = 0xf7;
/// Values follow, then [`END`].
pub(super) const SEQ: u8 = 0xf8;
/// Keys and values follow in turn, then [`END`].
pub(super) const MAP: u8 = 0xf9;
pub(super) const END: u8 = 0xfa;

/// The largest number that fits in a tag.
pub(super) const MAX_INLINE: u8 = 10;

/// How a value is presented. No single style brings every value back, so the codec tries them in this order.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Style {
    /// `is_human_readable` is false.
    Compact = 0,
    /// `is_human_readable` is true, as it always is while serde deserializes a value that it has buffered.
    /// Integers in map keys are widened to `u64` where they fit, since a buffered `flatten` rejects most other kinds.
    Readable = 1,
    /// As `Readable`, but newtypes are marked and unit variants are maps. An untagged enum can then distinguish them
    /// from their content and from strings.
    Explicit = 2,
}

pub(super) fn is_exact(payload: &[u8]) -> bool {
    payload.first() == Some(&MARKER)
}

pub(super) fn to_vec(value: &impl Serialize, style: Style) -> Result<Vec<u8>, Error> {
    let mut out = Vec::with_capacity(128);
    out.extend([MARKER, style as u8]);
    let mut walker = Walker::new(Writer { out, run: None }, style);
    value.serialize(&mut walker)?;
    Ok(walker.sink.out)
}

struct Writer {
    out: Vec<u8>,
    /// Where the innermost sequence's content starts, while it has held only `u8`s. They are written without tags.
    run: Option<usize>,
}

impl Writer {
    /// Gives the bytes of a run their tags, because an element of another kind follows.
    fn break_run(&mut self) {
        if let Some(start) = self.run.take() {
            for byte in self.out.split_off(start) {
                self.number(U8, byte.into());
            }
        }
    }
}

impl Sink for Writer {
    type Open = ();

    #[inline]
    fn byte(&mut self, byte: u8) {
        if self.run.is_some() { self.out.push(byte) } else { self.number(U8, byte.into()) }
    }

    fn number(&mut self, kind: u8, number: u128) {
        self.break_run();
        if number <= u128::from(MAX_INLINE) {
            return self.out.push(kind | number as u8);
        }
        let width = (number.ilog2() / 8 + 1).next_power_of_two();
        self.out.push(kind | (MAX_INLINE + 1 + width.ilog2() as u8));
        self.out.extend_from_slice(&number.to_le_bytes()[..width as usize]);
    }

    fn blob(&mut self, kind: u8, bytes: &[u8]) {
        self.number(kind, bytes.len() as u128);
        self.out.extend_from_slice(bytes);
    }

    fn tag(&mut self, tag: u8, bytes: &[u8]) {
        self.break_run();
        self.out.push(tag);
        self.out.extend_from_slice(bytes);
    }

    fn open(&mut self, tag: u8) {
        self.tag(tag, &[]);
        self.run = (tag == SEQ).then_some(self.out.len());
    }

    fn close(&mut self, (): ()) {
        let Some(start) = self.run.take() else { return self.out.push(END) };
        // The run's header takes the place of the sequence's tag.
        let end = self.out.len();
        self.number(BYTE_SEQ, (end - start) as u128);
        let header = self.out.len() - end;
        self.out[start..].rotate_right(header);
        self.out.remove(start - 1);
    }
}
