//! Tests the file system profiles against the running kernel.
//!
//! [`campaign`] records each [`litmus`] test in block mode, forcing writeback at different moments, and checks that
//! every crash [`outcome`] is one that the [`model`] predicts. `certificate` does the same with generated programs.

pub mod campaign;
mod certificate;
pub mod command;
pub(crate) mod control;
mod generated;
pub mod interpret;
mod judge;
pub mod litmus;
pub mod model;
pub mod outcome;
