//! Writes the segments that hold placeholders for missing entries.
//!
//! Each is a rewritten segment, and gets its name by a rename. An entry that is intact in what is left of any file is copied
//! instead. A damaged file of the same name is quarantined first, so a crash at any step loses nothing. On a full disk
//! that is skipped, if the new segment has all that the file can supply.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use seawall_format::log_manifest::LogManifest;
use seawall_format::merged::{ENTRY_WEIGHT, Merged, NEW_NAME, RECOVERED_TO, RUN_WEIGHT};
use seawall_format::record::{Item, Name, Record};
use seawall_format::segment::{Header, HeaderFact, Run, Seal, file_name};
use seawall_format::timeline::Lineage;
use seawall_format::types::{Epoch, GroupId, Index, Position, SegmentId, Shape};

use super::audit::{keep_small_files, open_audit_log, retire};
use crate::log::repair::remove_leftover;
use crate::log::retained::overlaps;
use crate::log::rewrite::Substitute;
use crate::log::rewrite::output::Output;
use crate::metadata::audit_log::{Act, Event};
use crate::metadata::quarantine::{ALL, Contents, Step};
use crate::recovery::accept::Plan;
use crate::recovery::facts::{SegmentFact, StoreScan};
use crate::recovery::missing::ending_of;
use crate::recovery::remnants::Search;
use crate::recovery::scan::{RecordEvicted, Scan};
use crate::types::error::{Error, Result};
use crate::types::options::RESERVED_SEGMENTS;
use crate::types::report::{RecoveryReport, Repair};
use crate::vfs::{Access, File};

const DOING: &str = "replacing a lost segment";
const WHAT: &str = "the list of its entries, from the log manifest";

type Copies = BTreeMap<(GroupId, Index), Record>;

/// The files in which wanted entries were found.
#[derive(Default)]
struct Sources {
    /// Those from which an entry is copied.
    used: BTreeSet<SegmentId>,
    /// Those with a copy that their own replacement will not have.
    needed: BTreeSet<SegmentId>,
}

/// Writes the placeholders of a plan. Durable on return. Returns a report with what was repaired and quarantined.
pub(crate) fn add_placeholders(look: &StoreScan, plan: Plan, shape: &Shape) -> Result<RecoveryReport> {
    let vfs = &look.cache.vfs;
    let facts = &look.facts;
    let mut verdict = plan.verdict;
    let manifest = facts.segments[verdict.newest].manifest().expect("it has named the entries");
    let lineage = &manifest.lineage;
    let retains_entries = plan.begins_catch_up || !manifest.retained.is_empty();
    sync_newest(look, verdict.newest, shape)?;
    keep_small_files(vfs, &mut verdict.report)?;
    let audit_log = open_audit_log(vfs, facts, shape, Epoch(facts.epoch.0 + 1))?;
    // Find all copies first. Of two damaged segments, the first may still hold entries that the manifest assigns to the second.
    let mut segments = Vec::new();
    let mut sources = Sources::default();
    for (id, mut items) in std::mem::take(&mut verdict.placeholders) {
        let has_missing = !items.is_empty();
        let indexed = verdict.index.runs_in(id, false).into_iter();
        items.extend(indexed.map(|run| Item { name: run.name, sizes: Vec::new(), count: run.count }));
        items.sort_by_key(|item| (item.name.group, item.name.id.index));
        let copies = gather(look, verdict.newest, (id, &items), lineage, shape, &mut sources)?;
        let mut corrupt = verdict.corrupt_payloads.iter().map(|it| (it.name.group, it.name.id.index));
        if has_missing || corrupt.any(|key| copies.contains_key(&key)) {
            segments.push((id, items, copies));
        }
    }
    // On a full disk, one spare makes room. The others let the store open and vote.
    let mut spare = facts.preallocated.get(RESERVED_SEGMENTS - 1);
    for (id, mut items, copies) in segments {
        let path = file_name(id);
        let fits = loop {
            remove_leftover(vfs, NEW_NAME)?;
            match write(look, id, &items, &copies, manifest, shape) {
                Err(Error::NoSpace { .. }) => remove_leftover(vfs, NEW_NAME)?,
                Ok(false) if leave_to_earlier(look, &verdict.ignored, id, &mut items) => continue,
                written => break written?,
            }
            let (name, _) = spare.take().ok_or(Error::NoSpace { doing: DOING })?;
            remove_leftover(vfs, name)?;
        };
        if !fits {
            remove_leftover(vfs, NEW_NAME)?;
            return Err(Error::Corrupt { report: Box::new(verdict.report) });
        }
        let mut bytes = 0..0;
        if let Ok(at) = facts.segments.binary_search_by_key(&id, |fact| fact.id) {
            bytes.end = facts.segments[at].len;
            // The new segment has only its own live entries. A file that is cut short may also hold those that a recovering
            // group retains, and one with a footer has the sizes and checksums that the placeholders lack.
            let is_needed =
                retains_entries || sources.needed.contains(&id) || facts.segments[at].footer.is_some();
            let contents = if is_needed { Contents::Needed } else { Contents::Expendable };
            // After a crash before the rename, the next open must find the file in place to copy its entries again.
            let in_place = Step::Overwrite(&*look.file(at)?, &[ALL]);
            let step = if is_needed && !sources.used.contains(&id) { Step::Displace } else { in_place };
            retire(vfs, &path, step, contents, &mut verdict.report)?;
        }
        audit_log.note(Event::new(Act::Mended, format!("{path}: {WHAT}"), bytes))?;
        vfs.rename(NEW_NAME, &path).map_err(Error::io("rename to", &path))?;
        vfs.sync_dir("").map_err(Error::io("sync the directory for", &path))?;
        verdict.report.repaired.retain(|repair| repair.file != path);
        verdict.report.repaired.push(Repair { file: path, what: WHAT });
    }
    Ok(verdict.report)
}

/// Drops the first entries of each group that the previous segment lists too. Returns whether there were any.
///
/// Lost segments get equal shares of placeholders. If one comes back, its last entries may not fit the next one as well.
fn leave_to_earlier(
    look: &StoreScan,
    ignored: &BTreeSet<usize>,
    id: SegmentId,
    items: &mut Vec<Item>,
) -> bool {
    let mut earlier =
        look.facts.segments.iter().enumerate().filter(|(at, it)| it.id < id && !ignored.contains(at));
    let runs = earlier.next_back().and_then(|(_, fact)| fact.footer.as_ref()).map_or(&[][..], |it| &it.runs);
    let mut has_dropped = false;
    for run in runs {
        let Some(at) = items.iter().position(|item| item.name.group == run.name.group) else { continue };
        let item = &mut items[at];
        if item.name.has_leader_of(&run.name)
            && (run.name.id.index..=run.last()).contains(&item.name.id.index)
        {
            let shared = (run.last().next().min(item.end()).0 - item.name.id.index.0) as u32;
            item.name = item.name.at(shared);
            item.count -= shared;
            items.retain(|item| item.count > 0);
            has_dropped = true;
        }
    }
    has_dropped && !items.is_empty()
}

/// Makes the newest state durable, unless something proves that it is. After a kill in a rotation or an open it may be only
/// cached, and a segment with placeholders has no state that could take its place.
fn sync_newest(look: &StoreScan, newest: usize, shape: &Shape) -> Result<()> {
    let fact = &look.facts.segments[newest];
    let is_durable = fact.trailer().is_some()
        || fact.scan.as_ref().is_some_and(Scan::was_live)
        || look.facts.high.is_some_and(|high| high.segment >= fact.id);
    if is_durable {
        return Ok(());
    }
    let path = file_name(fact.id);
    let file = look.cache.vfs.open(&path, Access::ReadWrite).map_err(Error::io("open", &path))?;
    let synced = file.sync_data();
    // This or an earlier fsync may have failed, and left clean pages that the disk does not have.
    file.forget(0, fact.len);
    synced.map_err(Error::io("sync", &path))?;
    if fact.walk(&file, shape)?.is_some_and(|scan| scan.is_complete()) {
        return Ok(());
    }
    Err(Error::io("read", &path)(io::Error::new(io::ErrorKind::InvalidData, RecordEvicted)))
}

/// The intact copies of the sorted entries that go into segment `target`, from the segments before the newest and from files
/// with a wrong name.
fn gather(
    look: &StoreScan,
    newest: usize,
    (target, items): (SegmentId, &[Item]),
    lineage: &Lineage,
    shape: &Shape,
    sources: &mut Sources,
) -> Result<Copies> {
    let from = |name: &Name| {
        &items[items.partition_point(|item| (item.name.group, item.end()) <= (name.group, name.id.index))..]
    };
    let is_wanted = |name: &Name| {
        from(name)
            .first()
            .is_some_and(|item| item.name.has_leader_of(name) && item.name.id.index <= name.id.index)
    };
    let may_hold = |fact: &SegmentFact| {
        fact.footer.is_none()
            || fact.runs().any(|run| {
                from(&run.name)
                    .iter()
                    .take_while(|item| item.name.group == run.name.group)
                    .any(|item| overlaps(&run, item))
            })
    };
    let mut copies = Copies::new();
    for (at, fact) in look.facts.segments.iter().enumerate().filter(|(_, fact)| may_hold(fact)) {
        let former = if let HeaderFact::Recycled(former) = fact.header { Some(former) } else { None };
        let search = Search { shape, checksums: fact.checksums, lineage, is_wanted: &is_wanted };
        for id in former.into_iter().chain((at < newest).then_some(fact.id)) {
            let found = search.in_file(&*look.file(at)?, id)?;
            if !found.unproven.is_empty() || (fact.id != target && !found.usable.is_empty()) {
                sources.needed.insert(fact.id);
            }
            sources.used.extend(found.usable.first().map(|_| fact.id));
            copies.extend(found.usable.into_iter().map(|copy| (copy.key(), copy.record)));
        }
    }
    Ok(copies)
}

/// Writes and syncs segment `id` under its temporary name. Returns `false` if the entries cannot be those of one segment.
fn write(
    look: &StoreScan,
    id: SegmentId,
    items: &[Item],
    copies: &Copies,
    manifest: &LogManifest,
    shape: &Shape,
) -> Result<bool> {
    let lineage = &manifest.lineage;
    let epoch = lineage.epoch_of(id).expect("placeholders go into listed segments");
    let timeline = lineage.timeline(epoch).expect("a listed segment has a timeline");
    let (position, next) = ending_of(&look.facts, lineage, id);
    let count: u64 = items.iter().map(|item| u64::from(item.count)).sum();
    let Some(cut) = position.0.checked_sub(count).map(Position) else { return Ok(false) };
    let merged = Merged { size: shape.size, unit: shape.unit.into() };
    let payloads: u64 = copies.values().map(|record| record.data.len() as u64).sum();
    let bound = merged.bound(payloads + ENTRY_WEIGHT * count + RUN_WEIGHT * items.len() as u64);
    let size = shape.at_least(bound.max(shape.size));
    // If no longer segment is allowed, one frame takes the least space.
    let frame = if size < bound { u64::MAX } else { merged.frame() };
    let header = Header { segment: id, epoch, cut, recovered_to: RECOVERED_TO, size, ..Header::first(shape) };
    let file = look.cache.vfs.create(NEW_NAME).map_err(Error::space(DOING, NEW_NAME))?;
    let tag = look.facts.dictionary_tags().next().unwrap_or_default();
    let mut output = Output::start(&look.cache, file, header, timeline.id, tag)?;
    let mut names = items.iter().flat_map(|item| (0..item.count).map(|n| item.name.at(n))).peekable();
    while let Some(name) = names.next() {
        let placeholder = Substitute::Lost(name.unknown_checksum(header.place().salt()));
        if !output.push(
            name,
            copies.get(&(name.group, name.id.index)).cloned().map_or(placeholder, Substitute::Copy),
        ) {
            return Ok(false);
        } else if output.weight >= frame || names.peek().is_none() {
            output.put()?;
        }
    }
    Ok(output.finish(Seal::Recovered, next, |run| step_of(run, items, manifest))?.is_some())
}

/// The step of a run. The first of each group records the previous entry's term, which a later manifest may have to omit.
fn step_of(run: &Run, items: &[Item], manifest: &LogManifest) -> u32 {
    let Name { group, id, .. } = run.name;
    let first = items.get(items.partition_point(|item| item.name.group < group));
    let is_first = first.is_some_and(|item| item.name.id.index == id.index);
    let previous = manifest.entry(group, Index(id.index.0.saturating_sub(1))).filter(|_| is_first);
    let mut run = Run { step: 0, ..*run };
    if let Some(previous) = previous {
        run.set_term_before(previous.name.id.term);
    }
    run.step
}
