//! Decides which groups can be followed across records that nothing identifies. Does no I/O.
//!
//! Suppose that a group's last entry before the gap and its first entry after it come from the same leader. By Raft's
//! Log Matching property, the earlier entry was still in the log, and every entry in between is that leader's too. Those
//! entries get stand-ins. Any other group may have been truncated, so it stays as it was before the gap, and its later
//! records are ignored. Neither case proves that the gap held no vote: that is left to `accept`.

use std::collections::BTreeMap;
use std::ops::Range;

use seawall_format::control::Group;
use seawall_format::frame::Frame;
use seawall_format::record::{Kind, Name};
use seawall_format::types::{GroupId, Incarnation, LeaderTag, Position};

use super::{Scan, replay};

/// For each group that cannot be followed to the end of a scan, the position from which its records are ignored.
#[derive(Clone, Debug, Default)]
pub struct Stopped(BTreeMap<(GroupId, Incarnation), Position>);

impl Stopped {
    /// Whether the record at `position` is ignored.
    #[inline]
    pub(crate) fn ignores(&self, name: &Name, position: Position) -> bool {
        self.0.get(&(name.group, name.incarnation)).is_some_and(|from| *from <= position)
    }

    /// The groups whose creation is among the lost records.
    pub(crate) fn never_created(&self) -> impl Iterator<Item = GroupId> {
        self.0.iter().filter(|((_, created), from)| created.0 >= from.0).map(|((group, _), _)| *group)
    }

    fn stop(&mut self, group: GroupId, incarnation: Incarnation, from: Position) {
        let earliest = self.0.entry((group, incarnation)).or_insert(from);
        *earliest = from.min(*earliest);
    }
}

fn names(frames: &[Frame]) -> impl DoubleEndedIterator<Item = &Name> {
    frames.iter().flat_map(|frame| &frame.items).map(|item| &item.name)
}

/// Adds the stand-ins that neighbouring entries imply, and fills in [`Scan::stopped`].
pub(super) fn infer(scan: &mut Scan) {
    let Scan {
        header,
        state_header: checkpoint,
        frames,
        controls,
        gaps,
        stopped,
        corrupt_frames: hollow,
        ..
    } = scan;
    // Without its payload, it is unknown whether an install kept the log.
    let installs = gaps.iter().flat_map(|gap| &gap.without_payload).filter(|(_, n)| n.kind == Kind::Install);
    installs.for_each(|(position, name)| stopped.stop(name.group, name.incarnation, *position));
    let unknown: Vec<_> =
        gaps.iter().flat_map(|gap| gap.unidentified.iter().map(move |range| (gap, range))).collect();
    // A rewritten segment has only live entries, and no state.
    let Some(state) = checkpoint.as_ref().filter(|_| !unknown.is_empty() && !header.is_merged()) else {
        return;
    };
    for name in names(frames) {
        let created = Position(name.incarnation.0);
        let range = unknown.get(unknown.partition_point(|(_, range)| range.end <= created));
        if let Some((_, range)) = range.filter(|(_, range)| range.contains(&created)) {
            stopped.stop(name.group, name.incarnation, range.start);
        }
    }
    let before = |range: &Range<Position>| frames.partition_point(|frame| frame.header.first < range.start);
    let (mut groups, mut controls, mut replayed) = (state.groups.clone(), &controls[..], 0);
    let (mut last_changes, mut implied) = (BTreeMap::new(), Vec::new());
    for (n, (gap, range)) in unknown.iter().enumerate() {
        let (earlier, later) = frames[..unknown.get(n + 1).map_or(frames.len(), |(_, next)| before(next))]
            .split_at(before(range));
        replay(&earlier[replayed..], &mut controls, &mut groups, stopped);
        last_changes.extend(
            names(&earlier[replayed..]).filter(|name| changes_end(name)).map(|name| (name.group, name)),
        );
        replayed = earlier.len();
        let next: BTreeMap<_, _> =
            names(later).rev().filter(|name| changes_end(name)).map(|name| (name.group, name)).collect();
        let mut position = range.start;
        groups.retain(|id, group| {
            let leader = last_changes.get(id).filter(|last| last.kind.is_entry()).map(|last| last.leader);
            let count = next.get(id).and_then(|next| missing_between(group, leader, next));
            let Some(count) = count.filter(|count| u64::from(*count) <= range.end.0 - position.0) else {
                stopped.stop(*id, group.incarnation, range.start);
                return false;
            };
            if count > 0 {
                let mut name = Name { kind: Kind::Command, ..*next[id] };
                name.id.index = group.last.index.next();
                implied.push(gap.stand_in(header, position, name, count));
                (group.last, position) = (name.at(count - 1).id, Position(position.0 + u64::from(count)));
            }
            true
        });
    }
    implied.retain(|frame| !stopped.ignores(&frame.items[0].name, frame.header.first));
    for hollow in hollow {
        hollow.frame +=
            implied.partition_point(|frame| frame.header.first < frames[hollow.frame].header.first);
    }
    frames.extend(implied);
    frames.sort_by_key(|frame| frame.header.first);
}

/// Whether a record can change which entry is its group's last.
fn changes_end(name: &Name) -> bool {
    name.kind.is_entry() || matches!(name.kind, Kind::Truncate | Kind::Install | Kind::RemoveGroup)
}

/// The number of entries between a group's last one and `next`, if `next` proves that the last one was kept. `leader` is
/// the last entry's leader tag, if it is known.
fn missing_between(group: &Group, leader: Option<LeaderTag>, next: &Name) -> Option<u32> {
    let count = u32::try_from(next.id.index.0.checked_sub(group.last.index.next().0)?).ok()?;
    let has_same_leader = next.id.term == group.last.term && next.leader == leader.unwrap_or(LeaderTag::NONE);
    let is_kept = has_same_leader || (count == 0 && group.commit >= group.last.index);
    (next.kind.is_entry() && next.incarnation == group.incarnation && is_kept).then_some(count)
}
