//! The adapter for openraft 0.10, pinned to one alpha.
//!
//! This module translates openraft's types. The [crate documentation](crate) describes the behavior.

mod callback;

use std::fmt::Debug;
use std::io;
use std::marker::PhantomData;
use std::ops::{Range, RangeBounds};
use std::sync::Arc;

use openraft_0_10 as openraft;

use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, VoteOf};
use openraft::vote::{RaftLeaderId, RaftVote, leader_id_adv, leader_id_std};
use openraft::{LogId, LogState, OptionalSend, RaftLogReader, RaftTypeConfig};
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use seawall::{Engine, Entry, Lost};

use crate::group::{Ballot, Group, Id, Part, encodings, entry};
use crate::retry::retry;
use crate::{Node, Transfer, codec};

/// The leader in a log id. It is implemented for both of openraft's own kinds.
pub trait Leader {
    /// Whether a term has one leader at most.
    const ONE_A_TERM: bool;

    /// The term, and the node id or 0 if this kind has none.
    fn numbers(&self) -> (u64, u64);
}

impl Leader for leader_id_adv::LeaderId<u64, u64> {
    const ONE_A_TERM: bool = false;

    fn numbers(&self) -> (u64, u64) {
        (self.term, self.node_id)
    }
}

impl Leader for leader_id_std::CommittedLeaderId<u64> {
    const ONE_A_TERM: bool = true;

    fn numbers(&self) -> (u64, u64) {
        (self.term, 0)
    }
}

type Committed<C> = <<C as RaftTypeConfig>::LeaderId as RaftLeaderId>::Committed;
type Payload<C> = <C as RaftTypeConfig>::Payload;

/// What this adapter needs of a type configuration: `u64` terms and node ids, openraft's own entry type and
/// one of its two kinds of leader ids.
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

fn numbers<C: Config>(id: &LogIdOf<C>) -> Id {
    let (term, node) = id.committed_leader_id().numbers();
    Id { index: id.index(), term, node }
}

fn log_id<C: Config>(id: Id) -> LogIdOf<C> {
    LogId::new(C::LeaderId::new(id.term, id.node).to_committed(), id.index)
}

fn encode<C: Config, V: Vfs>(engine: &Engine<V>, entries: &[C::Entry]) -> io::Result<Vec<Entry>> {
    let one = |e: &C::Entry| {
        Ok(entry(numbers::<C>(&e.log_id), e.get_membership().is_some(), codec::encode(engine, &e.payload)?))
    };
    entries.iter().map(one).collect()
}

fn encodings_of<C: Config>(entry: &C::Entry) -> Vec<Entry> {
    encodings(numbers::<C>(&entry.log_id), entry.get_membership().is_some(), &entry.payload)
}

fn decode<C: Config>(entry: &Entry) -> io::Result<C::Entry> {
    Ok(openraft::Entry { log_id: log_id::<C>(Id::of(entry)), payload: codec::decode(&entry.data)? })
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
    pub fn catch_up(&self, committed: &[C::Entry]) -> io::Result<()> {
        self.group.catch_up(encode::<C, V>(&self.group.engine, committed)?)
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
    pub fn repair(&self, entry: &C::Entry) -> io::Result<bool> {
        self.group.repair(&[encodings_of::<C>(entry)])
    }

    /// Like [`Log::repair`] for each entry, but copies each affected segment once instead of once for each entry.
    ///
    /// # Errors
    /// As [`Log::repair`]. The entries before the one that failed are repaired.
    pub fn repair_all(&self, entries: &[C::Entry]) -> io::Result<()> {
        self.group.repair(&entries.iter().map(encodings_of::<C>).collect::<Vec<_>>()).map(drop)
    }
}

impl<C: Config, V: Vfs> RaftLogReader<C> for Log<C, V> {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<C::Entry>> {
        self.group.read(range).await?.iter().map(decode::<C>).collect()
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<C>>> {
        let found = self.group.vote()?;
        let vote = |b: Ballot| C::Vote::from_leader_id(C::LeaderId::new(b.term, b.node), b.committed);
        Ok(found.map(vote))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<C::Entry>> {
        self.group.read_for_replication(start, end).await?.iter().map(decode::<C>).collect()
    }
}

impl<C: Config, V: Vfs> RaftLogStorage<C> for Log<C, V> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        let (purged, last) = self.group.state()?;
        Ok(LogState { last_purged_log_id: purged.map(log_id::<C>), last_log_id: last.map(log_id::<C>) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<C>) -> io::Result<()> {
        let leader = vote.leader_id();
        let ballot = Ballot { term: leader.term(), node: *leader.node_id(), committed: vote.is_committed() };
        self.group.save_vote(ballot.stored(Committed::<C>::ONE_A_TERM)).await
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<C>>) -> io::Result<()> {
        let Some(id) = committed else { return Ok(()) };
        self.group.save_committed(numbers::<C>(&id)).await
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<C>>> {
        Ok(self.group.committed()?.map(log_id::<C>))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = C::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let (entries, group): (Vec<_>, _) = (entries.into_iter().collect(), &self.group);
        let append = async move {
            let encoded = retry(move || encode::<C, V>(&group.engine, &entries)).await?;
            group.append(&encoded).await
        };
        callback::complete(callback, append.await)
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<C>>) -> io::Result<()> {
        self.group.truncate(last.map_or(0, |id| id.index().saturating_add(1))).await
    }

    async fn purge(&mut self, log_id: LogIdOf<C>) -> io::Result<()> {
        self.group.purge(numbers::<C>(&log_id)).await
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
    pub fn save(&self, meta: &SnapshotMetaOf<C>, content: &[u8]) -> io::Result<bool> {
        let header = codec::encode_portable(&self.group.engine, meta)?;
        self.group.save_snapshot_bytes(meta.last_log_id.as_ref().map(numbers::<C>), &header, content)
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
        self.group.save_snapshot(meta.last_log_id.as_ref().map(numbers::<C>), &header, write)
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
