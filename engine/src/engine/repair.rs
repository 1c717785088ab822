//! Repair of corrupt entries and snapshot chunks with copies from a peer.
//!
//! A group is unblocked as soon as its data verifies again, whichever call made it so.

use std::collections::{BTreeMap, BTreeSet};

use seawall_format::segment::file_name;
use seawall_format::types::{Digest, Entry, GroupId, SegmentId, SnapshotOwner};

use super::rebuild::Offers;
use super::submitted::EntrySource;
use super::{RawEngine, Shared};
use crate::log::repair::{Need, Patch, Proof, Tables};
use crate::metadata::audit_log::{Act, Event};
use crate::metadata::quarantine::{self, Contents, Step};
use crate::recovery;
use crate::snapshot::builder::SnapshotBuilder;
use crate::snapshot::{DIR as SNAPSHOTS, collect, judged};
use crate::state::index::Location;
use crate::sync::lock;
use crate::types::error::{Error, Result};
use crate::types::report::{Lost, RecoveryReport, Repair};

/// The corrupt entries among those that were offered.
#[derive(Default)]
struct RepairPlan<'a> {
    /// Those of sealed segments, by segment and offset.
    patches: BTreeMap<SegmentId, BTreeMap<u32, Patch<'a>>>,
    /// Those that have no place to be patched into, by segment.
    rebuilds: BTreeMap<SegmentId, Offers<'a>>,
    /// Whether one is in the active segment, which must be sealed first.
    needs_seal: bool,
    /// Why an entry was refused. Later ones were not examined.
    refusal: Option<Error>,
}

impl RawEngine {
    pub(crate) fn repair(&self, group: GroupId, entry: &Entry) -> Result<bool> {
        self.repair_all(&[(group, entry)]).map(|repaired| repaired > 0)
    }

    pub(crate) fn repair_range(&self, group: GroupId, entries: &[Entry]) -> Result<u64> {
        self.repair_all(&Vec::from_iter(entries.iter().map(|entry| (group, entry))))
    }

    pub(crate) fn repair_all(&self, entries: &[(GroupId, &Entry)]) -> Result<u64> {
        self.repair_with(entries, Proof::Checksum)
    }

    pub(crate) fn repair_with(&self, entries: &[(GroupId, &Entry)], proof: Proof) -> Result<u64> {
        let repaired = crate::sync::unwound(|| self.repair_entries(entries, proof));
        let repaired = repaired.unwrap_or_else(|e| Err(Error::io("repair", "a segment")(e)));
        match &repaired {
            Ok(_) => self.shared.expire_findings(),
            Err(e) => {
                self.shared.poison_on(e);
                // The repair may have been the first to read a corrupt entry.
                entries.iter().for_each(|(group, entry)| self.shared.recheck_entry(*group, entry.id.index));
            }
        }
        repaired
    }

    fn repair_entries(&self, entries: &[(GroupId, &Entry)], proof: Proof) -> Result<u64> {
        let (shared, mut repaired) = (&self.shared, 0);
        loop {
            let replace_lock = shared.segments.exclude_merges()?;
            shared.check_writable()?;
            let mut plan = self.plan(entries, proof);
            if plan.needs_seal {
                drop(replace_lock);
                shared.seal()?;
                continue;
            }
            let mut patched = BTreeMap::new();
            for (segment, patches) in plan.patches {
                let patches: Vec<_> = patches.into_values().collect();
                let offers: Offers<'_> =
                    patches.iter().map(|it| ((it.group, it.entry.id.index), it.entry)).collect();
                // A patch copies one mirror member's file over both, but a rebuild reads each entry from either.
                if shared.may_copies_differ(segment) {
                    plan.rebuilds.entry(segment).or_default().extend(offers);
                    continue;
                }
                let replaced = shared.segments.repair(&replace_lock, &shared.audit_log, segment, &patches);
                // Poisoned before another repair or a merge can build on the files.
                if replaced.inspect_err(|e| shared.poison_on(e))? {
                    offers.keys().for_each(|(group, index)| shared.forget_lost_entry(*group, *index));
                    repaired += patches.len() as u64;
                    patched.insert(segment, offers);
                }
            }
            drop(replace_lock);
            let mut refusal = None;
            for (segment, offers) in &plan.rebuilds {
                let rebuilt = shared.rebuild(*segment, offers, proof)?;
                repaired += rebuilt.entries.iter().filter(|key| offers.contains_key(key)).count() as u64;
                refusal = refusal.or(rebuilt.refusal);
                patched.remove(segment);
            }
            failpoint!(StaleDescription | RepairNotCompressed, patched.clear());
            for (segment, offers) in &patched {
                shared.try_rebuild(*segment, offers)?;
            }
            return refusal.or(plan.refusal).map_or(Ok(repaired), Err);
        }
    }

    pub(crate) fn repair_locally(&self) -> Result<Vec<Lost>> {
        let mut segments = BTreeSet::new();
        for lost in self.lost() {
            let Lost::Entries { group, from, to, .. } = lost else { continue };
            let catalog = self.shared.segments.catalog();
            let segment = |index| {
                Some(match catalog.index.locate(group, seawall_format::types::Index(index))? {
                    Location::Sealed(_, segment, _) => segment,
                    Location::Active(..) => catalog.active,
                })
            };
            segments.extend((from.0..=to.0).filter_map(segment));
        }
        if segments.contains(&{ self.shared.segments.catalog().active }) {
            self.shared.seal()?;
        }
        for id in &segments {
            let originals = self.shared.originals(*id).unwrap_or_default();
            let offers = originals.iter().map(|(group, entry)| ((*group, entry.id.index), entry));
            self.shared.try_rebuild(*id, &offers.collect())?;
        }
        for group in self.lost().iter().filter_map(Lost::group).collect::<BTreeSet<_>>() {
            self.compact_corrupt_entries(group)?;
        }
        segments.iter().try_for_each(|id| self.shared.try_rebuild(*id, &Offers::new()).map(drop))?;
        self.shared.expire_findings();
        Ok(self.lost())
    }

    /// Compacts a group up to the last corrupt entry that its snapshot covers, if that snapshot is intact.
    pub(crate) fn compact_corrupt_entries(&self, group: GroupId) -> Result<()> {
        let status = self.group(group)?;
        let Some(snapshot) = status.snapshot else { return Ok(()) };
        let covered = |lost: &Lost| match lost {
            Lost::Entries { from, to, .. } if *from <= snapshot.id.index => Some(snapshot.id.index.min(*to)),
            _ => None,
        };
        let Some(upto) = status.lost.iter().filter_map(covered).max() else { return Ok(()) };
        if snapshot.owner == SnapshotOwner::Owned {
            let read_all = |reader: crate::snapshot::reader::RawSnapshotReader| {
                reader
                    .chunks()
                    .iter()
                    .try_for_each(|chunk| reader.read_chunk(chunk).map(drop).map_err(Error::from))
            };
            match self.snapshot_reader(group).and_then(read_all) {
                Err(Error::Snapshot { fault }) if fault.corrupt_file().is_some() => return Ok(()),
                read => read?,
            }
        }
        self.compact_prefix(group, upto)
    }

    /// Rebuilds the segments in which an open saw corruption, and updates its report with the entries that this repairs.
    pub(super) fn finish_repairs(&self, damaged: &[SegmentId], report: &mut RecoveryReport) -> Result<()> {
        for id in damaged {
            let mut rebuilt = self.shared.try_rebuild(*id, &Offers::new())?;
            rebuilt.quarantined.retain(|copy| !report.quarantined.contains(copy));
            report.quarantined.append(&mut rebuilt.quarantined);
            if !rebuilt.entries.is_empty() {
                report
                    .repaired
                    .push(Repair { file: file_name(*id), what: "entries, from a duplicate of their batch" });
                report.lost.retain(|lost| !matches!(lost, Lost::Entries { .. }));
                report
                    .lost
                    .extend(self.lost().into_iter().filter(|lost| matches!(lost, Lost::Entries { .. })));
            }
        }
        Ok(())
    }

    fn plan<'a>(&self, entries: &[(GroupId, &'a Entry)], proof: Proof) -> RepairPlan<'a> {
        let (mut plan, mut tables) = (RepairPlan::default(), Tables::default());
        let examined = entries.iter().try_for_each(|&(group, entry)| {
            let source = self.shared.source(group, entry.id.index)?;
            let EntrySource::Disk(reader, location) = source else { return Ok(()) };
            let codec = self.shared.compressor.codec();
            let need = self.shared.segments.examine(&reader, &location, entry, proof, codec, &mut tables)?;
            // A segment is in the index as sealed before its rotation has ended.
            let sealed = match location {
                Location::Sealed(_, id, _) if id < self.shared.segments.catalog().active => Some(id),
                _ => None,
            };
            match (need, sealed) {
                (Need::Nothing, _) => self.shared.forget_lost_entry(group, entry.id.index),
                (Need::Patch(patch), Some(id)) => {
                    drop(plan.patches.entry(id).or_default().insert(patch.at.offset, patch))
                }
                (Need::Rebuild, Some(id)) => {
                    plan.rebuilds.entry(id).or_default().insert((group, entry.id.index), entry);
                }
                (_, None) => plan.needs_seal = true,
            }
            Ok(())
        });
        RepairPlan { refusal: examined.err(), ..plan }
    }

    pub(crate) fn repair_chunk(&self, group: GroupId, raw: &[u8]) -> Result<bool> {
        let repaired =
            self.restore_chunk(group, raw).and_then(|done| self.shared.recheck_snapshots().map(|()| done));
        repaired.inspect_err(|e| self.shared.poison_on(e))
    }

    fn restore_chunk(&self, group: GroupId, raw: &[u8]) -> Result<bool> {
        let shared = &self.shared;
        shared.check_writable()?;
        let reader = shared.open_snapshot(group)?;
        let hash = Digest::of(raw);
        let part = reader.chunks().iter().find(|part| part.hash == hash).copied();
        let why = "no chunk of the group's snapshot has these bytes";
        let part = part.ok_or(Error::RepairMismatch { group, offered: reader.id(), why })?;
        let read = judged(reader.read_chunk(&part)).map_err(Error::io("read", SNAPSHOTS))?;
        let Err(fault) = read else { return Ok(false) };
        let vfs = shared.segments.vfs.clone();
        let path = fault.file();
        quarantine::retire(&vfs, path, Step::Replace, Contents::Needed)?;
        let event = Event::new(Act::RestoredChunk, path, 0..u64::from(part.raw_len));
        shared.audit_log.note(Event { group, ..event })?;
        let spec = reader.spec().clone();
        let builder = SnapshotBuilder::new(vfs, spec, None, part.raw_len.max(1), shared.snapshots.clone());
        builder.and_then(|builder| builder.restore(raw)).map_err(Error::space("repairing a chunk", path))?;
        lock(&shared.suspect_chunks).remove(&hash);
        Ok(true)
    }
}

impl Shared {
    /// Unblocks the groups whose snapshots are intact again. Chunks are shared, so any snapshot that is written or
    /// received may have replaced the corrupt file of another.
    pub(super) fn recheck_snapshots(&self) -> Result<()> {
        let (vfs, shape) = (&self.segments.vfs, &self.segments.shape);
        let blocked = self.queue.read(|state| {
            let is_snapshot = |lost: &&Lost| matches!(lost, Lost::SnapshotPointer { .. });
            let before: BTreeSet<Lost> = state.losses.all().iter().filter(is_snapshot).cloned().collect();
            let ids = before.iter().filter_map(Lost::group);
            let groups = ids.filter_map(|id| Some((id, state.groups.get(id)?.state.clone()))).collect();
            (!before.is_empty() && state.poison.is_none()).then_some((before, groups))
        });
        let Some((before, groups)) = blocked else { return Ok(()) };
        let suspects = lock(&self.suspect_chunks).clone();
        let left = recovery::check_snapshots(vfs, shape, &groups, true, &mut Vec::new())?;
        let (corrupt, intact) = recovery::check_chunks(vfs, shape, &groups, &suspects)?;
        let left: BTreeSet<Lost> = left.into_iter().chain(corrupt).collect();
        lock(&self.suspect_chunks).retain(|hash| !intact.contains(hash));
        collect::reload(vfs, &shape.identity, &self.snapshots).map_err(Error::io("sweep", SNAPSHOTS))?;
        let is_still_lost = |lost: &Lost| !before.contains(lost) || left.contains(lost);
        self.queue.update_losses(|losses, _, _| losses.retain(is_still_lost));
        Ok(())
    }

    /// As [`Shared::recheck_snapshots`], after a call that has succeeded whatever this finds.
    pub(crate) fn try_recheck_snapshots(&self) {
        if let Err(e) = self.recheck_snapshots() {
            tracing::warn!(%e, "corrupt snapshots were not checked again");
        }
    }
}
