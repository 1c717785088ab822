//! Moves a Raft node from one log store to another: to seawall, away from it, or between two other stores.
//!
//! Each framework has a module, enabled by the feature of the same name: `openraft_0_10` (the default), `openraft_0_9`
//! and `raft_rs`. Its `migrate` function copies the node's group through the framework's storage traits, reopens the
//! copy, compares it with the source, and then makes the copy current in place of the source. It is safe to call at
//! every start: after a crash it restarts or finishes the job, and once the job is done it does nothing. See
//! [`Migration::allow_no_store`] for the first start of a new or replaced node.
//!
//! For a store with several groups, or with other data that must move too, call the module's `copy` and `verify`
//! between [`Migration::begin`] and [`Handover::commit`]. [`Handover`] describes what a crash can leave.
//!
//! All functions block on the file system, the `async` ones too. Call them before the node starts.
#![deny(missing_docs)]
#![cfg_attr(
    not(any(feature = "openraft_0_9", feature = "openraft_0_10", feature = "raft_rs")),
    expect(unused, reason = "only the frameworks' modules use the rest")
)]

mod entries;
mod error;
mod handover;
mod inventory;
mod migration;
#[cfg(any(feature = "openraft_0_9", feature = "openraft_0_10"))]
mod openraft;
#[cfg(feature = "openraft_0_10")]
pub mod openraft_0_10;
#[cfg(feature = "openraft_0_9")]
pub mod openraft_0_9;
mod options;
#[cfg(feature = "raft_rs")]
pub mod raft_rs;
#[cfg(test)]
mod tests;

pub use error::{BoxError, Error, Result};
pub use handover::Handover;
pub use migration::{Migration, Outcome, Source, Summary};
pub use options::{Options, Phase, Progress};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
