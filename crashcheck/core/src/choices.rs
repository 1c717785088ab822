//! Enumerates the crash states to test at one crash point.
//!
//! A crash keeps a *down-closed* set of the free micro-operations: with each one, also everything ordered before it.
//! With at most [`Bounds::max_subset_units`] free micro-operations, every such set is generated once. With more, only
//! these are generated, each closed under the order: all but up to `omissions` micro-operations, only up to `omissions`
//! micro-operations, and every prefix in issue order.
//!
//! With [`Tears::One`], each single-unit data write is also torn: its first b bytes are new and the rest old, or the
//! reverse, for every b that gives a distinct result. Each tear is combined with the largest and the smallest possible
//! set of other micro-operations. With at most [`TORN_SUBSETS`] free ones, the tears at [`few_places`] are combined
//! with every set. A state has at most one torn unit, and long runs of zeros are never torn.

use std::ops::ControlFlow;

#[cfg(feature = "serde")]
use serde::Serialize;

use crate::id::{Choice, Mask, Tear};
use crate::method::Method;
use crate::profile::{Profile, Unit};

/// Up to this many free micro-operations, a torn unit is combined with every subset of the others.
pub const TORN_SUBSETS: usize = 6;

/// Whether a crash can tear a sector or block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "lowercase"))]
pub enum Tears {
    /// Each unit is entirely old or entirely new.
    None,
    /// At most one unit per state mixes old and new bytes.
    One,
}

/// Limits on the exploration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize))]
pub struct Bounds {
    /// With at most this many unsynced micro-operations, every subset is tested.
    pub max_subset_units: usize,
    /// With more, at most this many are selected to be lost, or to be the only ones kept.
    pub omissions: usize,
    /// Whether units can be torn.
    pub tears: Tears,
    /// The number of consecutive recoveries that are themselves interrupted by a crash.
    pub nested_depth: u8,
    /// The file system's ordering guarantees.
    pub profile: Profile,
    /// The disk's atomic write unit.
    pub unit: Unit,
    /// A filter on the states. Use [`Method::All`] except to compare testing methods.
    pub method: Method,
}

impl Default for Bounds {
    fn default() -> Self {
        Self {
            max_subset_units: 10,
            omissions: 2,
            tears: Tears::None,
            nested_depth: 0,
            profile: Profile::PosixStrict,
            unit: Unit::Sector,
            method: Method::All,
        }
    }
}

/// The reflexive, transitive order among the free micro-operations at a crash point.
#[derive(Clone, Debug, Default)]
pub struct Order {
    /// For each micro-operation, those that must persist if it does.
    pub below: Vec<Mask>,
    /// For each micro-operation, those that cannot persist without it.
    pub above: Vec<Mask>,
}

impl Order {
    /// Builds the order from each element's direct predecessors, which must have smaller indexes.
    #[must_use]
    pub fn new(after: &[Vec<usize>]) -> Self {
        let mut below: Vec<Mask> = Vec::with_capacity(after.len());
        for (bit, before) in after.iter().enumerate() {
            let mut mask = before.iter().fold(Mask::default(), |mask, b| mask.or(&below[*b]));
            mask.insert(bit);
            below.push(mask);
        }
        let mut above = vec![Mask::default(); after.len()];
        for (bit, mask) in below.iter().enumerate() {
            mask.bits().for_each(|b| above[b].insert(bit));
        }
        Self { below, above }
    }

    /// Returns the number of micro-operations.
    #[must_use]
    pub fn len(&self) -> usize {
        self.below.len()
    }

    /// Returns whether there are no micro-operations.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.below.is_empty()
    }

    /// Returns the set of all micro-operations.
    #[must_use]
    pub fn all(&self) -> Mask {
        Mask::first(self.len())
    }

    /// Returns whether a set contains all predecessors of its members.
    #[must_use]
    pub fn is_closed(&self, kept: &Mask) -> bool {
        kept.bits().all(|bit| bit < self.len() && self.below[bit].within(kept))
    }

    /// Visits each down-closed set that includes `must`, excludes `never` and equals `kept` below `bit`, largest first.
    fn closed_sets(
        &self,
        bit: usize,
        kept: Mask,
        must: &Mask,
        never: &Mask,
        each: &mut Each<'_>,
    ) -> ControlFlow<()> {
        if bit == self.len() {
            return each(&kept);
        }
        let mut with = kept;
        with.insert(bit);
        if !never.has(bit) && self.below[bit].within(&with) {
            self.closed_sets(bit + 1, with, must, never, each)?;
        }
        if must.has(bit) {
            ControlFlow::Continue(())
        } else {
            self.closed_sets(bit + 1, kept, must, never, each)
        }
    }

    /// Visits each extension of `set` by up to `most` mutually unordered elements, from index `from` on.
    fn antichains(&self, from: usize, set: Mask, most: usize, each: &mut Each<'_>) -> ControlFlow<()> {
        each(&set)?;
        if most == 0 {
            return ControlFlow::Continue(());
        }
        for bit in from..self.len() {
            if self.below[bit].and(&set).is_empty() {
                let mut more = set;
                more.insert(bit);
                self.antichains(bit + 1, more, most - 1, each)?;
            }
        }
        ControlFlow::Continue(())
    }

    /// Returns everything except `lost` and its successors.
    #[must_use]
    pub fn without(&self, lost: &Mask) -> Mask {
        lost.bits().fold(self.all(), |kept, bit| kept.minus(&self.above[bit]))
    }

    /// Returns `kept` and all its predecessors.
    #[must_use]
    pub fn closure(&self, kept: &Mask) -> Mask {
        kept.bits().fold(Mask::default(), |all, bit| all.or(&self.below[bit]))
    }
}

type Each<'a> = dyn FnMut(&Mask) -> ControlFlow<()> + 'a;

/// Calls `visit` with each choice. With `fresh`, skips choices that keep or tear nothing from that index on. `places`
/// lists the offsets at which each free micro-operation can be torn, in ascending order.
pub fn each(
    order: &Order,
    bounds: &Bounds,
    fresh: Option<usize>,
    places: &[Vec<usize>],
    visit: &mut dyn FnMut(&Choice) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let mut filtered = |choice: &Choice| {
        let newest = choice.kept.last().max(choice.tear.map(|t| t.bit));
        let covered = fresh.is_some_and(|fresh| newest.is_none_or(|bit| bit < fresh));
        if covered { ControlFlow::Continue(()) } else { visit(choice) }
    };
    whole(order, bounds, &mut |kept| filtered(&Choice { kept: *kept, tear: None }))?;
    if bounds.tears == Tears::One {
        for (bit, places) in places.iter().enumerate() {
            torn(order, bounds, bit, places, &mut filtered)?;
        }
    }
    ControlFlow::Continue(())
}

fn whole(order: &Order, bounds: &Bounds, visit: &mut Each<'_>) -> ControlFlow<()> {
    let none = Mask::default();
    if order.len() <= bounds.max_subset_units {
        return order.closed_sets(0, none, &none, &none, visit);
    }
    order.antichains(0, none, bounds.omissions, &mut |lost| visit(&order.without(lost)))?;
    order.antichains(0, none, bounds.omissions, &mut |kept| visit(&order.closure(kept)))?;
    (0..=order.len()).try_for_each(|n| visit(&order.closure(&Mask::first(n))))
}

fn torn(
    order: &Order,
    bounds: &Bounds,
    bit: usize,
    places: &[usize],
    visit: &mut dyn FnMut(&Choice) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let most = order.all().minus(&order.above[bit]);
    let mut least = order.below[bit];
    least.remove(bit);
    let mut at_each = |places: &[usize], kept: &Mask| {
        places.iter().try_for_each(|at| {
            [true, false].into_iter().try_for_each(|new_first| {
                visit(&Choice { kept: *kept, tear: Some(Tear { bit, at: *at, new_first }) })
            })
        })
    };
    at_each(places, &most)?;
    if least != most {
        at_each(places, &least)?;
    }
    if order.len() > TORN_SUBSETS.min(bounds.max_subset_units) {
        return ControlFlow::Continue(());
    }
    let few = few_places(places);
    order.closed_sets(0, Mask::default(), &least, &order.above[bit], &mut |kept| {
        if *kept == least || *kept == most { ControlFlow::Continue(()) } else { at_each(&few, kept) }
    })
}

/// Samples tear offsets: the first, middle and last, and the first and last that are 8-byte aligned.
pub fn few_places(places: &[usize]) -> Vec<usize> {
    let edges = || places.iter().filter(|at| *at % 8 == 0);
    let mut few: Vec<usize> = [places.first(), places.get(places.len() / 2), places.last()]
        .into_iter()
        .chain([edges().next(), edges().next_back()])
        .flatten()
        .copied()
        .collect();
    few.sort_unstable();
    few.dedup();
    few
}
