//! The stores that the command tests.

#[cfg(feature = "others")]
pub mod memory;
#[cfg(feature = "subjects")]
pub mod of_openraft;
#[cfg(feature = "subjects")]
pub mod of_raft;
#[cfg(feature = "others")]
pub mod raft_log;
#[cfg(feature = "redb")]
pub mod redb;
#[cfg(feature = "subjects")]
pub mod suites;
