//! Backups: a consistent view of a store's files as of one log position.
//!
//! A backup consists of the sealed segments, the frames of the newest segment, and the snapshots that
//! pointers refer to. It is validated by the same code as an open. This module never writes to the store, and
//! only a backup from [`Engine::backup`](crate::Engine::backup) pins the files that it needs.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use seawall_format::highwater::{FILE_LEN, SECOND_SLOT};
use seawall_format::history::History;
use seawall_format::legacy::Checksums;
use seawall_format::record::{Item, put_items};
use seawall_format::segment::{Seal, file_name, parse_name};
use seawall_format::snapshot::ChunkRef;
use seawall_format::timeline::Stamp;
use seawall_format::types::{Digest, Identity, Position, SegmentId, Shape};

use crate::inspect::identify;
use crate::metadata::audit_log;
use crate::metadata::highwater::{self, HighWater};
use crate::metadata::identity;
use crate::metadata::identity::IdentityFile;
use crate::recovery::facts::{Facts, SegmentFact, gather};
use crate::recovery::scan::Scan;
use crate::recovery::{self, View, owned};
use crate::sync::{Mutex, lock};
use crate::types::error::{Error, Observer, Result};
use crate::types::report::{Lost, RecoveryReport};
use crate::vfs::DynVfs;

mod check;
mod complete;
pub(crate) mod copy;
pub(crate) mod entries;
pub(crate) mod files;
pub(crate) mod member;
mod online;
mod point_in_time;
mod snapshots;
pub(crate) mod target;

#[doc(hidden)]
pub use files::BackupFile;
use files::{Files, Source};
#[doc(hidden)]
pub use point_in_time::{Bookmark, Continuity};
#[doc(hidden)]
pub use target::refuse_inside_store;

/// The most attempts at a backup while a writer in another process changes the files.
const ATTEMPTS: usize = 32;

/// The intended use of a directory that is written from a backup. A node that starts from an old state has
/// forgotten votes and entries, which can break Raft's safety.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// For storage and inspection. It holds the exact state, and a writable open fails with
    /// [`Error::IsBackup`].
    Checkpoint,
    /// To replace a node in a running cluster: a new [replacement](crate::CreateOptions::replacement) with
    /// the snapshots and the committed entries after them. It has no votes and none of the application's
    /// records, and catches up like any replacement.
    Replacement,
    /// To be started unchanged, including its votes. This is safe only if the node has not voted or
    /// acknowledged anything since the backup, or if no remaining node depends on that.
    Original,
}

/// The files of a store as of one position.
pub struct Backup {
    pub(crate) files: Files,
    pub(crate) shape: Shape,
    pub(crate) facts: Facts,
    /// Its report lists only losses that block single groups.
    pub(crate) view: View,
    caveat: Option<&'static str>,
    /// The last position that was certainly durable in the store.
    durable: Position,
    chunks: BTreeMap<Digest, ChunkRef>,
    /// Guards that keep the store's files from changing.
    pub(crate) pins: Vec<Arc<dyn Any + Send + Sync>>,
    /// Takes a newer backup of the same directory, whose files are not pinned.
    again: Option<Box<dyn Fn() -> Result<Self> + Send + Sync>>,
    /// The open store, which records the corruption that reading the backup finds.
    pub(crate) observer: Option<Observer>,
    /// For an open mirror, the same backup from each member, in case the first is corrupt.
    pub(crate) members: Option<Box<dyn Fn() -> Vec<Self> + Send + Sync>>,
    /// Whether another backup of the same mirror is tried if this one is corrupt.
    pub(crate) has_alternative: bool,
    /// The losses that copying has found, shared with the backups that retries use.
    found: Arc<Mutex<BTreeSet<Lost>>>,
}

/// Where a log ends.
#[derive(Clone, Copy)]
pub(crate) struct LogEnd {
    pub segment: SegmentId,
    /// The length of the segment's valid prefix.
    pub len: u64,
    pub position: Position,
}

/// What an open would find in a directory.
pub(crate) struct RecoveryPreview {
    facts: Facts,
    view: View,
    /// Whether more is lost than a peer can repair, so that a writable open would fail.
    is_broken: bool,
}

impl Backup {
    /// Takes a backup of the store or checkpoint in `dir`. It includes every write acknowledged before the
    /// call. If another process has the store open, read it through [`Backup::with_retries`]. A mirror member
    /// is refused, because it may be behind.
    ///
    /// Corruption that only blocks single groups is not an error here, so that the other groups can be
    /// [restored](Backup::write_to). [`Backup::lost`] lists it.
    pub fn of(dir: impl AsRef<Path>) -> Result<Self> {
        Self::of_directory(DynVfs::at(dir.as_ref()), false)
    }

    pub(crate) fn of_directory(vfs: DynVfs, accepts_member: bool) -> Result<Self> {
        let caveat = if accepts_member { member::caveat(&vfs)? } else { None };
        let identified = identify(&vfs)?;
        let mut before = String::new();
        let mut previous = None;
        let mut attempts = 1..ATTEMPTS;
        // A writer that rewrites segments can hide the same entries twice, so holes count only in a log that stands still.
        let losses =
            |it: &Self| Some((it.view.report.lost.clone(), it.view.has_holes().then(|| it.position())));
        loop {
            match Self::scan_unlocked(&vfs, &identified, false, accepts_member) {
                Ok(found) if found.view.report.lost.is_empty() || losses(&found) == previous => {
                    let again = move || Self::of_directory(vfs.clone(), accepts_member);
                    let caveat = crate::types::caveat::join(caveat, found.caveat);
                    return Ok(Self { again: Some(Box::new(again)), caveat, ..found });
                }
                // A writer may just have replaced that snapshot. A loss counts when two attempts in a row agree on it.
                Ok(found) if attempts.next().is_some() => previous = losses(&found),
                Ok(found) => return Err(lacks(&found.view.report)),
                // A spare's name can disappear twice in a row, so always retry an I/O error.
                Err(Error::Io { .. }) if attempts.next().is_some() => {}
                Err(e) if e.to_string() != before && attempts.next().is_some() => before = e.to_string(),
                Err(e) => return Err(e),
            }
        }
    }

    /// `is_backup` is set for files that are known never to change.
    fn scan_unlocked(
        vfs: &DynVfs,
        identified: &IdentityFile,
        is_backup: bool,
        accepts_member: bool,
    ) -> Result<Self> {
        let (shape, checksums) = (&identified.shape, identified.checksums());
        let found = look(vfs, shape, checksums)?;
        let RecoveryPreview { facts, view: View { newest, report, .. }, is_broken } = &found;
        if facts.is_mirror_member && !accepts_member {
            return Err(Error::OneSide);
        }
        // Frames that are appended during the scan make earlier ones look corrupt. In that case the log has
        // grown.
        if *is_broken && look(vfs, shape, checksums)?.view.report.position <= report.position {
            return Err(lacks(report));
        }
        let fact = &facts.segments[*newest];
        let len = match (&fact.footer, &fact.scan) {
            // Omit the footer, which names a successor.
            (Some(footer), _) if footer.trailer.seal != Seal::Closed => footer.trailer.cut.into(),
            (None, Some(scan)) => scan.offset.into(),
            _ => fact.len,
        };
        let end = LogEnd { segment: fact.id, len, position: report.position };
        let durable = report.maybe_acked.map_or(end.position, |maybe| maybe.above.min(end.position));
        let segments: Vec<_> = facts.segments.iter().map(|fact| fact.id).collect();
        // A backup normally ends exactly there already, and its newest segment need not be read again.
        let is_exact = (is_backup || facts.is_backup)
            && (segments.last(), fact.len) == (Some(&end.segment), end.len)
            && facts.high.is_some_and(|high| (high.segment, high.position) == (end.segment, end.position));
        let mut recent = History::default();
        fact.recent.iter().for_each(|(last, items)| recent.push(0, *last, &encoded(items)));
        let events = facts.audit_log_reached();
        // The backup gets a new high-water file, so its own report cannot show that the store had lost that.
        let caveat = report.doubt();
        let (source, known) = (Source::of(vfs), is_exact.then_some(found));
        Ok(Self {
            durable,
            caveat,
            ..Self::assemble(&source, segments.into_iter(), end, events, &recent, known)?
        })
    }

    /// Reconstructs a backup from its [files](Backup::files), and validates them as an open would.
    #[doc(hidden)]
    pub fn from_files(files: BTreeMap<String, BackupFile>) -> Result<Self> {
        let vfs = Files::from(files).as_vfs();
        Self::scan_unlocked(&vfs, &identify(&vfs)?, true, false)
    }

    /// Builds a backup from the segments up to `end` and the other files that a store needs. `recent` holds the
    /// frame headers from the store's high-water file, which may be all that identifies its last frames.
    /// `events` is the number of the store's newest audit event, without which a copy of an audit log that has lost its end
    /// would pass for a complete one. `known` is the result of scanning exactly these files, if the caller has it.
    pub(crate) fn assemble(
        source: &Source,
        segments: impl Iterator<Item = SegmentId>,
        end: LogEnd,
        events: u64,
        recent: &History,
        known: Option<RecoveryPreview>,
    ) -> Result<Self> {
        let mut files = Files::default();
        files.insert(identity::NAME, source.copy(identity::NAME, identity::FILE_LEN as u64)?);
        match source.copy(audit_log::NAME, audit_log::FILE_LEN) {
            Err(Error::Io { source, .. }) if source.kind() == ErrorKind::NotFound => {}
            copy => files.insert(audit_log::NAME, copy?),
        }
        for path in segments.filter(|id| *id < end.segment).map(file_name) {
            match source.file(&path) {
                // The scan below shows whether the log needs it.
                Err(Error::Io { source, .. }) if source.kind() == ErrorKind::NotFound => {}
                file => files.insert(&path, file?),
            }
        }
        let last = file_name(end.segment);
        files.insert(&last, source.file(&last)?.cut_at(end.len));
        let identified = identify(&files.as_vfs())?;
        let shape = identified.shape;
        let mut high = HighWater {
            segment: end.segment,
            position: end.position,
            evidence: events,
            ..HighWater::default()
        };
        files.insert(highwater::NAME, high_water(&high, recent, Stamp::default(), &shape));
        let RecoveryPreview { facts, mut view, .. } = known
            .map_or_else(|| look(&files.as_vfs(), &shape, identified.checksums()), Ok)?
            .ending_at(end.position)?;
        identified.check_dictionary(facts.dictionary_tags())?;
        // A crash may have left only the duplicate of a late frame. Below the watermark, that would count as
        // corruption. But only the watermark keeps a corrupt frame from looking torn.
        let is_intact = |scan: &&Scan| {
            scan.gaps.is_empty() && scan.corrupt_frames.is_empty() && scan.corrected.is_empty()
        };
        if let Some(scan) = facts.segments[view.newest].scan.as_ref().filter(is_intact) {
            let twins = scan.frames.iter().filter(|f| f.header.is_twin);
            high.position = twins.fold(high.position, |low, f| low.min(f.header.mark));
            // The same goes for a state header that was torn during a recovery, once the segment is sealed.
            if !scan.was_live() && (scan.from_twin.contains(&shape.unit) || !scan.rebuilt.is_empty()) {
                high.position = scan.header.cut;
            }
        }
        high.epoch = facts.epoch;
        let newest = &facts.segments[view.newest];
        // No later frame repeats the record headers of the last ones.
        let scanned = newest.scan.as_ref().filter(|_| newest.recent.is_none()).map(last_headers);
        files.insert(
            highwater::NAME,
            high_water(&high, scanned.as_ref().unwrap_or(recent), newest.stamp().for_backup(), &shape),
        );
        for fact in &facts.segments {
            files.settle(fact, &shape);
        }
        let chunks = snapshots::add(&mut files, source, &shape.identity, &mut view)?;
        let (durable, pins) = (end.position, Vec::new());
        Ok(Self {
            files,
            shape,
            facts,
            view,
            caveat: None,
            durable,
            chunks,
            pins,
            again: None,
            observer: None,
            members: None,
            has_alternative: false,
            found: Arc::default(),
        })
    }

    /// Fails if entries are in no segment. This is for a backup that may lack a file although its store does not.
    pub(crate) fn without_holes(self) -> Result<Self> {
        if self.view.has_holes() { Err(lacks(&self.view.report)) } else { Ok(self) }
    }

    /// Whether no frame of its newest segment is destroyed.
    pub(crate) fn has_all_frames(&self) -> bool {
        self.newest().scan.as_ref().is_none_or(|scan| scan.gaps.is_empty())
    }

    /// The identity of the store that was backed up.
    #[must_use]
    #[doc(hidden)]
    pub fn identity(&self) -> Identity {
        self.shape.identity
    }

    /// The last log position in the backup.
    #[must_use]
    #[doc(hidden)]
    pub fn position(&self) -> Position {
        self.view.report.position
    }

    /// The files, keyed by their path in a store. Reads are not verified, so [check](Backup::check) each
    /// copy.
    #[must_use]
    #[doc(hidden)]
    pub fn files(&self) -> &BTreeMap<String, BackupFile> {
        &self.files
    }

    /// Runs `call` on this backup. If it fails and another process has changed the store, retries with a
    /// newer backup, for up to 32 attempts. For an open mirror, retries with each member's files in turn.
    pub fn with_retries<T, E>(
        &self,
        mut call: impl FnMut(&Self) -> std::result::Result<T, E>,
    ) -> std::result::Result<T, E> {
        let (mut newer, mut members) = (None, self.members.iter().flat_map(|members| members()));
        for _ in 1..ATTEMPTS {
            let tried = newer.as_ref().unwrap_or(self);
            let error = match call(tried) {
                Ok(done) => return Ok(done),
                Err(e) => e,
            };
            let differs = |now: &Self| {
                tried
                    .files
                    .iter()
                    .any(|(path, file)| now.files.get(path).map(BackupFile::tag) != Some(file.tag()))
            };
            let again = || self.again.as_ref().and_then(|again| again().ok()).filter(differs);
            let next = members.next().or_else(again).ok_or(error)?;
            if !next.has_alternative {
                lock(&self.found).extend(next.view.report.lost.iter().cloned());
            }
            newer = Some(Self { found: self.found.clone(), ..next });
        }
        call(newer.as_ref().unwrap_or(self))
    }

    pub(crate) fn observe(&self, error: &Error) {
        self.observer.iter().for_each(|observer| observer(error));
    }

    fn fact(&self, id: SegmentId) -> Option<&SegmentFact> {
        let segments = &self.facts.segments;
        segments.binary_search_by_key(&id, |fact| fact.id).ok().map(|at| &segments[at])
    }

    /// Whether the current state needs this file. Other segments hold only history.
    fn needs(&self, path: &str) -> bool {
        // A segment without a footer needs its successor's header, which records where it ends.
        let follows_unsealed = |id| self.view.tables.range(..id).next().is_some();
        // An open searches every file for missing entries.
        self.view.has_holes()
            || parse_name(path).is_none_or(|id| {
                id == self.newest().id
                    || self.view.index.is_live(id)
                    || self.view.retained.holds(id)
                    || follows_unsealed(id)
            })
    }

    /// Whether a store never writes to this file again.
    fn is_sealed(&self, path: &str) -> bool {
        parse_name(path).and_then(|id| self.fact(id)).map_or(path.contains('/'), |fact| fact.footer.is_some())
    }

    fn newest(&self) -> &SegmentFact {
        &self.facts.segments[self.view.newest]
    }

    pub(crate) fn snapshots(&self) -> impl Iterator<Item = Digest> {
        owned(self.view.groups.iter().map(|(id, group)| (*id, group))).map(|(_, digest, _)| digest)
    }
}

impl std::fmt::Debug for Backup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backup").field("position", &self.position()).finish_non_exhaustive()
    }
}

impl RecoveryPreview {
    /// Requires that a writable open would succeed, with the log ending at this position.
    fn ending_at(self, position: Position) -> Result<Self> {
        let is_right = !self.is_broken && self.view.report.position == position;
        if is_right { Ok(self) } else { Err(lacks(&self.view.report)) }
    }
}

fn look(vfs: &DynVfs, shape: &Shape, checksums: Checksums) -> Result<RecoveryPreview> {
    let facts = gather(vfs, shape, checksums)?.facts;
    let verdict = recovery::decide(&facts, shape)?;
    let is_broken = !verdict.is_repairable();
    Ok(RecoveryPreview { view: recovery::view(&facts, verdict), facts, is_broken })
}

fn lacks(report: &RecoveryReport) -> Error {
    Error::Corrupt { report: Box::new(report.clone()) }
}

fn encoded(items: &[Item]) -> Vec<u8> {
    let mut headers = Vec::new();
    put_items(&mut headers, items, true);
    headers
}

/// The record headers of the last consecutive frames of a scan.
fn last_headers(scan: &Scan) -> History {
    let mut history = History::default();
    let consecutive =
        scan.frames.chunk_by(|frame, next| frame.header.last().next() == next.header.first).next_back();
    for frame in consecutive.unwrap_or_default() {
        history.push(frame.header.offset, frame.header.last(), &encoded(&frame.items));
    }
    history
}

fn high_water(high: &HighWater, recent: &History, stamp: Stamp, shape: &Shape) -> BackupFile {
    let mut bytes = Vec::new();
    let mut slot = high.encode(&shape.identity.store).to_vec();
    recent.append_with_stamp(&mut slot, stamp);
    for end in [SECOND_SLOT, FILE_LEN] {
        bytes.extend(&slot);
        bytes.resize(usize::try_from(end).expect("small"), 0);
    }
    BackupFile::holding(bytes)
}
