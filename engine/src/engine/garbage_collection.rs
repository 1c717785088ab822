//! The public API of garbage collection: which groups pin segments, and segment rewrite on demand (see `log::rewrite`).

use seawall_format::types::GroupId;

use super::Engine;
use crate::types::error::Result;
use crate::types::options::MergePolicy;
use crate::types::status::MergeStatus;
use crate::vfs::Vfs;

impl<V: Vfs> Engine<V> {
    /// The number of sealed segments that hold entries of a group, or 0 for an unknown group. These segments cannot be
    /// recycled until the group compacts its log or the segments are rewritten.
    #[must_use]
    pub fn pinned_segments(&self, group: GroupId) -> usize {
        self.shared.segments.catalog().index.sealed_segments(group)
    }

    /// Rewrites segments on the calling thread until `policy` is satisfied, regardless of
    /// [`Options::merge`](crate::Options::merge). Durable on return. Appends and reads continue. Nothing is rewritten while
    /// the caller holds a flush that removes entries.
    ///
    /// # Errors
    /// [`Error::NoSpace`](crate::Error::NoSpace) changes nothing. A failed write or fsync poisons the handle. An unreadable segment, or a disk
    /// that is known to be too full, is reported in [`MergeStatus::held`] instead.
    pub fn merge(&self, policy: &MergePolicy) -> Result<MergeStatus> {
        policy.check()?;
        while self.shared.background.rewrite(policy)? {}
        Ok(self.shared.background.merge_status())
    }
}
