//! The one door behind the public face: for the checker, fuzzers and the tests of this library.
//!
//! Nothing here is promised: it changes with any version, and a program that uses it may stop to compile.

#[cfg(feature = "mem")]
pub mod hostile;

pub use crate::evidence::read as read_evidence;
pub use crate::facts::{SegmentFact, look};
pub use crate::footer::{read_runs, read_table, read_trailer};
pub use crate::highwater::read as read_high_water;
pub use crate::identity::read as read_identity;
pub use crate::planted::Bug;
pub use crate::quarantine::DIR as QUARANTINE;
pub use crate::scan::{Scan, Window, scan};
pub use crate::snapshot::reader::verify as verify_snapshot;
#[cfg(feature = "shuttle")]
pub use crate::sync::scheduled::wake_ups;
