//! Corruption in a scenario: injecting it, tracking what is left of it, and repairing it.
//!
//! Corruption is gone when it is repaired, or when any operation has made the corrupt data unnecessary.

use std::collections::BTreeMap;

use crashcheck_core::disk::Disk;
use seawall::{Digest, Entry, GroupId};
use seawall_format::snapshot::FileName;

use super::cost::Budget;
use super::disks::SEGMENT_BYTES;
use super::{Running, Scenario};
use crate::options::CHUNK;
use crate::oracle::{State, What};
use crate::simulator::step::probe::SnapshotHarm;
use crate::simulator::step::{Member, Size};
use crate::violation::{Judged, must};

/// What is corrupt on every disk.
#[derive(Clone, Default)]
pub(super) struct Damage {
    entries: BTreeMap<GroupId, CorruptBatch>,
    /// The snapshot, and the content of its corrupt chunk unless it is the manifest that is corrupt.
    snapshots: BTreeMap<GroupId, (Digest, Option<Vec<u8>>)>,
    /// Whether anything was corrupted so far. Corrupt bytes that are no longer needed may stay on disk.
    pub ever: bool,
    /// The total length of the segments and chunks that were corrupted so far.
    pub file_bytes: u64,
}

/// The corrupt entries of a group. They are from one batch, and so in one segment.
#[derive(Clone)]
struct CorruptBatch {
    live: Vec<Entry>,
    /// How many were corrupted, including those that are obsolete now.
    count: usize,
}

impl Damage {
    pub(super) fn blocks(&self, group: GroupId) -> bool {
        self.entries.contains_key(&group) || self.snapshots.contains_key(&group)
    }

    pub(super) fn blocks_any(&self) -> bool {
        !self.entries.is_empty() || self.has_snapshots()
    }

    pub(super) fn has_snapshots(&self) -> bool {
        !self.snapshots.is_empty()
    }

    /// Returns the corruption that still affects a later state.
    pub(super) fn left_in(&self, state: &State) -> Self {
        let mut left = self.clone();
        left.entries.retain(|id, batch| {
            let present = |entry: &Entry| state.groups.get(id)?.entries.get(&entry.id.index);
            batch.live.retain(|entry| present(entry) == Some(entry));
            !batch.live.is_empty()
        });
        let current = |id: &GroupId| state.groups.get(id)?.snapshot.as_ref()?.digest;
        left.snapshots.retain(|id, (digest, _)| current(id) == Some(*digest));
        left
    }
}

/// Inverts the byte at each of the offsets that `places` finds in a file.
fn invert(disk: &Disk, path: &str, places: impl Fn(&[u8]) -> Vec<usize>) -> Judged {
    let bytes = must("read", disk.read(path))?;
    let flip = |at: usize| must("corrupt", disk.corrupt(path, at as u64, &[!bytes[at]]));
    places(&bytes).into_iter().try_for_each(flip)
}

impl Scenario {
    /// Corrupts the manifest or the last chunk of a group's snapshot, while the store is closed.
    pub(super) fn corrupt_snapshot(&mut self, harm: SnapshotHarm) -> Judged {
        let snapshot =
            self.fork.state().groups[&self.selected].snapshot.as_ref().expect("the step published one");
        let digest = snapshot.digest.expect("the engine returned it");
        let chunk = snapshot.content.chunks(CHUNK).next_back();
        let chunk = chunk.filter(|_| harm != SnapshotHarm::Manifest);
        let name = chunk.map_or(FileName::Manifest(digest), |chunk| FileName::Chunk(Digest::of(chunk)));
        for dir in &self.disks.dirs {
            let disk = &self.disks.disk;
            let path = format!("{dir}/{}", name.path());
            match harm {
                SnapshotHarm::MissingChunk => must("remove", disk.remove(&path))?,
                // An open does not read chunks, so the first read must find this.
                SnapshotHarm::Chunk => invert(disk, &path, |bytes| vec![bytes.len() - 1])?,
                SnapshotHarm::Manifest => invert(disk, &path, |bytes| vec![bytes.len() / 2])?,
            }
        }
        self.damage.snapshots.insert(self.selected, (digest, chunk.map(<[u8]>::to_vec)));
        self.damage.ever = true;
        self.damage.file_bytes += chunk.map_or(0, |chunk| chunk.len() as u64);
        Ok(())
    }
}

impl Running<'_> {
    /// Gives the group an intact snapshot on every disk, for [`Scenario::corrupt_snapshot`].
    pub(super) fn prepare_snapshot_damage(&mut self, id: GroupId) -> Judged {
        if self.group(id).snapshot.is_none() || self.scenario.damage.snapshots.contains_key(&id) {
            self.publish(id, Size::Text, false)?;
        }
        self.resync()
    }

    /// Appends a batch, seals it and corrupts it. If a mirror member keeps an intact copy, nothing is lost.
    pub(super) fn corrupt_entries(
        &mut self,
        id: GroupId,
        count: u8,
        spared: Option<Member>,
        scrub: bool,
    ) -> Judged {
        if self.scenario.damage.blocks(id) {
            return Ok(());
        }
        let acts = self.next_entries(id, &vec![Size::Small; count.clamp(1, 6).into()]);
        self.submit(&acts)?;
        self.seal()?;
        self.resync()?;
        let entry = |what| if let What::Append(entry) = what { Some(entry) } else { None };
        let entries: Vec<Entry> = acts.into_iter().filter_map(|act| entry(act.what)).collect();
        let disk = &self.scenario.disks.disk;
        let dirs = &self.scenario.disks.dirs;
        let spared = spared.filter(|_| dirs.len() == 2).map(|member| member as usize);
        for (_, dir) in dirs.iter().enumerate().filter(|(member, _)| Some(*member) != spared) {
            // The newest segment is the empty one that the seal began.
            let names = must("list", disk.list(dir))?;
            let sealed =
                names.iter().rev().filter(|name| name.ends_with(".seg")).nth(1).expect("it was sealed");
            invert(disk, &format!("{dir}/{sealed}"), |bytes| {
                let is_payload =
                    |at: &usize| entries.iter().any(|entry| bytes[*at..].starts_with(&entry.data));
                (0..bytes.len()).filter(|at| bytes[*at] == b'#').filter(is_payload).collect()
            })?;
        }
        self.scenario.damage.ever = true;
        self.scenario.damage.file_bytes += SEGMENT_BYTES;
        if spared.is_some() {
            return self.compare().and_then(|()| self.resync());
        }
        self.scenario.damage.entries.insert(id, CorruptBatch { count: entries.len(), live: entries });
        // Without a scrub, the read that follows every step must find it.
        if scrub { self.scrub() } else { Ok(()) }
    }

    /// Gives the group a peer's copy of its corrupt entries and chunk. A manifest cannot be repaired this way.
    pub(super) fn repair(&mut self, id: GroupId) -> Judged {
        let engine = self.engine;
        if let Some(CorruptBatch { live, count }) = self.scenario.damage.entries.remove(&id) {
            let payload = live.iter().map(|entry| entry.data.len() as u64).sum();
            let budget = Budget::repair(payload, live.len() < count, self.state().groups.len());
            must("repair_range", self.metered(budget, || engine.repair_range(id, &live))?)?;
        }
        if let Some((_, Some(chunk))) = self.scenario.damage.snapshots.get(&id).cloned() {
            let budget = Budget::snapshot(chunk.len() as u64);
            must("repair_chunk", self.metered(budget, || engine.repair_chunk(id, &chunk))?)?;
            self.scenario.damage.snapshots.remove(&id);
        }
        Ok(())
    }
}
