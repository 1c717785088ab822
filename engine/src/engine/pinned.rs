//! Which groups keep space from coming back.
//!
//! I own one question to the index. I call no file system, and change nothing.

use super::Engine;
use crate::types::GroupId;
use crate::vfs::Vfs;

impl<V: Vfs> Engine<V> {
    /// How many sealed segments hold entries of a group; 0 if there is no such group. A segment is used again when no
    /// group pins it, so these wait for this group's compaction.
    #[must_use]
    pub fn pinned_segments(&self, group: GroupId) -> usize {
        self.shared.segments.catalog().index.sealed_segments(group)
    }
}
