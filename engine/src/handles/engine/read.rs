//! The methods of [`Engine`] that read entries, application records and status.

use std::ops::{ControlFlow, Range};

use seawall_format::types::{Entry, EntryView, GroupId, Index, LeaderTag, LogId, Term};

use super::Engine;
use crate::types::error::Result;
use crate::types::status::{GroupStatus, Status};
use crate::vfs::Vfs;
#[cfg(doc)]
use crate::{Error, WriteBatch};

/// # Reading
impl<V: Vfs> Engine<V> {
    /// Reads a range of entries, or the longest prefix of it that fits in `max_bytes`, but at least one entry. Each entry
    /// counts as its payload plus [`Entry::OVERHEAD`], so the limit also bounds the number of empty entries.
    ///
    /// The result is part of one log that the group had: if a concurrent truncation replaces entries, the read starts again.
    ///
    /// # Errors
    /// [`Error::Compacted`] or [`Error::PastEnd`] for an index outside the log. [`Error::Damaged`] for a corrupt entry,
    /// which is added to [`Engine::lost`] and blocks its group until it is repaired. [`Error::LogChanged`] if the entries
    /// were replaced and their segment recycled during each of 16 attempts.
    pub fn read(&self, group: GroupId, range: Range<Index>, max_bytes: u64) -> Result<Vec<Entry>> {
        self.raw.read(group, range, max_bytes)
    }

    /// Like [`Engine::read`], but clamps the range to the entries that the log has. The result may be empty.
    #[doc(hidden)]
    pub fn read_present(&self, group: GroupId, range: Range<Index>, max_bytes: u64) -> Result<Vec<Entry>> {
        self.raw.read_present(group, range, max_bytes)
    }

    /// Calls `each` for the entries of a range until it breaks, reusing one buffer instead of allocating for each entry.
    ///
    /// The entries are part of one log that the group had. A scan cannot take back what it has passed to `each`, so it ends
    /// with an error if it cannot continue in that log. Up to 8,192 uncommitted entries are looked up together, and remain
    /// readable after a truncation until their segment is recycled.
    ///
    /// # Errors
    /// Like [`Engine::read`], and [`Error::LogChanged`] after a concurrent truncation. `each` has then been called for the
    /// preceding entries.
    pub fn scan(
        &self,
        group: GroupId,
        range: Range<Index>,
        mut each: impl FnMut(EntryView<'_>) -> ControlFlow<()>,
    ) -> Result<()> {
        self.raw.scan(group, range, &mut each)
    }

    /// The term of an entry in the log, or of the last compacted entry.
    pub fn term(&self, group: GroupId, index: Index) -> Result<Term> {
        self.raw.term(group, index)
    }

    /// The log id and leader tag of an entry. The payload is not read, so this also works if the payload is corrupt.
    #[doc(hidden)]
    pub fn entry_id(&self, group: GroupId, index: Index) -> Result<(LogId, LeaderTag)> {
        self.raw.entry_id(group, index)
    }

    /// Turns [`Builder::mapped_reads`](crate::Builder::mapped_reads) on, until this handle is closed.
    #[doc(hidden)]
    pub fn enable_mapped_reads(&self) {
        self.raw.enable_mapped_reads();
    }

    /// The value of an [application record](WriteBatch::put_record), including writes that are not durable yet.
    ///
    /// # Errors
    /// [`Error::UnknownGroup`].
    pub fn record(&self, group: GroupId, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        self.raw.record(group, key.as_ref())
    }

    /// The keys and values of the [application records](WriteBatch::put_record) whose keys start with `prefix`, in
    /// ascending order of key. They are read at one instant, and include writes that are not durable yet.
    ///
    /// # Errors
    /// [`Error::UnknownGroup`].
    pub fn records(&self, group: GroupId, prefix: impl AsRef<[u8]>) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.raw.records(group, prefix.as_ref())
    }

    /// The ids of all groups, in ascending order.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupId> {
        self.raw.groups()
    }

    /// The state of a group, including writes that are not durable yet.
    pub fn group(&self, group: GroupId) -> Result<GroupStatus> {
        self.raw.group(group)
    }

    /// The current status of the store. This also works on a poisoned handle.
    #[must_use]
    pub fn status(&self) -> Status {
        self.raw.status()
    }
}
