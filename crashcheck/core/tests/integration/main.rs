//! The integration tests of the core, in one binary.

mod disk;
mod range_syncs;
mod states;
mod toys;
mod workload;
