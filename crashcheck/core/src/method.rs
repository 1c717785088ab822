//! Filters that emulate weaker crash-testing methods, to measure which bugs they would miss.

use std::collections::BTreeSet;

#[cfg(feature = "serde")]
use serde::Serialize;

use crate::id::Choice;
use crate::micro::Effect;

/// Selects which crash states are tested.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
pub enum Method {
    /// Every state that the profile allows.
    #[default]
    All,
    /// Only states left by killing the process, in which nothing is lost.
    Kill,
    /// Only states that keep all directory changes and a prefix of each file's changes.
    FilePrefix,
    /// Only states that keep all directory changes. Data and sizes can be lost in any order.
    DataLoss,
}

/// The methods that are weaker than [`Method::All`].
pub const WEAKER: [Method; 3] = [Method::Kill, Method::FilePrefix, Method::DataLoss];

impl Method {
    /// Returns whether this method would test `choice`. `in_doubt` lists the free micro-operations in issue order.
    #[must_use]
    pub fn tries(self, choice: &Choice, in_doubt: &[&Effect]) -> bool {
        let kept = |n: &usize| choice.kept.has(*n);
        let names = || (0..in_doubt.len()).filter(|n| in_doubt[*n].file().is_none()).all(|n| kept(&n));
        match self {
            Self::All => true,
            Self::Kill => choice.tear.is_none() && (0..in_doubt.len()).all(|n| kept(&n)),
            Self::FilePrefix => choice.tear.is_none() && names() && prefixes(choice, in_doubt),
            Self::DataLoss => names(),
        }
    }
}

/// Returns whether the choice keeps a prefix of each file's changes.
fn prefixes(choice: &Choice, in_doubt: &[&Effect]) -> bool {
    let mut ended = BTreeSet::new();
    in_doubt.iter().enumerate().filter_map(|(n, effect)| Some((n, effect.file()?))).all(|(n, file)| {
        if !choice.kept.has(n) {
            ended.insert(file);
            return true;
        }
        !ended.contains(&file)
    })
}
