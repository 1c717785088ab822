//! Writes a backup into a directory, as a checkpoint or as a node's store.
//!
//! A node's votes in a backup are stale, and so may be each entry that was not known to be committed. A replacement therefore
//! gets only what it could get from a peer, under a new identity: the snapshots, and the committed entries after them.

use std::cell::Cell;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use seawall_format::control::Group;
use seawall_format::envelope::Dictionary;
use seawall_format::snapshot::{ChunkRef, FileName, Manifest};
use seawall_format::space::Space;
use seawall_format::types::{
    Digest, Entry, GroupId, Incarnation, Index, Position, Shape, SnapshotOwner, SnapshotPointer, Vote,
};

use super::Engine;
use crate::admission::MissingSpace;
use crate::backup::copy::{Target, create, finish, revert_placeholders, sync_names};
use crate::backup::directory::clear;
use crate::backup::entries::CorruptEntry;
use crate::backup::{Backup, BackupFile, Purpose, target};
use crate::inspect::identify;
use crate::log::Priority;
use crate::metadata::audit_log::{Act, Event};
use crate::metadata::identity;
use crate::recovery::{Conditions, survives_replacement};
use crate::snapshot::DIR as SNAPSHOTS;
use crate::state::submit::{EncodedChange, Op, WriteBatch};
use crate::types::error::{Error, Result};
use crate::types::options::{CreateOptions, Driver, Options};
use crate::vfs::os::OsVfs;
use crate::vfs::{Vfs, read_exact_at};

impl Backup {
    /// Writes the backup into a missing or empty directory, and returns its last position. Durable on return. `progress` is
    /// called with the amount of work done and the total.
    ///
    /// A corrupt entry, or a corrupt or missing snapshot file, is not an error. It is logged, every open of the new directory
    /// reports it in [`RecoveryReport::lost`](crate::RecoveryReport::lost), and its group is blocked until it is
    /// [repaired](Engine::repair). A replacement's log may instead end before a corrupt entry, and catch up from there.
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
        self.write_in(&OsVfs::at(dir), purpose, progress)
    }

    /// Like [`Backup::write_to`], on any file system.
    pub fn write_in<V: Vfs>(
        &self,
        vfs: &V,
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

    fn replace<V: Vfs>(&self, vfs: &V, progress: &dyn Fn(u64, u64)) -> Result<()> {
        self.carry_known_losses()?;
        let old = identify(&self.files)?;
        let options = CreateOptions { replacement: true, ..options_like(&self.shape) };
        let new = NewStore {
            options,
            old_id: self.shape.identity.store,
            features: old.features,
            dictionary: old.dictionary,
        };
        new.write(vfs, |loader| self.load(loader, progress))
    }

    /// Writes all groups, then all snapshots, then all entries, then the commit indexes. Returns the entries that were
    /// written as placeholders.
    fn load<V: Vfs>(&self, loader: &Loader<'_, V>, progress: &dyn Fn(u64, u64)) -> Result<Vec<CorruptEntry>> {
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
            range.contains(&from).then(|| (group, from, *range.end()))
        });
        for (group, from, to) in missing.take(AUDITED_LOSSES) {
            let text = format!(
                "entries {from} to {to} of group {group}, because the first is destroyed; the catch-up fetches them"
            );
            loader.audit(Event { group, index: from, ..Event::new(Act::Cut, text, 0..0) })?;
        }
        wanted().try_for_each(|(group, range)| loader.commit(group, *range.end())).map(|()| corrupt)
    }
}

/// The most losses that get an audit event of their own. The audit log holds 64 events.
pub(crate) const AUDITED_LOSSES: usize = 16;

/// The options for a store with the owner and the geometry of another.
pub(crate) fn options_like(shape: &Shape) -> CreateOptions {
    CreateOptions {
        segment_bytes: shape.size,
        first_segment_bytes: shape.at_least(0),
        unit: shape.unit,
        ..CreateOptions::new(shape.identity.cluster, shape.identity.node)
    }
}

/// A store that is created with the data of an old one.
pub(crate) struct NewStore {
    pub options: CreateOptions,
    pub old_id: [u8; 16],
    /// The features and the dictionary that the data may depend on.
    pub features: u32,
    pub dictionary: Option<Dictionary>,
}

impl NewStore {
    /// Creates the store and lets `load` fill it, which returns the entries that it appended as placeholders. The identity
    /// file gets its name last, so no open succeeds before the store is complete and durable.
    pub(crate) fn write<V: Vfs>(
        &self,
        vfs: &V,
        load: impl FnOnce(&Loader<'_, V>) -> Result<Vec<CorruptEntry>>,
    ) -> Result<()> {
        // Hash in the old id, so that the new one differs even if the entropy is simulated.
        let fresh = Digest::of(&[self.old_id, vfs.entropy().map_err(Error::io("read", "entropy"))?].concat());
        let seed = fresh.0.first_chunk().copied();
        failpoint!(BackupKeepsTokens, let seed = Some(self.old_id));
        let (lock, _) =
            crate::engine::create::unnamed(vfs, &CreateOptions { seed, ..self.options.clone() }, 0)?;
        // Accept any entry that the old store accepted. The loader limits the bytes in flight itself.
        let options = Options {
            driver: Driver::Caller,
            max_entry_bytes: u32::MAX,
            max_batch_bytes: u32::MAX,
            max_in_flight_bytes: u32::MAX.into(),
            ..Options::default()
        };
        let fill = || {
            self.copy_features::<V>(&lock)?;
            let found = identity::read::<V>(&lock)?;
            let (mut new, _) = Engine::open_locked(vfs.clone(), lock, &found, Conditions::of(&options))?;
            // The loader must never replace the identity file, whose name marks the store as complete.
            new.durable_features = u32::MAX.into();
            if let Some(dictionary) = &found.dictionary {
                new.shared.segments.set_dictionary_tag(dictionary.tag());
            }
            let new = Arc::new(new);
            let loader = Loader { new: &new, queued: Cell::new(0) };
            let corrupt = load(&loader)?;
            loader.sync()?;
            Arc::into_inner(new).ok_or(Error::Locked)?.close()?;
            revert_placeholders(vfs, &found.shape, &corrupt)
        };
        fill().inspect_err(|_| clear(vfs))?;
        finish(vfs)
    }

    /// Adds the features and the dictionary to the unfinished identity file.
    fn copy_features<V: Vfs>(&self, file: &V::File) -> Result<()> {
        // Every entry is written again, with the current checksum.
        let features = self.features & !identity::Feature::LegacyChecksums.bit();
        let mut bytes = vec![0; identity::FILE_LEN];
        if features == 0 {
            return Ok(());
        }
        read_exact_at(file, &mut bytes, 0).map_err(Error::io("read", identity::NEW_NAME))?;
        let dictionary = self.dictionary.as_ref();
        failpoint!(DictionaryNotRestored, let dictionary = None);
        identity::mend::<V>(file, &identity::extended(&bytes, features, dictionary)?)
    }
}

/// The most bytes that wait for a sync. A segment is left when the next frame does not fit, so large frames waste space.
const MAX_QUEUED_BYTES: u64 = 1 << 20;
/// About what admission counts for a record besides its payload.
const RECORD_BYTES: u64 = 256;

/// Fills a [`NewStore`]: first its groups and snapshots, then the entries.
pub(crate) struct Loader<'a, V: Vfs> {
    new: &'a Arc<Engine<V>>,
    /// Bytes that were submitted since the last sync.
    queued: Cell<u64>,
}

impl<V: Vfs> Loader<'_, V> {
    /// The id of the new store.
    pub(crate) fn store(&self) -> [u8; 16] {
        self.new.shape.identity.store
    }

    /// The new store, with all that was loaded so far durable.
    pub(crate) fn engine(&self) -> Result<&Arc<Engine<V>>> {
        self.sync().map(|()| self.new)
    }

    /// Sizes the reserved segments for a state of this many bytes at once. Growing them step by step would leave a segment of
    /// each smaller size behind.
    pub(crate) fn reserve(&self, state: u64) -> Result<()> {
        let shape = &self.new.shape;
        let min_segment_len = shape.shortest(|len| Space::of(shape, len, u64::MAX).state() >= state);
        let request = self.new.shared.queue.request_space(MissingSpace::SegmentSize(min_segment_len));
        self.new.shared.background.serve(request, Priority::Urgent)
    }

    /// Creates a group with the vote and the application records of `old`. A replacement gets no vote, and only the adapters' records.
    pub(crate) fn create_group(&self, id: GroupId, old: &Group) -> Result<()> {
        let is_replacement = self.new.replacement.is_some();
        self.submit(id, Op::Create, 0)?;
        let is_kept = |key: &[u8]| !is_replacement || survives_replacement(key);
        for (key, value) in old.records.with_prefix(b"").filter(|(key, _)| is_kept(key)) {
            self.submit(id, Op::Record(EncodedChange::new(key, Some(value))), value.len() as u64)?;
        }
        let vote = old.vote.as_ref().filter(|_| !is_replacement);
        vote.map_or(Ok(()), |(_, vote)| {
            self.submit(id, Op::Vote(Box::new(vote.clone())), vote.data.len() as u64)
        })
    }

    /// Starts a group's log at a snapshot, and writes its manifest under the new identity. Without a manifest, the pointer of
    /// an owned snapshot refers to no file, which blocks the group.
    pub(crate) fn install(
        &self,
        group: GroupId,
        mut pointer: SnapshotPointer,
        manifest: Option<Manifest>,
    ) -> Result<()> {
        if let Some(mut manifest) = manifest {
            manifest.spec.identity = self.new.shape.identity;
            manifest.spec.incarnation = self.new.group(group)?.incarnation;
            let bytes = manifest.encode();
            pointer.digest = Digest::of(&bytes);
            self.write_file(FileName::Manifest(pointer.digest), &BackupFile::holding(bytes))?;
        }
        self.submit(group, Op::Install(pointer), 0)
    }

    pub(crate) fn write_chunk(&self, chunk: &ChunkRef, file: &BackupFile) -> Result<()> {
        self.write_file(FileName::Chunk(chunk.hash), file)
    }

    fn write_file(&self, name: FileName, file: &BackupFile) -> Result<()> {
        create(&self.new.shared.segments.vfs, &name.path(), file, &|_| ())
    }

    /// Makes the groups and snapshots durable.
    pub(crate) fn begin_entries(&self) -> Result<()> {
        sync_names(&self.new.shared.segments.vfs, SNAPSHOTS)?;
        // A frame with these records is written twice. No entry may share it: that would double its size, and leave a second
        // copy of a placeholder.
        self.sync()
    }

    /// Appends an entry as it was stored.
    pub(crate) fn append(&self, group: GroupId, entry: Entry) -> Result<()> {
        let bytes = entry.data.len() as u64;
        self.submit(group, Op::Append(entry), bytes)
    }

    /// Raises the commit index as far towards `index` as the log reaches.
    pub(crate) fn commit(&self, group: GroupId, index: Index) -> Result<()> {
        let status = self.new.group(group)?;
        let index = index.min(status.last.index);
        if index > status.commit { self.submit(group, Op::Commit(index), 0) } else { Ok(()) }
    }

    pub(crate) fn audit(&self, event: Event) -> Result<()> {
        self.new.shared.audit_log.note(event)
    }

    fn submit(&self, group: GroupId, op: Op, payload: u64) -> Result<()> {
        let bytes = payload + RECORD_BYTES;
        let segment = self.new.shared.queue.read(|state| state.admission.tail().size);
        // Admission prepares segments for all that is queued, so a long queue would take more space than the store needs.
        if self.queued.get() + bytes > MAX_QUEUED_BYTES.min(segment / 4) {
            self.sync()?;
        }
        let mut batch = WriteBatch::new();
        // The old store may have used the space that is kept for the next snapshot, too.
        batch.urgent().push(group, Op::Vouch).push(group, op);
        // Compressed entries are copied as they are stored.
        batch.set_encoded();
        self.queued.set(self.queued.get() + bytes);
        self.new.write_timeout(batch, Duration::MAX).map(drop)
    }

    fn sync(&self) -> Result<()> {
        self.queued.set(0);
        self.new.commit_batch(WriteBatch::new())
    }
}

/// The entries that a replacement keeps: the committed ones after the snapshot.
fn kept_entries(group: &Group) -> RangeInclusive<Index> {
    let covered = group.snapshot.map_or(Index(0), |(_, pointer)| pointer.id.index);
    failpoint!(BackupKeepsUncommitted, return covered.next()..=group.last.index);
    covered.next()..=group.commit
}

impl<V: Vfs> Engine<V> {
    /// Ends the recovery of a group that runs no Raft instance, such as one that only stores snapshots. Durable on return.
    /// A [restore](Purpose::Replacement) leaves such a group recovering, with no peer to catch up from. After this call, it
    /// has the same vote as after [`Engine::create_new_group`].
    ///
    /// # Errors
    /// [`Error::UnknownGroup`], or any error of a write.
    pub fn skip_catch_up(&self, group: GroupId) -> Result<()> {
        if !self.group(group)?.recovering {
            return Ok(());
        }
        let mut batch = WriteBatch::new();
        batch.push(group, Op::Vouch).vote(group, Vote::new(0, 0, []));
        self.commit_batch(batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspect::Store;
    use crate::types::report::Lost;
    use crate::vfs::mem::MemVfs;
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
        engine.durably(group, Op::Install(pointer)).and_then(|()| engine.close()).unwrap();
        create(&vfs, &path, &manifest, &|_| ()).unwrap();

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
