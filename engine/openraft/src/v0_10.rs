//! The adapter for openraft 0.10, pinned to one alpha.
//!
//! I own the translation of types and errors. `truncate_after` leaves the given entry.

use std::fmt::Debug;
use std::io;
use std::marker::PhantomData;
use std::ops::RangeBounds;
use std::sync::Arc;

use openraft_0_10 as openraft;

use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, VoteOf};
use openraft::vote::{RaftLeaderId, RaftVote, leader_id_adv, leader_id_std};
use openraft::{LogId, LogState, OptionalSend, RaftLogReader, RaftTypeConfig};
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use seawall::{Entry, Lost};
use serde::de::DeserializeOwned;

use crate::group::{Ballot, Group, Id, MESSAGE_BYTES, Part, entry, io_error};
use crate::{Node, Transfer};

/// The leader in a log id: openraft's own two kinds.
pub trait Leader {
    /// Whether a term has one leader at most.
    const ONE_A_TERM: bool;

    /// Its term, and its node where the kind keeps one.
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

fn encode<C: Config>(e: &C::Entry) -> io::Result<Entry> {
    let payload = rmp_serde::to_vec_named(&e.payload).map_err(io::Error::other)?;
    Ok(entry(numbers::<C>(&e.log_id), e.get_membership().is_some(), payload))
}

fn parse<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    rmp_serde::from_slice(bytes).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))
}

fn decode<C: Config>(entry: &Entry) -> io::Result<C::Entry> {
    Ok(openraft::Entry { log_id: log_id::<C>(Id::of(entry)), payload: parse(&entry.data)? })
}

/// The log of one group.
#[derive(Clone)]
pub struct Log<C, V: Vfs = OsVfs> {
    group: Arc<Group<V>>,
    config: PhantomData<fn() -> C>,
}

impl<C: Config, V: Vfs> Log<C, V> {
    /// The log of a group, which is made if it is new.
    ///
    /// # Errors
    /// [`seawall::Error::GroupInUse`] while an earlier log of the group or a reader of it lives;
    /// [`seawall::Error::InvalidOption`] if the number's highest bit is set; or of writing.
    pub fn open(node: &Node<V>, group: u64) -> seawall::Result<Self> {
        Ok(Self { group: Group::open(&node.engine, group, Part::Log)?, config: PhantomData })
    }

    /// What the other nodes must commit next, in a command that holds it as a string, if the store is a replacement
    /// and the group has not caught up. `Raft::new` fails until this is `None`.
    ///
    /// # Errors
    /// As [`seawall::Engine::rejoin_token`].
    pub fn rejoin_token(&self) -> seawall::Result<Option<String>> {
        self.group.engine.rejoin_token(self.group.id)
    }

    /// Gives a recovering group the next entries of a peer, which must know them to be **committed**. Durable on return.
    /// Where the peer has purged its log, first save its snapshot and `purge` up to that.
    ///
    /// # Errors
    /// As [`seawall::Engine::catch_up`].
    pub fn catch_up(&self, committed: &[C::Entry]) -> io::Result<()> {
        let entries: Vec<_> = committed.iter().map(encode::<C>).collect::<Result<_, _>>()?;
        self.group.catch_up(&entries).map_err(io_error)
    }

    /// What the group lacks of what was acknowledged, in its log or its snapshot: until this is empty it
    /// takes no vote and no entry.
    #[must_use]
    pub fn lost(&self) -> Vec<Lost> {
        self.group.lost()
    }

    /// Gives back an entry that damage took, as a peer has it; `false` if it is whole already.
    ///
    /// # Errors
    /// If it is not the entry that was acknowledged, or of writing.
    pub fn repair(&self, entry: &C::Entry) -> io::Result<bool> {
        let entry = encode::<C>(entry)?;
        self.group.engine.repair(self.group.id, &entry).map_err(io_error)
    }
}

impl<C: Config, V: Vfs> RaftLogReader<C> for Log<C, V> {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<C::Entry>> {
        self.group.read(range, u64::MAX).map_err(io_error)?.iter().map(decode::<C>).collect()
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<C>>> {
        let found = self.group.vote()?;
        let vote = |b: Ballot| C::Vote::from_leader_id(C::LeaderId::new(b.term, b.node), b.committed);
        Ok(found.map(vote))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<C::Entry>> {
        self.group.read(start..end, MESSAGE_BYTES).map_err(io_error)?.iter().map(decode::<C>).collect()
    }
}

impl<C: Config, V: Vfs> RaftLogStorage<C> for Log<C, V> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        let (purged, last) = self.group.state().map_err(io_error)?;
        Ok(LogState { last_purged_log_id: purged.map(log_id::<C>), last_log_id: last.map(log_id::<C>) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<C>) -> io::Result<()> {
        let leader = vote.leader_id();
        let ballot = Ballot { term: leader.term(), node: *leader.node_id(), committed: vote.is_committed() };
        self.group.save_vote(ballot.stored(Committed::<C>::ONE_A_TERM)).await.map_err(io_error)
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<C>>) -> io::Result<()> {
        if let Some(id) = committed {
            self.group.commit(id.index());
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<C>>> {
        Ok(self.group.committed().map_err(io_error)?.map(log_id::<C>))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = C::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        match entries.into_iter().map(|e| encode::<C>(&e)).collect() {
            Ok(entries) => {
                self.group.append(entries, |done| callback.io_completed(done)).await.map_err(io_error)
            }
            Err(e) => {
                let e: io::Error = e;
                callback.io_completed(Err(io::Error::other(e.to_string())));
                Err(e)
            }
        }
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<C>>) -> io::Result<()> {
        self.group.truncate(last.map_or(0, |id| id.index().saturating_add(1))).await.map_err(io_error)
    }

    async fn purge(&mut self, log_id: LogIdOf<C>) -> io::Result<()> {
        self.group.purge(numbers::<C>(&log_id)).await.map_err(io_error)
    }
}

/// A snapshot's description and its bytes.
type Stored<C> = (SnapshotMetaOf<C>, Vec<u8>);

/// Keeps the newest snapshot of one group's state machine.
#[derive(Clone)]
pub struct Snapshots<C, V: Vfs = OsVfs> {
    group: Arc<Group<V>>,
    config: PhantomData<fn() -> C>,
}

impl<C: Config, V: Vfs> Snapshots<C, V> {
    /// The snapshots of a group's state machine.
    ///
    /// # Errors
    /// As [`Log::open`].
    pub fn open(node: &Node<V>, group: u64) -> seawall::Result<Self> {
        Ok(Self { group: Group::open(&node.engine, group, Part::Snapshots)?, config: PhantomData })
    }

    /// Stores a snapshot, built here or received from a leader. Durable on return. `false` if a newer one is
    /// stored: nothing changed then.
    ///
    /// # Errors
    /// Of writing.
    pub fn save(&self, meta: &SnapshotMetaOf<C>, content: &[u8]) -> io::Result<bool> {
        self.save_with(meta, |out| out.write_all(content))
    }

    /// For snapshots that are too large for memory or for one message.
    #[must_use]
    pub fn transfer(&self) -> Transfer<SnapshotMetaOf<C>, V> {
        Transfer::new(&self.group)
    }

    /// As [`Snapshots::save`], of what `write` writes. It blocks, and the log goes on meanwhile.
    ///
    /// # Errors
    /// Of writing, and those of `write`.
    pub fn save_with(
        &self,
        meta: &SnapshotMetaOf<C>,
        write: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
    ) -> io::Result<bool> {
        let header = rmp_serde::to_vec_named(meta).map_err(io::Error::other)?;
        self.group.save_snapshot(meta.last_log_id.as_ref().map(numbers::<C>), &header, write)
    }

    /// The stored snapshot, if there is one.
    ///
    /// # Errors
    /// Of reading; damage is an error, never an older snapshot.
    pub fn load(&self) -> io::Result<Option<Stored<C>>> {
        let stored = self.group.load_snapshot()?;
        stored.map(|(meta, content)| Ok((parse(&meta)?, content))).transpose()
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
