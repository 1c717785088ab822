//! The implementation of [`raft::Storage`].
//!
//! raft-rs panics on most storage errors, and which ones it accepts depends on why it reads. A failed read is therefore
//! reported to the application (`Group::lost`, `Group::take_read_error`), and raft gets an answer that makes it wait:
//!
//! | raft reads | answer after a failed read | effect |
//! | --- | --- | --- |
//! | entries for a follower | `LogTemporarilyUnavailable` | it reads again after the next heartbeat |
//! | committed entries for a `Ready` | the entries before the failure, possibly none | the next `Ready` reads again |
//! | unapplied entries, to look for a configuration change | a placeholder configuration change | it does not campaign |
//! | the snapshot | `SnapshotTemporarilyUnavailable` | it reads again after the next heartbeat |
//!
//! Terms and the log's bounds come from memory, so corruption, descriptors and a failed write do not affect them.

use std::ops::{ControlFlow, Range, RangeInclusive};

use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Result, Storage, StorageError};
use seawall::vfs::Vfs;
use seawall::{Engine, EntryKind, EntryView, GroupId, GroupStatus, Index, Lost, SnapshotSpec};

use super::{Group, owned_snapshot_index, snapshot_index};
use crate::convert::{found, found_configuration, from_vec};
use crate::error::{failed, malformed};
use crate::records::FOUNDED;

/// Why `Storage::entries` was called.
enum Purpose {
    /// The caller accepts `LogTemporarilyUnavailable`.
    Send,
    /// Raft passes the entries to the application as committed.
    Apply,
    /// Raft only counts the configuration changes among the entries.
    FindConfChange,
    /// The application is reading, and gets the real error.
    Application,
}

impl Purpose {
    /// Apart from `can_async`, raft-rs 0.7 exposes the purpose only through `Debug`. The other arguments cannot replace
    /// it, because an application's read may have the same ones. An unknown name gets the real error, never a
    /// placeholder. The tests in `contract::faults` cover each name.
    fn of(context: &GetEntriesContext) -> Self {
        if context.can_async() {
            return Self::Send;
        }
        match format!("{context:?}").as_str() {
            "GetEntriesContext(GenReady)" => Self::Apply,
            "GetEntriesContext(TransferLeader)" | "GetEntriesContext(CommitByVote)" => Self::FindConfChange,
            _ => Self::Application,
        }
    }
}

impl<V: Vfs> Storage for Group<V> {
    fn initial_state(&self) -> Result<RaftState> {
        let status = self.status()?;
        self.check_unblocked(&status)?;
        if status.recovering && !self.held().is_replaying {
            return Err(failed(seawall::Error::Recovering { group: self.id }));
        }
        self.check_not_installing()?;
        // A catch-up may have deferred its fsync, and Raft acknowledges the log that it starts with.
        if status.durable_last < status.last.index {
            self.sync()?;
        }
        // Raft panics without this term, which is unavailable if a `catch_up` has poisoned the engine.
        self.term(status.last.index.0)?;
        let mut hard = HardState::default();
        if let Some(vote) = &status.vote {
            hard.term = vote.key.term.0;
            // A program other than this adapter may have stored the vote.
            hard.vote = u64::try_from(vote.key.rank).map_err(|_| malformed("a vote"))?;
        }
        hard.commit = self.known_commit(&status)?;
        self.check_initial_state(&status)?;
        Ok(RaftState::new(hard, self.initial_configuration(&status)?))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        let (range, limit) = (Index(low)..Index(high), max_size.into().unwrap_or(u64::MAX));
        // Raft then sends a snapshot instead. `crate::founding` explains why.
        if low <= self.founded_at && self.founded_at > 0 && context.can_async() {
            return Err(Error::Store(StorageError::Compacted));
        }
        if let Some(fetcher) = self.fetcher_for(&range, &context) {
            return self.fetch(fetcher, range, limit, context);
        }
        let error = match read_entries(&self.engine, self.id, range.clone(), limit) {
            Err(error @ Error::Store(StorageError::Other(_))) => error,
            entries_or_out_of_bounds => return entries_or_out_of_bounds.map(|it| self.hide_old_changes(it)),
        };
        let answer = match Purpose::of(&context) {
            Purpose::Application => return Err(error),
            Purpose::Send => Err(Error::Store(StorageError::LogTemporarilyUnavailable)),
            Purpose::Apply => Ok(self.hide_old_changes(self.readable_prefix(range, limit))),
            Purpose::FindConfChange => {
                let mut placeholder = Entry::default();
                placeholder.set_entry_type(EntryType::EntryConfChangeV2);
                placeholder.index = low;
                Ok(vec![placeholder])
            }
        };
        self.held().report(self.id, error);
        answer
    }

    fn term(&self, index: u64) -> Result<u64> {
        let term = self.engine.term(self.id, Index(index)).or_else(|error| match error {
            seawall::Error::Poisoned { .. } => self.terms.get(Index(index)).ok_or(error),
            _ => Err(error),
        });
        Ok(term.map_err(failed)?.0)
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.status()?.first.0)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.status()?.last.index.0)
    }

    /// Returns the stored snapshot or the application's, unless the peer `to` would discard it: see [`Group::snapshot_wanted`].
    ///
    /// To read the snapshot whatever its configuration, pass 0 or the store's own node id as `to`.
    fn snapshot(&self, request_index: u64, to: u64) -> Result<Snapshot> {
        let request_index =
            if self.is_local(to) { request_index } else { request_index.max(self.founded_at) };
        let usable = self.status().and_then(|status| self.usable_snapshot(&status, request_index, to));
        let usable = usable.unwrap_or_else(|error| {
            self.held().report(self.id, error);
            None
        });
        usable.ok_or(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
    }
}

impl<V: Vfs> Group<V> {
    /// The highest index that is known to be committed. Saving the commit index is optional, so the stored one may lag.
    fn known_commit(&self, status: &GroupStatus) -> Result<u64> {
        // Only committed entries are applied. Raft panics if the commit index is below `Config::applied`.
        let commit = status.commit.0.max(self.applied()?.min(status.last.index.0));
        // A leader appends a configuration change only after it has applied the previous one, so all but the last in the
        // log are committed. A node that forgot this could campaign with a configuration that is two changes old, whose
        // majorities need not overlap those of the current one.
        let (mut last_change, mut committed) = (commit, commit);
        let scanned = self.engine.scan(self.id, Index(commit + 1)..status.last.index.next(), |entry| {
            if entry.kind == EntryKind::Membership {
                committed = std::mem::replace(&mut last_change, entry.id.index.0);
            }
            ControlFlow::Continue(())
        });
        match scanned {
            // A poisoned store cannot save a vote, so the node cannot campaign.
            Ok(()) | Err(seawall::Error::Poisoned { .. }) => Ok(committed),
            Err(error) => self.check_unblocked(&self.status()?).and(Err(failed(error))),
        }
    }

    /// The configuration as of [`Group::applied`]. It is empty for a group that has stored none.
    pub(crate) fn initial_configuration(&self, status: &GroupStatus) -> Result<ConfState> {
        if let Some(founded) = self.stored(FOUNDED)?
            && self.applied()? <= founded.index
        {
            return Ok(founded.conf);
        }
        self.state_configuration(status)
    }

    /// The configuration in the state machine's first state, which may be from before a founding. It is empty without such a state.
    pub(crate) fn state_configuration(&self, status: &GroupStatus) -> Result<ConfState> {
        let declared = self.declared(status)?;
        if let Some((applied, conf)) = &self.resumed
            && *applied > declared.as_ref().map_or(owned_snapshot_index(status), |declared| declared.index)
        {
            return Ok(conf.clone());
        }
        if let Some(declared) = declared {
            return Ok(declared.conf);
        }
        match self.engine.snapshot_reader(self.id) {
            Err(seawall::Error::NoSnapshot { .. }) => Ok(ConfState::default()),
            Err(e) => Err(failed(e)),
            Ok(reader) => found_configuration(reader.membership()),
        }
    }

    /// The entries of a range up to the first that cannot be read, within the size limit.
    fn readable_prefix(&self, range: Range<Index>, mut limit: u64) -> Vec<Entry> {
        let mut entries = Vec::new();
        // The caller has already seen the error that ends this scan.
        let _ = self.engine.scan(self.id, range, |view| {
            let entry =
                seawall::Entry { id: view.id, leader: view.leader, kind: view.kind, data: view.data.into() };
            match found(&entry) {
                Ok(decoded) if entry.cost() <= limit || entries.is_empty() => entries.push(decoded),
                _ => return ControlFlow::Break(()),
            }
            limit = limit.saturating_sub(entry.cost());
            ControlFlow::Continue(())
        });
        entries
    }

    /// Visits the entries of a range that the log has, and skips those that are corrupt.
    pub(crate) fn scan_intact(
        &self,
        range: RangeInclusive<u64>,
        mut each: impl FnMut(EntryView<'_>) -> ControlFlow<()>,
    ) -> Result<()> {
        let status = self.status()?;
        let (mut next, last) =
            (Index(*range.start()).max(status.first), Index(*range.end()).min(status.last.index));
        let mut previous: Option<seawall::LogId> = None;
        while next <= last {
            let before_gap = previous;
            let scanned = self.engine.scan(self.id, next..last.next(), |entry| {
                next = entry.id.index.next();
                previous = Some(entry.id);
                each(entry)
            });
            // A peer is served on another thread than raft's, which may have replaced the log between two scans.
            if let Some(id) = before_gap
                && self.engine.term(self.id, id.index).map_err(failed)? != id.term
            {
                return Err(failed(seawall::Error::LogChanged { group: self.id, index: id.index.next() }));
            }
            match scanned {
                Err(seawall::Error::Damaged { .. }) => next = next.next(),
                scanned => return scanned.map_err(failed),
            }
        }
        Ok(())
    }

    /// The stored snapshot, if it is intact and the peer would accept it.
    fn usable_snapshot(&self, status: &GroupStatus, request_index: u64, to: u64) -> Result<Option<Snapshot>> {
        if let Some(application) = &self.external {
            return self.external_snapshot(&**application, request_index, to);
        }
        if let Some(lost) = status.lost.iter().find(|lost| matches!(lost, Lost::SnapshotPointer { .. })) {
            return Err(failed(seawall::Error::Blocked { group: self.id, lost: lost.clone() }));
        }
        // A migration, or an earlier use of external snapshots, leaves a pointer without data.
        if owned_snapshot_index(status) == 0 {
            self.want_snapshot(request_index.max(snapshot_index(status)).max(1), to);
            return Ok(None);
        }
        if self.sends_chunks {
            let sender = self.engine.snapshot_sender(self.id).map_err(failed)?;
            let Some(mut snapshot) = self.offer_to(sender.spec(), request_index, to)? else {
                return Ok(None);
            };
            snapshot.data = from_vec(sender.manifest());
            self.held().senders.insert(to, sender);
            return Ok(Some(snapshot));
        }
        let reader = self.engine.snapshot_reader(self.id).map_err(failed)?;
        let Some(mut snapshot) = self.offer_to(reader.spec(), request_index, to)? else { return Ok(None) };
        let mut data = Vec::new();
        for chunk in reader.chunks() {
            data.extend(reader.read_chunk(chunk).map_err(|fault| failed(fault.into()))?);
        }
        snapshot.data = from_vec(data);
        Ok(Some(snapshot))
    }

    /// A snapshot with only its metadata, or `None` if the peer would discard it.
    fn offer_to(&self, spec: &SnapshotSpec, request_index: u64, to: u64) -> Result<Option<Snapshot>> {
        let (index, conf) = (spec.id.index.0, found_configuration(&spec.membership)?);
        if index < request_index || !(self.is_local(to) || is_member(&conf, to)) {
            self.want_snapshot(request_index.max(index + 1), to);
            return Ok(None);
        }
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        (metadata.index, metadata.term) = (index, spec.id.term.0);
        metadata.set_conf_state(conf);
        Ok(Some(snapshot))
    }

    /// Whether the application is reading a snapshot itself.
    pub(super) fn is_local(&self, to: u64) -> bool {
        to == 0 || to == self.engine.identity().node
    }

    pub(crate) fn want_snapshot(&self, index: u64, peer: u64) {
        if std::mem::replace(&mut self.held().wanted, index) != index {
            tracing::info!(group = self.id.0, peer, index, "a peer needs a newer snapshot; save one");
        }
    }
}

/// Whether a node would accept a snapshot with this configuration. It is the same test as in `Raft::restore`.
pub(super) fn is_member(conf: &ConfState, node: u64) -> bool {
    [&conf.voters, &conf.learners, &conf.voters_outgoing].iter().any(|ids| ids.contains(&node))
}

/// Reads and decodes a range of entries, or the longest prefix within the size limit.
pub(super) fn read_entries<V: Vfs>(
    engine: &Engine<V>,
    group: GroupId,
    range: Range<Index>,
    limit: u64,
) -> Result<Vec<Entry>> {
    engine.read(group, range, limit).map_err(failed)?.iter().map(found).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use seawall::WriteBatch;
    use seawall::vfs::mem::CallKind;
    use seawall_testkit::faults::{Inject, nth};
    use seawall_testkit::fixtures::{G, Log, corrupt, segments_of, with_group, without_threads};

    use super::*;

    #[test]
    fn a_scan_that_skips_a_corrupt_entry_does_not_continue_in_another_log() {
        const LOG: Log = Log::text(100);
        let (vfs, engine) = with_group(&segments_of(64 << 10), without_threads());
        let engine = Arc::new(engine);
        let group = Group::open(&engine, G.0).unwrap();
        LOG.append(&engine, 1..=4);
        corrupt(&vfs, &LOG.entry(2).data);
        // The finding is recorded at the end of the first scan.
        let is_due = nth(0, |call| call.kind == CallKind::Write && call.path == "EVIDENCE");
        vfs.watch(move |call| {
            if is_due(call) {
                let mut batch = WriteBatch::new();
                batch.truncate_suffix(G, Index(1)).join(LOG.term(2).batch(1..=4));
                engine.write(batch).unwrap().defer();
            }
        });
        let scanned = group.scan_intact(1..=4, |_| ControlFlow::Continue(()));
        vfs.set_faults(None);
        assert!(matches!(scanned, Err(raft::Error::Store(raft::StorageError::Unavailable))), "{scanned:?}");
    }
}
