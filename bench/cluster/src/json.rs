//! The output of `--json`, in the layout of release 948f855. It covers openraft, and its ratios divide a store's figure by seawall's.

use anyhow::{Context, Result};
use seawall_bench::results::{Case, Figures, P50, P99, Series, THROUGHPUT};
use seawall_bench::stats::median;
use serde_json::{Value, json};

use crate::measure::Load;

/// The median, least and greatest ratio to seawall in the same round.
fn ratio(series: &Series, seawall: &Series, figure: &str) -> [f64; 3] {
    let pairs = series.rounds.iter().zip(&seawall.rounds);
    let ratios: Vec<f64> = pairs.map(|(own, other)| own[figure] / other[figure]).collect();
    let least = ratios.iter().copied().fold(f64::INFINITY, f64::min);
    [median(&ratios), least, ratios.iter().copied().fold(0.0, f64::max)]
}

/// One line for each store of a case.
pub(crate) fn lines(case: &Case, load: Load) -> Result<Vec<Value>> {
    let sample = |round: &Figures| json!({ "writes_per_second": round[THROUGHPUT], "p50_micros": round[P50] as u64, "p99_micros": round[P99] as u64 });
    let line = |series: &Series| {
        Some(json!({
            "store": series.engine,
            "version": case.versions.get(&series.engine)?,
            "load": { "clients": load.clients, "bytes": load.bytes, "seconds": load.seconds },
            "writes_per_second": series.median(THROUGHPUT)?,
            "p50_micros": series.median(P50)?,
            "p99_micros": series.median(P99)?,
            "throughput_ratio": ratio(series, &case.series[0], THROUGHPUT),
            "p50_ratio": ratio(series, &case.series[0], P50),
            "p99_ratio": ratio(series, &case.series[0], P99),
            "samples": series.rounds.iter().map(sample).collect::<Vec<_>>(),
        }))
    };
    case.series.iter().map(line).collect::<Option<_>>().context("a round lacks a figure")
}
