//! Recovery: from the files on disk to an open log, in four steps.
//!
//! `facts` reads the files, `decide` derives the state and the losses, `accept` says whether the open may
//! continue, and `apply` writes the result. Invariants:
//!
//! - Everything that an open returns is durable. Records above the durable watermark may exist only in the
//!   page cache, so they are rewritten into a new segment and synced.
//! - Corruption at or below the watermark is never taken for a torn tail. It is repaired if a redundant copy
//!   exists, and otherwise reported in `lost`. Identified entries and snapshots only block their group until a
//!   peer supplies them. If the application allows it, a group that may have lost a vote catches up like a
//!   replacement. Any other loss, or any loss under `RecoveryPolicy::Refuse`, fails a writable open.
//! - After a crash at any step, the next recovery reaches the same state.
//! - Recovery seals or recycles an old segment only after the new one is durable.

mod accept;
mod apply;
mod catch_up;
mod damage;
mod decide;
pub(crate) mod facts;
mod leftover;
mod lost;
mod repairs;
pub(crate) mod salvage;
pub(crate) mod scan;
mod snapshots;
pub(crate) mod stale;
mod verdict;
mod view;

pub(crate) use accept::accept;
pub(crate) use apply::{Recovered, apply};
pub(crate) use catch_up::{CatchUp, HISTORY_KEY};
pub(crate) use damage::SegmentDamage;
pub(crate) use decide::decide;
pub(crate) use repairs::{Repairable, proven, repairable_ranges};
pub(crate) use snapshots::{check_chunks, check_snapshots, check_suspects, owned, unknown_format};
pub(crate) use verdict::Verdict;
pub(crate) use view::{View, view};

use crate::types::error::{Error, Result};
use scan::RecordEvicted;

/// Retries recovery once if a record vanished from the page cache between the scan and the rewrite. The retry
/// sees what a crash at that step would have left.
pub(crate) fn again_if_vanished<T>(recover: impl Fn() -> Result<T>) -> Result<T> {
    match recover() {
        Err(Error::Io { source, .. }) if source.get_ref().is_some_and(|e| e.is::<RecordEvicted>()) => {
            recover()
        }
        done => done,
    }
}
