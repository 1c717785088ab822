//! The format of `MIRROR`, a mirror member's role record ([`Badge`]), and of its resync [`Journal`].
//!
//! `MIRROR` has two slots 4 KiB apart. The valid one with the higher generation counts.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use crate::checksum::{holds, seal};
use crate::layout::{Field, layout, numbered};
use crate::types::END;

/// The file's name.
pub const NAME: &str = "MIRROR";
/// Where the slots start.
pub const SLOTS: [u64; 2] = [0, 4096];

/// The suffix of the name under which a resync keeps a file's previous contents.
pub const SUFFIX: &str = ".pre-resync";
/// The name of the [`Journal`].
pub const JOURNAL: &str = "MIRROR.pre-resync";

const JOURNAL_MAGIC: [u8; 8] = *b"SEAWPREV";
const MAGIC: [u8; 8] = *b"SEAWSIDE";

/// A member of a mirror: one of its two directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Side {
    /// The one that the store was created in.
    First = 0,
    /// The one that was added.
    Second = 1,
}
numbered!(Side: u8 { First Second });

impl Side {
    /// Both members, in order.
    pub const BOTH: [Self; 2] = [Self::First, Self::Second];

    /// The other member.
    #[must_use]
    pub fn other(self) -> Self {
        match self {
            Self::First => Self::Second,
            Self::Second => Self::First,
        }
    }
}

impl<T> std::ops::Index<Side> for [T; 2] {
    type Output = T;

    fn index(&self, side: Side) -> &T {
        &self[side as usize]
    }
}

impl<T> std::ops::IndexMut<Side> for [T; 2] {
    fn index_mut(&mut self, side: Side) -> &mut T {
        &mut self[side as usize]
    }
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(["first", "second"][*self])
    }
}

/// A member's state relative to the other member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It is being resynced from the other, and is not a valid store by itself.
    Copy = 1,
    /// The mirror is degraded, and this member has every acknowledged write.
    Alone = 2,
    /// Both are in service, and every acknowledgement waits for this member.
    Awaited = 3,
    /// Both are in service, and the other may acknowledge writes that this member does not have yet.
    Trailing = 4,
    /// Both had completed every operation when the store was closed.
    Closed = 5,
}
numbered!(Role: u8 { Copy Alone Awaited Trailing Closed });

layout! {
    /// A member's role record.
    pub struct Badge {
        /// The store.
        pub store: [u8; 16],
        /// Counts role changes, across both members.
        pub generation: u64,
        /// Which member this is.
        pub side: Side,
        /// Its role.
        pub role: Role,
    }
}

layout! {
    /// The bytes of a slot.
    pub struct SlotBytes {
        /// `SEAWSIDE`.
        magic: [u8; 8],
        badge: Badge,
        /// CRC-32 of the preceding bytes.
        crc: u32,
    }
}

impl Badge {
    /// The bytes of a slot.
    #[must_use]
    pub fn encode(&self) -> [u8; SlotBytes::LEN] {
        let mut raw = [0; SlotBytes::LEN];
        SlotBytes { magic: MAGIC, badge: *self, crc: 0 }.put(&mut &mut raw[..]);
        seal(&mut raw, 0);
        raw
    }

    /// Decodes a slot; `None` unless it is valid.
    #[must_use]
    pub fn decode(raw: &[u8; SlotBytes::LEN]) -> Option<Self> {
        let SlotBytes { magic, badge, .. } = Field::take(&mut &raw[..])?;
        (magic == MAGIC && holds(raw, 0) && badge.generation < END).then_some(badge)
    }
}

/// The files that a member had when its resync began, so that it can be rolled back to them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Journal {
    /// The store.
    pub store: [u8; 16],
    /// The generations of the badges for which it is valid: the one that the member had, and the one that it gets next.
    pub generations: [u64; 2],
    /// The path and the length of each file.
    pub files: BTreeMap<String, u64>,
}

impl Journal {
    /// The journal of a member whose badge changes from `old` to `new`.
    #[must_use]
    pub fn new(old: &Badge, new: &Badge, files: BTreeMap<String, u64>) -> Self {
        let old = if old.role == Role::Copy { old } else { new };
        Self { store: new.store, generations: [old.generation, new.generation], files }
    }

    /// Whether it describes the member that has this badge. A release that keeps no journal writes a higher generation
    /// before it changes a file.
    #[must_use]
    pub fn is_valid_for(&self, badge: &Badge) -> bool {
        badge.role == Role::Copy && badge.store == self.store && self.generations.contains(&badge.generation)
    }

    /// The bytes of the file.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut raw = [&JOURNAL_MAGIC[..], &self.store].concat();
        raw.extend(self.generations.iter().flat_map(|generation| generation.to_le_bytes()));
        for (path, len) in &self.files {
            raw.extend([&len.to_le_bytes(), path.as_bytes(), &[0]].concat());
        }
        raw.extend([0; 4]);
        seal(&mut raw, 0);
        raw
    }

    /// Reads the file; `None` unless it is intact.
    #[must_use]
    pub fn decode(raw: &[u8]) -> Option<Self> {
        let (body, _) = raw.split_last_chunk::<4>().filter(|_| holds(raw, 0))?;
        let rest = &mut body.strip_prefix(&JOURNAL_MAGIC)?;
        let (store, generations) = (Field::take(rest)?, [Field::take(rest)?, Field::take(rest)?]);
        let mut files = BTreeMap::new();
        while !rest.is_empty() {
            let len = Field::take(rest)?;
            let (path, after) = rest.split_at(rest.iter().position(|byte| *byte == 0)?);
            files.insert(str::from_utf8(path).ok()?.to_owned(), len);
            *rest = &after[1..];
        }
        Some(Self { store, generations, files })
    }
}
