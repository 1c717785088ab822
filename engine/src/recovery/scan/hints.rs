//! What the frames of one segment say about the entries of others. Does no I/O.

use std::collections::BTreeMap;

use seawall_format::record::Kind;
use seawall_format::types::{GroupId, Incarnation, Index, LogId};

use super::Scan;

/// The part of a scan that shows whether earlier entries were replaced.
#[derive(Clone, Default)]
pub(crate) struct Hints {
    /// Entries that were in the log while the segment was being written.
    pub entries: Vec<(GroupId, Incarnation, LogId)>,
    /// The commit index of each group, up to the first record that is not identified.
    pub commits: BTreeMap<(GroupId, Incarnation), Index>,
}

impl Hints {
    pub(crate) fn of(scan: &Scan) -> Self {
        let mut hints = Self::default();
        for (id, group) in scan.state_header.iter().flat_map(|header| &header.groups) {
            hints.entries.push((*id, group.incarnation, group.last));
            hints.commits.insert((*id, group.incarnation), group.commit);
        }
        let unidentified = scan.gaps.iter().flat_map(|gap| &gap.unidentified).next();
        for frame in &scan.frames {
            for name in frame.items.iter().map(|item| &item.name) {
                match (name.kind, name.id.index.0.checked_sub(1)) {
                    (Kind::Truncate, Some(last)) => hints.entries.push((
                        name.group,
                        name.incarnation,
                        LogId { index: Index(last), ..name.id },
                    )),
                    (Kind::Commit, _)
                        if unidentified.is_none_or(|range| frame.header.first < range.start) =>
                    {
                        hints.commits.insert((name.group, name.incarnation), name.id.index);
                    }
                    _ => {}
                }
            }
        }
        hints
    }
}
