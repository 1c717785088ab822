//! Internal items, exported for the checker, the fuzzers and this crate's tests.
//!
//! They are not part of the public API, and may change in any release.

#[cfg(feature = "mem")]
pub mod hostile;
#[cfg(feature = "mem")]
pub mod simulation;

use seawall_format::evidence::Evidence;
use seawall_format::types::{Digest, Identity};

use crate::metadata::audit_log;
use crate::metadata::highwater::{self, HighWater};
use crate::snapshot::{SnapshotFault, reader};
use crate::types::error::Result;
use crate::vfs::{DynVfs, Vfs};

pub use crate::engine::staging::Staging;
#[cfg(feature = "failpoints")]
pub use crate::failpoints::enable_failpoints;
#[cfg(any(feature = "failpoints", feature = "mem"))]
pub use crate::failpoints::shrink_capacities;
pub use crate::log::footer::{read_runs, read_table, read_trailer};
pub use crate::log::window::Window;
pub use crate::metadata::identity::read as read_identity;
pub use crate::metadata::quarantine::DIR as QUARANTINE;
pub use crate::recovery::facts::{SegmentFact, look};
pub use crate::recovery::scan::{Scan, scan};
#[cfg(feature = "shuttle")]
pub use crate::sync::scheduled::wake_ups;

/// Reads a store's audit log.
pub fn read_evidence<V: Vfs>(vfs: &V, store: &[u8; 16]) -> Result<Evidence> {
    audit_log::read(&DynVfs::new(vfs.clone()), store)
}

/// Reads a store's high-water file.
pub fn read_high_water<V: Vfs>(vfs: &V, store: &[u8; 16]) -> Result<Option<HighWater>> {
    highwater::read(&DynVfs::new(vfs.clone()), store)
}

/// Lists the damaged files of one snapshot.
pub fn verify_snapshot<V: Vfs>(vfs: &V, identity: &Identity, digest: Digest) -> Vec<SnapshotFault> {
    reader::verify(&DynVfs::new(vfs.clone()), identity, digest)
}
