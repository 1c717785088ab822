//! The adapter for openraft 0.9 (feature `storage-v2`).
//!
//! Start with [`Builder`]. The [crate documentation](crate) describes the behavior.

mod ids;
mod supervised;
mod wrappers;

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
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use seawall::{Engine, Lost};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::entries::{self, Codec};
use crate::group::{Group, Id, Part, durable};
use crate::retry::retry;
use crate::{Node, Records, Transfer, Transport, shared};
use ids::{Of, decode_meta, encode_meta, leader, log_id, numbers, position};
pub use wrappers::Builder;

/// A type configuration with `u64` node ids and openraft's own entry type. The adapter works with any other too.
#[doc(hidden)]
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

macro_rules! fallible {
    ($value:ty) => { Result<$value, Failure<C>> };
}

fn read_failed<N: NodeId>(e: io::Error) -> StorageError<N> {
    StorageIOError::read_logs(&e).into()
}

fn write_failed<N: NodeId>(e: io::Error) -> StorageError<N> {
    StorageIOError::write_logs(&e).into()
}

fn save_failed<C: RaftTypeConfig>(meta: &Meta<C>, e: io::Error) -> Failure<C> {
    StorageIOError::write_snapshot(Some(meta.signature()), &e).into()
}

fn load_failed<N: NodeId>(e: io::Error) -> StorageError<N> {
    StorageIOError::read_snapshot(None, &e).into()
}

/// The last log id of a snapshot, and its encoded metadata.
fn header<C: RaftTypeConfig, V: Vfs>(
    engine: &Engine<V>,
    meta: &Meta<C>,
) -> io::Result<(Option<Id>, Vec<u8>)> {
    let last =
        meta.last_log_id.as_ref().map(|id| Id { node: crate::node_number(&leader(id)), ..position(id) });
    Ok((last, encode_meta(engine, meta)?))
}

shared::define_log!(RaftTypeConfig);
shared::define_snapshots!(RaftTypeConfig);

impl<C: RaftTypeConfig, V: Vfs> Log<C, V> {
    /// Checks a command before it is proposed, with this log's codec and entry type. openraft cannot refuse an entry that the
    /// store does not take: it stops the group, and a client that retries then stops the next leader too.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidInput`] if it is too large for an entry or would not be read back equal, and
    /// [`io::ErrorKind::StorageFull`] while the disk is nearly full.
    pub fn check_command(&self, command: &C::D) -> io::Result<()>
    where
        C::D: Clone,
    {
        let (mut entry, leader) = (C::Entry::from_app_data(command.clone()), self.group.likely_leader()?);
        let node = leader.map(|node| self.group.node_ids.id(node)).transpose()?.unwrap_or_default();
        entry.set_log_id(&LogId::new(CommittedLeaderId::new(u64::MAX, node), u64::MAX));
        self.group.check_entry::<Of<C>>(&entry)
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
        let (purged, last) = self.group.state_at_start().map_err(read_failed)?;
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
            group.record_leadership(&encoded).await?;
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
        if self.group.must_keep(upto).await.map_err(write_failed)? {
            return self.group.skip_purge(upto).await.map_err(write_failed);
        }
        self.group.await_install(upto).await.map_err(write_failed)?;
        self.group.purge(upto).await.map_err(write_failed)
    }
}
