//! Rebuilds the groups' state and the index of their entries from whatever is left of the segments.
//!
//! The replay starts at the newest state that survives, in a footer or a state header, and applies every later record that
//! can be identified. Unlike recovery, it continues after any gap, and notes where the gaps are.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::sync::Arc;

use seawall_format::control::{Group, Groups};
use seawall_format::log_manifest::LogManifest;
use seawall_format::record::{Item, Kind, Name, Record};
use seawall_format::segment::{EntryRef, file_name};
use seawall_format::snapshot::FileName;
use seawall_format::timeline::{Comparison, compare_ids};
use seawall_format::types::{
    Digest, GroupId, Incarnation, Index, Position, SegmentId, SnapshotOwner, SnapshotPointer,
};

use super::source::{Source, intact};
use super::unlisted::{before_truncation, misnamed};
use crate::inspect::contents::{Part, parts};
use crate::log::window::Window;
use crate::metadata::highwater;
use crate::recovery::facts::{Facts, SegmentFact};
use crate::recovery::lineage::{Standing, end_of, is_high_water_foreign, standing};
use crate::recovery::scan::{Scan, holds, places};
use crate::recovery::stale::stale;
use crate::recovery::{self, still_retained};
use crate::snapshot::DIR as SNAPSHOTS;
use crate::snapshot::reader::RawSnapshotReader;
use crate::state::index::{Index as EntryIndex, SealedRun};
use crate::state::transition;
use crate::types::caveat;
use crate::types::error::{Error, Result};
use crate::types::report::{Lost, MIXED_PASTS, Tail};
use crate::vfs::{Access, File};

const TORN_TAIL: &str = "the last write is incomplete and was left out. A crash explains that, but so does corruption of a \
                         write that was acknowledged";

/// A segment, and an offset in it.
pub(crate) type Place = (SegmentId, u32);

/// What is left of a store. The payloads of entries and the chunks are not verified yet.
#[derive(Default)]
pub(crate) struct Remains {
    pub segments: Vec<SegmentFact>,
    /// The file number of each segment that has a wrong name.
    files: BTreeMap<SegmentId, SegmentId>,
    /// The index of the segment whose state the replay starts with.
    pub base: Option<usize>,
    pub groups: Groups,
    /// For each recovering group with retained entries, the last index before them.
    pub log_ends: BTreeMap<GroupId, Index>,
    /// Every entry in it is in a sealed run.
    pub index: EntryIndex,
    /// The entry tables of the segments that have no footer.
    pub tables: BTreeMap<SegmentId, Vec<EntryRef>>,
    /// Where the log continues after records that cannot be identified.
    pub gaps: BTreeSet<Place>,
    /// The entries that lost records have replaced, or may have.
    pub stale: BTreeSet<(GroupId, Index)>,
    /// The records other than entries that the state lacks.
    pub lost: BTreeSet<Lost>,
    /// The intact manifests of each group, newest first.
    pub manifests: BTreeMap<(GroupId, Incarnation), Vec<SnapshotPointer>>,
    /// The number of chunks that they list.
    pub chunks: u64,
    /// The position of the last record that was applied to the state.
    pub position: Position,
    /// The warning that nothing confirms some entries, or the end of the log.
    pub doubt: Option<&'static str>,
}

/// What a recovery finds out about the end of the log.
struct LogEnd {
    /// The number of segments, without the last ones whose start a crash interrupted.
    segments: usize,
    lost: Vec<Lost>,
    doubt: Option<&'static str>,
}

impl Remains {
    pub(super) fn of(source: &Source, mut facts: Facts) -> Result<Self> {
        let LogEnd { segments: count, lost: reported, doubt } = log_end(source, &facts)?;
        let files = select_segments(source, &mut facts.segments, count)?;
        remove_other_pasts(&mut facts.segments);
        let base = facts.segments.iter().rposition(|fact| state_of(fact).is_some());
        let manifest = base.and_then(|at| facts.segments[at].manifest());
        let mut listed = Vec::new();
        let (start, groups) = base.and_then(|at| state_of(&facts.segments[at])).unzip();
        let (start, groups) = (start.unwrap_or_default(), groups.cloned().unwrap_or_default());
        let mut remains = Self { files, groups, position: start, doubt, ..Self::default() };
        let mut durable = facts.high.map_or(start, |high| high.position);
        for (at, fact) in facts.segments.iter().enumerate() {
            if let Some(manifest) = manifest.filter(|_| Some(at) == base) {
                remains.index.drop_replaced(&manifest.entries);
            }
            // A trailer proves records that the replay may not reach.
            durable =
                fact.trailer().filter(|_| Some(at) > base).map_or(durable, |it| it.position.max(durable));
            let runs = match &fact.footer {
                Some(footer) => {
                    remains.index.add_sealed(fact.id, &footer.runs);
                    footer.runs.clone()
                }
                None => {
                    let next = facts.segments.get(at + 1);
                    let end = end_of(fact, manifest.filter(|_| Some(at) < base).map(|it| &it.lineage))
                        .or_else(|| end_before(fact, next?));
                    durable = durable.max(remains.add_frames(source, fact, next, end, Some(at) >= base)?);
                    remains.seal(source, fact, manifest.filter(|_| Some(at) < base))?;
                    remains.index.runs_in(fact.id, false)
                }
            };
            if manifest.is_some_and(|it| !it.retained.is_empty()) {
                listed.extend(runs.into_iter().map(|run| SealedRun { segment: fact.id, run }));
            }
        }
        remains.note_lost_tail(durable, reported);
        remains.add_manifests(source, start)?;
        for group in remains.groups.values_mut() {
            group.last = if group.purged.index > group.last.index { group.purged } else { group.last };
        }
        remains.index.settle(&remains.groups);
        remains.stale = stale(&facts.segments, &remains.index);
        if let Some(fact) = base.map(|at| &facts.segments[at]) {
            remains
                .stale
                .retain(|(group, index)| fact.manifest().and_then(|it| it.entry(*group, *index)).is_none());
            remains.add_retained(still_retained(fact, &remains.groups), &listed);
        }
        Ok(Self { segments: facts.segments, base, ..remains })
    }

    /// Extends the logs of recovering groups with their uncommitted entries, unless a peer's log has replaced those.
    fn add_retained(&mut self, items: Vec<Item>, listed: &[SealedRun]) {
        for item in &items {
            let id = item.name.group;
            let group = self.groups.get_mut(&id).expect("the group is recovering");
            let last = group.last.index;
            let is_kept = |earlier: &Item| match self.index.locate(id, last) {
                Some(found) => found.name().has_leader_of(&earlier.name),
                None => group.last.term == earlier.name.id.term,
            };
            let mut earlier = items
                .iter()
                .filter(|it| it.name.group == id && (it.name.id.index..it.end()).contains(&last))
                .peekable();
            let is_replaced = earlier.peek().is_some() && !earlier.any(is_kept);
            if is_replaced || !(item.name.id.index..item.end()).contains(&last.next()) {
                continue;
            }
            self.lost.insert(Lost::Vote { group: id });
            self.log_ends.entry(id).or_insert(last);
            group.last = item.name.at(item.count - 1).id;
            let mut next = last.next();
            let has = |it: &SealedRun, index| {
                it.run.name.has_leader_of(&item.name) && it.run.number(index).is_some()
            };
            while next < item.end() {
                let Some(mut found) = listed.iter().rfind(|it| has(it, next)).copied() else {
                    // A founding may fill the hole from another store.
                    let runs = listed.iter().filter(|it| it.run.name.has_leader_of(&item.name));
                    let later = runs.map(|it| it.run.name.id.index).filter(|first| *first > next);
                    next = later.min().unwrap_or(item.end());
                    continue;
                };
                found.run.skip_to(next);
                found.run.count = found.run.below(item.end());
                next = found.run.last().next();
                self.index.extend(found);
            }
        }
    }

    /// Whether the state reflects every acknowledged record that any group may have had.
    pub(crate) fn is_state_complete(&self) -> bool {
        self.lost.iter().all(|lost| lost.group().is_some())
    }

    /// Indexes a segment that has no footer, and applies its records to the state if `replays`. Returns the position up to
    /// which it was acknowledged.
    fn add_frames(
        &mut self,
        source: &Source,
        fact: &SegmentFact,
        next: Option<&SegmentFact>,
        end: Option<Position>,
        replays: bool,
    ) -> Result<Position> {
        let Some(scan) = fact.scan.clone() else { return Ok(Position(0)) };
        let path = self.path(fact.id);
        let file = source.vfs.open(&path, Access::Read).map_err(Error::io("open", &path))?;
        let successor = next.and_then(SegmentFact::known_header);
        let successor = successor.filter(|next| next.previous == fact.id && !next.is_merged());
        let cut = successor.map(|next| next.cut).or(fact.trailer().map(|trailer| trailer.position));
        let (header, durable) = (scan.header, cut.unwrap_or(scan.mark()));
        let salt = header.place().salt();
        let mut position = if replays { self.position } else { header.cut };
        if replays && header.is_merged() {
            // A rewrite keeps only entries, and gives them synthetic positions.
            self.skip(position, durable, (fact.id, 0), true);
            position = durable;
        }
        for part in identified_parts(scan, durable, fact.len) {
            let (first, offset, records): (_, _, Vec<_>) = match &part {
                Part::Frame(frame) => (frame.header.first, frame.header.offset, places(frame).collect()),
                Part::Destroyed { first, offset, items } => {
                    let at =
                        |name: &Name| EntryRef { offset: *offset, len: 0, crc: name.unknown_checksum(salt) };
                    let names =
                        items.iter().flat_map(|Item { name, count, .. }| (0..*count).map(|n| name.at(n)));
                    (*first, *offset, names.map(|name| (name, at(&name))).collect())
                }
                Part::Gap(_) => continue,
            };
            if cut.into_iter().chain(end).any(|last| first > last) {
                break;
            }
            self.skip(position, Position(first.0 - 1), (fact.id, offset), replays);
            for ((name, at), own) in records.into_iter().zip((first.0..).map(Position)) {
                match name.kind {
                    Kind::Command | Kind::Membership => self.index.push(&name, [at]),
                    Kind::Truncate => self.index.truncate(name.group, name.id.index),
                    _ => {}
                }
                if replays {
                    let data = payload(&file, fact, salt, &name, at);
                    self.apply(own, name, data.map_err(Error::io("read", &path))?);
                }
                position = position.max(own);
            }
        }
        if replays {
            self.position = position;
        } else {
            self.skip(position, durable, (fact.id, u32::MAX), false);
        }
        Ok(durable)
    }

    /// Completes the index of a segment that has no footer. `manifest` is that of a later one.
    fn seal(&mut self, source: &Source, fact: &SegmentFact, manifest: Option<&LogManifest>) -> Result<()> {
        if let Some(manifest) = manifest {
            for (name, at) in before_truncation(source, fact, &self.path(fact.id), manifest)? {
                self.index.push(&name, [at]);
            }
        }
        let (table, runs) = self.index.tables();
        self.index.seal(fact.id, &runs);
        self.tables.insert(fact.id, table);
        Ok(())
    }

    /// The file that holds a segment.
    pub(super) fn path(&self, id: SegmentId) -> String {
        file_name(self.files.get(&id).copied().unwrap_or(id))
    }

    /// Notes that the records after `position` and up to `to` are unknown, if there are any.
    fn skip(&mut self, position: Position, to: Position, place: Place, replays: bool) {
        if position < to {
            self.gaps.insert(place);
            self.lost.extend(replays.then_some(Lost::Unnamed { from: position.next(), to }));
        }
    }

    /// Applies a record to the state. `data` is `None` if the record needs a payload that is lost.
    fn apply(&mut self, position: Position, name: Name, data: Option<Arc<[u8]>>) {
        let (id, index) = (name.group, name.id.index);
        // The creation of the group may be lost.
        self.ensure_group(id, name.incarnation);
        let data = match (data, name.kind) {
            (Some(data), _) => data,
            (None, Kind::Snapshot | Kind::Install) => {
                // No manifest has this digest, but the group's own may still be found.
                let pointer =
                    SnapshotPointer { id: name.id, owner: SnapshotOwner::Owned, digest: Digest([0; 32]) };
                let group = &self.groups[&id];
                let covered = self
                    .index
                    .locate(id, index)
                    .map(|at| at.name().id)
                    .or((group.purged.index == index).then_some(group.purged));
                // Without that entry, nothing shows whether the install kept those after it.
                if covered.is_none() && name.kind == Kind::Install && index < group.last.index {
                    self.lost.insert(Lost::Entries {
                        group: id,
                        from: index.next(),
                        to: group.last.index,
                        term: None,
                    });
                }
                let keeps_suffix = covered == Some(name.id);
                Record::pointer_data(&pointer, keeps_suffix)
            }
            (None, _) => {
                self.lost.insert(if name.is_vote() {
                    Lost::Vote { group: id }
                } else {
                    Lost::GroupEvent { group: id }
                });
                return;
            }
        };
        let group = self.groups.get_mut(&id).expect("the group exists");
        if (name.kind.is_entry() || name.kind == Kind::Truncate) && index <= group.commit {
            // No leader replaces a committed entry, so that commit index is from another past.
            group.commit = Index(0);
        }
        if name.is_vote() {
            self.lost.remove(&Lost::Vote { group: id });
        }
        transition::apply(&mut self.groups, position, &Record { name, data });
    }

    fn ensure_group(&mut self, id: GroupId, incarnation: Incarnation) {
        if self.groups.get(&id).is_none_or(|group| group.incarnation.0 < incarnation.0) {
            self.groups.insert(id, Group::new(incarnation));
        }
    }

    /// Notes the records that are missing from the end of the log. `reported` is what recovery knows about that.
    fn note_lost_tail(&mut self, durable: Position, reported: Vec<Lost>) {
        if self.position < durable {
            self.lost.insert(Lost::Unnamed { from: self.position.next(), to: durable });
        }
        let is_complete = self.is_state_complete();
        self.lost.extend(reported.into_iter().filter(|lost| match lost {
            Lost::File { .. } | Lost::State { .. } | Lost::Unsound { .. } => true,
            Lost::Unnamed { .. } => is_complete,
            _ => false,
        }));
    }

    /// Lists the manifests, because a pointer to one may be lost. So may a group that was created after `start`.
    fn add_manifests(&mut self, source: &Source, start: Position) -> Result<()> {
        let names = match source.vfs.list(SNAPSHOTS) {
            Err(e) if e.kind() == ErrorKind::NotFound => Vec::new(),
            names => names.map_err(Error::io("list", SNAPSHOTS))?,
        };
        let is_complete = self.is_state_complete();
        for name in names {
            let Some(FileName::Manifest(digest)) = FileName::parse(&name) else { continue };
            let opened = RawSnapshotReader::open(&source.vfs, &source.shape.identity, digest);
            let Some(reader) = intact(opened)? else { continue };
            let (group, incarnation) = (reader.group(), reader.incarnation());
            if !is_complete && incarnation.0 > start.0 {
                self.ensure_group(group, incarnation);
            }
            let pointers = self.manifests.entry((group, incarnation)).or_default();
            pointers.push(SnapshotPointer { id: reader.id(), owner: SnapshotOwner::Owned, digest });
            pointers.sort_by_key(|pointer| Reverse(pointer.id.index));
            self.chunks += reader.chunks().len() as u64;
        }
        Ok(())
    }
}

fn log_end(source: &Source, facts: &Facts) -> Result<LogEnd> {
    let mut lost = match recovery::decide(facts, &source.shape) {
        // Only the operator knows which past is the cluster's, and the other one's entries must not pass as committed.
        Ok(verdict) if is_high_water_foreign(facts, &facts.segments[verdict.newest]) => {
            return Err(Error::Corrupt { report: verdict.report.into() });
        }
        Ok(verdict) => {
            let is_torn = verdict.report.tail == Tail::Torn;
            let doubt = caveat::join(verdict.report.doubt(), is_torn.then_some(TORN_TAIL));
            return Ok(LogEnd { segments: verdict.newest + 1, lost: verdict.report.lost, doubt });
        }
        Err(Error::Corrupt { mut report }) if ends_in_unknown_open(source, facts)? => {
            report.lost.push(Lost::File { name: highwater::NAME.into() });
            report.warn(Some(MIXED_PASTS));
            return Err(Error::Corrupt { report });
        }
        Err(Error::Corrupt { report }) => report.lost,
        Err(e) => return Err(e),
    };
    let is_damaged = |fact: &SegmentFact| lost.contains(&Lost::State { segment: fact.id });
    let Some(at) = facts.segments.iter().position(is_damaged) else {
        return Ok(LogEnd { segments: facts.segments.len(), lost, doubt: None });
    };
    // The replay can do without the state header, but only later frames or a trailer show where the segment ends.
    let (fact, highest) = (&facts.segments[at], facts.segments[facts.segments.len() - 1].id);
    let has_end = fact.trailer().is_some() || fact.scan.as_ref().is_some_and(|scan| scan.was_live());
    if has_end && continues_last_state(source, facts, at) {
        lost.clear();
    }
    let next = fact.trailer().map(|trailer| trailer.next).filter(|next| *next > highest);
    let missing = facts.high.map(|high| high.segment).filter(|newest| *newest > fact.id).or(next);
    lost.extend(missing.map(|id| Lost::File { name: file_name(id) }));
    Ok(LogEnd { segments: at + 1, lost, doubt: None })
}

/// Whether a damaged segment is known to start where the newest surviving state ends.
fn continues_last_state(source: &Source, facts: &Facts, at: usize) -> bool {
    let epoch =
        |fact: &SegmentFact| Some(fact.known_header().or(fact.scan.as_ref().map(|scan| &scan.header))?.epoch);
    let Some(base) = facts.segments[..=at].iter().rfind(|fact| state_of(fact).is_some()) else {
        return !source.is_replacement;
    };
    if epoch(base) == epoch(&facts.segments[at]) {
        match compare_ids(base.stamp().timeline, facts.high_stamp.timeline) {
            // If both have the same epoch, that state is of another past than the damaged segment may be.
            Comparison::Forked | Comparison::Ahead => {
                facts.high.is_none_or(|high| Some(high.epoch) != epoch(base))
            }
            // Without ids, the epoch is all that an earlier release has recorded.
            Comparison::Same | Comparison::Behind | Comparison::Unknown => true,
        }
    } else {
        // An open seals the segment that it continues, and changes the state without a record if it begins a catch-up.
        base.trailer().is_some() && !source.is_replacement
    }
}

/// Whether the last segment has frames of an open that the high-water file never saw, and no lineage to connect the two.
fn ends_in_unknown_open(source: &Source, facts: &Facts) -> Result<bool> {
    let Some((last, high)) = facts.segments.last().zip(facts.high) else { return Ok(false) };
    let was_in_service = |scan: &Scan| scan.was_live() || high.segment == last.id;
    let Some(scan) = last.scan.as_ref().filter(|scan| scan.state_header.is_none() && was_in_service(scan))
    else {
        return Ok(false);
    };
    let path = file_name(last.id);
    let file = source.vfs.open(&path, Access::Read).map_err(Error::io("open", &path))?;
    let timeline = last.find_stamp(&file, &scan.header, &source.shape)?.timeline;
    Ok(match compare_ids(timeline, facts.high_stamp.timeline) {
        Comparison::Forked | Comparison::Ahead => high.segment <= last.id,
        // Without ids, the salvage goes on, and reports the lost state.
        Comparison::Same | Comparison::Behind | Comparison::Unknown => false,
    })
}

/// Keeps the first `count` segments, and adds those with wrong names. Returns the file numbers of these.
fn select_segments(
    source: &Source,
    segments: &mut Vec<SegmentFact>,
    count: usize,
) -> Result<BTreeMap<SegmentId, SegmentId>> {
    let base = segments[..count].iter().rfind(|fact| state_of(fact).is_some());
    let found =
        base.and_then(SegmentFact::manifest).map(|manifest| misnamed(source, segments, &manifest.lineage));
    segments.truncate(count);
    let mut files = BTreeMap::new();
    for (fact, file) in found.transpose()?.unwrap_or_default() {
        files.insert(fact.id, file);
        match segments.binary_search_by_key(&fact.id, |it| it.id) {
            Ok(at) => segments[at] = fact,
            Err(at) => segments.insert(at, fact),
        }
    }
    Ok(files)
}

/// Removes the segments that do not lead to the newest state.
fn remove_other_pasts(segments: &mut Vec<SegmentFact>) {
    let Some(base) = segments.iter().rfind(|fact| state_of(fact).is_some()) else { return };
    let (id, lineage) = (base.id, base.manifest().map(|manifest| manifest.lineage.clone()));
    segments.retain(|fact| {
        fact.id >= id || !matches!(standing(fact, lineage.as_ref()), Standing::Foreign | Standing::Unrelated)
    });
}

/// The position before the first frame of a later open whose header is lost. Frames beyond it are copies, or were abandoned.
fn end_before(fact: &SegmentFact, next: &SegmentFact) -> Option<Position> {
    let epoch = fact.scan.as_ref()?.header.epoch;
    let scan =
        next.scan.as_ref().filter(|scan| next.known_header().is_none() && scan.header.epoch > epoch)?;
    scan.later.iter().find(|frame| frame.whole)?.header.first.0.checked_sub(1).map(Position)
}

/// The parts of a segment in log order, with the destroyed records that the scan has no stand-ins for.
fn identified_parts(scan: Scan, durable: Position, end: u64) -> Vec<Part> {
    let mut found = Vec::new();
    for gap in &scan.gaps {
        found.extend(gap.without_payload.iter().map(|&(first, name)| Part::Destroyed {
            first,
            offset: gap.bytes.start,
            items: vec![Item { name, sizes: Vec::new(), count: 1 }],
        }));
    }
    found.extend(parts(scan, durable, end));
    found.sort_by_key(|part| match part {
        Part::Frame(frame) => frame.header.first,
        Part::Destroyed { first, .. } => *first,
        Part::Gap(_) => Position(0),
    });
    found
}

/// The latest state that a segment holds, and its position.
fn state_of(fact: &SegmentFact) -> Option<(Position, &Groups)> {
    if let Some((trailer, state)) = fact.trailer().zip(fact.state.as_ref()) {
        return Some((trailer.position, state));
    }
    let scan = fact.scan.as_ref().filter(|scan| !scan.header.is_merged())?;
    Some((scan.header.cut, &scan.state_header.as_ref()?.groups))
}

/// The part of a record's payload that the state needs, or `None` if it is corrupt.
fn payload(
    file: &impl File,
    fact: &SegmentFact,
    salt: u64,
    name: &Name,
    at: EntryRef,
) -> std::io::Result<Option<Arc<[u8]>>> {
    if !matches!(name.kind, Kind::Vote | Kind::Snapshot | Kind::Install) {
        return Ok(Some(Arc::default()));
    }
    let mut window = Window::up_to(file, at.end())?.accepting(fact.checksums);
    if !holds(&mut window, name, at, salt)? {
        return Ok(None);
    }
    Ok(Some(window.get(at.offset.into(), at.len as usize)?.into()))
}
