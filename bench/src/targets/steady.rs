//! Measures appends in the steady state: the stores are warmed up, compact their logs, and take short turns.

use seawall_bench::device::Device;
use seawall_bench::sample::Sample;
use seawall_bench::stats::in_rounds;
use seawall_bench::workload::{APPENDS, Workload};

use super::data::{Figure, Measured};
use super::setup::{EARLIER, Setup};
use crate::child::Home;
use crate::engines::{COMPRESSED, RAW};

/// The baseline that also computes a CRC for each entry.
pub(super) const RAW_CRC: &str = "raw-crc";
/// The workloads whose target is a ratio to [`RAW_CRC`].
pub(super) const CPU_BOUND: [&str; 2] = ["1000-groups", "pipelined"];
/// The workloads that show what compression costs when it saves nothing.
pub(super) const INCOMPRESSIBLE: [&str; 2] = ["batch", "1-writer-4k"];
/// Other projects' engines, with their default options and tuned.
pub(crate) const PEERS: [&str; 4] = ["raft-engine", "raft-engine-tuned", "okaywal", "okaywal-tuned"];
const WARM_UP_MILLISECONDS: u64 = 500;
const TURN_MILLISECONDS: u64 = 100;
/// Two stores of the same build can differ by a few percent, so a close comparison uses several of each.
const STORES: u32 = 3;

/// The workloads with random payloads.
pub(crate) fn workloads() -> impl Iterator<Item = &'static Workload> {
    APPENDS.iter().filter(|workload| !workload.json)
}

/// Compares seawall with the peers and the baselines.
pub(super) fn peers(setup: &Setup<'_>, measured: &mut Measured) -> anyhow::Result<()> {
    for workload in workloads() {
        let mut engines = [&["seawall"], &PEERS[..], &[RAW]].concat();
        engines.extend(CPU_BOUND.contains(&workload.label).then_some(RAW_CRC));
        compare(setup, workload, &engines, (setup.rounds(14), 1), measured)?;
    }
    Ok(())
}

/// Compares compression with no compression, on random payloads.
pub(super) fn incompressible(setup: &Setup<'_>, measured: &mut Measured) -> anyhow::Result<()> {
    let mut workloads = INCOMPRESSIBLE.into_iter().map(Workload::known);
    workloads
        .try_for_each(|w| compare(setup, w, &[COMPRESSED, "seawall"], (setup.rounds(30), STORES), measured))
}

/// Compares this build with the earlier one.
pub(super) fn earlier(setup: &Setup<'_>, measured: &mut Measured) -> anyhow::Result<()> {
    workloads()
        .try_for_each(|w| compare(setup, w, &["seawall", EARLIER], (setup.rounds(48), STORES), measured))
}

/// Runs `rounds` rounds in all, divided among `stores` successive stores of each engine.
fn compare(
    setup: &Setup<'_>,
    workload: &Workload,
    engines: &[&str],
    (rounds, stores): (u32, u32),
    measured: &mut Measured,
) -> anyhow::Result<()> {
    eprintln!("steady state: {}", workload.title);
    let [warm_up, turn] = [WARM_UP_MILLISECONDS, TURN_MILLISECONDS].map(|ms| setup.scaled(ms).as_millis());
    for rounds in (0..stores).map(|store| (rounds + store) / stores).filter(|rounds| *rounds > 0) {
        let mut all = Vec::new();
        for engine in engines {
            let (executable, name) = setup.host(engine)?;
            let home = Home::new(executable, setup.dir, &["--engine", name, "--workload", workload.name])?;
            let (mut served, ()) = home.serve("serve", None)?;
            served.ask::<Sample>(&warm_up)?;
            all.push((engine, served));
        }
        Device::synced(setup.dir)?;
        in_rounds(rounds, &mut all, |(engine, served)| {
            measured.record(workload.title, engine, &figures(workload, &served.ask(&turn)?));
            Ok(())
        })?;
    }
    Ok(())
}

/// The throughput and the latencies of a sample.
pub(super) fn figures(workload: &Workload, sample: &Sample) -> Vec<(Figure, f64)> {
    vec![
        (Figure::EntriesPerSecond, (sample.acks * workload.batch_entries()) as f64 / sample.seconds),
        (Figure::P50Micros, sample.latencies.quantile_us(0.5)),
        (Figure::P99Micros, sample.latencies.quantile_us(0.99)),
    ]
}
