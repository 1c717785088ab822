//! An application on openraft.
//!
//! `numbered` and `named` each compile `v0_9` and `v0_10` with their type of node id. Those compile `server`, `replica`,
//! `requests`, `link` and `machine` with the types of their version.
#![expect(clippy::duplicate_mod, reason = "the application is compiled for each version and type of node id")]

mod command;
mod named;
mod numbered;
mod runtime;

use crate::application::Program;
use crate::config::{Config, Framework, Ids};
pub(crate) use runtime::SeededRuntime;

pub(crate) fn program(config: &Config) -> Program {
    match (config.framework, config.ids) {
        (Framework::Openraft09, Ids::Names) => named::v0_9::PROGRAM,
        (Framework::Openraft09, _) => numbered::v0_9::PROGRAM,
        (_, Ids::Names) => named::v0_10::PROGRAM,
        _ => numbered::v0_10::PROGRAM,
    }
}
