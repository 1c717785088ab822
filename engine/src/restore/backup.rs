//! Writes a backup into a directory, as a checkpoint or as a node's store.
//!
//! A node's votes in a backup are stale, and so may be each entry that was not known to be committed. A replacement therefore
//! gets only what it could get from a peer, under a new identity: the snapshots, and the committed entries after them.

use std::ops::RangeInclusive;
use std::path::Path;

use seawall_format::control::Group;
use seawall_format::types::{Incarnation, Index, Position, SnapshotOwner};

use crate::backup::copy::Target;
use crate::backup::entries::CorruptEntry;
use crate::backup::{Backup, Purpose, target};
use crate::inspect::identify;
use crate::metadata::audit_log::{Act, Event};
use crate::types::error::Result;
use crate::types::options::CreateOptions;
use crate::vfs::DynVfs;
#[cfg(doc)]
use crate::{Engine, Error};

use super::loader::{Loader, NewStore, options_like};
use super::omitted::{self, Omitted};

impl Backup {
    /// Writes the backup into a missing or empty directory, and returns its last position. Durable on return. `progress` is
    /// called with the amount of work done and the total.
    ///
    /// A corrupt entry, or a corrupt or missing snapshot file, is not an error. It is logged, every open of the new directory
    /// reports it in [`RecoveryReport::lost`](crate::RecoveryReport::lost), and its group is blocked until it is
    /// [repaired](Engine::repair). A replacement's log may instead end before a corrupt entry, and catch up from there. Its audit
    /// log then records the omitted entries as cut.
    ///
    /// # Errors
    /// [`Error::InsideStore`] changes nothing. After any other error, the space of the partial copy is freed, and opening
    /// it fails with [`Error::CreationIncomplete`], as after a crash.
    pub fn write_to(
        &self,
        dir: impl AsRef<Path>,
        purpose: Purpose,
        progress: &dyn Fn(u64, u64),
    ) -> Result<Position> {
        if purpose != Purpose::Checkpoint {
            crate::engine::create::refuse_network(dir.as_ref())?;
        }
        self.write_raw(&DynVfs::at(dir.as_ref()), purpose, progress)
    }

    pub(crate) fn write_raw(
        &self,
        vfs: &DynVfs,
        purpose: Purpose,
        progress: &dyn Fn(u64, u64),
    ) -> Result<Position> {
        target::refuse_inside(vfs, &self.shape.identity)?;
        failpoint!(
            BackupKeepsVotes,
            return Target { vfs, purpose, link: &|_| Ok(false), progress }.write(self)
        );
        if purpose == Purpose::Replacement {
            return self.replace(vfs, progress).map(|()| self.position()).inspect_err(|e| self.observe(e));
        }
        Target { vfs, purpose, link: &|_| Ok(false), progress }.write(self)
    }

    fn replace(&self, vfs: &DynVfs, progress: &dyn Fn(u64, u64)) -> Result<()> {
        self.carry_known_losses()?;
        let old = identify(&self.files.as_vfs())?;
        let options = CreateOptions { replacement: true, ..options_like(&self.shape) };
        let new = NewStore {
            options,
            old_id: self.shape.identity.store,
            features: old.features,
            dictionary: old.dictionary,
        };
        let reached = self.facts.audit_log_reached();
        let omitted = match old.is_replacement {
            true => Omitted::read(&self.files.as_vfs(), &self.shape.identity, reached, &self.view.groups),
            false => Omitted::default(),
        };
        new.write(vfs, |loader| self.load(loader, &omitted, progress))
    }

    /// Writes all groups, then all snapshots, then all entries, then the commit indexes. Returns the entries that were
    /// written as placeholders. `omitted` is what the backup lacks because it is of a replacement itself.
    fn load(
        &self,
        loader: &Loader<'_>,
        omitted: &Omitted,
        progress: &dyn Fn(u64, u64),
    ) -> Result<Vec<CorruptEntry>> {
        let groups = &self.view.groups;
        let wanted = || groups.iter().map(|(id, group)| (*id, kept_entries(group)));
        let entries: u64 =
            wanted().map(|(_, range)| range.end().next().0.saturating_sub(range.start().0)).sum();
        let (mut done, total) = (0, (groups.len() + self.chunks().len()) as u64 + entries);
        let mut step = || {
            done += 1;
            progress(done, total);
        };
        loader.reserve(groups.len() as u64 * Group::new(Incarnation(0)).weight())?;
        for (id, group) in groups {
            loader.create_group(*id, group)?;
            if let Some((_, pointer)) = group.snapshot {
                let is_owned = pointer.owner == SnapshotOwner::Owned;
                let manifest = if is_owned { self.manifest(*id, pointer.digest)? } else { None };
                loader.install(*id, pointer, manifest)?;
            }
            step();
        }
        for chunk in self.chunks() {
            if let Some(file) = self.chunk_for(chunk, loader.store())? {
                loader.write_chunk(chunk, &file)?;
            }
            step();
        }
        loader.begin_entries()?;
        let corrupt = self.visit_entries(wanted(), |group, entry| {
            step();
            loader.append(group, entry)
        })?;
        let missing = wanted().filter_map(|(group, range)| {
            let from = loader.new.group(group).ok()?.last.index.next();
            let to = omitted.entries.get(&group).map_or(*range.end(), |(_, to)| *to.max(range.end()));
            let text = format!(
                "entries {from} to {to} of group {group}, because the first is destroyed; the catch-up fetches them"
            );
            (from <= to).then(|| Event { group, index: from, ..Event::new(Act::Cut, text, 0..0) })
        });
        omitted::audit(loader, missing, !omitted.in_doubt.is_empty())?;
        wanted().try_for_each(|(group, range)| loader.commit(group, *range.end())).map(|()| corrupt)
    }
}

/// The entries that a replacement keeps: the committed ones after the snapshot.
fn kept_entries(group: &Group) -> RangeInclusive<Index> {
    let covered = group.snapshot.map_or(Index(0), |(_, pointer)| pointer.id.index);
    failpoint!(BackupKeepsUncommitted, return covered.next()..=group.last.index);
    covered.next()..=group.commit
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::BackupFile;
    use crate::backup::copy::create;
    use crate::state::submit::Op;
    use crate::types::report::Lost;
    use crate::vfs::mem::MemVfs;
    use crate::{Driver, Engine, GroupId, Options, Store};
    use seawall_format::snapshot::FileName;
    use seawall_format::types::LogId;

    /// An earlier release let a writer install a snapshot into a group that had been created again since.
    #[test]
    fn a_snapshot_of_a_removed_group_is_reported_and_not_adopted() {
        let (vfs, group) = (MemVfs::new(), GroupId(1));
        Engine::create_in(&vfs, &CreateOptions::new(1, 1)).unwrap();
        let options = Options { driver: Driver::Caller, ..Options::default() };
        let (engine, _) = Engine::open_in(vfs.clone(), options).unwrap();
        engine.create_group(group).unwrap();
        let pointer = engine.snapshot_writer(group, LogId::new(5, 1), b"").unwrap().install().unwrap();
        let path = FileName::Manifest(pointer.digest).path();
        let manifest = BackupFile::holding(vfs.read(&path).unwrap());
        engine.remove_group(group).and_then(|()| engine.create_group(group)).unwrap();
        engine.raw.durably(group, Op::Install(pointer)).and_then(|()| engine.close()).unwrap();
        create(&vfs.erased(), &path, &manifest, &|_| ()).unwrap();

        let damage = Store::open_read_only_in(vfs.clone()).unwrap().0.verify().unwrap().damage;
        assert!(
            matches!(&damage[..], [only] if only.file == path && only.what.contains("incarnation")),
            "{damage:?}"
        );
        for purpose in [Purpose::Original, Purpose::Replacement] {
            let to = MemVfs::new();
            Backup::of_vfs(vfs.clone()).unwrap().write_in(&to, purpose, &|_, _| ()).unwrap();
            let (_, report) = Store::open_read_only_in(to).unwrap();
            assert_eq!(report.lost, [Lost::SnapshotPointer { group, index: Index(5) }]);
        }
    }
}
