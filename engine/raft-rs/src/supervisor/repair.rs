//! Repairs a stopped group, and brings a replacement up to date. The cheapest remedy is tried first:
//!
//! 1. What the store itself has: a duplicate frame, or a snapshot that covers the corrupt entries.
//! 2. A peer's copy of a chunk or an entry. The hash, or the index and term, identify it, so no quorum is needed.
//! 3. Truncation, if a peer has committed an entry that conflicts with the corrupt one or with one before it.
//! 4. A peer's snapshot.
//!
//! A corrupt entry is never dropped for any other reason: this node may have been part of the quorum that committed it.

use raft::Result;
use raft::eraftpb::Entry;
use seawall::replica::Role;
use seawall::vfs::Vfs;
use seawall::{Error, Index, LogId, Lost};

use super::session::Session;
use super::wire::{Fields, Request, number};
use super::{Progress, Supervisor};
use crate::convert::found_at;
use crate::error::{engine_error, failed};
use crate::records::APPLIED;

/// The ranges of corrupt entries, in ascending order.
fn lost_entries(lost: &[Lost]) -> impl Iterator<Item = (u64, u64)> {
    lost.iter().filter_map(|lost| match lost {
        Lost::Entries { from, to, .. } => Some((from.0, to.0)),
        _ => None,
    })
}

fn is_snapshot(lost: &Lost) -> bool {
    matches!(lost, Lost::SnapshotPointer { .. })
}

fn decode_entries(answer: &Fields) -> impl Iterator<Item = Entry> {
    let (entries, _) = answer.as_chunks();
    entries
        .iter()
        .map_while(|[index, term, data]| found_at(LogId::new(number(index)?, number(term)?), data).ok())
}

impl<V: Vfs> Supervisor<V> {
    pub(super) fn repair_locally(&self, progress: &mut Progress) -> Result<()> {
        let lost = self.replica.lost();
        if lost.is_empty() || lost == progress.left_by_local_repair {
            return Ok(());
        }
        self.replica.repair_locally().map_err(failed)?;
        if self.group.external.is_some()
            && let Some(applied) = self.group.stored(APPLIED)?
        {
            // The application's durable state covers the log up to there, whether or not it has compacted yet.
            let lost = self.replica.lost();
            let needed =
                lost_entries(&lost).filter(|(from, _)| *from <= applied.index).map(|(_, to)| to).max();
            if let Some(upto) = needed.or(lost.iter().any(is_snapshot).then_some(0)) {
                self.group.compact(upto.min(applied.index))?;
            }
        }
        if !self.group.engine.is_low_on_space() {
            progress.left_by_local_repair = self.replica.lost();
        }
        Ok(())
    }

    fn term(&self, index: u64) -> Option<u64> {
        self.group.engine.term(self.group.id, Index(index)).ok().map(|term| term.0)
    }
}

impl<V: Vfs> Session<'_, V> {
    /// Returns whether anything was repaired or fetched.
    pub(super) fn repair_or_catch_up(&mut self, progress: &mut Progress) -> Result<bool> {
        let lost = self.supervisor.replica.lost();
        if lost.is_empty() {
            return if self.own.is_recovering { self.catch_up(progress) } else { Ok(false) };
        }
        if progress.download.is_none() {
            let has_chunks = lost.iter().any(is_snapshot) && self.repair_chunks()?;
            if self.repair_entries(&lost)? || has_chunks || self.truncate_superseded(&lost)? {
                progress.stored_peers = None;
                return Ok(true);
            }
            // One failed call is no reason to fetch a whole snapshot.
            if progress.fruitless_steps == 0 {
                return Ok(false);
            }
        }
        let covered = self.supervisor.group.status()?.snapshot.map_or(0, |pointer| pointer.id.index.0);
        let first = lost_entries(&lost).next().filter(|_| !lost.iter().any(is_snapshot));
        self.fetch_snapshot(first.map_or(covered, |(from, _)| from.max(covered)), progress)
    }

    fn repair_chunks(&mut self) -> Result<bool> {
        let (replica, mut has_repaired) = (&self.supervisor.replica, false);
        if self.peers.is_empty() {
            return Ok(false);
        }
        for hash in replica.damaged_chunks().map_err(failed)? {
            let peers = self.peers_at(0).into_iter();
            let Some(chunk) = { peers }.find_map(|peer| self.fetch(peer, &Request::Chunk { hash })) else {
                continue;
            };
            replica.repair_chunk(&chunk).map_err(failed)?;
            has_repaired = true;
            if !self.may_fetch_more() {
                break;
            }
        }
        Ok(has_repaired)
    }

    /// Asks each peer for what is still missing. Each repair rewrites a segment, so a peer's copies are stored together.
    fn repair_entries(&mut self, before: &[Lost]) -> Result<bool> {
        let supervisor = self.supervisor;
        for peer in self.peers_at(0) {
            let mut copies = Vec::new();
            for (from, to) in lost_entries(&supervisor.replica.lost()) {
                if !copies.is_empty() && !self.may_fetch_more() {
                    break;
                }
                let Some((_, answer)) = self.ask(peer, &Request::Entries { from, to }) else { break };
                let is_same = |entry: &Entry| supervisor.term(entry.index) == Some(entry.term);
                copies.extend(decode_entries(&answer).filter(is_same));
            }
            if copies.is_empty() {
                continue;
            }
            match supervisor.group.repair_range(&copies) {
                Err(error) if matches!(engine_error(&error), Some(Error::RepairMismatch { .. })) => {
                    tracing::warn!(peer, %error, "a peer's copy of an entry was refused");
                }
                repaired => drop(repaired?),
            }
        }
        let after = supervisor.replica.lost();
        Ok(!lost_entries(&after).eq(lost_entries(before)))
    }

    /// By the Log Matching property, two logs that differ at some index also differ at each later one. So one comparison
    /// per range is enough, at the corrupt entry or at the peer's commit index if that is lower.
    fn truncate_superseded(&mut self, lost: &[Lost]) -> Result<bool> {
        let supervisor = self.supervisor;
        let committed = self.own.commit.max(supervisor.group.applied()?);
        for (peer, commit) in self.peers.iter().map(|peer| (peer.node, peer.commit)).collect::<Vec<_>>() {
            let indexes = lost_entries(lost).map(|(from, _)| from.min(commit));
            for index in indexes.filter(|index| *index > committed) {
                let theirs = self.fetch(peer, &Request::Term { index }).and_then(|term| number(&term));
                if theirs.zip(supervisor.term(index)).is_some_and(|(theirs, own)| theirs != own) {
                    tracing::info!(peer, index, "truncating corrupt entries that can never be committed");
                    supervisor.write(|batch| batch.truncate_suffix(supervisor.group.id, Index(index)))?;
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Appends what the peers have committed, and then asks the leader to commit the next token.
    fn catch_up(&mut self, progress: &mut Progress) -> Result<bool> {
        let (group, mut has_advanced) = (&self.supervisor.group, false);
        while self.may_fetch_more() {
            let Some(token) = group.rejoin_token()? else { break };
            let next = group.status()?.last.index.0 + 1;
            // The entries may never mention the first configuration, so an empty log starts with a snapshot.
            if progress.download.is_none() && next > 1 && self.append_committed(next)? {
                has_advanced = true;
            } else if progress.download.is_some() || !self.peers_at(next).is_empty() {
                let may_fetch = next == 1 || progress.download.is_some() || progress.fruitless_steps > 0;
                return Ok(may_fetch && self.fetch_snapshot(next, progress)? || has_advanced);
            } else {
                let leaders = self.peers.iter().filter(|peer| peer.role == Role::Leader);
                if let Some(leader) = leaders.max_by_key(|peer| peer.term).map(|peer| peer.node) {
                    self.ask(leader, &Request::Propose { token: token.into_bytes() });
                }
                // What remains is up to the leader, so the next step need not follow at once.
                return Ok(false);
            }
        }
        Ok(has_advanced)
    }

    /// Appends committed entries from the first peer that has the entry at `next`.
    fn append_committed(&mut self, next: u64) -> Result<bool> {
        let ahead = self.peers.iter().filter(|peer| peer.commit >= next);
        for (peer, to) in ahead.map(|peer| (peer.node, peer.commit)).collect::<Vec<_>>() {
            let Some((summary, answer)) = self.ask(peer, &Request::Entries { from: next, to }) else {
                continue;
            };
            let consecutive = decode_entries(&answer).zip(next..=summary.commit);
            let entries: Vec<_> =
                consecutive.map_while(|(it, index)| (it.index == index).then_some(it)).collect();
            if !entries.is_empty() {
                self.check_last_entry(peer, next - 1)?;
                return self.supervisor.group.catch_up(None, &entries).map(|()| true);
            }
        }
        Ok(false)
    }

    /// Fails if the peer has committed another entry at this log's last index, so that its log does not continue this one.
    fn check_last_entry(&mut self, peer: u64, index: u64) -> Result<()> {
        if index < self.supervisor.group.status()?.first.0 {
            return Ok(());
        }
        let theirs = self.fetch(peer, &Request::Term { index }).and_then(|term| number(&term));
        let Some((term, _)) = theirs.zip(self.supervisor.term(index)).filter(|(theirs, own)| theirs != own)
        else {
            return Ok(());
        };
        let why = "this store has another entry there; move it aside, and start an empty replacement";
        Err(failed(Error::RepairMismatch {
            group: self.supervisor.group.id,
            offered: LogId::new(index, term),
            why,
        }))
    }
}
