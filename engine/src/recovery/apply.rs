//! Writes an accepted recovery plan to disk. The order of the steps makes a crash at any point safe:
//!
//! 1. Quarantine the corrupt bytes that will be overwritten, and record the repairs in the audit log.
//! 2. Give a preallocated file the new segment's name, and sync the directory.
//! 3. Write the state header and the records above the durable watermark, and sync them.
//! 4. Seal or recycle the old segments. A corrupt copy of the identity is audited and repaired last.
//!
//! Corruption must not prevent an open on a full disk. A quarantine copy that does not fit is skipped, and a
//! repair that needs new blocks is postponed to a later open. The report's caveat says when either happened.
//! Only a step that could overwrite intact entries waits for the space to quarantine them.

use std::ops::Range;

use seawall_format::legacy::Checksums;
use seawall_format::segment::{Header, file_name};
use seawall_format::space::Space;
use seawall_format::state::STATE_OVERHEAD;
use seawall_format::timeline::Stamp;
use seawall_format::types::{Digest, SegmentId, Shape};

use super::accept::{Conditions, Plan};
use super::facts::StoreScan;
use super::owned;
use super::verdict::{Unsealed, Verdict};
use crate::log::pins::Pins;
use crate::log::preallocate::{drop_zeros, sync_handle};
use crate::log::{Log, start_segment};
use crate::metadata::audit_log::{self, Act, Event};
use crate::metadata::highwater;
use crate::metadata::identity::{self, IdentityFile};
use crate::metadata::quarantine::{Contents, Step};
use crate::snapshot::usage::ChunkUse;
use crate::snapshot::{DIR as SNAPSHOTS, SnapshotFault, SnapshotSpec, collect, incoming};
use crate::types::error::{Error, Result};
use crate::types::report::{Lost, Misread, RecoveryReport, Repair};
use crate::vfs::bad_sectors::{fails_on_bad_sector, remap};
use crate::vfs::{Access, DynFile, DynVfs, File, tell_misread};

mod audit;
mod last_copies;
mod new_segment;
mod old_segments;
mod placeholders;

use audit::{
    audit_and_quarantine, audit_findings, if_space, keep_small_files, open_audit_log, postpone, retire,
};
use last_copies::{keep_other_snapshots, keep_unused_segments};
pub(crate) use new_segment::trim_spares;
use new_segment::{
    create_segment_file, initial_state, len_with_manifest, min_spare_len, new_timeline, reclaim_leftover,
    rewrite, room,
};
pub(crate) use old_segments::sync_last_footers;
use old_segments::{
    NewFooter, Resealed, adopt, clear_unfinished, finish_merges, remove_sparse, repeat_renames, reseal,
};
pub(crate) use placeholders::add_placeholders;

/// The caveat of an open that found and removed sparse preallocated segments.
const SPARSE: &str = "preallocated segments had holes, as after a sparse copy: until the reserve has been \
                      rebuilt, votes may also fail on a full disk";

/// The result of a writable open.
pub(crate) struct Recovered {
    pub log: Log,
    pub report: RecoveryReport,
    /// Losses that block a single group.
    pub blocking: Vec<Lost>,
    /// The old segments in which corruption was seen.
    pub damaged: Vec<SegmentId>,
    /// The reference counts of the remaining snapshot files.
    pub usage: ChunkUse,
}

/// Applies the plan. Everything that it returns is durable. `lock` is the locked identity file.
pub(crate) fn apply(
    vfs: &DynVfs,
    (lock, identified): (&DynFile, &IdentityFile),
    look: &StoreScan,
    plan: Plan,
    conditions: Conditions<'_>,
) -> Result<Recovered> {
    let Plan { mut verdict, blocking, begins_catch_up, .. } = plan;
    let damaged = std::mem::take(&mut verdict.damaged);
    if begins_catch_up {
        // No record is copied, so the entries above the watermark stay where they are. After a kill they may be only cached,
        // and a power loss would take them from under the new segment.
        let path = file_name(look.facts.segments[verdict.newest].id);
        vfs.open(&path, Access::ReadWrite)
            .and_then(|file| file.sync_data())
            .map_err(Error::io("sync", &path))?;
    }
    let shape = &identified.shape;
    let keep_identity = |report: &mut RecoveryReport| {
        retire(vfs, identity::NAME, Step::Overwrite(lock, &[IDENTITY]), Contents::Expendable, report)
    };
    // Upgrading the identity file would overwrite its corrupt copy, so quarantine the file first.
    let is_upgraded = identified.checksums() != Checksums::Current;
    if is_upgraded && identified.mend.is_some() {
        keep_identity(&mut verdict.report)?;
    }
    identity::upgrade(lock, identified)?;
    let (log, mut report) =
        continue_in_new_segment(vfs, look, verdict, blocking.is_empty(), shape, conditions)?;
    if let Some(whole) = &identified.mend {
        let what = "a copy of the identity, from the other";
        if !is_upgraded {
            keep_identity(&mut report)?;
        }
        log.audit_log.note(Event::new(Act::Mended, format!("{}: {what}", identity::NAME), IDENTITY))?;
        report.repaired.push(Repair { file: identity::NAME.into(), what });
        if if_space(identity::mend(lock, whole))?.is_none() {
            postpone(identity::NAME, &mut report);
        }
    } else if !report.clean {
        // The last open may have been killed before it synced a repair.
        lock.sync_all().map_err(Error::io("sync", identity::NAME))?;
    }
    let live: Vec<Digest> = owned(log.groups.ascending()).map(|(_, digest, _)| digest).collect();
    let mut usage = collect::load(vfs, &shape.identity, &live);
    // A manifest that verified a moment ago fails with `EIO`. That is no corruption, so no group may be blocked for it.
    if let Some(fault) = usage.faults().iter().find(|f| matches!(f, SnapshotFault::Unreadable { .. })) {
        return Err(fault.clone().into());
    }
    let is_wanted = |digest, spec: &SnapshotSpec| {
        let group = log.groups.get(spec.group).filter(|group| group.incarnation == spec.incarnation);
        group.is_some_and(|g| {
            g.snapshot.is_none_or(|(_, p)| p.id.index <= spec.id.index && p.digest != digest)
        })
    };
    let listed = vfs.list(SNAPSHOTS).map_err(Error::io("list", SNAPSHOTS))?;
    incoming::resume(vfs, &shape.identity, &listed, &mut usage, is_wanted)
        .map_err(Error::io("sweep", SNAPSHOTS))?;
    keep_other_snapshots(vfs, &shape.identity, &listed, &mut usage, &mut report)?;
    collect::sweep(vfs, &usage).map_err(Error::io("sweep", SNAPSHOTS))?;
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

/// Continues the log in a new segment, then seals or recycles the old ones.
fn continue_in_new_segment(
    vfs: &DynVfs,
    look: &StoreScan,
    mut verdict: Verdict,
    is_healthy: bool,
    shape: &Shape,
    Conditions { options, guard, .. }: Conditions<'_>,
) -> Result<(Log, RecoveryReport)> {
    let facts = &look.facts;
    let old = &facts.segments[verdict.newest];
    verdict.report.warn((!facts.sparse.is_empty()).then_some(SPARSE));
    failpoint!(SyncedNotRewritten, drop(look.file(verdict.newest)?.sync_data()));
    let (epoch, timeline) = new_timeline(vfs, facts);
    let mut stamp = Stamp::new(timeline, verdict.is_replacement);
    stamp.is_guarded = guard.is_some();
    failpoint!(EpochNotRaised, let epoch = facts.epoch);
    // These files are incomplete or unusable, and hold nothing that the log needs.
    for name in &facts.stunted {
        vfs.remove(name).map_err(Error::io("remove", name))?;
    }
    // Some copy tools skip an empty directory. Its name becomes durable with that of the new segment.
    if !facts.has_snapshots {
        vfs.create_dir(SNAPSHOTS).map_err(Error::space("opening", SNAPSHOTS))?;
    }
    let postponed = repeat_renames(look, verdict.report.clean)?;
    keep_small_files(vfs, &mut verdict.report)?;
    let audit_log = open_audit_log(vfs, facts, shape, epoch)?;
    for event in postponed {
        audit_log.note(event)?;
    }
    // While a group is blocked, only its finding makes the next open read the corrupt entry in a sealed segment again.
    audit_log.clear_findings_if(|| is_healthy)?;
    audit_findings(&audit_log, facts, &verdict)?;
    let set_aside = keep_unused_segments(look, &mut verdict, shape)?;
    let high = highwater::HighWaterFile::open_or_create(vfs, &shape.identity.store, stamp);
    let high = high.map_err(Error::space("opening", highwater::NAME))?;
    audit_and_quarantine(&audit_log, look, &verdict.unsealed, &mut verdict.report)?;
    let weight = verdict.state_size_bound();
    let space = |len| Space::of(shape, len, u64::MAX);
    let state = initial_state(facts, &verdict, stamp);
    let for_manifest = state.segment_len(shape);
    let min_segment_len = min_spare_len(facts, &verdict, for_manifest, shape);
    let above = &verdict.above[..];
    failpoint!(RecoveryTakesShortest, let above = &[]);
    let least =
        shape.shortest(|len| len >= min_segment_len && space(len).with_state(weight).holds_again(above));
    let least = len_with_manifest(look, &verdict, &state, least, shape);
    let mut spares: Vec<_> =
        facts.preallocated.iter().filter(|(_, len)| *len >= min_segment_len).cloned().collect();
    let segment = facts.segments.last().expect("there is at least one segment").id.next();
    if spares.iter().all(|(_, len)| *len < least) && vfs.available_space().is_ok_and(|free| free / 2 < least)
    {
        reclaim_leftover(look, &mut verdict, &set_aside, least, shape)?;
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
        remap(&file, 0..size).map_err(Error::io("write", file_name(segment)))?;
    }
    let active = start_segment(&look.cache, file, header, state, room(&verdict, space(size)))?;
    let mut log = Log::new(*shape, look.cache.clone(), active, options.max_syncs_in_flight, high, audit_log)?;
    // A tag on disk proves that the dictionary is durable.
    if let Some(tag) = facts.dictionary_tags().next() {
        log.segments.set_dictionary_tag(tag);
    }
    log.groups = std::mem::take(&mut verdict.groups).into_iter().collect();
    log.segments.catalog().begin(std::mem::take(&mut verdict.index), spares, min_segment_len);
    log.segments.catalog().policy.ask_for(old.known_header().map_or(0, |old| old.size).max(size + 1));
    log.active.largest_state = log.active.largest_state.max(weight + STATE_OVERHEAD);
    log.segments.catalog().retained = std::mem::take(&mut verdict.retained);
    let pins = pins(vfs, options.unarchived_segments, &header);
    log.segments.catalog().pins = pins;
    rewrite(&mut log, look, &mut verdict)?;
    replace(&log, look, &mut verdict, reused, &set_aside)?;
    log.segments.make_room_for_manifest(for_manifest)?;
    verdict.report.epoch = epoch;
    assert_eq!(verdict.report.position, log.position, "the log ends at the reported position");
    Ok((log, verdict.report))
}

/// Syncs the new segment, and only then seals or recycles the segments that it replaces. `reused` is the
/// unfinished segment whose file it took over, if any. The segments that were `set_aside` are left alone.
fn replace(
    log: &Log,
    look: &StoreScan,
    verdict: &mut Verdict,
    reused: Option<usize>,
    set_aside: &[usize],
) -> Result<()> {
    let Verdict { newest, watermark, unsealed, unfinished, report, .. } = verdict;
    let (facts, vfs, id) = (&look.facts, &log.segments.vfs, log.active.header.segment);
    assert!(!unfinished.contains(newest), "the newest segment is not reused");
    let reseal_all = || -> Result<Resealed> {
        let reseal = |old: &Unsealed| Ok((old.at, reseal(log, look, old, id)?));
        unsealed.iter().map(reseal).collect()
    };
    log.active.file.sync_data().map_err(Error::io("sync", &log.active.reader.path))?;
    // Commit point: the new segment holds the state durably, so the old ones may change. If the high-water file identifies entries
    // of one of them, that segment's footer must list them before the file moves on.
    let needs_high_water = facts.segments.iter().any(|fact| fact.recent.is_some());
    failpoint!(TailHeadersOverwritten, let needs_high_water = false);
    let early = needs_high_water.then(reseal_all).transpose()?;
    // Before any old segment goes: otherwise the loss of the new one would make an older state look like the newest.
    log.raise_high_water()?;
    let min_segment_len = log.segments.catalog().policy.min_segment_len;
    remove_sparse(vfs, facts, min_segment_len)?;
    log.segments.catalog().note_emptied(*watermark);
    let resealed = early.map_or_else(reseal_all, Ok)?;
    for (at, _) in resealed.iter().filter(|(_, footer)| matches!(footer, NewFooter::Postponed(_))) {
        postpone(&file_name(facts.segments[*at].id), report);
    }
    let adopted = (0..facts.segments.len()).filter(|at| !unfinished.contains(at) && !set_aside.contains(at));
    adopt(log, look, &resealed, adopted, *watermark);
    finish_merges(log, facts)?;
    log.segments.recycle(log.position)?;
    clear_unfinished(log, look, unfinished, reused)?;
    Ok(())
}

/// Pins segments until they are archived. On a full disk nothing is pinned, or repeated restarts would use up the reserve.
fn pins(vfs: &DynVfs, most: u32, active: &Header) -> Pins {
    let mut pins = Pins::new(most, active.segment);
    let is_full = most > 0 && !vfs.available_space().is_ok_and(|free| free >= active.size);
    failpoint!(BackupPinsEndAtOpen, let is_full = true);
    if is_full {
        pins.give_up(active.segment);
    }
    pins
}

const IDENTITY: Range<u64> = 0..identity::FILE_LEN as u64;
