//! The handle of one Raft group: opening it, and its snapshots.
//!
//! `start` creates the `RawNode`, and the calls that raft itself makes are in `storage`. Readies are written by [`Writer`](crate::Writer).

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use raft::Result;
use raft::eraftpb::{ConfState, Snapshot};
use seawall::replica::supervised::{Supervised, deferred, first_members, raw};
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use seawall::{
    Claim, Digest, Engine, Error, GroupId, GroupStatus, Incarnation, Index, LogId, Lost, Outcome, Received,
    SnapshotOwner, SnapshotReader, SnapshotSender, SnapshotWriter, Ticket, WriteBatch,
};

use crate::convert::{from_vec, stored_configuration, stored_len};
use crate::error::{failed, snapshot_write_failed};
use crate::founding::record_index;
use crate::records::{APPLIED, Applied, FOUNDED, RESERVED, SNAPSHOT};
use crate::terms::Terms;
use crate::writer::check_durable;

mod external;
mod fetch;
pub(crate) mod members;
mod repair;
mod start;
mod storage;
mod transfer;
mod unreported;

pub use external::ExternalSnapshots;
pub use fetch::{Fetch, Fetched};
use fetch::{Fetcher, Fetches};
pub use start::StateMachine;

/// When the install of a snapshot must be durable.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Durability {
    OnReturn,
    /// The supervisor syncs the log before Raft starts, so the groups of a replacement can share an fsync.
    BeforeStart,
}

/// State that the clones of a group share between raft's calls.
struct Held<V: Vfs> {
    /// Outgoing snapshots, by peer.
    senders: BTreeMap<u64, SnapshotSender<V>>,
    /// Incoming snapshots, by the hash of the manifest as it was received.
    received: BTreeMap<Digest, Received<V>>,
    /// The lowest index of a snapshot that would satisfy the last request that the stored one could not.
    wanted: u64,
    /// The first read error that could not be passed to raft, until the application takes it.
    read_error: Option<raft::Error>,
    fetches: Fetches,
    /// The supervisor lets raft apply the log, although the group is recovering.
    is_replaying: bool,
    /// For how many steps in a row a new founder's application has shown no sign of its state.
    steps_without_state: u32,
    has_warned_of_index: bool,
    supervisor: Weak<Supervised>,
}

impl<V: Vfs> Held<V> {
    /// Keeps an error for [`Group::take_read_error`]. Raft repeats a failed read often, so only the kept error is logged.
    fn report(&mut self, group: GroupId, error: raft::Error) {
        if self.read_error.is_none() {
            tracing::warn!(group = group.0, %error, "a read for raft failed and will be retried");
            self.read_error = Some(error);
        }
    }
}

fn lock<V: Vfs>(held: &Mutex<Held<V>>) -> MutexGuard<'_, Held<V>> {
    held.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The [`raft::Storage`] of one Raft group. Clones refer to the same group.
///
/// [`open`](Self::open) it, [`bootstrap`](Self::bootstrap) it, and create its `RawNode` with [`start`](Self::start). Then
/// [`persist`](Self::persist) each `Ready`, and now and then [`save_snapshot`](Self::save_snapshot) and
/// [`compact`](Self::compact).
#[derive(Clone)]
pub struct Group<V: Vfs = OsVfs> {
    /// Declared before the engine so that it is dropped first: releasing a snapshot's files needs the engine.
    held: Arc<Mutex<Held<V>>>,
    sends_chunks: bool,
    pub(crate) external: Option<Arc<dyn ExternalSnapshots>>,
    fetcher: Option<Arc<Fetcher<V>>>,
    /// The applied index and configuration that the state machine had when it was last checked.
    pub(crate) resumed: Option<(u64, ConfState)>,
    /// The index of the founding entry in a store that [`found`](crate::found) has written, or 0.
    pub(crate) founded_at: u64,
    pub(crate) terms: Arc<Terms>,
    pub(crate) engine: Arc<Engine<V>>,
    pub(crate) id: GroupId,
    pub(crate) incarnation: Incarnation,
    _claim: Arc<Claim>,
}

/// # Everyday calls: opening, proposals and snapshots
impl<V: Vfs> Group<V> {
    /// Opens a group of the engine, and creates it if it does not exist. In a store with more than 16 groups, a new one is
    /// durable only with the next write or within 20 ms, so that many can share an fsync.
    ///
    /// # Errors
    /// [`seawall::Error::GroupInUse`] while an earlier handle of the group is alive, [`seawall::Error::Poisoned`] after
    /// a failed write or fsync, or a write error.
    pub fn open(engine: &Arc<Engine<V>>, id: u64) -> seawall::Result<Self> {
        let id = GroupId(id);
        let claim = Arc::new(engine.claim(id)?);
        if engine.group(id).is_err() {
            match deferred::create_group(raw(engine), id) {
                Ok(()) | Err(Error::GroupExists { .. }) => {}
                Err(e) => return Err(e),
            }
        }
        let (status, submitted) =
            (engine.group(id)?, engine.write_timeout(WriteBatch::new(), Duration::MAX)?);
        // Raft assumes that the log it starts with is durable, and an earlier handle may have left entries in flight.
        if status.durable_last < status.last.index {
            match submitted.wait() {
                Outcome::Durable => {}
                outcome => return Err(Error::NotAcknowledged { outcome, cause: "the store failed".into() }),
            }
        } else {
            submitted.defer();
        }
        let held = Held {
            senders: BTreeMap::new(),
            received: BTreeMap::new(),
            wanted: 0,
            read_error: None,
            fetches: Fetches::default(),
            is_replaying: false,
            steps_without_state: 0,
            has_warned_of_index: false,
            supervisor: Weak::new(),
        };
        Ok(Self {
            held: Arc::new(Mutex::new(held)),
            sends_chunks: false,
            external: None,
            fetcher: None,
            resumed: None,
            founded_at: record_index(engine, id, FOUNDED)?,
            terms: Arc::default(),
            engine: engine.clone(),
            id,
            incarnation: status.incarnation,
            _claim: claim,
        })
    }

    /// The engine that holds the group.
    #[must_use]
    pub fn engine(&self) -> &Arc<Engine<V>> {
        &self.engine
    }

    /// Stores a new group's first configuration and state, as a snapshot at index 1 and term 1. Every node of the group
    /// must pass the same values. Returns `false`, and does nothing, if the group already has a snapshot or a stored
    /// applied index, or was [founded](crate::found). Only an empty group that cannot vote yet takes a corrected `conf`.
    ///
    /// # Errors
    /// If the snapshot cannot be written.
    pub fn bootstrap(&self, conf: &ConfState, data: &[u8]) -> Result<bool> {
        self.settle_install()?;
        let status = self.status()?;
        let is_corrected = status.recovering
            && status.last.index == Index(1)
            && self
                .initial_configuration(&status)
                .is_ok_and(|first| !first.voters.is_empty() && first != *conf);
        if !is_corrected
            && (status.snapshot.is_some() || self.stored(APPLIED)?.is_some() || self.founded_at > 0)
        {
            return Ok(false);
        }
        let Some(application) = &self.external else {
            return self.install(LogId::new(1, 1), conf, data).map(|()| true);
        };
        let mut snapshot = Snapshot::default();
        snapshot.data = from_vec(data.to_vec());
        let metadata = snapshot.mut_metadata();
        (metadata.index, metadata.term) = (1, 1);
        metadata.set_conf_state(conf.clone());
        self.install_external(&**application, &snapshot, Durability::OnReturn).map(|()| true)
    }

    /// The value of a record that was written with [`Writer::put_record`](crate::Writer::put_record).
    ///
    /// # Errors
    /// If the group was removed.
    pub fn record(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        self.status()?;
        self.engine.record(self.id, key).map_err(failed)
    }

    /// The application's records whose keys start with `prefix`, in ascending order of key.
    ///
    /// # Errors
    /// If the group was removed.
    pub fn records(&self, prefix: impl AsRef<[u8]>) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.status()?;
        let mut records = self.engine.records(self.id, prefix).map_err(failed)?;
        records.retain(|(key, _)| !key.starts_with(RESERVED));
        Ok(records)
    }

    /// Checks the arguments of `RawNode::propose` before they are proposed. It copies nothing, and makes one `statvfs` call.
    ///
    /// Only this node's limits are checked, so give all nodes the same `Options` and segment size.
    ///
    /// # Errors
    /// [`seawall::Error::TooLarge`] if the entry can never be stored. [`seawall::Error::NoSpace`] while the disk is
    /// [low on space](Engine::is_low_on_space). [`seawall::Error::Blocked`] while the group needs repair.
    pub fn check_proposal(&self, context: &[u8], data: &[u8]) -> Result<()> {
        let (size, limit) = (stored_len(context, data) as u64, self.engine.max_entry_bytes());
        if size > limit {
            return Err(failed(Error::TooLarge { what: "entry", size, limit }));
        }
        self.check_unblocked(&self.status()?)?;
        if self.engine.is_low_on_space() {
            return Err(failed(Error::NoSpace { doing: "checking a proposal" }));
        }
        Ok(())
    }

    /// The lowest index at which the application should save a new snapshot, if raft is waiting for one.
    ///
    /// Raft waits when a follower needs a snapshot and the store has none, as may be the case after a migration.
    /// It also waits if the follower would discard the stored one, because its configuration does not
    /// include the follower or it is older than the follower requested. Check this after each `Ready`, and save a
    /// snapshot once the state machine has applied that index.
    #[must_use]
    pub fn snapshot_wanted(&self) -> Option<u64> {
        let wanted = self.held().wanted;
        (wanted > 0 && wanted > owned_snapshot_index(&self.status().ok()?)).then_some(wanted)
    }

    /// Stores a snapshot of the state machine and the configuration as of an applied entry. Durable on return.
    ///
    /// # Errors
    /// [`raft::StorageError::SnapshotOutOfDate`] if a newer snapshot is stored, or a write error.
    pub fn save_snapshot(&self, applied: u64, conf: &ConfState, data: &[u8]) -> Result<()> {
        let mut writer = self.snapshot_writer(applied, conf)?;
        writer.write_all(data).map_err(snapshot_write_failed)?;
        drop(self.admitted()?);
        writer.publish().map(drop).map_err(failed)
    }

    /// Like [`Group::save_snapshot`], for a snapshot that is too large for memory: write to it, then call `publish`.
    ///
    /// # Errors
    /// If the log does not have the entry.
    pub fn snapshot_writer(&self, applied: u64, conf: &ConfState) -> Result<SnapshotWriter<'_, V>> {
        let term = self.engine.term(self.id, Index(applied)).map_err(failed)?;
        self.supervisor().inspect(|supervisor| supervisor.on_save_begun(applied));
        self.begin_snapshot(LogId { index: Index(applied), term }, conf)
    }

    /// Reads the bytes of the stored snapshot.
    ///
    /// # Errors
    /// If there is no snapshot, or its manifest is corrupt.
    pub fn snapshot_reader(&self) -> Result<SnapshotReader<V>> {
        self.status()?;
        self.engine.snapshot_reader(self.id).map_err(failed)
    }

    /// Removes the entries up to and including `upto`, which the snapshot must cover. With
    /// [external snapshots](Group::with_external_snapshots), the stored applied index counts as one. Durable on return.
    ///
    /// # Errors
    /// If no snapshot covers the index, or a write error.
    pub fn compact(&self, upto: u64) -> Result<()> {
        let status = self.status()?;
        if self.external.is_some() {
            self.point_to_applied(&status)?;
        }
        // With an odd number of voters, no decision depends on the record. A full disk may refuse it.
        let is_recorded = upto > status.purged.index.0
            && first_members::hold_at(raw(&self.engine), self.id, upto)
            && self.initial_configuration(&status).is_ok_and(|conf| conf.voters.len().is_multiple_of(2))
            && first_members::compact(raw(&self.engine), self.id, Index(upto)).is_ok();
        if is_recorded { Ok(()) } else { self.compact_log(Index(upto)) }
    }

    /// It is an error if the group was removed, even if another one now has its id.
    pub(crate) fn status(&self) -> Result<GroupStatus> {
        let status = self.engine.group(self.id).map_err(failed)?;
        if status.incarnation != self.incarnation {
            return Err(failed(Error::StaleHandle { group: self.id }));
        }
        Ok(status)
    }

    /// Reads one of this crate's records.
    pub(crate) fn stored(&self, key: &str) -> Result<Option<Applied>> {
        self.record(key)?.as_deref().map(Applied::decode).transpose()
    }

    /// The newest state that the application has declared durable, unless the snapshot is newer.
    fn declared(&self, status: &GroupStatus) -> Result<Option<Applied>> {
        let records = [self.stored(SNAPSHOT)?, self.stored(APPLIED)?].into_iter().flatten();
        Ok(records
            .max_by_key(|applied| applied.index)
            .filter(|applied| applied.index >= snapshot_index(status)))
    }

    fn compact_log(&self, upto: Index) -> Result<()> {
        drop(self.admitted()?);
        self.engine.compact_prefix(self.id, upto).map_err(failed)
    }

    fn held(&self) -> MutexGuard<'_, Held<V>> {
        lock(&self.held)
    }

    pub(crate) fn allow_replay(&self, is_allowed: bool) {
        self.held().is_replaying = is_allowed;
    }

    fn check_unblocked(&self, status: &GroupStatus) -> Result<()> {
        let blocked = |lost: &Lost| Err(failed(Error::Blocked { group: self.id, lost: lost.clone() }));
        status.lost.first().map_or(Ok(()), blocked)
    }

    /// Waits out backpressure, so that a following call of the engine is not refused as overloaded. The ticket covers
    /// everything that was submitted so far.
    fn admitted(&self) -> Result<Ticket<V>> {
        self.engine.write_timeout(WriteBatch::new(), Duration::MAX).map_err(failed)
    }

    /// Waits until everything that was submitted is durable.
    pub(crate) fn sync(&self) -> Result<()> {
        check_durable(self.admitted()?.wait())
    }

    /// Installs a peer's snapshot.
    pub(crate) fn restore(&self, snapshot: &Snapshot, durability: Durability) -> Result<()> {
        let metadata = snapshot.get_metadata();
        let id = LogId::new(metadata.index, metadata.term);
        self.settle_install()?;
        drop(self.admitted()?);
        if seawall::is_manifest(&snapshot.data) {
            return self.install_received(id, &snapshot.data);
        }
        match &self.external {
            Some(application) => self.install_external(&**application, snapshot, durability),
            None => self.install(id, metadata.get_conf_state(), &snapshot.data),
        }
    }

    /// Switches snapshot, log and configuration in one step. Durable on return.
    fn install(&self, id: LogId, conf: &ConfState, data: &[u8]) -> Result<()> {
        let mut writer = self.begin_snapshot(id, conf)?;
        writer.write_all(data).map_err(snapshot_write_failed)?;
        writer.install().map(drop).map_err(failed)
    }

    fn begin_snapshot(&self, id: LogId, conf: &ConfState) -> Result<SnapshotWriter<'_, V>> {
        self.status()?;
        self.engine.snapshot_writer(self.id, id, &stored_configuration(conf)).map_err(failed)
    }
}

/// The last index that the snapshot covers if the store has its data, or 0.
fn owned_snapshot_index(status: &GroupStatus) -> u64 {
    status
        .snapshot
        .filter(|pointer| pointer.owner == SnapshotOwner::Owned)
        .map_or(0, |pointer| pointer.id.index.0)
}

/// The last index that the snapshot covers, or 0.
fn snapshot_index(status: &GroupStatus) -> u64 {
    status.snapshot.map_or(0, |pointer| pointer.id.index.0)
}

impl<V: Vfs> Group<V> {
    pub(crate) fn set_supervisor(&self, supervisor: &Arc<Supervised>) {
        self.held().supervisor = Arc::downgrade(supervisor);
    }

    /// Has the supervisor record this node's new leadership, before its first entry is stored.
    ///
    /// A reverted quorum elects a leader, which takes writes and crashes before its next step. Once those entries are compacted,
    /// only that record distinguishes them from the ones that a witness has under the same term.
    pub(crate) fn begin_leadership(&self, term: u64) {
        self.supervisor().inspect(|supervisor| supervisor.begin_leadership(term, 0));
    }

    fn supervisor(&self) -> Option<Arc<Supervised>> {
        self.held().supervisor.upgrade()
    }
}
