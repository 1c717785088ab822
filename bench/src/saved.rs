//! The JSON files that `compare --keep` and the cluster benchmark's `--keep` save. Their layouts are released, so they
//! are converted from and to [`Case`].

use std::path::Path;

use anyhow::Context;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::environment::Environment;
use crate::results::{Case, DEVICE_BYTES, Figures, P50, P99, Series, THROUGHPUT, figures};
use crate::sample::Latencies;
use crate::stats::Estimate;
use crate::workload::Workload;

/// Reads a JSON file that `origin` is expected to have saved.
pub fn read<T: DeserializeOwned>(path: &Path, origin: &str) -> anyhow::Result<T> {
    let bytes = std::fs::read(path).with_context(|| format!("reading {}", path.display()))?;
    serde_json::from_slice(&bytes)
        .with_context(|| format!("{} is not a results file of {origin}", path.display()))
}

/// Writes a JSON file.
pub fn write(path: &Path, value: &impl Serialize) -> anyhow::Result<()> {
    std::fs::write(path, serde_json::to_string(value)? + "\n")
        .with_context(|| format!("writing {}", path.display()))
}

/// One engine on one workload of `compare`.
#[derive(Serialize, Deserialize)]
pub struct Record {
    workload: String,
    engine: String,
    /// The acknowledgements and seconds of each round.
    rounds: Vec<(u64, f64)>,
    latencies: Latencies,
    /// The acknowledgements and sync calls of a separate, traced run.
    counted: Option<(u64, Value)>,
}

impl Record {
    /// The records of all engines in a case.
    pub fn of(case: &Case) -> anyhow::Result<Vec<Self>> {
        let entries = Workload::parse(&case.name)?.batch_entries() as f64;
        let round = |f: &Figures| ((f[THROUGHPUT] * f["seconds"] / entries).round() as u64, f["seconds"]);
        let record = |Series { engine, rounds, latencies, details }: &Series| Self {
            workload: case.name.clone(),
            engine: engine.clone(),
            rounds: rounds.iter().map(round).collect(),
            latencies: latencies.clone().unwrap_or_default(),
            counted: details["acks"].as_u64().map(|acks| (acks, details["syncs"].clone())),
        };
        Ok(case.series.iter().map(record).collect())
    }

    /// One case for each workload. `details` converts the counted acknowledgements and sync calls.
    pub fn cases(
        records: &[Self],
        environment: &Environment,
        seconds: f64,
        details: impl Fn(u64, &Value) -> anyhow::Result<Value>,
    ) -> anyhow::Result<Vec<Case>> {
        let case = |records: &[Self]| {
            let workload = Workload::parse(&records[0].workload)?;
            let round = |&(acks, seconds): &(u64, f64)| {
                figures([
                    ("seconds", seconds),
                    (THROUGHPUT, acks as f64 * workload.batch_entries() as f64 / seconds),
                ])
            };
            let series = records.iter().map(|record| {
                Ok(Series {
                    engine: record.engine.clone(),
                    rounds: record.rounds.iter().map(round).collect(),
                    latencies: Some(record.latencies.clone()),
                    details: record
                        .counted
                        .as_ref()
                        .map_or(Ok(Value::Null), |(acks, syncs)| details(*acks, syncs))?,
                })
            });
            let series = series.collect::<anyhow::Result<_>>()?;
            Ok(Case::of_series(environment.clone(), [workload.name, workload.title], seconds, series))
        };
        records.chunk_by(|a, b| a.workload == b.workload).map(case).collect()
    }
}

/// One store in one cluster.
#[derive(Serialize, Deserialize)]
pub struct ClusterLine {
    /// The Raft framework's name and version.
    pub framework: String,
    /// The number of concurrent clients.
    pub clients: usize,
    /// The store's name.
    pub store: String,
    /// The store's version.
    pub version: String,
    medians: Figures,
    /// The throughput, p50 and p99 of seawall, each as a ratio to this store's.
    pub ratios: [Estimate; 3],
    #[serde(default)]
    rounds: Vec<Figures>,
}

impl ClusterLine {
    /// The lines of all stores in a case, whose writes have `entry_bytes` each.
    pub fn of(case: &Case, framework: &str, clients: usize, entry_bytes: usize) -> Option<Vec<Self>> {
        let sample = |figure: &dyn Fn(&str) -> Option<f64>| {
            let names = [("writes_per_second", THROUGHPUT), ("p50_micros", P50), ("p99_micros", P99)];
            let named = names.into_iter().chain([("switches", "switches"), ("flushes", "flushes")]);
            let bytes = figure(DEVICE_BYTES).map(|bytes| ("bytes", bytes * entry_bytes as f64));
            figures(named.filter_map(|(key, name)| Some((key, figure(name)?))).chain(bytes))
        };
        let line = |series: &Series| {
            let [throughput, p50, p99] =
                [THROUGHPUT, P50, P99].map(|figure| case.series[0].ratio(series, figure));
            Some(Self {
                framework: framework.into(),
                clients,
                store: series.engine.clone(),
                version: case.versions.get(&series.engine)?.clone(),
                medians: sample(&|name| series.median(name)),
                ratios: [throughput?, p50?, p99?],
                rounds: series.rounds.iter().map(|round| sample(&|name| round.get(name).copied())).collect(),
            })
        };
        case.series.iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_cluster_line_has_the_released_keys() {
        let series = |engine: &str, rate| {
            let round = figures([
                (THROUGHPUT, rate),
                (P50, 1.0),
                (P99, 2.0),
                ("switches", 3.0),
                ("flushes", 4.0),
                (DEVICE_BYTES, 5.0),
            ]);
            Series { engine: engine.into(), rounds: vec![round], ..Series::default() }
        };
        let mut case =
            Case::new(&std::env::temp_dir(), ["", ""], 1.0, vec![series("a", 6.0), series("b", 3.0)])
                .unwrap();
        case.versions.extend(["a", "b"].map(|store| (store.into(), "1.0".into())));
        let line = serde_json::to_value(&ClusterLine::of(&case, "raft 0.7", 64, 10).unwrap()[1]).unwrap();
        let sample = json!({ "writes_per_second": 3.0, "p50_micros": 1.0, "p99_micros": 2.0, "switches": 3.0, "flushes": 4.0, "bytes": 50.0 });
        assert_eq!((&line["medians"], &line["rounds"][0]), (&sample, &sample));
        assert_eq!((&line["store"], &line["ratios"][0]["median"]), (&json!("b"), &json!(2.0)));
    }
}
