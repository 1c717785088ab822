//! Describes the entries by their leaders, as the log manifest does, and compares the index with such a description.

use seawall_format::record::{Item, Kind, Name};
use seawall_format::types::{GroupId, Index as EntryIndex};

use super::{GroupIndex, Index};

impl GroupIndex {
    /// Takes time for each leader, and not for each segment.
    fn describe(&self, from: EntryIndex, items: &mut Vec<Item>) {
        let mut rest = &self.sealed[..];
        for change in self.leader_changes.iter().copied().chain([EntryIndex(u64::MAX)]) {
            let (runs, later) = rest.split_at(rest.partition_point(|it| it.run.name.id.index < change));
            rest = later;
            let Some((first, last)) = runs.first().zip(runs.last()) else { continue };
            let mut name = Name { kind: Kind::Command, ..first.run.name };
            name.id.index = name.id.index.max(from);
            while name.id.index <= last.run.last() {
                let count = u32::try_from(last.run.last().0 - name.id.index.0 + 1).unwrap_or(u32::MAX);
                items.push(Item { name, sizes: Vec::new(), count });
                name = name.at(count);
            }
        }
    }

    fn describe_active(&self, items: &mut Vec<Item>) {
        for run in &self.active {
            let name = Name { kind: Kind::Command, ..run.name };
            match items.last_mut() {
                Some(last)
                    if last.name.goes_on_with(last.count, &name)
                        && last.count.checked_add(run.count).is_some() =>
                {
                    last.count += run.count
                }
                _ => items.push(Item { name, sizes: Vec::new(), count: run.count }),
            }
        }
    }
}

impl Index {
    /// All confirmed entries, ordered by group and index, with one item for each leader.
    pub(crate) fn leaders(&self) -> Vec<Item> {
        let mut items = Vec::new();
        for (_, group) in self.groups.ascending() {
            group.describe(group.named_from, &mut items);
            group.describe_active(&mut items);
        }
        items
    }

    /// Keeps a group's entries up to `last` out of [`Index::leaders`].
    pub(crate) fn leave_unnamed(&mut self, group: GroupId, last: EntryIndex) {
        if let Some(group) = self.groups.get_mut(group) {
            group.named_from = group.named_from.max(last.next());
        }
    }

    /// How often the leader changes in the sealed entries of all groups.
    pub(crate) fn leader_changes(&self) -> usize {
        self.groups.iter().map(|(_, group)| group.leader_changes.len()).sum()
    }

    /// The items for the sealed entries of one group, from an index on.
    pub(crate) fn leaders_from(&self, group: GroupId, from: EntryIndex) -> Vec<Item> {
        let mut items = Vec::new();
        self.groups.get(group).inspect(|group| group.describe(from, &mut items));
        items
    }

    /// Drops the sealed entries for which `recorded` has another leader. They were truncated, and are in the index only
    /// because their replacements are missing.
    pub(crate) fn drop_replaced(&mut self, recorded: &[Item]) {
        for mut items in recorded.chunk_by(|a, b| a.name.group == b.name.group) {
            let Some(group) = self.groups.get_mut(items[0].name.group) else { continue };
            group.sealed.retain_mut(|sealed| {
                let run = sealed.run;
                items = &items[items.partition_point(|item| item.end() <= run.name.id.index)..];
                let mut overlapping = items.iter().take_while(|item| item.name.id.index <= run.last());
                if let Some(other) = overlapping.find(|item| !item.name.has_leader_of(&run.name)) {
                    sealed.run.count = run.below(other.name.id.index);
                    self.live.drop_run(&sealed.part(run.count - sealed.run.count));
                }
                sealed.run.count > 0
            });
        }
    }
}
