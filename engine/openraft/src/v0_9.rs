//! The adapter for openraft 0.9 (feature `storage-v2`).
//!
//! This module translates openraft's types and errors. The [crate documentation](crate) describes the behavior.

mod ids;
mod supervised;

use std::fmt::{Debug, Display};
use std::io;
use std::marker::PhantomData;
use std::ops::{Range, RangeBounds};
use std::sync::Arc;

use openraft_0_9 as openraft;

use openraft::entry::FromAppData;
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{
    CommittedLeaderId, LogId, LogState, NodeId, OptionalSend, RaftLogId, RaftLogReader, RaftTypeConfig,
    SnapshotMeta, StorageError, StorageIOError, Vote,
};
use seawall::Lost;
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::entries::{self, Codec};
use crate::group::{Group, Id, Part, durable};
use crate::retry::retry;
use crate::{Node, Records, Transfer, Transport};
use ids::{Of, decode_meta, encode_meta, log_id, numbers, position};

/// A type configuration with `u64` node ids and openraft's own entry type. The adapter works with any other too.
pub trait Config:
    RaftTypeConfig<NodeId = u64, Entry = openraft::Entry<Self>, D: Serialize + DeserializeOwned>
{
}

impl<C> Config for C where
    C: RaftTypeConfig<NodeId = u64, Entry = openraft::Entry<C>, D: Serialize + DeserializeOwned>
{
}

type Failure<C> = StorageError<<C as RaftTypeConfig>::NodeId>;
type Meta<C> = SnapshotMeta<<C as RaftTypeConfig>::NodeId, <C as RaftTypeConfig>::Node>;

fn read_failed<N: NodeId>(e: io::Error) -> StorageError<N> {
    StorageIOError::read_logs(&e).into()
}

fn write_failed<N: NodeId>(e: io::Error) -> StorageError<N> {
    StorageIOError::write_logs(&e).into()
}

/// The log storage of one Raft group.
///
/// A clone is the same log. Keep one to repair the group after openraft has stopped.
#[derive(Clone)]
pub struct Log<C, V: Vfs = OsVfs> {
    group: Arc<Group<V>>,
    config: PhantomData<fn() -> C>,
}

impl<C: RaftTypeConfig, V: Vfs> Log<C, V> {
    /// Opens the log of a group with the default codec, and creates it if it is new.
    ///
    /// # Errors
    /// - [`seawall::Error::WrongEncoding`] if it was written with another codec or kind of node id. Nothing is changed.
    /// - [`seawall::Error::GroupInUse`] while another `Log` of the group or one of its readers exists.
    /// - [`seawall::Error::InvalidOption`] if `group` is 2^63 or more, or [`Node::start`] was given an id of another
    ///   type than `NodeId`.
    /// - Any error of a write.
    pub fn open(node: &Node<V>, group: u64) -> seawall::Result<Self> {
        Ok(Self { group: entries::open::<Of<C>, V>(node, group, None)?, config: PhantomData })
    }

    /// Like [`Log::open`], with the application's own codec. A log keeps the codec that it was created with.
    ///
    /// # Errors
    /// As [`Log::open`]. The codec is also wrong if it cannot decode the last entry.
    pub fn open_with(node: &Node<V>, group: u64, codec: impl Codec<C::Entry>) -> seawall::Result<Self> {
        Ok(Self {
            group: entries::open::<Of<C>, V>(node, group, Some(Box::new(codec)))?,
            config: PhantomData,
        })
    }

    /// Checks a command before it is proposed, with this log's codec and entry type.
    ///
    /// # Errors
    /// As [`Node::check_command`].
    pub fn check_command(&self, command: &C::D) -> io::Result<()>
    where
        C::D: Clone,
    {
        let (mut entry, leader) = (C::Entry::from_app_data(command.clone()), self.group.likely_leader()?);
        let node = leader.map(|node| self.group.node_ids.id(node)).transpose()?.unwrap_or_default();
        entry.set_log_id(&LogId::new(CommittedLeaderId::new(u64::MAX, node), u64::MAX));
        self.group.check_entry::<Of<C>>(&entry)
    }

    /// The application's own records, which can be written atomically with this log.
    #[must_use]
    pub fn records(&self) -> Records<V> {
        Records(self.group.clone())
    }

    /// Lets a replacement catch up with a peer, which answers with [`Log::serve`]. For any other store it returns at once,
    /// so call it at every start. It may store the peer's snapshot, so load the state machine only afterwards.
    ///
    /// # Errors
    /// If the transport, the peer or a write fails, if the peer belongs to another cluster or group, or if an entry might
    /// not arrive unchanged. Call it again, with any peer, to resume.
    pub async fn rejoin(&self, peer: impl Transport) -> io::Result<()> {
        self.group.rejoin::<Of<C>>(peer).await
    }

    /// Repairs all [known corruption](Log::lost) from a peer, which answers with [`Log::serve`]. The group's Raft must not
    /// be running. If entries are not enough it stores the peer's snapshot, so load the state machine only afterwards.
    ///
    /// # Errors
    /// If the transport or the peer fails, or if the peer has neither matching entries nor a snapshot that covers them.
    pub async fn repair_from(&self, peer: impl Transport) -> io::Result<()> {
        self.group.repair_from::<Of<C>>(peer).await
    }

    /// Answers one request of a peer's [`Log::rejoin`] or [`Log::repair_from`].
    ///
    /// `commit` must have the cluster commit any command that contains the given string, and return the entry's index.
    /// Entries may be sent decoded, and a replacement gets only those that this node knows to be committed.
    ///
    /// # Errors
    /// If the request is malformed or for another cluster or group, or a read or `commit` fails. Report it to the peer.
    pub async fn serve<E: Display, F: Future<Output = Result<u64, E>>>(
        &self,
        request: Vec<u8>,
        commit: impl FnOnce(String) -> F,
    ) -> io::Result<Vec<u8>> {
        self.group.serve::<Of<C>, E, F>(request, commit).await
    }

    /// For an application that does not use [`Log::rejoin`]: in a replacement store that has not caught up, the token
    /// that the other nodes must commit next, as a string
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
    pub fn catch_up(&self, committed: &[C::Entry]) -> Result<(), Failure<C>> {
        self.group
            .encode_committed::<Of<C>>(committed)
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
    /// If the copy does not match the stored checksum, or the write fails. An entry that is not always encoded to
    /// the same bytes, such as one with a `HashMap`, may never match: [`Log::repair_from`] then uses a snapshot.
    pub fn repair(&self, entry: &C::Entry) -> Result<bool, Failure<C>> {
        self.repair_entries(std::slice::from_ref(entry)).map_err(write_failed)
    }

    /// Like [`Log::repair`] for each entry, but copies each affected segment once instead of once for each entry.
    ///
    /// # Errors
    /// As [`Log::repair`]. The entries before the one that failed are repaired.
    pub fn repair_all(&self, entries: &[C::Entry]) -> Result<(), Failure<C>> {
        self.repair_entries(entries).map(drop).map_err(write_failed)
    }

    fn repair_entries(&self, entries: &[C::Entry]) -> io::Result<bool> {
        self.group.repair(&self.group.encodings::<Of<C>>(entries)?)
    }

    fn decode(&self, entries: io::Result<Vec<seawall::Entry>>) -> Result<Vec<C::Entry>, Failure<C>> {
        entries.and_then(|entries| self.group.decode_all::<Of<C>>(&entries)).map_err(read_failed)
    }

    fn log_id(&self, id: Option<Id>) -> Result<Option<LogId<C::NodeId>>, Failure<C>> {
        id.map(|id| log_id(&self.group.node_ids, id)).transpose().map_err(read_failed)
    }
}

impl<C: RaftTypeConfig, V: Vfs> RaftLogReader<C> for Log<C, V> {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<C::Entry>, Failure<C>> {
        self.decode(self.group.read(range).await)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<C::Entry>, Failure<C>> {
        self.decode(self.group.read_for_replication(start, end).await)
    }
}

impl<C: RaftTypeConfig, V: Vfs> RaftLogStorage<C> for Log<C, V> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<C>, Failure<C>> {
        let (purged, last) = self.group.state().map_err(read_failed)?;
        Ok(LogState { last_purged_log_id: self.log_id(purged)?, last_log_id: self.log_id(last)? })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<C::NodeId>) -> Result<(), Failure<C>> {
        let (leader, committed) = (vote.leader_id(), vote.is_committed());
        // Only the initial vote names no node, and openraft never saves that one.
        let node = leader.voted_for().unwrap_or_default();
        let failed = |e: io::Error| StorageIOError::write_vote(&e);
        let ballot = self.group.new_ballot(leader.get_term(), &node, committed).map_err(failed)?;
        Ok(self.group.save_vote(ballot).await.map_err(failed)?)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<C::NodeId>>, Failure<C>> {
        let failed = |e: io::Error| StorageIOError::read_vote(&e);
        let Some(ballot) = self.group.vote().map_err(failed)? else { return Ok(None) };
        let mut vote = Vote::new(ballot.term, self.group.node_ids.id(ballot.node).map_err(failed)?);
        vote.committed = ballot.committed;
        Ok(Some(vote))
    }

    async fn save_committed(&mut self, committed: Option<LogId<C::NodeId>>) -> Result<(), Failure<C>> {
        let Some(id) = committed else { return Ok(()) };
        self.group.save_committed(position(&id)).await.map_err(write_failed)
    }

    async fn read_committed(&mut self) -> Result<Option<LogId<C::NodeId>>, Failure<C>> {
        self.log_id(self.group.committed().map_err(read_failed)?)
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<C>) -> Result<(), Failure<C>>
    where
        I: IntoIterator<Item = C::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let (entries, group): (Vec<_>, _) = (entries.into_iter().collect(), &self.group);
        // openraft 0.9 does nothing else until the callback is called, so waiting here costs no concurrency. It keeps the
        // callback on this thread, as the feature `singlethreaded` requires.
        let append = async move {
            let encoded = retry(move || group.beyond_purged(group.encode::<Of<C>>(&entries)?)).await?;
            durable(group.append(&encoded).await?.await)
        };
        let result = append.await;
        callback
            .log_io_completed(result.as_ref().map_err(|e| io::Error::new(e.kind(), e.to_string())).copied());
        result.map_err(write_failed)
    }

    async fn truncate(&mut self, log_id: LogId<C::NodeId>) -> Result<(), Failure<C>> {
        self.group.truncate(log_id.index).await.map_err(write_failed)
    }

    async fn purge(&mut self, log_id: LogId<C::NodeId>) -> Result<(), Failure<C>> {
        let upto = numbers(&self.group.node_ids, &log_id).map_err(write_failed)?;
        self.group.await_install(upto).await.map_err(write_failed)?;
        self.group.purge(upto).await.map_err(write_failed)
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

impl<C: RaftTypeConfig, V: Vfs> Snapshots<C, V> {
    /// Opens the snapshots of a group.
    ///
    /// # Errors
    /// As [`Log::open`].
    pub fn open(node: &Node<V>, group: u64) -> seawall::Result<Self> {
        Ok(Self { group: Group::open(&node.engine, group, Part::Snapshots)?.into(), config: PhantomData })
    }

    /// Stores a snapshot that was built here or received from a peer, in place of an older or a corrupt one. Blocks
    /// until it is durable. Returns `false`, and changes nothing, if a newer one is stored.
    ///
    /// # Errors
    /// If the write fails. A lack of file descriptors is retried first.
    pub fn save(&self, meta: &Meta<C>, content: &[u8]) -> Result<bool, Failure<C>> {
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
    ) -> Result<bool, Failure<C>> {
        self.store(meta, |last, header| self.group.save_snapshot(last, header, write))
    }

    fn store(
        &self,
        meta: &Meta<C>,
        save: impl FnOnce(Option<Id>, &[u8]) -> io::Result<bool>,
    ) -> Result<bool, Failure<C>> {
        let last = meta.last_log_id.as_ref().map(position);
        let saved = encode_meta(&self.group.engine, meta).and_then(|header| save(last, &header));
        saved.map_err(|e| StorageIOError::write_snapshot(Some(meta.signature()), &e).into())
    }

    /// The stored snapshot, if there is one.
    ///
    /// # Errors
    /// If the read fails or the snapshot is corrupt. An older snapshot is never returned in its place.
    pub fn load(&self) -> Result<Option<Stored<C>>, Failure<C>> {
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
