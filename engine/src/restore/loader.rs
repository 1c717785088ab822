//! Creates a new store and fills it with the data of an old one, for a restore, a salvage or a founding.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use seawall_format::control::Group;
use seawall_format::envelope::Dictionary;
use seawall_format::snapshot::{ChunkRef, FileName, Manifest};
use seawall_format::space::Space;
use seawall_format::types::{Digest, Entry, GroupId, Index, Shape, SnapshotPointer};

use crate::admission::MissingSpace;
use crate::backup::BackupFile;
use crate::backup::copy::{create, finish, revert_placeholders, sync_names};
use crate::backup::entries::CorruptEntry;
use crate::engine::RawEngine;
use crate::engine::directory::clear;
use crate::log::Priority;
use crate::metadata::audit_log::Event;
use crate::metadata::identity;
use crate::recovery::{Conditions, survives_replacement};
use crate::snapshot::DIR as SNAPSHOTS;
use crate::state::submit::{EncodedChange, Op, WriteBatch};
use crate::types::error::{Error, Result};
use crate::types::options::{CreateOptions, Driver, Options};
use crate::vfs::{DynFile, DynVfs, read_exact_at};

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
    pub(crate) fn write(
        &self,
        vfs: &DynVfs,
        load: impl FnOnce(&Loader<'_>) -> Result<Vec<CorruptEntry>>,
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
            self.copy_features(&lock)?;
            let found = identity::read(&lock)?;
            let (mut new, _) = RawEngine::open_locked(vfs.clone(), lock, &found, Conditions::of(&options))?;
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
    fn copy_features(&self, file: &DynFile) -> Result<()> {
        // Every entry is written again, with the current checksum.
        let features = self.features & !identity::Feature::LegacyChecksums.bit();
        let mut bytes = vec![0; identity::FILE_LEN];
        if features == 0 {
            return Ok(());
        }
        read_exact_at(file, &mut bytes, 0).map_err(Error::io("read", identity::NEW_NAME))?;
        let dictionary = self.dictionary.as_ref();
        failpoint!(DictionaryNotRestored, let dictionary = None);
        identity::mend(file, &identity::extended(&bytes, features, dictionary)?)
    }
}

/// The most bytes that wait for a sync. A segment is left when the next frame does not fit, so large frames waste space.
const MAX_QUEUED_BYTES: u64 = 1 << 20;
/// About what admission counts for a record besides its payload.
const RECORD_BYTES: u64 = 256;

/// Fills a [`NewStore`]: first its groups and snapshots, then the entries.
pub(crate) struct Loader<'a> {
    pub(super) new: &'a Arc<RawEngine>,
    /// Bytes that were submitted since the last sync.
    queued: Cell<u64>,
}

impl Loader<'_> {
    /// The id of the new store.
    pub(crate) fn store(&self) -> [u8; 16] {
        self.new.shape.identity.store
    }

    /// The new store, with all that was loaded so far durable.
    pub(crate) fn engine(&self) -> Result<&Arc<RawEngine>> {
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
        let is_replacement = self.new.is_replacement();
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
