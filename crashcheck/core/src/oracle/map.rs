//! What changes make of a map: what the oracles of maps and of consensus logs have in common.
//!
//! I own the promise: such a map is what some first part of its changes makes of an empty one, and that part has every
//! acknowledged one. I do not know how a change is written, nor how a broken promise is told.

use std::collections::BTreeMap;

/// The changes of a map, in their order.
#[derive(Debug)]
pub(super) struct Changes<K, V> {
    /// The key of each, and what it puts there; it removes what is there if that is nothing.
    all: Vec<(K, Option<V>)>,
    /// How many of them are there at least.
    done: usize,
    /// Whether a change removes all that comes after its key.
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

    /// What the acknowledged changes make, if neither they nor some of the later ones with them make what is shown.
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

    /// Whether one of them puts a value at a key.
    pub(super) fn puts(&self, key: K, value: V) -> bool {
        self.all.contains(&(key, Some(value)))
    }

    /// Whether what is at a key may have been changed since the last acknowledgement.
    pub(super) fn is_pending(&self, key: K) -> bool {
        self.all[self.done..].iter().any(|(at, _)| *at == key || (self.cuts && *at < key))
    }
}
