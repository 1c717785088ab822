//! Writes and reads each kind of stored data, so that builds of different commits can take turns on it.
//!
//! A case is a directory with the data and a file `EXPECTED`, in which the last writer described what it stored. This
//! package is also compiled against every released commit, so it may only use the API of the oldest one. The exceptions
//! are `version.rs`, of which release 948f855 has its own, `features.rs`, which is left out before ea81978,
//! `recovery.rs`, which is left out before 8781872, and `peers.rs` and `timelines.rs`, which are left out before 61b2db1.

mod adapter_openraft;
mod adapter_raft;
pub mod case;
mod crashes;
#[cfg(feature = "since-ea81978")]
mod features;
#[cfg(feature = "since-61b2db1")]
mod peers;
#[cfg(feature = "since-8781872")]
mod recovery;
pub mod store;
#[cfg(feature = "since-61b2db1")]
mod timelines;
mod version;
pub mod workload;

use std::path::Path;

use anyhow::Result;
use fastrand::Rng;

/// A kind of stored data.
#[derive(Clone, Copy)]
pub struct Kind {
    /// Its name on the command line, and the name of its directory among the golden files.
    pub name: &'static str,
    /// Writes cases into a new directory. The number applies to crash states only.
    pub write: fn(&Path, usize) -> Result<()>,
    /// Checks that a case holds what `EXPECTED` says, then adds to it and updates `EXPECTED`.
    pub take_turn: fn(&Path, &mut Rng) -> Result<()>,
}

/// The kinds that this build can write and read.
pub fn kinds() -> impl Iterator<Item = Kind> {
    let common = [
        Kind { name: "closed", write: store::write_closed, take_turn: store::take_turn },
        Kind { name: "killed", write: store::write_killed, take_turn: store::take_turn },
        Kind { name: "crashed", write: crashes::write, take_turn: store::take_turn },
        Kind { name: "openraft", write: adapter_openraft::write, take_turn: adapter_openraft::take_turn },
        Kind {
            name: "openraft-no-features",
            write: adapter_openraft::write_without_features,
            take_turn: adapter_openraft::take_turn,
        },
        Kind { name: "raft-rs", write: adapter_raft::write, take_turn: adapter_raft::take_turn },
    ];
    let kinds = common.into_iter().chain(version::KINDS.iter().copied());
    #[cfg(feature = "since-ea81978")]
    let kinds = kinds.chain(features::KINDS.iter().copied());
    #[cfg(feature = "since-8781872")]
    let kinds = kinds.chain(recovery::KINDS.iter().copied());
    #[cfg(feature = "since-61b2db1")]
    let kinds = kinds.chain(timelines::KINDS.iter().chain(peers::KINDS).copied());
    kinds
}
