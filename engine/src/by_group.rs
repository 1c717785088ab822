//! What each group has, found in one step.
//!
//! I own the engine's only hash table: records name groups in any order, and a tree of thousands costs
//! more for each record than the record. (Y1) Its order is never seen: who walks over groups goes by
//! their numbers. The table holds places alone, and the groups stand side by side: an empty bucket costs nine bytes, and a
//! host that goes round its groups reads memory in order. I do not know what is kept.

use indexmap::IndexMap;
use rustc_hash::FxBuildHasher;

use crate::types::GroupId;

/// One `T` a group.
#[derive(Clone, Debug)]
pub(crate) struct ByGroup<T> {
    all: IndexMap<GroupId, T, FxBuildHasher>,
    /// The place of the group that was changed last; a guess, which is checked.
    recent: usize,
}

impl<T> ByGroup<T> {
    /// Where a group is; behind all, if there is none. Most ask for the same group again, or for the next one: those need no
    /// look at the table.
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

    /// What the group has, or a new one.
    #[inline]
    pub(crate) fn get_or_default(&mut self, group: GroupId) -> &mut T
    where
        T: Default,
    {
        if self.get_mut(group).is_none() {
            self.insert(group, T::default());
        }
        self.all.get_index_mut(self.recent).expect("a new one stands behind all").1
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// Everything, in no order that may be seen.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&GroupId, &T)> {
        self.all.iter()
    }

    /// Everything, by the groups' numbers.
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
