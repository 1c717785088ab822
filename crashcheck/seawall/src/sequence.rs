//! A sequence of steps, with the configuration of the store that it runs on.

use crate::step::Step;

/// One sequence and how it is recorded.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Sequence {
    /// The steps.
    pub steps: Vec<Step>,
    /// The number of permanent groups, from 2 to 4. Steps may also create a guest group.
    pub groups: usize,
    /// Whether creating the store and its initial entries is also recorded and crashed.
    pub from_nothing: bool,
    /// The alignment unit, 512 or 4096. Segments have the minimum size for it.
    pub unit: u32,
    /// Whether the sequence without its last step is explored separately, so that its crash points can be skipped.
    pub prefix_known: bool,
}

impl Sequence {
    /// Creates a sequence with the defaults: two initialised groups and 512-byte alignment.
    #[must_use]
    pub fn of(steps: Vec<Step>) -> Self {
        Self { steps, groups: 2, from_nothing: false, unit: 512, prefix_known: false }
    }
}
