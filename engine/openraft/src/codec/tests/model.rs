//! A type that covers the serde data model and every representation that serde derives, and its random values.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::time::Duration;

use fastrand::Rng;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Any {
    UnitVariant,
    Unit(()),
    UnitStruct(Marker),
    Unsigned(u8, u16, u32, u64),
    Signed(i8, i16, i32, i64),
    Wide(u128, i128),
    Floats(Float<f32>, Float<f64>),
    Text(char, String, bool),
    Options(Option<Option<Option<()>>>, Option<Marker>, Option<Octet>),
    Bytes(Vec<u8>, [u8; 4], #[serde(with = "serde_bytes")] Vec<u8>, Vec<Octet>),
    BytesThenMore((u8, u8, Option<u8>, u8), Vec<Vec<u8>>),
    Addresses(IpAddr, SocketAddr, Duration),
    Json(serde_json::Value),
    Unordered(HashSet<i32>, HashMap<(u8, Option<bool>), Option<()>>),
    EmptyTuple(),
    EmptyStruct {},
    Maybe(Option<Box<Any>>),
    UnknownLength(#[serde(serialize_with = "without_length")] Vec<Any>),
    Keyed(BTreeMap<Vec<i8>, Any>),
    Sparse {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        skipped: Option<u8>,
        kept: Box<Any>,
    },
    Internal(Box<Internal>),
    Adjacent(Box<Adjacent>),
    Untagged(Box<Untagged>),
    Flat(Box<Flat>),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Marker;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Octet(u8);

/// Equal only to a float with the same bits.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Float<F>(F);

impl PartialEq for Float<f32> {
    fn eq(&self, other: &Self) -> bool {
        self.0.to_bits() == other.0.to_bits()
    }
}

impl PartialEq for Float<f64> {
    fn eq(&self, other: &Self) -> bool {
        self.0.to_bits() == other.0.to_bits()
    }
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
pub(super) enum Internal {
    Unit,
    Marker(Marker),
    Struct { value: Any },
    Newtype(Inner),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "t", content = "c")]
pub(super) enum Adjacent {
    Unit,
    Newtype(Option<Any>),
    Tuple(u8, Any),
    Struct { value: Any },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum Untagged {
    Unit,
    Address(IpAddr),
    Bytes(Vec<u8>),
    Tuple(bool, Any),
    Struct { value: Any },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Inner {
    inner: Any,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Choice {
    Pair(IpAddr, Option<Option<u8>>),
    Fields { at: SocketAddr },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Flat {
    id: u64,
    #[serde(flatten)]
    inner: Inner,
    #[serde(flatten)]
    choice: Choice,
    #[serde(flatten)]
    rest: HashMap<u32, Option<()>>,
}

fn without_length<S: Serializer>(values: &[Any], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(values.iter().filter(|_| true))
}

/// Bytes that are hexadecimal text in a human-readable format.
#[derive(Debug, PartialEq)]
pub(super) struct Hex(pub Vec<u8>);

impl Serialize for Hex {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer
                .serialize_str(&self.0.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat())
        } else {
            serializer.serialize_bytes(&self.0)
        }
    }
}

impl<'de> Deserialize<'de> for Hex {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !deserializer.is_human_readable() {
            return serde_bytes::deserialize(deserializer).map(Self);
        }
        let text = String::deserialize(deserializer)?;
        let byte = |at| u8::from_str_radix(&text[at..at + 2], 16).map_err(serde::de::Error::custom);
        (0..text.len()).step_by(2).map(byte).collect::<Result<_, _>>().map(Self)
    }
}

pub(super) struct Generator(pub Rng);

impl Generator {
    /// A number of any length, so that each width of the format occurs.
    fn bits(&mut self) -> u128 {
        let number = self.0.u128(..) >> self.0.u32(..128);
        [number, !number, 0, u128::MAX, 1 << 127][self.0.usize(..8).saturating_sub(3)]
    }

    fn some<T>(&mut self, make: impl FnOnce(&mut Self) -> T) -> Option<T> {
        (self.0.u8(..3) > 0).then(|| make(self))
    }

    fn many<T, C: FromIterator<T>>(&mut self, below: usize, mut make: impl FnMut(&mut Self) -> T) -> C {
        (0..self.0.usize(..below)).map(|_| make(self)).collect()
    }

    fn bytes(&mut self) -> Vec<u8> {
        let below = if self.0.u8(..8) == 0 { 400 } else { 14 };
        self.many(below, |g| g.0.u8(..))
    }

    fn ip(&mut self) -> IpAddr {
        if self.0.bool() { self.0.u32(..).to_be_bytes().into() } else { self.bits().to_be_bytes().into() }
    }

    fn socket(&mut self) -> SocketAddr {
        match self.ip() {
            IpAddr::V6(ip) => SocketAddrV6::new(ip, self.0.u16(..), 0, self.0.u32(..2)).into(),
            ip => SocketAddr::new(ip, self.0.u16(..)),
        }
    }

    fn floats(&mut self) -> Any {
        let random = f64::from_bits(self.0.u64(..));
        let double = [f64::NAN, -f64::NAN, -0.0, f64::INFINITY, random][self.0.usize(..5)];
        let single = if self.0.bool() { double as f32 } else { f32::from_bits(self.0.u32(..)) };
        Any::Floats(Float(single), Float(double))
    }

    /// With `buffered`, serde buffers the value while it deserializes, and cannot hold 128-bit integers.
    fn leaf(&mut self, buffered: bool) -> Any {
        let n = self.bits();
        match self.0.u8(..16) {
            0 => Any::UnitVariant,
            1 => Any::Unit(()),
            2 => Any::UnitStruct(Marker),
            3 => Any::Unsigned(n as u8, n as u16, n as u32, n as u64),
            4 if !buffered => Any::Wide(n, self.bits() as i128),
            4 | 5 => Any::Signed(n as i8, n as i16, n as i32, n as i64),
            6 => self.floats(),
            7 => Any::Text(self.0.char(..), self.many(9, |g| g.0.char(..)), self.0.bool()),
            8 => Any::Options(
                self.some(|g| g.some(|g| g.some(|_| ()))),
                self.some(|_| Marker),
                self.some(|_| Octet(n as u8)),
            ),
            9 => Any::Bytes(
                self.bytes(),
                (n as u32).to_le_bytes(),
                self.bytes(),
                self.many(4, |g| Octet(g.0.u8(..))),
            ),
            10 => Any::BytesThenMore((n as u8, 3, self.some(|_| 200), 9), self.many(3, Self::bytes)),
            11 => Any::Addresses(self.ip(), self.socket(), Duration::from_nanos(n as u64)),
            12 => Any::Json(serde_json::json!({"a": [n as u64, n as i64, 0.5, null, {}], "b": self.bytes()})),
            13 => Any::Unordered(
                self.many(9, |g| g.bits() as i32),
                self.many(9, |g| ((g.0.u8(..), g.some(|g| g.0.bool())), g.some(|_| ()))),
            ),
            14 => Any::EmptyTuple(),
            _ => Any::EmptyStruct {},
        }
    }

    pub(super) fn any(&mut self, depth: u8, buffered: bool) -> Any {
        let Some(depth) = depth.checked_sub(1) else { return self.leaf(buffered) };
        let child = |g: &mut Self| g.any(depth, buffered);
        let buffered_child = |g: &mut Self| g.any(depth, true);
        match self.0.u8(..10) {
            0 => Any::Maybe(self.some(child).map(Box::new)),
            1 => Any::UnknownLength(self.many(4, child)),
            2 => Any::Keyed(self.many(4, |g| (g.many(3, |g| g.0.i8(..)), child(g)))),
            3 => Any::Sparse { skipped: self.some(|_| 1), kept: Box::new(child(self)) },
            4 => Any::Internal(Box::new(match self.0.u8(..4) {
                0 => Internal::Unit,
                1 => Internal::Marker(Marker),
                2 => Internal::Struct { value: buffered_child(self) },
                _ => Internal::Newtype(Inner { inner: buffered_child(self) }),
            })),
            5 => Any::Adjacent(Box::new(match self.0.u8(..4) {
                0 => Adjacent::Unit,
                1 => Adjacent::Newtype(self.some(child)),
                2 => Adjacent::Tuple(self.0.u8(..), child(self)),
                _ => Adjacent::Struct { value: child(self) },
            })),
            6 => Any::Untagged(Box::new(match self.0.u8(..5) {
                0 => Untagged::Unit,
                1 => Untagged::Address(self.ip()),
                2 => Untagged::Bytes(self.bytes()),
                3 => Untagged::Tuple(self.0.bool(), buffered_child(self)),
                _ => Untagged::Struct { value: buffered_child(self) },
            })),
            7 => Any::Flat(Box::new(Flat {
                id: self.bits() as u64,
                inner: Inner { inner: buffered_child(self) },
                choice: if self.0.bool() {
                    Choice::Pair(self.ip(), self.some(|g| g.some(|_| 1)))
                } else {
                    Choice::Fields { at: self.socket() }
                },
                rest: self.many(4, |g| (g.0.u32(..), g.some(|_| ()))),
            })),
            _ => self.leaf(buffered),
        }
    }
}
