//! Measures the first writes to new stores, for `targets` and for `seawall-bench new-store`.
//!
//! Every measurement has a new process and a new directory, and no other store is open meanwhile.

use std::io::{self, Write};
use std::path::Path;

use anyhow::Context;
use seawall_bench::drive::Limit;
use seawall_bench::first_writes::Outcome;
use seawall_bench::stats::in_rounds;
use seawall_bench::workload::Workload;

use super::data::{Figure, Measured, Part, Run};
use super::setup::{Effort, Setup};
use super::tables;
use crate::child::Home;
use crate::engines::{COMPRESSED, RAW, named};
use crate::environment::Environment;
use crate::throttle::Throttle;

/// The workloads that have a target.
pub(super) const WORKLOADS: [&str; 6] =
    ["1-writer", "1-writer-4k", "64-writers", "batch", "1000-groups", BULK];
/// The workload that ends after [`BULK_BYTES`], however long they take.
pub(super) const BULK: &str = "bulk-64k";
const BULK_BYTES: u64 = 512 << 20;
/// The other projects' engines that the targets refer to.
pub(crate) const PEERS: [&str; 2] = ["raft-engine", "okaywal"];
const ENGINES: [&str; 4] = ["seawall", PEERS[0], PEERS[1], RAW];
pub(crate) const JSON: &str = "JSON batches";
pub(crate) const JSON_LIMITED: &str = "JSON batches at 125 MB/s";
const LIMITED_BYTES_PER_SECOND: u64 = 125_000_000;
const ROUNDS: u32 = 5;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Engines to measure, separated by commas; the first is compared with the others.
    #[arg(long, value_delimiter = ',', default_values = ENGINES)]
    engines: Vec<String>,
    /// Workloads, by name or by code; see `compare --help`.
    #[arg(long, value_delimiter = ',', default_values = WORKLOADS)]
    workloads: Vec<String>,
    /// Limit writes to this many MB/s (needs root and cgroup v1).
    #[arg(long, value_name = "MB_PER_SECOND", value_parser = clap::value_parser!(u32).range(1..))]
    bandwidth: Option<u32>,
    #[command(flatten)]
    effort: Effort,
}

impl Args {
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        let engines = named(&self.engines, |_| true)?;
        let workloads =
            self.workloads.iter().map(|name| Workload::parse(name)).collect::<anyhow::Result<Vec<_>>>()?;
        let features: Vec<&str> = engines.iter().filter_map(|engine| engine.peer).collect();
        let setup = Setup::new(dir, self.effort, (!features.is_empty()).then_some(&features), None)?;
        let throttle = self.bandwidth.map(|mb| Throttle::new(dir, u64::from(mb) * 1_000_000)).transpose()?;
        let mut measured = Measured::new(Environment::of(dir)?, self.effort.seconds);
        let engines: Vec<&str> = engines.iter().map(|engine| engine.name).collect();
        for workload in workloads {
            compare(&setup, (title(workload), workload), &engines, throttle.as_ref(), &mut measured)?;
        }
        let run = Run([(Part::NewStore, measured)].into());
        Ok(writeln!(io::stdout(), "{}", tables::by_engine(&run, Part::NewStore, tables::NEW_STORE))?)
    }
}

/// The name of a workload on a new store.
pub(super) fn title(workload: &Workload) -> &'static str {
    if workload.label == BULK { "512 MiB of 64 KiB entries" } else { workload.title }
}

/// Measures every engine with its default options.
pub(super) fn defaults(setup: &Setup<'_>, measured: &mut Measured) -> anyhow::Result<()> {
    for workload in WORKLOADS.map(Workload::known) {
        compare(setup, (title(workload), workload), &ENGINES, None, measured)?;
    }
    Ok(())
}

/// Measures JSON batches at the disk's full bandwidth and then at a limited one.
pub(super) fn json(setup: &Setup<'_>, measured: &mut Measured) -> anyhow::Result<()> {
    let (workload, engines) = (Workload::known("json-batch"), [COMPRESSED, "seawall", "raft-engine"]);
    compare(setup, (JSON, workload), &engines, None, measured)?;
    match Throttle::new(setup.dir, LIMITED_BYTES_PER_SECOND) {
        Ok(throttle) => compare(setup, (JSON_LIMITED, workload), &engines, Some(&throttle), measured)?,
        Err(e) => measured.notes.push(format!("The limited disk was not measured: {e:#}.")),
    }
    Ok(())
}

fn compare(
    setup: &Setup<'_>,
    (title, workload): (&str, &Workload),
    engines: &[&str],
    throttle: Option<&Throttle>,
    measured: &mut Measured,
) -> anyhow::Result<()> {
    eprintln!("new store: {title}");
    let batch_bytes = workload.batch_entries() * workload.bytes as u64;
    let limit = if workload.label == BULK {
        Limit::Batches(BULK_BYTES / batch_bytes)
    } else {
        Limit::Time(setup.scaled(1000))
    };
    in_rounds(setup.rounds(ROUNDS), &mut engines.to_vec(), |engine| {
        let (executable, name) = setup.host(engine)?;
        let home = Home::new(executable, setup.dir, &["--engine", name, "--workload", workload.name])?;
        let (mut served, ()) = home.serve("first-writes", None)?;
        throttle.map_or(Ok(()), |throttle| throttle.add(served.id()))?;
        let Outcome { creation, sample, device_bytes, charged_bytes } =
            served.ask(&limit).with_context(|| format!("{engine} on {title}"))?;
        // The baseline's counters would mostly show the zero-filling of its file.
        let per_byte = |bytes: Option<f64>| {
            bytes.filter(|_| !engine.starts_with(RAW)).unwrap_or(f64::NAN)
                / (sample.acks * batch_bytes) as f64
        };
        let mut figures = super::steady::figures(workload, &sample);
        figures.extend([
            (Figure::DeviceBytes, per_byte(device_bytes)),
            (Figure::ChargedBytes, per_byte(charged_bytes)),
            (Figure::CreationMillis, creation.as_secs_f64() * 1e3),
        ]);
        measured.record(title, engine, &figures);
        Ok(())
    })
}
