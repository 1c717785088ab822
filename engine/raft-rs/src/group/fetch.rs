//! Asynchronous reads of old entries for a follower, so that the disk does not hold up raft's loop.
//!
//! Raft's read is answered with `LogTemporarilyUnavailable`, and the application gets a [`Fetch`] to run on another
//! thread. Back in raft's loop, [`Fetched::deliver`] makes raft repeat the read. The entries are available only during that
//! call, so there is no cache to expire. They are used only if the log still has them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use raft::eraftpb::Entry;
use raft::{Error, GetEntriesContext, Result, Storage, StorageError};
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use seawall::{Engine, GroupId, Index};

use super::storage::read_entries;
use super::{Group, Held, lock};

/// The arguments of [`Group::with_async_fetch`].
pub(super) struct Fetcher<V: Vfs> {
    recent: u64,
    schedule: Box<dyn Fn(Fetch<V>) + Send + Sync>,
}

/// The fetches of one group that are in progress.
#[derive(Default)]
pub(super) struct Fetches {
    /// The reads that wait for each fetch, by its first index.
    waiting: BTreeMap<u64, Vec<GetEntriesContext>>,
    /// The entries of the fetch that is being delivered.
    delivered: Vec<Entry>,
}

/// A fetch's place in [`Fetches::waiting`]. Dropping it lets raft's next read start another fetch.
struct Registration<V: Vfs> {
    /// Dropped before the engine, as in [`Group`].
    held: Arc<Mutex<Held<V>>>,
    engine: Arc<Engine<V>>,
    group: GroupId,
    low: u64,
}

impl<V: Vfs> Drop for Registration<V> {
    fn drop(&mut self) {
        lock(&self.held).fetches.waiting.remove(&self.low);
    }
}

/// A read of entries that raft is waiting for. If it is dropped, raft asks again after the next heartbeat.
#[must_use = "a follower is waiting for these entries"]
pub struct Fetch<V: Vfs = OsVfs> {
    registration: Registration<V>,
    range: Range<Index>,
    limit: u64,
}

impl<V: Vfs> Fetch<V> {
    /// Reads the entries. This blocks on the disk, so call it outside raft's loop.
    pub fn run(self) -> Fetched<V> {
        let Self { registration, range, limit } = self;
        let entries = read_entries(&registration.engine, registration.group, range, limit);
        Fetched { registration, entries }
    }
}

/// The result of a [`Fetch`]. If it is dropped, raft asks again after the next heartbeat.
#[must_use = "a follower is waiting for these entries"]
pub struct Fetched<V: Vfs = OsVfs> {
    registration: Registration<V>,
    entries: Result<Vec<Entry>>,
}

impl<V: Vfs> Fetched<V> {
    /// The id of the group whose `RawNode` is waiting.
    #[must_use]
    pub fn group(&self) -> u64 {
        self.registration.group.0
    }

    /// Passes the entries to raft: `fetched.deliver(|context| raw.on_entries_fetched(context))`. Like `step`, this must
    /// not be called between `ready` and `advance`.
    ///
    /// `on_fetched` is called for each read that waited. If the fetch failed, it is not called: the error goes to
    /// [`Group::take_read_error`], and raft asks again after the next heartbeat.
    pub fn deliver(self, on_fetched: impl FnMut(GetEntriesContext)) {
        let Self { registration, entries } = self;
        // Declared in this order so that the engine outlives the shared state.
        let _engine = registration.engine.clone();
        let held = registration.held.clone();
        let entries = match entries {
            Err(error @ Error::Store(StorageError::Other(_))) => {
                return lock(&held).report(registration.group, error);
            }
            // If the log was compacted or truncated meanwhile, raft finds that out when it reads again.
            entries => entries.unwrap_or_default(),
        };
        let waiting = lock(&held).fetches.waiting.get_mut(&registration.low).map(std::mem::take);
        // Raft may start another fetch at the same index.
        drop(registration);
        lock(&held).fetches.delivered = entries;
        waiting.into_iter().flatten().for_each(on_fetched);
        lock(&held).fetches.delivered = Vec::new();
    }
}

/// # Optional: reading old entries on another thread
impl<V: Vfs> Group<V> {
    /// Moves the reads for a follower that is far behind out of raft's loop.
    ///
    /// The last `recent` entries of the log are still read at once, because they are usually in the page cache. For an
    /// older entry, `schedule` gets a [`Fetch`]. It should send that to a worker thread, which calls [`Fetch::run`] and
    /// returns the result to raft's loop for [`Fetched::deliver`]. One fetch reads one message's worth of entries, so set
    /// `Config::max_size_per_msg`. Raft cannot wait for committed entries, so those are always read at once.
    ///
    /// ```
    /// # use std::sync::{Arc, mpsc};
    /// # use seawall_raft::{Fetch, Group};
    /// # fn example(engine: &Arc<seawall::Engine>, raw: &mut raft::RawNode<Group>) -> anyhow::Result<()> {
    /// let ((to_worker, fetches), (to_loop, results)) = (mpsc::channel::<Fetch>(), mpsc::channel());
    /// std::thread::spawn(move || fetches.into_iter().try_for_each(|fetch| to_loop.send(fetch.run()).ok()));
    /// let group = Group::open(engine, 1)?.with_async_fetch(1024, move |fetch| drop(to_worker.send(fetch)));
    ///
    /// // In raft's loop:
    /// for fetched in results.try_iter() {
    ///     fetched.deliver(|context| raw.on_entries_fetched(context));
    /// }
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_async_fetch(
        mut self,
        recent: u64,
        schedule: impl Fn(Fetch<V>) + Send + Sync + 'static,
    ) -> Self {
        self.fetcher = Some(Arc::new(Fetcher { recent, schedule: Box::new(schedule) }));
        self
    }

    /// The fetcher, if this read should go through it. An invalid range does not, so that it gets its error at once.
    pub(super) fn fetcher_for(
        &self,
        range: &Range<Index>,
        context: &GetEntriesContext,
    ) -> Option<&Fetcher<V>> {
        let fetcher = self.fetcher.as_deref().filter(|_| context.can_async())?;
        let status = self.status().ok()?;
        let is_valid =
            status.first <= range.start && !range.is_empty() && range.end <= status.last.index.next();
        (is_valid && status.last.index.0 - range.start.0 >= fetcher.recent).then_some(fetcher)
    }

    /// Answers a read from the fetch that is being delivered, or makes it wait for one.
    pub(super) fn fetch(
        &self,
        fetcher: &Fetcher<V>,
        range: Range<Index>,
        limit: u64,
        context: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        if let Some(entries) = self.delivered(&range, limit) {
            return Ok(entries);
        }
        let (low, mut held) = (range.start.0, self.held());
        let is_new = !held.fetches.waiting.contains_key(&low);
        let waiting = held.fetches.waiting.entry(low).or_default();
        // Raft repeats its read for each proposal and heartbeat. Contexts can be compared only through `Debug`.
        let text = format!("{context:?}");
        if waiting.iter().all(|other| format!("{other:?}") != text) {
            waiting.push(context);
        }
        drop(held);
        if is_new {
            let registration =
                Registration { held: self.held.clone(), engine: self.engine.clone(), group: self.id, low };
            (fetcher.schedule)(Fetch { registration, range, limit });
        }
        Err(Error::Store(StorageError::LogTemporarilyUnavailable))
    }

    /// The delivered entries, if they start this range and have not been replaced since they were read.
    fn delivered(&self, range: &Range<Index>, limit: u64) -> Option<Vec<Entry>> {
        let mut entries: Vec<_> = {
            let delivered = &self.held().fetches.delivered;
            delivered.first().filter(|first| first.index == range.start.0)?;
            delivered.iter().take_while(|entry| entry.index < range.end.0).cloned().collect()
        };
        raft::util::limit_size(&mut entries, Some(limit));
        // A read that overlaps a truncation may mix two logs, so the last entry of each term is checked.
        let is_in_log = |entry: &Entry| self.term(entry.index).is_ok_and(|term| term == entry.term);
        let is_current = entries.chunk_by(|a, b| a.term == b.term).filter_map(<[Entry]>::last).all(is_in_log);
        is_current.then_some(entries)
    }
}
