//! Mutation testing of the engine's file operations: omits each sync, or ignores each error, and expects a violation.
//!
//! A call site is named by its file, function and call, so that the name survives edits above it. Every sync outside
//! the file-system backends is listed, even if no sequence reaches it. An undetected mutation fails the run, unless
//! [`EXPLAINED`] says why. Those mutations are tried separately, because a search that finds nothing is slow.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde::Serialize;

use crate::backup;
use crate::certificate::sequence_text;
use crate::execute::{damages, execute};
use crate::generate::Plan;
use crate::inject::{Fault, SYNCS, Site, locate, sites};
use crate::mutants::{
    Kill, control, hints, hunt_in, hunt_in_backups, hunt_in_mirror, hunt_in_resync, try_each,
};
use crate::panics::quiet_result;
use crate::sequence::Sequence;
use crate::simulator::presets::mirror;
use crate::simulator::step::probe::Sample;
use crate::simulator::{Life, check};
use crate::step::{Kind, Step};
use crate::tally::seconds;
use Change::{ErrorIgnored, LeftOut};

/// The engine's source, relative to the workspace.
const ENGINE: &str = "engine/src";
/// The source that only the mirror tests reach.
const MIRROR: &str = "engine/src/mirror/";
/// The mirror's resync journal and role file. Only [`Change::LeftOut`] is applied to their calls.
const JOURNAL: &str = "engine/src/mirror/vfs/";
/// The source that only the backup tests reach.
const BACKUP: &str = "engine/src/backup/";
/// How many random sequences are run, in addition to the hints, to find the call sites.
const SAMPLED: u64 = 2000;
/// An upper bound on the mutating calls of one step.
const MOST_CALLS: u8 = 255;
/// How many of the sequences that reach a site are run with its mutation, in addition to the hints.
const TRIED: usize = 48;

/// Mutations that cannot be detected: a line with the reason, then indented call sites. The prefixes "the error of" and
/// "the absence of" limit an entry to ignoring the error, or to omitting the call.
pub const EXPLAINED: &str = "\
creating the file, which comes next, fails if the old one still exists
    metadata/audit_log.rs recreate remove; log/repair.rs remove_leftover remove; metadata/identity.rs replace_with remove; log/preallocate.rs prepare remove
    snapshot/writer.rs write_file remove
the same directory is synced for the new segment before anything that an event describes is changed
    metadata/audit_log.rs recreate sync_dir
either creating the file fails next, or the backup keeps a file that it does not need
    backup/copy.rs copy remove
no sequence deletes the directory of an open store
    snapshot/writer.rs restore_dir sync_dir
writing the slots extends the file far enough
    metadata/highwater.rs create_blank set_len
the previous footer also names the newest segment, so this matters only after a second fault
    metadata/highwater.rs raise write_at; the error of metadata/highwater.rs raise sync_data
the first copy or the other parts exist, so this matters only after a second fault
    log.rs put write_at 2; log/start.rs start_segment write_at 2
a repair reads its segment again, and rebuilds it with the peer's copy if the entry is still corrupt
    the error of log/repair.rs replace rename; the error of log/repair.rs write_copy write_at
a trailer that overstates the corruption only makes the next open scan the segment
    log/repair.rs write_copy write_at 2
a preallocated segment is renamed, and the directory synced, before it is written
    log/preallocate.rs prepare sync_dir; recovery/apply/old_segments.rs clear_unfinished sync_dir
the directory is synced before the segment is reused, and recovery does not need a recycled segment
    log/segments.rs recycle_some sync_dir
opening the segment by its new name, which comes next, fails
    log/segments.rs retire rename; recovery/apply/new_segment.rs create_segment_file rename
the next open recycles what is left
    log/segments.rs retire remove; log/segments/reserve.rs delete remove
this matters only after a second fault: an earlier failed sync of the file
    log/preallocate.rs sync_length set_len; mirror/resync.rs begin set_len; the error of mirror/resync.rs begin sync_all
this matters only after two faults: a kill before the member file is synced, and a power loss
    mirror/claim.rs claim sync_data
this needs a kill and then a power loss in mode Either, which the kept lives named trailing-member cover for the log
    mirror/tail.rs sync_tail sync_data; mirror/tail.rs sync_tail sync_dir
this matters only after three faults: a kill before the log is synced, corruption that needs a catch-up, and a power loss
    recovery/apply.rs apply sync_data
this needs a kill during a repair and a later power loss, which the kept life identity-repair-not-synced covers
    recovery/apply.rs apply sync_all
this needs a kill during a repair, which the kept life mirror_repair_killed_before_its_sync covers
    mirror/repair.rs sync_copy sync_all
this matters only after three faults: a kill before the guard file's rename is synced, a full disk, and a power loss
    metadata/guard.rs record sync_dir
the first frame's sync makes the length durable, and this one only makes that sync faster
    log/preallocate.rs sync_length sync_all
this only keeps concurrent syncs short, and the whole file is synced at the end
    log/preallocate.rs write_zeros sync_data; the absence of mirror/resync.rs copy sync_data
    the absence of log/rewrite/output.rs put sync_data; log/repair.rs copy sync_data
    mirror/vfs/dir.rs keep_by_copy sync_data
on the modelled file systems, changes to one name become durable in order
    mirror/vfs/dir.rs vacate sync_dir
no sequence has a guard file: a test in guard.rs checks that each record survives a power loss
    metadata/guard.rs overwrite sync_data; metadata/guard.rs replace sync_all; metadata/guard.rs replace sync_dir
no sequence has a supervisor: a test in peer_files.rs checks that each update survives a power loss
    metadata/peer_files.rs write_slot sync_data; metadata/peer_files.rs write_slot sync_dir
no sequence opens a store of the first release: tools/releases judges each crash state and each failing call of its upgrade
    metadata/identity.rs upgrade sync_data
on the modelled file systems, syncing a directory also makes its own name durable
    metadata/quarantine.rs prepare sync_dir
only an unused file is moved, and the tests in salvage/older_snapshots.rs fail each call of that
    metadata/quarantine.rs move_in sync_all; metadata/quarantine.rs move_in rename; metadata/quarantine.rs move_in sync_dir; metadata/quarantine.rs move_in sync_dir 2
this matters only after an open that could neither sync nor remove the copy
    metadata/quarantine.rs is_copy write_at; the error of metadata/quarantine.rs is_copy sync_all
the next open removes what is left
    recovery/apply.rs continue_in_new_segment remove; recovery/apply/old_segments.rs remove_sparse remove; log/rewrite/write.rs replace_sources remove
only a torn sector shows this, which the injected bug TrailerWithTables covers
    recovery/apply/old_segments.rs reseal sync_data
the next open writes the footer again, from the frames
    recovery/apply/old_segments.rs reseal sync_all
a checkpoint is complete without its closing footer, which matters only after corruption
    backup/copy.rs close write_at
the copy has the same bytes, so this matters only after an earlier failed directory sync or for a linked checkpoint
    the error of log/repair.rs replace_with_copy_of sync_all; log/repair.rs replace_with_copy_of rename; log/repair.rs replace_with_copy_of sync_dir
this matters only after two faults: a deleted role record, and a power loss before the next directory sync
    mirror/vfs/dir.rs role_file sync_dir
the same directory is synced for the new segment, and after an earlier crash the next open writes the placeholders again
    recovery/apply/placeholders.rs add_placeholders sync_dir
this matters only after three faults: a kill before a new segment is synced, a damaged older one, and a power loss
    recovery/apply/placeholders.rs sync_newest sync_data
this needs a kill in a seal, a trimmed manifest and a later power loss, which the kept lives named unsynced-footer cover
    recovery/apply/old_segments.rs sync_trailer sync_all
the next open sweeps what is left
    snapshot/collect.rs remove remove";

/// Current and released prefixes of call sites that were renamed. A filter matches either name.
const RENAMED: &[(&str, &str)] = &[
    ("metadata/audit_log.rs recreate", "evidence.rs open"),
    ("metadata/audit_log.rs zero_fill", "evidence.rs create"),
    ("metadata/audit_log.rs", "evidence.rs"),
    ("metadata/quarantine.rs prepare", "quarantine.rs keep"),
    ("metadata/highwater.rs create_blank", "highwater.rs create"),
    ("log/preallocate.rs sync_length", "log/spares.rs settle"),
    ("log/preallocate.rs write_zeros allocate", "log/spares.rs allocate allocate"),
    ("log/preallocate.rs", "log/spares.rs"),
    ("log/repair.rs replace", "log/repair.rs exchange"),
    ("log/repair.rs write_copy", "log/repair.rs exchange"),
    ("metadata/identity.rs replace_with", "identity.rs replace"),
    ("log/rewrite/write.rs replace_sources", "log/rewrite/write.rs merge"),
    ("log/rewrite/write.rs replace_sources", "log/merge/write.rs merge"),
    ("log/repair.rs remove_leftover", "log/repair.rs replace"),
    ("log/repair.rs remove_leftover", "log/repair.rs exchange"),
    ("log/rewrite/output.rs put", "log/rewrite/write.rs put"),
    ("log/rewrite/output.rs put", "log/merge/write.rs put"),
    ("log/rewrite/output.rs finish", "log/rewrite/write.rs write"),
    ("log/rewrite/output.rs finish", "log/merge/write.rs write"),
    ("recovery/apply/new_segment.rs", "recovery/apply.rs"),
    ("recovery/apply/old_segments.rs", "recovery/apply.rs"),
    ("log/rewrite/", "log/merge/"),
    ("log.rs rotate sync_data", "log.rs sync sync_data"),
    ("recovery/apply.rs replace sync_data", "log.rs sync sync_data"),
    ("mirror/vfs/", "vfs/mirrored/"),
    ("mirror/repair.rs", "mirror/heal.rs"),
    ("recovery/apply.rs continue_in_new_segment", "recovery/apply.rs carry"),
    ("recovery/apply/new_segment.rs create_segment_file sync_dir", "highwater.rs open_or_create sync_dir"),
    ("recovery/apply/new_segment.rs create_segment_file", "recovery/apply.rs place_fresh"),
];

fn is_selected(name: &str, part: &str) -> bool {
    let mut released =
        RENAMED.iter().filter_map(|(now, then)| Some([then, name.strip_prefix(now)?].concat()));
    name.contains(part) || released.any(|name| name.contains(part))
}

/// The directory of the feature whose own tests reach a site, or `""`.
fn feature(site: Site) -> &'static str {
    let dir = [JOURNAL, MIRROR, BACKUP].into_iter().find(|dir| site.file.starts_with(dir));
    // This file only passes on the calls of the rest of the engine.
    dir.filter(|_| !site.file.ends_with("mirror/vfs.rs")).unwrap_or_default()
}

/// The reason why a mutation cannot be detected, if there is one.
fn explained(place: &str, change: Change) -> Option<&'static str> {
    let mut reason = "";
    EXPLAINED.lines().find_map(|line| {
        let Some(places) = line.strip_prefix("    ") else {
            reason = line;
            return None;
        };
        let is_it = |named: &str| match named.strip_prefix("the error of ") {
            Some(named) => named == place && change == ErrorIgnored,
            None => {
                named == place || (named.strip_prefix("the absence of ") == Some(place) && change == LeftOut)
            }
        };
        places.split("; ").any(is_it).then_some(reason)
    })
}

/// A mutation of a call site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Change {
    /// The call is not made.
    LeftOut,
    /// Its error is treated as success.
    ErrorIgnored,
}

/// The result of one mutation.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    /// The file, the function and the call.
    pub place: String,
    /// What was changed.
    pub change: Change,
    /// How that was found; `None` if it was not.
    pub killed: Option<Kill>,
    /// Why it cannot be found, or why nothing was tried.
    pub reason: Option<&'static str>,
    /// Seconds taken.
    pub seconds: f64,
}

impl Row {
    /// Whether it was found, or is explained.
    #[must_use]
    pub fn is_answered(&self) -> bool {
        self.killed.is_some() || self.reason.is_some()
    }
}

/// A call site, with the shortest sequences that reach it (`made`) and in which its call fails (`failed`).
struct CallSite {
    name: String,
    /// False if the source ignores the error itself, or is in [`JOURNAL`].
    mutates_error: bool,
    /// `None` if no sequence reaches it.
    site: Option<Site>,
    made: Vec<Sequence>,
    failed: Vec<Sequence>,
}

impl CallSite {
    /// Whether a test makes the call, and makes it fail if the mutation needs that.
    fn is_reached(&self, change: Change) -> bool {
        let has_own_tests = |site: Site| [MIRROR, BACKUP].contains(&feature(site));
        self.site.is_some_and(|site| change == LeftOut || !self.failed.is_empty() || has_own_tests(site))
    }
}

/// Mutates each site whose name contains `part`, one at a time. Calls `progress` with the total and each result.
///
/// # Errors
/// If the unmodified engine fails a test, or its source cannot be read: the names come from there.
pub fn run(
    part: &str,
    jobs: usize,
    seed: u64,
    patience: Duration,
    mut progress: impl FnMut(usize, &Row) + Send,
) -> Result<Vec<Row>> {
    let places = places(seed, jobs)?;
    let changes = mutations(&places, part);
    let one = |&(place, change): &(&CallSite, Change)| match explained(&place.name, change) {
        None => hunt(place, change, patience),
        reason => Row { place: place.name.clone(), change, killed: None, reason, seconds: 0.0 },
    };
    try_each(jobs, changes.iter(), one, |row| progress(changes.len(), row))
}

/// Tries the mutations that [`run`] leaves out as [`EXPLAINED`]. Returns each result, and whether a test reaches it.
pub(crate) fn run_explained(
    part: &str,
    jobs: usize,
    seed: u64,
    timeout: Duration,
    mut progress: impl FnMut(usize, &Row) + Send,
) -> Result<Vec<(Row, bool)>> {
    let places = places(seed, jobs)?;
    let mut changes = mutations(&places, part);
    changes.retain(|(place, change)| explained(&place.name, *change).is_some());
    let one =
        |&(place, change): &(&CallSite, Change)| (hunt(place, change, timeout), place.is_reached(change));
    try_each(jobs, changes.iter(), one, |(row, _)| progress(changes.len(), row))
}

fn mutations<'p>(places: &'p [CallSite], part: &str) -> Vec<(&'p CallSite, Change)> {
    let mut changes = Vec::new();
    for place in places.iter().filter(|place| is_selected(&place.name, part)) {
        changes.extend(SYNCS.iter().any(|call| place.name.contains(call)).then_some((place, LeftOut)));
        changes.extend(place.mutates_error.then_some((place, ErrorIgnored)));
    }
    changes
}

fn hunt(place: &CallSite, change: Change, patience: Duration) -> Row {
    let begun = Instant::now();
    let reason = explained(&place.name, change);
    let killed = place.site.filter(|_| place.is_reached(change)).and_then(|site| match change {
        LeftOut if site.file.starts_with(BACKUP) => hunt_in_backups(Fault::LeftOut(site), backup::of_calls()),
        ErrorIgnored if site.file.starts_with(BACKUP) => {
            hunt_in_backups(Fault::Ignored(site), backup::of_calls())
        }
        LeftOut if site.file.starts_with(JOURNAL) => hunt_in_resync(Fault::LeftOut(site), patience),
        LeftOut if site.file.starts_with(MIRROR) => hunt_in_mirror(Fault::LeftOut(site), patience),
        ErrorIgnored if site.file.starts_with(MIRROR) => hunt_in_mirror(Fault::Ignored(site), patience),
        LeftOut => hunt_in(Fault::LeftOut(site), &place.made, patience),
        ErrorIgnored => hunt_in(Fault::Ignored(site), &place.failed, patience)
            .or_else(|| hunt_in(Fault::Ignored(site), &later(&place.failed), patience)),
    });
    Row { place: place.name.clone(), change, killed, reason, seconds: seconds(begun, 100.0) }
}

/// Appends rotations, an audit event and two opens, which use whatever a failed call left incomplete.
fn later(sequences: &[Sequence]) -> Vec<Sequence> {
    let close = Step::new(Kind::Close, 1);
    let rotate = Step::new(Kind::Rotate, 0);
    let uses = [rotate, rotate, close, Step::new(Kind::Rot, 128), close, close];
    let goes_on =
        |sequence: &Sequence| Sequence { steps: [&sequence.steps[..], &uses].concat(), ..sequence.clone() };
    sequences.iter().map(goes_on).collect()
}

/// Every sync in the source, and every other call site that a sequence reaches.
fn places(seed: u64, jobs: usize) -> Result<Vec<CallSite>> {
    let workspace = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
    let mut files = Vec::new();
    collect(&workspace.join(ENGINE), &mut files).context("the engine's source")?;
    let mut visits = visits(seed, jobs)?;
    let mut places = Vec::new();
    for path in files {
        let text = std::fs::read_to_string(&path)?;
        let file = path.strip_prefix(workspace)?.to_str().context("a name that is text")?;
        let mut sites = syncs(&text);
        sites.extend(visits.keys().filter(|site| site.file == file).map(|site| (site.line, site.call)));
        for (line, call) in sites {
            let site =
                visits.keys().find(|site| (site.file, site.line, site.call) == (file, line, call)).copied();
            let (made, failed) = site.and_then(|site| visits.remove(&site)).unwrap_or_default();
            let code = text.lines().nth(line as usize - 1).unwrap_or_default();
            let mutates_error =
                !(code.contains("drop(") || code.contains("let _ =") || file.starts_with(JOURNAL));
            places.push(CallSite { name: name(file, &text, line, call), mutates_error, site, made, failed });
        }
    }
    ensure!(visits.is_empty(), "{:?} are called and not found in the source", visits.keys());
    Ok(places)
}

/// The source files in a directory, without tests and without the file systems themselves.
fn collect(dir: &Path, files: &mut Vec<PathBuf>) -> Result<()> {
    let mut entries = std::fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    entries.sort();
    for path in entries {
        let stem = path.file_stem().unwrap_or_default();
        if stem == "tests" || path.ends_with("src/vfs") || path.ends_with("mirror/vfs.rs") {
            continue;
        } else if path.is_dir() {
            collect(&path, files)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    Ok(())
}

/// The lines that call a sync, except failpoints.
fn syncs(text: &str) -> BTreeSet<(u32, &'static str)> {
    let code = text.split("#[cfg(test)]").next().unwrap_or_default();
    let mut found = BTreeSet::new();
    for (line, code) in (1..).zip(code.lines()) {
        if !code.trim_start().starts_with("//") && !code.contains("failpoint!(") {
            let calls = SYNCS.iter().filter(|call| code.contains(&format!(".{call}(")));
            found.extend(calls.map(|call| (line, *call)));
        }
    }
    found
}

/// Names a site by file, function and call, with an ordinal if the function makes that call more than once.
fn name(file: &str, text: &str, line: u32, call: &str) -> String {
    let (function, before) = locate(text, line, call);
    let again = if before > 1 { format!(" {before}") } else { String::new() };
    format!("{} {function} {call}{again}", file.trim_start_matches(ENGINE).trim_start_matches('/'))
}

/// For each site, the shortest sequences that reach it, and those in which its call fails.
type Visits = BTreeMap<Site, (Vec<Sequence>, Vec<Sequence>)>;

/// Finds the sites by running sequences, both without faults and with each call failing in turn.
fn visits(seed: u64, jobs: usize) -> Result<Visits> {
    let plan = Plan::new(seed, 2, 2);
    let sampled = (0..plan.enumerated() + SAMPLED).map(|n| plan.sequence(n));
    let from_nothing = Sequence { from_nothing: true, ..Sequence::of(Vec::new()) };
    let whole = std::iter::once(from_nothing).chain(hints()).chain(sampled);
    let whole = whole.map(|sequence| vec![sequence]);
    let calls = |before: Vec<Step>| move |kind| (0..MOST_CALLS).map(|n| failing(&before, kind, n)).collect();
    let failing = befores().flat_map(|before| (0..16).map(calls(before)));
    let merge = |call| {
        [(Kind::Scatter, 2), (Kind::Errno, 4), (Kind::FailMerge, call)]
            .map(|(kind, salt)| Step::new(kind, salt))
    };
    let failing = failing.chain([(0..MOST_CALLS).map(|call| Sequence::of(merge(call).into())).collect()]);
    let until_none = |sequences: Vec<Sequence>| {
        // Calls that create a file have no site, so continue past a few runs without a recorded failure.
        let mut missed = 0;
        let visited = sequences.into_iter().map(|sequence| (visited(&sequence), sequence));
        let until_none = visited.take_while(|(seen, _)| {
            missed = if seen.iter().any(|(_, failed)| *failed) { 0 } else { missed + 1 };
            missed <= 4
        });
        until_none.collect::<Vec<_>>()
    };
    let mut visits = Visits::new();
    let sites_of = |lives: &[Life]| sites(|| lives.iter().for_each(|life| control(check(life).err())));
    let of_features = || {
        [
            (MIRROR, sites_of(&[mirror::single_errors(Sample::NONE)])),
            (JOURNAL, sites_of(&mirror::rollbacks(0))),
            (BACKUP, sites(|| backup::of_calls().into_iter().for_each(|case| control(case.run().err())))),
        ]
    };
    for (dir, seen) in quiet_result(of_features).map_err(anyhow::Error::msg)? {
        let inside = seen.into_iter().filter(|(site, _)| feature(*site) == dir);
        visits.extend(inside.map(|(site, _)| (site, Default::default())));
    }
    for (seen, sequence) in try_each(jobs, whole.chain(failing), until_none, |_| ())?.into_iter().flatten() {
        for (site, failed) in seen {
            let (made, failing) = visits.entry(site).or_default();
            if failed { failing } else { made }.push(sequence.clone());
        }
    }
    let hints: Vec<_> = hints().collect();
    for sequences in visits.values_mut().flat_map(|(made, failed)| [made, failed]) {
        sequences.sort_by_key(|sequence| sequence.steps.len());
        // Sample the shorter half evenly, because neighbours are similar. Keep every hint, so that rare cases always run.
        let apart = (sequences.len() / 2 / TRIED).max(1);
        let mut drawn = (0..).map(|n| n % apart == 0 && n / apart < TRIED);
        sequences.retain(|sequence| drawn.next() == Some(true) || hints.contains(sequence));
    }
    Ok(visits)
}

/// The steps before the failing call: none, a rotation, each kind of corruption, and two corruptions.
fn befores() -> impl Iterator<Item = Vec<Step>> {
    let corrupt = |salt| Step::new(Kind::Rot, salt);
    let two = [corrupt(128), corrupt(131)].to_vec();
    let first = [Vec::new(), vec![Step::new(Kind::Rotate, 0)], two];
    first.into_iter().chain(damages().map(move |salt| vec![corrupt(salt)]))
}

/// A sequence whose mutating call number `call` fails with `EROFS`. The low three bits of `kind` select the operation,
/// and the fourth makes the error persistent.
fn failing(before: &[Step], kind: u8, call: u8) -> Sequence {
    let errno = Step::new(Kind::Errno, 16 * (call / 32) + 4 + (kind & 8));
    let fail = Step::new(Kind::Fail, 8 * (call % 32) + (kind & 7));
    Sequence::of([before, &[errno, fail]].concat())
}

/// The sites that a sequence reaches, and whether each call failed.
fn visited(sequence: &Sequence) -> BTreeSet<(Site, bool)> {
    sites(|| {
        let failure = quiet_result(|| execute(sequence).wrong.first().map(|wrong| wrong.text.clone()))
            .unwrap_or_else(Some);
        control(failure.map(|text| (sequence_text(sequence), text)));
    })
}

#[test]
#[should_panic = "the unmodified engine fails"]
fn a_failure_while_call_sites_are_collected_is_not_discarded() {
    for sequence in (0..8).map(|call| failing(&[], 0, call)) {
        for (site, _) in quiet_result(|| visited(&sequence)).ok().into_iter().flatten() {
            crate::inject::with(Some(Fault::Ignored(site)), || visited(&sequence));
        }
    }
}

#[test]
fn a_filter_matches_current_and_released_names() {
    let selects = |part| is_selected("log/preallocate.rs sync_length set_len", part);
    assert_eq!(["sync_length", "spares.rs settle set_len", "log/merge"].map(selects), [true, true, false]);
}
