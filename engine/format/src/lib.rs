//! The on-disk format of seawall: encoders, decoders, checksums and size bounds.
//!
//! This crate does no I/O and has no test switches. The engine, its checker and the fuzzers build on it.
//! Decoders take untrusted bytes and return only values that passed their checks.
//!
//! `docs/design/format.md` specifies the format, and a test compares its tables with the layouts here.
#![deny(missing_docs)]

pub mod application;
pub mod checksum;
pub mod control;
pub mod envelope;
pub mod evidence;
pub mod frame;
pub mod highwater;
pub mod history;
pub mod identity;
pub mod layout;
pub mod legacy;
pub mod lengths;
pub mod log_manifest;
pub mod mend;
pub mod merged;
pub mod mirror;
pub mod parts;
pub mod record;
pub mod segment;
pub mod snapshot;
pub mod space;
pub mod state;
pub mod timeline;
pub mod types;

/// The newest version of the store's format that this program reads and writes.
pub const FORMAT_VERSION: u32 = 1;
