//! Appends, truncations and purges, and what happens to them on a full disk.
//!
//! openraft has no way to refuse an entry: an error stops the group, and while `append` waits the group does nothing
//! else. So an append that finds the disk full tries each way out in turn. Entries that Raft itself needs use the
//! snapshot headroom. Then entries that the stored snapshot covers are purged. After a timeout it is an error,
//! unless the supervisor could not start Raft again: then it waits until there is space.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall::vfs::Vfs;
use seawall::{
    Digest, Entry, EntryKind, Error, Index, LogId, MergePolicy, Outcome, Result, Ticket, WriteBatch,
};

use super::watch::RETRY_INTERVAL;
use super::{Group, Id, NEVER, io_error, purged};
use crate::blocking::{self, Lane};
use crate::records::Changes;
use crate::retry::Backoff;

/// How long a batch waits for the in-flight limit, and a purge for its snapshot.
const TIMEOUT: Duration = Duration::from_secs(60);

impl<V: Vfs> Group<V> {
    /// A batch that starts with the commit index, if that is not written yet.
    pub(crate) fn batch(&self) -> io::Result<WriteBatch> {
        Ok(self.commit.batch(&self.status()?))
    }

    /// Submits a batch, and waits while too much is in flight.
    async fn try_submit(&self, batch: &WriteBatch) -> Result<Ticket<V>> {
        match self.commit.write(&self.engine, batch.clone()) {
            Err(Error::Overloaded { .. }) => {}
            done => return done,
        }
        let (engine, batch) = (self.engine.clone(), batch.clone());
        let write = move || engine.write_timeout(batch, TIMEOUT);
        blocking::run(&self.engine, Lane::Write, write).await.unwrap_or(Err(Error::Closed))
    }

    /// Submits a batch without entries, and retries temporary errors.
    async fn submit(&self, batch: WriteBatch) -> io::Result<Ticket<V>> {
        let mut backoff = Backoff::default();
        loop {
            match self.try_submit(&batch).await {
                Ok(ticket) => return Ok(ticket),
                Err(e) => backoff.wait(io_error(e)).await?,
            }
        }
    }

    /// Sleeps until the next attempt of an append, or returns the error that stops Raft.
    async fn await_retry(&self, backoff: &mut Backoff, error: Error) -> io::Result<()> {
        let lacks_space = matches!(error, Error::NoSpace { .. });
        let is_temporary = lacks_space || matches!(error, Error::OutOfDescriptors { .. });
        match backoff.wait(io_error(error)).await {
            Err(_) if lacks_space && self.waits_for_space() => {
                self.watch.is_core_waiting.store(true, Ordering::Relaxed);
                tokio::time::sleep(RETRY_INTERVAL).await;
                Ok(())
            }
            Err(_) if is_temporary && self.must_outlast_error().await => Ok(()),
            waited => waited,
        }
    }

    pub(crate) async fn write_durably(&self, batch: WriteBatch) -> io::Result<()> {
        durable(self.submit(batch).await?.await)
    }

    /// Makes the commit index and everything before it durable.
    pub(crate) async fn sync(&self) -> io::Result<()> {
        self.write_durably(self.batch()?).await
    }

    /// Submits entries in as few batches as their size allows. Returns the ticket of the last batch, which also has
    /// the staged records.
    pub(crate) async fn append(&self, entries: &[Entry]) -> io::Result<Ticket<V>> {
        let appended = self.append_in_batches(entries).await;
        self.watch.is_core_waiting.store(false, Ordering::Relaxed);
        appended
    }

    async fn append_in_batches(&self, mut entries: &[Entry]) -> io::Result<Ticket<V>> {
        let changes = self.take_staged();
        self.check_intact()?;
        self.watch.note_activity();
        self.leadership.has_appended.store(true, Ordering::Relaxed);
        self.appended_bytes
            .fetch_add(entries.iter().map(|entry| entry.data.len() as u64).sum(), Ordering::Relaxed);
        let (mut take, mut urgent, mut merged) = (entries.len(), false, false);
        let mut backoff = Backoff::default();
        loop {
            let (now, later) = entries.split_at(take.min(entries.len()));
            let mut batch = self.batch_of(now, urgent)?;
            if now.len() > 1 {
                batch.divisible();
            }
            if later.is_empty() {
                self.add_changes(&mut batch, &changes);
            }
            match self.try_submit(&batch).await {
                Ok(ticket) if later.is_empty() => {
                    self.lacks_space.store(false, Ordering::Relaxed);
                    return Ok(ticket);
                }
                Ok(_) => (entries, urgent, backoff) = (later, false, Backoff::default()),
                // A large batch needs large segments, for which there may be no space.
                Err(Error::TooLarge { .. } | Error::NoSpace { .. }) if now.len() > 1 => take = now.len() / 2,
                Err(Error::NoSpace { .. }) if !urgent && self.is_needed_by_raft(now)? => urgent = true,
                Err(e @ Error::NoSpace { .. }) => {
                    self.lacks_space.store(true, Ordering::Relaxed);
                    if self.release_covered().await? || !merged {
                        merged = true;
                        self.reclaim_space().await;
                    }
                    self.await_retry(&mut backoff, e).await?;
                }
                Err(e) => self.await_retry(&mut backoff, e).await?,
            }
        }
    }

    pub(crate) fn batch_of(&self, entries: &[Entry], urgent: bool) -> io::Result<WriteBatch> {
        let status = self.status()?;
        let mut batch = self.commit.batch(&status);
        // An empty log may start at any index. openraft's test suites start at 1.
        if let Some(first) = entries.first()
            && status.last.index == Index(0)
            && first.id.index > Index(1)
        {
            let before = LogId::new(first.id.index.0 - 1, first.id.term.0);
            batch.external_snapshot(self.id, before, NEVER).compact_prefix(self.id, before.index);
        }
        for entry in entries {
            batch.append(self.id, entry.clone());
        }
        self.put_node_ids(&mut batch, entries.iter().map(Id::of).map(|id| (id.term, id.node)))?;
        if urgent {
            batch.urgent();
        }
        Ok(batch)
    }

    /// Whether this is one membership change, or the first entry of a new leader, which is blank.
    fn is_needed_by_raft(&self, entries: &[Entry]) -> io::Result<bool> {
        let [entry] = entries else { return Ok(false) };
        let leader = |id: Id| (id.term, id.node);
        let previous = self.last(&self.status()?)?;
        Ok(entry.kind == EntryKind::Membership
            || previous.is_some_and(|id| leader(id) != leader(Id::of(entry))))
    }

    /// Purges what the stored snapshot covers, because openraft cannot while it waits for an append. Returns whether
    /// there was anything to purge.
    async fn release_covered(&self) -> io::Result<bool> {
        let Ok(Some(snapshot)) = self.snapshot_id() else { return Ok(false) };
        let (status, index) = (self.status()?, Index(snapshot.index.0 - 1));
        if !(status.first..=status.last.index).contains(&index) {
            return Ok(false);
        }
        let upto = self.id_at(index)?;
        if upto.of_snapshot() != snapshot || !self.is_snapshot_intact() {
            return Ok(false);
        }
        self.released.store(index.0, Ordering::SeqCst);
        self.compact(upto, Changes::new()).await.map(|()| true)
    }

    /// Frees the segments of purged entries, also those that other groups still use in part.
    async fn reclaim_space(&self) {
        // The append that follows reports any error that matters.
        if self.sync().await.is_ok() {
            let engine = self.engine.clone();
            drop(
                blocking::run(&self.engine, Lane::Write, move || {
                    (engine.merge(&MergePolicy::EAGER), engine.maintain())
                })
                .await,
            );
        }
    }

    /// Removes the entries from `from` on. Durable on return, because the state machine may be on another disk, and
    /// openraft does not start if that has advanced while the conflicting entries are still in the log.
    pub(crate) async fn truncate(&self, from: u64) -> io::Result<()> {
        let (status, mut from) = (self.status()?, Index(from.saturating_add(1)));
        if purged(&status).is_none() {
            from = from.max(status.first);
        }
        let mut batch = self.commit.batch(&status);
        batch.truncate_suffix(self.id, from);
        self.add_changes(&mut batch, &self.take_staged());
        self.write_durably(batch).await
    }

    /// Whether the log has an uncommitted entry of another leader at the index of a committed id.
    pub(crate) fn conflicts_with(&self, id: Id) -> io::Result<bool> {
        let (status, index) = (self.status()?, id.stored().index);
        if index > status.last.index || index < status.first || index <= self.commit.get(&status) {
            return Ok(false);
        }
        let own = self.id_at(index)?;
        Ok(own.term != id.term || (own.node != id.node && !self.leadership.one_per_term))
    }

    /// Whether the log has a committed entry that a member is about to fetch, or that the application's durable snapshot is known
    /// not to cover.
    ///
    /// openraft takes whatever `get_current_snapshot` returns at its start to be durable, although that may be the live state.
    pub(crate) async fn must_keep(self: &Arc<Self>, id: Id) -> io::Result<bool> {
        let status = self.status()?;
        let index = id.stored().index;
        if index > self.commit.get(&status) || !self.id_at(index).is_ok_and(|own| own == id) {
            return Ok(false);
        }
        if self.watch.is_log_needed.load(Ordering::Relaxed)
            && self.watch.is_shielded()
            && !self.engine.is_low_on_space()
        {
            return Ok(true);
        }
        let is_older =
            |stored: Option<LogId>| stored.is_none_or(|stored| stored.index < id.of_snapshot().index);
        let is_unusable = |stored| is_older(stored) || !self.is_snapshot_intact();
        Ok(self.snapshot_id().is_ok_and(is_unusable) || self.is_own_snapshot_before(id).await?)
    }

    /// Keeps the entries that openraft wanted to purge. It does not read them again, and the next purge removes them.
    pub(crate) async fn skip_purge(&self, upto: Id) -> io::Result<()> {
        tracing::info!(
            group = self.id.0,
            upto = upto.index,
            "delaying a purge for a member, or for an intact snapshot"
        );
        self.watch.skipped_purge.store(upto.stored().index.0, Ordering::Relaxed);
        let mut batch = self.batch()?;
        self.add_changes(&mut batch, &self.take_staged());
        self.submit(batch).await.map(drop)
    }

    /// Does the last skipped purge, if its reason is gone.
    pub(crate) async fn resume_purge(self: &Arc<Self>) -> io::Result<()> {
        let skipped = &self.watch.skipped_purge;
        let index = skipped.load(Ordering::Relaxed);
        if index >= self.status()?.first.0 {
            let upto = self.id_at(Index(index))?;
            if self.must_keep(upto).await? {
                return Ok(());
            }
            self.remove_staged_snapshot_before(upto).await?;
            self.compact(upto, Changes::new()).await?;
        }
        _ = skipped.compare_exchange(index, 0, Ordering::Relaxed, Ordering::Relaxed);
        Ok(())
    }

    /// Removes the entries up to an id, which a snapshot of the state machine covers.
    pub(crate) async fn purge(self: &Arc<Self>, upto: Id) -> io::Result<()> {
        if upto.stored().index.0 >= self.released.load(Ordering::SeqCst) {
            self.released.store(0, Ordering::SeqCst);
        }
        self.replica.release_idle_snapshots();
        let changes = self.take_staged();
        self.remove_staged_snapshot_before(upto).await?;
        self.compact(upto, changes).await
    }

    async fn compact(&self, upto: Id, changes: Changes) -> io::Result<()> {
        self.record_terms(upto);
        let Some(batch) = self.compaction(upto, &changes)? else { return Ok(()) };
        self.submit(batch).await.map(drop)
    }

    /// The batch that purges the log up to an id, or `None` if there is nothing to write.
    pub(crate) fn compaction(&self, upto: Id, changes: &Changes) -> io::Result<Option<WriteBatch>> {
        let (status, id) = (self.status()?, upto.stored());
        let (mut batch, commit) = (self.commit.batch(&status), self.commit.get(&status));
        self.add_changes(&mut batch, changes);
        if id.index < status.purged.index || purged(&status).is_some_and(|last| last.index == upto.index) {
            return Ok((!changes.is_empty()).then_some(batch));
        }
        if self.conflicts_with(upto)? {
            // The snapshot comes from another leader's log, so none of the uncommitted entries is valid.
            batch.truncate_suffix(self.id, status.first.max(commit.next()));
        }
        // In a log that started above index 0, the term before the first entry is a placeholder and may differ.
        if id.index > status.purged.index || id.term == status.purged.term {
            let mut leader = Digest([0; 32]);
            leader.0[..8].copy_from_slice(&upto.node.to_le_bytes());
            batch.external_snapshot(self.id, id, leader).compact_prefix(self.id, id.index);
            let voted_for = self.ballot(&status).ok().flatten().map_or(upto.node, |ballot| ballot.node);
            self.delete_node_ids(&mut batch, upto.term, &[upto.node, voted_for])?;
            self.put_node_ids(&mut batch, [(upto.term, upto.node)])?;
        }
        Ok(Some(batch))
    }

    /// Drops entries that are already purged. Only openraft 0.9's test suite appends such entries.
    #[cfg(feature = "v0_9")]
    pub(crate) fn beyond_purged(&self, mut entries: Vec<Entry>) -> io::Result<Vec<Entry>> {
        let first = self.status()?.first;
        entries.retain(|entry| entry.id.index >= first);
        Ok(entries)
    }

    /// Waits until a snapshot that covers `upto` is stored, if the application uses `Snapshots` or `OwnSnapshots`.
    ///
    /// openraft 0.9 purges before its state machine has installed the leader's snapshot, and a crash between the two
    /// would leave neither entries nor snapshot. Its test suite purges without a snapshot, but also without a leader.
    #[cfg(feature = "v0_9")]
    pub(crate) async fn await_install(self: &Arc<Self>, upto: Id) -> io::Result<()> {
        const POLL: Duration = Duration::from_millis(2);
        if !self.vote().is_ok_and(|vote| vote.is_some_and(|vote| vote.committed)) {
            return Ok(());
        }
        let (index, mut waited) = (upto.of_snapshot().index, Duration::ZERO);
        while self.snapshot_id().is_ok_and(|id| id.is_none_or(|id| id.index < index))
            || self.is_own_snapshot_before(upto).await?
        {
            if Arc::strong_count(&self.watch.waiting_snapshots) > 1 && self.waits_for_space() {
                self.watch.is_core_waiting.store(true, Ordering::Relaxed);
                waited = Duration::ZERO;
                tokio::time::sleep(RETRY_INTERVAL).await;
            } else if waited > TIMEOUT {
                let group = self.snapshot_group();
                return Err(io_error(Error::NotCovered { group, index, covered: None }));
            }
            tokio::time::sleep(POLL).await;
            waited += POLL;
        }
        self.watch.is_core_waiting.store(false, Ordering::Relaxed);
        Ok(())
    }
}

pub(crate) fn durable(outcome: Outcome) -> io::Result<()> {
    match outcome {
        Outcome::Durable => Ok(()),
        _ => {
            Err(io_error(Error::NotAcknowledged { outcome, cause: "the store failed or was closed".into() }))
        }
    }
}
