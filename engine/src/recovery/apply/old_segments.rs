//! Seals, adopts or clears away the files that an open has found.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use seawall_format::layout::Field;
use seawall_format::segment::{Ending, EntryRef, Footer, HeaderFact, Seal, Trailer, TrailerBytes, file_name};
use seawall_format::types::{Position, SegmentId, Shape};

use super::audit::if_space;
use super::new_segment::is_reusable;
use crate::log::preallocate::Preallocated;
use crate::log::repair::{REPAIR_IS_DURABLE, replace_with_copy};
use crate::log::{Log, SegmentReader, Segments};
use crate::metadata::audit_log::{Act, Event};
use crate::recovery::facts::{Facts, SegmentFact, StoreScan};
use crate::recovery::scan::{RecordEvicted, Scan};
use crate::recovery::verdict::{Unsealed, Verdict};
use crate::types::error::{Error, Result};
use crate::vfs::bad_sectors::remap;
use crate::vfs::write::write_all_at;
use crate::vfs::{Access, DynFile, DynVfs, File, read_or_fill};

/// The outcome of [`reseal`].
pub(super) enum NewFooter {
    /// The segment has no live entries, so it needs no footer.
    Unneeded,
    Written(Trailer),
    /// The footer needs new blocks, and the disk is full. This entry table stays in memory.
    Postponed(Vec<EntryRef>),
}

/// Keyed by index into `Facts::segments`.
pub(super) type Resealed = BTreeMap<usize, NewFooter>;

/// Syncs the footers that the last run may have written just before it was killed, or whose fsync may have failed. If a power
/// loss took one after its successor is recycled, nothing would show where the segment ends.
pub(crate) fn sync_last_footers(look: &StoreScan, verdict: &Verdict) -> Result<()> {
    let newest = &look.facts.segments[verdict.newest];
    // An open seals the older segments before its own takes a batch.
    let is_open_finished = newest.footer.is_some() || newest.scan.as_ref().is_some_and(Scan::was_live);
    let is_recent = |trailer: &Trailer| {
        trailer.segment == newest.id
            || (!is_open_finished && trailer.seal == Seal::Recovered && trailer.next == newest.id)
    };
    let mut evicted = None;
    for (at, fact) in look.facts.segments.iter().enumerate() {
        let trailer = fact.footer.as_ref().map(|footer| footer.trailer).filter(is_recent);
        let Some(trailer) = trailer.filter(|_| verdict.index.is_live(fact.id)) else { continue };
        let footer = u64::from(trailer.footer)..fact.len;
        let path = file_name(fact.id);
        // A file that a checkpoint shares cannot be opened for writing, and was durable when it was linked.
        if !look.file(at)?.is_shared().map_err(Error::io("stat", &path))?
            && !sync_trailer(&look.cache.vfs, &path, footer).map_err(Error::io("sync", &path))?
        {
            evicted = Some(path);
        }
    }
    let retry = |path| Error::io("read", path)(io::Error::new(io::ErrorKind::InvalidData, RecordEvicted));
    evicted.map_or(Ok(()), |path| Err(retry(path)))
}

/// Returns whether the disk has the trailer that was cached. A failed fsync may have left a clean page that it lacks.
fn sync_trailer(vfs: &DynVfs, path: &str, footer: Range<u64>) -> io::Result<bool> {
    let file = vfs.open(path, Access::ReadWrite)?;
    let offset = footer.end - TrailerBytes::LEN as u64;
    let read = || {
        let mut raw = [0; TrailerBytes::LEN];
        read_or_fill(&file, &mut raw, offset).map(|()| raw)
    };
    let cached = read()?;
    // A close shortens the file, so the length matters too.
    let synced = file.sync_all();
    file.forget(footer.start, footer.end - footer.start);
    synced?;
    Ok(read()? == cached)
}

/// Writes a segment's missing footer, which indexes the frames before the offset `ending.cut`, and truncates the file after
/// it. The tables are synced before the trailer is written, so a valid trailer never describes torn tables.
pub(super) fn reseal(log: &Log, look: &StoreScan, old: &Unsealed, next: SegmentId) -> Result<NewFooter> {
    let fact = &look.facts.segments[old.at];
    let mut catalog = log.segments.catalog();
    if !catalog.index.is_live(fact.id) && !catalog.retained.holds(fact.id) {
        catalog.dead.entry(fact.id).or_insert(old.ending.position);
        drop(catalog);
        return remap_bad_end(look, old.at, &log.shape).map(|()| NewFooter::Unneeded);
    }
    drop(catalog);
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
    // A checkpoint may share the file. It would get a footer that refers to a segment which it does not have.
    if look.file(old.at)?.is_shared().map_err(Error::io("stat", &path))? {
        if if_space(replace_with_copy(&log.segments.vfs, &path))?.is_none() {
            return Ok(NewFooter::Postponed(footer.entries));
        }
        look.files[old.at].close();
    }
    let file = log.segments.vfs.open(&path, Access::ReadWrite).map_err(Error::io("open", &path))?;
    let write = |file: &DynFile| {
        if !matches!(fact.header, HeaderFact::Ours(_)) {
            remap(file, 0..1)?;
            write_all_at(file, &fact.stamp().after_header(header), 0)?;
        }
        let (tables, last) = bytes.split_at(bytes.len() - TrailerBytes::LEN);
        let len = at + bytes.len() as u64;
        let mut tables = tables.to_vec();
        // No audit event makes the next open repeat this, so the old trailer must not outlast its tables.
        if fact.bad_footer.is_some() && !old.has_corrupt_footer {
            tables.resize(tables.len().max(fact.len.saturating_sub(at) as usize), 0);
        }
        remap(file, at..len.max(at + tables.len() as u64))?;
        write_all_at(file, &tables, at)?;
        file.sync_data()?;
        write_all_at(file, last, len - last.len() as u64)?;
        file.set_len(len)?;
        file.sync_all()
    };
    // A repaired header that is only in the page cache would hide the damage from the next open.
    let written = write(&file).inspect_err(|_| file.forget(0, header.unit.into()));
    match written.map_err(Error::space("sealing a segment", &path)) {
        Err(Error::NoSpace { .. }) if at + bytes.len() as u64 > fact.len => {
            Ok(NewFooter::Postponed(footer.entries))
        }
        written => written.map(|()| NewFooter::Written(trailer)),
    }
}

/// Remaps the bad sectors of a dead segment that ends in one. An append may have failed there, and would fail again at the same
/// offset once the file is reused, after each restart.
fn remap_bad_end(look: &StoreScan, at: usize, shape: &Shape) -> Result<()> {
    let fact = &look.facts.segments[at];
    if fact.scan.as_ref().is_some_and(|scan| scan.ends_in_bad_sector) && is_reusable(look, at, shape)? {
        let path = file_name(fact.id);
        let file = look.cache.vfs.open(&path, Access::ReadWrite).map_err(Error::io("open", &path))?;
        remap(&file, 0..fact.len).map_err(Error::io("write", &path))?;
    }
    Ok(())
}

/// Adds the old segments to the catalog as sealed, and marks those without live entries as dead.
pub(super) fn adopt(
    log: &Log,
    look: &StoreScan,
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

/// Completes interrupted segment rewrites. If the sources still exist, the rename of the output may be only
/// in the page cache, so it is repeated before they are recycled. Without space for that, they stay until a
/// later open.
pub(super) fn finish_merges(log: &Log, facts: &Facts) -> Result<()> {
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

/// The audit event of a rename that the next open must repeat.
const RENAME_POSTPONED: &str = "its last repair is made durable once the disk has space";

/// The files that the last run has repaired and may not have renamed durably, by its audit events.
fn last_repairs(facts: &Facts, was_closed: bool) -> BTreeSet<&str> {
    let last_run = facts.high.map_or(facts.epoch, |high| high.epoch);
    let events =
        facts.evidence.events.iter().filter(|noted| noted.epoch >= last_run).map(|noted| &noted.event);
    let mut paths = BTreeSet::new();
    for event in events.filter(|event| matches!(event.act, Act::Restored | Act::RestoredChunk | Act::Mended))
    {
        let (path, what) = event.text.split_once(": ").unwrap_or((&event.text, ""));
        if what == REPAIR_IS_DURABLE {
            paths.remove(path);
        } else if !was_closed || what == RENAME_POSTPONED {
            paths.insert(path);
        }
    }
    paths
}

/// Replaces each file that the last run repaired with a copy. If that run's directory sync failed, only the cache has the
/// repaired file under its name, and no later sync changes that. Returns an event for each copy that does not fit.
pub(super) fn repeat_renames(look: &StoreScan, was_closed: bool) -> Result<Vec<Event>> {
    let mut postponed = Vec::new();
    let facts = &look.facts;
    for path in last_repairs(facts, was_closed) {
        let segment = look
            .files
            .iter()
            .zip(&facts.segments)
            .find(|(file, fact)| file.path() == path && fact.footer.is_some());
        let is_readable = |file: DynFile| read_or_fill(&file, &mut [0], 0).is_ok();
        let is_chunk = || {
            crate::snapshot::parse_path(path).is_some()
                && look.cache.vfs.open(path, Access::Again).is_ok_and(is_readable)
        };
        if segment.is_some() || is_chunk() {
            if if_space(replace_with_copy(&look.cache.vfs, path))?.is_none() {
                postponed.push(Event::new(Act::Mended, format!("{path}: {RENAME_POSTPONED}"), 0..0));
            }
            segment.inspect(|(file, _)| file.close());
        }
    }
    Ok(postponed)
}

/// Removes spares that are sparse or shorter than `min_segment_len`. This runs late, so that sparse spares are reported
/// again if the open fails.
pub(super) fn remove_sparse(vfs: &DynVfs, facts: &Facts, min_segment_len: u64) -> Result<()> {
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
pub(super) fn clear_unfinished(
    log: &Log,
    look: &StoreScan,
    unfinished: &[usize],
    reused: Option<usize>,
) -> Result<()> {
    let Segments { vfs, .. } = &*log.segments;
    let mut renamed = Vec::new();
    for at in unfinished.iter().filter(|at| Some(**at) != reused) {
        let path = file_name(look.facts.segments[*at].id);
        let len = look.facts.segments[*at].len;
        let keep = log.segments.wants(len, &renamed);
        if keep && is_reusable(look, *at, &log.shape)? {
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
