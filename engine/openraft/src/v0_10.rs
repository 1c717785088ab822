//! The adapter for openraft 0.10, from 0.10.0-alpha.37 on.
//!
//! Start with [`Builder`]. The [crate documentation](crate) describes the behavior.

mod callback;
mod changed;
mod supervised;
mod types;
mod wrappers;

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
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use seawall::{Engine, Lost};

use crate::codec::decode as decode_meta;
use crate::entries::{self, Codec};
use crate::group::{Group, Id, Part};
use crate::retry::retry;
use crate::{Node, Records, Transfer, Transport, codec, shared};
pub use types::Leader;
use types::{Of, log_id, numbers, position};
pub use wrappers::Builder;

type Committed<C> = <<C as RaftTypeConfig>::LeaderId as RaftLeaderId>::Committed;
type Meta<C> = SnapshotMetaOf<C>;
type Payload<C> = <C as RaftTypeConfig>::Payload;

/// What this adapter needs of a type configuration: `u64` terms, and one of openraft's two kinds of leader id. Node ids
/// and entries can have any type.
pub trait AnyConfig: RaftTypeConfig<Term = u64, LeaderId: RaftLeaderId<Committed: Leader>> {}

impl<C: RaftTypeConfig<Term = u64, LeaderId: RaftLeaderId<Committed: Leader>>> AnyConfig for C {}

/// An [`AnyConfig`] with `u64` node ids and openraft's own entry type.
#[doc(hidden)]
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

// This version's storage errors are plain I/O errors.
macro_rules! fallible {
    ($value:ty) => { io::Result<$value> };
}
use std::convert::{identity as load_failed, identity as write_failed};

fn save_failed<C: AnyConfig>(_: &Meta<C>, e: io::Error) -> io::Error {
    e
}

/// The last log id of a snapshot, and its encoded metadata.
fn header<C: AnyConfig, V: Vfs>(engine: &Engine<V>, meta: &Meta<C>) -> io::Result<(Option<Id>, Vec<u8>)> {
    Ok((meta.last_log_id.as_ref().map(position::<C>), codec::encode_portable(engine, meta)?))
}

shared::define_log!(AnyConfig);
shared::define_snapshots!(AnyConfig);

impl<C: AnyConfig, V: Vfs> Log<C, V> {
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
        let Some(node) = self.group.likely_leader()? else {
            // No entry can be built without a node id, so the default codec stands in until the first vote.
            return crate::check_room(&self.group.engine, codec::check_command(&self.group.engine, command)?);
        };
        let id = log_id::<C>(&self.group.node_ids, Id { index: u64::MAX, term: u64::MAX, node })?;
        self.group.check_entry::<Of<C>>(&C::Entry::new_normal(id, command.clone()))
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
        let (purged, last) = self.group.state_at_start()?;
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
            group.record_leadership(&encoded).await?;
            group.append(&encoded).await
        };
        callback::complete(callback, append.await)
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<C>>) -> io::Result<()> {
        self.group.truncate(last.map_or(0, |id| id.index().saturating_add(1))).await
    }

    async fn purge(&mut self, log_id: LogIdOf<C>) -> io::Result<()> {
        let upto = numbers::<C>(&self.group.node_ids, &log_id)?;
        if self.group.must_keep(upto).await? {
            return self.group.skip_purge(upto).await;
        }
        self.group.purge(upto).await
    }
}
