//! Founds a new cluster from the stores of an old one, for both versions of openraft.
//!
//! Each log gets one more entry: the new membership, under a new term. The engine commits it with all that precedes it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use seawall::vfs::Vfs;
use seawall::{Error, Founding, Index, Result, SalvageReport, SnapshotReader, WriteBatch};

use crate::entries::Types;
use crate::group::{Group, Id, NodeIds, durable, encode_id, io_error};
use crate::records::Changes;
use crate::{Node, node_number};

const READ_BYTES: u64 = 4 << 20;

/// `entry` builds the membership entry with the given id, and `open` opens a log of the new store.
pub(crate) fn found<'a, T: Types, S: Vfs, V: Vfs>(
    founding: &Founding<S>,
    vfs: &V,
    (id, mut members): (&T::NodeId, impl Iterator<Item = &'a T::NodeId>),
    open: impl Fn(&Node<V>, u64) -> Result<Arc<Group<V>>>,
    entry: impl Fn(&NodeIds, Id) -> io::Result<T::Entry>,
) -> Result<SalvageReport> {
    let own = encode_id(id).ok().filter(|_| members.any(|member| member == id));
    let own: Arc<[u8]> =
        own.ok_or(Error::InvalidOption { option: "id", why: "must be one of the members" })?.into();
    founding.write_in(vfs, node_number(id), |engine, group| {
        let log = open(&Node { engine: engine.clone(), id: Some(own.clone()) }, group.0)?;
        log.append_founding_entry::<T>(vfs, id, &entry).map_err(|source| match source.downcast() {
            Ok(of_engine) => of_engine,
            Err(source) => {
                Error::Io { doing: "write the membership of", path: format!("group {group}"), source }
            }
        })
    })
}

impl<V: Vfs> Group<V> {
    /// Like [`Self::snapshot_meta`]. The engine of a store that is being founded does not know the files that were copied into
    /// it, so they are read directly.
    fn founded_snapshot_meta(&self, vfs: &V) -> io::Result<Option<Vec<u8>>> {
        let stored = self.engine.snapshot(self.snapshot_group()).ok().flatten();
        let Some(pointer) = stored.filter(|_| self.own_snapshots.get().is_none()) else {
            return self.snapshot_meta();
        };
        let reader = SnapshotReader::open(vfs, &self.engine.identity(), pointer.digest);
        Ok(Some(reader.map_err(io::Error::other)?.membership().to_vec()))
    }

    /// Checks that the log continues the state machine's snapshot, which ends at `covered` and may be another node's.
    fn check_continues<T: Types>(&self, covered: Option<Id>) -> io::Result<()> {
        let refuse = |why| Err(io_error(Error::InvalidOption { option: "source", why }));
        let is_covered = self.status()?.purged.index <= covered.map_or(Index(0), |id| id.stored().index);
        if self.own_snapshots.get().is_some() && !is_covered {
            return refuse(
                "has purged entries that the application's own snapshot does not cover; restore that snapshot, or \
                 choose another store",
            );
        }
        // The engine knows the term of a snapshot's last entry, but not its leader.
        let has_other_leader =
            |(purged, covered): (Id, Id)| purged.index == covered.index && purged.node != covered.node;
        if !T::has_one_leader_per_term() && self.state()?.0.zip(covered).is_some_and(has_other_leader) {
            return refuse("has a log that another source's snapshot has replaced; leave it out");
        }
        Ok(())
    }

    /// Whether a purge up to `covered` is needless, and would pass a staged snapshot. That cannot be removed here, and another
    /// founding would take the purged entries for lost.
    fn must_keep_log(&self, covered: Id) -> io::Result<bool> {
        Ok(self.is_staged_snapshot_before(covered)
            && covered.stored().index <= self.status()?.last.index
            && !self.conflicts_with(covered)?)
    }

    /// The id of a codec does not show that all sources have the same key.
    fn check_decodable<T: Types>(&self) -> io::Result<()> {
        if self.custom_codec::<T>().is_none() {
            return Ok(());
        }
        let status = self.status()?;
        let mut next = status.first;
        while next <= status.last.index {
            let entries = self.read_stored(next, status.last.index.next(), READ_BYTES)?;
            if self.decode_all::<T>(&entries).is_err() {
                let why = "have entries that the codec cannot decode; use only those that were written with its key";
                return Err(io_error(Error::InvalidOption { option: "sources", why }));
            }
            next = Index(next.0 + entries.len() as u64);
        }
        Ok(())
    }

    fn append_founding_entry<T: Types>(
        &self,
        vfs: &V,
        own: &T::NodeId,
        entry: impl Fn(&NodeIds, Id) -> io::Result<T::Entry>,
    ) -> io::Result<()> {
        let write = |batch: WriteBatch| {
            durable(self.engine.write_timeout(batch, Duration::MAX).map_err(io_error)?.wait())
        };
        // The source may have stopped between storing a leader's snapshot and purging its log.
        let covered =
            self.founded_snapshot_meta(vfs)?.map(|meta| T::snapshot_id(&self.node_ids, &meta)).transpose()?;
        self.check_continues::<T>(covered.flatten())?;
        self.check_decodable::<T>()?;
        if let Some(last) = covered.flatten()
            && !self.must_keep_log(last)?
            && let Some(batch) = self.compaction(last, &Changes::new())?
        {
            write(batch)?;
        }
        let status = self.status()?;
        let term = status.vote.map_or(0, |vote| vote.key.term.0).max(status.last.term.0) + 1;
        let ballot = self.new_ballot(term, own, false)?;
        let entry = entry(&self.node_ids, Id { index: status.last.index.0, term, node: ballot.node })?;
        write(self.vote_batch(&ballot)?)?;
        write(self.batch_of(&self.encode::<T>(&[entry])?, true)?)
    }
}
