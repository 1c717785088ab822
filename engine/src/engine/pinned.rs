//! Which groups keep space from coming back, and how it does all the same.
//!
//! I own the public face of that. I do not know what a merge does (see log).

use super::Engine;
use crate::error::Result;
use crate::options::MergePolicy;
use crate::status::MergeStatus;
use crate::types::GroupId;
use crate::vfs::Vfs;

impl<V: Vfs> Engine<V> {
    /// How many sealed segments hold entries of a group; 0 if there is no such group. A segment is used again when no
    /// group pins it, so these wait for this group's compaction, or for a merge.
    #[must_use]
    pub fn pinned_segments(&self, group: GroupId) -> usize {
        self.shared.segments.catalog().index.sealed_segments(group)
    }

    /// Merges on this thread until nothing is due by this policy, whatever the options say. Durable on return. Appends and
    /// reads go on meanwhile. Nothing is merged while the host holds a flush that drops entries.
    ///
    /// # Errors
    /// `NoSpace` changes nothing; a failed write or sync poisons. A segment that cannot be read is no error, nor a disk
    /// that is known to be too full: [`MergeStatus::held`] says so.
    pub fn merge(&self, policy: &MergePolicy) -> Result<MergeStatus> {
        policy.check()?;
        while self.shared.merge(policy)? {}
        Ok(self.shared.merger.status())
    }
}
