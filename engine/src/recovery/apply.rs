//! Writes an accepted recovery plan to disk. The order of the steps makes a crash at any point safe:
//!
//! 1. Quarantine the corrupt bytes that will be overwritten, and record the repairs in the audit log.
//! 2. Give a preallocated file the new segment's name, and sync the directory.
//! 3. Write the state header and the records above the durable watermark, and sync them.
//! 4. Seal or recycle the old segments. A corrupt copy of the identity is audited and repaired last.
//!
//! Corruption must not prevent an open on a full disk. A quarantine copy that does not fit is skipped, and a
//! repair that needs new blocks is postponed to a later open. The report's caveat says when either happened.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use seawall_format::layout::Field;
use seawall_format::legacy::Checksums;

use super::accept::Plan;
use super::leftover::leftovers;
use super::owned;

use seawall_format::control;
use seawall_format::frame::FrameKind;
use seawall_format::segment::{
    Ending, EntryRef, Footer, Header, HeaderFact, Seal, Trailer, TrailerBytes, file_name, spare_name,
};
use seawall_format::space::Space;
use seawall_format::state::STATE_OVERHEAD;
use seawall_format::types::{Digest, Epoch, Position, SegmentId, Shape};

use super::facts::{Facts, SegmentFact, StoreScan};
use super::scan::whole_records;
use super::verdict::{Unsealed, Verdict};
use crate::log::pins::Pins;
use crate::log::preallocate::{
    Preallocated, Zeros, drop_zeros, fill_holes, prepare, sync_handle, sync_length, zero_fill,
};
use crate::log::window::Window;
use crate::log::{Log, SegmentReader, Segments, len_for_overwrites, start_segment};
use crate::metadata::audit_log::{self, Act, AuditLog, Event};
use crate::metadata::identity::{self, IdentityFile};
use crate::metadata::{highwater, quarantine};
use crate::snapshot::usage::ChunkUse;
use crate::snapshot::{DIR as SNAPSHOTS, SnapshotFault, SnapshotSpec, collect, incoming};
use crate::types::error::{Error, Result};
use crate::types::options::{Options, RESERVED_SEGMENTS};
use crate::types::report::{Lost, Misread, RecoveryReport, Repair, Tail};
use crate::vfs::bad_sectors::{fails_on_bad_sector, remap};
use crate::vfs::{Access, File, Vfs, tell_misread, write_all_at};

/// The caveat of an open that found and removed sparse preallocated segments.
const SPARSE: &str = "preallocated segments had holes, as after a sparse copy: until the reserve has been \
                      rebuilt, votes may also fail on a full disk";

/// The caveat of an open that skipped or postponed something for lack of space.
const DISK_FULL: &str = "the disk is full: damaged bytes were not copied to quarantine/, an event is missing from \
                         the audit log, or a repair was postponed. The state is complete. Free some space; the \
                         next open makes the repairs that are left";
/// Replaces the description of a repair that needs new blocks.
const POSTPONED: &str = "nothing yet: the repair is postponed because the disk is full";

/// The result of a writable open.
pub(crate) struct Recovered<V: Vfs> {
    pub log: Log<V>,
    pub report: RecoveryReport,
    /// Losses that block a single group.
    pub blocking: Vec<Lost>,
    /// The old segments in which corruption was seen.
    pub damaged: Vec<SegmentId>,
    /// The reference counts of the remaining snapshot files.
    pub usage: ChunkUse,
}

/// Applies the plan. Everything that it returns is durable. `lock` is the locked identity file.
pub(crate) fn apply<V: Vfs>(
    vfs: &V,
    (lock, identified): (&V::File, &IdentityFile),
    look: &StoreScan<V>,
    plan: Plan,
    options: &Options,
) -> Result<Recovered<V>> {
    let Plan { mut verdict, blocking, begins_catch_up } = plan;
    let damaged = std::mem::take(&mut verdict.damaged);
    if begins_catch_up {
        // No record is copied, so the entries above the watermark stay where they are.
        let path = file_name(look.facts.segments[verdict.newest].id);
        vfs.open(&path, Access::ReadWrite)
            .and_then(|file| file.sync_data())
            .map_err(Error::io("sync", &path))?;
    }
    let shape = &identified.shape;
    // Upgrading the identity file would overwrite its corrupt copy, so quarantine the file first.
    let is_upgraded = identified.checksums() != Checksums::Current;
    if is_upgraded && identified.mend.is_some() {
        keep_copy(vfs, identity::NAME, lock, IDENTITY, &mut verdict.report)?;
    }
    identity::upgrade::<V>(lock, identified)?;
    let (log, mut report) = continue_in_new_segment(vfs, look, verdict, blocking.is_empty(), shape, options)?;
    if let Some(whole) = &identified.mend {
        let what = "a copy of the identity, from the other";
        if !is_upgraded {
            keep_copy(vfs, identity::NAME, lock, IDENTITY, &mut report)?;
        }
        log.audit_log.note(Event::new(Act::Mended, format!("{}: {what}", identity::NAME), IDENTITY))?;
        report.repaired.push(Repair { file: identity::NAME.into(), what });
        if if_space(identity::mend::<V>(lock, whole))?.is_none() {
            postpone(identity::NAME, &mut report);
        }
    }
    let live: Vec<Digest> = owned(log.groups.ascending()).map(|(_, digest, _)| digest).collect();
    let mut usage = collect::load(vfs, &shape.identity, &live);
    if let Some(fault) = usage.faults().iter().find(|f| matches!(f, SnapshotFault::Unreadable { .. })) {
        return Err(fault.clone().into());
    }
    let is_wanted = |digest, spec: &SnapshotSpec| {
        let group = log.groups.get(spec.group).filter(|group| group.incarnation == spec.incarnation);
        group.is_some_and(|g| {
            g.snapshot.is_none_or(|(_, p)| p.id.index <= spec.id.index && p.digest != digest)
        })
    };
    collect::sweep(vfs, &mut usage, |listed, usage| {
        incoming::resume(vfs, &shape.identity, listed, usage, is_wanted)
    })
    .map_err(Error::io("sweep", SNAPSHOTS))?;
    if let Some(Misread { file, offset }) = report.misread.first() {
        // One event covers all misreads, so that they do not push scrub findings out of the audit log.
        let text = format!("{file}: misread once; {} such places", report.misread.len());
        log.audit_log.note(Event::new(Act::Misread, text, *offset..*offset))?;
        report.misread.iter().for_each(|Misread { file, offset }| tell_misread(file, &[*offset]));
    }
    if log.audit_log.is_incomplete() {
        postpone(audit_log::NAME, &mut report);
    }
    if log.high.is_incomplete() {
        postpone(highwater::NAME, &mut report);
    }
    // No snapshot is left to delete: `collect::sweep` removed those that the records copied by recovery made obsolete.
    log.segments.catalog().retired.clear();
    Ok(Recovered { log, report, blocking, damaged, usage })
}

/// Maps `NoSpace` to `None`, for a step that the open can skip.
fn if_space<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Error::NoSpace { doing }) => {
            tracing::warn!(doing, "the disk is full; the open goes on without this step");
            Ok(None)
        }
        result => result.map(Some),
    }
}

fn postpone(file: &str, report: &mut RecoveryReport) {
    report
        .repaired
        .iter_mut()
        .filter(|repair| repair.file == file)
        .for_each(|repair| repair.what = POSTPONED);
    report.warn(Some(DISK_FULL));
}

/// Copies damaged bytes to the quarantine if there is space, and reports the outcome.
fn keep_copy<V: Vfs>(
    vfs: &V,
    path: &str,
    file: &V::File,
    bytes: Range<u64>,
    report: &mut RecoveryReport,
) -> Result<()> {
    match if_space(quarantine::keep(vfs, path, file, bytes))? {
        Some(copy) => report.quarantined.push(copy),
        None => {
            failpoint!(DamageNeedsRoom, return Err(Error::NoSpace { doing: "opening" }));
            report.warn(Some(DISK_FULL));
        }
    }
    Ok(())
}

/// Continues the log in a new segment, then seals or recycles the old ones.
fn continue_in_new_segment<V: Vfs>(
    vfs: &V,
    look: &StoreScan<V>,
    mut verdict: Verdict,
    is_healthy: bool,
    shape: &Shape,
    options: &Options,
) -> Result<(Log<V>, RecoveryReport)> {
    let facts = &look.facts;
    let old = &facts.segments[verdict.newest];
    verdict.report.warn((!facts.sparse.is_empty()).then_some(SPARSE));
    failpoint!(SyncedNotRewritten, drop(look.file(verdict.newest)?.sync_data()));
    let epoch = Epoch(facts.epoch.0 + 1);
    failpoint!(EpochNotRaised, let epoch = facts.epoch);
    // These files are incomplete or unusable, and hold nothing that the log needs.
    for name in &facts.stunted {
        vfs.remove(name).map_err(Error::io("remove", name))?;
    }
    keep_small_files(vfs, &mut verdict.report)?;
    let audit_log = open_audit_log(vfs, facts, shape, epoch)?;
    audit_log.clear_findings_if(|| is_healthy)?;
    let high = highwater::HighWaterFile::open_or_create(vfs, &shape.identity.store);
    let high = high.map_err(Error::space("opening", highwater::NAME))?;
    audit_and_quarantine(vfs, &audit_log, look, &verdict.unsealed, &mut verdict.report)?;
    let weight = verdict.state_size_bound();
    let space = |len| Space::of(shape, len, u64::MAX);
    let min_segment_len = min_spare_len(facts, &verdict, shape);
    let above = &verdict.above[..];
    failpoint!(RecoveryTakesShortest, let above = &[]);
    let least =
        shape.shortest(|len| len >= min_segment_len && space(len).with_state(weight).holds_again(above));
    let mut spares: Vec<_> =
        facts.preallocated.iter().filter(|(_, len)| *len >= min_segment_len).cloned().collect();
    let segment = facts.segments.last().expect("there is at least one segment").id.next();
    if spares.iter().all(|(_, len)| *len < least) && vfs.available_space().is_ok_and(|free| free / 2 < least)
    {
        reclaim_leftover(look, &mut verdict, least, shape)?;
    }
    let (reused, size) =
        create_segment_file(vfs, look, &verdict.unfinished, &mut spares, (segment, least), shape)?;
    let Verdict { watermark: cut, chain, .. } = verdict;
    let recovered_to = verdict.above.last().map_or(cut, |f| f.header.last());
    let header =
        Header { size, segment, epoch, previous: old.id, cut, chain, recovered_to, ..Header::first(shape) };
    let file = sync_handle(&look.cache, &file_name(segment))?;
    drop_zeros(&*file, size, shape.unit);
    // A bad sector may be why the last attempt did not finish this segment.
    if reused.is_some() || fails_on_bad_sector(shape.unit) {
        remap::<V>(&file, 0..size).map_err(Error::io("write", file_name(segment)))?;
    }
    let active =
        start_segment(&look.cache, file, header, control::encode(&verdict.groups), verdict.groups.len())?;
    let mut log = Log::new(*shape, look.cache.clone(), active, options.max_syncs_in_flight, high, audit_log)?;
    // A tag on disk proves that the dictionary is durable.
    if let Some(tag) = facts.dictionary_tags().next() {
        log.segments.set_dictionary_tag(tag);
    }
    log.groups = std::mem::take(&mut verdict.groups).into_iter().collect();
    log.segments.catalog().begin(std::mem::take(&mut verdict.index), spares, min_segment_len);
    log.segments.catalog().policy.ask_for(old.known_header().map_or(0, |old| old.size).max(size + 1));
    log.active.largest_state = weight + STATE_OVERHEAD;
    let pins = pins(vfs, options.unarchived_segments, &header);
    log.segments.catalog().pins = pins;
    rewrite(&mut log, look, &mut verdict)?;
    replace(&log, look, &mut verdict, reused)?;
    verdict.report.epoch = epoch;
    assert_eq!(verdict.report.position, log.position, "the log ends at the reported position");
    Ok((log, verdict.report))
}

/// The minimum length of a spare. It holds the state and, if the reserve is that long already, an overwrite of all records.
fn min_spare_len(facts: &Facts, verdict: &Verdict, shape: &Shape) -> u64 {
    let weight = verdict.state_size_bound();
    let for_state = shape.shortest(|len| Space::of(shape, len, u64::MAX).state() >= weight);
    // With an incomplete reserve, the newest segment must stay long enough to be reused.
    let newest = facts.segments[verdict.newest]
        .known_header()
        .filter(|_| facts.preallocated.len() < RESERVED_SEGMENTS);
    let lengths = facts.preallocated.iter().map(|(_, len)| *len).chain(newest.map(|header| header.size));
    lengths.fold(len_for_overwrites(shape, verdict.after.values()), u64::min).max(for_state)
}

/// Syncs the new segment, and only then seals or recycles the segments that it replaces. `reused` is the
/// unfinished segment whose file it took over, if any.
fn replace<V: Vfs>(
    log: &Log<V>,
    look: &StoreScan<V>,
    verdict: &mut Verdict,
    reused: Option<usize>,
) -> Result<()> {
    let Verdict { newest, watermark, unsealed, unfinished, report, .. } = verdict;
    let (facts, vfs, id) = (&look.facts, &log.segments.vfs, log.active.header.segment);
    assert!(!unfinished.contains(newest), "the newest segment is not reused");
    let reseal_all = || -> Result<Resealed> {
        let reseal = |old: &Unsealed| Ok((old.at, reseal(log, &facts.segments[old.at], old, id)?));
        unsealed.iter().map(reseal).collect()
    };
    log.active.file.sync_data().map_err(Error::io("sync", &log.active.reader.path))?;
    // Commit point: the new segment holds the state durably, so the old ones may change. If the high-water file identifies entries
    // of one of them, that segment's footer must list them before the file moves on.
    let needs_high_water = facts.segments.iter().any(|fact| fact.recent.is_some());
    failpoint!(TailHeadersOverwritten, let needs_high_water = false);
    let early = needs_high_water.then(reseal_all).transpose()?;
    log.raise_high_water()?;
    let min_segment_len = log.segments.catalog().policy.min_segment_len;
    remove_sparse(vfs, facts, min_segment_len)?;
    log.segments.catalog().note_emptied(*watermark);
    let resealed = early.map_or_else(reseal_all, Ok)?;
    for (at, _) in resealed.iter().filter(|(_, footer)| matches!(footer, NewFooter::Postponed(_))) {
        postpone(&file_name(facts.segments[*at].id), report);
    }
    adopt(log, look, &resealed, (0..facts.segments.len()).filter(|at| !unfinished.contains(at)), *watermark);
    finish_merges(log, facts)?;
    log.segments.recycle(log.position)?;
    clear_unfinished(log, look, unfinished, reused)?;
    Ok(())
}

/// Pins segments until they are archived. On a full disk nothing is pinned, or repeated restarts would use up the reserve.
fn pins<V: Vfs>(vfs: &V, most: u32, active: &Header) -> Pins {
    let mut pins = Pins::new(most, active.segment);
    let is_full = most > 0 && !vfs.available_space().is_ok_and(|free| free >= active.size);
    failpoint!(BackupPinsEndAtOpen, let is_full = true);
    if is_full {
        pins.give_up(active.segment);
    }
    pins
}

/// Completes interrupted segment rewrites. If the sources still exist, the rename of the output may be only
/// in the page cache, so it is repeated before they are recycled. Without space for that, they stay until a
/// later open.
fn finish_merges<V: Vfs>(log: &Log<V>, facts: &Facts) -> Result<()> {
    failpoint!(MergedNameBelieved, return Ok(()));
    for header in facts.segments.iter().filter_map(SegmentFact::known_header) {
        let sources = header.previous..header.segment;
        if !header.is_merged() || header.previous == SegmentId(0) || sources.is_empty() {
            continue;
        }
        let catalog = log.segments.catalog();
        if !catalog.index.is_live(header.segment) || catalog.dead.range(sources.clone()).next().is_none() {
            continue;
        }
        let reader = catalog.sealed[&header.segment].clone();
        drop(catalog);
        match log.segments.replace(&reader, header.segment, &[]) {
            Err(Error::NoSpace { .. }) => {
                drop(log.segments.vfs.remove(crate::log::repair::NEW_NAME));
                log.segments.catalog().dead.retain(|id, _| !sources.contains(id));
            }
            exchanged => drop(exchanged?),
        }
    }
    Ok(())
}

fn open_audit_log<V: Vfs>(vfs: &V, facts: &Facts, shape: &Shape, epoch: Epoch) -> Result<AuditLog<V>> {
    let (name, found, reached) = (audit_log::NAME, &facts.evidence, facts.audit_log_reached());
    if !found.missing && found.newest() != reached {
        // A failed open may have recreated the file, and left its length only in the page cache.
        let file = vfs.open(name, Access::ReadWrite).map_err(Error::io("open", name))?;
        sync_length::<V>(&file, name, audit_log::FILE_LEN)?;
    }
    let audit_log = AuditLog::open(vfs, &shape.identity.store, epoch, found, reached);
    let audit_log = audit_log.map_err(Error::space("opening", name))?;
    assert!(reached <= audit_log.newest(), "audit event numbers are not reused");
    Ok(audit_log)
}

const IDENTITY: Range<u64> = 0..identity::FILE_LEN as u64;

/// The files that an open recreates if they are corrupt.
const SMALL: [&str; 2] = [highwater::NAME, audit_log::NAME];

/// Quarantines the [`SMALL`] files that this open will recreate.
fn keep_small_files<V: Vfs>(vfs: &V, report: &mut RecoveryReport) -> Result<()> {
    for name in SMALL {
        if report.repaired.iter().all(|repair| repair.file != name) {
            continue;
        }
        match vfs.open(name, Access::Read) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(Error::io("open", name)(e)),
            Ok(file) if file.is_empty().map_err(Error::io("stat", name))? => {}
            Ok(file) => keep_copy(vfs, name, &file, 0..u64::MAX, report)?,
        }
    }
    Ok(())
}

/// Records the torn tail and each repair in the audit log, and quarantines the corrupt bytes of segments.
fn audit_and_quarantine<V: Vfs>(
    vfs: &V,
    audit_log: &AuditLog<V>,
    look: &StoreScan<V>,
    unsealed: &[Unsealed],
    report: &mut RecoveryReport,
) -> Result<()> {
    let segments = &look.facts.segments;
    let newest = unsealed.last().filter(|_| report.tail == Tail::Torn);
    if let Some(Unsealed { at, ending, .. }) = newest {
        let fact = &segments[*at];
        let event = Event::new(Act::Cut, file_name(fact.id), u64::from(ending.cut)..fact.len);
        audit_log.note(Event { position: report.position, ..event })?;
    }
    for old in unsealed {
        audit_gaps(vfs, audit_log, look, old, report)?;
    }
    for repair in report.repaired.clone() {
        let segment = unsealed.iter().find(|old| file_name(segments[old.at].id) == repair.file);
        let bytes = match segment {
            Some(old) => damaged_part(&segments[old.at], old),
            None if SMALL.contains(&repair.file.as_str()) => 0..u64::MAX,
            None => 0..0,
        };
        if let Some(old) = segment.filter(|_| !bytes.is_empty()) {
            let file = look.file(old.at)?;
            keep_copy(vfs, &repair.file, &*file, bytes.clone(), report)?;
        }
        audit_log.note(Event::new(Act::Mended, format!("{}: {}", repair.file, repair.what), bytes))?;
    }
    Ok(())
}

/// Quarantines the gaps of a segment, and records those that lost more than entries. Records after such a gap may be
/// discarded, so they are kept too.
fn audit_gaps<V: Vfs>(
    vfs: &V,
    audit_log: &AuditLog<V>,
    look: &StoreScan<V>,
    old: &Unsealed,
    report: &mut RecoveryReport,
) -> Result<()> {
    let fact = &look.facts.segments[old.at];
    let Some((scan, first)) = fact.scan.as_ref().and_then(|scan| Some((scan, scan.gaps.first()?))) else {
        return Ok(());
    };
    let is_cut = report.lost.iter().any(|lost| matches!(lost, Lost::Unnamed { .. } | Lost::Vote { .. }));
    let end = if is_cut { scan.offset } else { scan.gaps.last().unwrap_or(first).bytes.end };
    let (path, bytes) = (file_name(fact.id), first.bytes.start.into()..end.into());
    if is_cut || first.unidentified.is_empty() {
        keep_copy(vfs, &path, &*look.file(old.at)?, bytes.clone(), report)?;
    }
    if is_cut {
        let event =
            Event::new(Act::Cut, format!("{path}: records are lost, and their groups must catch up"), bytes);
        audit_log.note(Event { position: Position(first.positions.start.0 - 1), ..event })?;
    }
    Ok(())
}

/// The byte range to quarantine before a segment's footer or header is rewritten.
fn damaged_part(fact: &SegmentFact, old: &Unsealed) -> Range<u64> {
    match (&fact.header, old.has_corrupt_footer || fact.bad_footer.is_some()) {
        (HeaderFact::Ours(_), true) => u64::from(old.ending.cut)..fact.len,
        (HeaderFact::Ours(_), false) => 0..0,
        _ => 0..fact.len,
    }
}

/// Creates the new segment by durably renaming a file of at least `least` bytes. In order of preference, that is an
/// unfinished segment, the shortest preallocated file, a sparse one with its holes filled, or a new zero-filled file.
/// Returns the index of the unfinished segment, if one was used, and the file's length.
fn create_segment_file<V: Vfs>(
    vfs: &V,
    look: &StoreScan<V>,
    unfinished: &[usize],
    spares: &mut Vec<(String, u64)>,
    (id, least): (SegmentId, u64),
    shape: &Shape,
) -> Result<(Option<usize>, u64)> {
    let facts = &look.facts;
    assert!(facts.segments.last().is_none_or(|last| last.id < id), "segment ids are not reused");
    let mut whole = None;
    for &at in unfinished {
        if facts.segments[at].len >= least && is_whole(look, at, shape)? {
            whole = Some(at);
            break;
        }
    }
    let spare = (0..spares.len()).rev().filter(|at| spares[*at].1 >= least).min_by_key(|at| spares[*at].1);
    let (from, size) = match (whole, spare) {
        (Some(at), _) => (file_name(facts.segments[at].id), facts.segments[at].len),
        (None, Some(at)) => spares.remove(at),
        (None, None) => match facts.sparse.iter().filter(|(_, len)| *len >= least).min_by_key(|(_, len)| len)
        {
            Some((path, len)) => {
                fill_holes(vfs, path, *len)?;
                (path.clone(), *len)
            }
            None => {
                let is_free =
                    |name: &String| facts.preallocated.iter().chain(&facts.sparse).all(|(n, _)| n != name);
                let path = (0..).map(spare_name).find(is_free).expect("some file name is unused");
                zero_fill(vfs, &path, least)?;
                (path, least)
            }
        },
    };
    let open = || vfs.open(&from, Access::ReadWrite).map_err(Error::io("open", &from));
    match open().and_then(|file| sync_length::<V>(&file, &from, size)) {
        // Another user created this file by running a command on the store. It holds no data, so recreate it.
        Err(Error::Io { source, .. }) if source.kind() == io::ErrorKind::PermissionDenied => {
            prepare(vfs, &from, size, &|_| Zeros::Written)?;
        }
        settled => settled?,
    }
    let path = file_name(id);
    vfs.rename(&from, &path).map_err(Error::io("rename to", &path))?;
    // The name must be durable before any data is written to the file.
    vfs.sync_dir("").map_err(Error::io("sync the directory for", &path))?;
    Ok((whole, size))
}

/// Rewrites the frames above the durable watermark into the new segment. Records keep their positions.
fn rewrite<V: Vfs>(log: &mut Log<V>, look: &StoreScan<V>, verdict: &mut Verdict) -> Result<()> {
    let Verdict { newest, above, watermark, report, .. } = verdict;
    let fact = &look.facts.segments[*newest];
    let (path, read) = (file_name(fact.id), look.file(*newest)?);
    let salt = fact.known_header().expect("a segment with frames has a header").place().salt();
    let mut window = Window::new(&*read).map_err(Error::io("read", &path))?.accepting(fact.checksums);
    let (file, reader) = (log.active.file.clone(), log.active.reader.clone());
    for frame in &*above {
        let records = whole_records(&mut window, frame, salt).map_err(Error::io("read", &path))?;
        report.rewritten += records.len() as u64;
        let encoded = log.encode(&records, FrameKind::Rewritten, *watermark);
        if !log.fits_active(&encoded, &records) {
            return Err(Error::NoSpace { doing: "rewriting the records above the durable watermark" });
        }
        // A large frame is written in pieces that may end inside a sector.
        let at = u64::from(encoded.header.offset);
        let pieces = if encoded.header.frame_len as usize > V::PIECE {
            at..at + u64::from(encoded.header.span())
        } else {
            0..0
        };
        remap::<V>(&file, pieces)
            .and_then(|()| log.put(encoded, &records, &file))
            .map_err(Error::io("write", &reader.path))?;
        assert_eq!(log.position, frame.header.last(), "a record keeps its position");
    }
    report.misread.extend(Misread::all(&path, &window.misread));
    assert_eq!(log.position, log.active.header.recovered_to, "all records above the watermark are copied");
    Ok(())
}

/// The outcome of [`reseal`].
enum NewFooter {
    /// The segment has no live entries, so it needs no footer.
    Unneeded,
    Written(Trailer),
    /// The file is truncated and the disk is full. This entry table stays in memory.
    Postponed(Vec<EntryRef>),
}

/// Keyed by index into `Facts::segments`.
type Resealed = BTreeMap<usize, NewFooter>;

/// Writes a segment's missing footer, which indexes the frames before the offset `ending.cut`, and truncates the file after
/// it. The tables are synced before the trailer is written, so a valid trailer never describes torn tables.
fn reseal<V: Vfs>(log: &Log<V>, fact: &SegmentFact, old: &Unsealed, next: SegmentId) -> Result<NewFooter> {
    {
        let mut catalog = log.segments.catalog();
        if !catalog.index.is_live(fact.id) {
            catalog.dead.entry(fact.id).or_insert(old.ending.position);
            return Ok(NewFooter::Unneeded);
        }
    }
    assert!(fact.id < next, "a successor has a higher number");
    assert_eq!(old.ending.seal, Seal::Recovered, "the trailer records a seal by recovery");
    let path = file_name(fact.id);
    let header = fact.known_header().expect("a scanned segment has a header");
    let footer = Footer { entries: old.entries.clone(), runs: old.runs.clone(), state: Vec::new() };
    assert!(footer.adds_up(), "the encoded bytes pass the decoder's checks");
    let ending = Ending { next, ..old.ending };
    // Keep the frames after `ending.cut` if there is space: a concurrent backup may miss their copies in the new segment.
    let end = fact.scan.as_ref().map_or(ending.cut, |scan| scan.offset);
    let encode = |at| footer.encode_tagged(&header.place(), &ending, at, log.segments.dictionary_tag());
    let (mut bytes, mut trailer) = encode(end);
    if u64::from(end) + bytes.len() as u64 > header.size {
        (bytes, trailer) = encode(ending.cut);
    }
    let at = u64::from(trailer.footer);
    let file = log.segments.vfs.open(&path, Access::ReadWrite).map_err(Error::io("open", &path))?;
    let write = |file: &V::File| {
        if !matches!(fact.header, HeaderFact::Ours(_)) {
            remap::<V>(file, 0..1)?;
            write_all_at::<V>(file, &header.encode(), 0)?;
        }
        let (tables, last) = bytes.split_at(bytes.len() - TrailerBytes::LEN);
        let len = at + bytes.len() as u64;
        remap::<V>(file, at..len)?;
        write_all_at::<V>(file, tables, at)?;
        file.sync_data()?;
        write_all_at::<V>(file, last, len - last.len() as u64)?;
        file.set_len(len)?;
        file.sync_all()
    };
    match write(&file).map_err(Error::space("sealing a segment", &path)) {
        Err(Error::NoSpace { .. }) if at + bytes.len() as u64 > fact.len => {
            Ok(NewFooter::Postponed(footer.entries))
        }
        written => written.map(|()| NewFooter::Written(trailer)),
    }
}

/// Whether an unfinished segment can be reused as a preallocated one: it has a valid length and no holes.
fn is_whole<V: Vfs>(look: &StoreScan<V>, at: usize, shape: &Shape) -> Result<bool> {
    let SegmentFact { id, len, .. } = look.facts.segments[at];
    let has_hole = || look.file(at)?.has_hole().map_err(Error::io("stat", file_name(id)));
    Ok(shape.has_length(len) && !has_hole()?)
}

/// Adds the old segments to the catalog as sealed, and marks those without live entries as dead.
fn adopt<V: Vfs>(
    log: &Log<V>,
    look: &StoreScan<V>,
    resealed: &Resealed,
    segments: impl IntoIterator<Item = usize>,
    watermark: Position,
) {
    for at in segments {
        let fact = &look.facts.segments[at];
        let Some(header) = fact.known_header() else { continue };
        let sealed = fact.footer.as_ref().map(|footer| footer.trailer);
        let mut readable = SegmentReader::new(look.files[at].clone(), header.place().salt(), sealed);
        match resealed.get(&at) {
            // Use the trailer from memory: reading it back could return wrong bytes, and make the entry table unreachable.
            Some(NewFooter::Written(trailer)) => readable.trailer = Some(*trailer),
            Some(NewFooter::Postponed(entries)) => readable.entries.clone_from(entries),
            Some(NewFooter::Unneeded) | None => {}
        }
        let mut catalog = log.segments.catalog();
        assert!(fact.id < catalog.active, "an adopted segment is not active");
        if !catalog.index.is_live(fact.id) {
            catalog.dead.entry(fact.id).or_insert(watermark);
        }
        readable.trailer.inspect(|trailer| catalog.index.note_size(trailer));
        catalog.sealed.insert(fact.id, Arc::new(readable));
    }
}

/// Removes spares that are sparse or shorter than `min_segment_len`. This runs late, so that sparse spares are reported
/// again if the open fails.
fn remove_sparse<V: Vfs>(vfs: &V, facts: &Facts, min_segment_len: u64) -> Result<()> {
    for (name, _) in
        facts.sparse.iter().chain(facts.preallocated.iter().filter(|(_, len)| *len < min_segment_len))
    {
        match vfs.remove(name) {
            // Its holes were filled, and it is now the new segment.
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            removed => removed.map_err(Error::io("remove", name))?,
        }
    }
    Ok(())
}

/// Turns unfinished segments into spares, or removes them.
fn clear_unfinished<V: Vfs>(
    log: &Log<V>,
    look: &StoreScan<V>,
    unfinished: &[usize],
    reused: Option<usize>,
) -> Result<()> {
    let Segments { vfs, .. } = &*log.segments;
    let mut renamed = Vec::new();
    for at in unfinished.iter().filter(|at| Some(**at) != reused) {
        let path = file_name(look.facts.segments[*at].id);
        let len = look.facts.segments[*at].len;
        let keep = log.segments.wants(len, &renamed);
        if keep && is_whole(look, *at, &log.shape)? {
            let spare = log.segments.catalog().reserve_name();
            vfs.rename(&path, &spare).map_err(Error::io("rename", &path))?;
            renamed.push(Preallocated::found(spare, len));
        } else {
            vfs.remove(&path).map_err(Error::io("remove", &path))?;
        }
    }
    if !renamed.is_empty() {
        vfs.sync_dir("").map_err(Error::io("sync", "the directory"))?;
    }
    let mut catalog = log.segments.catalog();
    renamed.into_iter().for_each(|spare| catalog.add(spare));
    Ok(())
}

/// Marks one unneeded segment from a crashed open, of at least `least` bytes, as unfinished so that its file is reused.
fn reclaim_leftover<V: Vfs>(
    look: &StoreScan<V>,
    verdict: &mut Verdict,
    least: u64,
    shape: &Shape,
) -> Result<()> {
    for at in leftovers(&look.facts, verdict) {
        let SegmentFact { id, len, .. } = look.facts.segments[at];
        // A checkpoint may hold a hard link to the file.
        let is_shared = || look.file(at)?.is_shared().map_err(Error::io("stat", file_name(id)));
        if len >= least && is_whole(look, at, shape)? && !is_shared()? {
            verdict.unsealed.retain(|old| old.at != at);
            verdict.unfinished.push(at);
            break;
        }
    }
    Ok(())
}
