//! The serde serializer: reduces the serde data model to the kinds of the exact format and passes them to a [`Sink`].
//!
//! It counts nesting at least as strictly as the decoder does, so whatever it accepts is shallow enough to decode.

use std::cell::Cell;

use serde::de::value::Error;
use serde::ser::{self, Error as _, Serialize};

use super::format::{
    BYTES, CHAR, F32, F64, FALSE, I8, I16, I32, I64, I128, MAP, MAX_DEPTH, NEWTYPE, NONE, SEQ, SOME, STR,
    Style, TRUE, U16, U32, U64, U128, UNIT,
};

type Result<T = ()> = std::result::Result<T, Error>;

/// Receives the parts of a value in order.
pub(super) trait Sink {
    /// The state of a sequence or map that is not yet closed.
    type Open;
    fn byte(&mut self, byte: u8);
    fn number(&mut self, kind: u8, number: u128);
    fn blob(&mut self, kind: u8, bytes: &[u8]);
    /// A tag without a number, and the fixed-size content that follows it.
    fn tag(&mut self, tag: u8, bytes: &[u8]);
    /// The name of the Rust type that comes next.
    fn type_name(&mut self, _name: &str) {}
    fn open(&mut self, tag: u8) -> Self::Open;
    /// Follows each element of a sequence and each entry of a map.
    #[inline]
    fn end_element(&mut self, _open: &mut Self::Open) {}
    fn close(&mut self, open: Self::Open);
}

pub(super) struct Walker<S> {
    pub sink: S,
    /// The deepest nesting so far.
    pub deepest: usize,
    /// Whether any type asked `is_human_readable`.
    pub asked_readable: Cell<bool>,
    style: Style,
    depth: usize,
    /// Inside a map key whose integers are written as `u64`: see [`Style::Readable`].
    widen: bool,
}

impl<S: Sink> Walker<S> {
    pub(super) fn new(sink: S, style: Style) -> Self {
        Self { sink, deepest: 0, asked_readable: Cell::new(false), style, depth: 0, widen: false }
    }

    fn descend(&mut self) -> Result {
        self.depth += 1;
        self.deepest = self.deepest.max(self.depth);
        if self.depth > MAX_DEPTH {
            return Err(Error::custom(format_args!("it is nested more than {MAX_DEPTH} levels deep")));
        }
        Ok(())
    }

    fn nested<T: Serialize + ?Sized>(&mut self, value: &T) -> Result {
        self.descend()?;
        value.serialize(&mut *self)?;
        self.depth -= 1;
        Ok(())
    }

    fn open(&mut self, tag: u8) -> Result<S::Open> {
        self.descend()?;
        Ok(self.sink.open(tag))
    }

    fn close(&mut self, open: S::Open) {
        self.depth -= 1;
        self.sink.close(open);
    }

    /// Opens the map that holds a variant, and writes its key.
    fn open_variant(&mut self, name: &str, variant: &str) -> Result<S::Open> {
        self.sink.type_name(name);
        let open = self.open(MAP)?;
        self.sink.blob(STR, variant.as_bytes());
        Ok(open)
    }

    fn close_variant(&mut self, mut open: S::Open) {
        self.sink.end_element(&mut open);
        self.close(open);
    }

    fn compound(&mut self, tag: u8, variant: Option<S::Open>) -> Result<Compound<'_, S>> {
        Ok(Compound { open: self.open(tag)?, variant, walker: self })
    }
}

fn zigzag(value: i128) -> u128 {
    ((value << 1) ^ (value >> 127)) as u128
}

fn widened(integer: impl TryInto<u64>) -> Option<u64> {
    integer.try_into().ok()
}

macro_rules! numbers {
    ($($method:ident($type:ty) => $kind:ident, $convert:expr;)*) => {$(
        fn $method(self, value: $type) -> Result {
            match self.widen.then(|| widened(value)).flatten() {
                Some(wide) => self.sink.number(U64, wide.into()),
                None => self.sink.number($kind, $convert(value.into())),
            }
            Ok(())
        }
    )*};
}

impl<'a, S: Sink> ser::Serializer for &'a mut Walker<S> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Compound<'a, S>;
    type SerializeTuple = Compound<'a, S>;
    type SerializeTupleStruct = Compound<'a, S>;
    type SerializeTupleVariant = Compound<'a, S>;
    type SerializeMap = Compound<'a, S>;
    type SerializeStruct = Compound<'a, S>;
    type SerializeStructVariant = Compound<'a, S>;

    numbers! {
        serialize_u16(u16) => U16, std::convert::identity;
        serialize_u32(u32) => U32, std::convert::identity;
        serialize_u64(u64) => U64, std::convert::identity;
        serialize_u128(u128) => U128, std::convert::identity;
        serialize_i8(i8) => I8, zigzag;
        serialize_i16(i16) => I16, zigzag;
        serialize_i32(i32) => I32, zigzag;
        serialize_i64(i64) => I64, zigzag;
        serialize_i128(i128) => I128, zigzag;
    }

    fn is_human_readable(&self) -> bool {
        self.asked_readable.set(true);
        self.style != Style::Compact
    }

    #[inline]
    fn serialize_u8(self, value: u8) -> Result {
        self.sink.byte(value);
        Ok(())
    }

    fn serialize_char(self, value: char) -> Result {
        self.sink.number(CHAR, value.into());
        Ok(())
    }

    fn serialize_bool(self, value: bool) -> Result {
        self.sink.tag(if value { TRUE } else { FALSE }, &[]);
        Ok(())
    }

    fn serialize_f32(self, value: f32) -> Result {
        self.sink.tag(F32, &value.to_le_bytes());
        Ok(())
    }

    fn serialize_f64(self, value: f64) -> Result {
        self.sink.tag(F64, &value.to_le_bytes());
        Ok(())
    }

    fn serialize_str(self, value: &str) -> Result {
        self.sink.blob(STR, value.as_bytes());
        Ok(())
    }

    fn serialize_bytes(self, value: &[u8]) -> Result {
        self.sink.blob(BYTES, value);
        Ok(())
    }

    fn serialize_none(self) -> Result {
        self.sink.tag(NONE, &[]);
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result {
        self.sink.tag(SOME, &[]);
        self.nested(value)
    }

    fn serialize_unit(self) -> Result {
        self.sink.tag(UNIT, &[]);
        Ok(())
    }

    fn serialize_unit_struct(self, name: &'static str) -> Result {
        self.sink.type_name(name);
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, name: &'static str, index: u32, variant: &'static str) -> Result {
        if self.style == Style::Explicit {
            return self.serialize_newtype_variant(name, index, variant, &());
        }
        self.sink.type_name(name);
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: &'static str, value: &T) -> Result {
        self.sink.type_name(name);
        if self.style == Style::Explicit {
            self.sink.tag(NEWTYPE, &[]);
        }
        self.nested(value)
    }

    fn serialize_newtype_variant<T>(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result
    where
        T: Serialize + ?Sized,
    {
        let open = self.open_variant(name, variant)?;
        value.serialize(&mut *self)?;
        self.close_variant(open);
        Ok(())
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Compound<'a, S>> {
        self.compound(SEQ, None)
    }

    fn serialize_tuple(self, _: usize) -> Result<Compound<'a, S>> {
        self.compound(SEQ, None)
    }

    fn serialize_tuple_struct(self, name: &'static str, _: usize) -> Result<Compound<'a, S>> {
        self.sink.type_name(name);
        self.compound(SEQ, None)
    }

    fn serialize_tuple_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Compound<'a, S>> {
        let variant = self.open_variant(name, variant)?;
        self.compound(SEQ, Some(variant))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Compound<'a, S>> {
        self.compound(MAP, None)
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> Result<Compound<'a, S>> {
        self.sink.type_name(name);
        self.compound(MAP, None)
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Compound<'a, S>> {
        let variant = self.open_variant(name, variant)?;
        self.compound(MAP, Some(variant))
    }
}

/// An open sequence or map.
pub(super) struct Compound<'a, S: Sink> {
    walker: &'a mut Walker<S>,
    open: S::Open,
    /// The map around it, if it is the content of a variant.
    variant: Option<S::Open>,
}

impl<S: Sink> Compound<'_, S> {
    #[inline]
    fn element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result {
        value.serialize(&mut *self.walker)?;
        self.walker.sink.end_element(&mut self.open);
        Ok(())
    }

    fn finish(self) -> Result {
        self.walker.close(self.open);
        if let Some(variant) = self.variant {
            self.walker.close_variant(variant);
        }
        Ok(())
    }
}

macro_rules! compounds {
    ($($trait:ident::$method:ident($($field:ident)?);)*) => {$(
        impl<S: Sink> ser::$trait for Compound<'_, S> {
            type Ok = ();
            type Error = Error;

            #[inline]
            fn $method<T: Serialize + ?Sized>(&mut self, $($field: &'static str,)? value: &T) -> Result {
                $(self.walker.sink.blob(STR, $field.as_bytes());)?
                self.element(value)
            }

            fn end(self) -> Result {
                self.finish()
            }
        }
    )*};
}

compounds! {
    SerializeSeq::serialize_element();
    SerializeTuple::serialize_element();
    SerializeTupleStruct::serialize_field();
    SerializeTupleVariant::serialize_field();
    SerializeStruct::serialize_field(field);
    SerializeStructVariant::serialize_field(field);
}

impl<S: Sink> ser::SerializeMap for Compound<'_, S> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result {
        let outer = std::mem::replace(&mut self.walker.widen, self.walker.style != Style::Compact);
        key.serialize(&mut *self.walker)?;
        self.walker.widen = outer;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result {
        self.element(value)
    }

    fn end(self) -> Result {
        self.finish()
    }
}
