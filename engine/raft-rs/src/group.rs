//! One Raft group: what raft reads, and its snapshots.
//!
//! I own [`raft::Storage`] over a group of the engine. The configuration of `initial_state` is that of the
//! snapshot. What readies say is written by the writer.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::{Arc, Mutex};

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Result, Storage, StorageError};
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use seawall::{
    Claim, Digest, Engine, GroupId, GroupStatus, Index, LogId, Lost, Received, SnapshotReader,
    SnapshotSender, SnapshotWriter, Vote,
};

use crate::convert::{failed, found, found_configuration, malformed, stored, stored_configuration};

mod transfer;

/// Snapshots on their way, between raft's calls.
struct Held<V: Vfs> {
    /// By peer.
    senders: BTreeMap<u64, SnapshotSender<V>>,
    /// By the hash of the manifest as it came.
    received: BTreeMap<Digest, Received<V>>,
}

/// The storage of one Raft group. A clone is the same group.
#[derive(Clone)]
pub struct Group<V: Vfs = OsVfs> {
    /// Before the engine, which must be there to give the files back.
    held: Arc<Mutex<Held<V>>>,
    sends_chunks: bool,
    pub(crate) engine: Arc<Engine<V>>,
    pub(crate) id: GroupId,
    _claim: Arc<Claim>,
}

impl<V: Vfs> Group<V> {
    /// A group of an engine, which is made if it is new.
    ///
    /// # Errors
    /// [`seawall::Error::GroupInUse`] while an earlier handle of the group lives, or of writing.
    pub fn open(engine: &Arc<Engine<V>>, id: u64) -> seawall::Result<Self> {
        let id = GroupId(id);
        let claim = Arc::new(engine.claim(id)?);
        match engine.create_group(id) {
            Ok(()) | Err(seawall::Error::GroupExists { .. }) => {}
            Err(e) => return Err(e),
        }
        let held = Arc::new(Mutex::new(Held { senders: BTreeMap::new(), received: BTreeMap::new() }));
        Ok(Self { held, sends_chunks: false, engine: engine.clone(), id, _claim: claim })
    }

    /// The engine that holds the group.
    #[must_use]
    pub fn engine(&self) -> &Arc<Engine<V>> {
        &self.engine
    }

    /// Gives a new group its first configuration and its first state, as a snapshot at index 1 and term 1.
    /// Every node of the group begins with the same. `false` if the group has a snapshot already.
    ///
    /// # Errors
    /// Of writing.
    pub fn bootstrap(&self, conf: &ConfState, data: &[u8]) -> Result<bool> {
        if self.status()?.snapshot.is_some() {
            return Ok(false);
        }
        self.install(LogId::new(1, 1), conf, data).map(|()| true)
    }

    /// The last index that the snapshot covers: what `Config::applied` must be after a restart.
    ///
    /// # Errors
    /// If the group is gone.
    pub fn applied(&self) -> Result<u64> {
        Ok(self.status()?.snapshot.map_or(0, |pointer| pointer.id.index.0))
    }

    /// Stores a snapshot of the state machine as of an applied entry, with the configuration as of it.
    /// Durable on return.
    ///
    /// # Errors
    /// Of writing; [`StorageError::SnapshotOutOfDate`] if a newer one is there.
    pub fn save_snapshot(&self, applied: u64, conf: &ConfState, data: &[u8]) -> Result<()> {
        let mut writer = self.snapshot_writer(applied, conf)?;
        writer.write_all(data)?;
        writer.publish().map(drop).map_err(failed)
    }

    /// As [`Group::save_snapshot`], for one that is too large for memory: write it, then `publish`.
    ///
    /// # Errors
    /// If the log does not have the entry.
    pub fn snapshot_writer(&self, applied: u64, conf: &ConfState) -> Result<SnapshotWriter<'_, V>> {
        let term = self.engine.term(self.id, Index(applied)).map_err(failed)?;
        self.written(LogId { index: Index(applied), term }, conf, &[])
    }

    /// The bytes of the stored snapshot.
    ///
    /// # Errors
    /// If there is none, or its manifest is damaged.
    pub fn snapshot_reader(&self) -> Result<SnapshotReader<V>> {
        self.engine.snapshot_reader(self.id).map_err(failed)
    }

    /// Removes the entries up to an index, which the snapshot must cover.
    ///
    /// # Errors
    /// Of writing; if no snapshot covers it.
    pub fn compact(&self, upto: u64) -> Result<()> {
        self.engine.compact_prefix(self.id, Index(upto)).map_err(failed)
    }

    /// What the other nodes must commit next, in the data or the context of any entry, if the store is a replacement and
    /// the group has not caught up. `RawNode::new` fails until this is `None`.
    ///
    /// # Errors
    /// As [`Engine::rejoin_token`].
    pub fn rejoin_token(&self) -> Result<Option<String>> {
        self.engine.rejoin_token(self.id).map_err(failed)
    }

    /// Gives a recovering group the next entries of a peer, which must know them to be **committed**; before them its
    /// snapshot, where it has compacted its log. Durable on return. Nothing, for a group that is not recovering.
    ///
    /// # Errors
    /// As [`Engine::catch_up`].
    pub fn catch_up(&self, snapshot: Option<&Snapshot>, committed: &[Entry]) -> Result<()> {
        if let Some(snapshot) = snapshot
            && self.status()?.recovering
        {
            self.restore(snapshot)?;
        }
        let entries: Vec<_> = committed.iter().map(stored).collect();
        self.engine.catch_up(self.id, &entries, |entry| Vote::new(entry.id.term.0, 0, [])).map_err(failed)
    }

    /// What the group lacks of what was acknowledged: until this is empty it takes no vote and no entry.
    #[must_use]
    pub fn lost(&self) -> Vec<Lost> {
        self.engine.lost().into_iter().filter(|lost| lost.group() == Some(self.id)).collect()
    }

    /// Gives back an entry that damage took, as a peer has it; `false` if it is whole already.
    ///
    /// # Errors
    /// If it is not the entry that was acknowledged, or of writing.
    pub fn repair(&self, entry: &Entry) -> Result<bool> {
        self.engine.repair(self.id, &stored(entry)).map_err(failed)
    }

    pub(crate) fn status(&self) -> Result<GroupStatus> {
        self.engine.group(self.id).map_err(failed)
    }

    /// Installs the snapshot of a peer.
    pub(crate) fn restore(&self, snapshot: &Snapshot) -> Result<()> {
        if seawall::is_manifest(&snapshot.data) {
            return self.install_received(&snapshot.data);
        }
        let metadata = snapshot.get_metadata();
        self.install(LogId::new(metadata.index, metadata.term), metadata.get_conf_state(), &snapshot.data)
    }

    /// Switches snapshot, log and configuration in one step. Durable on return.
    fn install(&self, id: LogId, conf: &ConfState, data: &[u8]) -> Result<()> {
        self.written(id, conf, data)?.install().map(drop).map_err(failed)
    }

    /// A snapshot that begins with these bytes and does not count yet.
    fn written(&self, id: LogId, conf: &ConfState, data: &[u8]) -> Result<SnapshotWriter<'_, V>> {
        let conf = stored_configuration(conf);
        let mut writer = self.engine.snapshot_writer(self.id, id, &conf).map_err(failed)?;
        writer.write_all(data)?;
        Ok(writer)
    }

    /// The configuration of the snapshot; the empty one if there is no snapshot.
    fn configuration(&self) -> Result<ConfState> {
        match self.engine.snapshot_reader(self.id) {
            Err(seawall::Error::NoSnapshot { .. }) => Ok(ConfState::default()),
            Err(e) => Err(failed(e)),
            Ok(reader) => found_configuration(reader.membership()),
        }
    }
}

impl<V: Vfs> Storage for Group<V> {
    fn initial_state(&self) -> Result<RaftState> {
        if let Some(lost) = self.lost().into_iter().next() {
            return Err(failed(seawall::Error::Blocked { group: self.id, lost }));
        }
        let status = self.status()?;
        if status.recovering {
            return Err(failed(seawall::Error::Recovering { group: self.id }));
        }
        let mut hard = HardState::default();
        if let Some(vote) = &status.vote {
            hard.term = vote.key.term.0;
            // Another program than this adapter may have voted in the group.
            hard.vote = u64::try_from(vote.key.rank).map_err(|_| malformed("a vote"))?;
        }
        hard.commit = status.commit.0;
        Ok(RaftState::new(hard, self.configuration()?))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        let limit = max_size.into().unwrap_or(u64::MAX);
        let entries = self.engine.read(self.id, Index(low)..Index(high), limit).map_err(failed)?;
        entries.iter().map(found).collect()
    }

    fn term(&self, index: u64) -> Result<u64> {
        // Nothing precedes a log that begins at 1.
        Ok(self.engine.term(self.id, Index(index)).map_err(failed)?.0)
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.status()?.first.0)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.status()?.last.index.0)
    }

    fn snapshot(&self, request_index: u64, to: u64) -> Result<Snapshot> {
        let unavailable = || Error::Store(StorageError::SnapshotTemporarilyUnavailable);
        let pointer = self.status()?.snapshot.ok_or_else(unavailable)?;
        if pointer.id.index.0 < request_index {
            return Err(unavailable());
        }
        // raft-rs asks again after this error, and panics after any other.
        let later = |e| match e {
            seawall::Error::OutOfDescriptors { .. } => unavailable(),
            e => failed(e),
        };
        let (spec, data) = if self.sends_chunks {
            let sender = self.engine.snapshot_sender(self.id).map_err(later)?;
            let named = (sender.spec().clone(), sender.manifest());
            self.held().senders.insert(to, sender);
            named
        } else {
            let (reader, mut data) = (self.engine.snapshot_reader(self.id).map_err(later)?, Vec::new());
            for part in reader.chunks() {
                data.extend(reader.read_chunk(part).map_err(|fault| later(fault.into()))?);
            }
            (reader.spec().clone(), data)
        };
        let mut snapshot = Snapshot::default();
        snapshot.data = data.into();
        let metadata = snapshot.mut_metadata();
        metadata.index = spec.id.index.0;
        metadata.term = spec.id.term.0;
        metadata.set_conf_state(found_configuration(&spec.membership)?);
        Ok(snapshot)
    }
}
