//! The faults that corrupt a node's log or snapshot.

use std::time::Duration;

use anyhow::{Result, ensure};
use seawall::{Entry, GroupId, Index};
use tokio::time::sleep;

use crate::cluster::disk::{Damage, Place, SECTOR, SEGMENT_BYTES};
use crate::cluster::group::{GROUP, StoreCall};
use crate::cluster::history::Event;
use crate::cluster::world::{World, flush};

/// Long enough for two rounds of a supervisor, each of which scrubs all of a store of this size.
const SCRUB_TIME: Duration = Duration::from_millis(2200);

impl World {
    /// Where a running node has stored the entry with this index of the engine. Empty if it is compressed.
    pub(crate) fn places_of(&self, id: u64, index: u64) -> Result<Vec<Place>> {
        let process = self.process(id);
        flush(process.store.engine());
        let entries =
            process.store.engine().read(GroupId(GROUP), Index(index)..Index(index + 1), u64::MAX)?;
        let data = &entries[0].data;
        Ok(self.disks[&id].find(&data[data.len() / 2..]))
    }

    /// Damages a committed entry. Sometimes the peers have purged it.
    pub(crate) async fn corrupt_entry(&mut self, victim: u64, damage: Damage) -> Result<()> {
        self.settle().await?;
        let index = self.commit_findable().await?;
        // A write to a part of an unreadable sector fails, so the log must have moved past it.
        for _ in 0..self.history.pick(&[if damage == Damage::Bit { 0 } else { 2 }, 8]) {
            self.commit(SEGMENT_BYTES / 8).await?;
        }
        self.settle().await?;
        if self.history.one_in(4) {
            self.compact(&self.others(victim)).await;
        }
        let (places, restarts) = (self.places_of(victim, index)?, self.history.one_in(2));
        ensure!(!places.is_empty() || self.settings.compresses, "entry {index} is not on the disk");
        // With a unit of 512 bytes, a segment's first or last sector holds both copies of its state header, or its last frames
        // and their run table. The fault model lists these as unavoidable refusals.
        let is_at_edge = |(_, at): &Place| !(SECTOR as u64..SEGMENT_BYTES - SECTOR as u64).contains(at);
        let damage = if places.iter().any(is_at_edge) { Damage::Bit } else { damage };
        self.history.step(format!("{damage:?} in entry {index}: {places:?}"));
        self.may_restart.insert(victim);
        if restarts {
            self.crash(&[victim], false).await?;
        }
        self.disk(victim).damage(&places, damage);
        if restarts {
            self.start(victim)?;
        }
        self.await_repair(victim, StoreCall::ReadLog).await?;
        // The segment is reused later, and appends of that unit would cover only a part of the bad sector.
        self.disk(victim).remap_bad_sectors();
        if self.process(victim).group.status().repairs > 0 {
            self.history.count(match damage {
                Damage::Bit => Event::EntryRepaired,
                Damage::Zeroed => Event::ZeroedSectorRepaired,
                Damage::Unreadable => Event::UnreadableSectorRepaired,
            });
        }
        Ok(())
    }

    /// Flips a bit in the snapshot of a node. With `down`, another node is down, so that the cluster may have no quorum until
    /// the repair is done.
    pub(crate) async fn corrupt_snapshot(&mut self, victim: u64, down: Option<u64>) -> Result<()> {
        self.settle().await?;
        self.compact(&if down.is_some() { self.ids() } else { vec![victim] }).await;
        self.settle().await?;
        self.process(victim).store.engine().maintain()?;
        let extension = self.history.pick(&[".chunk", ".chunk", down.map_or(".manifest", |_| ".chunk")]);
        let restarts = down.is_some() || self.history.one_in(2);
        self.may_restart.insert(victim);
        let places = self.disks[&victim].middles(extension);
        self.history.step(format!("a bit in {places:?}"));
        self.disk(victim).damage(&places, Damage::Bit);
        if restarts {
            self.crash(&down.into_iter().chain([victim]).collect::<Vec<_>>(), false).await?;
            self.start(victim)?;
        } else if self.history.one_in(2) {
            let loaded = self.process(victim).group.store(StoreCall::LoadSnapshot).await;
            ensure!(loaded.is_err(), "a corrupt snapshot was loaded");
        }
        self.await_repair(victim, StoreCall::LoadSnapshot).await?;
        self.history.count(down.map_or(Event::SnapshotRepaired, |_| Event::ChunkRepairedWithNodeDown));
        down.map_or(Ok(()), |id| self.start(id).map(drop))
    }

    /// Lets a read or the scrub find the corruption, and requires that the supervisor repairs it. What a read has found must be
    /// reported, and must not keep another group from writing.
    async fn await_repair(&mut self, id: u64, read: StoreCall) -> Result<()> {
        let process = self.process(id);
        if self.history.one_in(2) && process.group.store(read).await.is_err() {
            ensure!(
                !process.group.lost().is_empty(),
                "node {id} does not report the corruption that a read found"
            );
            let (engine, other) = (process.store.engine(), GroupId(2));
            engine.create_new_group(other)?;
            engine.append(other, &[Entry::command(1, 1, *b"another group")])?;
            engine.remove_group(other)?;
            self.traffic().await;
        }
        sleep(SCRUB_TIME).await;
        self.until("a repair", |_| process.group.lost().is_empty() && process.is_running()).await?;
        self.settle().await?;
        process.group.store(StoreCall::ReadLog).await?;
        Ok(process.group.store(StoreCall::LoadSnapshot).await?)
    }
}
