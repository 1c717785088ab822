//! The plain data types of the public API: IDs, entries, votes, snapshot pointers and outcomes.

use std::fmt;
use std::sync::Arc;

use serde::Serialize;

use crate::layout::{Field, Fields, layout};

/// The exclusive upper limit of positions, indexes, epochs, and segment and event numbers. Decoders and the
/// write path reject larger values, so adding a count from a file or batch cannot overflow.
pub const END: u64 = 1 << 63;
/// A store whose counters have reached this value is not opened for writing, so no handle can reach [`END`].
pub const FULL: u64 = END / 2;

/// Declares a newtype over `u64`.
macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl $name {
            /// The next number.
            ///
            /// # Panics
            /// At `u64::MAX`.
            #[inline]
            #[must_use]
            pub fn next(self) -> Self {
                Self(self.0.checked_add(1).expect("number overflow"))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl From<u64> for $name {
            fn from(n: u64) -> Self {
                Self(n)
            }
        }

        impl Field for $name {
            const LEN: usize = u64::LEN;

            #[inline]
            fn put(&self, out: &mut &mut [u8]) {
                self.0.put(out);
            }

            #[inline]
            fn take(raw: &mut &[u8]) -> Option<Self> {
                u64::take(raw).map(Self)
            }
        }
    };
}

number! {
    /// The ID of a Raft group. Any value is valid.
    GroupId
}
number! {
    /// An entry's index in its group's log. The first entry has index 1.
    Index
}
impl Index {
    /// The highest index that an entry or a snapshot may have.
    pub const LAST: Self = Self(END - 1);
}
number! {
    /// A consensus term.
    Term
}
number! {
    /// A record's position in the log that all groups share, starting at 1. It is assigned at submission.
    Position
}
number! {
    /// Distinguishes a group from earlier ones with the same ID. It is the position of the group's creation
    /// record.
    Incarnation
}
number! {
    /// The number of a segment file. Numbers are never reused.
    SegmentId
}
number! {
    /// Counts the writable opens of a store.
    Epoch
}

layout! {
    /// The identity of an entry within a group: index and term.
    #[derive(Default, Hash, PartialOrd, Ord, Serialize)]
    pub struct LogId {
        /// The entry's index.
        pub index: Index,
        /// The entry's term.
        pub term: Term,
    }
}

impl LogId {
    /// An index and a term.
    #[must_use]
    pub fn new(index: u64, term: u64) -> Self {
        Self { index: Index(index), term: Term(term) }
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

/// Up to 16 opaque bytes that identify the leader that created an entry.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LeaderTag {
    len: u8,
    bytes: [u8; 16],
}

impl LeaderTag {
    /// The empty tag.
    pub const NONE: Self = Self { len: 0, bytes: [0; 16] };

    /// A tag of the given bytes, or `None` if there are more than sixteen.
    #[must_use]
    pub fn new(tag: &[u8]) -> Option<Self> {
        let mut bytes = [0; 16];
        bytes.get_mut(..tag.len())?.copy_from_slice(tag);
        Some(Self { len: u8::try_from(tag.len()).ok()?, bytes })
    }

    /// The bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }
}

impl fmt::Debug for LeaderTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LeaderTag(")?;
        self.as_bytes().iter().try_for_each(|b| write!(f, "{b:02x}"))?;
        write!(f, ")")
    }
}

/// What an entry is to the consensus layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum EntryKind {
    /// Applied to the state machine.
    Command,
    /// Changes the membership.
    Membership,
}

/// One entry of a group's log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    /// Index and term.
    pub id: LogId,
    /// The leader that created the entry.
    pub leader: LeaderTag,
    /// Command or membership.
    pub kind: EntryKind,
    /// The application's payload, which the engine does not interpret.
    pub data: Arc<[u8]>,
}

impl Entry {
    /// What an entry counts against a read's byte limit besides its payload: roughly its size in memory.
    pub const OVERHEAD: u64 = 64;

    /// What the entry counts against a read's byte limit.
    #[must_use]
    pub fn cost(&self) -> u64 {
        self.data.len() as u64 + Self::OVERHEAD
    }

    /// A command of the given index and term.
    #[must_use]
    pub fn command(index: u64, term: u64, data: impl Into<Arc<[u8]>>) -> Self {
        Self {
            id: LogId::new(index, term),
            leader: LeaderTag::NONE,
            kind: EntryKind::Command,
            data: data.into(),
        }
    }
}

/// An entry with a borrowed payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryView<'a> {
    /// Index and term.
    pub id: LogId,
    /// The leader that created the entry.
    pub leader: LeaderTag,
    /// Command or membership.
    pub kind: EntryKind,
    /// The application's payload, which the engine does not interpret.
    pub data: &'a [u8],
}

/// Orders votes. A vote can be followed only by itself or by one with a higher key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
pub struct VoteKey {
    /// The term that was voted in.
    pub term: Term,
    /// The application's order within a term, such as a packed (candidate, committed) pair.
    pub rank: u128,
}

/// A vote: an opaque payload with a key that orders it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
pub struct Vote {
    /// Its order among the group's votes.
    pub key: VoteKey,
    /// The application's payload, which the engine does not interpret.
    pub data: Arc<[u8]>,
}

impl Vote {
    /// A vote of the given term and rank.
    #[must_use]
    pub fn new(term: u64, rank: u128, data: impl Into<Arc<[u8]>>) -> Self {
        Self { key: VoteKey { term: Term(term), rank }, data: data.into() }
    }
}

/// A BLAKE3 hash, or any 32 bytes that identify an external snapshot.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Digest(pub [u8; 32]);

impl Digest {
    /// The BLAKE3 hash of some bytes.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        Self(*blake3::hash(bytes).as_bytes())
    }

    /// Reads exactly 64 lower-case hexadecimal digits.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        fn digit(c: u8) -> Option<u8> {
            match c {
                b'0'..=b'9' => Some(c - b'0'),
                b'a'..=b'f' => Some(c - b'a' + 10),
                _ => None,
            }
        }
        let mut hash = [0; 32];
        if text.len() != 2 * hash.len() {
            return None;
        }
        for (byte, &[high, low]) in hash.iter_mut().zip(text.as_bytes().as_chunks().0) {
            *byte = digit(high)? << 4 | digit(low)?;
        }
        Some(Self(hash))
    }
}

impl Field for Digest {
    const LEN: usize = 32;

    fn put(&self, out: &mut &mut [u8]) {
        self.0.put(out);
    }

    fn take(raw: &mut &[u8]) -> Option<Self> {
        Field::take(raw).map(Self)
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|b| write!(f, "{b:02x}"))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for Digest {
    fn serialize<S: serde::Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(self)
    }
}

/// Who stores a snapshot's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum SnapshotOwner {
    /// This store: the digest is that of the manifest file.
    Owned,
    /// The application, which also chooses the digest.
    External,
}

/// A pointer to a snapshot. The log can be compacted only up to a durable one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
pub struct SnapshotPointer {
    /// The last entry that the snapshot covers.
    pub id: LogId,
    /// Who stores its data.
    pub owner: SnapshotOwner,
    /// The digest that identifies it.
    pub digest: Digest,
}

/// The final outcome of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// It survives everything in the fault model.
    Durable,
    /// None of it was written, so it cannot appear after a restart.
    NotDurable,
    /// A write or sync failed or did not finish. The batch may or may not be present after the next open.
    Unknown,
}

/// Who a store belongs to. It is set at creation and checked by every open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
pub struct Identity {
    /// The cluster.
    pub cluster: u64,
    /// The node within the cluster.
    pub node: u64,
    /// Drawn at random when the store was created.
    #[serde(serialize_with = "hex")]
    pub store: [u8; 16],
}

/// On disk, the store ID comes first.
impl Field for Identity {
    const LEN: usize = 32;

    fn put(&self, out: &mut &mut [u8]) {
        self.store.put(out);
        self.cluster.put(out);
        self.node.put(out);
    }

    fn take(raw: &mut &[u8]) -> Option<Self> {
        let store = Field::take(raw)?;
        Some(Self { cluster: Field::take(raw)?, node: Field::take(raw)?, store })
    }

    fn list(_: &'static str, fields: &mut Fields) {
        <[u8; 16]>::list("store", fields);
        u64::list("cluster", fields);
        u64::list("node", fields);
    }
}

/// A store's fixed identity and geometry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    /// Who the store belongs to.
    pub identity: Identity,
    /// The alignment unit.
    pub unit: u32,
    /// The length of a full-size segment.
    pub size: u64,
    /// How many times that length is halved for the shortest segments. With 0, all segments have the full
    /// size.
    pub halvings: u32,
}

fn hex<S: serde::Serializer>(bytes: &[u8; 16], s: S) -> Result<S::Ok, S::Error> {
    s.collect_str(&format_args!("{:032x}", u128::from_be_bytes(*bytes)))
}
