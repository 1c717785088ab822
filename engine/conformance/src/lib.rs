//! A conformance kit that tests a Raft log store against its framework's contract, including crashes.
//!
//! - [`suite_0_9`] and [`suite_0_10`] run openraft's own test suites on a real disk, optionally reopening the store before
//!   every call. Implement [`suite::Subject`] to use them.
//! - [`cases`] adds what those suites lack: power loss after each acknowledgement, failed fsyncs, corruption and a full
//!   disk. Implement [`store::Store`] and [`cases::Subject`]. [`for_openraft`] turns such a store into an openraft 0.10
//!   log.
//! - [`recorded`] simulates power loss for a store on real files, using a crashcheck recording.
//! - [`outcome`] holds the results.
//!
//! This package's command (feature `command`) runs all of these on seawall and on the other [`subjects`].
#![deny(missing_docs)]

pub mod cases;
#[cfg(feature = "openraft_0_10")]
pub mod for_openraft;
mod history;
pub mod outcome;
pub mod place;
#[cfg(feature = "recorded")]
pub mod recorded;
pub mod store;
#[cfg(any(feature = "subjects", feature = "redb"))]
pub mod subjects;
#[cfg(any(feature = "openraft_0_9", feature = "openraft_0_10"))]
pub mod suite;
#[cfg(feature = "openraft_0_10")]
pub mod suite_0_10;
#[cfg(feature = "openraft_0_9")]
pub mod suite_0_9;
