//! One Raft group, independent of the openraft version: how its ids are stored, and how its log is read.
//!
//! openraft counts indexes from 0 and the engine from 1, so an entry is stored at its index plus one. The number of
//! the leader's node id (see `node_ids`) is stored as the entry's leader tag.
//! Snapshots live in a second engine group, whose number has the highest bit set.

mod commit;
mod encoding;
mod leader;
mod node_ids;
mod probes;
mod repair;
mod snapshot;
mod vote;
mod watch;
mod write;

use std::any::Any;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use seawall::replica::RawReplica;
use seawall::replica::supervised::{deferred, raw};
use seawall::vfs::Vfs;
use seawall::{
    Claim, Digest, Engine, Entry, EntryKind, Error, GroupId, GroupStatus, Incarnation, Index, LeaderTag,
    LogId, Result, SnapshotOwner,
};
use serde::{Deserialize, Serialize};

use crate::entries::{AnyCodec, Types};
use crate::own_snapshots::Hook;
use crate::records::Changes;

use commit::CommitIndex;
use leader::LeaderRecorder;
pub use node_ids::node_number;
pub(crate) use node_ids::{NodeIds, encode_id};
pub(crate) use probes::Probe;
pub(crate) use snapshot::{MIN_SNAPSHOT_SPACE, SPACE_POLL_INTERVAL};
use vote::{Ballot, Leadership};
use watch::Watch;
pub(crate) use write::durable;

/// The most bytes of entries in one replication message.
const MESSAGE_BYTES: u64 = 4 << 20;
/// Engine groups whose numbers have this bit hold snapshots.
const SNAPSHOTS: u64 = 1 << 63;
/// The snapshot digest of a log that started above index 0. Nothing was purged from such a log.
const NEVER: Digest = Digest([0xff; 32]);

/// What an engine group holds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Log,
    Snapshots,
}

/// Whether an engine group holds a log, and not snapshots.
pub(crate) fn is_log(group: GroupId) -> bool {
    group.0 & SNAPSHOTS == 0
}

/// A log id with openraft's index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Id {
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) node: u64,
}

impl Id {
    fn from_stored(id: LogId, leader: &[u8]) -> Self {
        let node = leader.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
        Self { index: id.index.0 - 1, term: id.term.0, node }
    }

    pub(crate) fn of(entry: &Entry) -> Self {
        Self::from_stored(entry.id, entry.leader.as_bytes())
    }

    /// The id under which the snapshot group stores a snapshot that ends here.
    pub(crate) fn of_snapshot(self) -> LogId {
        LogId::new(self.index.saturating_add(2), self.term)
    }

    pub(crate) fn stored(self) -> LogId {
        LogId::new(self.index.saturating_add(1), self.term)
    }
}

/// An engine entry with an encoded payload.
pub(crate) fn entry(id: Id, membership: bool, payload: Vec<u8>) -> Entry {
    let kind = if membership { EntryKind::Membership } else { EntryKind::Command };
    let leader = LeaderTag::new(&id.node.to_le_bytes()).expect("a tag has room for eight bytes");
    Entry { id: id.stored(), leader, kind, data: payload.into() }
}

/// Wraps an engine error, which stays available as the source.
pub(crate) fn io_error(e: Error) -> io::Error {
    let kind = match &e {
        Error::NoSpace { .. } => io::ErrorKind::StorageFull,
        Error::Damaged { .. } | Error::Blocked { .. } | Error::Snapshot { .. } => io::ErrorKind::InvalidData,
        Error::TimedOut { .. } => io::ErrorKind::TimedOut,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, e)
}

pub(crate) fn invalid_data(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// The value, if the two types are the same.
pub(crate) fn cast<A: 'static, B: 'static>(value: A) -> Option<B> {
    (&mut Some(value) as &mut dyn Any).downcast_mut::<Option<B>>()?.take()
}

/// Creates an engine group if it is missing.
fn create<V: Vfs>(engine: &Engine<V>, id: GroupId, part: Part) -> Result<()> {
    // A snapshot group never votes, so in a replacement store it has nothing to catch up with.
    match if part == Part::Snapshots {
        deferred::create_new_group(raw(engine), id)
    } else {
        deferred::create_group(raw(engine), id)
    } {
        Err(Error::GroupExists { .. }) if part == Part::Snapshots => match engine.skip_catch_up(id) {
            // The catch-up of the log does this, once the snapshot is repaired.
            Err(Error::Blocked { .. }) => Ok(()),
            skipped => skipped,
        },
        Err(Error::GroupExists { .. }) => Ok(()),
        other => other,
    }
}

/// An engine group that only this handle writes to.
pub(crate) struct Group<V: Vfs> {
    pub(crate) engine: Arc<Engine<V>>,
    pub(crate) id: GroupId,
    /// The group may be removed and created again while this handle exists.
    pub(crate) incarnation: Incarnation,
    commit: Arc<CommitIndex<V>>,
    leadership: Leadership,
    /// The stored index up to which the adapter purged on a full disk, while openraft believes that it still has
    /// those entries. Otherwise 0.
    released: AtomicU64,
    pub(crate) node_ids: NodeIds,
    /// `None` for the default codec.
    pub(crate) codec: Option<AnyCodec>,
    /// The application's records that go with the next write.
    pub(crate) staged: Mutex<Changes>,
    pub(crate) replica: Arc<RawReplica>,
    pub(crate) watch: Watch,
    pub(crate) leader_recorder: LeaderRecorder,
    /// Set if the application stores its snapshots itself, and has given access to them.
    pub(crate) own_snapshots: OnceLock<Hook>,
    /// The bytes of the entries that were appended since the supervisor last saw a new snapshot.
    pub(crate) appended_bytes: AtomicU64,
    /// Whether the last append has found the disk full. Several large entries may not fit before the disk counts as low on space.
    pub(crate) lacks_space: AtomicBool,
    _claim: Claim,
}

impl<V: Vfs> Drop for Group<V> {
    fn drop(&mut self) {
        self.commit.close();
    }
}

impl<V: Vfs> Group<V> {
    /// Opens one part of a Raft group, and creates it if it is new.
    pub(crate) fn open(engine: &Arc<Engine<V>>, group: u64, part: Part) -> Result<Self> {
        if group & SNAPSHOTS != 0 {
            let why = "must be below 2^63: the highest bit marks the groups that hold snapshots";
            return Err(Error::InvalidOption { option: "group", why });
        }
        let id = GroupId(if part == Part::Snapshots { group | SNAPSHOTS } else { group });
        let claim = engine.claim(id)?;
        create(engine, id, part)?;
        let incarnation = engine.group(id)?.incarnation;
        let (commit, (leadership, released)) =
            (CommitIndex::new(engine, id, incarnation), Default::default());
        Ok(Self {
            engine: engine.clone(),
            id,
            incarnation,
            commit,
            leadership,
            released,
            node_ids: NodeIds::default(),
            codec: None,
            staged: Mutex::default(),
            replica: RawReplica::of(engine, GroupId(group), GroupId(group | SNAPSHOTS)).into(),
            watch: Watch::default(),
            leader_recorder: LeaderRecorder::new(),
            own_snapshots: OnceLock::new(),
            appended_bytes: AtomicU64::new(0),
            lacks_space: AtomicBool::new(false),
            _claim: claim,
        })
    }

    /// Sets the type configuration, this node's encoded id if it is known, and the codec.
    pub(crate) fn configure<T: Types>(&mut self, own: Option<&[u8]>, codec: Option<AnyCodec>) -> Result<()> {
        self.leadership = Leadership::of::<T>();
        (self.node_ids, self.codec) = (NodeIds::load::<T::NodeId, V>(&self.engine, self.id, own)?, codec);
        Ok(())
    }

    /// The engine group that holds this Raft group's snapshots.
    pub(crate) fn snapshot_group(&self) -> GroupId {
        GroupId(self.id.0 | SNAPSHOTS)
    }

    pub(crate) fn create_snapshot_group(&self) -> Result<()> {
        create(&self.engine, self.snapshot_group(), Part::Snapshots)
    }

    /// Fails if the group was removed since it was opened.
    pub(crate) fn status(&self) -> io::Result<GroupStatus> {
        let status = self.engine.group(self.id).map_err(io_error)?;
        if status.incarnation != self.incarnation {
            return Err(io_error(Error::StaleHandle { group: self.id }));
        }
        Ok(status)
    }

    /// The id of the snapshot that `Snapshots` has stored for this group. An error if the application does not use it.
    fn snapshot_id(&self) -> Result<Option<LogId>> {
        if self.own_snapshots.get().is_some() {
            return Err(Error::UnknownGroup { group: self.snapshot_group() });
        }
        let pointer = self.engine.snapshot(self.snapshot_group())?;
        Ok(pointer.filter(|pointer| pointer.owner == SnapshotOwner::Owned).map(|pointer| pointer.id))
    }

    /// The engine's index of the last entry that the snapshot is known to cover, or 0.
    pub(crate) fn snapshot_index(&self) -> u64 {
        let purged = self.status().map_or(0, |status| status.purged.index.0);
        self.snapshot_id().ok().flatten().map_or(purged, |id| id.index.0 - 1)
    }

    /// Whether the application stores its snapshots here.
    pub(crate) fn stores_snapshots(&self) -> bool {
        self.snapshot_id().is_ok()
    }

    /// Whether the log is purged beyond the snapshot, as after a salvage that has lost it, or a restore without the application's.
    pub(crate) async fn lacks_snapshot(self: &Arc<Self>) -> io::Result<bool> {
        if let Some(purged) = self.state()?.0.filter(|_| self.own_snapshots.get().is_some()) {
            return self.is_own_snapshot_before(purged).await;
        }
        let purged = self.status()?.purged.index.0;
        Ok(self.snapshot_id().is_ok_and(|id| id.map_or(0, |id| id.index.0 - 1) < purged))
    }

    /// The size of the stored snapshot. That of the application's own is unknown, and counts as unlimited.
    pub(crate) fn snapshot_bytes(&self) -> u64 {
        let stored = || self.engine.snapshot_reader(self.snapshot_group()).map_or(0, |reader| reader.len());
        if self.stores_snapshots() { stored() } else { u64::MAX }
    }

    /// Whether the adapter has purged entries on a full disk that openraft believes it still has.
    pub(crate) fn has_released_entries(&self) -> bool {
        self.released.load(Ordering::SeqCst) > 0
    }

    /// The id of an entry. It is known even if the payload is corrupt.
    pub(crate) fn id_at(&self, index: Index) -> io::Result<Id> {
        let (id, leader) = self.engine.entry_id(self.id, index).map_err(io_error)?;
        Ok(Id::from_stored(id, leader.as_bytes()))
    }

    fn last(&self, status: &GroupStatus) -> io::Result<Option<Id>> {
        if status.last.index < status.first {
            Ok(purged(status))
        } else {
            self.id_at(status.last.index).map(Some)
        }
    }

    /// The last purged id and the last id.
    pub(crate) fn state(&self) -> io::Result<(Option<Id>, Option<Id>)> {
        let status = self.status()?;
        Ok((purged(&status), self.last(&status)?))
    }

    /// The entries that the log has in a range.
    pub(crate) async fn read(&self, range: impl RangeBounds<u64>) -> io::Result<Vec<Entry>> {
        let from = match range.start_bound() {
            Bound::Included(n) => n.saturating_add(1),
            Bound::Excluded(n) => n.saturating_add(2),
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(n) => n.saturating_add(2),
            Bound::Excluded(n) => n.saturating_add(1),
            Bound::Unbounded => u64::MAX,
        };
        let entries = self.read_for_raft(Index(from), Index(to), u64::MAX).await?;
        if let Some(last) = entries.last().filter(|_| self.watch.is_shielded()) {
            self.watch.delivered.fetch_max(last.id.index.min(self.commit.in_memory()).0, Ordering::Relaxed);
        }
        // A wrapper of the log that keeps openraft's default methods reads for replication through here.
        self.before_replicating(&entries).await.map(|()| entries)
    }

    /// As many entries from `start` on as fit one replication message.
    pub(crate) async fn read_for_replication(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let [from, to] = [start, end].map(|index| Index(index.saturating_add(1)));
        let entries = self.read_for_raft(from, to, MESSAGE_BYTES).await?;
        self.before_replicating(&entries).await.map(|()| entries)
    }

    /// Like [`Self::read_stored`], but leaves out the corrupt entries.
    pub(crate) fn read_intact(&self, from: Index, to: Index, max_bytes: u64) -> io::Result<Vec<Entry>> {
        let is_corrupt = |e: &io::Error| e.kind() == io::ErrorKind::InvalidData;
        match self.read_stored(from, to, max_bytes) {
            Err(e) if is_corrupt(&e) => {}
            read => return read,
        }
        let (lost, to) = (self.lost_entries(), to.min(self.status()?.last.index.next()));
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for index in (from.0..to.0).filter(|index| !lost.iter().any(|range| range.contains(&(index - 1)))) {
            match self.read_stored(Index(index), Index(index + 1), max_bytes) {
                Err(e) if is_corrupt(&e) => continue,
                read => entries.extend(read?.into_iter().inspect(|entry| bytes += entry.cost())),
            }
            if bytes >= max_bytes {
                break;
            }
        }
        // Raft may have replaced the log between two of these reads.
        for entry in &entries {
            let index = entry.id.index;
            if self.engine.entry_id(self.id, index).map_err(io_error)? != (entry.id, entry.leader) {
                return Err(io_error(Error::LogChanged { group: self.id, index }));
            }
        }
        Ok(entries)
    }

    pub(crate) fn read_stored(&self, from: Index, to: Index, max_bytes: u64) -> io::Result<Vec<Entry>> {
        let entries = self.engine.read_present(self.id, from..to, max_bytes).map_err(io_error)?;
        self.status()?;
        // openraft would take the later entries for the ones that it asked for.
        let released = self.released.load(Ordering::SeqCst);
        if from < to && (1..=released).contains(&from.0) {
            let message = "the entries were purged because the disk was full: restart the group";
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }
        Ok(entries)
    }
}

/// The last purged id. The digest of the external snapshot that covers it holds the leader's node id.
fn purged(status: &GroupStatus) -> Option<Id> {
    let digest = status.snapshot.filter(|s| s.owner == SnapshotOwner::External).map(|s| s.digest);
    let never = status.purged.index == Index(0) || digest == Some(NEVER);
    (!never).then(|| Id::from_stored(status.purged, &digest.map_or([0; 32], |digest| digest.0)))
}

#[cfg(test)]
mod tests {
    use seawall::WriteBatch;
    use seawall::vfs::mem::CallKind;
    use seawall_testkit::faults::{Inject, nth};
    use seawall_testkit::fixtures::{G, Log, corrupt, locate, segments_of, with_group, without_threads};

    use super::*;

    #[test]
    fn a_read_that_skips_a_corrupt_entry_does_not_continue_in_another_log() {
        const LOG: Log = Log::text(100);
        let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
        let engine = Arc::new(engine);
        let group = Group::open(&engine, G.0, Part::Log).unwrap();
        LOG.append(&engine, 1..=4);
        corrupt(&vfs, &LOG.entry(2).data);
        let third = locate(&vfs.image(), &LOG.entry(3).data).1 as u64;
        let is_due = nth(0, move |call| call.kind == CallKind::Read && call.offset == third);
        vfs.watch(move |call| {
            if is_due(call) {
                let mut batch = WriteBatch::new();
                batch.truncate_suffix(G, Index(1)).join(LOG.term(2).batch(1..=4));
                engine.write(batch).unwrap().defer();
            }
        });
        let read = group.read_intact(Index(1), Index(5), u64::MAX);
        vfs.set_faults(None);
        let error = read.unwrap_err().downcast::<Error>().unwrap();
        assert!(matches!(error, Error::LogChanged { .. }), "{error}");
    }
}
