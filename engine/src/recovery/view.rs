//! The read-only counterpart of `apply`: builds the recovered state in memory, and changes no file.

use std::collections::BTreeMap;

use seawall_format::control::{self, Groups};
use seawall_format::log_manifest::LogManifest;
use seawall_format::segment::{Ending, EntryRef, Footer, Run, Seal};
use seawall_format::timeline::Lineage;
use seawall_format::types::SegmentId;

use super::facts::Facts;
use super::scan::Scan;
use super::{Verdict, decide, lost};
use crate::log::retained::Retained;
use crate::state::index::Index;
use crate::types::report::{Lost, RecoveryReport};

/// The result of a read-only open. It includes the records above the durable watermark.
pub(crate) struct View {
    /// The state after the last complete frame.
    pub groups: Groups,
    /// The location of each entry. Entries above the watermark are `Location::Active`.
    pub index: Index,
    /// The newest segment, as an index into `Facts::segments`.
    pub newest: usize,
    /// The entry tables of segments that have none on disk.
    pub tables: BTreeMap<SegmentId, Vec<EntryRef>>,
    pub retained: Retained,
    pub report: RecoveryReport,
    /// The runs and the end of the newest segment, if it is unsealed, intact and durable.
    ending: Option<(Vec<Run>, Ending)>,
}

impl View {
    /// Whether some live entries are in no segment.
    pub(crate) fn has_holes(&self) -> bool {
        self.report.lost.iter().any(|lost| matches!(lost, Lost::Entries { term: None, .. }))
    }

    /// The footer that a clean close would give the newest segment, and its offset.
    pub(crate) fn closing_footer(&self, facts: &Facts) -> Option<(u64, Vec<u8>)> {
        let ((runs, ending), fact) = (self.ending.clone()?, &facts.segments[self.newest]);
        let header = fact.known_header()?;
        let tag = facts.dictionary_tags().next().unwrap_or_default();
        let mut state = control::encode(&self.groups);
        let stamp = fact.stamp().for_backup();
        if stamp.is_of_backup {
            // A footer without that stamp could pass for the store's own. Only a state with groups can have a manifest.
            let started_empty = fact.scan.as_ref()?.state_header.as_ref()?.groups.is_empty();
            let empty = || LogManifest::new(stamp, Lineage::since(header.epoch), Vec::new(), Vec::new());
            let manifest = fact.manifest().cloned().or_else(|| started_empty.then(empty));
            let mut manifest = manifest.filter(|_| !self.groups.is_empty())?;
            manifest.stamp = stamp;
            state = manifest.add_to(state, u64::MAX);
        }
        let footer = Footer { entries: self.tables[&fact.id].clone(), runs, state };
        let (bytes, _) =
            footer.encode_tagged(&header.place(), &Ending { seal: Seal::Closed, ..ending }, ending.cut, tag);
        let at = u64::from(ending.cut);
        (at + bytes.len() as u64 <= header.size).then_some((at, bytes))
    }
}

/// Builds the read-only view of a verdict. Does no I/O.
pub(crate) fn view(facts: &Facts, verdict: Verdict) -> View {
    let Verdict {
        after: groups,
        mut index,
        newest,
        above,
        unsealed,
        corrupt_payloads,
        retained,
        damaged,
        mut report,
        ..
    } = verdict;
    report.lost.extend(lost::repairable(&corrupt_payloads));
    above.iter().for_each(|frame| decide::take_entries(frame, &Default::default(), &mut index));
    index.settle(&groups);
    let fact = &facts.segments[newest];
    let has_no_stand_in = |scan: &Scan| {
        scan.from_twin.is_empty()
            && scan.rebuilt.is_empty()
            && scan.frames.iter().all(|frame| !frame.header.is_twin)
    };
    let is_intact =
        above.is_empty() && !damaged.contains(&fact.id) && fact.scan.as_ref().is_some_and(has_no_stand_in);
    let ending = unsealed
        .last()
        .filter(|last| last.at == newest && is_intact)
        .map(|last| (last.runs.clone(), last.ending));
    let tables = unsealed.into_iter().map(|u| (facts.segments[u.at].id, u.entries)).collect();
    View { groups, index, newest, tables, retained, report, ending }
}
