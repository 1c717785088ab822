//! Corruption in a scenario: injecting it, tracking what is left of it, and repairing it.
//!
//! Corruption is gone when it is repaired, or when any operation has made the corrupt data unnecessary.

use std::collections::BTreeMap;

use seawall::vfs::mem::MemVfs;
use seawall::vfs::{Access, Vfs, write_all_at};
use seawall::{Digest, Entry, GroupId};
use seawall_format::snapshot::FileName;

use super::cost::Budget;
use super::run::{Session, World};
use super::{Checked, Step, must};
use seawall_check::options::open_options;
use seawall_check::oracle::{State, What};

/// What is corrupt on every disk.
#[derive(Clone, Default)]
pub(super) struct Damage {
    /// The entries of a group are from one batch, and so in one segment.
    entries: BTreeMap<GroupId, Vec<Entry>>,
    /// The snapshot, and the content of its corrupt chunk unless it is the manifest that is corrupt.
    snapshots: BTreeMap<GroupId, (Digest, Option<Vec<u8>>)>,
    /// Whether anything was corrupted so far. Corrupt bytes that are no longer needed may stay on disk.
    pub ever: bool,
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
        left.entries.retain(|id, entries| {
            let present = |entry: &Entry| state.groups.get(id)?.entries.get(&entry.id.index);
            entries.retain(|entry| present(entry) == Some(entry));
            !entries.is_empty()
        });
        let current = |id: &GroupId| state.groups.get(id)?.snapshot.as_ref()?.digest;
        left.snapshots.retain(|id, (digest, _)| current(id) == Some(*digest));
        left
    }
}

/// Inverts the byte at each of the offsets that `places` finds in a file.
fn invert(disk: &MemVfs, path: &str, places: impl Fn(&[u8]) -> Vec<usize>) -> Checked {
    let (bytes, file) =
        (must("read", disk.read(path))?, must("open", Vfs::open(disk, path, Access::ReadWrite))?);
    let flip = |at: usize| must("write", write_all_at::<MemVfs>(&file, &[!bytes[at]], at as u64));
    places(&bytes).into_iter().try_for_each(flip)
}

impl<V: Vfs> World<V> {
    /// Corrupts the manifest or the last chunk of a group's snapshot, while the store is closed.
    pub(super) fn corrupt_snapshot(&mut self, step: Step) -> Checked {
        let snapshot = self.state.groups[&step.group()].snapshot.as_ref().expect("the step published one");
        let digest = snapshot.digest.expect("the engine returned it");
        let chunk = snapshot.content.chunks(open_options().chunk_bytes as usize).next_back();
        let chunk = chunk.filter(|_| step.variant().is_multiple_of(3));
        let path_of = |chunk| FileName::Chunk(Digest::of(chunk)).path();
        for disk in &self.disks.all {
            match chunk {
                Some(chunk) if step.variant().is_multiple_of(2) => {
                    must("remove", disk.remove(&path_of(chunk)))?
                }
                // An open does not read chunks, so the first read must find this.
                Some(chunk) => invert(disk, &path_of(chunk), |bytes| vec![bytes.len() - 1])?,
                None => invert(disk, &FileName::Manifest(digest).path(), |bytes| vec![bytes.len() / 2])?,
            }
        }
        self.damage.snapshots.insert(step.group(), (digest, chunk.map(<[u8]>::to_vec)));
        self.damage.ever = true;
        Ok(())
    }
}

impl<V: Vfs> Session<'_, V> {
    /// Gives the group an intact snapshot on every disk, for [`World::corrupt_snapshot`].
    pub(super) fn prepare_snapshot_damage(&mut self, id: GroupId) -> Checked {
        if self.group(id).snapshot.is_none() || self.world.damage.snapshots.contains_key(&id) {
            self.publish(id, 4)?;
        }
        self.resync()
    }

    /// Appends a batch, seals it and corrupts it. If a mirror member keeps an intact copy, nothing is lost.
    pub(super) fn corrupt_entries(&mut self, id: GroupId, variant: usize) -> Checked {
        if self.world.damage.blocks(id) {
            return Ok(());
        }
        let acts = self.next_entries(id, &[80; 6][..1 + variant % 6]);
        self.submit(&acts)?;
        self.seal()?;
        self.resync()?;
        let entry = |what| if let What::Append(entry) = what { Some(entry) } else { None };
        let entries: Vec<Entry> = acts.into_iter().filter_map(|act| entry(act.what)).collect();
        let all = &self.world.disks.all;
        let spared = Some(variant / 6 % 4).filter(|member| all.len() == 2 && *member < 2);
        for (_, disk) in all.iter().enumerate().filter(|(member, _)| Some(*member) != spared) {
            // The newest segment is the empty one that the seal began.
            let names = must("list", disk.list(""))?;
            let sealed =
                names.iter().rev().filter(|name| name.ends_with(".seg")).nth(1).expect("it was sealed");
            invert(disk, sealed, |bytes| {
                let is_payload =
                    |at: &usize| entries.iter().any(|entry| bytes[*at..].starts_with(&entry.data));
                (0..bytes.len()).filter(|at| bytes[*at] == b'#').filter(is_payload).collect()
            })?;
        }
        self.world.damage.ever = true;
        if spared.is_some() {
            return self.compare().and_then(|()| self.resync());
        }
        self.world.damage.entries.insert(id, entries);
        // Without a scrub, the read that follows every step must find it.
        if variant < 48 { self.scrub() } else { Ok(()) }
    }

    /// Gives the group a peer's copy of its corrupt entries and chunk. A manifest cannot be repaired this way.
    pub(super) fn repair(&mut self, id: GroupId) -> Checked {
        let engine = self.engine;
        if let Some(entries) = self.world.damage.entries.remove(&id) {
            let budget = Budget::repair(entries.iter().map(|entry| entry.data.len() as u64).sum());
            must("repair_range", self.metered(budget, || engine.repair_range(id, &entries)))?;
        }
        if let Some((_, Some(chunk))) = self.world.damage.snapshots.get(&id).cloned() {
            let budget = Budget::snapshot(chunk.len() as u64);
            must("repair_chunk", self.metered(budget, || engine.repair_chunk(id, &chunk)))?;
            self.world.damage.snapshots.remove(&id);
        }
        Ok(())
    }
}
