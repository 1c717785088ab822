//! [`Store`], the read-only handle.

use std::marker::PhantomData;
use std::ops::Range;
use std::path::Path;

use seawall_format::types::{Entry, GroupId, Identity, Index, Term};

use super::{Erased, SnapshotReader};
use crate::inspect::{DumpRecord, Membership, RawRecords, RawStore, VerifyReport};
use crate::metadata::identity::Feature;
use crate::types::error::Error;
use crate::types::error::Result;
use crate::types::report::RecoveryReport;
use crate::types::status::GroupStatus;
use crate::vfs::os::OsVfs;
use crate::vfs::{DynVfs, Vfs};
use seawall_format::evidence::Evidence;

/// A read-only handle of a store. It takes no lock and never writes.
pub struct Store<V: Vfs = OsVfs> {
    raw: RawStore,
    vfs: Erased<V>,
}

impl Store<OsVfs> {
    /// Opens a store read-only. This works concurrently with a writer, and on a read-only mount. Lost data is listed in the
    /// report, and is not an error.
    pub fn open_read_only(dir: impl AsRef<Path>) -> Result<(Self, RecoveryReport)> {
        Self::open_read_only_in(OsVfs::at(dir))
    }

    /// The audit log of the store in a directory: see [`Store::evidence_in`].
    #[doc(hidden)]
    pub fn evidence(dir: impl AsRef<Path>) -> Result<Evidence> {
        Self::evidence_in(&OsVfs::at(dir))
    }

    /// Lists the memberships of all snapshots, then those of all entries in log order. This works even if the store cannot
    /// be opened, but no entry is then reported as durable. What cannot be read is skipped, unless the cause is a lack of
    /// file descriptors.
    pub fn memberships(dir: impl AsRef<Path>) -> Result<Vec<Membership>> {
        Self::memberships_in(&OsVfs::at(dir))
    }

    /// Like [`Store::memberships`], and also returns an error for each part of the store that cannot be read and may have
    /// held more.
    #[doc(hidden)]
    pub fn memberships_and_gaps(dir: impl AsRef<Path>) -> Result<(Vec<Membership>, Vec<Error>)> {
        RawStore::list_memberships(&DynVfs::at(dir.as_ref()))
    }
}

impl<V: Vfs> Store<V> {
    /// Like [`Store::open_read_only`], on any file system.
    #[doc(hidden)]
    pub fn open_read_only_in(vfs: V) -> Result<(Self, RecoveryReport)> {
        let (raw, report) = RawStore::open(&DynVfs::new(vfs))?;
        Ok((Self { raw, vfs: PhantomData }, report))
    }

    /// The format features that the store has.
    #[must_use]
    #[doc(hidden)]
    pub fn features(&self) -> Vec<Feature> {
        self.raw.features()
    }

    /// Whether the store is still in the format of release 948f855, so that a writable open would upgrade it.
    #[must_use]
    #[doc(hidden)]
    pub fn needs_upgrade(&self) -> bool {
        self.raw.needs_upgrade()
    }

    /// The cluster, node and unique id of the store.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.raw.identity()
    }

    /// Whether it was created as a [replacement](crate::CreateOptions::replacement).
    #[must_use]
    #[doc(hidden)]
    pub fn is_replacement(&self) -> bool {
        self.raw.is_replacement()
    }

    /// The alignment unit and the segment size in bytes.
    #[must_use]
    #[doc(hidden)]
    pub fn sizes(&self) -> (u32, u64) {
        self.raw.sizes()
    }

    /// The recovery report of this open.
    #[must_use]
    #[doc(hidden)]
    pub fn report(&self) -> &RecoveryReport {
        self.raw.report()
    }

    /// The ids of all groups, in ascending order.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupId> {
        self.raw.groups()
    }

    /// A group as it was when the store was opened.
    pub fn group(&self, group: GroupId) -> Result<GroupStatus> {
        self.raw.group(group)
    }

    /// As [`Engine::stale_groups`](crate::Engine::stale_groups).
    #[must_use]
    #[doc(hidden)]
    pub fn stale_groups(&self) -> Vec<GroupId> {
        self.raw.stale_groups()
    }

    /// Reads a range of entries, or the longest prefix of it that fits in `max_bytes`, but at least one entry. Each entry
    /// counts as its payload plus [`Entry::OVERHEAD`].
    ///
    /// All reads return the log that the open found. If a writer has removed or replaced entries and recycled their segment,
    /// reading them fails with [`Error::Compacted`], [`Error::PastEnd`], [`Error::UnknownGroup`] or [`Error::LogChanged`].
    pub fn read(&self, group: GroupId, range: Range<Index>, max_bytes: u64) -> Result<Vec<Entry>> {
        self.raw.read(group, range, max_bytes)
    }

    /// The term of an entry in the log, or of the last compacted entry.
    #[doc(hidden)]
    pub fn term(&self, group: GroupId, index: Index) -> Result<Term> {
        self.raw.term(group, index)
    }

    /// A reader of a group's snapshot. A concurrent writer that replaces the snapshot deletes its chunks, even during a
    /// read. If a read fails, retry with a new reader, and assume corruption only if that fails too.
    pub fn snapshot_reader(&self, group: GroupId) -> Result<SnapshotReader<V>> {
        self.raw.snapshot_reader(group).map(SnapshotReader::new)
    }

    /// Every record in the segments, live or not, in log order. Records that recovery has rewritten are listed once.
    ///
    /// Where acknowledged frames are destroyed, the iterator yields [`Error::Damaged`] and then continues after them.
    /// It skips a segment that a concurrent writer recycles before it is read, with any entries that were live at the open.
    #[doc(hidden)]
    pub fn records(&self) -> Result<Records<V>> {
        Ok(Records { raw: self.raw.records()?, vfs: PhantomData })
    }

    /// Verifies every frame, footer and snapshot and the identity file, and reports each corrupt range.
    /// If it reports none, every entry and snapshot can be read.
    #[doc(hidden)]
    pub fn verify(&self) -> Result<VerifyReport> {
        self.raw.verify()
    }

    /// The value of an [application record](crate::WriteBatch::put_record) when the store was opened. It may be
    /// outdated if the open's report lists a loss.
    pub fn record(&self, group: GroupId, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        self.raw.record(group, key.as_ref())
    }

    /// The keys and values of the application records whose keys start with `prefix`, in ascending order of key, like
    /// [`Engine::records`](crate::Engine::records).
    pub fn group_records(&self, group: GroupId, prefix: impl AsRef<[u8]>) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.raw.group_records(group, prefix.as_ref())
    }

    /// The audit log, which records changes to stored data other than appends. This works even if the store cannot be
    /// opened. Corruption of the audit log is reported in the result.
    #[doc(hidden)]
    pub fn evidence_in(vfs: &V) -> Result<Evidence> {
        RawStore::evidence(&DynVfs::new(vfs.clone()))
    }

    /// Like [`Store::memberships`], on any file system.
    #[doc(hidden)]
    pub fn memberships_in(vfs: &V) -> Result<Vec<Membership>> {
        let (found, gaps) = RawStore::list_memberships(&DynVfs::new(vfs.clone()))?;
        gaps.into_iter().find(|gap| matches!(gap, Error::OutOfDescriptors { .. })).map_or(Ok(found), Err)
    }
}

/// An iterator over every record of a store, segment by segment. It continues after an error.
pub struct Records<V: Vfs> {
    raw: RawRecords,
    vfs: Erased<V>,
}

impl<V: Vfs> Iterator for Records<V> {
    type Item = Result<DumpRecord>;

    fn next(&mut self) -> Option<Self::Item> {
        self.raw.next()
    }
}
