//! The remedies that need only a peer's entries and chunks. An adapter provides the calls, in its own wire format.
//!
//! They are asynchronous for openraft. No future of the raft-rs adapter is ever pending.

use std::ops::RangeInclusive;

use seawall_format::types::{Digest, Entry, Index};

use super::{ENTRY_BUDGET_BYTES, Outcome, STEP_BYTES, Supervised, Task};
use crate::log::repair::Proof;
use crate::replica::RawReplica;
use crate::replica::core::Dispute;
use crate::sync::lock;
use crate::types::error::Error;

/// One peer of a group, and the way from it into the group's store.
pub trait Peer {
    type Error;

    fn replica(&self) -> &RawReplica;

    /// The first of the peer's intact entries in a range, as this node would store them. There may be none.
    fn entries(
        &mut self,
        range: RangeInclusive<u64>,
    ) -> impl Future<Output = Result<Vec<Entry>, Self::Error>>;

    /// `None` if the peer's snapshot does not have it.
    fn chunk(&mut self, hash: Digest) -> impl Future<Output = Result<Option<Vec<u8>>, Self::Error>>;

    /// Replaces corrupt entries. Returns `false` if a copy does not match the stored checksum.
    fn repair(&mut self, copies: Vec<Entry>) -> impl Future<Output = Result<bool, Self::Error>>;

    /// Runs work that blocks on the disk. After a temporary error, it may run it again.
    fn on_disk<T: Send + 'static>(
        &mut self,
        work: impl Fn(&RawReplica) -> Result<T, Error> + Send + 'static,
    ) -> impl Future<Output = Result<T, Self::Error>>;
}

/// The log of a group whose Raft is stopped. Each change is durable on return, even after an error, as Raft assumes at its start.
pub trait Log {
    type Error;

    /// Stores this term, unless the stored one is as high.
    fn raise_term(&self, term: u64) -> impl Future<Output = Result<(), Self::Error>>;

    /// Raises the vote to the leader of the last of these entries, and stores them in place of any from the first one's index on.
    fn append(&self, entries: &[Entry]) -> impl Future<Output = Result<(), Self::Error>>;

    /// Whether an entry comes from a later leader than the log's last one.
    fn is_later(&self, entry: &Entry) -> bool;

    /// Whether two entries with the same id provably have different contents.
    fn differ(&self, own: &Entry, copy: &Entry) -> bool;
}

fn size(entries: &[Entry]) -> usize {
    entries.iter().map(|entry| entry.cost() as usize).sum()
}

/// The peer's entries in these ranges that have the same index and term as the stored ones. Stops after about one step's worth.
async fn fetch_copies<P: Peer>(
    peer: &mut P,
    ranges: Vec<RangeInclusive<u64>>,
) -> Result<Vec<Entry>, P::Error> {
    let mut copies = Vec::new();
    let mut bytes = 0;
    for mut range in ranges {
        while !range.is_empty() && bytes < STEP_BYTES {
            let mut entries = peer.entries(range.clone()).await?;
            entries.retain(|entry| range.contains(&entry.id.index.0));
            let Some(last) = entries.last() else { break };
            range = last.id.index.0 + 1..=*range.end();
            let RawReplica { engine, log, .. } = peer.replica();
            entries.retain(|entry| engine.term(*log, entry.id.index).is_ok_and(|term| term == entry.id.term));
            bytes += size(&entries);
            copies.extend(entries);
        }
    }
    Ok(copies)
}

/// Takes the peer's copies of the corrupt entries. Each repair rewrites a segment, so they are stored together.
pub async fn copy_entries<P: Peer>(peer: &mut P) -> Result<Outcome, P::Error> {
    let lost = peer.replica().lost_entries();
    let copies = fetch_copies(peer, lost.clone()).await?;
    let may_have_more = size(&copies) >= STEP_BYTES;
    Ok(if !copies.is_empty() && !peer.repair(copies).await? {
        Outcome::Failed
    } else if may_have_more && peer.replica().lost_entries() != lost {
        Outcome::Unfinished
    } else {
        Outcome::Finished
    })
}

/// Takes the peer's copies of the corrupt chunks. Its snapshot may be of another index, and have only some of them.
pub async fn copy_chunks<P: Peer>(peer: &mut P) -> Result<Outcome, P::Error> {
    let mut bytes = 0;
    for hash in peer.on_disk(RawReplica::damaged_chunks).await? {
        if bytes >= STEP_BYTES {
            return Ok(Outcome::Unfinished);
        }
        let Some(chunk) = peer.chunk(hash).await? else { continue };
        bytes += chunk.len();
        peer.on_disk(move |replica| replica.repair_chunk(&chunk)).await?;
    }
    Ok(Outcome::Finished)
}

impl Supervised {
    /// Carries out `Remedy::Ask` with the peer that has this number.
    pub async fn perform<P: Peer>(
        &self,
        task: Task,
        node: u64,
        peer: &mut P,
        log: &impl Log<Error = P::Error>,
    ) -> Result<Outcome, P::Error> {
        match task {
            Task::CopyEntries { is_shared: false } => return copy_entries(peer).await,
            Task::CopyChunks => return copy_chunks(peer).await,
            Task::AdoptLog { last, is_newer } => {
                return self.adopt_log(node, peer, log, last, is_newer).await;
            }
            Task::CompareEntries { first, last } => {
                return self.compare_entries(node, peer, log, first..=last).await;
            }
            // They are kept in the encoding that the store writes today. The group repairs any older one by itself afterwards.
            Task::CopyEntries { is_shared: true } => {
                let mut copies = fetch_copies(peer, self.store.repair.wanted(&self.replica)).await?;
                copies.retain(|copy| self.is_stored(copy));
                let store = self.store.clone();
                peer.on_disk(move |replica| store.repair.keep(replica, copies.clone())).await?;
            }
            // The peer has a supervisor, so it checks that its entries survive the transfer.
            Task::ReplaceEntries => {
                let mut copies = fetch_copies(peer, self.replica.lost_entries()).await?;
                copies.retain(|copy| self.is_stored(copy));
                let replace = move |replica: &RawReplica| {
                    let copies: Vec<_> = copies.iter().map(|copy| (replica.log, copy)).collect();
                    replica.engine.repair_with(&copies, Proof::Id)
                };
                peer.on_disk(replace).await?;
            }
        }
        Ok(Outcome::Finished)
    }

    /// Whether the log has an entry with the same id, or has compacted it last.
    fn is_stored(&self, entry: &Entry) -> bool {
        let RawReplica { engine, log, .. } = &*self.replica;
        engine.entry_id(*log, entry.id.index).is_ok_and(|stored| stored == (entry.id, entry.leader))
            || engine.group(*log).is_ok_and(|status| status.purged == entry.id)
    }

    /// The commit index of this node, and that of a peer.
    fn commits(&self, node: u64) -> (u64, u64) {
        let core = &mut lock(&self.state).core;
        (core.raise_commit(0), core.summary_of(node).map_or(0, |peer| peer.commit))
    }

    /// As in Raft's own replication, entries are taken only if the one before them is the same in both logs.
    async fn adopt_log<P: Peer>(
        &self,
        node: u64,
        peer: &mut P,
        log: &impl Log<Error = P::Error>,
        mut last: u64,
        is_newer: bool,
    ) -> Result<Outcome, P::Error> {
        // The next entries must continue this log's entry at the index `matched`.
        let (mut matched, peer_commit) = self.commits(node);
        let mut bytes = 0;
        let mut reply_bytes = ENTRY_BUDGET_BYTES;
        loop {
            let commit = lock(&self.state).core.raise_commit(matched.min(peer_commit));
            if matched >= last {
                return Ok(Outcome::Finished);
            } else if bytes >= STEP_BYTES && matched <= commit {
                return Ok(Outcome::Unfinished);
            }
            // An entry that both nodes have committed need not be compared.
            let wanted = matched + u64::from(matched <= commit.min(peer_commit))..=last;
            let mut entries = peer.entries(wanted.clone()).await?;
            entries.truncate(
                entries.iter().zip(wanted).take_while(|(it, index)| it.id.index.0 == *index).count(),
            );
            let new = &entries[entries.iter().take_while(|entry| self.is_stored(entry)).count()..];
            let end = entries.last().map_or(0, |entry| entry.id.index.0);
            match new.first().map(|entry| entry.id.index.0) {
                // The peer's log conflicts with a committed entry, so nothing after that can be committed.
                Some(index) if index <= commit => return Ok(Outcome::Finished),
                // The peer's log has changed meanwhile.
                Some(index) if index <= matched => return Ok(Outcome::Failed),
                // The length of the log is unknown if the peer has no supervisor.
                None if end <= matched && last == u64::MAX => return Ok(Outcome::Finished),
                // The peer's next entry is corrupt or gone.
                None if end <= matched => return Ok(Outcome::Failed),
                None => {}
                Some(index) => {
                    let Ok(own) = self.current_facts().map(|facts| facts.last) else {
                        return Ok(Outcome::Failed);
                    };
                    if index <= own.index && !new.iter().any(|entry| log.is_later(entry)) {
                        if !is_newer {
                            return Ok(Outcome::Finished);
                        }
                        // The deposed leader must not go on from entries that this log no longer has.
                        log.raise_term(own.term + 1).await?;
                    }
                    log.append(new).await?;
                }
            }
            matched = end;
            bytes += size(&entries);
            // A log of unknown length may grow between any two replies. If both would have fitted into one, the first had reached its end.
            if last == u64::MAX && reply_bytes + size(&entries) < ENTRY_BUDGET_BYTES {
                last = end;
            }
            reply_bytes = size(&entries);
        }
    }

    /// Fails unless the peer sends the whole range, or a part that shows a difference.
    async fn compare_entries<P: Peer>(
        &self,
        node: u64,
        peer: &mut P,
        log: &impl Log<Error = P::Error>,
        mut range: RangeInclusive<u64>,
    ) -> Result<Outcome, P::Error> {
        while !range.is_empty() {
            let mut copies = peer.entries(range.clone()).await?;
            copies.retain(|copy| range.contains(&copy.id.index.0));
            let Some(last) = copies.last() else {
                // A corrupt peer may need this node for its repair, so its missing entries cannot be waited for.
                let is_corrupt =
                    self.summary_of(node).and_then(|it| it.extension).is_some_and(|it| it.is_corrupt);
                return Ok(if is_corrupt { Outcome::Finished } else { Outcome::Failed });
            };
            range = last.id.index.0 + 1..=*range.end();
            if self.find_difference(node, peer, log, copies).await? {
                break;
            }
        }
        Ok(Outcome::Finished)
    }

    /// Returns whether one of the copies differs from the stored entry, and reports a fork to the core.
    async fn find_difference<P: Peer>(
        &self,
        node: u64,
        peer: &mut P,
        log: &impl Log<Error = P::Error>,
        copies: Vec<Entry>,
    ) -> Result<bool, P::Error> {
        let (commit, peer_commit) = self.commits(node);
        let is_retracted = self.replica.is_retracted();
        for copy in copies {
            let Index(index) = copy.id.index;
            let read = move |replica: &RawReplica| {
                match replica.engine.read_present(replica.log, Index(index)..Index(index + 1), u64::MAX) {
                    // The next step repairs it.
                    Err(Error::Damaged { .. }) => Ok(Vec::new()),
                    read => read,
                }
            };
            let Some(own) = peer.on_disk(read).await?.pop() else { continue };
            let has_same_id = (own.id, own.leader) == (copy.id, copy.leader);
            // Uncommitted entries may differ, and so may the blank ones of a retracted log.
            let is_committed = index <= commit.min(peer_commit) && !is_retracted;
            let is_fork = if has_same_id {
                log.differ(&own, &copy)
            } else {
                is_committed && own.id.term != copy.id.term
            };
            if is_fork {
                return self.on_fork(node, peer, index).await.map(|()| true);
            }
            lock(&self.state).core.on_compatible_entry(node, index);
            if !has_same_id {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn on_fork<P: Peer>(&self, node: u64, peer: &mut P, index: u64) -> Result<(), P::Error> {
        let dispute = lock(&self.state).core.on_other_entry(node, index);
        if dispute != Dispute::Continues {
            self.log_other_entry(node, index);
        }
        if dispute == Dispute::Lost {
            let mark = |replica: &RawReplica| {
                replica.mark_diverged();
                Ok(())
            };
            peer.on_disk(mark).await?;
        }
        Ok(())
    }

    fn log_other_entry(&self, peer: u64, index: u64) {
        if let (Ok(own), Some(other)) = (self.summary(), self.summary_of(peer)) {
            self.log_refusal(&peer, &own, &other);
        }
        tracing::warn!(
            peer,
            group = self.replica.log.0,
            "the two nodes have different contents in entry {index}"
        );
    }
}
