//! The performance targets, and whether a run meets them.
//!
//! The median decides. A verdict is marked as within noise if the confidence interval also allows the opposite one.

use std::fmt;

use seawall_bench::stats::Estimate;
use seawall_bench::workload::Workload;

use super::data::Figure::{ChargedBytes, DeviceBytes, EntriesPerSecond, IdleMib, P99Micros};
use super::data::{Part, Run};
use super::new_store::{BULK, JSON, JSON_LIMITED, PEERS, WORKLOADS};
use super::setup::EARLIER;
use super::steady::{CPU_BOUND, INCOMPRESSIBLE, RAW_CRC};
use super::{clusters, idle, new_store, reads, steady};
use crate::engines::{COMPRESSED, MAPPED};
use Bound::{AtLeast, AtMost};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Bound {
    AtLeast(f64),
    AtMost(f64),
}

impl Bound {
    fn allows(self, value: f64) -> bool {
        match self {
            AtLeast(bound) => value >= bound,
            AtMost(bound) => value <= bound,
        }
    }
}

impl fmt::Display for Bound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AtLeast(bound) => write!(f, "at least {bound:.2}"),
            AtMost(bound) => write!(f, "at most {bound:.2}"),
        }
    }
}

/// One target and its measurement.
pub(crate) struct Target {
    pub(crate) measure: String,
    pub(crate) bound: Bound,
    pub(crate) measured: Option<Estimate>,
}

impl Target {
    pub(crate) fn is_met(&self) -> bool {
        self.measured.is_some_and(|measured| self.bound.allows(measured.median))
    }

    pub(crate) fn verdict(&self) -> &'static str {
        let Some(Estimate { low, high, .. }) = self.measured else { return "not measured" };
        match (self.is_met(), self.bound.allows(low) == self.bound.allows(high)) {
            (true, true) => "met",
            (true, false) => "met, within noise",
            (false, false) => "**missed**, within noise",
            (false, true) => "**missed**",
        }
    }
}

/// Every target, whether or not the run measured it.
pub(crate) fn all(run: &Run) -> Vec<Target> {
    let mut targets = Vec::new();
    let mut add = |measure, bound, measured| targets.push(Target { measure, bound, measured });
    let speed = |part, workload: &str, engines| run.ratio(part, workload, EntriesPerSecond, engines);

    for workload in WORKLOADS.map(Workload::known) {
        let title = new_store::title(workload);
        let best = run.fastest(Part::NewStore, title, &PEERS);
        let measure = format!("New store, {title}: throughput / {}", best.unwrap_or("the faster peer"));
        add(measure, AtLeast(1.0), best.and_then(|best| speed(Part::NewStore, title, ["seawall", best])));
        // The bulk workload has too few batches for a 99th percentile.
        if workload.label != BULK {
            let p99 = run.ratio(Part::NewStore, title, P99Micros, ["seawall", "raft-engine"]);
            add(format!("New store, {title}: p99 / raft-engine"), AtMost(1.25), p99);
        }
    }
    let title = Workload::known("1-writer").title;
    let alone = run.series(Part::NewStore, title, "seawall");
    let charged =
        alone.and_then(|s| Some(Estimate::of_ratios(&s.values(ChargedBytes)?, &s.values(DeviceBytes)?)));
    add(format!("New store, {title}: charged bytes / device bytes"), AtMost(1.2), charged);

    let bytes = run.ratio(Part::Compression, JSON, DeviceBytes, [COMPRESSED, "raft-engine"]);
    add(format!("Compression, {JSON}: device bytes / raft-engine"), AtMost(1.0), bytes);
    let limited = speed(Part::Compression, JSON_LIMITED, [COMPRESSED, "raft-engine"]);
    add(format!("Compression, {JSON_LIMITED}: throughput / raft-engine"), AtLeast(1.0), limited);
    for Workload { title, .. } in INCOMPRESSIBLE.map(Workload::known) {
        let ratio = speed(Part::Compression, title, [COMPRESSED, "seawall"]);
        add(format!("Compression, {title}, random payloads: throughput on / off"), AtLeast(0.95), ratio);
    }

    let sizes = run.series(Part::Idle, idle::TITLE, "seawall").and_then(|series| series.values(IdleMib));
    add(
        "Idle store: MiB within a minute".into(),
        AtMost(idle::TARGET_MIB),
        sizes.map(|sizes| Estimate::of(&sizes)),
    );
    add(
        "Mapped random reads: throughput / LMDB".into(),
        AtLeast(1.0),
        speed(Part::Reads, reads::RANDOM, [MAPPED, "lmdb"]),
    );

    for Workload { title, .. } in CPU_BOUND.map(Workload::known) {
        let ratio = speed(Part::Steady, title, ["seawall", RAW_CRC]);
        add(format!("Steady state, {title}: throughput / {RAW_CRC}"), AtLeast(0.8), ratio);
    }
    for (framework, peer, bound) in [("openraft", "raft-log", 1.2), ("raft", "raft-engine", 1.0)] {
        for title in clusters::CLIENTS.map(|clients| clusters::title(framework, clients)) {
            let ratio = speed(Part::Cluster, &title, ["seawall", peer]);
            add(format!("Cluster, {title}: throughput / {peer}"), AtLeast(bound), ratio);
        }
    }
    for title in steady::workloads().map(|w| w.title).chain([reads::SEQUENTIAL, reads::RANDOM]) {
        let ratio = speed(Part::Earlier, title, ["seawall", EARLIER]);
        add(format!("Steady state, {title}: throughput / earlier build"), AtLeast(0.97), ratio);
    }
    targets
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::environment::Environment;
    use crate::targets::data::Measured;

    /// Checks the verdict on the throughput of one writer, given the rounds of seawall, raft-engine and okaywal.
    #[track_caller]
    fn check(rates: [&[f64]; 3], peer: &str, verdict: &str) {
        let mut measured = Measured::new(Environment::of(&std::env::temp_dir()).unwrap(), 1.0);
        for (engine, rates) in ["seawall", "raft-engine", "okaywal"].into_iter().zip(rates) {
            rates
                .iter()
                .for_each(|rate| measured.record("1 writer, 256 B", engine, &[(EntriesPerSecond, *rate)]));
        }
        let dir = tempfile::tempdir().unwrap();
        measured.write(dir.path(), Part::NewStore).unwrap();
        let targets = all(&Run::read(dir.path()).unwrap());
        assert_eq!(targets[0].measure, format!("New store, 1 writer, 256 B: throughput / {peer}"));
        assert_eq!(targets[0].verdict(), verdict);
        assert!(targets[1..].iter().all(|target| target.verdict() == "not measured"));
    }

    #[test]
    fn rounds_are_paired_with_those_of_the_faster_peer() {
        check([&[11.0, 22.0, 33.0], &[10.0, 20.0, 30.0], &[1.0; 3]], "raft-engine", "met");
        check([&[10.0; 3], &[5.0; 3], &[11.0; 3]], "okaywal", "**missed**");
        check([&[9.0, 11.0, 12.0], &[10.0; 3], &[1.0; 3]], "raft-engine", "met, within noise");
        check([&[8.0, 9.0, 12.0], &[10.0; 3], &[1.0; 3]], "raft-engine", "**missed**, within noise");
    }

    #[test]
    fn a_missing_figure_is_reported_as_not_measured() {
        check([&[10.0], &[5.0], &[]], "the faster peer", "not measured");
        check([&[10.0, f64::NAN], &[5.0; 2], &[1.0; 2]], "raft-engine", "not measured");
    }

    #[test]
    fn an_upper_bound_is_met_from_below() {
        let verdict = |value| {
            Target { measure: String::new(), bound: AtMost(1.25), measured: Some(Estimate::of(&[value])) }
                .verdict()
        };
        assert_eq!([1.0, 1.25, 1.3].map(verdict), ["met", "met", "**missed**"]);
    }
}
