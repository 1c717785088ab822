//! Released names that have since been replaced. They keep working, and are hidden from the documentation.

use seawall_format::types::{GroupId, Index, LeaderTag, LogId};

use crate::backup::Bookmark;
use crate::handles::Engine;
use crate::types::error::Result;
use crate::types::options::RollbackGuard;
use crate::vfs::Vfs;

#[doc(hidden)]
#[deprecated(note = "use `RollbackGuard`")]
pub type Witness = RollbackGuard;

impl<V: Vfs> Engine<V> {
    #[doc(hidden)]
    #[deprecated(note = "use `entry_id`")]
    pub fn name(&self, group: GroupId, index: Index) -> Result<(LogId, LeaderTag)> {
        self.entry_id(group, index)
    }

    #[doc(hidden)]
    #[deprecated(note = "use `mark_archived`")]
    pub fn archived(&self, backup: &Bookmark) {
        self.mark_archived(backup);
    }

    #[doc(hidden)]
    #[deprecated(note = "use `skip_catch_up`")]
    pub fn never_votes(&self, group: GroupId) -> Result<()> {
        self.skip_catch_up(group)
    }
}
