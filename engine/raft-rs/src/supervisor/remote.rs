//! A peer and the group's log, as the shared remedies see them. Each call blocks, so no future is ever pending.

use std::ops::RangeInclusive;

use raft::Result;
use seawall::replica::RawReplica;
use seawall::replica::supervised::{Log, Peer};
use seawall::vfs::Vfs;
use seawall::{Digest, Entry, Error};

use super::Supervisor;
use super::remedies::decode_entries;
use super::session::Session;
use super::wire::Request;
use crate::convert::stored;
use crate::error::failed;

pub(super) struct Remote<'s, 'a, V: Vfs> {
    pub(super) session: &'s mut Session<'a, V>,
    pub(super) node: u64,
}

impl<V: Vfs> Peer for Remote<'_, '_, V> {
    type Error = raft::Error;

    fn replica(&self) -> &RawReplica {
        self.session.supervisor.core.replica()
    }

    async fn entries(&mut self, range: RangeInclusive<u64>) -> Result<Vec<Entry>> {
        let answer =
            self.session.ask(self.node, &Request::Entries { from: *range.start(), to: *range.end() });
        let entries = answer.iter().flat_map(|(_, answer)| decode_entries(answer));
        Ok(entries.filter(|entry| range.contains(&entry.index)).map(|entry| stored(&entry)).collect())
    }

    async fn chunk(&mut self, hash: Digest) -> Result<Option<Vec<u8>>> {
        Ok(self.session.fetch(self.node, &Request::Chunk { hash }))
    }

    async fn repair(&mut self, copies: Vec<Entry>) -> Result<bool> {
        let Supervisor { core, group, .. } = self.session.supervisor;
        match group.engine.repair_range(group.id, &copies) {
            Ok(_) => Ok(true),
            Err(error @ Error::RepairMismatch { .. }) => {
                core.log_failure(self.node, &self.node, &error);
                Ok(false)
            }
            Err(error) => Err(failed(error)),
        }
    }

    async fn on_disk<T>(&mut self, work: impl Fn(&RawReplica) -> seawall::Result<T>) -> Result<T> {
        work(self.replica()).map_err(failed)
    }
}

/// A supervisor whose group has no `RawNode`.
pub(super) struct Stopped<'a, V: Vfs>(pub(super) &'a Supervisor<V>);

impl<V: Vfs> Log for Stopped<'_, V> {
    type Error = raft::Error;

    async fn raise_term(&self, term: u64) -> Result<()> {
        self.0.store_term(term)
    }

    async fn append(&self, entries: &[Entry]) -> Result<()> {
        let group = &self.0.group;
        let Some((first, last)) = entries.first().zip(entries.last()) else { return Ok(()) };
        self.0.store_term(last.id.term.0)?;
        if first.id.index <= group.status()?.last.index {
            self.0.truncate(first.id.index)?;
        }
        let submitted = entries.iter().try_for_each(|entry| {
            let mut batch = group.batch();
            batch.append(group.id, entry.clone());
            group.submit(batch).map(drop)
        });
        group.sync().and(submitted)
    }

    fn is_later(&self, entry: &Entry) -> bool {
        self.0.group.status().is_ok_and(|status| entry.id.term > status.last.term)
    }

    fn differ(&self, own: &Entry, copy: &Entry) -> bool {
        own.data != copy.data
    }
}
