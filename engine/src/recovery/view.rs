//! The read-only counterpart of `apply`: builds the recovered state in memory, and changes no file.

use std::collections::BTreeMap;

use seawall_format::control::Groups;
use seawall_format::segment::EntryRef;
use seawall_format::types::SegmentId;

use super::facts::Facts;
use super::{Verdict, decide, lost};
use crate::state::index::Index;
use crate::types::report::RecoveryReport;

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
    pub report: RecoveryReport,
}

/// Builds the read-only view of a verdict. Does no I/O.
pub(crate) fn view(facts: &Facts, verdict: Verdict) -> View {
    let Verdict { after: groups, mut index, newest, above, unsealed, corrupt_payloads, mut report, .. } =
        verdict;
    report.lost.extend(lost::repairable(&corrupt_payloads));
    above.iter().for_each(|frame| decide::take_entries(frame, &Default::default(), &mut index));
    index.settle(&groups);
    let tables = unsealed.into_iter().map(|u| (facts.segments[u.at].id, u.entries)).collect();
    View { groups, index, newest, tables, report }
}
