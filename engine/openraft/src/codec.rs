//! The default codec. It chooses the encoding of a payload, and decodes any of them.
//!
//! There are two formats. Every release reads MessagePack, but it loses some values (`Some(None)`) and inflates a
//! `Vec<u8>` by half. The exact format ([`format`]) holds the whole serde data model, and a store must have
//! [`Feature::ExactPayloads`] before it holds any of it. A store without the feature gets MessagePack for as long as
//! that works, so that it can be rolled back.
//!
//! No encoding is trusted. Bytes are stored only after they were decoded again, and the result is compared with the
//! original by its [`Fingerprint`].

mod de;
mod fingerprint;
mod format;
mod ser;
#[cfg(test)]
mod tests;

use std::io;

use seawall::vfs::Vfs;
use seawall::{Engine, Feature};
use serde::de::value::Error;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Serialize};

use fingerprint::Fingerprint;
use format::Style;

/// Deeper values try MessagePack last: its decoder needs several times as much stack for each level.
const MESSAGE_PACK_DEPTH: usize = 128;

#[derive(Clone, Copy, PartialEq)]
enum Encoding {
    MessagePack,
    Exact(Style),
}

const COMPACT: Encoding = Encoding::Exact(Style::Compact);
const READABLE: Encoding = Encoding::Exact(Style::Readable);
const EXPLICIT: Encoding = Encoding::Exact(Style::Explicit);
const MESSAGE_PACK_FIRST: [Encoding; 4] = [Encoding::MessagePack, COMPACT, READABLE, EXPLICIT];
const EXACT_FIRST: [Encoding; 4] = [COMPACT, READABLE, EXPLICIT, Encoding::MessagePack];

impl Encoding {
    fn encode(self, value: &impl Serialize) -> Result<Vec<u8>, Error> {
        match self {
            Self::MessagePack => rmp_serde::to_vec_named(value).map_err(Error::custom),
            Self::Exact(style) => format::to_vec(value, style),
        }
    }
}

/// The bytes to store for a value. Enables [`Feature::ExactPayloads`] first if they need it.
///
/// An error here stops the node, so only a value that cannot be decoded at all is refused. A value that is too large
/// is left to the engine, and one that serde itself changes is stored as serde returns it. [`check_command`] refuses both.
pub(crate) fn encode<V: Vfs, T>(engine: &Engine<V>, value: &T) -> io::Result<Vec<u8>>
where
    T: Serialize + DeserializeOwned,
{
    store(engine, Policy::of(engine), value)
}

/// As [`encode`], for bytes that are sent to peers, which may run an older release: MessagePack whenever it is exact.
pub(crate) fn encode_portable<V: Vfs, T>(engine: &Engine<V>, value: &T) -> io::Result<Vec<u8>>
where
    T: Serialize + DeserializeOwned,
{
    store(engine, Policy { prefer_exact: false, ..Policy::of(engine) }, value)
}

fn store<V: Vfs, T>(engine: &Engine<V>, policy: Policy, value: &T) -> io::Result<Vec<u8>>
where
    T: Serialize + DeserializeOwned,
{
    let bytes = policy.encode(value)?;
    if format::is_exact(&bytes) && !engine.has_feature(Feature::ExactPayloads) {
        engine.enable_feature(Feature::ExactPayloads).map_err(io::Error::other)?;
    }
    Ok(bytes)
}

/// Decodes either format.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    parse(bytes).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))
}

/// The stored size of the entry that would hold `command`. Changes nothing.
///
/// Fails with [`io::ErrorKind::InvalidInput`] if the entry is too large or the command would not come back equal.
pub(crate) fn check_command<V: Vfs, D>(engine: &Engine<V>, command: &D) -> io::Result<u64>
where
    D: Serialize + DeserializeOwned,
{
    /// Serializes like openraft's `EntryPayload::Normal`, but can borrow the command.
    #[derive(Serialize, Deserialize)]
    enum Payload<D> {
        Normal(D),
    }
    Policy::of(engine).check::<Payload<D>>(&Payload::Normal(command))
}

/// As [`check_command`], for a whole payload or entry.
pub(crate) fn check<V: Vfs, T: Serialize + DeserializeOwned>(
    engine: &Engine<V>,
    value: &T,
) -> io::Result<u64> {
    Policy::of(engine).check::<T>(value)
}

/// As [`check_command`], for an entry of another codec.
pub(crate) fn check_size<V: Vfs>(engine: &Engine<V>, bytes: u64) -> io::Result<u64> {
    let limit = engine.max_entry_bytes();
    if bytes > limit { Err(Refusal::TooLarge { bytes, limit }.into()) } else { Ok(bytes) }
}

/// Encodes a value that is not stored. Strings and bytes appear in it unchanged.
pub(crate) fn encode_message<T: Serialize + DeserializeOwned>(value: &T) -> io::Result<Vec<u8>> {
    Policy { prefer_exact: true, max_bytes: u64::MAX }.encode(value)
}

/// A hash of all that a value serializes, with which two nodes can compare their copies.
pub(crate) fn fingerprint(value: &impl Serialize) -> [Option<u64>; 2] {
    Fingerprint::of(value).map_or([None; 2], |print| print.hashes)
}

/// Every encoding that a store may have chosen for a value, to match against a stored checksum. Changes nothing.
///
/// An entry whose frame was destroyed has no checksum, and accepts the first encoding that it is offered. Those that would
/// change the value are therefore left out, unless serde itself changes it.
pub(crate) fn encodings<T: Serialize + DeserializeOwned>(value: &T) -> Vec<Vec<u8>> {
    let (original, mut faithful, mut changed) = (fingerprint(value), Vec::new(), Vec::new());
    for bytes in MESSAGE_PACK_FIRST.iter().filter_map(|encoding| encoding.encode(value).ok()) {
        match parse::<T>(&bytes) {
            Ok(copy) if fingerprint(&copy) == original => faithful.push(bytes),
            Ok(_) => changed.push(bytes),
            Err(_) => {}
        }
    }
    if faithful.is_empty() { changed } else { faithful }
}

fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    if format::is_exact(bytes) {
        de::from_slice(bytes)
    } else if matches!(bytes, [0..0x80, _, ..]) {
        // MessagePack would take the first byte for the number of a variant, such as a blank entry, and ignore the rest.
        Err(Error::custom("the bytes were written with another codec"))
    } else {
        rmp_serde::from_slice(bytes).map_err(Error::custom)
    }
}

/// An encoding of a value that is known to decode.
struct Trial {
    bytes: Vec<u8>,
    /// Of the decoded value. `None` if it has none, such as a value that is nested too deeply.
    decoded: Option<Fingerprint>,
}

impl Trial {
    fn of<T: Serialize + DeserializeOwned>(bytes: Vec<u8>) -> Result<Self, Error> {
        let decoded = Fingerprint::of(&parse::<T>(&bytes)?).ok();
        Ok(Self { bytes, decoded })
    }
}

/// What a store's choice of an encoding depends on.
#[derive(Clone, Copy)]
struct Policy {
    prefer_exact: bool,
    max_bytes: u64,
}

impl Policy {
    fn of<V: Vfs>(engine: &Engine<V>) -> Self {
        Self { prefer_exact: engine.has_feature(Feature::ExactPayloads), max_bytes: engine.max_entry_bytes() }
    }

    fn fits(self, bytes: &[u8]) -> bool {
        bytes.len() as u64 <= self.max_bytes
    }

    fn order(self, original: Option<&Fingerprint>) -> [Encoding; 4] {
        let shallow = original.is_some_and(|print| print.depth <= MESSAGE_PACK_DEPTH);
        if shallow && !self.prefer_exact { MESSAGE_PACK_FIRST } else { EXACT_FIRST }
    }

    /// The first encoding that fits and comes back equal as a `T`, or else why the exact format does not.
    fn faithful<T>(self, value: &impl Serialize, original: &Fingerprint) -> Result<Vec<u8>, Refusal>
    where
        T: Serialize + DeserializeOwned,
    {
        if original.min_bytes > self.max_bytes {
            return Err(Refusal::TooLarge { bytes: original.min_bytes, limit: self.max_bytes });
        }
        let mut refusal = Refusal::Changed;
        for encoding in self.order(Some(original)) {
            let failure = match encoding.encode(value) {
                Ok(bytes) if self.fits(&bytes) => match Trial::of::<T>(bytes) {
                    Ok(trial) if trial.decoded.as_ref() == Some(original) => return Ok(trial.bytes),
                    Ok(_) => Refusal::Changed,
                    Err(e) => Refusal::Serde(e),
                },
                Ok(bytes) => Refusal::TooLarge { bytes: bytes.len() as u64, limit: self.max_bytes },
                Err(e) => Refusal::Serde(e),
            };
            if encoding == READABLE {
                refusal = failure;
            }
        }
        Err(refusal)
    }

    fn check<T: Serialize + DeserializeOwned>(self, value: &impl Serialize) -> Result<u64, io::Error> {
        let original = Fingerprint::of(value).map_err(Refusal::Serde)?;
        Ok(self.faithful::<T>(value, &original)?.len() as u64)
    }

    fn encode<T: Serialize + DeserializeOwned>(self, value: &T) -> io::Result<Vec<u8>> {
        let original = Fingerprint::of(value);
        let refusal = match &original {
            Ok(original) => match self.faithful::<T>(value, original) {
                Ok(bytes) => return Ok(bytes),
                Err(refusal) => refusal,
            },
            Err(e) => Refusal::Serde(e.clone()),
        };
        self.closest(value, original.ok()).ok_or_else(|| refusal.into())
    }

    /// For a value that [`Self::check`] refuses: the encoding that changes it least, if any decodes.
    fn closest<T>(self, value: &T, original: Option<Fingerprint>) -> Option<Vec<u8>>
    where
        T: Serialize + DeserializeOwned,
    {
        let attempt =
            |encoding: Encoding| Some((encoding, encoding.encode(value).and_then(Trial::of::<T>).ok()?));
        let trials: Vec<_> = self.order(original.as_ref()).into_iter().filter_map(attempt).collect();
        // What the readable style changes is changed by serde. Another encoding must not lose more than that.
        let unavoidable =
            trials.iter().find(|(encoding, _)| *encoding == READABLE).map(|(_, trial)| trial.decoded);
        let loss = |trial: &Trial| {
            let changed = trial.decoded != original;
            (changed, changed && Some(trial.decoded) != unavoidable, !self.fits(&trial.bytes))
        };
        trials.into_iter().map(|(_, trial)| trial).min_by_key(loss).map(|trial| trial.bytes)
    }
}

/// Why a value must not be proposed.
enum Refusal {
    TooLarge { bytes: u64, limit: u64 },
    Changed,
    Serde(Error),
}

impl From<Refusal> for io::Error {
    fn from(refusal: Refusal) -> Self {
        let message = match refusal {
            Refusal::TooLarge { bytes, limit } => format!(
                "the command needs at least {bytes} bytes, and an entry holds at most {limit}: \
                 split the command, or raise Options::max_entry_bytes and max_batch_bytes on every node"
            ),
            Refusal::Changed => {
                "the command would come back changed, because its type deserializes it as another \
                 value: look for an untagged enum in which an earlier variant matches too, and give it a tag"
                    .to_owned()
            }
            Refusal::Serde(e) => format!(
                "the command cannot be serialized and deserialized again ({e}): change its type. For example, serde \
                 cannot read a 128-bit integer in a flattened field or in an untagged or internally tagged enum"
            ),
        };
        Self::new(io::ErrorKind::InvalidInput, message)
    }
}
