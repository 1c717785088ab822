//! Exhaustive media faults: each bit, sector and file of a store with known contents is damaged in turn.

pub(crate) mod agreement;
pub mod availability;
pub mod flip;
pub mod media;
pub mod misread;
pub mod replicas;
pub mod watermarks;
