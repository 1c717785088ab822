//! Which calls to the file system the engine needs: each is left out, or its error ignored, and must be missed.
//!
//! I own the list of places and what they are called: the function and the call, so that a name outlives the lines
//! above it. (Y1) A place is in the list if its source says so, whether or not any sequence comes by. (Y2) What no
//! sequence misses is a finding, unless [`EXPLAINED`] says why the engine may keep a call that it could do without. I
//! do not judge a run (see mutants).

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde::Serialize;

use crate::execute::{damages, execute};
use crate::generate::{Plan, Sequence};
use crate::mutants::{Kill, hints, hunt_in, hunt_in_backups, hunt_in_mirror};
use crate::planted::{Fault, SYNCS, Site, sites};
use crate::step::{Kind, Step};
use crate::tally::{each, seconds};
use crate::{backup, mirror, quiet_result};
use Change::{ErrorIgnored, LeftOut};

/// Where the engine's source is, from the workspace.
const ENGINE: &str = "engine/src";
/// Its part that no sequence comes by: the cases of a mirror do.
const MIRROR: &str = "engine/src/mirror/";
/// And the part that the cases of backups come by.
const BACKUP: &str = "engine/src/backup/";
/// Sampled sequences that are run, besides the hints, to see which places they come by.
const SAMPLED: u64 = 2000;
/// More calls than any step makes that change the disk.
const MOST_CALLS: u8 = 255;
/// Sequences that come by a place, in which it is changed; hints come on top.
const TRIED: usize = 48;

/// Places whose change nobody can see, below the reason why they are as they are. A sync that can be left out can fail;
/// of some it is only the error that can be ignored, or only the absence that is not seen.
pub const EXPLAINED: &str = "\
the file is then created, which fails as long as it is there
    evidence.rs recreate remove; log/repair.rs replace remove; identity.rs replace remove; log/spares.rs prepare remove
    snapshot/writer.rs write_file remove
the new segment's name is synced, in the same directory, before any byte is changed that an event names
    evidence.rs recreate sync_dir; highwater.rs open_or_create sync_dir
an event stands in both rings, and the next handle writes them again before it adds one
    evidence.rs write write_at; evidence.rs write write_at 2
the file is then created, which fails as long as it is there; or the copy keeps one that its state does not need
    backup/copy.rs copy remove
the slots that are written next make it as long as it is read
    highwater.rs create set_len
the footer before names the newest segment too; the file counts where a second fault takes that
    highwater.rs raise write_at; highwater.rs raise sync_data
after a crash the damage is there again, and is named and mended again
    the error of identity.rs mend sync_all
the first copy is there, or all other parts; this one counts where a second fault takes those
    log.rs put write_at 2; log/start.rs start_segment write_at 2
a trailer that counts too much damage makes the next open look
    log/repair.rs write_copy write_at 2
a spare is given a segment's name, and the directory synced, before a byte is written to it
    log/spares.rs prepare sync_dir; recovery/apply.rs clear_unfinished sync_dir
the same; and an open needs nothing of a dead segment that was emptied
    log/segments.rs recycle_some sync_dir
the segment is then opened by its new name, which is not there
    log/segments.rs retire rename; recovery/apply.rs place_fresh rename
the next open recycles what is left
    log/segments.rs retire remove; log/segments/reserve.rs delete remove
it matters after an earlier sync of the file failed, and this is a second fault
    log/spares.rs settle set_len; mirror/resync.rs begin set_len; the error of mirror/resync.rs begin sync_all
it matters after a process died between a badge's write and its sync, and a power loss is a second fault
    mirror/claim.rs claim sync_data
the first sync of a frame makes the length durable; this one keeps that short
    log/spares.rs settle sync_all
keeps the syncs of others short; all of the file is synced in the end
    log/spares.rs write_zeros sync_data; the absence of mirror/resync.rs copy sync_data
    the absence of log/merge/write.rs put sync_data; log/repair.rs copy sync_data
engine/tests/operations/features.rs checks each crash state and each failing call of enabling a feature
    identity.rs sync_name sync_dir
no sequence opens a store of the first release: tools/releases judges each crash state and each failing call of its upgrade
    identity.rs upgrade sync_data
to sync a directory makes its own name durable on the file systems that are known
    quarantine.rs keep sync_dir
it matters after an earlier open that could neither sync the copy nor remove it
    quarantine.rs is_copy write_at; quarantine.rs is_copy sync_all
the next open removes what is left
    recovery/apply.rs carry remove; recovery/apply.rs remove_sparse remove; log/merge/write.rs merge remove
a torn sector alone shows it: the planted bug TrailerWithTables is found by one
    recovery/apply.rs reseal sync_data
the next open writes the footer again, from the frames
    recovery/apply.rs reseal write_at 4; recovery/apply.rs reseal sync_all
the next open sweeps what is left
    snapshot/collect.rs remove remove";

/// Why a change cannot be found, if it cannot.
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

/// What is changed at a place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Change {
    /// The call is not made.
    LeftOut,
    /// Its error is taken for success.
    ErrorIgnored,
}

/// What became of a place.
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

/// A place, and the shortest sequences that come by, and in which the call there fails.
struct Place {
    name: String,
    /// The source ignores the error itself.
    is_best_effort: bool,
    /// `None` if no sequence comes by.
    site: Option<Site>,
    made: Vec<Sequence>,
    failed: Vec<Sequence>,
}

/// Changes each place whose name holds `part`, one at a time; `progress` hears how many there are, and of each.
///
/// # Errors
/// If the engine's source cannot be read: the names come from there.
pub fn run(
    part: &str,
    jobs: usize,
    seed: u64,
    patience: Duration,
    mut progress: impl FnMut(usize, &Row) + Send,
) -> Result<Vec<Row>> {
    let places = places(seed, jobs)?;
    let mut changes: Vec<(&Place, Change)> = Vec::new();
    for place in places.iter().filter(|place| place.name.contains(part)) {
        changes.extend(SYNCS.iter().any(|call| place.name.contains(call)).then_some((place, LeftOut)));
        changes.extend((!place.is_best_effort).then_some((place, ErrorIgnored)));
    }
    let (count, one) = (changes.len(), |(place, change): (&Place, Change)| hunt(place, change, patience));
    Ok(each(jobs, changes.into_iter(), one, |row| progress(count, row)))
}

fn hunt(place: &Place, change: Change, patience: Duration) -> Row {
    let begun = Instant::now();
    let reason = explained(&place.name, change);
    let killed = place.site.filter(|_| reason.is_none()).and_then(|site| match change {
        LeftOut if site.file.starts_with(BACKUP) => hunt_in_backups(Fault::LeftOut(site), backup::of_calls()),
        ErrorIgnored if site.file.starts_with(BACKUP) => {
            hunt_in_backups(Fault::Ignored(site), backup::of_calls())
        }
        LeftOut if site.file.starts_with(MIRROR) => hunt_in_mirror(Fault::LeftOut(site), patience),
        ErrorIgnored if site.file.starts_with(MIRROR) => hunt_in_mirror(Fault::Ignored(site), patience),
        LeftOut => hunt_in(Fault::LeftOut(site), &place.made, patience),
        ErrorIgnored => hunt_in(Fault::Ignored(site), &place.failed, patience)
            .or_else(|| hunt_in(Fault::Ignored(site), &later(&place.failed), patience)),
    });
    Row { place: place.name.clone(), change, killed, reason, seconds: seconds(begun, 100.0) }
}

/// What is half made because a call failed is used later: by rotations, by events of the evidence, by two more opens.
fn later(sequences: &[Sequence]) -> Vec<Sequence> {
    let close = Step::new(Kind::Close, 1);
    let rotate = Step::new(Kind::Rotate, 0);
    let uses = [rotate, rotate, close, Step::new(Kind::Rot, 128), close, close];
    let goes_on =
        |sequence: &Sequence| Sequence { steps: [&sequence.steps[..], &uses].concat(), ..sequence.clone() };
    sequences.iter().map(goes_on).collect()
}

/// The syncs of the source and all that a sequence came by, named.
fn places(seed: u64, jobs: usize) -> Result<Vec<Place>> {
    let workspace = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
    let mut files = Vec::new();
    collect(&workspace.join(ENGINE), &mut files).context("the engine's source")?;
    let mut visits = visits(seed, jobs);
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
            let is_best_effort = code.contains("drop(") || code.contains("let _ =");
            places.push(Place { name: name(file, &text, line, call), is_best_effort, site, made, failed });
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
        if stem == "tests" || stem == "bugs" || stem == "vfs" && path.is_dir() {
            continue;
        } else if path.is_dir() {
            collect(&path, files)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    Ok(())
}

/// The lines of a source that call a sync, but for those of planted bugs.
fn syncs(text: &str) -> BTreeSet<(u32, &'static str)> {
    let code = text.split("#[cfg(test)]").next().unwrap_or_default();
    let mut found = BTreeSet::new();
    let mut before = "";
    for (line, code) in (1..).zip(code.lines()) {
        let is_planted = before.contains("if V::planted(") && before.ends_with('{');
        if !code.trim_start().starts_with("//") && !is_planted {
            let calls = SYNCS.iter().filter(|call| code.contains(&format!(".{call}(")));
            found.extend(calls.map(|call| (line, *call)));
        }
        before = code;
    }
    found
}

/// A place as the file, the function around it and the call, with its number where the function has it again.
fn name(file: &str, text: &str, line: u32, call: &str) -> String {
    let above: Vec<&str> = text.lines().take(line as usize).collect();
    let begins = |line: &str| {
        line.trim_start()
            .split("fn ")
            .nth(1)
            .filter(|_| !line.trim_start().starts_with("//"))
            .and_then(|rest| rest.split(['(', '<']).next().map(str::to_owned))
    };
    let start = above.iter().rposition(|line| begins(line).is_some()).unwrap_or_default();
    let function = above.get(start).and_then(|line| begins(line)).unwrap_or_default();
    // Bytes are written by way of helpers, which go on after a short write.
    let written = |line: &str| call == "write_at" && line.contains("write_") && line.contains("_at::<");
    let before =
        above[start..].iter().filter(|line| line.contains(&format!("{call}(")) || written(line)).count();
    let again = if before > 1 { format!(" {before}") } else { String::new() };
    format!("{} {function} {call}{again}", file.trim_start_matches(ENGINE).trim_start_matches('/'))
}

/// The shortest sequences that come by a place, and of those in which the call there fails.
type Visits = BTreeMap<Site, (Vec<Sequence>, Vec<Sequence>)>;

/// Runs sequences, and in others lets one call after the other fail until there is none left.
fn visits(seed: u64, jobs: usize) -> Visits {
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
        // Some calls are of no place: what makes a file. So the first that does not fail is not the last.
        let mut missed = 0;
        let visited = sequences.into_iter().map(|sequence| (visited(&sequence), sequence));
        let until_none = visited.take_while(|(seen, _)| {
            missed = if seen.iter().any(|(_, failed)| *failed) { 0 } else { missed + 1 };
            missed <= 4
        });
        until_none.collect::<Vec<_>>()
    };
    let mirrored =
        sites(|| drop(mirror::failing_once())).into_iter().filter(|(site, _)| site.file.starts_with(MIRROR));
    let mut visits: Visits = mirrored.map(|(site, _)| (site, Default::default())).collect();
    let copied = sites(|| backup::of_calls().into_iter().for_each(|case| drop(case.run()))).into_iter();
    visits.extend(
        copied.filter(|(site, _)| site.file.starts_with(BACKUP)).map(|(site, _)| (site, Default::default())),
    );
    for (seen, sequence) in each(jobs, whole.chain(failing), until_none, |_| ()).into_iter().flatten() {
        for (site, failed) in seen {
            let (made, failing) = visits.entry(site).or_default();
            if failed { failing } else { made }.push(sequence.clone());
        }
    }
    let hints: Vec<_> = hints().collect();
    for sequences in visits.values_mut().flat_map(|(made, failed)| [made, failed]) {
        sequences.sort_by_key(|sequence| sequence.steps.len());
        // Of the shorter half, for neighbours differ little. And each hint: a corner must not depend on the luck of the draw.
        let apart = (sequences.len() / 2 / TRIED).max(1);
        let mut drawn = (0..).map(|n| n % apart == 0 && n / apart < TRIED);
        sequences.retain(|sequence| drawn.next() == Some(true) || hints.contains(sequence));
    }
    visits
}

/// What comes before a call fails: nothing, a rotation, each way to rot, and two at once.
fn befores() -> impl Iterator<Item = Vec<Step>> {
    let rot = |salt| Step::new(Kind::Rot, salt);
    let two = [rot(128), rot(131)].to_vec();
    let first = [Vec::new(), vec![Step::new(Kind::Rotate, 0)], two];
    first.into_iter().chain(damages().map(move |salt| vec![rot(salt)]))
}

/// A sequence in which this call of those that change the disk finds it read-only. The low digits of `kind` say what
/// calls; from 8 on the disk stays read-only.
fn failing(before: &[Step], kind: u8, call: u8) -> Sequence {
    let errno = Step::new(Kind::Errno, 16 * (call / 32) + 4 + (kind & 8));
    let fail = Step::new(Kind::Fail, 8 * (call % 32) + (kind & 7));
    Sequence::of([before, &[errno, fail]].concat())
}

/// The places by which a sequence comes, and whether the call there failed.
fn visited(sequence: &Sequence) -> BTreeSet<(Site, bool)> {
    // What is wrong with a sequence is the business of `explore`.
    sites(|| drop(quiet_result(|| execute(sequence))))
}
