//! The adapter for openraft 0.9 (feature `storage-v2`).
//!
//! This module translates openraft's types and errors. The [crate documentation](crate) describes the behavior.

mod ids;

use std::fmt::Debug;
use std::io;
use std::marker::PhantomData;
use std::ops::{Range, RangeBounds};
use std::sync::Arc;

use openraft_0_9 as openraft;

use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{
    EntryPayload, LogId, LogState, OptionalSend, RaftLogReader, RaftTypeConfig, SnapshotMeta, StorageError,
    StorageIOError, Vote,
};
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use seawall::{Engine, Entry, Lost};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::group::{Ballot, Group, Id, Part, durable, encodings, entry};
use crate::retry::retry;
use crate::{Node, Transfer, codec};
use ids::{decode_meta, encode_meta, is_single_term_leader, log_id, numbers};

/// What this adapter needs of a type configuration: `u64` node ids, openraft's own entry type, and data
/// that can be serialized.
pub trait Config:
    RaftTypeConfig<NodeId = u64, Entry = openraft::Entry<Self>, D: Serialize + DeserializeOwned>
{
}

impl<C> Config for C where
    C: RaftTypeConfig<NodeId = u64, Entry = openraft::Entry<C>, D: Serialize + DeserializeOwned>
{
}

type Failure = StorageError<u64>;
type Meta<C> = SnapshotMeta<u64, <C as RaftTypeConfig>::Node>;

fn read_failed(e: io::Error) -> Failure {
    StorageIOError::read_logs(&e).into()
}

fn write_failed(e: io::Error) -> Failure {
    StorageIOError::write_logs(&e).into()
}

fn is_membership<C: Config>(entry: &C::Entry) -> bool {
    matches!(entry.payload, EntryPayload::Membership(_))
}

fn encode<C: Config, V: Vfs>(engine: &Engine<V>, entries: &[C::Entry]) -> io::Result<Vec<Entry>> {
    let one = |e: &C::Entry| {
        Ok(entry(numbers(&e.log_id), is_membership::<C>(e), codec::encode(engine, &e.payload)?))
    };
    entries.iter().map(one).collect()
}

fn decode<C: Config>(entries: io::Result<Vec<Entry>>) -> Result<Vec<C::Entry>, Failure> {
    let one = |e: &Entry| Ok(openraft::Entry { log_id: log_id(Id::of(e)), payload: codec::decode(&e.data)? });
    entries.and_then(|entries| entries.iter().map(one).collect()).map_err(read_failed)
}

/// The log storage of one Raft group.
///
/// A clone is the same log. Keep one to repair the group after openraft has stopped.
#[derive(Clone)]
pub struct Log<C, V: Vfs = OsVfs> {
    group: Arc<Group<V>>,
    config: PhantomData<fn() -> C>,
}

impl<C: Config, V: Vfs> Log<C, V> {
    /// Opens the log of a group, and creates it if it is new.
    ///
    /// # Errors
    /// [`seawall::Error::GroupInUse`] while another `Log` of the group or one of its readers exists.
    /// [`seawall::Error::InvalidOption`] if `group` is 2^63 or more. Any error of a write.
    pub fn open(node: &Node<V>, group: u64) -> seawall::Result<Self> {
        Ok(Self { group: Group::open(&node.engine, group, Part::Log)?, config: PhantomData })
    }

    /// In a replacement store that has not caught up, the token that the other nodes must commit next, as a string
    /// inside a command. `Raft::new` fails until this is `None`.
    ///
    /// # Errors
    /// As [`seawall::Engine::rejoin_token`].
    pub fn rejoin_token(&self) -> seawall::Result<Option<String>> {
        self.group.engine.rejoin_token(self.group.id)
    }

    /// Gives a recovering group the next entries of a peer, which must know that they are **committed**. Durable on
    /// return. If the peer has purged its log, first save its snapshot and `purge` up to that.
    ///
    /// # Errors
    /// As [`seawall::Engine::catch_up`].
    pub fn catch_up(&self, committed: &[C::Entry]) -> Result<(), Failure> {
        encode::<C, V>(&self.group.engine, committed)
            .and_then(|entries| self.group.catch_up(entries))
            .map_err(write_failed)
    }

    /// The corruption that has been found in the group's log or snapshot. The group refuses votes and entries until
    /// this is empty. The indexes are the engine's: [`Log::lost_entries`] has openraft's.
    #[must_use]
    pub fn lost(&self) -> Vec<Lost> {
        self.group.lost()
    }

    /// The indexes of the corrupt entries. Fetch them from a peer and pass them to [`Log::repair_all`].
    #[must_use]
    pub fn lost_entries(&self) -> Vec<Range<u64>> {
        self.group.lost_entries()
    }

    /// Repairs a corrupt entry with a peer's copy. Durable on return. Returns `false` if the entry is intact.
    ///
    /// # Errors
    /// If the copy does not match the stored checksum, or the write fails. A command that does not always serialize to
    /// the same bytes, such as a `HashMap`, may never match: save a peer's snapshot and `purge` up to it instead.
    pub fn repair(&self, entry: &C::Entry) -> Result<bool, Failure> {
        self.repair_entries(std::slice::from_ref(entry)).map_err(write_failed)
    }

    /// Like [`Log::repair`] for each entry, but copies each affected segment once instead of once for each entry.
    ///
    /// # Errors
    /// As [`Log::repair`]. The entries before the one that failed are repaired.
    pub fn repair_all(&self, entries: &[C::Entry]) -> Result<(), Failure> {
        self.repair_entries(entries).map(drop).map_err(write_failed)
    }

    fn repair_entries(&self, entries: &[C::Entry]) -> io::Result<bool> {
        let one = |entry: &C::Entry| {
            let mut id = numbers(&entry.log_id);
            if is_single_term_leader() {
                // The id has no node, but the entry may have been stored with one before the feature was enabled.
                id.node = self.group.id_at(id.stored().index)?.node;
            }
            Ok(encodings(id, is_membership::<C>(entry), &entry.payload))
        };
        self.group.repair(&entries.iter().map(one).collect::<io::Result<Vec<_>>>()?)
    }
}

impl<C: Config, V: Vfs> RaftLogReader<C> for Log<C, V> {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<C::Entry>, Failure> {
        decode::<C>(self.group.read(range).await)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<C::Entry>, Failure> {
        decode::<C>(self.group.read_for_replication(start, end).await)
    }
}

impl<C: Config, V: Vfs> RaftLogStorage<C> for Log<C, V> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<C>, Failure> {
        let (purged, last) = self.group.state().map_err(read_failed)?;
        Ok(LogState { last_purged_log_id: purged.map(log_id), last_log_id: last.map(log_id) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<(), Failure> {
        let (leader, committed) = (vote.leader_id(), vote.is_committed());
        // Only the initial vote names no node, and openraft never saves that one.
        let ballot = Ballot { term: leader.get_term(), node: leader.voted_for().unwrap_or(0), committed };
        let saved = self.group.save_vote(ballot.stored(is_single_term_leader())).await;
        saved.map_err(|e| StorageIOError::write_vote(&e).into())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>, Failure> {
        let found = self.group.vote().map_err(|e| StorageIOError::read_vote(&e))?;
        Ok(found.map(|ballot| {
            let mut vote = Vote::new(ballot.term, ballot.node);
            vote.committed = ballot.committed;
            vote
        }))
    }

    async fn save_committed(&mut self, committed: Option<LogId<u64>>) -> Result<(), Failure> {
        let Some(id) = committed else { return Ok(()) };
        self.group.save_committed(numbers(&id)).await.map_err(write_failed)
    }

    async fn read_committed(&mut self) -> Result<Option<LogId<u64>>, Failure> {
        Ok(self.group.committed().map_err(read_failed)?.map(log_id))
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<C>) -> Result<(), Failure>
    where
        I: IntoIterator<Item = C::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let (entries, group): (Vec<_>, _) = (entries.into_iter().collect(), &self.group);
        // openraft 0.9 does nothing else until the callback is called, so waiting here costs no concurrency. It keeps the
        // callback on this thread, as the feature `singlethreaded` requires.
        let append = async move {
            let encoded =
                retry(move || group.beyond_purged(encode::<C, V>(&group.engine, &entries)?)).await?;
            durable(group.append(&encoded).await?.await)
        };
        let result = append.await;
        callback
            .log_io_completed(result.as_ref().map_err(|e| io::Error::new(e.kind(), e.to_string())).copied());
        result.map_err(write_failed)
    }

    async fn truncate(&mut self, log_id: LogId<u64>) -> Result<(), Failure> {
        self.group.truncate(log_id.index).await.map_err(write_failed)
    }

    async fn purge(&mut self, log_id: LogId<u64>) -> Result<(), Failure> {
        self.group.await_install(numbers(&log_id)).await.map_err(write_failed)?;
        self.group.purge(numbers(&log_id)).await.map_err(write_failed)
    }
}

/// A snapshot's metadata and content.
type Stored<C> = (Meta<C>, Vec<u8>);

/// Stores the newest snapshot of one group's state machine.
#[derive(Clone)]
pub struct Snapshots<C, V: Vfs = OsVfs> {
    group: Arc<Group<V>>,
    config: PhantomData<fn() -> C>,
}

impl<C: Config, V: Vfs> Snapshots<C, V> {
    /// Opens the snapshots of a group.
    ///
    /// # Errors
    /// As [`Log::open`].
    pub fn open(node: &Node<V>, group: u64) -> seawall::Result<Self> {
        Ok(Self { group: Group::open(&node.engine, group, Part::Snapshots)?, config: PhantomData })
    }

    /// Stores a snapshot that was built here or received from a peer, in place of an older or a corrupt one. Blocks
    /// until it is durable. Returns `false`, and changes nothing, if a newer one is stored.
    ///
    /// # Errors
    /// If the write fails. A lack of file descriptors is retried first.
    pub fn save(&self, meta: &Meta<C>, content: &[u8]) -> Result<bool, Failure> {
        self.store(meta, |last, header| self.group.save_snapshot_bytes(last, header, content))
    }

    /// For snapshots that are too large for memory or for one message.
    #[must_use]
    pub fn transfer(&self) -> Transfer<Meta<C>, V> {
        Transfer::new(&self.group, decode_meta)
    }

    /// Like [`Snapshots::save`], but streams what `write` writes. The log accepts entries meanwhile.
    ///
    /// # Errors
    /// If `write` or the store fails. `write` can run only once, so the caller must retry a lack of file descriptors.
    pub fn save_with(
        &self,
        meta: &Meta<C>,
        write: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
    ) -> Result<bool, Failure> {
        self.store(meta, |last, header| self.group.save_snapshot(last, header, write))
    }

    fn store(
        &self,
        meta: &Meta<C>,
        save: impl FnOnce(Option<Id>, &[u8]) -> io::Result<bool>,
    ) -> Result<bool, Failure> {
        let last = meta.last_log_id.as_ref().map(numbers);
        let saved = encode_meta(&self.group.engine, meta).and_then(|header| save(last, &header));
        saved.map_err(|e| StorageIOError::write_snapshot(Some(meta.signature()), &e).into())
    }

    /// The stored snapshot, if there is one.
    ///
    /// # Errors
    /// If the read fails or the snapshot is corrupt. An older snapshot is never returned in its place.
    pub fn load(&self) -> Result<Option<Stored<C>>, Failure> {
        let failed = |e: io::Error| StorageIOError::read_snapshot(None, &e);
        let Some((meta, content)) = self.group.load_snapshot().map_err(failed)? else { return Ok(None) };
        Ok(Some((decode_meta(&meta).map_err(failed)?, content)))
    }
}

impl<C, V: Vfs> std::fmt::Debug for Log<C, V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Log").finish_non_exhaustive()
    }
}

impl<C, V: Vfs> std::fmt::Debug for Snapshots<C, V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Snapshots").finish_non_exhaustive()
    }
}
