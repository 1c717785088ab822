//! The commands of the openraft application, and its own codec.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::{fmt, io};

use seawall_openraft::Codec;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::config::Encoding;
use crate::env::Env;
use crate::state::text;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Command {
    /// The checksum when the command was proposed.
    pub(super) proposed: u32,
    pub(super) text: String,
    extra: Extra,
}

/// Values that serde formats commonly change, inflate or fail to read.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum Extra {
    Patch(Option<Option<()>>),
    Bytes(Vec<u8>),
    Wide(i128),
    Tagged(Tagged),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged {
    Route {
        via: IpAddr,
        #[serde(flatten)]
        labels: BTreeMap<String, u8>,
    },
}

impl Command {
    /// The command that carries a replacement's token.
    pub(super) fn token(text: String) -> Self {
        Self { proposed: 0, text, extra: Extra::Patch(None) }.sealed()
    }

    pub(super) fn draw(env: &Env, bytes: usize) -> Self {
        let extra = match env.random(0..16) {
            0 => Extra::Patch(Some(None)),
            1 => Extra::Patch(Some(Some(()))),
            2 => Extra::Bytes(vec![0xff; env.random(0..64) as usize]),
            3 => Extra::Wide(i128::MIN),
            // Only a self-describing codec can store a tagged enum.
            4 if env.config.encoding == Encoding::Default => Extra::Tagged(Tagged::Route {
                via: [10, 0, 0, 1].into(),
                labels: [("weight".into(), 200)].into(),
            }),
            _ => Extra::Patch(None),
        };
        Self { proposed: 0, text: text(env.random(0..u64::MAX), bytes), extra }.sealed()
    }

    /// Records the checksum. Its highest bit is set, so that its encoded size is constant.
    pub(super) fn sealed(self) -> Self {
        Self { proposed: self.checksum(), ..self }
    }

    pub(super) fn checksum(&self) -> u32 {
        (crc32fast::hash(self.text.as_bytes()) ^ crc32fast::hash(format!("{:?}", self.extra).as_bytes()))
            | 1 << 31
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "command {:08x}", self.proposed)
    }
}

/// Stands in for a cipher: a nonce, then the entry with its first bytes inverted, so that no token is stored verbatim.
pub(super) struct Scrambler(pub(super) Arc<Env>);

fn scramble(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.iter_mut().take(128).for_each(|byte| *byte = !*byte);
    bytes
}

impl<E: Serialize + DeserializeOwned> Codec<E> for Scrambler {
    fn id(&self) -> &str {
        "scrambler"
    }

    fn encode(&self, entry: &E) -> io::Result<Vec<u8>> {
        let nonce =
            if self.0.config.encoding == Encoding::RandomNonce { self.0.random(0..u64::MAX) } else { 0 };
        let body = scramble(postcard::to_vec(entry).map_err(io::Error::other)?);
        Ok([&nonce.to_le_bytes()[..], &body].concat())
    }

    fn decode(&self, bytes: &[u8]) -> io::Result<E> {
        let body = bytes.get(size_of::<u64>()..).ok_or(io::ErrorKind::InvalidData)?;
        postcard::from_bytes(&scramble(body.to_vec())).map_err(io::Error::other)
    }
}
