//! Records when a write reaches each openraft node's store and when it becomes durable there.
//! The instrumentation adds a channel and a task, which slows every store by the same small amount.

use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;
use std::time::Instant;

use openraft_0_10::OptionalSend;
use openraft_0_10::entry::RaftEntry;
use openraft_0_10::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft_0_10::type_config::TypeConfigExt;
use openraft_0_10::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use seawall_bench::lock;
use seawall_bench::results::{Figures, figures};
use seawall_bench::stats::median;

use crate::openraft::Types;

/// The events of one write, in the order of the table's columns.
pub(crate) const EVENTS: [&str; 10] = [
    "leader: called",
    "leader: returned",
    "leader: durable",
    "first follower: called",
    "first: returned",
    "first: durable",
    "second follower: called",
    "second: returned",
    "second: durable",
    "answer",
];

/// When a store's `append` was called, when it returned, and when it called back.
type Append = [Instant; 3];

/// The timestamps of each write, by log index.
#[derive(Debug, Default)]
pub(crate) struct Timeline(Mutex<BTreeMap<u64, Write>>);

#[derive(Debug, Default)]
struct Write {
    /// When the client sent the write, and when it received the response.
    client: Option<[Instant; 2]>,
    appends: Vec<Append>,
}

impl Write {
    /// Microseconds from the client's call to each of the [`EVENTS`]; `None` unless all were seen.
    fn moments(self) -> Option<Vec<f64>> {
        let ([sent, answered], mut appends) = (self.client?, <[Append; 3]>::try_from(self.appends).ok()?);
        appends.sort_by_key(|[called, ..]| *called);
        appends[1..].sort_by_key(|[.., durable]| *durable);
        let all = appends.into_iter().flatten().chain([answered]);
        Some(all.map(|moment| (moment - sent).as_secs_f64() * 1e6).collect())
    }
}

impl Timeline {
    /// Records that the client has just received its response.
    pub(crate) fn answered(&self, index: u64, sent: Instant) {
        let client = Some([sent, Instant::now()]);
        lock(&self.0).entry(index).or_default().client = client;
    }

    /// The median time of each event, over the writes since the last call; `None` if no write reached all nodes.
    pub(crate) fn take(&self) -> Option<Figures> {
        let writes: Vec<_> =
            std::mem::take(&mut *lock(&self.0)).into_values().filter_map(Write::moments).collect();
        let column = |n| median(&writes.iter().map(|write| write[n]).collect::<Vec<_>>());
        (!writes.is_empty()).then(|| figures(EVENTS.into_iter().zip((0..EVENTS.len()).map(column))))
    }
}

/// Wraps a store, and records the timestamps of its appends in the timeline, if there is one.
pub(crate) struct Timed<L>(pub(crate) L, pub(crate) Option<&'static Timeline>);

impl<L: RaftLogStorage<Types>> RaftLogStorage<Types> for Timed<L> {
    type LogReader = L::LogReader;

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let Some(timeline) = self.1 else { return self.0.append(entries, callback).await };
        let (entries, (tell, told)) = (entries.into_iter().collect::<Vec<_>>(), Types::oneshot());
        let (indexes, called) = (entries.iter().map(RaftEntry::index).collect::<Vec<_>>(), Instant::now());
        self.0.append(entries, IOFlushed::signal(tell)).await?;
        let returned = Instant::now();
        tokio::spawn(async move {
            let result = told.await.unwrap_or_else(|e| Err(io::Error::other(e)));
            let append = [called, returned, Instant::now()];
            callback.io_completed(result);
            let mut writes = lock(&timeline.0);
            indexes.into_iter().for_each(|index| writes.entry(index).or_default().appends.push(append));
        });
        Ok(())
    }

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        self.0.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.0.get_log_reader().await
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.0.save_vote(vote).await
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.0.save_committed(committed).await
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<Types>>> {
        self.0.read_committed().await
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.0.truncate_after(last).await
    }

    async fn purge(&mut self, upto: LogIdOf<Types>) -> io::Result<()> {
        self.0.purge(upto).await
    }
}
