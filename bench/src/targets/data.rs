//! The raw results of `targets`: every figure of every round, in one JSON file for each part.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::ValueEnum;
use seawall_bench::stats::{Estimate, median};
use serde::{Deserialize, Serialize};

use crate::environment::Environment;

/// A group of measurements that is run and stored as a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Part {
    /// The first writes to a new store.
    NewStore,
    /// JSON and random payloads with compression, also on a disk with limited bandwidth.
    Compression,
    /// The size of an idle store.
    Idle,
    /// Random reads.
    Reads,
    /// Appends to a store that is warmed up and compacted.
    Steady,
    /// Three-node Raft clusters.
    Cluster,
    /// The steady state, compared with an earlier build.
    Earlier,
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no part is hidden").get_name())
    }
}

impl Part {
    fn file(self, dir: &Path) -> PathBuf {
        dir.join(format!("{self}.json"))
    }
}

/// What a number measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Figure {
    EntriesPerSecond,
    P50Micros,
    P99Micros,
    /// Bytes that the device received for each payload byte.
    DeviceBytes,
    /// Bytes that were charged to the process for each payload byte.
    ChargedBytes,
    CreationMillis,
    /// Disk use right after the writes.
    WrittenMib,
    /// Disk use after the idle time.
    IdleMib,
    IdleSeconds,
}

/// The rounds of one engine on one workload.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Series {
    pub(crate) workload: String,
    pub(crate) engine: String,
    /// One element for each round. A figure that could not be measured is absent.
    rounds: Vec<BTreeMap<Figure, f64>>,
}

/// The results of one part.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measured {
    pub(crate) environment: Environment,
    /// The value of `--seconds`.
    pub(crate) seconds: f64,
    /// The versions of other projects' packages.
    pub(crate) versions: BTreeMap<String, String>,
    /// Sentences for the report, such as why something was not measured.
    pub(crate) notes: Vec<String>,
    pub(crate) series: Vec<Series>,
}

impl Series {
    /// The figure in each round, or `None` if a round lacks it.
    pub(crate) fn values(&self, figure: Figure) -> Option<Vec<f64>> {
        let values: Option<Vec<f64>> = self.rounds.iter().map(|round| round.get(&figure).copied()).collect();
        values.filter(|values| !values.is_empty())
    }

    pub(crate) fn median(&self, figure: Figure) -> Option<f64> {
        Some(median(&self.values(figure)?))
    }

    pub(crate) fn rounds(&self) -> usize {
        self.rounds.len()
    }
}

impl Measured {
    pub(crate) fn new(environment: Environment, seconds: f64) -> Self {
        Self { environment, seconds, versions: BTreeMap::new(), notes: Vec::new(), series: Vec::new() }
    }

    /// Adds a round to a series. Values that are not finite are left out.
    pub(crate) fn record(&mut self, workload: &str, engine: &str, figures: &[(Figure, f64)]) {
        let round = figures.iter().copied().filter(|(_, value)| value.is_finite()).collect();
        match self.series.iter_mut().find(|s| s.workload == workload && s.engine == engine) {
            Some(series) => series.rounds.push(round),
            None => self.series.push(Series {
                workload: workload.into(),
                engine: engine.into(),
                rounds: vec![round],
            }),
        }
        let peer = crate::engines::ENGINES.iter().find(|e| e.name == engine).and_then(|e| e.locked_package());
        self.versions.extend(peer.map(|(package, version)| (package.to_owned(), version.to_owned())));
    }

    pub(crate) fn write(&self, dir: &Path, part: Part) -> anyhow::Result<()> {
        let path = part.file(dir);
        std::fs::write(&path, serde_json::to_string(self)? + "\n")
            .with_context(|| format!("writing {}", path.display()))
    }
}

/// The parts that were measured.
#[derive(Debug, Default)]
pub(crate) struct Run(pub(crate) BTreeMap<Part, Measured>);

impl Run {
    /// Reads the parts that a directory has.
    pub(crate) fn read(dir: &Path) -> anyhow::Result<Self> {
        let mut run = Self::default();
        for &part in Part::value_variants() {
            let path = part.file(dir);
            if path.exists() {
                let read = || anyhow::Ok(serde_json::from_slice(&std::fs::read(&path)?)?);
                run.0.insert(part, read().with_context(|| format!("reading {}", path.display()))?);
            }
        }
        Ok(run)
    }

    /// All series of a part, in the order in which they were first measured.
    pub(crate) fn all(&self, part: Part) -> impl Iterator<Item = &Series> {
        self.0.get(&part).into_iter().flat_map(|measured| &measured.series)
    }

    pub(crate) fn series(&self, part: Part, workload: &str, engine: &str) -> Option<&Series> {
        self.all(part).find(|series| series.workload == workload && series.engine == engine)
    }

    /// The first engine's figure divided by the second's in the same round.
    pub(crate) fn ratio(
        &self,
        part: Part,
        workload: &str,
        figure: Figure,
        engines: [&str; 2],
    ) -> Option<Estimate> {
        let [ours, theirs] = engines.map(|engine| self.series(part, workload, engine)?.values(figure));
        Some(Estimate::of_ratios(&ours?, &theirs?))
    }

    /// The engine with the highest median throughput among `engines`, or `None` unless all were measured.
    pub(crate) fn fastest<'a>(&self, part: Part, workload: &str, engines: &[&'a str]) -> Option<&'a str> {
        let rate =
            |&engine| Some((engine, self.series(part, workload, engine)?.median(Figure::EntriesPerSecond)?));
        let rates: Vec<(&str, f64)> = engines.iter().map(rate).collect::<Option<_>>()?;
        Some(rates.into_iter().max_by(|a, b| a.1.total_cmp(&b.1))?.0)
    }
}
