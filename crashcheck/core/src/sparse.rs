//! A sparse vector, used for a file's pages and their hashes.
//!
//! The first `BLOCK` elements are a plain vector, which keeps small files cheap. The rest are in copy-on-write blocks
//! that are allocated on demand. Unset elements have the default value, and equality ignores the layout.

use std::collections::BTreeMap;
use std::ptr;
use std::sync::Arc;

/// The number of elements in a block.
const BLOCK: usize = 32;

/// A vector in which ranges of default values take no memory.
#[derive(Clone, Debug, Default)]
pub struct Sparse<T> {
    near: Vec<T>,
    far: Option<Arc<Blocks<T>>>,
}

/// Blocks by number, starting at 1.
type Blocks<T> = BTreeMap<usize, Arc<[T]>>;

impl<T: Clone + Default + PartialEq> Sparse<T> {
    fn block(&self, number: usize) -> &[T] {
        let far = || self.far.as_ref()?.get(&number);
        if number == 0 { &self.near } else { far().map_or(&[], |block| block) }
    }

    /// Iterates over the numbers of the allocated blocks in `far`.
    fn numbers(&self) -> impl Iterator<Item = &usize> {
        self.far.iter().flat_map(|far| far.keys())
    }

    /// Returns the element at `index`, or `None` if no storage is allocated for it.
    #[must_use]
    pub fn get(&self, index: usize) -> Option<&T> {
        self.block(index / BLOCK).get(index % BLOCK)
    }

    /// Sets the element at `index`.
    pub fn set(&mut self, index: usize, value: T) {
        if value != T::default() || self.get(index).is_some() {
            *self.slot(index) = value;
        }
    }

    /// Returns a mutable reference to an element, allocating storage if necessary.
    pub(crate) fn slot(&mut self, index: usize) -> &mut T {
        if index < BLOCK {
            if self.near.len() <= index {
                self.near.resize(index + 1, T::default());
            }
            return &mut self.near[index];
        }
        let block = Arc::make_mut(self.far.get_or_insert_default()).entry(index / BLOCK);
        let block = block.or_insert_with(|| vec![T::default(); BLOCK].into());
        &mut Arc::make_mut(block)[index % BLOCK]
    }

    /// Resets all elements from index `len` on.
    pub fn truncate(&mut self, len: usize) {
        self.near.truncate(len);
        if let Some(far) = &mut self.far {
            let far = Arc::make_mut(far);
            far.split_off(&len.div_ceil(BLOCK));
            if let Some(last) = far.get_mut(&(len / BLOCK)) {
                Arc::make_mut(last)[len % BLOCK..].fill(T::default());
            }
        }
    }

    /// Iterates in order over the non-default elements from index `first` on.
    pub fn from(&self, first: usize) -> impl Iterator<Item = (usize, &T)> {
        let near = self.near.iter().enumerate().skip(first);
        let far = self.far.iter().flat_map(move |far| far.range(first / BLOCK..));
        let far = far.flat_map(|(number, block)| (number * BLOCK..).zip(&**block));
        near.chain(far).filter(move |(index, value)| *index >= first && **value != T::default())
    }

    /// Returns the indexes at which the two vectors differ, in ascending order.
    #[must_use]
    pub fn differing(&self, other: &Self) -> Vec<usize> {
        let others = other.numbers().filter(|number| self.block(**number).is_empty());
        let none = T::default();
        let mut found = Vec::new();
        for number in [&0].into_iter().chain(self.numbers()).chain(others) {
            let (one, two) = (self.block(*number), other.block(*number));
            if !ptr::eq(one, two) {
                let differs = |at: &usize| one.get(*at).unwrap_or(&none) != two.get(*at).unwrap_or(&none);
                found.extend((0..one.len().max(two.len())).filter(differs).map(|at| number * BLOCK + at));
            }
        }
        found.sort_unstable();
        found
    }
}

impl<T: Clone + Default + PartialEq> PartialEq for Sparse<T> {
    fn eq(&self, other: &Self) -> bool {
        self.differing(other).is_empty()
    }
}

impl<T: Clone + Default + Eq> Eq for Sparse<T> {}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a vector in which each given index holds itself.
    fn of(numbers: &[usize]) -> Sparse<usize> {
        let mut list = Sparse::default();
        numbers.iter().for_each(|n| list.set(*n, *n));
        list
    }

    #[test]
    fn holes_are_the_default_and_take_no_block() {
        let mut list = of(&[1, BLOCK, 1 << 50]);
        assert_eq!(list.get(1 << 50), Some(&(1 << 50)));
        assert_eq!((list.get(1 << 40), list.get(BLOCK + 1)), (None, Some(&0)));
        list.set(1 << 40, 0);
        assert_eq!(list.numbers().count(), 2);
        assert_eq!(list.from(2).map(|(at, _)| at).collect::<Vec<_>>(), [BLOCK, 1 << 50]);
    }

    #[test]
    fn a_truncated_list_equals_one_built_from_the_remaining_items() {
        let numbers = [1, BLOCK - 1, BLOCK, 3 * BLOCK + 1, 1 << 50];
        for keep in 0..=numbers.len() {
            for len in [
                numbers.get(keep).copied().unwrap_or(usize::MAX),
                keep.checked_sub(1).map_or(0, |at| numbers[at] + 1),
            ] {
                let (all, mut cut) = (of(&numbers), of(&numbers));
                cut.truncate(len);
                assert_eq!(cut, of(&numbers[..keep]), "{len}");
                assert_eq!(all.differing(&cut), numbers[keep..]);
                assert_eq!(cut.differing(&all), numbers[keep..]);
            }
        }
    }
}
