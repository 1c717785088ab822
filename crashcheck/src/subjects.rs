//! Tests well-known storage libraries ("subjects") whose verdicts are known, as a regression suite for crashcheck.
//!
//! The manifest, workloads and checkers are in `crashcheck/subjects`. [`provide`] installs a subject, [`run`] tests it,
//! and [`table`] compares the verdicts with the expected ones.

pub mod provide;
pub mod reach;
pub mod run;
pub mod table;
