//! Node ids of any type, as the 64-bit numbers that the engine stores with entries and votes.
//!
//! A `u64` id is its own number, and needs nothing else. For any other type the group keeps a record for each number,
//! with the id and the last term in which it appears. A record is written in the batch that first needs it, and deleted
//! when the log is purged past that term, so a cluster can go through any number of nodes.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use seawall::vfs::Vfs;
use seawall::{Digest, Engine, Error, GroupId, WriteBatch};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Group, invalid_data, io_error};

/// A key is this prefix and the number in 16 hexadecimal digits. A value is the term in 8 little-endian bytes, and then
/// the id in MessagePack.
const PREFIX: &str = "seawall/openraft/node/";

/// The number that stands for a Raft node id in a store's identity and in the output of the `seawall` command.
///
/// A non-negative integer stands for itself. For any other id it is the first eight bytes, little-endian, of the BLAKE3
/// hash of the id in MessagePack.
#[must_use]
pub fn node_number<N: Serialize + ?Sized>(id: &N) -> u64 {
    number_of(&encode_id(id).unwrap_or_default())
}

pub(crate) fn encode_id<N: Serialize + ?Sized>(id: &N) -> io::Result<Vec<u8>> {
    rmp_serde::to_vec(id).map_err(|e| io::Error::new(io::ErrorKind::InvalidInput, e))
}

fn number_of(id: &[u8]) -> u64 {
    let hash = |_| Digest::of(id).0.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
    rmp_serde::from_slice(id).unwrap_or_else(hash)
}

fn key(number: u64) -> String {
    format!("{PREFIX}{number:016x}")
}

/// The term and the id in a record's value.
fn parse(value: &[u8]) -> Option<(u64, &[u8])> {
    value.split_first_chunk().map(|(term, id)| (u64::from_le_bytes(*term), id))
}

/// The ids that a group has seen, by number. It is empty if they are `u64`.
#[derive(Default)]
pub(crate) struct NodeIds {
    /// Whether the ids have another type than `u64`.
    pub(super) in_records: bool,
    /// An id stays here after its record is deleted, because a reader may still hold entries that were just purged.
    known: Mutex<BTreeMap<u64, Vec<u8>>>,
    /// Whether the store was started with an id of another type.
    own_has_wrong_type: bool,
    /// The encoded id that the store was started with.
    pub(crate) own: Option<Arc<[u8]>>,
}

impl NodeIds {
    /// Loads the ids of type `N`. `own` is this node's id, encoded.
    pub(super) fn load<N: Serialize + DeserializeOwned + 'static, V: Vfs>(
        engine: &Engine<V>,
        group: GroupId,
        own: Option<&[u8]>,
    ) -> seawall::Result<Self> {
        let has_type = |id: &[u8]| {
            rmp_serde::from_slice::<N>(id).is_ok_and(|typed| encode_id(&typed).is_ok_and(|again| again == id))
        };
        let own_has_wrong_type = !own.is_none_or(has_type);
        let ids = Self { own_has_wrong_type, own: own.map(Arc::from), ..Self::default() };
        if TypeId::of::<N>() == TypeId::of::<u64>() {
            return Ok(ids);
        }
        let own = own.filter(|_| !own_has_wrong_type);
        let records = engine.records(group, PREFIX)?;
        let stored = records.iter().filter_map(|(_, value)| Some(parse(value)?.1)).chain(own);
        let known = Mutex::new(stored.map(|id| (number_of(id), id.to_vec())).collect());
        Ok(Self { in_records: true, known, ..ids })
    }

    /// Fails if the id that the store was started with cannot be the node's Raft id.
    pub(crate) fn check_own(&self) -> seawall::Result<()> {
        let why = "must have the type of the log's `NodeId`: give `Node::start` the same value as `Raft::new`. \
                   To keep a store that was created with this id, use `Node::open` with its `node_number`";
        if self.own_has_wrong_type { Err(Error::InvalidOption { option: "id", why }) } else { Ok(()) }
    }

    /// The encoded id of a number, for a peer's [`Self::learn`]. `None` for `u64` ids.
    pub(crate) fn encoded(&self, number: u64) -> Option<Vec<u8>> {
        self.known().get(&number).cloned()
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<u64, Vec<u8>>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether [`Self::id`] can translate a number.
    pub(super) fn knows(&self, number: u64) -> bool {
        !self.in_records || self.known().contains_key(&number)
    }

    /// The number of an id, which can be translated back from now on.
    pub(crate) fn number<N: Serialize + 'static>(&self, id: &N) -> io::Result<u64> {
        if let Some(number) = (id as &dyn Any).downcast_ref() {
            return Ok(*number);
        }
        self.learn(encode_id(id)?)
    }

    /// As [`Self::number`], for an encoded id.
    pub(crate) fn learn(&self, id: Vec<u8>) -> io::Result<u64> {
        let number = number_of(&id);
        if *self.known().entry(number).or_insert_with(|| id.clone()) != id {
            let message = format!("two node ids have the same hash, {number}: give one node another id");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        Ok(number)
    }

    pub(crate) fn id<N: DeserializeOwned + 'static>(&self, number: u64) -> io::Result<N> {
        if let Some(id) = super::cast(number) {
            return Ok(id);
        }
        let known = self.known();
        let id = known.get(&number).ok_or_else(|| invalid_data(format!("node {number} has no stored id")))?;
        let wrong_type = |e| invalid_data(format!("the stored node ids have another type: {e}"));
        rmp_serde::from_slice(id).map_err(wrong_type)
    }
}

impl<V: Vfs> Group<V> {
    /// Adds the records that a batch needs if it mentions these terms and node numbers. Terms must not decrease.
    pub(super) fn put_node_ids(
        &self,
        batch: &mut WriteBatch,
        leaders: impl IntoIterator<Item = (u64, u64)>,
    ) -> io::Result<()> {
        if !self.node_ids.in_records {
            return Ok(());
        }
        let last_terms: BTreeMap<u64, u64> = leaders.into_iter().map(|(term, node)| (node, term)).collect();
        for (number, term) in last_terms {
            // With one leader per term, a log id has no node.
            let Some(id) = self.node_ids.known().get(&number).cloned() else { continue };
            let stored = self.engine.record(self.id, key(number)).map_err(io_error)?;
            if stored.as_deref().and_then(parse).is_none_or(|(last, _)| last < term) {
                batch.put_record(self.id, key(number), [&term.to_le_bytes()[..], &id].concat());
            }
        }
        Ok(())
    }

    /// Deletes the records of nodes that last appeared before `term`, except those in `keep`.
    pub(super) fn delete_node_ids(&self, batch: &mut WriteBatch, term: u64, keep: &[u64]) -> io::Result<()> {
        if self.node_ids.in_records {
            for (key, value) in self.engine.records(self.id, PREFIX).map_err(io_error)? {
                if parse(&value).is_some_and(|(last, id)| last < term && !keep.contains(&number_of(id))) {
                    batch.delete_record(self.id, key);
                }
            }
        }
        Ok(())
    }
}
