//! Compression of entries. Each entry is compressed on its own, with one dictionary for the whole store.
//!
//! An entry is encoded before it enters the commit queue, and decoded after its checksum has been verified. Everything in
//! between (frames, recovery, segment rewrite, mirrors and backups) handles the stored bytes like any other payload. This
//! module does no I/O.

mod batch;
mod codec;
mod policy;
mod training;
mod worker;

pub(crate) use batch::encode;
pub(crate) use codec::{Codec, UNDECODABLE, apparent_marker};
pub(crate) use policy::EntryFilter;
pub(crate) use training::{Samples, train};
pub(crate) use worker::CompressionWorker;

/// How new entries are compressed: see [`Builder::compression`](crate::Builder::compression).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Compression {
    /// Entries are stored as they are.
    #[default]
    None,
    /// Each entry is compressed with zstd, using a dictionary that the store trains on its first compressible entries.
    Zstd,
}
