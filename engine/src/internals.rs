//! Internal items, exported for the checker, the fuzzers and this crate's tests.
//!
//! They are not part of the public API, and may change in any release.

#[cfg(feature = "mem")]
pub mod hostile;

pub use crate::audit_log::read as read_evidence;
#[cfg(feature = "failpoints")]
pub use crate::failpoints::enable_failpoints;
pub use crate::footer::{read_runs, read_table, read_trailer};
pub use crate::highwater::read as read_high_water;
pub use crate::identity::read as read_identity;
pub use crate::quarantine::DIR as QUARANTINE;
pub use crate::recovery::facts::{SegmentFact, look};
pub use crate::recovery::scan::{Scan, scan};
pub use crate::snapshot::reader::verify as verify_snapshot;
#[cfg(feature = "shuttle")]
pub use crate::sync::scheduled::wake_ups;
pub use crate::window::Window;
