//! What the tests of several packages share. Published packages may use it only as a dev-dependency.
//!
//! - [`fixtures`] creates small stores, fills them, and corrupts them. [`faults`] makes a simulated disk misbehave.
//!   [`files`] copies, links and unpacks real files.
//! - [`model`] has the typed operations and the reference model. [`operations`] runs the same operations on an engine,
//!   and [`observe`] reads a store back for comparison.
//! - The feature `openraft` adds `state_machine`, and the feature `cluster` adds an in-process cluster.

#[cfg(feature = "cluster")]
pub mod cluster;
pub mod faults;
pub mod files;
pub mod fixtures;
pub mod model;
pub mod observe;
pub mod operations;
#[cfg(feature = "openraft")]
pub mod state_machine;
