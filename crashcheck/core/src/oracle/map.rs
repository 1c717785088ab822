//! The prefix check shared by the key-value and consensus oracles: a recovered map must result from a prefix of its
//! changes that includes every acknowledged one.

use std::collections::BTreeMap;

/// The changes to a map, in order.
#[derive(Debug)]
pub(super) struct Changes<K, V> {
    /// Each change's key and new value, where `None` is a deletion.
    all: Vec<(K, Option<V>)>,
    /// The length of the shortest prefix that includes every acknowledged change.
    done: usize,
    /// Whether a change also removes all greater keys, as in a Raft log.
    cuts: bool,
}

impl<K: Ord + Copy, V: PartialEq + Copy> Changes<K, V> {
    pub(super) fn new(cuts: bool) -> Self {
        Self { all: Vec::new(), done: 0, cuts }
    }

    pub(super) fn push(&mut self, change: (K, Option<V>), is_acked: bool) {
        self.all.push(change);
        if is_acked {
            self.done = self.all.len();
        }
    }

    /// Returns `None` if `shown` matches an allowed prefix, and otherwise the map after the acknowledged prefix.
    pub(super) fn missed(&self, shown: &BTreeMap<K, V>) -> Option<BTreeMap<K, V>> {
        let (done, pending) = self.all.split_at(self.done);
        let mut map = BTreeMap::new();
        done.iter().for_each(|change| self.apply(change, &mut map));
        let least = map.clone();
        let is_later = |change| {
            self.apply(change, &mut map);
            map == *shown
        };
        let fits = least == *shown || pending.iter().any(is_later);
        (!fits).then_some(least)
    }

    fn apply(&self, (key, value): &(K, Option<V>), map: &mut BTreeMap<K, V>) {
        if self.cuts {
            map.split_off(key);
        }
        match value {
            Some(value) => map.insert(*key, *value),
            None => map.remove(key),
        };
    }

    /// Returns whether any change sets `key` to `value`.
    pub(super) fn puts(&self, key: K, value: V) -> bool {
        self.all.contains(&(key, Some(value)))
    }

    /// Returns whether a change after the last acknowledged one affects `key`.
    pub(super) fn is_pending(&self, key: K) -> bool {
        self.all[self.done..].iter().any(|(at, _)| *at == key || (self.cuts && *at < key))
    }
}
