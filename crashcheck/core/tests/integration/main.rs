//! The integration tests of the core, in one binary.

mod disk;
mod partial_blocks;
mod range_syncs;
mod reboots;
mod states;
mod toys;
mod workload;
