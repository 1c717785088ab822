//! Named ways of drawing lives, each of which concentrates on one feature.

use clap::ValueEnum;
use serde::Serialize;

use super::generate;
use super::life::Life;

/// Which lives a search draws.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ValueEnum, strum::Display)]
#[strum(serialize_all = "kebab-case")]
#[serde(rename_all = "kebab-case")]
pub enum Preset {
    /// Every setting, fault, remedy and slip
    #[default]
    All,
}

impl Preset {
    /// The life of a seed.
    #[must_use]
    pub fn life(self, seed: u64) -> Life {
        match self {
            Self::All => generate::life(seed),
        }
    }
}
