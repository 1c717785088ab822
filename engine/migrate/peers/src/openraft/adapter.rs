//! openraft's log storage on top of a store of bytes, so that raft-log and redb share it.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::path::Path;
use std::sync::{Arc, Mutex};

use anyhow::Result;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::LeaderIdOf;
use openraft::{LogState, RaftLogReader};

use super::{Entry, LogId, Open, Types, Vote};
use crate::direction::Mode;

/// A term and a node.
pub(crate) type Leader = (u64, u64);
/// A leader and an index.
pub(crate) type Id = (Leader, u64);

#[derive(Default)]
pub(crate) struct State {
    /// With whether it is committed.
    pub(crate) vote: Option<(Leader, bool)>,
    pub(crate) committed: Option<Id>,
    pub(crate) purged: Option<Id>,
    pub(crate) last: Option<Id>,
}

pub(crate) enum Change {
    Vote((Leader, bool)),
    Commit(Id),
    Append(Vec<(Id, Vec<u8>)>),
    /// From this index on.
    Truncate(u64),
    Purge(Id),
}

pub(crate) trait Backend: Sized + Send + 'static {
    /// Returns the store, and the node that it records.
    fn open(path: &Path, mode: Mode) -> Result<(Self, u64)>;
    fn state(&self) -> Result<State>;
    fn read(&self, range: Range<u64>) -> Result<Vec<(Id, Vec<u8>)>>;
    /// Durable on return.
    fn write(&mut self, change: Change) -> Result<()>;
}

pub(crate) struct Adapter<B>(Arc<Mutex<B>>);

impl<B: Backend> Adapter<B> {
    fn with<T>(&self, call: impl FnOnce(&mut B) -> Result<T>) -> io::Result<T> {
        call(&mut self.0.lock().expect("no call panics")).map_err(io::Error::other)
    }

    fn write(&self, change: Change) -> io::Result<()> {
        self.with(|backend| backend.write(change))
    }
}

impl<B: Backend> Open for Adapter<B> {
    fn open_at(path: &Path, mode: Mode) -> Result<(Self, u64)> {
        B::open(path, mode).map(|(backend, node)| (Self(Arc::new(Mutex::new(backend))), node))
    }
}

fn stored(id: &LogId) -> Id {
    let leader = id.committed_leader_id();
    ((leader.term, leader.node_id), id.index())
}

fn log_id(((term, node_id), index): Id) -> LogId {
    LogId::new(LeaderIdOf::<Types> { term, node_id }, index)
}

impl<B: Backend> RaftLogReader<Types> for Adapter<B> {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        let start = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => index + 1,
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        let decode = |(id, bytes): (Id, Vec<u8>)| {
            Ok(Entry { log_id: log_id(id), payload: postcard::from_bytes(&bytes)? })
        };
        self.with(|backend| backend.read(start..end.max(start))?.into_iter().map(decode).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        let vote = self.with(|backend| backend.state())?.vote;
        Ok(vote.map(|((term, node), committed)| Vote { committed, ..Vote::new(term, node) }))
    }
}

impl<B: Backend> RaftLogStorage<Types> for Adapter<B> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let State { purged, last, .. } = self.with(|backend| backend.state())?;
        Ok(LogState { last_purged_log_id: purged.map(log_id), last_log_id: last.or(purged).map(log_id) })
    }

    async fn get_log_reader(&mut self) -> Self {
        Self(self.0.clone())
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.write(Change::Vote(((vote.leader_id.term, vote.leader_id.node_id), vote.committed)))
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        committed.map_or(Ok(()), |id| self.write(Change::Commit(stored(&id))))
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.with(|backend| backend.state())?.committed.map(log_id))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let encode = |entry: Entry| Ok((stored(&entry.log_id), postcard::to_stdvec(&entry.payload)?));
        let entries = entries.into_iter().map(encode).collect::<Result<_>>().map_err(io::Error::other)?;
        callback.io_completed(self.write(Change::Append(entries)));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.write(Change::Truncate(last.map_or(0, |id| id.index() + 1)))
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.write(Change::Purge(stored(&upto)))
    }
}
