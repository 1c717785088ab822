//! Finds what a crash does to the files of any program, and names the sync that is missing.
//!
//! [`program`] records a program and explores what crashes leave of its files, [`block`] does so under a real file
//! system. Which states there are is decided in `crashcheck_core`. The command is in [`cli`].
#![deny(missing_docs)]

pub mod block;
pub mod calibrate;
mod campaign;
pub mod cli;
#[deprecated(note = "use `crashcheck_core::disk`")]
pub mod disk;
mod explain;
mod explore;
pub mod program;
mod record;
mod sandbox;
pub mod subjects;
mod trace;

/// The former path of [`crashcheck_core`].
#[deprecated(note = "use the crate `crashcheck_core`")]
pub mod core {
    pub use crashcheck_core::*;
}

use crashcheck_console::{self as console, escape};
