//! The requests and replies of the supervisors' RPC. Does no I/O.
//!
//! A message is a version byte followed by fields, each with a four-byte length. Numbers take eight bytes, and all are
//! little-endian. The first field is the sender's summary. In a request, the kind and its arguments follow. In a reply, the
//! sender's step count and the answer follow. The answer is empty if the sender refuses the request or cannot fulfil it.
//!
//! | request | answer |
//! | --- | --- |
//! | `Summary`, `Propose` | nothing |
//! | `Entries` | the index, term and stored bytes of each intact entry of the range, up to a size limit |
//! | `Term` | the term, if the entry is committed |
//! | `Snapshot` | its index, term and configuration, and then a manifest, or the length and hash of the application's data |
//! | `Chunk`, `Data` | the bytes |

use seawall::Digest;
use seawall::replica::Summary;

const VERSION: u8 = 1;

pub(super) type Fields = Vec<Vec<u8>>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Summary,
    Entries {
        from: u64,
        to: u64,
    },
    Term {
        index: u64,
    },
    Snapshot {
        min_index: u64,
    },
    /// A chunk of a snapshot in the store.
    Chunk {
        hash: Digest,
    },
    /// A part of the data of an application's snapshot.
    Data {
        hash: Digest,
        offset: u64,
    },
    Propose {
        token: Vec<u8>,
    },
}

pub(super) struct Reply {
    pub(super) summary: Summary,
    pub(super) steps: u64,
    pub(super) answer: Fields,
}

pub(super) fn field(number: u64) -> Vec<u8> {
    number.to_le_bytes().into()
}

pub(super) fn number(field: &[u8]) -> Option<u64> {
    field.try_into().ok().map(u64::from_le_bytes)
}

pub(super) fn digest(field: &[u8]) -> Option<Digest> {
    field.try_into().ok().map(Digest)
}

fn encode(summary: &Summary, head: u64, rest: &[Vec<u8>]) -> Vec<u8> {
    let mut out = vec![VERSION];
    for field in [summary.encode(), field(head)].iter().chain(rest) {
        out.extend(u32::try_from(field.len()).expect("entries and chunks are below 4 GiB").to_le_bytes());
        out.extend(field);
    }
    out
}

fn decode(bytes: &[u8]) -> Option<(Summary, u64, Fields)> {
    let (mut rest, mut fields) = (bytes.strip_prefix(&[VERSION])?, Vec::new());
    while !rest.is_empty() {
        let len = u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?);
        fields.push(rest.split_off(..usize::try_from(len).ok()?)?);
    }
    let ([summary, head], rest) = fields.split_first_chunk()?;
    Some((Summary::decode(summary)?, number(head)?, rest.iter().map(|field| field.to_vec()).collect()))
}

impl Request {
    pub(super) fn encode(&self, sender: &Summary) -> Vec<u8> {
        let (kind, arguments) = match self {
            Self::Summary => (0, vec![]),
            Self::Entries { from, to } => (1, vec![field(*from), field(*to)]),
            Self::Term { index } => (2, vec![field(*index)]),
            Self::Snapshot { min_index } => (3, vec![field(*min_index)]),
            Self::Chunk { hash } => (4, vec![hash.0.into()]),
            Self::Data { hash, offset } => (5, vec![hash.0.into(), field(*offset)]),
            Self::Propose { token } => (6, vec![token.clone()]),
        };
        encode(sender, kind, &arguments)
    }

    /// A request that only a later release knows gets an empty answer, like a `Summary`.
    pub(super) fn decode(bytes: &[u8]) -> Option<(Summary, Self)> {
        let (sender, kind, arguments) = decode(bytes)?;
        let request = match (kind, &arguments[..]) {
            (1, [from, to]) => Self::Entries { from: number(from)?, to: number(to)? },
            (2, [index]) => Self::Term { index: number(index)? },
            (3, [min_index]) => Self::Snapshot { min_index: number(min_index)? },
            (4, [hash]) => Self::Chunk { hash: digest(hash)? },
            (5, [hash, offset]) => Self::Data { hash: digest(hash)?, offset: number(offset)? },
            (6, [token]) => Self::Propose { token: token.clone() },
            _ => Self::Summary,
        };
        Some((sender, request))
    }
}

impl Reply {
    pub(super) fn encode(&self) -> Vec<u8> {
        encode(&self.summary, self.steps, &self.answer)
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        decode(bytes).map(|(summary, steps, answer)| Self { summary, steps, answer })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_decoded_and_no_prefix_passes_for_it() {
        let (sender, hash) = (Summary::default(), Digest([7; 32]));
        for request in [
            Request::Summary,
            Request::Entries { from: 1, to: u64::MAX },
            Request::Term { index: 2 },
            Request::Snapshot { min_index: 3 },
            Request::Chunk { hash },
            Request::Data { hash, offset: 4 },
            Request::Propose { token: b"token".into() },
        ] {
            let (bytes, expected) = (request.encode(&sender), Some((sender.clone(), request)));
            assert_eq!(Request::decode(&bytes), expected);
            assert!((0..bytes.len()).all(|len| Request::decode(&bytes[..len]) != expected));
        }
    }
}
