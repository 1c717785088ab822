//! Corruption in a group, its repair from a peer, and the catch-up of a replacement store.

use std::io;
use std::ops::Range;
use std::time::Duration;

use seawall::replica::supervised::{deferred, raw};
use seawall::vfs::Vfs;
use seawall::{Entry, Error, Lost, WriteBatch};

use super::{Ballot, Group, Id, durable, io_error};
use crate::entries::Committed;
use crate::retry::retry_blocking;

impl<V: Vfs> Group<V> {
    /// The known corruption in the group's log and snapshot.
    pub(crate) fn lost(&self) -> Vec<Lost> {
        self.replica.lost()
    }

    /// The corrupt entries, in openraft's indexes.
    pub(crate) fn lost_entries(&self) -> Vec<Range<u64>> {
        let indexes = |lost| match lost {
            Lost::Entries { from, to, .. } => Some(from.0 - 1..to.0),
            _ => None,
        };
        self.lost().into_iter().filter_map(indexes).collect()
    }

    /// Fails if the log or the snapshot is corrupt. The engine does not know that the two belong together.
    pub(super) fn check_intact(&self) -> io::Result<()> {
        let first = self.lost().into_iter().next().filter(|_| !self.watch.is_shielded());
        first.map_or(Ok(()), |lost| Err(io_error(Error::Blocked { group: self.id, lost })))
    }

    /// Repairs entries, each given in all of its [encodings](Self::encodings). Returns whether the last attempt wrote anything.
    ///
    /// Each attempt that repairs something copies a segment. Neighboring entries usually have the same encoding, so an
    /// attempt uses one encoding for all that remain.
    pub(crate) fn repair(&self, mut entries: &[Vec<Entry>]) -> io::Result<bool> {
        self.status()?;
        if entries.iter().any(Vec::is_empty) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the payload cannot be serialized"));
        }
        let (mut choice, mut refusals) = (0, 0);
        loop {
            let chosen = || entries.iter().map(|encodings| (self.id, &encodings[choice % encodings.len()]));
            let attempt = || match self.engine.repair_all(chosen()) {
                Ok(repaired) => Ok(Ok(repaired)),
                Err(error) => match error {
                    Error::RepairMismatch { offered: id, .. } | Error::Conflict { id, .. } => {
                        Ok(Err((id, error)))
                    }
                    _ => Err(io_error(error)),
                },
            };
            let (refused, error) = match retry_blocking(&self.engine, attempt)? {
                Ok(repaired) => return Ok(repaired > 0),
                Err(refusal) => refusal,
            };
            let done = entries.iter().position(|encodings| encodings[0].id == refused).unwrap_or(0);
            (entries, choice, refusals) =
                (&entries[done..], choice + 1, if done == 0 { refusals + 1 } else { 1 });
            if refusals == entries[0].len() {
                return Err(io_error(error));
            }
        }
    }

    /// Like [`Self::catch_up`], but durable on return.
    pub(crate) fn catch_up_durably(&self, committed: Committed) -> io::Result<()> {
        self.catch_up(committed)?;
        durable(self.engine.write_timeout(WriteBatch::new(), Duration::MAX).map_err(io_error)?.wait())
    }

    /// Submits committed entries to a recovering group. It may already have some of them, in another encoding.
    pub(crate) fn catch_up(&self, (mut committed, plain): Committed) -> io::Result<()> {
        if !self.status()?.recovering {
            return Ok(());
        }
        for entry in &mut committed {
            let index = entry.id.index;
            if self.id_at(index).is_ok_and(|stored| stored == Id::of(entry)) {
                let stored = self.engine.read(self.id, index..index.next(), u64::MAX).map_err(io_error)?;
                entry.clone_from(&stored[0]);
            }
        }
        let voter = |id: Id| (id.term, self.vote_for(id));
        let leaders: Vec<_> = committed.iter().map(|entry| voter(Id::of(entry))).collect();
        if leaders.iter().any(|(_, node)| !self.node_ids.knows(*node)) {
            let message = "the catch-up needs this node's Raft id: open the store with `Node::start`";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        let mut batch = WriteBatch::new();
        self.put_node_ids(&mut batch, leaders)?;
        if !batch.is_empty() {
            drop(self.engine.write_timeout(batch, Duration::MAX).map_err(io_error)?);
        }
        let vote = |entry: &Entry| {
            let (term, node) = voter(Id::of(entry));
            Ballot { term, node, committed: false, step: self.first_step() }.stored(false)
        };
        deferred::catch_up(raw(&self.engine), self.id, &committed, &|at| &plain[at], &vote).map_err(io_error)
    }
}
