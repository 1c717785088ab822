//! Internal items, exported for the checker, the fuzzers and this crate's tests.
//!
//! They are not part of the public API, and may change in any release.

#[cfg(feature = "mem")]
pub mod hostile;

#[cfg(feature = "mem")]
pub use crate::engine::simulation;
pub use crate::engine::staging::Staging;
#[cfg(feature = "failpoints")]
pub use crate::failpoints::enable_failpoints;
pub use crate::log::footer::{read_runs, read_table, read_trailer};
pub use crate::log::window::Window;
pub use crate::metadata::audit_log::read as read_evidence;
pub use crate::metadata::highwater::read as read_high_water;
pub use crate::metadata::identity::read as read_identity;
pub use crate::metadata::quarantine::DIR as QUARANTINE;
pub use crate::recovery::facts::{SegmentFact, look};
pub use crate::recovery::scan::{Scan, scan};
pub use crate::snapshot::reader::verify as verify_snapshot;
#[cfg(feature = "shuttle")]
pub use crate::sync::scheduled::wake_ups;
