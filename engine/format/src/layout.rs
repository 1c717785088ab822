//! The `layout!` macro, which declares each fixed-size on-disk structure once.
//!
//! From one list of fields it generates the struct, its encoding, and the offset table that a test compares
//! with the format document. Fields are stored in order, little-endian and without gaps.

use std::ops::Range;

/// The name and byte range of each field, in order.
pub type Fields = Vec<(&'static str, Range<usize>)>;

/// A value of a fixed length on disk.
pub trait Field: Sized {
    /// The encoded length.
    const LEN: usize;

    /// Writes the value to the start of `out`, and advances `out`.
    ///
    /// # Panics
    /// If `out` is too short.
    fn put(&self, out: &mut &mut [u8]);

    /// Reads a value from the start of `raw`, and advances `raw`. `None` if the bytes are too few or invalid.
    fn take(raw: &mut &[u8]) -> Option<Self>;

    /// Appends this field's name and range to `fields`. A nested layout appends its own fields.
    fn list(name: &'static str, fields: &mut Fields) {
        let start = fields.last().map_or(0, |(_, place)| place.end);
        fields.push((name, start..start + Self::LEN));
    }

    /// The fields of a layout.
    #[must_use]
    fn fields() -> Fields {
        let mut fields = Fields::new();
        Self::list("", &mut fields);
        fields
    }

    /// Where a field of a layout is.
    ///
    /// # Panics
    /// If the layout has no field of this name.
    #[must_use]
    fn at(name: &str) -> Range<usize> {
        let field = Self::fields().into_iter().find(|(field, _)| *field == name);
        field.unwrap_or_else(|| panic!("no field is called {name}")).1
    }

    /// Appends the encoded value to `out`.
    fn append(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.resize(start + Self::LEN, 0);
        self.put(&mut &mut out[start..]);
    }
}

impl<const N: usize> Field for [u8; N] {
    const LEN: usize = N;

    #[inline]
    fn put(&self, out: &mut &mut [u8]) {
        out.split_off_mut(..N).expect("room for the field").copy_from_slice(self);
    }

    #[inline]
    fn take(raw: &mut &[u8]) -> Option<Self> {
        let (field, rest) = raw.split_first_chunk()?;
        *raw = rest;
        Some(*field)
    }
}

macro_rules! numbers {
    ($($number:ty)*) => {$(
        impl Field for $number {
            const LEN: usize = size_of::<$number>();

            #[inline]
            fn put(&self, out: &mut &mut [u8]) {
                self.to_le_bytes().put(out);
            }

            #[inline]
            fn take(raw: &mut &[u8]) -> Option<Self> {
                Field::take(raw).map(Self::from_le_bytes)
            }
        }
    )*};
}
numbers!(u8 u32 u64);

/// `true` is stored as 1.
impl Field for bool {
    const LEN: usize = 1;

    #[inline]
    fn put(&self, out: &mut &mut [u8]) {
        u8::from(*self).put(out);
    }

    #[inline]
    fn take(raw: &mut &[u8]) -> Option<Self> {
        u8::take(raw).map(|byte| byte == 1)
    }
}

/// Reserved bytes, which are written as zeros and ignored when read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Zeros<const N: usize>;

impl<const N: usize> Field for Zeros<N> {
    const LEN: usize = N;

    #[inline]
    fn put(&self, out: &mut &mut [u8]) {
        [0; N].put(out);
    }

    #[inline]
    fn take(raw: &mut &[u8]) -> Option<Self> {
        <[u8; N]>::take(raw).map(|_| Self)
    }
}

/// Declares a struct whose fields are stored in the listed order. Nested layouts are flattened.
macro_rules! layout {
    ($(#[$meta:meta])* $vis:vis struct $name:ident {
        $($(#[$doc:meta])* $inner:vis $field:ident: $type:ty,)*
    }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        $vis struct $name {
            $($(#[$doc])* $inner $field: $type,)*
        }

        impl $crate::layout::Field for $name {
            const LEN: usize = 0 $(+ <$type as $crate::layout::Field>::LEN)*;

            #[inline]
            fn put(&self, out: &mut &mut [u8]) {
                $($crate::layout::Field::put(&self.$field, out);)*
            }

            #[inline]
            fn take(raw: &mut &[u8]) -> Option<Self> {
                Some(Self { $($field: $crate::layout::Field::take(raw)?,)* })
            }

            fn list(_: &'static str, fields: &mut $crate::layout::Fields) {
                $(<$type as $crate::layout::Field>::list(stringify!($field), fields);)*
            }
        }
    };
}
pub(crate) use layout;

/// Implements `Field` for an enum that is stored as a number. An unknown number fails to decode.
macro_rules! numbered {
    ($name:ident: $number:ty { $($value:ident)* }) => {
        impl $name {
            /// All variants, in numeric order.
            pub const ALL: &[Self] = &[$(Self::$value),*];
        }

        impl $crate::layout::Field for $name {
            const LEN: usize = size_of::<$number>();

            #[inline]
            fn put(&self, out: &mut &mut [u8]) {
                (*self as $number).put(out);
            }

            #[inline]
            fn take(raw: &mut &[u8]) -> Option<Self> {
                let number = <$number>::take(raw)?;
                Self::ALL.iter().copied().find(|value| *value as $number == number)
            }
        }
    };
}
pub(crate) use numbered;
