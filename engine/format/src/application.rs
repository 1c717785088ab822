//! Application records: a small key-value map in each group's control state.
//!
//! A change to the map is logged with the kind of a vote and an index that votes never have, so its frame is
//! duplicated like that of a vote. [`Kind`] is exhaustive and cannot gain a variant for it.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use crate::record::{Kind, Name, Record, put_varint, take_varint};
use crate::types::{Index, LogId, Term};

/// The ID of the log record that sets a key.
pub const PUT: LogId = LogId { index: Index(1), term: Term(0) };
/// The ID of the log record that deletes a key.
pub const DELETE: LogId = LogId { index: Index(2), term: Term(0) };

/// An upper bound on what a record takes in the encoded state besides its key and value: a group ID and two
/// lengths.
pub const OVERHEAD: u64 = 20;

impl Name {
    /// Whether the record sets or deletes an application record.
    #[must_use]
    #[inline]
    pub fn is_application(&self) -> bool {
        self.kind == Kind::Vote && (self.id.index == PUT.index || self.id.index == DELETE.index)
    }

    /// Whether the record is a vote. Changes to application records have the same [`Kind`].
    #[must_use]
    pub fn is_vote(&self) -> bool {
        self.kind == Kind::Vote && !self.is_application()
    }

    /// Like [`Kind::name`], but distinguishes changes to application records from votes.
    #[must_use]
    pub fn kind_name(&self) -> &'static str {
        match self.is_application() {
            true if self.id.index == PUT.index => "put_record",
            true => "delete_record",
            false => self.kind.name(),
        }
    }
}

/// A change to one application record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The new value, or `None` if the key is deleted.
    pub value: Option<&'a [u8]>,
}

impl<'a> Change<'a> {
    /// Sets `key` to `value`, or deletes it.
    #[must_use]
    pub fn new(key: &'a [u8], value: Option<&'a [u8]>) -> Self {
        Self { key, value }
    }

    /// The ID and the payload of the log record.
    #[must_use]
    pub fn encode(&self) -> (LogId, Arc<[u8]>) {
        let Some(value) = self.value else { return (DELETE, self.key.into()) };
        let mut out = Vec::with_capacity(2 + self.key.len() + value.len());
        put_bytes(&mut out, self.key);
        out.extend_from_slice(value);
        (PUT, out.into())
    }

    /// Decodes the payload of a log record whose ID is [`PUT`] or [`DELETE`]; `None` if it is malformed.
    #[must_use]
    pub fn decode(id: LogId, mut payload: &'a [u8]) -> Option<Self> {
        if id.index == DELETE.index {
            return Some(Self::new(payload, None));
        }
        let key = take_bytes(&mut payload)?;
        Some(Self::new(key, Some(payload)))
    }

    /// What the record adds to [`Records::weight`] after this change.
    #[must_use]
    pub fn weight(&self) -> u64 {
        self.value.map_or(0, |value| OVERHEAD + (self.key.len() + value.len()) as u64)
    }
}

impl Record {
    /// The change to an application record, if it is a well-formed one.
    #[must_use]
    pub fn change(&self) -> Option<Change<'_>> {
        self.name.is_application().then(|| Change::decode(self.name.id, &self.data))?
    }
}

/// The application records of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Records {
    map: BTreeMap<Arc<[u8]>, Arc<[u8]>>,
    weight: u64,
}

impl Records {
    /// The value of a key.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<&Arc<[u8]>> {
        self.map.get(key)
    }

    /// The keys that start with `prefix` and their values, in ascending order of key.
    pub fn with_prefix<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let from = self.map.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        from.map(|(key, value)| (&key[..], &value[..])).take_while(move |(key, _)| key.starts_with(prefix))
    }

    /// The number of keys.
    #[must_use]
    pub fn count(&self) -> usize {
        self.map.len()
    }

    /// An upper bound on the encoded length of all records.
    #[must_use]
    #[inline]
    pub fn weight(&self) -> u64 {
        self.weight
    }

    /// Applies a change, and returns the previous value.
    pub fn apply(&mut self, change: Change<'_>) -> Option<Arc<[u8]>> {
        let old = match change.value {
            Some(value) => self.map.insert(change.key.into(), value.into()),
            None => self.map.remove(change.key),
        };
        self.weight = self.weight + change.weight() - Change::new(change.key, old.as_deref()).weight();
        old
    }
}

/// Writes a length as a varint, followed by the bytes.
pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Reads what [`put_bytes`] wrote.
pub(crate) fn take_bytes<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(take_varint(bytes)?).ok()?;
    bytes.split_off(..len)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_decoded_as_it_was_encoded() {
        let long = [7; 300];
        for key in [&b""[..], b"k", &long] {
            for value in [None, Some(&b""[..]), Some(&long[..])] {
                let (id, payload) = Change::new(key, value).encode();
                assert_eq!(Change::decode(id, &payload), Some(Change::new(key, value)));
            }
        }
        assert_eq!(Change::decode(PUT, b""), None);
        assert_eq!(Change::decode(PUT, b"\x03ab"), None, "the key is longer than the payload");
    }

    #[test]
    fn the_accounted_size_tracks_overwrites_and_deletions() {
        let mut records = Records::default();
        records.apply(Change::new(b"a", Some(b"123")));
        records.apply(Change::new(b"b", Some(b"")));
        assert_eq!(records.apply(Change::new(b"a", Some(b"1"))).as_deref(), Some(&b"123"[..]));
        assert_eq!(records.weight(), 2 * OVERHEAD + 3);
        for key in [b"a", b"b", b"c"] {
            records.apply(Change::new(key, None));
        }
        assert_eq!(records, Records::default());
    }
}
