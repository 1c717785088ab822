//! The integration tests of the core, in one binary.

mod disk;
mod states;
mod toys;
mod workload;
