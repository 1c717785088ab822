//! The results of `bench/cluster`: their JSON format and their table.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::stats::{Estimate, median};

/// The measurements of one cluster run.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Sample {
    /// Acknowledged writes per second.
    pub writes_per_second: f64,
    /// Median write latency.
    pub p50_micros: f64,
    /// 99th percentile of write latency.
    pub p99_micros: f64,
    /// Voluntary context switches per write, over all nodes.
    pub switches: f64,
    /// Device cache flushes per write.
    pub flushes: f64,
    /// Bytes written to the device per write.
    pub bytes: f64,
}

/// The results for one combination of framework, client count and store.
#[derive(Debug, Serialize, Deserialize)]
pub struct Line {
    /// The Raft framework's name and version.
    pub framework: String,
    /// The number of concurrent clients.
    pub clients: usize,
    /// The store's name.
    pub store: String,
    /// The store's version.
    pub version: String,
    /// The median of each figure over the rounds.
    pub medians: Sample,
    /// Writes, p50 and p99 of seawall, each as a ratio to this store's in the same round.
    pub ratios: [Estimate; 3],
    /// The figures of each round.
    #[serde(default)]
    pub rounds: Vec<Sample>,
}

/// The table's header.
pub const HEAD: &str = "\
| framework | clients | store | writes/s | p50 us | p99 us | switches | flushes | bytes | throughput ratio | p50 ratio | p99 ratio |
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
        let Self { framework, clients, store, version, medians, ratios, .. } = self;
        let Sample { writes_per_second, p50_micros, p99_micros, switches, flushes, bytes } = medians;
        write!(
            f,
            "| {framework} | {clients} | {store} {version} | {writes_per_second:.0} | {p50_micros:.0} | "
        )?;
        write!(f, "{p99_micros:.0} | {switches:.2} | {flushes:.2} | {bytes:.0} |")?;
        if store == "seawall" {
            return f.write_str(" | | |");
        }
        ratios.iter().try_for_each(|Estimate { median, low, high }| {
            write!(f, " {median:.2} ({low:.2} to {high:.2}) |")
        })
    }
}
