//! Turns corrupt acknowledged records into the report's `Lost` items.
//!
//! A segment that is sealed with corrupt entries counts them in its trailer. A later open verifies the
//! payloads of a sealed segment only if that count is nonzero or a scrub has reported it. `log::repair`
//! repairs the entries.

use std::collections::BTreeMap;

use super::facts::SegmentFact;
use super::scan::{Scan, TrailingFrame};
use super::verdict::{CorruptPayload, Verdict, entries_above};
use crate::failpoints::{Bug, Injected};
use crate::index::Location;
use crate::record::{Item, Kind};
use crate::report::{Lost, Repair};
use crate::segment::file_name;
use crate::types::{Position, SegmentId};

/// The corrupt entries of a sealed segment.
pub(super) fn of_table(fact: &SegmentFact) -> impl Iterator<Item = CorruptPayload> {
    fact.corrupt_payloads.iter().map(|name| CorruptPayload { segment: fact.id, name: *name })
}

/// Adds to the verdict the corrupt entries of the first `taken` frames that are still indexed. Returns how
/// many.
pub(super) fn of_frames(
    segment: SegmentId,
    scan: &Scan,
    taken: usize,
    verdict: &mut Verdict,
    injected: impl Injected,
) -> u32 {
    let before = verdict.corrupt_payloads.len();
    for hollow in scan.hollow.iter().filter(|hollow| hollow.frame < taken) {
        let index = &verdict.index;
        let owned = hollow.corrupt_payloads.iter().map(|(name, _)| *name).filter(|name| {
            let there = index.locate(name.group, name.id.index);
            matches!(there, Some(Location::Sealed(n, s, _)) if n == *name && s == segment)
        });
        verdict.corrupt_payloads.extend(owned.map(|name| CorruptPayload { segment, name }));
        if hollow.corrupt_payloads.is_empty() {
            let what = "a batch's padding, which holds nothing";
            verdict.report.repaired.push(Repair { file: file_name(segment), what });
        }
    }
    if injected(Bug::RotForgotten) {
        return 0;
    }
    u32::try_from(verdict.corrupt_payloads.len() - before).expect("fits a segment")
}

/// Keeps only the corrupt entries that are live in the final state.
pub(super) fn keep_live(verdict: &mut Verdict) {
    let above = entries_above(&verdict.above);
    let (index, after) = (&verdict.index, &verdict.after);
    verdict.corrupt_payloads.retain(|CorruptPayload { segment, name }| {
        let owned = matches!(index.locate(name.group, name.id.index),
            Some(Location::Sealed(n, s, _)) if n == *name && s == *segment);
        let overwritten =
            above.get(&(name.group, name.incarnation.0)).is_some_and(|low| *low <= name.id.index);
        let kept = after.get(&name.group).is_some_and(|g| {
            g.incarnation == name.incarnation && (g.first()..=g.last.index).contains(&name.id.index)
        });
        owned && kept && !overwritten
    });
}

/// Coalesces corrupt entries into ranges of one group and term, which a peer can repair.
pub(super) fn repairable(corrupt_payloads: &[CorruptPayload]) -> Vec<Lost> {
    let mut lost: Vec<Lost> = Vec::new();
    for name in corrupt_payloads.iter().map(|r| &r.name) {
        match lost.last_mut() {
            Some(Lost::Entries { group, to, term, .. })
                if *group == name.group && to.next() == name.id.index && *term == Some(name.id.term) =>
            {
                *to = name.id.index;
            }
            _ => lost.push(Lost::Entries {
                group: name.group,
                from: name.id.index,
                to: name.id.index,
                term: Some(name.id.term),
            }),
        }
    }
    lost
}

/// Lists the acknowledged records between the end of the scan and the watermark. Their names come from any
/// record index that survives, including the copy that the following frame repeats.
pub(super) fn between(scan: &Scan, watermark: Position) -> Vec<Lost> {
    assert!(scan.position < watermark, "the scan ended below the watermark");
    let mut named: BTreeMap<Position, Vec<Item>> = BTreeMap::new();
    if let Some(broken) = &scan.broken {
        named.insert(scan.position.next(), broken.items.clone());
    }
    for TrailingFrame { header, items, echo, .. } in &scan.later {
        named.entry(header.first).or_insert_with(|| items.clone());
        let before: u64 = echo.iter().map(|i| u64::from(i.count)).sum();
        if let Some(first) = header.first.0.checked_sub(before) {
            let slot = named.entry(Position(first)).or_default();
            if slot.is_empty() {
                slot.clone_from(echo);
            }
        }
    }
    let mut lost = Vec::new();
    let mut next = scan.position.next();
    for (first, items) in named.into_iter().filter(|(_, items)| !items.is_empty()) {
        if first < next || first > watermark {
            continue;
        }
        if first > next {
            lost.push(Lost::Unnamed { from: next, to: Position(first.0 - 1) });
        }
        next = Position(first.0 + items.iter().map(|i| u64::from(i.count)).sum::<u64>());
        lost.extend(items.iter().map(lost_item));
    }
    if next <= watermark {
        lost.push(Lost::Unnamed { from: next, to: watermark });
    }
    lost
}

fn lost_item(item: &Item) -> Lost {
    let name = &item.name;
    let (group, index) = (name.group, name.id.index);
    match name.kind {
        Kind::Command | Kind::Membership => Lost::Entries {
            group,
            from: index,
            to: name.at(item.count - 1).id.index,
            term: Some(name.id.term),
        },
        Kind::Vote if name.is_application() => Lost::GroupEvent { group },
        Kind::Vote => Lost::Vote { group },
        Kind::Commit => Lost::Commit { group, index },
        Kind::Truncate => Lost::Truncate { group, from: index },
        Kind::Compact => Lost::Purge { group, to: index },
        Kind::Snapshot | Kind::Install => Lost::SnapshotPointer { group, index },
        Kind::CreateGroup | Kind::RemoveGroup => Lost::GroupEvent { group },
    }
}
