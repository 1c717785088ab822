//! The rows with many groups: the figures of each phase of `seawall-bench-cluster --groups`, and their table.

use std::path::Path;
use std::process::Command;

use anyhow::Context;
use seawall_bench::results::{Case, Figures, figures};
use seawall_bench::table::{TEXT, render};
use serde_json::{Value, json};

use super::rows::{SUPERVISED, UNSUPERVISED};
use crate::child::output;

pub(super) const START_FSYNCS: &str = "start_fsyncs";
pub(super) const ELECTION_FSYNCS: &str = "election_fsyncs";
pub(super) const REPLACEMENT_FSYNCS: &str = "replacement_fsyncs";
pub(super) const BOOTSTRAP_FSYNCS: &str = "bootstrap_fsyncs";
pub(super) const IDLE_MEMORY: &str = "idle_memory_mib";

/// A counter of one phase.
struct Figure {
    name: &'static str,
    heading: &'static str,
    /// The start of the phase's name.
    phase: &'static str,
    counter: &'static str,
}

const fn figure(name: &'static str, heading: &'static str, [phase, counter]: [&'static str; 2]) -> Figure {
    Figure { name, heading, phase, counter }
}

const FIGURES: [Figure; 11] = [
    figure(START_FSYNCS, "fsyncs to start all groups", ["start of all", "fsyncs"]),
    figure(BOOTSTRAP_FSYNCS, "fsyncs to bootstrap them with snapshots", ["bootstrap", "fsyncs"]),
    figure(ELECTION_FSYNCS, "fsyncs of the first elections", ["first elections", "fsyncs"]),
    figure(REPLACEMENT_FSYNCS, "fsyncs to replace a node", ["replacement", "fsyncs"]),
    figure("idle_fsyncs", "fsyncs in ten idle seconds", ["idle", "fsyncs"]),
    figure("idle_calls", "calls in ten idle seconds", ["idle", "calls"]),
    figure("idle_cpu_ms", "CPU time in ten idle seconds, ms", ["idle", "cpu_ms"]),
    figure(IDLE_MEMORY, "idle memory, MiB", ["idle", "resident_mib"]),
    figure("idle_threads", "idle threads", ["idle", "threads"]),
    figure(
        "repair_mib",
        "MiB written to restart and repair a shared sector",
        ["a bad sector", "written_mib"],
    ),
    figure("timeouts", "timeouts at a start with a silent peer", ["start with a silent", "timeouts"]),
];

/// The name of one of these figures in a sentence.
pub(super) fn heading(name: &str) -> Option<&'static str> {
    FIGURES.iter().find(|figure| figure.name == name).map(|figure| figure.heading)
}

/// Runs one cluster through all phases.
pub(super) fn once(
    executable: &Path,
    [framework, mode]: [&str; 2],
    groups: u64,
    dir: &Path,
) -> anyhow::Result<Figures> {
    let mut command = Command::new(executable);
    command.args(["--groups", &groups.to_string(), "--frameworks", framework, "--once", mode]);
    let printed = output(command.arg("--dir").arg(dir))?;
    let phases: Result<Vec<Value>, _> = printed.lines().map(serde_json::from_str).collect();
    let phases = phases.with_context(|| format!("expected a line for each phase, not {printed:?}"))?;
    let value = |figure: &Figure| {
        let is_its_phase =
            |line: &&Value| line["phase"].as_str().is_some_and(|it| it.starts_with(figure.phase));
        Some((figure.name, phases.iter().find(is_its_phase)?[figure.counter].as_f64()?))
    };
    Ok(figures(FIGURES.iter().filter_map(value)))
}

/// A row for each figure and a column for each case. The figure without supervisors is in parentheses.
pub(crate) fn table(cases: &[Case]) -> String {
    let titles: Vec<_> =
        cases.iter().map(|case| format!("{}, {}", case.title, case.environment.volume())).collect();
    let row = |figure: &Figure| {
        let mut row = json!({ "figure": figure.heading });
        for (case, title) in cases.iter().zip(&titles) {
            let median = |mode| case.of(mode)?.median(figure.name);
            row[title] = match (median(SUPERVISED), median(UNSUPERVISED)) {
                (Some(with), Some(without)) => format!("{with:.0} ({without:.0})").into(),
                (with, _) => with.into(),
            };
        }
        row
    };
    let mut columns = vec![("", "figure", TEXT)];
    columns.extend(titles.iter().map(|title| (title.as_str(), title.as_str(), 0)));
    render(&columns, FIGURES.iter().map(row))
}
