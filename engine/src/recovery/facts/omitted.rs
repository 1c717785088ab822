//! Completes a log manifest that was trimmed, from the footers and the state headers of older segments.
//!
//! Release 61b2db10 trimmed manifests routinely, and a store whose segments cannot grow still has to. Such a manifest proves
//! nothing about what it omits. But each older manifest lists what was newest in its own time, so they form a chain. It breaks at
//! a rewritten segment, which has no manifest. What stays omitted is then unknown: see `missing::unnamed`.

use std::collections::BTreeMap;

use seawall_format::control::Groups;
use seawall_format::log_manifest::LogManifest;
use seawall_format::record::{Item, Kind, Name};
use seawall_format::segment::{Header, Run};
use seawall_format::timeline::Lineage;
use seawall_format::types::{GroupId, Incarnation, Index, SegmentId, Shape};

use super::{SegmentFact, StoreScan, is_complete};
use crate::recovery::lineage::{Standing, standing};
use crate::types::error::Result;

impl StoreScan {
    /// Adds what the older segments prove to the newest manifest. Reads nothing if that is complete.
    pub(super) fn complete_manifest(&mut self, shape: &Shape) -> Result<()> {
        let Some(newest) = self.facts.segments.iter().rposition(is_complete) else { return Ok(()) };
        let fact = &self.facts.segments[newest];
        let Some(manifest) = fact.manifest() else { return Ok(()) };
        let lineage = self.whole_lineage(newest, manifest.lineage.clone(), shape)?;
        let older = self.omitted_entries(newest, manifest, &lineage, shape)?;
        if older.is_empty() && lineage == manifest.lineage {
            return Ok(());
        }
        let mut entries = [&older[..], &manifest.entries].concat();
        entries.sort_by_key(|item| (item.name.group, item.name.id.index));
        let whole = LogManifest::new(manifest.stamp, lineage, entries, manifest.retained.clone());
        self.facts.segments[newest].manifest = Some(whole.into());
        Ok(())
    }

    /// The manifest in a segment's state header.
    fn read_manifest(&self, at: usize, shape: &Shape) -> Result<Option<Box<LogManifest>>> {
        let fact = &self.facts.segments[at];
        if fact.known_header().is_none_or(Header::is_merged) {
            return Ok(None);
        }
        Ok(fact.walk(&*self.file(at)?, shape)?.and_then(|scan| scan.state_header?.manifest))
    }

    /// Extends the lineage at each file that it says nothing about. A segment of an abandoned past may have been put back there,
    /// with other payloads under the same names.
    fn whole_lineage(&self, newest: usize, mut lineage: Lineage, shape: &Shape) -> Result<Lineage> {
        // The segments of this past whose manifests have not been read, the oldest last.
        let mut sources = vec![newest];
        for (at, fact) in self.facts.segments[..newest].iter().enumerate().rev() {
            if fact.id < lineage.first_segment() || standing(fact, Some(&lineage)) == Standing::Unrelated {
                self.extend_lineage(&mut lineage, std::mem::take(&mut sources), shape)?;
            }
            match standing(fact, Some(&lineage)) {
                Standing::Listed | Standing::Unlisted => sources.push(at),
                Standing::Unconfirmed | Standing::Unrelated | Standing::Foreign => {}
            }
        }
        // The oldest segments may be lost, and their placeholders need their numbers.
        if lineage.first_segment() > SegmentId(0) {
            self.extend_lineage(&mut lineage, sources, shape)?;
        }
        Ok(lineage)
    }

    /// Adds the lineage of the last of `sources` that has a manifest.
    fn extend_lineage(&self, lineage: &mut Lineage, sources: Vec<usize>, shape: &Shape) -> Result<()> {
        for at in sources.into_iter().rev() {
            if let Some(older) = self.read_manifest(at, shape)? {
                lineage.extend_back(&older.lineage, self.facts.segments[at].id);
                break;
            }
        }
        Ok(())
    }

    /// The names of the live entries that the manifest omits, as far as they can be proven.
    fn omitted_entries(
        &self,
        newest: usize,
        manifest: &LogManifest,
        lineage: &Lineage,
        shape: &Shape,
    ) -> Result<Vec<Item>> {
        let segments = &self.facts.segments;
        let mut logs = Logs::of(manifest, &segments[newest]);
        // The copy in a footer may have had less room than the one in the state header.
        if logs.lack_names() && segments[newest].footer.is_some() {
            logs.add_manifest(self.read_manifest(newest, shape)?.as_deref());
        }
        let mut next = newest;
        for (at, fact) in segments[..newest].iter().enumerate().rev() {
            if fact.footer.is_none() || !standing(fact, Some(lineage)).is_used() {
                continue;
            }
            // A lost segment replaced an entry, and that entry's placeholder went into an earlier one. The rewritten segment that
            // has the lost one's number does not show the replacement, and an older manifest still names the deposed leader.
            let is_rewritten = segments[next].known_header().is_some_and(Header::is_merged);
            if logs.lack_names() && (is_rewritten || has_gap(fact, &segments[next], lineage)) {
                logs.cross_gap(self.read_manifest(next, shape)?.as_deref());
            }
            logs.add_runs(fact.footer.as_ref().map_or(&[], |footer| &footer.runs));
            next = at;
        }
        // Lost segments may precede the oldest one that is left.
        if logs.lack_names() {
            logs.cross_gap(self.read_manifest(next, shape)?.as_deref());
        }
        Ok(logs.0.into_values().flat_map(|log| log.older).collect())
    }
}

/// Whether the newest segment has a manifest that does not name all live entries of the older ones.
pub(super) fn omits_entries(newest: &SegmentFact) -> bool {
    newest.manifest().is_some_and(|manifest| Logs::of(manifest, newest).lack_names())
}

/// Whether records may be gone between two segments. They may have replaced entries of the first.
pub(crate) fn has_gap(fact: &SegmentFact, next: &SegmentFact, lineage: &Lineage) -> bool {
    match next.known_header() {
        // Its positions are synthetic, and its sources are gone for a reason.
        Some(header) if header.is_merged() => {
            let first_source = if header.previous == SegmentId(0) { next.id } else { header.previous };
            let between = fact.id.next()..=SegmentId(first_source.0.saturating_sub(1));
            !between.is_empty()
                && (*between.start() < lineage.first_segment() || lineage.segments(between).next().is_some())
        }
        header => header.is_none_or(|header| fact.end() < Some(header.cut)),
    }
}

/// The groups whose oldest live entries have no name, during a pass from the newest segment to the oldest.
struct Logs<'a>(BTreeMap<GroupId, Log<'a>>);

struct Log<'a> {
    incarnation: Incarnation,
    /// The first live index.
    first: Index,
    /// The items of the newest manifest.
    listed: &'a [Item],
    /// The items that were found since, in descending order.
    older: Vec<Item>,
    /// Whether the segments that the pass has left behind are known to have replaced no entry without a name.
    is_linked: bool,
}

impl<'a> Logs<'a> {
    fn of(manifest: &'a LogManifest, newest: &SegmentFact) -> Self {
        let at_start = newest.scan.as_ref().and_then(|scan| scan.state_header.as_ref()).map(|it| &it.groups);
        let groups: Option<&Groups> = newest.state.as_ref().or(at_start);
        let mut logs = BTreeMap::new();
        for (id, group) in groups.into_iter().flatten().filter(|(_, it)| it.first() <= it.last.index) {
            let (incarnation, listed) = (group.incarnation, manifest.entries_of(*id));
            let log = Log { incarnation, first: group.first(), listed, older: Vec::new(), is_linked: true };
            if log.lacks_names() && listed.iter().take(1).all(|it| it.name.incarnation == incarnation) {
                logs.insert(*id, log);
            }
        }
        // The oldest entry of these groups is in the newest segment itself.
        for run in newest.footer.iter().flat_map(|footer| &footer.runs) {
            if logs.get(&run.name.group).is_some_and(|log| run.name.id.index <= log.first) {
                logs.remove(&run.name.group);
            }
        }
        Self(logs)
    }

    fn lack_names(&self) -> bool {
        self.0.values().any(|log| log.is_linked && log.lacks_names())
    }

    /// Takes the names from the manifest of the segment that the pass has just left.
    fn add_manifest(&mut self, manifest: Option<&LogManifest>) {
        for (id, log) in self.0.iter_mut().filter(|(_, log)| log.is_linked) {
            let items = manifest.map_or(&[][..], |manifest| manifest.entries_of(*id));
            items.iter().rev().for_each(|item| log.prepend(item.name, item.count));
        }
    }

    /// The same, if records are gone before that segment.
    fn cross_gap(&mut self, manifest: Option<&LogManifest>) {
        self.add_manifest(manifest);
        self.0.values_mut().for_each(|log| log.is_linked = false);
    }

    fn add_runs(&mut self, runs: &[Run]) {
        for run in runs.iter().rev() {
            let Some(log) = self.0.get_mut(&run.name.group) else { continue };
            // A leader only appends, and by Raft's Log Matching property its entry determines all earlier ones.
            log.is_linked = log.is_linked || log.continues(run);
            if log.is_linked {
                log.prepend(run.name, run.count);
            }
        }
    }
}

impl Log<'_> {
    /// The lowest index with a name.
    fn front(&self) -> Option<Index> {
        self.older.last().or(self.listed.first()).map(|item| item.name.id.index)
    }

    fn lacks_names(&self) -> bool {
        self.front().is_none_or(|front| front > self.first)
    }

    /// Whether the leader of a run also wrote a named entry within it or directly after it.
    fn continues(&self, run: &Run) -> bool {
        let ascending = self.older.iter().rev().chain(self.listed);
        ascending
            .take_while(|item| item.name.id.index <= run.last().next())
            .any(|item| item.end() > run.name.id.index && item.name.has_leader_of(&run.name))
    }

    /// Adds those of `count` consecutive entries that precede the named ones.
    fn prepend(&mut self, name: Name, count: u32) {
        let room = self.front().map_or(u64::MAX, |front| front.0.saturating_sub(name.id.index.0));
        let count = u32::try_from(room).map_or(count, |room| room.min(count));
        let is_adjacent = self.front().is_none_or(|front| name.at(count).id.index == front);
        if count > 0 && is_adjacent && name.incarnation == self.incarnation && self.lacks_names() {
            self.older.push(Item { name: Name { kind: Kind::Command, ..name }, sizes: Vec::new(), count });
        }
    }
}
