//! The results of `compare`: their JSON format and their table.
//!
//! Each record keeps the rate of every round, so that ratios can be paired by round. An engine that acknowledged a
//! single writer without a sync is listed separately, because its writes were not durable.

use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use seawall_bench::sample::{Latencies, Sample};
use seawall_bench::workload::{Shape, Workload};
use serde::{Deserialize, Serialize};

use crate::engines::RAW;
use crate::environment::Environment;
use crate::syncs::Syncs;
use seawall_bench::stats::{Estimate, median};

#[derive(Serialize, Deserialize)]
pub(crate) struct Results {
    pub(crate) environment: Environment,
    pub(crate) rounds: u32,
    pub(crate) milliseconds: u64,
    #[serde(default)]
    pub(crate) conditions: Conditions,
    #[serde(default)]
    pub(crate) left_out: Vec<LeftOut>,
    /// Version and settings of each engine, and what it does not do.
    #[serde(default)]
    pub(crate) engines: Vec<String>,
    pub(crate) records: Vec<Record>,
}

/// Conditions that applied to every engine.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Conditions {
    /// The delay added to each sync.
    pub(crate) slow_us: Option<u32>,
    /// Whether another thread loaded the disk.
    pub(crate) neighbour: bool,
    /// Whether other threads loaded every CPU.
    #[serde(default)]
    pub(crate) busy: bool,
    pub(crate) warm_up_ms: Option<u64>,
}

/// An engine that was not measured.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LeftOut {
    pub(crate) engine: String,
    /// The workload, if not all.
    pub(crate) workload: Option<String>,
    pub(crate) why: String,
}

impl fmt::Display for LeftOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let on = self.workload.as_ref().map_or(String::new(), |workload| format!(" on {workload}"));
        write!(f, "{} was skipped{on}: {}", self.engine, self.why)
    }
}

/// One engine on one workload.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) workload: String,
    pub(crate) engine: String,
    /// Acknowledgements and seconds of each round.
    rounds: Vec<(u64, f64)>,
    pub(crate) latencies: Latencies,
    /// Acknowledgements and sync calls of a separate, traced run; `None` without ptrace.
    counted: Option<(u64, Syncs)>,
}

/// Summary statistics of one [`Record`].
#[derive(Debug, Serialize)]
pub(crate) struct Row {
    pub(crate) workload: String,
    pub(crate) engine: String,
    /// The median of the rounds' ratios.
    pub(crate) ratio_to_raw: f64,
    /// The 95 % bootstrap interval.
    pub(crate) ratio_low: f64,
    pub(crate) ratio_high: f64,
    /// Medians of the rounds.
    acks_per_second: f64,
    pub(crate) entries_per_second: f64,
    /// Over all rounds.
    p50_us: f64,
    pub(crate) p99_us: f64,
    p999_us: f64,
    max_us: f64,
    /// Calls that make bytes durable for each acknowledgement; `None` where ptrace is not allowed.
    syncs_per_ack: Option<f64>,
    syncs: Option<Syncs>,
    /// Whether the engine synced for each acknowledgement of a lone caller.
    pub(crate) synced: bool,
}

impl Record {
    pub(crate) fn new(
        workload: &Workload,
        engine: &str,
        rounds: &[Sample],
        counted: Option<(u64, Syncs)>,
    ) -> Self {
        let mut latencies = Latencies::default();
        rounds.iter().for_each(|sample| latencies.add(&sample.latencies));
        Self {
            workload: workload.name.to_owned(),
            engine: engine.to_owned(),
            rounds: rounds.iter().map(|sample| (sample.acks, sample.seconds)).collect(),
            latencies,
            counted,
        }
    }

    /// The rate of each round.
    pub(crate) fn rates(&self) -> Vec<f64> {
        self.rounds.iter().map(|(acks, seconds)| *acks as f64 / seconds).collect()
    }

    fn syncs_per_ack(&self) -> Option<f64> {
        self.counted.as_ref().map(|(acks, syncs)| syncs.durable() as f64 / *acks as f64)
    }
}

impl Results {
    pub(crate) fn read(path: &Path) -> anyhow::Result<Self> {
        let text = std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?;
        serde_json::from_str(&text)
            .with_context(|| format!("{} is not a results file of `compare --keep`", path.display()))
    }

    pub(crate) fn write(&self, path: &PathBuf) -> anyhow::Result<()> {
        std::fs::write(path, serde_json::to_string(self)?)
            .with_context(|| format!("writing {}", path.display()))
    }

    pub(crate) fn rows(&self) -> anyhow::Result<Vec<Row>> {
        self.records.iter().map(|record| self.row(record)).collect()
    }

    pub(crate) fn record(&self, workload: &str, engine: &str) -> Option<&Record> {
        self.records.iter().find(|r| r.workload == workload && r.engine == engine)
    }

    fn row(&self, record: &Record) -> anyhow::Result<Row> {
        let raw = self.record(&record.workload, RAW).context("the results lack the raw baseline")?.rates();
        let workload = Workload::parse(&record.workload)?;
        let rates = record.rates();
        let (ratio, rate, all) = (Estimate::of_ratios(&rates, &raw), median(&rates), &record.latencies);
        Ok(Row {
            workload: record.workload.clone(),
            engine: record.engine.clone(),
            ratio_to_raw: ratio.median,
            ratio_low: ratio.low,
            ratio_high: ratio.high,
            acks_per_second: rate,
            entries_per_second: rate * workload.batch_entries() as f64,
            p50_us: all.quantile_us(0.5),
            p99_us: all.quantile_us(0.99),
            p999_us: all.quantile_us(0.999),
            max_us: all.max_us(),
            syncs_per_ack: record.syncs_per_ack(),
            syncs: record.counted.as_ref().map(|(_, syncs)| syncs.clone()),
            synced: self.synced(&record.engine),
        })
    }

    /// False if a single-writer workload shows an acknowledgement without a sync.
    fn synced(&self, engine: &str) -> bool {
        let alone = |r: &&Record| Workload::named(&r.workload).is_some_and(|w| w.shape == Shape::Callers(1));
        let own = self.records.iter().filter(|r| r.engine == engine).filter(alone);
        own.filter_map(Record::syncs_per_ack).all(|syncs| syncs > 0.99)
    }
}

const HEAD: &str = "\
| workload | engine | ratio to raw | 95 % | entries/s | p50 us | p99 us | p99.9 us | max us | syncs/ack |
|---|---|---:|---|---:|---:|---:|---:|---:|---:|";

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { workload, engine, ratio_to_raw, ratio_low, ratio_high, .. } = self;
        let workload = Workload::named(workload).map_or(workload.as_str(), |w| w.label);
        let syncs = self.syncs_per_ack.map_or_else(|| "not measured".to_owned(), |n| format!("{n:.3}"));
        write!(
            f,
            "| {workload} | {engine} | {ratio_to_raw:.2} | {ratio_low:.2} to {ratio_high:.2} | {:.0} | {:.0} | {:.0} | {:.0} | {:.0} | {syncs} |",
            self.entries_per_second, self.p50_us, self.p99_us, self.p999_us, self.max_us
        )
    }
}

/// Formats the results as Markdown.
pub(crate) struct Table<'a>(pub(crate) &'a Results, pub(crate) &'a [Row]);

impl fmt::Display for Table<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(Results { environment, rounds, milliseconds, conditions, left_out, engines, .. }, rows) =
            self;
        writeln!(f, "{environment}, {rounds} rounds of {milliseconds} ms")?;
        if let Some(milliseconds) = conditions.warm_up_ms {
            writeln!(f, "Each engine warmed up for {milliseconds} ms.")?;
        }
        if let Some(micros) = conditions.slow_us {
            writeln!(f, "Each sync took {micros} microseconds longer (strace).")?;
        }
        if conditions.neighbour {
            writeln!(f, "Another thread continuously wrote and synced 1 MiB blocks on the same disk.")?;
        }
        if conditions.busy {
            writeln!(f, "One spinning thread per CPU competed with the engines.")?;
        }
        left_out.iter().try_for_each(|left| writeln!(f, "{left}."))?;
        writeln!(f)?;
        let (synced, apart): (Vec<&Row>, Vec<&Row>) = rows.iter().partition(|row| row.synced);
        writeln!(f, "{HEAD}")?;
        synced.iter().try_for_each(|row| writeln!(f, "{row}"))?;
        if !apart.is_empty() {
            writeln!(f, "\nNot comparable: acknowledged without a sync.\n\n{HEAD}")?;
            apart.iter().try_for_each(|row| writeln!(f, "{row}"))?;
        }
        writeln!(f)?;
        engines.iter().try_for_each(|engine| writeln!(f, "- {engine}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(workload: &str, engine: &str, acks: u64, syncs: u64) -> Record {
        let counted = Some((acks, Syncs { fdatasync: syncs, ..Syncs::default() }));
        let latencies = Latencies::try_from(vec![(100_000, acks)]).expect("within bounds");
        Record {
            workload: workload.to_owned(),
            engine: engine.to_owned(),
            rounds: vec![(acks, 1.0); 3],
            latencies,
            counted,
        }
    }

    #[test]
    fn an_engine_that_does_not_sync_is_listed_separately() {
        let environment = Environment::of(&std::env::temp_dir()).expect("Linux provides these details");
        let records = vec![
            record("W1-256", RAW, 100, 100),
            record("W2", RAW, 1000, 20),
            record("W1-256", "honest", 50, 50),
            record("W2", "honest", 500, 10),
            record("W1-256", "quick", 200, 0),
            record("W2", "quick", 2000, 20),
        ];
        let (conditions, left_out, engines) = Default::default();
        let results =
            Results { environment, rounds: 3, milliseconds: 1000, conditions, left_out, engines, records };
        let rows = results.rows().expect("raw is there");
        let ratios: Vec<f64> = rows.iter().map(|row| row.ratio_to_raw).collect();
        assert_eq!(
            ratios.iter().map(|r| format!("{r:.1}")).collect::<Vec<_>>(),
            ["1.0", "1.0", "0.5", "0.5", "2.0", "2.0"]
        );
        let page = Table(&results, &rows).to_string();
        let (synced, apart) = page.split_once("Not comparable").expect("one does not sync");
        assert!(synced.contains("| 64-writers | honest |") && !synced.contains("quick"), "{page}");
        assert!(apart.contains("| 1-writer | quick |") && apart.contains("| 64-writers | quick |"), "{page}");
    }
}
