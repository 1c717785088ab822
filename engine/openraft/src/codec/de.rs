//! The serde deserializer of the exact format.
//!
//! It allocates nothing, every value consumes input, and nesting is limited, so any bytes are decoded or refused in
//! bounded time, memory and stack. Like MessagePack, it lets a later version of a type add an `Option` or a newtype
//! around a field.

use serde::de::value::Error;
use serde::de::{self, Deserialize, DeserializeSeed, Error as _, Visitor};
use serde::forward_to_deserialize_any;

use super::format::{
    BYTE_SEQ, BYTES, CHAR, END, F32, F64, FALSE, I8, I16, I32, I64, I128, MAP, MARKER, MAX_DEPTH, MAX_INLINE,
    NEWTYPE, NONE, SEQ, SOME, STR, Style, TRUE, U8, U16, U32, U64, U128, UNIT,
};

type Result<T = ()> = std::result::Result<T, Error>;

/// `serde_json`'s `RawValue` asks for a newtype of this name, but serializes as a struct and accepts only a map.
const RAW_JSON: &str = "$serde_json::private::RawValue";

pub(super) fn from_slice<'de, T: Deserialize<'de>>(payload: &'de [u8]) -> Result<T> {
    let [MARKER, style, input @ ..] = payload else { return Err(truncated()) };
    if *style > Style::Explicit as u8 {
        return Err(Error::custom(format_args!(
            "payload style {style} is too new for this release: upgrade"
        )));
    }
    let mut decoder = Decoder { input, readable: *style != Style::Compact as u8, depth: 0 };
    let value = T::deserialize(&mut decoder)?;
    if decoder.input.is_empty() { Ok(value) } else { Err(Error::custom("bytes follow the payload's value")) }
}

fn truncated() -> Error {
    Error::custom("the payload ends inside a value")
}

fn too_many_elements() -> Error {
    Error::custom("a sequence or map has more elements than its type takes")
}

fn narrow<T: TryFrom<N>, N>(number: N) -> Result<T> {
    T::try_from(number).map_err(|_| Error::custom("a number is out of range for its kind"))
}

struct Decoder<'de> {
    input: &'de [u8],
    readable: bool,
    depth: usize,
}

impl<'de> Decoder<'de> {
    fn take(&mut self, count: usize) -> Result<&'de [u8]> {
        self.input.split_off(..count).ok_or_else(truncated)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let (array, rest) = self.input.split_first_chunk().ok_or_else(truncated)?;
        self.input = rest;
        Ok(*array)
    }

    fn next_is(&self, tag: u8) -> bool {
        self.input.first() == Some(&tag)
    }

    /// Consumes `tag` if it comes next.
    fn eat(&mut self, tag: u8) -> bool {
        self.next_is(tag) && self.input.split_off_first().is_some()
    }

    fn number(&mut self, tag: u8) -> Result<u128> {
        let low = tag & 0x0f;
        if low <= MAX_INLINE {
            return Ok(low.into());
        }
        let bytes = self.take(1 << (low - MAX_INLINE - 1))?;
        let mut number = [0; 16];
        number[..bytes.len()].copy_from_slice(bytes);
        Ok(u128::from_le_bytes(number))
    }

    fn descend(&mut self) -> Result {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(Error::custom(format_args!(
                "the payload is nested more than {MAX_DEPTH} levels deep"
            )));
        }
        Ok(())
    }

    /// Leaves a sequence or map.
    fn end(&mut self) -> Result {
        self.depth -= 1;
        match self.array()? {
            [END] => Ok(()),
            _ => Err(too_many_elements()),
        }
    }

    /// Decodes a value that holds no other. Apart from `deserialize_any`, to keep the frames of the recursion small.
    #[inline(never)]
    fn leaf<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value> {
        let [tag] = self.array()?;
        match tag {
            UNIT => return visitor.visit_unit(),
            FALSE | TRUE => return visitor.visit_bool(tag == TRUE),
            NONE => return visitor.visit_none(),
            F32 => return visitor.visit_f32(f32::from_le_bytes(self.array()?)),
            F64 => return visitor.visit_f64(f64::from_le_bytes(self.array()?)),
            _ if tag & 0xf0 > BYTE_SEQ => {
                return Err(Error::custom(format_args!("unexpected tag {tag:#04x}")));
            }
            _ => {}
        }
        let number = self.number(tag)?;
        let signed = (number >> 1) as i128 ^ -((number & 1) as i128);
        match tag & 0xf0 {
            U8 => visitor.visit_u8(narrow(number)?),
            U16 => visitor.visit_u16(narrow(number)?),
            U32 => visitor.visit_u32(narrow(number)?),
            U64 => visitor.visit_u64(narrow(number)?),
            U128 => visitor.visit_u128(number),
            I8 => visitor.visit_i8(narrow(signed)?),
            I16 => visitor.visit_i16(narrow(signed)?),
            I32 => visitor.visit_i32(narrow(signed)?),
            I64 => visitor.visit_i64(narrow(signed)?),
            I128 => visitor.visit_i128(signed),
            CHAR => visitor.visit_char(narrow(narrow::<u32, _>(number)?)?),
            STR => visitor
                .visit_borrowed_str(str::from_utf8(self.take(narrow(number)?)?).map_err(Error::custom)?),
            BYTES => visitor.visit_borrowed_bytes(self.take(narrow(number)?)?),
            _ => {
                let mut run = ByteRun { bytes: self.take(narrow(number)?)?, readable: self.readable };
                let value = visitor.visit_seq(&mut run)?;
                if run.bytes.is_empty() { Ok(value) } else { Err(too_many_elements()) }
            }
        }
    }

    /// Runs `visit` one level deeper. With `closed`, an [`END`] must follow.
    fn nested<T>(&mut self, closed: bool, visit: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        self.descend()?;
        let value = visit(self);
        if !closed {
            self.depth -= 1;
        } else if value.is_ok() {
            self.end()?;
        }
        value
    }
}

impl<'de> de::Deserializer<'de> for &mut Decoder<'de> {
    type Error = Error;

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string unit unit_struct seq tuple tuple_struct
        map struct identifier ignored_any
    }

    fn is_human_readable(&self) -> bool {
        self.readable
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.eat(MAP) {
            self.nested(true, |decoder| visitor.visit_map(decoder))
        } else if self.eat(SEQ) {
            self.nested(true, |decoder| visitor.visit_seq(decoder))
        } else if self.eat(SOME) {
            self.nested(false, |decoder| visitor.visit_some(decoder))
        } else if self.eat(NEWTYPE) {
            self.nested(false, |decoder| visitor.visit_newtype_struct(decoder))
        } else {
            self.leaf(visitor)
        }
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.input {
            [tag, rest @ ..] if tag & 0xf0 == BYTE_SEQ => {
                self.input = rest;
                let count = narrow(self.number(*tag)?)?;
                visitor.visit_borrowed_bytes(self.take(count)?)
            }
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.eat(NONE) {
            return visitor.visit_none();
        }
        self.eat(SOME);
        self.nested(false, |decoder| visitor.visit_some(decoder))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value> {
        if name == RAW_JSON {
            return self.deserialize_any(visitor);
        }
        self.eat(NEWTYPE);
        self.nested(false, |decoder| visitor.visit_newtype_struct(decoder))
    }

    fn deserialize_enum<V>(self, _: &'static str, _: &'static [&'static str], visitor: V) -> Result<V::Value>
    where
        V: Visitor<'de>,
    {
        if self.eat(MAP) {
            self.nested(true, |decoder| visitor.visit_enum(Variant { decoder, has_content: true }))
        } else {
            visitor.visit_enum(Variant { decoder: self, has_content: false })
        }
    }
}

impl<'de> de::SeqAccess<'de> for Decoder<'de> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        if self.next_is(END) { Ok(None) } else { seed.deserialize(self).map(Some) }
    }
}

impl<'de> de::MapAccess<'de> for Decoder<'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value> {
        seed.deserialize(self)
    }
}

struct Variant<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    has_content: bool,
}

impl<'a, 'de> Variant<'a, 'de> {
    fn content(self) -> Result<&'a mut Decoder<'de>> {
        if self.has_content { Ok(self.decoder) } else { Err(Error::custom("a variant has no content")) }
    }
}

impl<'de> de::EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<(T::Value, Self)> {
        Ok((seed.deserialize(&mut *self.decoder)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result {
        if self.has_content { Deserialize::deserialize(self.decoder) } else { Ok(()) }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value> {
        seed.deserialize(self.content()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        de::Deserializer::deserialize_any(self.content()?, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &'static [&'static str], visitor: V) -> Result<V::Value> {
        de::Deserializer::deserialize_any(self.content()?, visitor)
    }
}

/// The remaining elements of a [`BYTE_SEQ`].
struct ByteRun<'de> {
    bytes: &'de [u8],
    readable: bool,
}

impl<'de> de::SeqAccess<'de> for ByteRun<'de> {
    type Error = Error;

    #[inline]
    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        let [value, rest @ ..] = self.bytes else { return Ok(None) };
        self.bytes = rest;
        seed.deserialize(Byte { value: *value, readable: self.readable, depth: 0 }).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.bytes.len())
    }
}

/// One element of a [`ByteRun`], which the type may have wrapped in newtypes.
struct Byte {
    value: u8,
    readable: bool,
    depth: u8,
}

impl Byte {
    /// Wrappers consume no input, so a recursive type would otherwise unwrap one byte forever.
    fn unwrapped(self) -> Result<Self> {
        const MAX_WRAPPERS: u8 = 16;
        if self.depth == MAX_WRAPPERS {
            return Err(Error::custom("a byte stands where a recursive type is expected"));
        }
        Ok(Self { depth: self.depth + 1, ..self })
    }
}

impl<'de> de::Deserializer<'de> for Byte {
    type Error = Error;

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map struct enum identifier ignored_any
    }

    fn is_human_readable(&self) -> bool {
        self.readable
    }

    #[inline]
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_u8(self.value)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_some(self.unwrapped()?)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self.unwrapped()?)
    }
}
