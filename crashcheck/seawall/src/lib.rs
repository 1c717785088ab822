//! Crash and fault-injection testing of the seawall engine, built on `crashcheck-core`.
//!
//! The [`simulator`] runs whole lives of a store, with faults that accumulate, and the [`oracle`] judges them.
//!
//! A [`campaign`] checks short runs exhaustively. It takes sequences of [`step`]s from [`generate`], runs each on the real engine
//! ([`execute`]), recovers every crash state ([`subject`]), and checks the result ([`observe`], [`judge`]) against an
//! in-memory model ([`oracle`]). [`certificate`] reports what was covered. Tests write their sequences as typed [`op`]s.
//!
//! - Corruption: the exhaustive [`sweeps`].
//! - Node [`replacement`] in a cluster.
//! - [`independent`] checks: a second reader of the format, traces for the TLA+ specification, and killed processes.
//! - Tests of the checker itself: [`inject`] injects bugs, and [`mutants`] shows that they are caught.

/// Declares an enum with a constant value attached to each variant.
#[macro_export]
macro_rules! table {
    ($(#[$about:meta])* $vis:vis enum $enum:ident: $known:ty {
        $($(#[$doc:meta])* $name:ident = $value:expr,)*
    }) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        $vis enum $enum {
            $($(#[$doc])* $name,)*
        }

        impl $enum {
            /// Every variant, in declaration order.
            $vis const ALL: &[Self] = &[$(Self::$name,)*];

            pub(crate) fn known(self) -> $known {
                match self { $(Self::$name => $value,)* }
            }
        }
    };
}

pub mod audit;
#[doc(hidden)]
pub mod backup;
pub mod calls;
pub mod campaign;
pub mod certificate;
pub mod cli;
mod crash_states;
pub mod difference;
pub mod execute;
pub mod frames;
pub mod generate;
pub mod images;
pub mod independent;
pub mod inject;
pub mod judge;
#[doc(hidden)]
pub mod mirror;
pub mod mutants;
pub mod op;
pub mod options;
pub mod oracle;
pub mod panics;
pub mod random;
pub mod replacement;
mod restored;
pub mod scoreboard;
pub mod sequence;
pub mod simulator;
pub mod step;
pub mod subject;
pub mod sweeps;
pub mod tally;
pub mod temp_dir;
#[doc(hidden)]
pub mod transfer;
pub mod violation;

pub use seawall_testkit::observe;

// The released paths of these modules and functions.
#[doc(hidden)]
pub use {
    audit as kept,
    independent::{kill, reader, spec},
    panics::{quiet_result, within},
    replacement as amnesia,
    sweeps::watermarks as truth,
    sweeps::{availability, flip, media, misread, replicas, watermarks},
    temp_dir as swept,
};

/// The released names of [`inject`] and its types.
#[deprecated(note = "use `inject`")]
pub mod planted {
    pub use crate::inject::*;
    pub use crate::inject::{FaultyFile as PlantedFile, FaultyVfs as PlantedVfs, Reresolve as Anew};
}

use std::hash::{DefaultHasher, Hash, Hasher};

// It has no code, and only enables features of other dependencies.
use seawall_shared_features as _;

/// Formats each item and joins the results with a separator.
pub fn list<T>(all: impl IntoIterator<Item = T>, separator: &str, one: impl Fn(T) -> String) -> String {
    all.into_iter().map(one).collect::<Vec<_>>().join(separator)
}

/// Hashes a value. The result is stable only within one build.
pub fn number_of(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
