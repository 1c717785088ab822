//! Codecs that an application might bring.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use seawall_openraft::Codec;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) struct Postcard;

impl<E: Serialize + DeserializeOwned> Codec<E> for Postcard {
    fn id(&self) -> &str {
        "postcard"
    }

    fn encode(&self, entry: &E) -> io::Result<Vec<u8>> {
        postcard::to_vec(entry).map_err(io::Error::other)
    }

    fn decode(&self, bytes: &[u8]) -> io::Result<E> {
        postcard::from_bytes(bytes).map_err(io::Error::other)
    }
}

/// An authenticated stream cipher, for tests only. The bytes are a nonce, a tag that is also the IV, and the ciphertext.
#[derive(Clone, Copy)]
pub(crate) struct Cipher {
    pub(crate) key: [u8; 32],
    /// Whether each call has a new nonce, so that it never returns the same bytes twice.
    random: bool,
}

impl Cipher {
    pub(crate) const RANDOM: Self = Self { key: [1; 32], random: true };
    pub(crate) const DETERMINISTIC: Self = Self { key: [1; 32], random: false };

    fn tag(&self, nonce: &[u8], plain: &[u8]) -> [u8; 32] {
        blake3::Hasher::new_keyed(&self.key).update(nonce).update(plain).finalize().into()
    }

    fn xor(&self, tag: &[u8], bytes: &[u8]) -> Vec<u8> {
        let mut stream = vec![0; bytes.len()];
        blake3::Hasher::new_keyed(&self.key).update(tag).finalize_xof().fill(&mut stream);
        stream.iter().zip(bytes).map(|(a, b)| a ^ b).collect()
    }
}

impl<E: Serialize + DeserializeOwned> Codec<E> for Cipher {
    fn id(&self) -> &str {
        "cipher"
    }

    fn encode(&self, entry: &E) -> io::Result<Vec<u8>> {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        let nonce = if self.random { NEXT.fetch_add(1, Ordering::Relaxed) } else { 0 }.to_le_bytes();
        let plain = Postcard.encode(entry)?;
        let tag = self.tag(&nonce, &plain);
        Ok([&nonce[..], &tag, &self.xor(&tag, &plain)].concat())
    }

    fn decode(&self, bytes: &[u8]) -> io::Result<E> {
        let (nonce, tag) = (&bytes[..8], &bytes[8..40]);
        let plain = self.xor(tag, &bytes[40..]);
        if self.tag(nonce, &plain) == tag {
            Postcard.decode(&plain)
        } else {
            Err(io::Error::other("wrong key"))
        }
    }
}
