//! Reads the entries that a recovering group retains outside its log. A peer may have no other source of them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use seawall_format::record::{Item, Name};
use seawall_format::types::{Entry, GroupId, Index};

use super::RawEngine;
use crate::recovery::remnants::Search;
use crate::types::error::Result;

fn has_index(item: &Item, index: Index) -> bool {
    (item.name.id.index..item.end()).contains(&index)
}

impl RawEngine {
    /// The retained runs of entries that continue the log. There are none once the catch-up has replaced one of them.
    fn retained_suffix(&self, group: GroupId) -> Vec<Item> {
        let mut items = self.shared.segments.catalog().retained.of(group).to_vec();
        let Some(Ok(status)) = (!items.is_empty()).then(|| self.group(group)) else { return Vec::new() };
        let last = status.last.index;
        let is_replaced = |item: &Item| {
            has_index(item, last)
                && !self
                    .entry_id(group, last)
                    .is_ok_and(|(id, leader)| id.term == item.name.id.term && leader == item.name.leader)
        };
        let is_one_log = items.windows(2).all(|pair| pair[0].end() == pair[1].name.id.index);
        let continues = is_one_log && items[0].name.id.index <= last.next() && !items.iter().any(is_replaced);
        items.retain(|item| continues && item.end() > last.next());
        items
    }

    /// The last retained entry that continues the log.
    pub(crate) fn last_retained(&self, group: GroupId) -> Option<Name> {
        self.retained_suffix(group).last().map(|item| item.name.at(item.count - 1))
    }

    /// The intact ones of those entries in a range, up to the one that reaches `max_bytes`, but at least two. Reads whole segments.
    pub(crate) fn read_retained(
        &self,
        group: GroupId,
        range: RangeInclusive<u64>,
        max_bytes: u64,
    ) -> Result<Vec<Entry>> {
        let mut items = self.retained_suffix(group);
        items.retain(|item| {
            (*range.start()).max(item.name.id.index.0) <= (*range.end()).min(item.end().0 - 1)
        });
        if items.is_empty() {
            return Ok(Vec::new());
        }
        let is_wanted = |name: &Name| {
            range.contains(&name.id.index.0)
                && items.iter().any(|item| has_index(item, name.id.index) && item.name.has_leader_of(name))
        };
        let catalog = self.shared.segments.catalog();
        let lineage = catalog.lineage.clone();
        let segments: Vec<_> = catalog
            .retained
            .segments_for(group)
            .filter_map(|id| Some((id, catalog.sealed.get(&id)?.clone())))
            .collect();
        drop(catalog);

        let mut found = BTreeMap::new();
        for (id, reader) in segments {
            let checksums = reader.cached.checksums();
            let search = Search { shape: &self.shape, checksums, lineage: &lineage, is_wanted: &is_wanted };
            let copies = search.in_file(&*reader.file()?, id)?.usable;
            let entries = copies.iter().filter_map(|copy| self.shared.decode(copy));
            found.extend(entries.map(|(_, entry)| (entry.id.index, entry)));
            keep_first(&mut found, max_bytes);
        }
        Ok(found.into_values().collect())
    }
}

fn keep_first(entries: &mut BTreeMap<Index, Entry>, max_bytes: u64) {
    let mut count = 0;
    let mut bytes = 0;
    entries.retain(|_, entry| {
        let fits = count < 2 || bytes < max_bytes;
        count += 1;
        bytes += entry.cost();
        fits
    });
}
