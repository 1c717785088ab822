//! Input encodings and checksum-aware mutators, shared by the fuzz targets and the engine's tests.

pub mod mutate;
pub mod operations;
pub mod pack;
pub mod seeds;
