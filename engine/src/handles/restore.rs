//! [`Salvage`] and [`Founding`]: the handles that make a new store from what is left of old ones.

use std::fmt;
use std::marker::PhantomData;
use std::path::Path;
use std::sync::Arc;

use seawall_format::types::GroupId;

use super::{Engine, Erased};
use crate::backup::Backup;
use crate::engine::RawEngine;
use crate::restore::founding::RawFounding;
use crate::restore::founding::compare::Comparison;
use crate::restore::salvage::RawSalvage;
use crate::types::error::Result;
use crate::types::salvage_report::SalvageReport;
use crate::vfs::os::OsVfs;
use crate::vfs::{DynVfs, Vfs};
#[cfg(doc)]
use crate::{CreateOptions, Error};

/// A damaged store, from which a new one can be made with each group's snapshot and longest intact log.
///
/// By default the new store is a [replacement](CreateOptions::replacement): it keeps only committed entries, and votes once it
/// has caught up with its peers. If no peer is left, use [`Salvage::new_cluster`]. The damaged store is never changed, and
/// stays locked until this value is dropped.
///
/// ```
/// # use seawall::{CreateOptions, Engine, Entry, GroupId, Options, Salvage};
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let home = tempfile::tempdir()?;
/// # let (damaged, new) = (home.path().join("damaged"), home.path().join("new"));
/// # Engine::create(&damaged, &CreateOptions::new(1, 1))?;
/// let salvage = Salvage::of(&damaged)?.new_cluster(2);
/// for group in salvage.dry_run(&|_, _| ())?.groups {
///     println!("group {} keeps {:?} and loses {:?}", group.group, group.kept, group.lost);
/// }
/// salvage.accept_loss().write_to(&new, &|_, _| ())?;
/// let (engine, _) = Engine::open(&new, Options { expect: Some((2, 1)), ..Options::default() })?;
/// # Ok(()) }
/// ```
pub struct Salvage<V: Vfs = OsVfs> {
    raw: RawSalvage,
    vfs: Erased<V>,
}

impl Salvage<OsVfs> {
    /// Locks the store, checkpoint or mirror member in `dir`, and reads its metadata.
    ///
    /// # Errors
    /// [`Error::Locked`] if the store is running, [`Error::NotAStore`], [`Error::MixedStores`], and [`Error::Damaged`] if the
    /// identity file and all segment headers are destroyed. [`Error::Corrupt`] if the newest segment and the high-water file are
    /// from different pasts.
    pub fn of(dir: impl AsRef<Path>) -> Result<Self> {
        Self::of_vfs(OsVfs::at(dir))
    }
}

impl<V: Vfs> Salvage<V> {
    pub(super) fn new(raw: RawSalvage) -> Self {
        Self { raw, vfs: PhantomData }
    }

    /// Like [`Salvage::of`], on any file system.
    #[doc(hidden)]
    pub fn of_vfs(vfs: V) -> Result<Self> {
        RawSalvage::of(DynVfs::new(vfs)).map(Self::new)
    }

    /// Makes a store that is writable at once, and also keeps votes, application records and uncommitted entries. It gets
    /// this cluster id, which must differ from the old one, so that [`Options::expect`](crate::Options::expect) keeps it out of
    /// the old cluster. Its node must never talk to that cluster again.
    #[must_use]
    pub fn new_cluster(self, cluster: u64) -> Self {
        Self::new(self.raw.new_cluster(cluster))
    }

    /// Allows a new store that lacks data. The loss is recorded in its audit log.
    #[must_use]
    pub fn accept_loss(self) -> Self {
        Self::new(self.raw.accept_loss())
    }

    /// Reads and verifies all that would be kept, and writes nothing. `progress` is called with the amount of work done and
    /// the total.
    pub fn dry_run(&self, progress: &dyn Fn(u64, u64)) -> Result<SalvageReport> {
        self.raw.dry_run(progress)
    }

    /// Writes the new store into a missing or empty directory. Durable on return. Unless a loss is
    /// [accepted](Salvage::accept_loss), this starts with a dry run, and therefore reads the source twice.
    ///
    /// # Errors
    /// [`Error::LossNotAccepted`], [`Error::InsideStore`] and [`Error::NotEmpty`]. After an error or a crash, the directory is
    /// unchanged, or opening it fails with [`Error::CreationIncomplete`].
    pub fn write_to(&self, dir: impl AsRef<Path>, progress: &dyn Fn(u64, u64)) -> Result<SalvageReport> {
        self.raw.write_to(dir.as_ref(), progress)
    }

    /// Like [`Salvage::write_to`], on any file system.
    #[doc(hidden)]
    pub fn write_in<T: Vfs>(&self, vfs: &T, progress: &dyn Fn(u64, u64)) -> Result<SalvageReport> {
        self.raw.write_in(&DynVfs::new(vfs.clone()), progress)
    }
}

impl<V: Vfs> fmt::Debug for Salvage<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.raw.fmt(f)
    }
}

/// The sources of a new cluster, for when the old one has lost its quorum for good. Pass it to an adapter's `found`.
///
/// Each group gets the most advanced log of any source, including entries that were never committed. The new cluster lacks what
/// the old one acknowledged without these nodes, so [add](Founding::and) all stores that are left. No source is ever changed,
/// and each stays locked until this value is dropped.
pub struct Founding<V: Vfs = OsVfs> {
    raw: RawFounding,
    vfs: Erased<V>,
}

impl Founding<OsVfs> {
    /// Takes the stopped store, checkpoint, salvaged store or mirror member in `dir`. `cluster` is the id of the new cluster,
    /// and must differ from the old one.
    ///
    /// # Errors
    /// As [`Salvage::of`].
    pub fn of(dir: impl AsRef<Path>, cluster: u64) -> Result<Self> {
        Self::of_vfs(OsVfs::at(dir), cluster)
    }

    /// Like [`Founding::of`], for a backup, such as a restore point of an archive.
    pub fn of_backup(backup: &Backup, cluster: u64) -> Result<Founding<impl Vfs + use<>>> {
        Founding::of_vfs(backup.files.clone(), cluster)
    }

    /// Chooses among the [dry runs](Founding::dry_run) of several candidates. As in an election, the log whose last entry has
    /// the highest term and then the highest index is ahead. The best candidate is ahead in the most groups.
    ///
    /// A founding from the best alone does not know what the others have. Combine them with [`Founding::and`].
    ///
    /// # Errors
    /// [`Error::InvalidOption`] if there is no candidate, or they belong to different clusters or histories.
    #[doc(hidden)]
    pub fn compare(candidates: &[SalvageReport]) -> Result<Comparison> {
        RawFounding::compare(candidates)
    }
}

impl<V: Vfs> Founding<V> {
    pub(super) fn new(raw: RawFounding) -> Self {
        Self { raw, vfs: PhantomData }
    }

    /// Like [`Founding::of`], on any file system.
    #[doc(hidden)]
    pub fn of_vfs(vfs: V, cluster: u64) -> Result<Self> {
        RawFounding::of(DynVfs::new(vfs), cluster).map(Self::new)
    }

    /// Adds the sources of `other`. An entry or a snapshot chunk that is corrupt or missing in one source is taken from another.
    ///
    /// The order matters only for what belongs to one node. A state machine or snapshot that the application keeps must be that
    /// of the **first** source, and entries that only another node's state covers count as lost. A group's application records
    /// are those of the first source that has the group. A loss is accepted only if both foundings accept it.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self::new(self.raw.and(other.raw))
    }

    /// Allows a new store that lacks data of which no source has a usable copy. The audit log records the loss.
    #[must_use]
    pub fn accept_loss(self) -> Self {
        Self::new(self.raw.accept_loss())
    }

    /// Reads and verifies the sources, and writes nothing. The report's `source` is the first one.
    ///
    /// # Errors
    /// [`Error::InvalidOption`] if the sources differ in their cluster, history, committed entries or codec, or in the id
    /// of the new cluster.
    pub fn dry_run(&self) -> Result<SalvageReport> {
        self.raw.dry_run()
    }

    /// For adapters: writes the store of `node` into a missing or empty directory. Durable on return.
    ///
    /// `set_members` is called for each Raft group, when its log is complete and none of it is committed. It must append the new
    /// membership under a new term. It must not replace a snapshot, or keep a handle of the engine.
    ///
    /// # Errors
    /// As [`Founding::dry_run`] and [`Salvage::write_to`]. After a crash, the directory is unchanged or complete, or opening it
    /// fails with [`Error::CreationIncomplete`].
    #[doc(hidden)]
    pub fn write_in<T: Vfs>(
        &self,
        vfs: &T,
        node: u64,
        mut set_members: impl FnMut(&Arc<Engine<T>>, GroupId) -> Result<()>,
    ) -> Result<SalvageReport> {
        // All calls get the same handle. It is dropped with the closure, before the new store is closed.
        let mut handle = None;
        let set_members = move |raw: &Arc<RawEngine>, group| {
            set_members(handle.get_or_insert_with(|| Arc::new(Engine::new(raw.clone()))), group)
        };
        self.raw.write_in(&DynVfs::new(vfs.clone()), node, Box::new(set_members))
    }
}

impl<V: fmt::Debug + Vfs> fmt::Debug for Founding<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.raw.fmt(f)
    }
}
