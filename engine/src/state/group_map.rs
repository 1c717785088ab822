//! A map keyed by group ID, for the hot path.
//!
//! This is the engine's only hash table: with thousands of groups, a tree lookup would cost more than the
//! rest of a record's processing. Its order must never affect behaviour, so ordered walks sort by ID. Values
//! are stored contiguously, so an application that visits its groups in turn reads memory sequentially.

use indexmap::IndexMap;
use rustc_hash::FxBuildHasher;

use seawall_format::types::GroupId;

/// One `T` for each group.
#[derive(Clone, Debug)]
pub(crate) struct ByGroup<T> {
    all: IndexMap<GroupId, T, FxBuildHasher>,
    /// The slot of the last group changed: a hint for the next lookup.
    recent: usize,
}

impl<T> ByGroup<T> {
    /// The slot of a group, or `len()` if it is absent. Tries the last slot and the next before it hashes.
    #[inline]
    fn place(&self, group: GroupId) -> usize {
        let has = |place| self.all.get_index(place).is_some_and(|(of, _)| *of == group);
        match self.recent {
            same if has(same) => same,
            before if has(before + 1) => before + 1,
            _ => self.look_up(group),
        }
    }

    #[inline(never)]
    fn look_up(&self, group: GroupId) -> usize {
        self.all.get_index_of(&group).unwrap_or(self.len())
    }

    #[inline]
    pub(crate) fn get(&self, group: GroupId) -> Option<&T> {
        Some(self.all.get_index(self.place(group))?.1)
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, group: GroupId) -> Option<&mut T> {
        self.recent = self.place(group);
        Some(self.all.get_index_mut(self.recent)?.1)
    }

    pub(crate) fn insert(&mut self, group: GroupId, t: T) {
        self.all.insert(group, t);
    }

    pub(crate) fn remove(&mut self, group: GroupId) -> Option<T> {
        self.all.swap_remove(&group)
    }

    /// The group's value, inserting the default if it is absent.
    #[inline]
    pub(crate) fn get_or_default(&mut self, group: GroupId) -> &mut T
    where
        T: Default,
    {
        if self.get_mut(group).is_none() {
            self.insert(group, T::default());
        }
        self.all.get_index_mut(self.recent).expect("the group was just found or inserted").1
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// All values, in an order that must not affect behaviour.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&GroupId, &T)> {
        self.all.iter()
    }

    /// All values, in ascending order of group ID.
    pub(crate) fn ascending(&self) -> impl ExactSizeIterator<Item = (GroupId, &T)> {
        sorted(self.all.iter().map(|(group, t)| (*group, t)))
    }
}

fn sorted<T>(all: impl Iterator<Item = (GroupId, T)>) -> impl ExactSizeIterator<Item = (GroupId, T)> {
    let mut all: Vec<_> = all.collect();
    all.sort_unstable_by_key(|(group, _)| *group);
    all.into_iter()
}

impl<T> Default for ByGroup<T> {
    fn default() -> Self {
        Self::from_iter([])
    }
}

impl<T> FromIterator<(GroupId, T)> for ByGroup<T> {
    fn from_iter<I: IntoIterator<Item = (GroupId, T)>>(all: I) -> Self {
        Self { all: all.into_iter().collect(), recent: 0 }
    }
}
