//! raft-log as openraft's log storage.
//!
//! It makes the same choices as openraft's `examples/log-wal`: values in MessagePack with field names, and one
//! asynchronous read-write lock. The calls sync as follows:
//!
//! | call | sync |
//! | --- | --- |
//! | `append` | queued; raft-log's worker calls openraft back |
//! | `save_vote` | awaited |
//! | `purge` | queued, not awaited |
//! | `save_committed`, `truncate_after` | none |

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::{LogState, OptionalSend, RaftLogReader, RaftTypeConfig};
use raft_log::api::raft_log_writer::RaftLogWriter;
use raft_log::codeq::{Decode, Encode, OffsetWriter};
use raft_log::{Callback, RaftLog};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::RwLock;

/// A type configuration whose entries raft-log can cache, and whose votes it can order.
pub trait Config: RaftTypeConfig<Entry: Clone, Vote: PartialOrd> {}

impl<C: RaftTypeConfig<Entry: Clone, Vote: PartialOrd>> Config for C {}

/// A value that is stored as MessagePack.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Packed<T>(T);

impl<T: Serialize> Encode for Packed<T> {
    fn encode<W: io::Write>(&self, to: W) -> io::Result<usize> {
        let mut counted = OffsetWriter::new(to);
        self.0
            .serialize(&mut rmp_serde::Serializer::new(&mut counted).with_struct_map())
            .map_err(io::Error::other)?;
        Ok(counted.offset())
    }
}

impl<T: DeserializeOwned> Decode for Packed<T> {
    fn decode<R: io::Read>(from: R) -> io::Result<Self> {
        rmp_serde::from_read(from).map(Self).map_err(io::Error::other)
    }
}

/// Passes the result of a sync to openraft.
pub struct Synced<C: Config>(IOFlushed<C>);

impl<C: Config> Callback for Synced<C> {
    fn send(self, result: io::Result<()>) {
        self.0.io_completed(result);
    }
}

/// The types that raft-log stores. The user data is free for a node id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Schema<C>(C);

impl<C: Config> raft_log::Types for Schema<C> {
    type LogId = Packed<LogIdOf<C>>;
    type LogPayload = Packed<EntryOf<C>>;
    type Vote = Packed<VoteOf<C>>;
    type Callback = Synced<C>;
    type UserData = u64;

    fn log_index(id: &Self::LogId) -> u64 {
        id.0.index()
    }

    fn payload_size(entry: &Self::LogPayload) -> u64 {
        entry.encode(io::sink()).map_or(0, |bytes| bytes as u64)
    }
}

/// The log and its readers.
#[derive(Clone)]
pub struct Log<C: Config>(Arc<RwLock<RaftLog<Schema<C>>>>);

impl<C: Config> From<RaftLog<Schema<C>>> for Log<C> {
    fn from(log: RaftLog<Schema<C>>) -> Self {
        Self(Arc::new(RwLock::new(log)))
    }
}

fn unpacked<T: Clone>(value: Option<&Packed<T>>) -> Option<T> {
    value.map(|Packed(value)| value.clone())
}

impl<C: Config> RaftLogReader<C> for Log<C> {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<C>>> {
        let [from, to] =
            [(range.start_bound(), 0, 0), (range.end_bound(), 1, u64::MAX)].map(|bound| match bound {
                (Bound::Included(index), is_end, _) => index + is_end,
                (Bound::Excluded(index), is_end, _) => index + 1 - is_end,
                (Bound::Unbounded, _, limit) => limit,
            });
        self.0.read().await.read(from, to).map(|found| Ok(found?.1.0)).collect()
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<C>>> {
        Ok(unpacked(self.0.read().await.log_state().vote()))
    }
}

impl<C: Config> RaftLogStorage<C> for Log<C> {
    type LogReader = Self;

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<C>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut log = self.0.write().await;
        log.append(entries.into_iter().map(|entry| (Packed(entry.log_id()), Packed(entry))))?;
        log.flush(true, Some(Synced(callback)))
    }

    async fn save_vote(&mut self, vote: &VoteOf<C>) -> io::Result<()> {
        let (sender, synced) = C::oneshot();
        let mut log = self.0.write().await;
        log.save_vote(Packed(vote.clone()))?;
        log.flush(true, Some(Synced(IOFlushed::signal(sender))))?;
        drop(log);
        synced.await.map_err(|_| io::Error::other("raft-log dropped the callback of a vote"))?
    }

    async fn purge(&mut self, upto: LogIdOf<C>) -> io::Result<()> {
        let mut log = self.0.write().await;
        log.purge(Packed(upto))?;
        log.flush(true, None)
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<C>>) -> io::Result<()> {
        let mut log = self.0.write().await;
        committed.map_or(Ok(()), |id| log.commit(Packed(id)).map(drop))
    }

    async fn truncate_after(&mut self, kept: Option<LogIdOf<C>>) -> io::Result<()> {
        let mut log = self.0.write().await;
        let kept = kept.map(|id| id.index());
        if log.log_state().last().map(|last| last.0.index()) > kept {
            log.truncate(kept.map_or(0, |index| index + 1))?;
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<C>>> {
        Ok(unpacked(self.0.read().await.log_state().committed()))
    }

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        let log = self.0.read().await;
        let [last_purged_log_id, last_log_id] =
            [log.log_state().purged(), log.log_state().last()].map(unpacked);
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }
}
