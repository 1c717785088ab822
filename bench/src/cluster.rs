//! What `bench/cluster` measured, as it is kept for the plots.
//!
//! I own the form of that file, and how it is printed. I measure nothing.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::stats::{Estimate, median};

/// What a run of a cluster came to.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Sample {
    /// Writes that were acknowledged.
    pub writes_per_second: f64,
    /// The median of their latencies.
    pub p50_micros: f64,
    /// Their 99th percentile.
    pub p99_micros: f64,
    /// How often a thread of any node went to sleep, for each write.
    pub switches: f64,
    /// Flushes that the device got, for each write.
    pub flushes: f64,
    /// Bytes that it got, for each write.
    pub bytes: f64,
}

/// A store under a framework and a load.
#[derive(Debug, Serialize, Deserialize)]
pub struct Line {
    /// Its name and version.
    pub framework: String,
    /// How many wrote at once.
    pub clients: usize,
    /// Its name.
    pub store: String,
    /// Its version.
    pub version: String,
    /// The median of each figure over the rounds.
    pub medians: Sample,
    /// Writes, p50 and p99 of seawall, each as a ratio to this store's in the same round.
    pub ratios: [Estimate; 3],
}

/// What stands above the lines.
pub const HEAD: &str = "\
| framework | clients | store | writes/s | p50 us | p99 us | switches | flushes | bytes | seawall's writes | its p50 | its p99 |
|---|---:|---|---:|---:|---:|---:|---:|---:|---|---|---|";

impl Sample {
    /// The median of each figure.
    #[must_use]
    pub fn medians(rounds: &[Self]) -> Self {
        let of = |figure: fn(&Self) -> f64| median(&rounds.iter().map(figure).collect::<Vec<_>>());
        Self {
            writes_per_second: of(|s| s.writes_per_second),
            p50_micros: of(|s| s.p50_micros),
            p99_micros: of(|s| s.p99_micros),
            switches: of(|s| s.switches),
            flushes: of(|s| s.flushes),
            bytes: of(|s| s.bytes),
        }
    }

    /// As [`Line::ratios`].
    #[must_use]
    pub fn ratios(rounds: &[Self], to: &[Self]) -> [Estimate; 3] {
        let figures: [fn(&Self) -> f64; 3] = [|s| s.writes_per_second, |s| s.p50_micros, |s| s.p99_micros];
        figures.map(|of| Estimate::of(&rounds.iter().zip(to).map(|(a, b)| of(a) / of(b)).collect::<Vec<_>>()))
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { framework, clients, store, version, medians, ratios } = self;
        let Sample { writes_per_second, p50_micros, p99_micros, switches, flushes, bytes } = medians;
        write!(
            f,
            "| {framework} | {clients} | {store} {version} | {writes_per_second:.0} | {p50_micros:.0} | "
        )?;
        write!(f, "{p99_micros:.0} | {switches:.2} | {flushes:.2} | {bytes:.0} |")?;
        ratios.iter().try_for_each(|Estimate { median, low, high }| {
            write!(f, " {median:.2} ({low:.2} to {high:.2}) |")
        })
    }
}
