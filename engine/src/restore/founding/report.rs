//! Reports what a founding keeps and loses. Damage to one source is a loss unless another is known to make up for it.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use seawall_format::types::{GroupId, Index, SnapshotOwner};

use super::plan::Plan;
use super::survey::Survivor;
use super::{records, snapshot_group};
use crate::types::caveat;
use crate::types::report::Lost;
use crate::types::salvage_report::{SalvageReport, SalvagedGroup};

const FIRST_SOURCE: &str = "a state machine or snapshot that the application keeps must be that of the first source; \
                            if a snapshot is reported as lost, put the source that has it first";

pub(super) fn of(sources: &[Survivor], plans: &[Plan]) -> SalvageReport {
    let mut lost = BTreeSet::new();
    for (at, source) in sources.iter().enumerate() {
        let own = source.remains().lost.iter();
        lost.extend(own.filter(|lost| !is_harmless(sources, at, lost, plans)).cloned());
    }
    for plan in plans {
        lost.extend(plan.lost_snapshot.map(|index| Lost::SnapshotPointer { group: plan.group, index }));
    }
    let does_order_matter =
        sources.len() > 1 && plans.iter().any(|plan| has_local_state(sources, plan.group));
    let caveats = sources.iter().map(|it| it.salvage.caveat());
    SalvageReport {
        source: sources[0].identity(),
        groups: plans.iter().map(of_group).collect(),
        lost: lost.into_iter().collect(),
        caveat: caveats.fold(does_order_matter.then_some(FIRST_SOURCE), caveat::join),
    }
}

fn of_group(plan: &Plan) -> SalvagedGroup {
    let after =
        |index: Index, to| Some(index.next()..=to).filter(|it: &RangeInclusive<Index>| !it.is_empty());
    let snapshot = plan.snapshot.as_ref().map(|it| it.pointer.id.index);
    SalvagedGroup {
        group: plan.group,
        snapshot,
        kept: after(snapshot.unwrap_or_default(), plan.last.index),
        unconfirmed: plan.unconfirmed.clone(),
        lost: after(plan.last.index, plan.source_last.index.max(plan.commit)),
        lost_committed: after(plan.last.index, plan.commit),
        last: plan.last,
        commit: plan.commit,
        source_last: plan.source_last,
        history: records::history(&plan.state),
        cause: plan.cause,
    }
}

fn has_local_state(sources: &[Survivor], id: GroupId) -> bool {
    let unpaired = sources.iter().filter(|source| source.group(snapshot_group(id)).is_none());
    let mut pointers = unpaired.filter_map(|source| source.group(id)?.snapshot);
    records::are_local(sources, id) || pointers.any(|(_, pointer)| pointer.owner == SnapshotOwner::External)
}

/// Whether the other sources make up for something that the one at `at` has lost.
fn is_harmless(sources: &[Survivor], at: usize, lost: &Lost, plans: &[Plan]) -> bool {
    let source = &sources[at];
    let has_records = |group: GroupId| {
        let is_first = sources[..at].iter().all(|earlier| earlier.group(group).is_none());
        !is_first
            || (!records::are_local(sources, group)
                && sources.iter().any(|it| records::are_intact(it, group)))
    };
    match *lost {
        Lost::Vote { group } => {
            sources.iter().any(|it| it.group(group).is_some() && !it.remains().lost.contains(lost))
        }
        Lost::GroupEvent { group } => has_records(group),
        Lost::Entries { group, to, .. } => plans.iter().any(|it| it.group == group && it.last.index >= to),
        // The plans account for the entries in a gap, unless a log may have ended in it.
        Lost::Unnamed { to, .. } => {
            let mut groups = plans.iter().map(|plan| plan.group);
            to < source.remains().position
                && groups.all(|id| has_records(id) && continues_after_gaps(source, id))
        }
        _ => false,
    }
}

fn continues_after_gaps(source: &Survivor, id: GroupId) -> bool {
    let remains = source.remains();
    match source.group(id).and_then(|group| remains.locate(id, group.last.index)) {
        Some((_, place)) => remains.gaps.last().is_none_or(|gap| *gap <= place),
        None => id == snapshot_group(id),
    }
}
