//! The performance targets, and whether a run meets them.
//!
//! The median decides. A verdict is marked as within noise if the confidence interval also allows the opposite one.
//! One round has no interval, and its verdict says so.

use std::fmt;

use seawall_bench::results::{
    CPU, Case, DEVICE_BYTES, LINK_SHARE, MEMORY_MIB, P99, PEAK_MIB, THROUGHPUT, TIME,
};
use seawall_bench::stats::Estimate;
use seawall_bench::table::{TEXT, render};
use serde_json::json;

use super::many_groups::{BOOTSTRAP_FSYNCS, ELECTION_FSYNCS, IDLE_MEMORY, REPLACEMENT_FSYNCS};
use super::rows::{COPY, UNSUPERVISED};
use super::tables::heading;
use crate::engines::{EARLIER, GROWING, RAW, UNCOMPRESSED_PEER};

/// A bound on seawall's figure: a lower one for rates, and an upper one for everything else.
#[derive(Clone, Copy)]
struct Target {
    figure: &'static str,
    /// The engine by whose figure seawall's is divided.
    peer: Option<&'static str>,
    bound: f64,
}

fn targets(row: &str) -> Vec<Target> {
    let ratio = |figure, peer, bound| Target { figure, peer: Some(peer), bound };
    let against = |peer, bounds: &[f64]| -> Vec<_> {
        [THROUGHPUT, P99, DEVICE_BYTES]
            .into_iter()
            .zip(bounds)
            .map(|(figure, bound)| ratio(figure, peer, *bound))
            .collect()
    };
    let fsyncs = |figure| Target { figure, peer: None, bound: 500.0 };
    let groups = || vec![fsyncs(REPLACEMENT_FSYNCS), ratio(IDLE_MEMORY, UNSUPERVISED, 1.1)];
    match row {
        "1-writer" | "neighbour" => {
            let disk = Target { figure: PEAK_MIB, peer: None, bound: 32.0 };
            [against("okaywal", &[0.95]), against("raft-engine", &[1.1, 0.7, 1.1]), vec![disk]].concat()
        }
        "1-writer-4k" | "64-writers" | "batch" | "1000-groups" => against("raft-engine", &[2.0, 0.8, 1.2]),
        "never-compacted" => against("raft-engine", &[0.95, 1.25, 2.2]),
        "raft-rs-1" | "raft-rs-64" => against("raft-engine", &[1.1, 1.0]),
        "openraft-1" | "openraft-64" => against("raft-log-tuned", &[1.1, 1.0]),
        "node-1" => against("etcd", &[1.5, 0.5]),
        "node-64" => against("etcd", &[2.0, 0.5]),
        "cold-read" => against("raft-engine", &[10.0]),
        "import" | "import-4g" => {
            vec![ratio(TIME, COPY, 2.0), Target { figure: MEMORY_MIB, peer: None, bound: 128.0 }]
        }
        "openraft-send" | "openraft-rejoin" | "raft-rs-rejoin" => {
            vec![Target { figure: LINK_SHARE, peer: None, bound: 0.8 }]
        }
        "replacement" => vec![ratio(TIME, "etcd", 0.5), ratio(P99, "etcd", 1.0)],
        "disk-1-writer" | "disk-batch" | "disk-1-writer-64k" => against(RAW, &[0.95]),
        "disk-1-writer-1m" => against(RAW, &[1.0, 1.2]),
        "load-4k" | "load-64k" => [against(GROWING, &[0.85]), against(UNCOMPRESSED_PEER, &[1.0])].concat(),
        "paced" => vec![ratio(CPU, "raft-engine", 1.1)],
        "openraft-groups" => [groups(), vec![ratio(ELECTION_FSYNCS, UNSUPERVISED, 1.2)]].concat(),
        "raft-rs-groups" => [groups(), vec![fsyncs(BOOTSTRAP_FSYNCS)]].concat(),
        _ => Vec::new(),
    }
}

pub(crate) fn has_target(case: &Case) -> bool {
    !targets(&case.name).is_empty()
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = heading(self.figure);
        let peer = self.peer.map(|peer| format!(" / {peer}")).unwrap_or_default();
        write!(f, "{name}{peer} at {} {}", if self.is_lower() { "least" } else { "most" }, self.bound)
    }
}

impl Target {
    fn is_lower(self) -> bool {
        matches!(self.figure, THROUGHPUT | LINK_SHARE)
    }

    fn measured(self, case: &Case, engine: &str) -> Option<Estimate> {
        match self.peer {
            Some(peer) => case.ratio([engine, peer], self.figure),
            None => case.of(engine)?.estimate(self.figure),
        }
    }

    fn verdict(self, case: &Case) -> &'static str {
        let Some(Estimate { median, low, high }) = self.measured(case, &case.series[0].engine) else {
            return "not measured";
        };
        let allows = |value| if self.is_lower() { value >= self.bound } else { value <= self.bound };
        match (allows(median), allows(low) == allows(high)) {
            (true, _) if case.rounds() == 1 => "met, in one round",
            (false, _) if case.rounds() == 1 => "**missed**, in one round",
            (true, true) => "met",
            (true, false) => "met, within noise",
            (false, false) => "**missed**, within noise",
            (false, true) => "**missed**",
        }
    }
}

/// The targets of these cases with their intervals, and how many are met.
pub(crate) fn table(cases: &[Case]) -> String {
    let all: Vec<_> =
        cases.iter().flat_map(|case| targets(&case.name).into_iter().map(move |t| (case, t))).collect();
    let earlier = cases.iter().find_map(|case| case.versions.get(EARLIER)).map_or(EARLIER, String::as_str);
    let mut columns =
        vec![("workload", "workload", TEXT), ("volume", "volume", TEXT), ("target", "target", TEXT)];
    columns.extend(cases.iter().any(|case| case.of(EARLIER).is_some()).then_some((earlier, EARLIER, 2)));
    columns.extend([("measured", "measured", 2), ("result", "result", TEXT)]);
    let rows = all.iter().map(|(case, target)| {
        json!({
            "workload": case.title, "volume": case.environment.volume(), "target": target.to_string(),
            EARLIER: target.measured(case, EARLIER), "measured": target.measured(case, &case.series[0].engine),
            "result": target.verdict(case),
        })
    });
    let met = all.iter().filter(|(case, target)| target.verdict(case).starts_with("met")).count();
    format!("{}\n\n{met} of these {} targets are met.", render(&columns, rows), all.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::targets::rows::{self, DEFAULT_PARTS};
    use crate::targets::tests::case;

    #[track_caller]
    fn check(figure: &'static str, ours: &[f64], theirs: &[f64], verdict: &str) {
        let case = case("batch", "xfs", figure, &[("seawall", ours), ("peer", theirs)]);
        assert_eq!(Target { figure, peer: Some("peer"), bound: 1.0 }.verdict(&case), verdict);
    }

    #[test]
    fn the_median_decides_and_the_interval_shows_noise() {
        check(THROUGHPUT, &[11.0, 22.0, 33.0], &[10.0, 20.0, 30.0], "met");
        check(THROUGHPUT, &[10.0; 3], &[11.0; 3], "**missed**");
        check(THROUGHPUT, &[9.0, 11.0, 12.0], &[10.0; 3], "met, within noise");
        check(THROUGHPUT, &[8.0, 9.0, 12.0], &[10.0; 3], "**missed**, within noise");
        check(THROUGHPUT, &[10.0, f64::NAN], &[5.0; 2], "not measured");
        check(P99, &[10.0], &[10.0], "met, in one round");
        check(P99, &[11.0], &[10.0], "**missed**, in one round");
    }

    #[test]
    fn every_default_row_has_targets_and_measures_their_peers() {
        for row in rows::all() {
            let targets = targets(&row.name);
            assert!(!targets.is_empty() || !DEFAULT_PARTS.contains(&row.part), "{}", row.name);
            assert!(
                targets.iter().filter_map(|t| t.peer).all(|peer| row.engines.contains(&peer)),
                "{}",
                row.name
            );
        }
    }
}
