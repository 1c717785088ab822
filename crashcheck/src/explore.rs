//! Chooses the crash states to try, and runs the checker on each in a pool of worker processes.

pub mod checker;
pub(crate) mod damage;
pub mod expect;
pub(crate) mod footprint;
pub(crate) mod options;
pub mod rerun;
pub mod search;
pub mod worker;
