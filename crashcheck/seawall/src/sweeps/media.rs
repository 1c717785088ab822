//! Corrupts a store with known contents, recovers it, and checks that no loss is silent (P13).
//!
//! Data must be intact or repaired, or its loss must be reported through `lost`, `maybe_acked`, a read error or a
//! failed open. In addition:
//!
//! - A report excuses only what it names, and `maybe_acked` excuses nothing below a surviving watermark (P14).
//! - A store that raised an alarm must report the same losses when it is opened again.
//! - One bad sector may cost only identified entries, or the snapshot that it belongs to. Everything else must be
//!   repaired, and the open must succeed.

use std::collections::BTreeSet;
use std::mem::ManuallyDrop;
use std::sync::Arc;

use seawall::vfs::mem::{Content, Image, MemVfs, PAGE};
use seawall::{
    CreateOptions, Engine, Entry, GroupId, Index, Lost, Position, RecoveryReport, Store, WriteBatch,
};
use seawall_format::types;

use crate::execute::{execute, write_batch};
#[doc(hidden)]
pub use crate::images::{changed, extend, flip, flip_bit, overwrite, sectors};
use crate::inject::FaultyVfs;
use crate::observe::{observe, observe_each};
use crate::options::{create_options, open};
use crate::oracle::{Act, Group, State, What};
use crate::panics::quiet_result;
use crate::random::payload;
use crate::sequence::Sequence;
use crate::step::{self, GROUPS};
use crate::sweeps::watermarks::{Marks, one_sector};
use crate::tally::Tally;

/// A store whose contents are known.
#[derive(Clone, Debug)]
pub struct Known {
    /// Its name in findings.
    pub name: &'static str,
    /// Its bytes.
    pub image: Image,
    /// The state after all batches, then after all but the last, and so on, each with the position of
    /// the first batch that is missing from it.
    states: Vec<(Arc<State>, Option<Position>)>,
    /// Its durable watermarks.
    marks: Marks,
    /// Its bytes before the last batch.
    before: Option<Image>,
    /// The steps whose prefixes give its older versions.
    ancestry: &'static str,
}

/// The steps that build the stores: several groups, votes, an overwritten suffix, owned snapshots with and without
/// compaction, and a recreated group.
const STEPS: &str = "batch.0,publish.4,overwrite.1,group.1,compact-owned.3,large.1,vote.0,batch.1,group.2,append.2,append.0,append.1";

impl Known {
    /// A store that was left open.
    pub fn unclean() -> Self {
        Self::after("left open", STEPS)
    }

    /// A store with a rewritten segment, whose last entry was overwritten in a later segment.
    pub fn merged() -> Self {
        Self::after(
            "merged",
            "scatter.18,merge.0,truncate.0,vote.0,append.0,vote.1,reopen.0,append.0,vote.1,reopen.0,append.1",
        )
    }

    /// A store that was left open, with application records in its state header and in its frames.
    pub fn with_records() -> Self {
        const WITH_RECORDS: &str =
            "record.2,record.1,reopen.0,record.4,record.7,reopen.0,record.0,append.0,append.1";
        Self::after("with records", WITH_RECORDS)
    }

    /// A store that was left open, with compressed entries in a sealed segment and in the newest one.
    pub fn compressed() -> Self {
        const COMPRESSED: &str = "append.0,compress.1,vote.0,reopen.0,compress.2,compress.1,append.1";
        Self::after("compressed", COMPRESSED)
    }

    fn after(name: &'static str, ancestry: &'static str) -> Self {
        let steps = step::parse(ancestry).expect("the steps are well-formed");
        let run = execute(&Sequence::of(steps));
        let moments = &run.history.moments;
        let last = moments.last().expect("never empty");
        let mut states = vec![(last.allowed[0].clone(), None)];
        let mut missing = run.positions.len();
        while let Some(number) = missing.checked_sub(1) {
            missing = number;
            let Some(before) = moments.iter().rev().find(|m| m.issued == number) else { break };
            let Some(position) = run.positions[number] else { break };
            states.push((before.allowed.last().expect("never empty").clone(), Some(position)));
        }
        let marks = Marks::of(&run.image, None);
        Self { name, image: run.image, states, marks, before: None, ancestry }
    }

    /// The same store, closed.
    ///
    /// # Panics
    /// If it cannot be opened or closed.
    pub fn clean() -> Self {
        let left = Self::unclean();
        let mem = MemVfs::from_image(left.image.clone());
        let (engine, _) = open(&mem).expect("it was left open");
        let before = mem.image();
        let mut state = State::clone(&left.states[0].0);
        let group = GROUPS[1];
        let last = state.groups[&GROUPS[1]].last;
        let next = Entry::command(last.index.0 + 1, last.term.0, payload(7, 60));
        let acts = [Act::new(group, What::Append(next))];
        state.apply(&acts).expect("the batch continues the log");
        let ticket = engine.write(write_batch(&acts)).expect("the batch continues the log");
        assert_eq!(ticket.wait(), types::Outcome::Durable, "nothing fails");
        let last = ticket.position();
        engine.close().expect("nothing fails");
        let image = mem.image();
        let mut states = vec![(Arc::new(state), None)];
        states.extend(left.states.iter().map(|(state, missing)| (state.clone(), missing.or(Some(last)))));
        Self {
            name: "closed",
            marks: Marks::of(&image, Some(last)),
            image,
            states,
            before: Some(before),
            ..left
        }
    }

    /// Recovers a corrupted image and classifies the result. After an alarm it recovers a second time.
    pub fn probe(&self, image: Image) -> Outcome {
        quiet_result(|| self.judge(image)).unwrap_or_else(Outcome::Panic)
    }

    /// Like [`Known::probe`], and also requires all readers to report the same loss (P43).
    pub fn probe_all_readers(&self, image: Image) -> Outcome {
        match quiet_result(|| crate::sweeps::agreement::check(&image)) {
            Ok(Ok(())) => self.probe(image),
            Ok(Err(text)) => Outcome::Silent(text),
            Err(text) => Outcome::Panic(text),
        }
    }

    fn judge(&self, image: Image) -> Outcome {
        let proven = self.marks.proven(&image);
        let sector = one_sector(&self.image, &image);
        let strange = self.strange(&image);
        let mem = MemVfs::from_image(image);
        let first = self.open(&mem, proven, None, sector.as_deref());
        if let Some(text) = mistaken(&strange, &first, &mem) {
            return Outcome::Silent(text);
        }
        let Some(lost) = first.alarm.filter(|_| !first.outcome.is_wrong()) else { return first.outcome };
        let second = self.open(&mem, proven, first.above, sector.as_deref());
        // The second open may also report what reads found after the first, but nothing else new.
        let is_same = |again: &[Lost]| {
            let is_known =
                |found: &Lost| found.group().is_some_and(|group| first.found_by_reads.contains(&group));
            let others =
                |all: &[Lost]| all.iter().filter(|found| !is_known(found)).cloned().collect::<Vec<_>>();
            let mut groups = lost.iter().filter_map(Lost::group);
            others(again) == others(&lost)
                && groups.all(|id| again.iter().any(|found| found.group() == Some(id)))
        };
        match (second.outcome, second.alarm) {
            (Outcome::Silent(text), _) => Outcome::Silent(format!("at the second open: {text}")),
            (Outcome::Refused(text), _) => Outcome::Unrepaired(format!("at the second open: {text}")),
            (_, again) if !is_same(again.as_deref().unwrap_or_default()) => {
                Outcome::Silent(format!("lost {lost:?}, and at the second open {again:?}"))
            }
            _ => first.outcome,
        }
    }

    /// Returns the files that do not belong to the store.
    fn strange(&self, image: &Image) -> Vec<(String, Content)> {
        if image.files.len() <= self.image.files.len() {
            return Vec::new();
        }
        let strange = image.files.iter().filter(|(name, _)| !self.image.files.contains_key(*name));
        strange.map(|(name, content)| (name.clone(), content.clone())).collect()
    }

    /// Opens the store once. `above` is the watermark from an earlier open.
    fn open(&self, mem: &MemVfs, proven: Position, above: Option<Position>, sector: Option<&str>) -> Opened {
        let (engine, report) = match open(mem) {
            Ok(opened) => opened,
            Err(e) => {
                let text = e.to_string();
                let outcome =
                    if sector.is_some() { Outcome::Unrepaired(text) } else { Outcome::Refused(text) };
                return Opened { outcome, alarm: None, found_by_reads: Vec::new(), above, unknown: None };
            }
        };
        // Leak the engine on panic, because dropping it could panic again.
        let engine = ManuallyDrop::new(engine);
        let above = above.or(report.maybe_acked.map(|m| m.above.max(proven)));
        let outcome = match self.compare(&engine, &report, above) {
            Outcome::Reported if sector.is_some_and(|file| !is_minor(&report.lost, file)) => {
                Outcome::Unrepaired(report.to_string())
            }
            outcome => outcome,
        };
        let found = engine.lost().into_iter().filter(|lost| !report.lost.contains(lost));
        let found_by_reads = found.filter_map(|lost| lost.group()).collect();
        drop(ManuallyDrop::into_inner(engine));
        let unknown = Some(report.unknown.clone());
        Opened { outcome, alarm: report.is_alarm().then_some(report.lost), found_by_reads, above, unknown }
    }

    /// The store's complete state.
    pub fn state(&self) -> &State {
        &self.states[0].0
    }

    /// The highest position that damaged bytes still prove to have been acknowledged.
    pub fn proven(&self, damaged: &Image) -> Position {
        self.marks.proven(damaged)
    }

    /// Returns whether the corruption is handled correctly and is reported by the open or by `verify`.
    pub fn is_noticed(&self, image: &Image) -> bool {
        let verify = || {
            let looked = Store::open_read_only_in(FaultyVfs(MemVfs::from_image(image.clone())));
            looked.and_then(|(store, _)| store.verify()).map_or(true, |report| !report.damage.is_empty())
        };
        match self.probe(image.clone()) {
            Outcome::Exact => quiet_result(verify).unwrap_or(false),
            outcome => !outcome.is_wrong(),
        }
    }

    /// Compares the readable state with the states that are allowed if everything up to `above` must survive.
    fn compare(
        &self,
        engine: &Engine<FaultyVfs>,
        report: &RecoveryReport,
        above: Option<Position>,
    ) -> Outcome {
        let mut unread = BTreeSet::new();
        let mut seen = State::default();
        for (id, group) in observe_each(engine) {
            match group {
                Ok(group) => drop(seen.groups.insert(id, group)),
                Err(e) if e.told => drop(unread.insert(id)),
                Err(e) => return Outcome::Silent(e.text),
            }
        }
        let possible = |missing: Option<Position>| missing.is_none_or(|p| above.is_some_and(|a| p > a));
        let mut first = None;
        for (state, missing) in self.states.iter().filter(|(_, missing)| possible(*missing)) {
            match unexcused(state, &seen, &unread, &report.lost) {
                None if missing.is_some() || !unread.is_empty() || !report.lost.is_empty() => {
                    return Outcome::Reported;
                }
                None if report.is_alarm() => return Outcome::Repaired,
                None => return Outcome::Exact,
                Some(text) => first = first.or(Some(text)),
            }
        }
        Outcome::Silent(format!(
            "{}; the report: {report}",
            first.expect("the complete state is always a candidate")
        ))
    }
}

/// The result of one open.
struct Opened {
    outcome: Outcome,
    /// What is lost, if it raised an alarm.
    alarm: Option<Vec<Lost>>,
    /// The groups in which reads found corruption that the open had not reported.
    found_by_reads: Vec<GroupId>,
    /// The position above which batches may be missing.
    above: Option<Position>,
    /// The unknown files that the open reported, or `None` if it failed.
    unknown: Option<Vec<String>>,
}

/// The outcome of recovering a corrupted store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// All data is intact, and nothing was reported.
    Exact,
    /// All data is intact, and the corruption was reported.
    Repaired,
    /// Data is missing, and `lost`, `maybe_acked` or a read error reports it.
    Reported,
    /// The open failed with a typed error.
    Refused(String),
    /// Data is missing or wrong, and nothing reports it.
    Silent(String),
    /// More was lost than this corruption is allowed to cost.
    Unrepaired(String),
    /// Open or a read panicked.
    Panic(String),
}

impl Outcome {
    /// Returns whether this outcome is a violation.
    #[must_use]
    pub fn is_wrong(&self) -> bool {
        matches!(self, Outcome::Silent(_) | Outcome::Unrepaired(_) | Outcome::Panic(_))
    }

    /// Counts one case with this outcome, and records a finding if it is a violation.
    #[must_use]
    pub fn tally(self, case: &str) -> Tally {
        let mut tally = Tally::of("cases exact repaired reported refused silent unhealed needless panics");
        tally["cases"] = 1;
        match self {
            Self::Exact => tally["exact"] = 1,
            Self::Repaired => tally["repaired"] = 1,
            Self::Reported => tally["reported"] = 1,
            Self::Refused(_) => tally["refused"] = 1,
            Self::Silent(text) => tally.wrong("silent", format!("SILENT {case}: {text}")),
            Self::Unrepaired(text) => {
                tally["needless"] = 1;
                tally.wrong("unhealed", format!("UNHEALED {case}: {text}"));
            }
            Self::Panic(text) => tally.wrong("panics", format!("PANIC {case}: {text}")),
        }
        tally
    }
}

/// Returns whether one bad sector in `file` is allowed to cause these losses.
fn is_minor(lost: &[Lost], file: &str) -> bool {
    lost.iter().all(|lost| match lost {
        Lost::Entries { term, .. } => term.is_some(),
        Lost::SnapshotPointer { .. } => file.starts_with("snapshots/"),
        _ => false,
    })
}

/// The first difference that neither a report nor a failed read excuses.
fn unexcused(wanted: &State, seen: &State, unread: &BTreeSet<GroupId>, lost: &[Lost]) -> Option<String> {
    if lost.iter().any(|l| matches!(l, Lost::Unnamed { .. } | Lost::State { .. } | Lost::File { .. })) {
        return invented(wanted, seen);
    }
    let ids: BTreeSet<_> = wanted.groups.keys().chain(seen.groups.keys()).copied().collect();
    ids.into_iter().filter(|id| !unread.contains(id)).find_map(|id| {
        let event = lost.iter().any(|l| matches!(l, Lost::GroupEvent { group } if *group == id));
        match (wanted.groups.get(&id), seen.groups.get(&id)) {
            _ if event => None,
            (Some(wanted), Some(seen)) => group_unexcused(id, wanted, seen, lost),
            (wanted, _) => {
                Some(format!("group {id} is {}", if wanted.is_some() { "missing" } else { "unexpected" }))
            }
        }
    })
}

/// Finds an entry with altered bytes, which no reported loss can excuse.
fn invented(wanted: &State, seen: &State) -> Option<String> {
    seen.groups.iter().find_map(|(id, group)| {
        let known = wanted.groups.get(id)?;
        let other = |e: &&Entry| known.entries.get(&e.id.index).is_some_and(|k| k.id == e.id && k != *e);
        group.entries.values().find(other).map(|e| format!("group {id}: entry {} has other bytes", e.id))
    })
}

fn group_unexcused(id: GroupId, wanted: &Group, seen: &Group, lost: &[Lost]) -> Option<String> {
    let lost: Vec<&Lost> = lost.iter().filter(|lost| lost.group() == Some(id)).collect();
    let is_lost = |what: fn(&Lost) -> bool| lost.iter().any(|lost| what(lost));
    let is_cut = is_lost(|lost| matches!(lost, Lost::Truncate { .. } | Lost::Purge { .. }));
    let is_stored = |entry: &Entry| {
        let known = wanted.entries.get(&entry.id.index);
        known == Some(entry) || is_cut && known.is_none_or(|known| known.id != entry.id)
    };
    let is_named = |index: &Index| {
        lost.iter().any(|lost| matches!(lost, Lost::Entries { from, to, .. } if (from..=to).contains(&index)))
    };
    let snapshot = |group: &Group| group.snapshot.as_ref().map(|s| (s.id, s.content.clone()));
    let ends = |group: &Group| (group.first, group.purged, group.last);
    let text = if let Some(entry) = seen.entries.values().find(|entry| !is_stored(entry)) {
        format!("entry {} is not what was stored", entry.id)
    } else if let Some(index) = wanted.entries.keys().find(|i| !seen.entries.contains_key(i) && !is_named(i))
    {
        format!("entry {index} is missing")
    } else if wanted.vote != seen.vote && !is_lost(|lost| matches!(lost, Lost::Vote { .. })) {
        "another vote".to_owned()
    } else if wanted.records != seen.records {
        "other application records".to_owned()
    } else if wanted.commit != seen.commit && !is_lost(|lost| matches!(lost, Lost::Commit { .. })) {
        format!("commit index {} for {}", seen.commit, wanted.commit)
    } else if snapshot(wanted) != snapshot(seen)
        && !is_lost(|lost| matches!(lost, Lost::SnapshotPointer { .. }))
    {
        "another snapshot".to_owned()
    } else if ends(wanted) != ends(seen) && !is_cut && !is_lost(|lost| matches!(lost, Lost::Entries { .. })) {
        format!("{}..={} for {}..={}", seen.first, seen.last, wanted.first, wanted.last)
    } else if wanted.incarnation.is_some() && wanted.incarnation != seen.incarnation {
        "another incarnation".to_owned()
    } else {
        return None;
    };
    Some(format!("group {id}: {text}"))
}

/// Checks that foreign files were reported as unknown and left unchanged.
fn mistaken(strange: &[(String, Content)], opened: &Opened, mem: &MemVfs) -> Option<String> {
    let now = mem.image();
    strange.iter().find_map(|(name, content)| match (now.files.get(name), &opened.unknown) {
        (None, _) => Some(format!("{name}, a foreign file, was removed")),
        (Some(now), _) if now != content => Some(format!("{name}, a foreign file, was changed")),
        (_, Some(unknown)) if !unknown.contains(name) => {
            Some(format!("{name}, a foreign file, was not reported"))
        }
        _ => None,
    })
}

/// File names that resemble the store's own.
const STRANGE: [&str; 6] =
    ["spare-", "spare-notes", "spare-00000000000000FF", "0000000000000001.seg.old", "1.seg", "identity~"];

/// A fault that affects whole files.
#[derive(Clone, Debug)]
pub struct FileDamage {
    /// Its description.
    pub what: String,
    /// The affected files and their new contents, or `None` for a removed file.
    changes: Vec<(String, Option<Content>)>,
}

impl FileDamage {
    /// Whether both change the same file.
    #[must_use]
    pub fn meets(&self, other: &Self) -> bool {
        self.changes.iter().any(|(file, _)| other.changes.iter().any(|(f, _)| f == file))
    }

    /// Combines two faults.
    #[must_use]
    pub fn with(&self, other: &Self) -> Self {
        let what = format!("{}, {}", self.what, other.what);
        Self { what, changes: [self.changes.clone(), other.changes.clone()].concat() }
    }

    /// Applies the fault to a copy of the image.
    #[must_use]
    pub fn on(&self, image: &Image) -> Image {
        let mut image = image.clone();
        for (file, content) in &self.changes {
            match content {
                Some(content) => drop(image.files.insert(file.clone(), content.clone())),
                None => drop(image.files.remove(file)),
            }
        }
        image
    }
}

/// Returns faults that remove, empty, swap or roll back each file, replace it with another store's, or add a foreign
/// file.
pub fn damaged_files(known: &Known) -> Vec<FileDamage> {
    let image = &known.image;
    let older = known.older();
    let foreign = foreign();
    let empty = Content::default();
    let mut all = Vec::new();
    let mut add = |what: String, changes: &[(&String, Option<&Content>)]| {
        let changes = changes.iter().map(|(file, content)| ((*file).clone(), content.cloned())).collect();
        all.push(FileDamage { what, changes });
    };
    for (name, content) in &image.files {
        add(format!("{name} missing"), &[(name, None)]);
        add(format!("{name} empty"), &[(name, Some(&empty))]);
        for (other, theirs) in image.files.iter().filter(|(other, _)| *other > name) {
            let swapped = [(name, Some(theirs)), (other, Some(content))];
            add(format!("{name} and {other} swapped"), &swapped);
        }
        for (n, old) in older.iter().enumerate() {
            if let Some(old) = old.files.get(name).filter(|old| *old != content) {
                add(format!("{name} rolled back to {n}"), &[(name, Some(old))]);
            }
        }
    }
    for name in STRANGE.map(str::to_owned) {
        for (own, content) in &image.files {
            add(format!("{name} there, with the bytes of {own}"), &[(&name, Some(content))]);
        }
        add(format!("{name} there, empty"), &[(&name, Some(&empty))]);
    }
    for (n, other) in foreign.iter().enumerate() {
        for (name, content) in other.files.iter().filter(|(name, _)| image.files.contains_key(*name)) {
            add(format!("{name} of another store at {n}"), &[(name, Some(content))]);
        }
    }
    all
}

/// Returns images with each used sector zeroed, filled with ones or stale, and with every misdirected write of up to
/// `longest` sectors.
pub fn damaged_sectors(known: &Known, longest: usize) -> Vec<(String, Image)> {
    let image = &known.image;
    let older = known.older();
    let mut all = Vec::new();
    let mut add = |what: String, file: &str, sector: usize, bytes: &[u8]| {
        all.push((what, changed(image, file, |content| overwrite(content, sector, bytes))));
    };
    let used: Vec<(&String, usize)> = image
        .files
        .iter()
        .flat_map(|(name, content)| content.pages.from(0).map(move |(sector, _)| (name, sector)))
        .collect();
    for &(name, sector) in &used {
        add(format!("sector {sector} of {name} zeroed"), name, sector, &[0; PAGE]);
        add(format!("sector {sector} of {name} filled with ones"), name, sector, &[0xff; PAGE]);
        let now = sectors(&image.files[name], sector, 1);
        for (n, old) in older.iter().enumerate() {
            let before = old.files.get(name).map(|content| sectors(content, sector, 1));
            if let Some(bytes) = before.filter(|before| *before != now) {
                add(format!("sector {sector} of {name} as in {n}"), name, sector, &bytes);
            }
        }
    }
    for length in 1..=longest {
        for &(from, source) in &used {
            let bytes = sectors(&image.files[from], source, length);
            let places = used.iter().flat_map(|(to, sector)| [(*to, *sector), (*to, sector + 1)]);
            for (to, target) in places.filter(|place| *place != (from, source)) {
                let what = format!("{length} sectors from {source} of {from} at {target} of {to}");
                add(what, to, target, &bytes);
            }
        }
    }
    all
}

impl Known {
    /// The same store after fewer steps.
    pub(crate) fn older(&self) -> Vec<Image> {
        let steps = step::parse(self.ancestry).expect("the steps are well-formed");
        let ends = [2, 5, steps.len() - 1];
        let older = ends.map(|n| execute(&Sequence::of(steps[..n].to_vec())).image);
        older
            .into_iter()
            .chain(self.before.clone())
            .chain([execute(&Sequence::of(Vec::new())).image])
            .collect()
    }
}

/// The store with one more batch written and not synced, and the state without it.
///
/// # Panics
/// If the store cannot be opened or written to.
pub fn torn_tail(known: &Known) -> (Image, State) {
    let mem = MemVfs::from_image(known.image.clone());
    let (engine, _) = open(&mem).expect("the store is intact");
    let state = known.state();
    let last = state.groups[&GROUPS[1]].last;
    let next = Entry::command(last.index.0 + 1, last.term.0, payload(8, 1500));
    let ticket = engine.write(write_batch(&[Act::new(GROUPS[1], What::Append(next))])).expect("valid append");
    let flush = engine.begin_flush().expect("nothing fails").expect("a batch is queued");
    let image = mem.image();
    drop((flush, ticket));
    (image, state.clone())
}

/// Returns images of a different store with the same cluster, node and groups. It is reopened repeatedly, so that its
/// newest segment takes every number that the known store's can have.
fn foreign() -> Vec<Image> {
    let mem = MemVfs::new();
    let options = CreateOptions { seed: Some(*b"some other store"), ..create_options(512) };
    Engine::create_in(&FaultyVfs(mem.clone()), &options).expect("an empty disk");
    let (engine, _) = open(&mem).expect("just created");
    for group in GROUPS {
        let mut batch = WriteBatch::new();
        batch.create_group(group);
        for index in 1..=6 {
            batch.append(group, Entry::command(index, 3, payload(index + 70_000, 80)));
        }
        let outcome = engine.write(batch).expect("the batch is accepted").wait();
        assert_eq!(outcome, types::Outcome::Durable, "nothing fails");
    }
    assert!(observe(&engine).is_ok(), "the other store is intact");
    drop(engine);
    let reopen = |_| {
        drop(open(&mem).expect("nothing was damaged"));
        mem.image()
    };
    (0..8).map(reopen).collect()
}
