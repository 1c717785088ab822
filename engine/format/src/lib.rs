//! The bytes of seawall's files.
//!
//! I own the way from values to bytes and back, what checksums prove, and how much of a segment the written bytes take.
//! Whoever opens, writes or judges files stands above: the engine, its checker, fuzzers. So no file, no state of a
//! running store and no switch of a test can be named here.
//!
//! Readers of unchecked bytes give nothing away: what a decoder returns holds. The document of the format is
//! `docs/design/format.md`; a test compares its tables with the layouts.
#![deny(missing_docs)]

pub mod checksum;
pub mod evidence;
pub mod frame;
pub mod highwater;
pub mod identity;
pub mod layout;
pub mod legacy;
pub mod lengths;
pub mod mend;
pub mod merged;
pub mod mirror;
pub mod parts;
pub mod record;
pub mod segment;
pub mod snapshot;
pub mod space;
pub mod state;
pub mod types;

/// The newest version of the store's format that this program reads and writes.
pub const FORMAT_VERSION: u32 = 1;
