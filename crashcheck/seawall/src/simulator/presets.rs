//! Named ways of drawing lives, each of which concentrates on one feature.

use clap::ValueEnum;
use serde::Serialize;

use super::generate;
use super::life::Life;

pub(crate) mod backup;
mod crashes;
mod degraded;
mod dense;
mod episodes;
pub(crate) mod mirror;
mod scenarios;
mod transfer;
mod work;

pub use scenarios::parse_scenario;

/// Which lives a search draws.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ValueEnum, strum::Display)]
#[strum(serialize_all = "kebab-case")]
#[serde(rename_all = "kebab-case")]
pub enum Preset {
    /// Every setting, fault, remedy and slip
    #[default]
    All,
    /// Short lives with several media faults or slips
    Dense,
    /// Short lives in which an intact store meets one episode of related steps
    Episodes,
    /// Crashes and failed calls among batches in flight, and then one bad sector
    Crashes,
    /// Every crash state, failing call, corrupt sector and wrong member of a mirror, in rounds of 127 lives
    Mirror,
    /// Damage on one member of a mirror while the other is out of service
    Degraded,
    /// Backups under crashes, errors, corruption and writes; pinned segments; copies made file by file
    Backup,
    /// Snapshots over a lossy network, with every crash state of both stores
    Transfer,
    /// Mixed features with held handles, an overlapping reader and budgets of bytes
    Scenarios,
}

impl Preset {
    /// The life of a seed.
    #[must_use]
    pub fn life(self, seed: u64) -> Life {
        match self {
            Self::All => generate::life(seed),
            Self::Dense => dense::life(seed),
            Self::Episodes => episodes::life(seed),
            Self::Crashes => crashes::life(seed),
            Self::Degraded => degraded::life(seed),
            Self::Scenarios => scenarios::life(seed),
            Self::Transfer => transfer::life(seed),
            Self::Mirror | Self::Backup => {
                let lives = self.round(0).len() as u64;
                self.round(seed / lives).swap_remove((seed % lives) as usize)
            }
        }
    }

    /// Consecutive seeds form rounds of equal length, each of which has all of the preset's probes.
    fn round(self, number: u64) -> Vec<Life> {
        match self {
            Self::Mirror => mirror::round(number),
            Self::Backup => {
                backup::round(number).into_iter().chain(backup::mixed_copies(number, 200)).collect()
            }
            _ => vec![self.life(number)],
        }
    }

    /// The lives of `count` consecutive rounds. Each seed has other rounds.
    pub fn rounds(self, seed: u64, count: u64) -> impl Iterator<Item = Life> {
        round_numbers(seed, count).flat_map(move |number| self.round(number))
    }
}

/// The numbers of a seed's rounds. They start at a multiple of `count`, so that their samples complement each other.
pub(crate) fn round_numbers(seed: u64, count: u64) -> std::ops::Range<u64> {
    let first = seed % (1 << 32) * count;
    first..first + count
}
