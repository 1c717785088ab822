//! The first step of recovery: reads a store's directory into [`Facts`], without interpreting them.
//!
//! Nothing here writes, and a read error is never treated as the end of a file. Of most sealed segments only
//! the header, trailer and run table are read. Frames are scanned if a segment has no valid footer or if the
//! final state must be replayed from them. Payloads are verified in segments that are known to hold corrupt
//! entries.

use std::io;
use std::sync::Arc;

use seawall_format::control::{self};
use seawall_format::envelope::DictionaryTag;
use seawall_format::layout::Field;
use seawall_format::legacy::Checksums;
use seawall_format::log_manifest::LogManifest;
use seawall_format::record::Item;
use seawall_format::segment::{Header, HeaderFact, Trailer, TrailerBytes, file_name, is_spare, parse_name};
use seawall_format::timeline::{Comparison, Stamp, UNKNOWN, compare_ids};
use seawall_format::types::{Epoch, Position, SegmentId, Shape};

use super::scan::{Hints, Scan};
use crate::log::file_cache::{CachedFile, FileCache};
use crate::log::repair;
use crate::metadata::audit_log::{self, Evidence, Findings};
use crate::metadata::highwater::{self, HighWater};
use crate::metadata::identity;
use crate::metadata::peer_files;
use crate::metadata::quarantine;
use crate::snapshot::DIR as SNAPSHOTS;
use crate::types::error::{Error, Result};
use crate::types::report::Misread;
use crate::vfs::{Access, DynFile, DynVfs, File, read_checked, read_or_fill};

mod duplicates;
pub(crate) mod junctions;
pub(crate) mod omitted;
mod segment;

pub(crate) use segment::{FooterFact, read_header, scan_with};
pub use segment::{SegmentFact, look};

/// What was found in a store's directory.
#[derive(Default)]
pub(crate) struct Facts {
    /// The segments, ascending.
    pub segments: Vec<SegmentFact>,
    /// The name and length of each usable preallocated segment.
    pub preallocated: Vec<(String, u64)>,
    /// Files to remove: unusable spares, and the temporary file of an interrupted repair or segment rewrite.
    pub stunted: Vec<String>,
    /// The name and length of each spare with holes. A sparse file reserves no space.
    pub sparse: Vec<(String, u64)>,
    /// The highest segment whose header was found in a spare or in a lower segment's file; 0 if none.
    pub stray: SegmentId,
    /// File names that are not part of a store.
    pub unknown: Vec<String>,
    /// Whether the snapshot directory exists.
    pub has_snapshots: bool,
    pub has_peer_files: bool,
    /// Whether the directory is a mirror member.
    pub is_mirror_member: bool,
    /// Whether the directory is a backup (a checkpoint).
    pub is_backup: bool,
    /// The newest epoch in any header.
    pub epoch: Epoch,
    /// The contents of the high-water file; `None` if it is missing or corrupt.
    pub high: Option<HighWater>,
    /// The stamp of the open that wrote that.
    pub high_stamp: Stamp,
    /// The last open of this store that the guard file records.
    pub guarded_epoch: Option<Epoch>,
    /// The audit log.
    pub evidence: Evidence,
    /// Transient misreads of the high-water file and the audit log.
    pub misread: Vec<Misread>,
}

impl Facts {
    /// The newest audit event that the high-water file records.
    #[must_use]
    pub(crate) fn audit_log_reached(&self) -> u64 {
        self.high.map_or(0, |high| high.evidence)
    }

    /// The files that were found corrupt, and that an open therefore verifies.
    pub(crate) fn findings(&self) -> Findings {
        Findings::of(&self.evidence, self.audit_log_reached())
    }

    /// The dictionary tag of each segment that has one.
    pub(crate) fn dictionary_tags(&self) -> impl Iterator<Item = DictionaryTag> {
        let of_footers = self.segments.iter().filter_map(|fact| Some(fact.footer.as_ref()?.dictionary_tag));
        let of_frames = self.segments.iter().filter_map(|fact| Some(fact.scan.as_ref()?.dictionary_tag));
        of_footers.chain(of_frames).filter(|tag| *tag != DictionaryTag::NONE)
    }

    /// Every place where a first read returned wrong bytes.
    pub(crate) fn misread(&self) -> impl Iterator<Item = Misread> {
        let of_segments = self.segments.iter().flat_map(|fact| {
            let places = fact.misread.iter().chain(fact.scan.iter().flat_map(|scan| &scan.misread));
            places.map(|offset| Misread { file: file_name(fact.id), offset: *offset })
        });
        self.misread.iter().cloned().chain(of_segments)
    }
}

/// The facts of a store, and its segment files for further reads.
pub(crate) struct StoreScan {
    pub cache: Arc<FileCache>,
    /// The file of each segment, in the order of `facts.segments`.
    pub files: Vec<Arc<CachedFile>>,
    pub facts: Facts,
}

impl StoreScan {
    pub(crate) fn file(&self, at: usize) -> Result<Arc<DynFile>> {
        self.files[at].open().map_err(Error::io("open", self.files[at].path()))
    }

    /// Rescans a segment whose scan stopped before its successor's cut. The cut is a durable watermark too,
    /// and may be the only one that covers the last frame once the high-water file has moved on.
    fn walk_to_cuts(&mut self, shape: &Shape) -> Result<()> {
        for at in 1..self.files.len() {
            let (fact, next) = (&self.facts.segments[at - 1], self.facts.segments[at].header);
            let (Some(scan), HeaderFact::Ours(next)) = (&fact.scan, next) else { continue };
            if next.previous == fact.id && !next.is_merged() && scan.position < next.cut {
                let (file, fact) = (self.file(at - 1)?, &mut self.facts.segments[at - 1]);
                fact.known_durable = fact.known_durable.max(next.cut);
                fact.scan = fact.walk(&*file, shape)?;
            }
        }
        Ok(())
    }

    /// Rescans, past the page cache, each segment that has lost both its footer and its successor. Nothing then shows where a
    /// recovery cut it, and a new footer must not cover a frame whose fsync had failed.
    fn rescan_without_cut(&mut self, shape: &Shape) -> Result<()> {
        let newest = self.facts.segments.iter().rposition(is_complete).unwrap_or(0);
        for at in 0..newest {
            let fact = &self.facts.segments[at];
            let next = self.facts.segments[at + 1].known_header();
            if fact.scan.is_some() && next.is_none_or(|next| next.previous != fact.id || next.is_merged()) {
                let file = self.file(at)?;
                file.forget(0, fact.len);
                self.facts.segments[at].scan = fact.walk(&*file, shape)?;
            }
        }
        Ok(())
    }

    /// Rescans the segment that the high-water file refers to with the record headers in that file, if a gap needs them.
    fn identify_tail(&mut self, recent: Option<(Position, Vec<Item>)>, shape: &Shape) -> Result<()> {
        let Some(high) = self.facts.high else { return Ok(()) };
        let has_unidentified = |scan: &Scan| scan.gaps.iter().any(|gap| !gap.unidentified.is_empty());
        let is_needy =
            |fact: &SegmentFact| fact.id == high.segment && fact.scan.as_ref().is_some_and(has_unidentified);
        let Some(at) = self.facts.segments.iter().position(is_needy) else { return Ok(()) };
        let file = self.file(at)?;
        let fact = &mut self.facts.segments[at];
        fact.recent = match compare_ids(fact.stamp().timeline, self.facts.high_stamp.timeline) {
            // A high-water file of an abandoned past would put its own names on this past's destroyed frames.
            Comparison::Forked | Comparison::Ahead => None,
            // An earlier release has no ids, and the file's store and segment number must then suffice.
            Comparison::Same | Comparison::Behind | Comparison::Unknown => recent,
        };
        fact.scan = fact.walk(&*file, shape)?;
        Ok(())
    }

    /// Rescans the last segment of an epoch with a durable watermark from outside the store. The result is used only if it
    /// identifies all records up to there. Otherwise the store may as well be an old copy.
    pub(crate) fn raise_watermark(&mut self, epoch: Epoch, watermark: Position, shape: &Shape) -> Result<()> {
        let Some(at) = self.facts.segments.iter().rposition(is_complete) else { return Ok(()) };
        let file = self.file(at)?;
        let fact = &mut self.facts.segments[at];
        let Some(end) =
            fact.scan.as_ref().filter(|scan| scan.header.epoch == epoch).map(|scan| scan.position)
        else {
            return Ok(());
        };
        if end >= watermark {
            return Ok(());
        }
        let is_identified = |scan: &Scan| {
            let mut unidentified = scan.gaps.iter().flat_map(|gap| &gap.unidentified);
            scan.position >= watermark && unidentified.all(|range| range.end <= end.next())
        };
        if let Some(scan) = fact.walk_to(&*file, shape, watermark)?.filter(is_identified) {
            fact.known_durable = watermark;
            fact.scan = Some(scan);
        }
        Ok(())
    }

    /// Scans the sealed segments whose footers leave open whether entries were replaced, if no log manifest says so.
    fn read_hints(&mut self, shape: &Shape) -> Result<()> {
        for at in junctions::segments_to_scan(&self.facts.segments) {
            let file = self.file(at)?;
            let fact = &mut self.facts.segments[at];
            let scan = fact.walk_to(&*file, shape, fact.end().unwrap_or_default())?;
            fact.hints = scan.map(|scan| Hints::of(&scan).into());
        }
        Ok(())
    }

    /// Searches each segment that lacks the stamp of its timeline for a copy.
    fn read_missing_stamps(&mut self, shape: &Shape) -> Result<()> {
        let Some(newest) = self.facts.segments.iter().rposition(is_complete) else { return Ok(()) };
        let fact = &self.facts.segments[newest];
        let Some(lineage) = fact.manifest().map(|it| it.lineage.without_segments()) else {
            // A state without groups has no manifest, and so no second stamp.
            let has_no_groups =
                |scan: &&Scan| scan.state_header.as_ref().is_some_and(|it| it.groups.is_empty());
            if let Some(scan) = fact.scan.as_ref().filter(has_no_groups)
                && fact.stamp.timeline == UNKNOWN
            {
                self.facts.segments[newest].stamp =
                    fact.find_stamp(&*self.file(newest)?, &scan.header, shape)?;
            }
            return Ok(());
        };
        for at in 0..newest {
            let fact = &self.facts.segments[at];
            let header = fact.known_header().or(fact.scan.as_ref().map(|scan| &scan.header)).copied();
            let should_have_stamp =
                |header: &Header| lineage.timeline(header.epoch).is_some_and(|it| it.id != UNKNOWN);
            // An earlier release may have rewritten it.
            let is_rewritten = matches!(fact.header, HeaderFact::Ours(header) if header.is_merged());
            if let Some(header) = header.filter(should_have_stamp)
                && fact.stamp().timeline == UNKNOWN
                && !is_rewritten
            {
                self.facts.segments[at].stamp = fact.find_stamp(&*self.file(at)?, &header, shape)?;
            }
        }
        Ok(())
    }

    /// Reads the final state of sealed segments, from the footer or by replay, from the newest down to the
    /// first in which the log can end. A segment whose state cannot be read is treated as unsealed.
    fn read_states(&mut self, shape: &Shape) -> Result<()> {
        for at in (0..self.files.len()).rev() {
            let trailer = self.facts.segments[at].footer.as_ref().map(|footer| footer.trailer);
            if let Some(trailer) = trailer {
                let (file, [_, _, part]) = (self.file(at)?, trailer.parts());
                let fact = &mut self.facts.segments[at];
                let mut misread = std::mem::take(&mut fact.misread);
                // All its frames were synced before the trailer.
                fact.known_durable = fact.known_durable.max(trailer.position);
                fact.state = if part.is_empty() {
                    fact.walk(&*file, shape)?.and_then(|scan| {
                        let state = scan.state_at(trailer.position);
                        failpoint!(SealedStateNotReplayed, let state = scan.state_at(scan.header.cut));
                        fact.manifest = scan.state_header.and_then(|header| header.manifest);
                        state.inspect(|_| misread.extend(scan.misread))
                    })
                } else {
                    let raw = read_checked(&*file, part, &mut misread, Option::is_some, || {
                        fact.encoded_state(&*file)
                    })?;
                    fact.manifest = raw.as_deref().and_then(LogManifest::of_state).map(Box::new);
                    raw.as_deref().and_then(control::decode)
                };
                fact.misread = misread;
                if fact.state.is_none() {
                    (fact.footer, fact.bad_footer) = (None, Some(trailer));
                    fact.corrupt_payloads.clear();
                    fact.scan = fact.walk(&*file, shape)?;
                }
            }
            if is_complete(&self.facts.segments[at]) {
                break;
            }
        }
        Ok(())
    }
}

/// Whether the log can end in a segment.
fn is_complete(fact: &SegmentFact) -> bool {
    fact.state.is_some() || fact.scan.as_ref().is_some_and(Scan::is_complete)
}

/// The store's other file names.
const OTHERS: [&str; 6] = [
    identity::NAME,
    identity::NEW_NAME,
    highwater::NAME,
    audit_log::NAME,
    quarantine::DIR,
    crate::vfs::os::SHARED,
];

/// The marker file of a backup.
pub(crate) const BACKUP: &str = "BACKUP";

/// Present at the root of a fresh volume, and ignored.
pub(crate) const LOST_AND_FOUND: &str = "lost+found";

/// Reads the facts of every file in the directory.
pub(crate) fn gather(vfs: &DynVfs, shape: &Shape, checksums: Checksums) -> Result<StoreScan> {
    let (cache, mut files) = (FileCache::accepting(vfs, checksums), Vec::new());
    let (mut in_high, mut in_audit_log) = <(Vec<u64>, Vec<u64>)>::default();
    let mut facts = Facts {
        // Read these before the segments: a concurrent writer may advance the high-water file.
        high: highwater::look(vfs, &shape.identity.store, &mut in_high)?,
        evidence: audit_log::look(vfs, &shape.identity.store, &mut in_audit_log)?,
        ..Facts::default()
    };
    let extras = facts.high.map(|high| highwater::extras(vfs, &shape.identity.store, &high));
    let extras = extras.transpose()?.unwrap_or_default();
    facts.high_stamp = extras.stamp;
    facts.misread.extend(Misread::all(highwater::NAME, &in_high));
    facts.misread.extend(Misread::all(audit_log::NAME, &in_audit_log));
    let findings = facts.findings();
    failpoint!(FindingForgotten, let findings = Findings::default());
    let names = vfs.list("").map_err(Error::io("list", "."))?;
    let ids: Vec<_> = names.iter().filter_map(|name| parse_name(name)).collect();
    // Prefetch in batches: enough to overlap the reads, and few enough to stay in the file cache.
    for ids in ids.chunks(vfs.max_open_files().div_ceil(4)) {
        let some = ids.iter().map(|id| begin_scan(&cache, *id, shape)).collect::<Result<Vec<_>>>()?;
        for (&id, cached) in ids.iter().zip(some) {
            let own = facts.high.filter(|high| high.segment == id);
            let known_durable = own.map_or(Position(0), |high| high.position);
            let file = cached.open().map_err(Error::io("open", cached.path()))?;
            let fact =
                scan_with(&*file, id, shape, known_durable, findings.suspects(cached.path()), checksums)?;
            facts.epoch = fact.known_header().map_or(facts.epoch, |h| h.epoch.max(facts.epoch));
            // An unfinished file may be renamed to a higher number, but never to a lower one.
            if let HeaderFact::Recycled(from) = fact.header
                && from > id
            {
                facts.stray = facts.stray.max(from);
            }
            facts.segments.push(fact);
            files.push(cached);
        }
    }
    for name in names.into_iter().filter(|name| parse_name(name).is_none()) {
        if is_spare(&name) {
            scan_spare(vfs, name, shape, &mut facts)?;
        } else if name == repair::NEW_NAME || name == seawall_format::merged::NEW_NAME {
            facts.stunted.push(name);
        } else if name == SNAPSHOTS {
            facts.has_snapshots = true;
        } else if name == seawall_format::mirror::NAME {
            facts.is_mirror_member = true;
        } else if name == peer_files::STORES || name == peer_files::GROUPS {
            facts.has_peer_files = true;
        } else if name == BACKUP {
            facts.is_backup = true;
        } else if !OTHERS.contains(&name.as_str()) && name != LOST_AND_FOUND {
            facts.unknown.push(name);
        }
    }
    let mut look = StoreScan { cache, files, facts };
    look.walk_to_cuts(shape)?;
    look.read_states(shape)?;
    look.rescan_without_cut(shape)?;
    look.identify_tail(extras.recent, shape)?;
    look.complete_manifest(shape)?;
    look.read_hints(shape)?;
    look.read_missing_stamps(shape)?;
    Ok(look)
}

/// Opens a segment, and prefetches its header and trailer.
fn begin_scan(cache: &Arc<FileCache>, id: SegmentId, shape: &Shape) -> Result<Arc<CachedFile>> {
    let (name, unit) = (file_name(id), u64::from(shape.unit));
    let cached = cache.find(name.clone()).map_err(Error::io("open", &name))?;
    let file = cached.open().map_err(Error::io("open", &name))?;
    file.begin_read(0, unit);
    file.begin_read(file.len().map_err(Error::io("stat", &name))?.saturating_sub(unit), unit);
    Ok(cached)
}

/// The epoch in what may be a trailer at the end of a file.
fn claimed_epoch(file: &DynFile, name: &str, len: u64) -> Result<Option<Epoch>> {
    let mut raw = [0; TrailerBytes::LEN];
    let Some(at) = len.checked_sub(raw.len() as u64) else { return Ok(None) };
    read_or_fill(file, &mut raw, at).map_err(Error::io("read", name))?;
    Ok(Trailer::claimed_epoch(&raw))
}

/// Classifies a preallocated segment as usable, sparse or unusable.
fn scan_spare(vfs: &DynVfs, name: String, shape: &Shape, facts: &mut Facts) -> Result<()> {
    let file = match vfs.open(&name, Access::Read) {
        // Another user created it by running a command on the store. It cannot be used.
        Err(e) if e.kind() == io::ErrorKind::PermissionDenied => {
            facts.stunted.push(name);
            return Ok(());
        }
        file => file.map_err(Error::io("open", &name))?,
    };
    let len = file.len().map_err(Error::io("stat", &name))?;
    if let HeaderFact::Recycled(from) = read_header(&file, &name, len, SegmentId(0), shape)? {
        facts.stray = facts.stray.max(from);
    } else if claimed_epoch(&file, &name, len)? > Some(facts.epoch) {
        // Files were rolled back by hand, and this one has lost the header that would show it. If it became the same segment of
        // the same epoch again, its old footer would be valid, and hide the new frames.
        facts.stunted.push(name);
        return Ok(());
    }
    let has_hole = file.has_hole().map_err(Error::io("stat", &name))?;
    match (shape.has_length(len), has_hole) {
        (true, false) => facts.preallocated.push((name, len)),
        (true, true) => facts.sparse.push((name, len)),
        (false, _) => facts.stunted.push(name),
    }
    Ok(())
}
