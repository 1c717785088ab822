//! The adapter for openraft 0.10, from 0.10.0-alpha.37 on.
//!
//! This module translates openraft's types. The [crate documentation](crate) describes the behavior.

mod callback;
mod supervised;
mod types;

use std::fmt::{Debug, Display};
use std::io;
use std::marker::PhantomData;
use std::ops::{Range, RangeBounds};
use std::sync::Arc;

use openraft_0_10 as openraft;

use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, VoteOf};
use openraft::vote::{RaftLeaderId, RaftVote};
use openraft::{LogState, OptionalSend, RaftLogReader, RaftTypeConfig};
use seawall::Lost;
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;

use crate::entries::{self, Codec};
use crate::group::{Group, Id, Part};
use crate::retry::retry;
use crate::{Node, Records, Transfer, Transport, codec};
pub use types::Leader;
use types::{Of, log_id, numbers, position};

type Committed<C> = <<C as RaftTypeConfig>::LeaderId as RaftLeaderId>::Committed;
type Payload<C> = <C as RaftTypeConfig>::Payload;

/// What this adapter needs of a type configuration: `u64` terms, and one of openraft's two kinds of leader id. Node ids
/// and entries can have any type.
pub trait AnyConfig: RaftTypeConfig<Term = u64, LeaderId: RaftLeaderId<Committed: Leader>> {}

impl<C: RaftTypeConfig<Term = u64, LeaderId: RaftLeaderId<Committed: Leader>>> AnyConfig for C {}

/// An [`AnyConfig`] with `u64` node ids and openraft's own entry type.
pub trait Config:
    RaftTypeConfig<
        Term = u64,
        NodeId = u64,
        LeaderId: RaftLeaderId<Committed: Leader>,
        Entry = openraft::Entry<Committed<Self>, Payload<Self>>,
    >
{
}

impl<C> Config for C where
    C: RaftTypeConfig<
            Term = u64,
            NodeId = u64,
            LeaderId: RaftLeaderId<Committed: Leader>,
            Entry = openraft::Entry<Committed<C>, Payload<C>>,
        >
{
}

/// The log storage of one Raft group.
///
/// A clone is the same log. Keep one to repair the group after openraft has stopped.
#[derive(Clone)]
pub struct Log<C, V: Vfs = OsVfs> {
    group: Arc<Group<V>>,
    config: PhantomData<fn() -> C>,
}

impl<C: AnyConfig, V: Vfs> Log<C, V> {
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
        let Some(node) = self.group.likely_leader()? else {
            // No entry can be built without a node id, so the default codec stands in until the first vote.
            return crate::check_room(&self.group.engine, codec::check_command(&self.group.engine, command)?);
        };
        let id = log_id::<C>(&self.group.node_ids, Id { index: u64::MAX, term: u64::MAX, node })?;
        self.group.check_entry::<Of<C>>(&C::Entry::new_normal(id, command.clone()))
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
    pub fn catch_up(&self, committed: &[C::Entry]) -> io::Result<()> {
        self.group.catch_up(self.group.encode_committed::<Of<C>>(committed)?)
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
    pub fn repair(&self, entry: &C::Entry) -> io::Result<bool> {
        self.group.repair(&self.group.encodings::<Of<C>>(std::slice::from_ref(entry))?)
    }

    /// Like [`Log::repair`] for each entry, but copies each affected segment once instead of once for each entry.
    ///
    /// # Errors
    /// As [`Log::repair`]. The entries before the one that failed are repaired.
    pub fn repair_all(&self, entries: &[C::Entry]) -> io::Result<()> {
        self.group.repair(&self.group.encodings::<Of<C>>(entries)?).map(drop)
    }

    fn log_id(&self, id: Option<Id>) -> io::Result<Option<LogIdOf<C>>> {
        id.map(|id| log_id::<C>(&self.group.node_ids, id)).transpose()
    }
}

impl<C: AnyConfig, V: Vfs> RaftLogReader<C> for Log<C, V> {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<C::Entry>> {
        self.group.decode_all::<Of<C>>(&self.group.read(range).await?)
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<C>>> {
        let Some(ballot) = self.group.vote()? else { return Ok(None) };
        let leader = C::LeaderId::new(ballot.term, self.group.node_ids.id(ballot.node)?);
        Ok(Some(C::Vote::from_leader_id(leader, ballot.committed)))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<C::Entry>> {
        self.group.decode_all::<Of<C>>(&self.group.read_for_replication(start, end).await?)
    }
}

impl<C: AnyConfig, V: Vfs> RaftLogStorage<C> for Log<C, V> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        let (purged, last) = self.group.state()?;
        Ok(LogState { last_purged_log_id: self.log_id(purged)?, last_log_id: self.log_id(last)? })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<C>) -> io::Result<()> {
        let leader = vote.leader_id();
        let ballot = self.group.new_ballot(leader.term(), leader.node_id(), vote.is_committed())?;
        self.group.save_vote(ballot).await
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<C>>) -> io::Result<()> {
        let Some(id) = committed else { return Ok(()) };
        self.group.save_committed(position::<C>(&id)).await
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<C>>> {
        self.log_id(self.group.committed()?)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = C::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let (entries, group): (Vec<_>, _) = (entries.into_iter().collect(), &self.group);
        let append = async move {
            let encoded = retry(move || group.encode::<Of<C>>(&entries)).await?;
            group.append(&encoded).await
        };
        callback::complete(callback, append.await)
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<C>>) -> io::Result<()> {
        self.group.truncate(last.map_or(0, |id| id.index().saturating_add(1))).await
    }

    async fn purge(&mut self, log_id: LogIdOf<C>) -> io::Result<()> {
        self.group.purge(numbers::<C>(&self.group.node_ids, &log_id)?).await
    }
}

/// A snapshot's metadata and content.
type Stored<C> = (SnapshotMetaOf<C>, Vec<u8>);

/// Stores the newest snapshot of one group's state machine.
#[derive(Clone)]
pub struct Snapshots<C, V: Vfs = OsVfs> {
    group: Arc<Group<V>>,
    config: PhantomData<fn() -> C>,
}

impl<C: AnyConfig, V: Vfs> Snapshots<C, V> {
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
    pub fn save(&self, meta: &SnapshotMetaOf<C>, content: &[u8]) -> io::Result<bool> {
        let header = codec::encode_portable(&self.group.engine, meta)?;
        self.group.save_snapshot_bytes(meta.last_log_id.as_ref().map(position::<C>), &header, content)
    }

    /// For snapshots that are too large for memory or for one message.
    #[must_use]
    pub fn transfer(&self) -> Transfer<SnapshotMetaOf<C>, V> {
        Transfer::new(&self.group, codec::decode)
    }

    /// Like [`Snapshots::save`], but streams what `write` writes. The log accepts entries meanwhile.
    ///
    /// # Errors
    /// If `write` or the store fails. `write` can run only once, so the caller must retry a lack of file descriptors.
    pub fn save_with(
        &self,
        meta: &SnapshotMetaOf<C>,
        write: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
    ) -> io::Result<bool> {
        let header = codec::encode_portable(&self.group.engine, meta)?;
        self.group.save_snapshot(meta.last_log_id.as_ref().map(position::<C>), &header, write)
    }

    /// The stored snapshot, if there is one.
    ///
    /// # Errors
    /// If the read fails or the snapshot is corrupt. An older snapshot is never returned in its place.
    pub fn load(&self) -> io::Result<Option<Stored<C>>> {
        let stored = self.group.load_snapshot()?;
        stored.map(|(meta, content)| Ok((codec::decode(&meta)?, content))).transpose()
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
