//! The result model of every benchmark, the runner that fills it, and its file format.
//!
//! A [`Case`] is one workload on one volume. It has a [`Series`] for each engine, and a series has the named
//! [`Figures`] of each round. All series of a case have the same rounds, so ratios are paired by round.
//! A results file has one case on each line, as JSON.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::environment::Environment;
use crate::sample::Latencies;
use crate::stats::{Estimate, median};

/// Acknowledged entries per second.
pub const THROUGHPUT: &str = "entries_per_second";
/// The median latency.
pub const P50: &str = "p50_us";
/// The 99th percentile of latency.
pub const P99: &str = "p99_us";
/// Bytes that the block device received for each byte of payload.
pub const DEVICE_BYTES: &str = "device_bytes";
/// Bytes that the kernel charged to the process for each byte of payload.
pub const CHARGED_BYTES: &str = "charged_bytes";
/// The largest disk use that was seen.
pub const PEAK_MIB: &str = "peak_mib";
/// The time of a single task, in milliseconds.
pub const TIME: &str = "time_ms";
/// How often the device's cache was flushed during that task.
pub const FLUSHES: &str = "device_flushes";
/// The peak resident memory of a process.
pub const MEMORY_MIB: &str = "memory_mib";
/// The rate of a transfer divided by the bandwidth of its link.
pub const LINK_SHARE: &str = "link_share";
/// The CPU time of all threads for each acknowledged batch.
pub const CPU: &str = "cpu_us";

/// The figures of one measurement, by name.
pub type Figures = BTreeMap<String, f64>;

/// Collects figures. A value that is not finite was not measured, and is left out.
pub fn figures<'a>(named: impl IntoIterator<Item = (&'a str, f64)>) -> Figures {
    named
        .into_iter()
        .filter(|(_, value)| value.is_finite())
        .map(|(name, value)| (name.into(), value))
        .collect()
}

/// Measures every engine once per round, and rotates the order between rounds. `measure` gets the engine's position.
pub fn paired(
    rounds: u32,
    engines: &[impl AsRef<str>],
    mut measure: impl FnMut(usize) -> anyhow::Result<Figures>,
) -> anyhow::Result<Vec<Series>> {
    let mut all: Vec<_> =
        engines.iter().map(|engine| Series { engine: engine.as_ref().into(), ..Series::default() }).collect();
    for round in 0..usize::try_from(rounds)? {
        for at in (0..engines.len()).map(|turn| (round + turn) % engines.len()) {
            let figures = measure(at).with_context(|| format!("measuring {}", all[at].engine))?;
            all[at].rounds.push(figures);
        }
    }
    Ok(all)
}

/// Measures one thing in every round.
pub fn repeated(rounds: u32, mut measure: impl FnMut() -> anyhow::Result<Figures>) -> anyhow::Result<Series> {
    Ok(paired(rounds, &["seawall"], |_| measure())?.remove(0))
}

/// The rounds of one engine on one workload.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Series {
    /// The engine, or the variant of the workload.
    pub engine: String,
    /// One element for each round.
    pub rounds: Vec<Figures>,
    /// The latencies of all rounds, if the preset plots them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latencies: Option<Latencies>,
    /// What the preset recorded once, outside the rounds.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub details: Value,
}

impl Series {
    fn values(&self, figure: &str) -> Option<Vec<f64>> {
        let values: Option<Vec<f64>> = self.rounds.iter().map(|round| round.get(figure).copied()).collect();
        values.filter(|values| !values.is_empty())
    }

    /// The median of a figure, or `None` if a round lacks it.
    #[must_use]
    pub fn median(&self, figure: &str) -> Option<f64> {
        Some(median(&self.values(figure)?))
    }

    /// Like [`Series::median`], with its interval.
    #[must_use]
    pub fn estimate(&self, figure: &str) -> Option<Estimate> {
        Some(Estimate::of(&self.values(figure)?))
    }

    /// This engine's figure divided by the other's in the same round.
    #[must_use]
    pub fn ratio(&self, other: &Self, figure: &str) -> Option<Estimate> {
        Some(Estimate::of_ratios(&self.values(figure)?, &other.values(figure)?))
    }

    /// Adds the median of every figure to a JSON object.
    #[must_use]
    pub fn row(&self, mut object: Value) -> Value {
        for figure in self.rounds.iter().flat_map(Figures::keys) {
            object[figure] = self.median(figure).into();
        }
        object
    }
}

/// One workload on one volume.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Case {
    /// The workload's name on the command line.
    pub name: String,
    /// The workload's name in tables.
    pub title: String,
    /// The machine and the volume.
    pub environment: Environment,
    /// The duration of one measurement.
    pub seconds: f64,
    /// The versions of other projects' programs and packages.
    pub versions: BTreeMap<String, String>,
    /// Sentences about conditions that applied to every engine.
    pub notes: Vec<String>,
    /// The engines. The first is compared with the others.
    pub series: Vec<Series>,
}

impl Case {
    /// A case that was just measured in `dir`.
    pub fn new(
        dir: &Path,
        [name, title]: [&str; 2],
        seconds: f64,
        series: Vec<Series>,
    ) -> anyhow::Result<Self> {
        Ok(Self::of_series(Environment::of(dir)?, [name, title], seconds, series))
    }

    /// A case without versions or notes.
    #[must_use]
    pub fn of_series(
        environment: Environment,
        [name, title]: [&str; 2],
        seconds: f64,
        series: Vec<Series>,
    ) -> Self {
        let (versions, notes) = (BTreeMap::new(), Vec::new());
        Self { name: name.into(), title: title.into(), environment, seconds, versions, notes, series }
    }

    /// The series of an engine.
    #[must_use]
    pub fn of(&self, engine: &str) -> Option<&Series> {
        self.series.iter().find(|series| series.engine == engine)
    }

    /// The first engine's figure divided by the second's in the same round.
    #[must_use]
    pub fn ratio(&self, [ours, theirs]: [&str; 2], figure: &str) -> Option<Estimate> {
        self.of(ours)?.ratio(self.of(theirs)?, figure)
    }

    /// The number of rounds.
    #[must_use]
    pub fn rounds(&self) -> usize {
        self.series.first().map_or(0, |series| series.rounds.len())
    }
}

/// Reads a results file.
pub fn read(path: &Path) -> anyhow::Result<Vec<Case>> {
    let text = std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?;
    let cases: Option<Vec<Case>> = text.lines().map(|line| serde_json::from_str(line).ok()).collect();
    let cases = cases.filter(|cases| !cases.is_empty() && cases.iter().all(|case| case.rounds() > 0));
    cases.with_context(|| format!("{} is not a results file of `targets --keep`", path.display()))
}

/// Replaces a results file atomically, since it also holds the results of earlier runs.
pub fn write(path: &Path, cases: &[Case]) -> anyhow::Result<()> {
    let lines = cases.iter().map(|case| Ok(serde_json::to_string(case)? + "\n"));
    let text = lines.collect::<anyhow::Result<String>>()?;
    let new = path.with_added_extension("new");
    let replace = || {
        std::fs::write(&new, text)?;
        std::fs::File::open(&new)?.sync_all()?;
        std::fs::rename(&new, path)
    };
    replace().with_context(|| format!("writing {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_rotates_and_ratios_are_paired_by_round() {
        let mut order = Vec::new();
        let series = paired(3, &["a", "b", "c"], |at| {
            let round = order.len() / 3;
            order.push(at);
            Ok(figures([(THROUGHPUT, ((1 + at) * (1 + 9 * round)) as f64), (P99, f64::NAN)]))
        });
        assert_eq!(order, [0, 1, 2, 1, 2, 0, 2, 0, 1]);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("results");
        write(&path, &[Case::new(dir.path(), ["w", "w"], 1.0, series.unwrap()).unwrap()]).unwrap();
        let case = &read(&path).unwrap()[0];
        assert_eq!(case.ratio(["a", "b"], THROUGHPUT).unwrap().to_string(), "0.50");
        assert!(case.ratio(["a", "b"], P99).is_none() && case.ratio(["a", "d"], THROUGHPUT).is_none());
    }
}
