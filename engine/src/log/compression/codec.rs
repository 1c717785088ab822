//! Converts entries to their stored form and back, with a store's dictionary.
//!
//! zstd contexts are expensive to create, so idle ones are pooled. A pool's lock is never held while zstd runs.

use std::sync::Arc;

use seawall_format::envelope::{self, Dictionary, MAX_COMPRESSED_ENTRY, Method, OVERHEAD};
use zstd::zstd_safe::{self, CCtx, CParameter, DCtx, DDict};

use crate::sync::{Mutex, lock};

/// What `Error::Damaged` reports for an envelope that passes its checksum but cannot be decoded.
pub(crate) const UNDECODABLE: &str = "a compressed entry cannot be decoded";

/// The zstd level for new entries. With a trained dictionary, negative levels save little time and write a third more.
const LEVEL: i32 = 1;
/// The levels that a repair tries in turn, until the result fits the place of the corrupt entry.
const REPAIR_LEVELS: [i32; 4] = [LEVEL, 3, 9, 19];
/// Every zstd frame starts with these bytes, so they are not stored.
const MAGIC: [u8; 4] = zstd_safe::MAGICNUMBER.to_le_bytes();
/// A pool keeps at most this many idle contexts.
const MAX_IDLE: usize = 16;
/// An idle context keeps its buffers up to this size.
const MAX_IDLE_BUFFER: usize = 256 << 10;

pub(crate) struct Codec {
    dictionary: Dictionary,
    /// `None` if zstd rejects the dictionary. Every compressed entry is then undecodable.
    prepared: Option<DDict<'static>>,
    encoders: Mutex<Vec<Encoder>>,
    decoders: Mutex<Vec<Decoder>>,
}

struct Encoder {
    context: CCtx<'static>,
    frame: Vec<u8>,
    envelope: Vec<u8>,
}

struct Decoder {
    context: DCtx<'static>,
    frame: Vec<u8>,
}

impl Encoder {
    fn new(dictionary: &Dictionary, level: i32) -> Option<Self> {
        let mut context = CCtx::try_create()?;
        context.set_parameter(CParameter::CompressionLevel(level)).ok()?;
        context.set_parameter(CParameter::DictIdFlag(false)).ok()?;
        context.load_dictionary(dictionary.bytes()).ok()?;
        Some(Self { context, frame: Vec::new(), envelope: Vec::new() })
    }

    /// Compresses an entry into `frame`, and returns the length that its envelope needs.
    fn compress(&mut self, entry: &[u8]) -> Option<usize> {
        self.frame.clear();
        self.frame.reserve(zstd_safe::compress_bound(entry.len()));
        Some(self.context.compress2(&mut self.frame, entry).ok()? - MAGIC.len() + OVERHEAD)
    }

    /// Puts the frame into an envelope of `len` bytes.
    fn wrap(&mut self, dictionary: &Dictionary, entry: &[u8], len: usize) -> Arc<[u8]> {
        self.frame.resize(len - OVERHEAD + MAGIC.len(), 0);
        dictionary.wrap(Method::Zstd, &self.frame[MAGIC.len()..], entry, &mut self.envelope);
        self.envelope[..].into()
    }
}

impl Codec {
    pub(crate) fn new(dictionary: Dictionary) -> Self {
        let prepared = DDict::try_create(dictionary.bytes());
        Self { dictionary, prepared, encoders: Mutex::default(), decoders: Mutex::default() }
    }

    pub(crate) fn dictionary(&self) -> &Dictionary {
        &self.dictionary
    }

    /// Whether a payload starts with the marker. If it is a stored one, it is then an envelope.
    #[inline]
    pub(crate) fn marks(&self, payload: &[u8]) -> bool {
        self.dictionary.marks(payload)
    }

    pub(super) fn session(&self) -> Session<'_> {
        Session { codec: self, encoder: None }
    }

    /// Wraps an entry that would otherwise be mistaken for an envelope.
    #[inline]
    pub(super) fn escape_if_marked(&self, entry: &mut Arc<[u8]>) {
        if self.marks(entry) {
            *entry = self.escape(entry);
        }
    }

    #[cold]
    fn escape(&self, entry: &[u8]) -> Arc<[u8]> {
        let mut envelope = Vec::new();
        self.dictionary.wrap(Method::Stored, entry, entry, &mut envelope);
        envelope.into()
    }

    /// The stored form of one entry.
    pub(crate) fn encode(&self, entry: &Arc<[u8]>, may_compress: bool) -> Arc<[u8]> {
        may_compress.then(|| self.session().compress(entry)).flatten().unwrap_or_else(|| {
            let mut entry = entry.clone();
            self.escape_if_marked(&mut entry);
            entry
        })
    }

    /// An envelope of exactly `len` bytes for an entry, to replace a corrupt one. Another version of zstd may have written
    /// that, so stronger levels are tried as well, and a shorter result is padded.
    pub(crate) fn encode_to_len(&self, entry: &[u8], len: usize) -> Option<Arc<[u8]>> {
        if len >= entry.len() || entry.len() > MAX_COMPRESSED_ENTRY {
            return (self.marks(entry) && len == entry.len() + OVERHEAD).then(|| self.escape(entry));
        }
        REPAIR_LEVELS.into_iter().find_map(|level| {
            let mut encoder = Encoder::new(&self.dictionary, level)?;
            (encoder.compress(entry)? <= len).then(|| encoder.wrap(&self.dictionary, entry, len))
        })
    }

    /// The original bytes of a stored payload. `None` if it is an envelope that cannot be decoded.
    pub(crate) fn decode(&self, stored: Arc<[u8]>) -> Option<Arc<[u8]>> {
        if self.marks(&stored) { self.open(&stored, &mut Vec::new()).map(Arc::from) } else { Some(stored) }
    }

    /// Decodes an envelope into `out`, and checks the result against the envelope's CRC.
    pub(crate) fn open<'a>(&self, stored: &[u8], out: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        out.clear();
        match envelope::unwrap(stored)? {
            (Method::Stored, body) => out.extend_from_slice(body),
            (Method::Zstd, body) => {
                let idle = lock(&self.decoders).pop();
                let mut decoder =
                    idle.unwrap_or_else(|| Decoder { context: DCtx::create(), frame: Vec::new() });
                let decoded = decoder.decompress(self.prepared.as_ref()?, body, out);
                if decoder.frame.capacity() > MAX_IDLE_BUFFER {
                    decoder.frame = Vec::new();
                }
                put_back(&self.decoders, decoder);
                decoded?;
            }
            _ => return None,
        }
        envelope::matches(stored, out).then_some(out)
    }
}

/// Compresses entries with one context, which it takes from the pool on first use and returns when it is dropped.
pub(super) struct Session<'a> {
    codec: &'a Codec,
    encoder: Option<Encoder>,
}

impl Session<'_> {
    /// The envelope of an entry, if it is shorter than the entry.
    pub(super) fn compress(&mut self, entry: &[u8]) -> Option<Arc<[u8]>> {
        let Codec { dictionary, encoders, .. } = self.codec;
        if self.encoder.is_none() {
            let idle = lock(encoders).pop();
            self.encoder = idle.or_else(|| Encoder::new(dictionary, LEVEL));
        }
        let encoder = self.encoder.as_mut()?;
        let len = encoder.compress(entry).filter(|len| *len < entry.len())?;
        Some(encoder.wrap(dictionary, entry, len))
    }
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        let Some(mut encoder) = self.encoder.take() else { return };
        if encoder.frame.capacity() > MAX_IDLE_BUFFER {
            (encoder.frame, encoder.envelope) = Default::default();
        }
        put_back(&self.codec.encoders, encoder);
    }
}

impl Decoder {
    fn decompress(&mut self, dictionary: &DDict<'_>, body: &[u8], out: &mut Vec<u8>) -> Option<()> {
        self.frame.clear();
        self.frame.extend_from_slice(&MAGIC);
        self.frame.extend_from_slice(body);
        let len = usize::try_from(zstd_safe::get_frame_content_size(&self.frame).ok()??).ok()?;
        if len > MAX_COMPRESSED_ENTRY {
            return None;
        }
        let frame = self.frame.get(..zstd_safe::find_frame_compressed_size(&self.frame).ok()?)?;
        out.reserve_exact(len);
        (self.context.decompress_using_ddict(out, frame, dictionary).ok()? == len).then_some(())
    }
}

/// The marker of a payload that has the structure of an envelope with a zstd frame, which a repair may have padded with
/// zeros. This needs no dictionary.
pub(crate) fn apparent_marker(payload: &[u8]) -> Option<[u8; envelope::MARKER_LEN]> {
    let (Method::Zstd, body) = envelope::unwrap(payload)? else { return None };
    let frame = [&MAGIC, body].concat();
    let original_len = zstd_safe::get_frame_content_size(&frame).ok()??;
    let padding = frame.get(zstd_safe::find_frame_compressed_size(&frame).ok()?..)?;
    let is_plausible = (payload.len() as u64 + 1..=MAX_COMPRESSED_ENTRY as u64).contains(&original_len)
        && padding.iter().all(|byte| *byte == 0);
    payload.first_chunk().copied().filter(|_| is_plausible)
}

fn put_back<T>(pool: &Mutex<Vec<T>>, context: T) {
    let mut idle = lock(pool);
    if idle.len() < MAX_IDLE {
        idle.push(context);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn codec() -> Codec {
        Codec::new(Dictionary::new(*b"a marker", b"the quick brown fox".to_vec()).unwrap())
    }

    fn text() -> Vec<u8> {
        (0..200).flat_map(|n| format!("the quick brown fox {} ", n * n).into_bytes()).collect()
    }

    #[test]
    fn an_entry_can_be_encoded_to_any_length_that_some_level_reaches() {
        let (codec, text) = (codec(), text());
        let stored = codec.session().compress(&text).unwrap();
        assert_eq!(codec.encode_to_len(&text, stored.len()), Some(stored.clone()));
        for len in [stored.len() - 20, stored.len() + 20] {
            let envelope = codec.encode_to_len(&text, len).unwrap();
            assert_eq!(envelope.len(), len);
            assert_eq!(codec.decode(envelope).as_deref(), Some(&text[..]));
        }
        for len in [0, OVERHEAD, text.len() + OVERHEAD] {
            assert_eq!(codec.encode_to_len(&text, len), None);
        }
    }

    #[test]
    fn a_changed_or_truncated_envelope_is_never_decoded() {
        let codec = codec();
        let stored = codec.session().compress(&text()).unwrap();
        for at in envelope::MARKER_LEN..stored.len() {
            let mut changed = stored.to_vec();
            changed[at] ^= 0x10;
            assert_eq!(codec.decode(changed.into()), None, "byte {at}");
            assert_eq!(codec.decode(stored[..at].into()), None, "{at} bytes");
        }
    }

    #[test]
    fn a_huge_claimed_length_allocates_nothing() {
        let (codec, mut stored, mut out) = (codec(), Vec::new(), Vec::new());
        for claimed in [MAX_COMPRESSED_ENTRY as u64 + 1, 1 << 60] {
            // A frame header with an eight-byte content size, and an empty last block.
            let body = [&[0xc0, 0][..], &claimed.to_le_bytes(), &[1, 0, 0]].concat();
            codec.dictionary.wrap(Method::Zstd, &body, b"", &mut stored);
            assert_eq!(codec.open(&stored, &mut out), None);
            assert_eq!(out.capacity(), 0);
        }
    }
}
