//! Code shared by the fuzz targets: input encodings for directories and operations, and checksum-aware mutators.

pub mod parsers;

pub use seawall_fuzz_inputs::{mutate, operations, pack, seeds};
