//! One run: found the cluster, inject faults, read everything back, judge the history and report.

use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use anyhow::Context;
use tokio::time::timeout;

use crate::cluster::Cluster;
use crate::counters::{check_restarts, keep_sampling};
use crate::faults::Fault;
use crate::history::Recorder;
use crate::judge::{Kind, Problem, judge};
use crate::machines::name;
use crate::options::{self, Options};
use crate::report::{Injection, Report, Verdict};
use crate::workload::{Workload, read_back};
use crate::{observer, page};

/// How often a fault is tried before the run fails because it has no effect.
const ATTEMPTS: usize = 12;
/// The time between a recovery and the next fault.
const CALM: Duration = Duration::from_millis(200);
const READ_BACK_TIMEOUT: Duration = Duration::from_secs(10);

pub fn run(options: &Options) -> anyhow::Result<Verdict> {
    let dir = tempfile::Builder::new().prefix("seawall-chaos-").tempdir()?;
    env::set_current_dir(&dir)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let recorder = Arc::new(Recorder::new(options.nodes));
    let mut cluster = Cluster::new(options, &runtime, recorder.clone())?;
    println!(
        "{} nodes of {}, seed {}, in {}",
        options.nodes,
        options.system(),
        options.seed,
        dir.path().display()
    );
    for node in cluster.all() {
        runtime.spawn(observer::observe(recorder.clone(), node));
        if options.etcd.is_none() {
            runtime.spawn(keep_sampling(recorder.clone(), node));
        }
    }
    let workload = Workload::start(&runtime, &recorder, options.nodes, options.seed);
    let mut injections = Vec::new();
    let survived = cluster.found().and_then(|()| inject_faults(&mut cluster, &mut injections));
    runtime.block_on(workload.stop())?;
    let stopped = recorder.now();
    if survived.is_err() {
        // The nodes that still serve may show what was lost.
        (0..options.nodes).for_each(|node| _ = try_read_back(&cluster, node));
    }
    let finished = survived.and_then(|()| read_everything(&mut cluster));
    let all = cluster.all();
    let mut count = |which| cluster.machines.count(&all, which).unwrap_or(0);
    let power_losses = (count(|counts| counts.losses), count(|counts| counts.lossy));
    let events = std::mem::take(&mut cluster.events);
    drop(cluster);
    drop(runtime);

    let history = std::mem::take(&mut *recorder.history());
    // etcd reports the term of the last entry that it applied, and applies its log again after a restart.
    let mut problems = judge(&history, options.etcd.is_none());
    problems.extend(check_restarts(&history));
    let has_finished = finished.is_ok();
    match finished {
        Ok(()) => problems.extend(faults_without_effect(&options.faults, &injections)),
        Err(e) => {
            problems.push(e.downcast().unwrap_or_else(|e| Problem::new(Kind::NotMeasured, format!("{e:#}"))))
        }
    }
    let elapsed = recorder.now();
    let mut report =
        Report { options, history, injections, events, power_losses, problems, stopped, elapsed };
    if has_finished {
        report.problems.extend(report.missing_evidence());
    }
    let out = options.out.as_ref().context("the page has no path")?;
    let written =
        fs::write(out, page::render(&report)).with_context(|| format!("cannot write {}", out.display()));
    report.print();
    match written {
        Ok(()) => println!("report: {}", out.display()),
        Err(e) if report.verdict() == Verdict::Pass => return Err(e),
        Err(e) => println!("{e:#}"),
    }
    if report.verdict() != Verdict::Pass {
        println!("logs: {}\nreplay: {}", dir.keep().display(), options::replay_command());
    }
    println!("{}", report.headline());
    Ok(report.verdict())
}

/// Injects the faults in rounds, each in a new order. When the time is up, only those without an effect so far continue.
fn inject_faults(cluster: &mut Cluster<'_>, injections: &mut Vec<Injection>) -> anyhow::Result<()> {
    let mut rng = fastrand::Rng::with_seed(cluster.options.seed);
    let deadline = cluster.now().saturating_add(Duration::from_secs(cluster.options.seconds));
    for round in 0.. {
        let (mut faults, before) = (cluster.options.faults.clone(), injections.len());
        rng.shuffle(&mut faults);
        for fault in faults {
            let (seed, began) = (rng.u64(..), cluster.now());
            if began >= deadline && (has_taken_effect(fault, injections) || round >= ATTEMPTS) {
                continue;
            }
            let result = fault.inject(cluster, seed, round);
            let (ended, took_effect) = (cluster.now(), matches!(result, Ok(true)));
            let result = result.and_then(|_| cluster.require_service(&cluster.all()));
            let injection = Injection {
                fault,
                began,
                ended,
                recovered: result.is_ok().then(|| cluster.now()),
                took_effect,
            };
            println!("{:7.1} s  {}: {}", began.as_secs_f64(), options::name(&fault), injection.result());
            injections.push(injection);
            result?;
            cluster.sleep(CALM)?;
            if cluster.options.etcd.is_none() {
                cluster.all().into_iter().for_each(|node| cluster.recorder.sample(node));
            }
        }
        if injections.len() == before {
            break;
        }
    }
    Ok(())
}

fn has_taken_effect(fault: Fault, injections: &[Injection]) -> bool {
    injections.iter().any(|injection| injection.fault == fault && injection.took_effect)
}

fn faults_without_effect(requested: &[Fault], injections: &[Injection]) -> Vec<Problem> {
    let missing = requested.iter().filter(|fault| !has_taken_effect(**fault, injections));
    missing
        .map(|fault| {
            Problem::new(Kind::FaultWithoutEffect, format!("{} never took effect", options::name(fault)))
        })
        .collect()
}

fn read_everything(cluster: &mut Cluster<'_>) -> anyhow::Result<()> {
    for node in cluster.all() {
        cluster
            .require(&format!("{} to return all keys", name(node)), |cluster| try_read_back(cluster, node))?;
    }
    Ok(())
}

fn try_read_back(cluster: &Cluster<'_>, node: usize) -> bool {
    let read = async { timeout(READ_BACK_TIMEOUT, read_back(&cluster.recorder, node)).await };
    matches!(cluster.runtime.block_on(read), Ok(Ok(())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_requested_fault_must_take_effect() {
        let zero = Duration::ZERO;
        let injection = |(fault, took_effect)| Injection {
            fault,
            began: zero,
            ended: zero,
            recovered: Some(zero),
            took_effect,
        };
        let injections = [(Fault::Kill, false), (Fault::Kill, true), (Fault::Pause, false)].map(injection);
        let problems = faults_without_effect(&[Fault::Kill, Fault::Pause, Fault::OneWay], &injections);
        let messages: Vec<_> = problems.iter().map(|problem| problem.message.as_str()).collect();
        assert_eq!(messages, ["pause never took effect", "one-way never took effect"]);
    }
}
