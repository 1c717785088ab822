//! Converts between the application's entries and the engine's, with the default codec or the application's own.
//!
//! With the default codec, only the payload of openraft's own entry type is stored, because the engine has the log id.
//! Any other entry type, and any entry under another codec, is encoded whole.

use std::any::Any;
use std::io;
use std::sync::Arc;

use seawall::vfs::Vfs;
use seawall::{Entry, Error};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::group::{Group, Id, NodeIds, Part, entry, invalid_data};
use crate::{Node, codec};

/// An encoding of log entries that the application chooses, such as protobuf or one that encrypts. `E` is the `Entry` of
/// its type configuration.
///
/// Only entries go through the codec. Log ids, votes, node ids and snapshots do not.
///
/// If `encode` always returns the same bytes for an entry, a corrupt entry can be repaired with a peer's copy. For
/// encryption, that means a deterministic mode such as AES-SIV. Otherwise, a repair needs a peer's snapshot.
pub trait Codec<E>: Send + Sync + 'static {
    /// A name of 1 to 128 bytes, such as `protobuf-v1`. It is stored with the log, which then opens only with a codec of
    /// the same id.
    fn id(&self) -> &str;

    /// Encodes an entry, including its log id.
    ///
    /// # Errors
    /// An error in an append stops the Raft group. `Log::check_command` finds it beforehand.
    fn encode(&self, entry: &E) -> io::Result<Vec<u8>>;

    /// Decodes what `encode` returned. The bytes have passed their checksum.
    ///
    /// # Errors
    /// If the bytes are not an entry of this codec, or were encrypted with another key.
    fn decode(&self, bytes: &[u8]) -> io::Result<E>;

    /// Whether serde preserves everything that this codec stores of an entry, as it does for a codec that is built on serde.
    ///
    /// Entries reach a peer with another codec or key through serde. The adapter checks that nothing is lost by encoding
    /// the result again, which is impossible with a random nonce. Return `true` to let such entries travel anyway.
    fn serde_is_lossless(&self) -> bool {
        false
    }
}

/// A type configuration of either version of openraft.
pub(crate) trait Types: 'static {
    type NodeId: Serialize + DeserializeOwned + Ord + 'static;
    type Entry: Serialize + DeserializeOwned + 'static;
    type Payload: Serialize + DeserializeOwned;

    /// Whether `Entry` is openraft's own type.
    fn has_standard_entries() -> bool;
    /// The payload of such an entry.
    fn payload(entry: &Self::Entry) -> Option<&Self::Payload>;
    /// Builds such an entry.
    fn assemble(node_ids: &NodeIds, id: Id, payload: Self::Payload) -> io::Result<Self::Entry>;
    fn id(node_ids: &NodeIds, entry: &Self::Entry) -> io::Result<Id>;
    fn is_membership(entry: &Self::Entry) -> bool;
    /// The last log id in a snapshot's encoded metadata.
    fn snapshot_id(node_ids: &NodeIds, meta: &[u8]) -> io::Result<Option<Id>>;
    fn has_one_leader_per_term() -> bool;
    /// Whether openraft starts as the leader, without an election, if it finds a committed vote for itself.
    fn leader_resumes_term() -> bool;
    /// Whether a stored entry may name a node that its log id no longer has.
    fn may_have_dropped_nodes() -> bool {
        false
    }
}

/// A `Box<dyn Codec<T::Entry>>`. `Log` has no bounds on its parameters, so it cannot name that type.
pub(crate) type AnyCodec = Box<dyn Any + Send + Sync>;

/// Opens the log of a group, and checks that it has this codec and this kind of node id.
pub(crate) fn open<T: Types, V: Vfs>(
    node: &Node<V>,
    group: u64,
    codec: Option<Box<dyn Codec<T::Entry>>>,
) -> seawall::Result<Arc<Group<V>>> {
    let codec_id = codec.as_ref().map(|codec| codec.id().to_owned());
    let mut group = Group::open(&node.engine, group, Part::Log)?;
    group.configure::<T>(node.id.as_deref(), codec.map(|codec| Box::new(codec) as AnyCodec))?;
    group.check_encoding::<T>(codec_id.as_deref())?;
    // An integer may be the store's node number, which is enough to read a log. It is refused when Raft starts.
    if node.id.as_deref().is_some_and(|id| rmp_serde::from_slice::<u64>(id).is_err()) {
        group.node_ids.check_own()?;
    }
    // An id does not reveal a wrong key. Corruption is left for openraft's reads to report.
    if let Some(id) = codec_id
        && let Some(entry) = group.last_intact_entry()?
        && let Err(e) = group.decode::<T>(&entry)
    {
        let offered = format!("a codec of that id that cannot decode the last intact entry ({e})");
        return Err(Error::WrongEncoding { group: group.id, stored: format!("codec \"{id}\""), offered });
    }
    Ok(Arc::new(group))
}

impl<V: Vfs> Group<V> {
    pub(crate) fn custom_codec<T: Types>(&self) -> Option<&dyn Codec<T::Entry>> {
        let codec = self.codec.as_ref()?.downcast_ref::<Box<dyn Codec<T::Entry>>>();
        Some(&**codec.expect("a group is used with the types that it was opened with"))
    }

    pub(crate) fn encode<T: Types>(&self, entries: &[T::Entry]) -> io::Result<Vec<Entry>> {
        let one = |e: &T::Entry| {
            let bytes = match (self.custom_codec::<T>(), T::payload(e)) {
                (Some(codec), _) => codec.encode(e),
                (None, Some(payload)) => codec::encode(&self.engine, payload),
                (None, None) => codec::encode(&self.engine, e),
            };
            Ok(entry(T::id(&self.node_ids, e)?, T::is_membership(e), bytes?))
        };
        entries.iter().map(one).collect()
    }

    pub(crate) fn decode<T: Types>(&self, stored: &Entry) -> io::Result<T::Entry> {
        self.decode_with::<T>(self.custom_codec::<T>(), Id::of(stored), &stored.data)
    }

    /// Decodes the bytes that a log with this codec stores for an entry.
    pub(crate) fn decode_with<T: Types>(
        &self,
        custom: Option<&dyn Codec<T::Entry>>,
        id: Id,
        bytes: &[u8],
    ) -> io::Result<T::Entry> {
        let entry = match custom {
            Some(codec) => codec.decode(bytes)?,
            None if T::has_standard_entries() => {
                return T::assemble(&self.node_ids, id, codec::decode(bytes)?);
            }
            None => codec::decode(bytes)?,
        };
        let Id { index, term, .. } = T::id(&self.node_ids, &entry)?;
        if (index, term) != (id.index, id.term) {
            let message = format!("entry {} was decoded with another log id: check the codec", id.index);
            return Err(invalid_data(message));
        }
        Ok(entry)
    }

    pub(crate) fn decode_all<T: Types>(&self, stored: &[Entry]) -> io::Result<Vec<T::Entry>> {
        stored.iter().map(|entry| self.decode::<T>(entry)).collect()
    }

    /// Each entry in every encoding that it may have been stored in, for [`Group::repair`].
    pub(crate) fn encodings<T: Types>(&self, entries: &[T::Entry]) -> io::Result<Vec<Vec<Entry>>> {
        let one = |e: &T::Entry| {
            let mut id = T::id(&self.node_ids, e)?;
            if T::may_have_dropped_nodes() {
                id.node = self.id_at(id.stored().index)?.node;
            }
            let encodings = match (self.custom_codec::<T>(), T::payload(e)) {
                (Some(codec), _) => vec![codec.encode(e)?],
                (None, Some(payload)) => codec::encodings(payload),
                (None, None) => codec::encodings(e),
            };
            Ok(encodings.into_iter().map(|bytes| entry(id, T::is_membership(e), bytes)).collect())
        };
        entries.iter().map(one).collect()
    }

    /// The entries as they are stored, and in a form in which a rejoin token is visible, for [`Group::catch_up`].
    pub(crate) fn encode_committed<T: Types>(&self, entries: &[T::Entry]) -> io::Result<Committed> {
        let stored = self.encode::<T>(entries)?;
        let searchable = |(entry, stored): (_, &Entry)| match self.custom_codec::<T>() {
            // Every encoding of the default codec leaves ASCII strings and bytes unchanged.
            None => stored.data.clone(),
            // A codec may encrypt the token, and serde may skip it.
            Some(_) => {
                [&codec::encode_message(entry).unwrap_or_default()[..], &stored.data[..]].concat().into()
            }
        };
        let plain = entries.iter().zip(&stored).map(searchable).collect();
        Ok((stored, plain))
    }

    /// Checks that an entry can be stored and read back, and that the disk has room for it.
    pub(crate) fn check_entry<T: Types>(&self, entry: &T::Entry) -> io::Result<()> {
        let bytes = match (self.custom_codec::<T>(), T::payload(entry)) {
            (Some(custom), _) => {
                let refused = |e| io::Error::new(io::ErrorKind::InvalidInput, e);
                let bytes = custom.encode(entry).map_err(refused)?;
                custom.decode(&bytes).map_err(refused)?;
                codec::check_size(&self.engine, bytes.len() as u64)
            }
            (None, Some(payload)) => codec::check(&self.engine, payload),
            (None, None) => codec::check(&self.engine, entry),
        };
        crate::check_room(&self.engine, bytes?)
    }
}

/// See [`Group::encode_committed`].
pub(crate) type Committed = (Vec<Entry>, Vec<Arc<[u8]>>);
