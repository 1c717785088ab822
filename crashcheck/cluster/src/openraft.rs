//! An application on openraft.
//!
//! `numbered` and `named` each compile `v0_9` and `v0_10` with their type of node id. Those compile `server`, `replica`,
//! `requests`, `link` and `machine` with the types of their version.
#![expect(clippy::duplicate_mod, reason = "the application is compiled for each version and type of node id")]

mod command;
mod named;
mod numbered;

use openraft_0_10::RaftTypeConfig;
use openraft_0_10::rt::deterministic_rng::DeterministicRng;

use crate::application::Program;
use crate::config::{Config, Framework, Ids};

openraft_0_10::declare_raft_types!(pub(crate) Defaults);

/// The default runtime of openraft 0.10, with random numbers from a seed.
pub(crate) type SeededRuntime = DeterministicRng<<Defaults as RaftTypeConfig>::AsyncRuntime>;

pub(crate) fn program(config: &Config) -> Program {
    match (config.framework, config.ids) {
        (Framework::Openraft09, Ids::Names) => named::v0_9::PROGRAM,
        (Framework::Openraft09, _) => numbered::v0_9::PROGRAM,
        (_, Ids::Names) => named::v0_10::PROGRAM,
        _ => numbered::v0_10::PROGRAM,
    }
}
