//! Entries on their way to a peer. Each arrives equal to what the sender reads from its own log, or is refused.
//!
//! An entry of the default codec travels as it is stored, because every node can decode that. The application's codec
//! may have another key on the peer, so its entries travel through serde if that is known to preserve them. Otherwise
//! they travel as they are stored, and the peer needs the same codec and key.

use std::io;

use seawall::Entry;
use seawall::vfs::Vfs;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::entries::Types;
use crate::group::{Group, Id, invalid_data};

/// Describes one entry in the body of a reply.
#[derive(Serialize, Deserialize)]
pub(crate) struct Item {
    id: Id,
    len: usize,
    form: Form,
}

#[derive(Serialize, Deserialize)]
enum Form {
    /// As the default codec stores it, with the leader's encoded id unless that is a `u64`.
    Default { leader: Option<Vec<u8>> },
    /// The whole entry, through serde.
    Serde,
    /// As the application's codec stores it. The fingerprint reveals a wrong key that the codec does not notice.
    Custom { codec: String, fingerprint: [Option<u64>; 2] },
}

impl<V: Vfs> Group<V> {
    /// Whether `copy`, which is `entry` after a round trip through serde, is known to be equal to it.
    fn survived_serde<T: Types>(&self, entry: &T::Entry, copy: &T::Entry) -> bool {
        match self.custom_codec::<T>() {
            Some(custom) if !custom.serde_is_lossless() => {
                matches!((custom.encode(entry), custom.encode(copy)), (Ok(a), Ok(b)) if a == b)
            }
            _ => codec::fingerprint(entry) == codec::fingerprint(copy),
        }
    }

    /// The header and the body of a reply.
    pub(crate) fn ship<T: Types>(&self, entries: &[Entry]) -> io::Result<(Vec<Item>, Vec<u8>)> {
        let (mut items, mut body) = (Vec::new(), Vec::new());
        for stored in entries {
            let (form, serialized) = self.choose_form::<T>(stored)?;
            let bytes = serialized.as_deref().unwrap_or(&stored.data);
            items.push(Item { id: Id::of(stored), len: bytes.len(), form });
            body.extend_from_slice(bytes);
        }
        Ok((items, body))
    }

    /// The form of an entry, and its bytes unless they are the stored ones.
    fn choose_form<T: Types>(&self, stored: &Entry) -> io::Result<(Form, Option<Vec<u8>>)> {
        let Some(custom) = self.custom_codec::<T>() else {
            return Ok((Form::Default { leader: self.node_ids.encoded(Id::of(stored).node) }, None));
        };
        let entry = self.decode::<T>(stored)?;
        if let Ok(bytes) = codec::encode_message(&entry)
            && self.survived_serde::<T>(&entry, &codec::decode(&bytes)?)
        {
            return Ok((Form::Serde, Some(bytes)));
        }
        Ok((Form::Custom { codec: custom.id().to_owned(), fingerprint: codec::fingerprint(&entry) }, None))
    }

    /// The entries of a peer's [`Self::ship`].
    pub(crate) fn unload<T: Types>(&self, items: Vec<Item>, mut body: &[u8]) -> io::Result<Vec<T::Entry>> {
        let one = |Item { id, len, form }| {
            let short = || invalid_data("the peer's reply is incomplete: check the transport".into());
            let bytes = body.split_off(..len).ok_or_else(short)?;
            match form {
                Form::Default { leader } => {
                    leader.map(|leader| self.node_ids.learn(leader)).transpose()?;
                    self.decode_with::<T>(None, id, bytes)
                }
                Form::Serde => codec::decode(bytes),
                Form::Custom { codec, fingerprint } => self
                    .custom_codec::<T>()
                    .filter(|own| own.id() == codec)
                    .and_then(|own| self.decode_with::<T>(Some(own), id, bytes).ok())
                    .filter(|entry| codec::fingerprint(entry) == fingerprint)
                    .ok_or_else(|| {
                        may_change(&format!(
                            "use the peer's codec \"{codec}\", key and entry type on this node, with a new replacement store"
                        ))
                    }),
            }
        };
        items.into_iter().map(one).collect()
    }

    /// The body of a reply of version 1, in which all entries travel through serde.
    pub(crate) fn ship_v1<T: Types>(&self, stored: &[Entry], purpose: Purpose) -> io::Result<Vec<u8>> {
        let entries = self.decode_all::<T>(stored)?;
        let body = codec::encode_message(&entries)?;
        let copies: Vec<T::Entry> = codec::decode(&body)?;
        if purpose == Purpose::Rejoin
            && !entries.iter().zip(&copies).all(|(a, b)| self.survived_serde::<T>(a, b))
        {
            return Err(may_change("upgrade seawall on the replacement"));
        }
        Ok(body)
    }

    /// The entries in a reply of version 1, whose sender has not checked them.
    pub(crate) fn unload_v1<T: Types>(&self, body: &[u8], purpose: Purpose) -> io::Result<Vec<T::Entry>> {
        if purpose != Purpose::Repair && self.custom_codec::<T>().is_some_and(|own| !own.serde_is_lossless())
        {
            return Err(may_change("upgrade seawall on the peer"));
        }
        codec::decode(body)
    }
}

/// Why entries are fetched.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Purpose {
    /// They must be committed.
    Rejoin,
    /// Any copy will do, because it is compared with the stored checksum.
    Repair,
    /// They may be uncommitted, and are stored without a check.
    Adoption,
}

fn may_change(advice: &str) -> io::Error {
    invalid_data(format!(
        "serde may change these entries on their way between the nodes: {advice}, or, if serde preserves all that \
         the codec stores, implement `Codec::serde_is_lossless`"
    ))
}
