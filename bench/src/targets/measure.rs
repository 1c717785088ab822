//! Measures one row on one volume.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use seawall_bench::device::{Device, disk_kib};
use seawall_bench::drive::Limit;
use seawall_bench::life::PAYLOAD_BYTES;
use seawall_bench::reopen::{Answer, Cost, Request};
use seawall_bench::results::{
    CHARGED_BYTES, Case, DEVICE_BYTES, Figures, P50, P99, PEAK_MIB, Series, THROUGHPUT, figures, paired,
};
use seawall_bench::sample::Sample;
use seawall_bench::workload::{Shape, Workload};
use seawall_bench::{fresh, version};

use super::rows::{Cycle, Kind, Life, Row};
use super::setup::Programs;
use super::{catch_up, many_groups};
use crate::child::{Home, Served, output};
use crate::engines::{ENGINES, RAW};
use crate::neighbour::{self, Neighbour};
use crate::open::filled;
use crate::throttle::Throttle;

/// An executable, and the engine's name there.
pub(super) type Host<'a> = (PathBuf, &'a str);

pub(crate) fn case(row: &Row, dir: &Path, programs: &Programs) -> anyhow::Result<Case> {
    let hosts = row.engines.iter().map(|engine| programs.host(row.kind, engine));
    let hosts = hosts.collect::<anyhow::Result<Vec<_>>>()?;
    let time = Duration::from_secs_f64(row.seconds);
    let each = |one: &dyn Fn(&Host<'_>) -> _| paired(row.rounds, &row.engines, |at| one(&hosts[at]));
    let series = match row.kind {
        Kind::Life(settings) => each(&|host| life(host, dir, settings, time)),
        Kind::Idle => each(&|host| idle(host, dir, time)),
        Kind::Cluster { framework, clients } => each(&|(executable, store)| {
            let flags =
                format!("--frameworks {framework} --clients {clients} --milliseconds {}", time.as_millis());
            once(Command::new(executable).args(["--once", store]).args(flags.split(' ')), dir)
        }),
        Kind::Node { clients } => each(&|(executable, server)| {
            let flags = format!("--clients {clients} --time {}ms", time.as_millis());
            once(Command::new(executable).args(["--once", server]).args(flags.split(' ')), dir)
        }),
        Kind::Transfer { path, mib } => each(&|(executable, _)| {
            once(Command::new(executable).args(["--once", path, "--transfer", &mib.to_string()]), dir)
        }),
        Kind::Replacement { megabytes } => each(&|(executable, server)| {
            let flags = format!("--clients 8 --replace {megabytes}");
            once(Command::new(executable).args(["--once", server]).args(flags.split(' ')), dir)
        }),
        Kind::Groups { framework, groups } => {
            each(&|(executable, mode)| many_groups::once(executable, [framework, mode], groups, dir))
        }
        Kind::ColdRead { own_batches } => catch_up::cold_read(row, &hosts, dir, own_batches),
        Kind::Open { mib } => catch_up::open(row, &hosts, dir, mib),
        Kind::Import { mib } => catch_up::import(row, &hosts[0].0, dir, mib),
        Kind::Steady { workload, stores, cycle } => steady(row, &hosts, dir, workload, stores, cycle),
        Kind::Reads { request, mib } => reads(row, &hosts, dir, request, mib),
    };
    let mut case = Case::new(dir, [&row.name, &row.title], row.seconds, series?)?;
    case.versions.extend(versions(row)?.into_iter().map(|(name, version)| (name.into(), version)));
    if matches!(row.kind, Kind::Life(Life { neighbour: true, .. })) {
        case.notes.push(neighbour::DESCRIPTION.into());
    }
    Ok(case)
}

fn versions(row: &Row) -> anyhow::Result<Vec<(&'static str, String)>> {
    let peers = ENGINES.iter().filter(|e| row.engines.contains(&e.name)).filter_map(|e| e.locked_package());
    Ok(match row.kind {
        Kind::Cluster { framework, .. } | Kind::Groups { framework, .. } => {
            let packages = peers.map(|(package, _)| package).chain([framework]);
            packages
                .map(|name| (name, version(include_str!("../../cluster/Cargo.lock"), name).into()))
                .collect()
        }
        Kind::Node { .. } | Kind::Replacement { .. } => {
            let text = output(Command::new("etcd").arg("--version"))?;
            vec![("etcd", text.split_whitespace().nth(2).unwrap_or("unknown").into())]
        }
        _ => peers.map(|(package, version)| (package, version.into())).collect(),
    })
}

/// Runs a program that makes one measurement in its temporary directory and prints the figures.
fn once(command: &mut Command, dir: &Path) -> anyhow::Result<Figures> {
    Device::synced(dir)?;
    let home = tempfile::tempdir_in(dir.canonicalize()?)?;
    let printed = output(command.env("TMPDIR", home.path()))?;
    serde_json::from_str(&printed).with_context(|| format!("expected figures, not {printed:?}"))
}

/// Each life has a new process and a new directory, and no other store is open meanwhile.
fn life((executable, engine): &Host<'_>, dir: &Path, life: Life, time: Duration) -> anyhow::Result<Figures> {
    let throttle = life.bandwidth.map(|mb| Throttle::new(dir, u64::from(mb) * 1_000_000)).transpose()?;
    let arguments =
        ["--engine", engine, "--workload", life.workload.name, "--retain", &life.retain.to_string()];
    let (mut served, ()) = Home::new(executable, dir, &arguments)?.serve("life", None)?;
    throttle.iter().try_for_each(|throttle| throttle.add(served.id()))?;
    let batches = life.bytes.map(|bytes| bytes / life.workload.batch_bytes());
    let limit = batches.map_or(Limit::Time(time), Limit::Batches);
    let before = Device::synced(dir)?.bytes;
    let neighbour = life.neighbour.then(|| Neighbour::start(dir));
    let mut all: Figures = served.ask(&limit)?;
    let foreign = neighbour.map_or(Ok(0), Neighbour::stop).context("the neighbour failed")?;
    let is_whole = |batches| all[PAYLOAD_BYTES] >= (batches * life.workload.batch_bytes()) as f64;
    ensure!(batches.is_none_or(is_whole), "{engine} had no space for the whole load");
    // The store is still open, so closing it does not count.
    let written = Device::synced(dir)?.bytes - before - foreign as f64;
    all.extend(figures([(DEVICE_BYTES, written / all[PAYLOAD_BYTES])]));
    if life.workload.shape == Shape::Load {
        // A submission that does not wait has no latency to compare.
        all.retain(|name, _| ![P50, P99].contains(&&**name));
    }
    // The baseline's counters would mostly show the zero-filling of its file, which has no name.
    all.retain(|name, _| {
        !engine.starts_with(RAW) || ![DEVICE_BYTES, CHARGED_BYTES, PEAK_MIB].contains(&&**name)
    });
    Ok(all)
}

/// Measures how far an open store shrinks by itself within `time` after the last write.
fn idle((executable, engine): &Host<'_>, dir: &Path, time: Duration) -> anyhow::Result<Figures> {
    let home = Home::new(executable, dir, &["--engine", engine, "--entries", "10000", "--batch", "1"])?;
    let (_open, cost) = home.serve::<fresh::Cost>("fresh", None)?;
    let (begun, mut kib, mut changed) = (Instant::now(), cost.filled_kib, Duration::ZERO);
    while begun.elapsed() < time {
        std::thread::sleep(time / 240);
        if std::mem::replace(&mut kib, disk_kib(home.path())?) != kib {
            changed = begun.elapsed();
        }
    }
    let [peak, idle] = [cost.filled_kib, kib].map(|kib| kib as f64 / 1024.0);
    Ok(figures([(PEAK_MIB, peak), ("idle_mib", idle), ("idle_seconds", changed.as_secs_f64())]))
}

/// Each engine has `stores` stores in turn, which share the rounds.
fn steady(
    row: &Row,
    hosts: &[Host<'_>],
    dir: &Path,
    workload: &Workload,
    stores: u32,
    cycle: Cycle,
) -> anyhow::Result<Vec<Series>> {
    let turn = (row.seconds * 1e3).round() as u64;
    let (mut open, mut turns) = (Vec::<Served>::new(), 0);
    paired(row.rounds, &row.engines, |at| {
        if turns % (row.rounds.div_ceil(stores) as usize * hosts.len()) == 0 {
            open.clear();
            for (executable, engine) in hosts {
                let mib = cycle.compact_mib.to_string();
                let arguments = ["--engine", engine, "--workload", workload.name, "--compact", &mib];
                let (mut served, ()) = Home::new(executable, dir, &arguments)?.serve("serve", None)?;
                served.ask::<Sample>(&(cycle.warm_up_turns * turn))?;
                open.push(served);
            }
            Device::synced(dir)?;
        }
        turns += 1;
        Ok(open[at].ask::<Sample>(&turn)?.figures(workload.batch_entries()))
    })
}

/// Reads 1 KiB entries from stores that were filled, closed and reopened, and are in the page cache.
fn reads(
    row: &Row,
    hosts: &[Host<'_>],
    dir: &Path,
    request: Request,
    mib: u64,
) -> anyhow::Result<Vec<Series>> {
    let mut open = Vec::new();
    for (executable, engine) in hosts {
        open.push(filled(engine, executable, dir, (mib, 1), false)?.serve::<Cost>("reopen", None)?.0);
    }
    Device::synced(dir)?;
    // Load the indexes and fault in the mappings. This comes last, because filling a store may evict another's pages.
    for served in &mut open {
        served.ask::<Answer>(&Request::Scan(mib << 10))?;
        served.ask::<Answer>(&Request::Random(mib << 8))?;
    }
    paired(row.rounds, &row.engines, |at| Ok(figures([(THROUGHPUT, open[at].ask(&request)?)])))
}
