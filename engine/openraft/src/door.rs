//! The front door: a builder that opens the store, and wrappers that make the calls which an application must not forget.
//!
//! `machine` wraps the state machine and `network` the network factory. Both are written once, and each version of openraft
//! implements its traits for them in its own `wrappers` module. `builder` defines what the two versions export.

pub(crate) mod builder;
pub(crate) mod keeper;
pub(crate) mod machine;
pub(crate) mod network;
pub(crate) mod storage;
