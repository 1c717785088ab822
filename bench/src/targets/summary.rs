//! Summarizes a run: its headline figures, and the workloads where another engine does better.

use seawall_bench::results::{Case, DEVICE_BYTES, P99, THROUGHPUT};
use seawall_bench::stats::Estimate;
use seawall_bench::table::{TEXT, render};
use serde_json::json;

use super::rows::PACED;
use super::tables::{heading, volumes};
use crate::engines::RAW;
use crate::plots::BarGroup;

/// The headline rows, each with the peer whose configurations it is compared with.
const QUOTED: [(&str, &str); 6] = [
    ("1-writer", "raft-engine"),
    ("64-writers", "raft-engine"),
    ("batch", "raft-engine"),
    ("raft-rs-64", "raft-engine"),
    ("openraft-64", "raft-log"),
    ("node-64", "etcd"),
];

/// Those of them that the README's chart shows.
const CHARTED: [&str; 4] = ["1-writer", "64-writers", "raft-rs-64", "node-64"];

/// A smaller gap would be printed as a ratio of 1.00.
const SMALLEST_GAP: f64 = 1.006;

/// How many times worse seawall is, given its figure as a ratio to a peer's.
fn deficit(figure: &str, ratio: f64) -> f64 {
    if figure == THROUGHPUT { 1.0 / ratio } else { ratio }
}

/// seawall's figure as a ratio to that of each other engine whose name starts with `prefix`, the best of them first.
fn ranked<'a>(case: &'a Case, figure: &str, prefix: &str) -> Vec<(&'a str, Estimate)> {
    let peers =
        case.series.iter().skip(1).map(|series| series.engine.as_str()).filter(|e| e.starts_with(prefix));
    let mut ratios: Vec<_> =
        peers.filter_map(|peer| Some((peer, case.ratio(["seawall", peer], figure)?))).collect();
    ratios.sort_by(|(_, a), (_, b)| deficit(figure, b.median).total_cmp(&deficit(figure, a.median)));
    ratios
}

/// The cases where a peer does better in the median, with the best such peer. The largest gap comes first.
fn deficits<'a>(cases: &'a [Case], figure: &str) -> Vec<(&'a Case, &'a str, Estimate)> {
    let is_better = |(_, ratio): &(_, Estimate)| deficit(figure, ratio.median) >= SMALLEST_GAP;
    let worst =
        |case| ranked(case, figure, "").into_iter().find(is_better).map(|(peer, ratio)| (case, peer, ratio));
    let mut found: Vec<_> = cases.iter().filter_map(worst).collect();
    found.sort_by(|(.., a), (.., b)| deficit(figure, b.median).total_cmp(&deficit(figure, a.median)));
    found
}

/// A table of every case where a peer has higher throughput, a lower p99 or fewer device bytes.
pub(crate) fn behind(cases: &[Case]) -> String {
    let mut rows = Vec::new();
    for figure in [THROUGHPUT, P99, DEVICE_BYTES] {
        let row = |(case, peer, ratio): (&Case, _, _)| {
            json!([heading(figure), case.title, case.environment.volume(), peer, ratio])
        };
        rows.extend(deficits(cases, figure).into_iter().map(row));
    }
    let columns = [
        ("figure", "0", TEXT),
        ("workload", "1", TEXT),
        ("volume", "2", TEXT),
        ("best other engine", "3", TEXT),
        ("seawall / that engine", "4", 2),
    ];
    if rows.is_empty() { "This run has no such workload.".into() } else { render(&columns, rows) }
}

/// A table of the headline rows. Each ratio is to the configuration of the peer that does best on that figure.
pub(crate) fn headline(cases: &[Case]) -> String {
    let row = |(name, peer): (&str, &str)| {
        let own: Vec<_> = cases.iter().filter(|case| case.name == name).collect();
        let cell = |figure| {
            let best =
                own.iter().map(|case| Some(format!("{:.2}", ranked(case, figure, peer).first()?.1.median)));
            best.collect::<Option<Vec<_>>>().map(|ratios| ratios.join(", "))
        };
        let engines = own.first()?.series.iter().filter(|series| series.engine.starts_with(peer));
        let peer = match &engines.collect::<Vec<_>>()[..] {
            [only] => only.engine.clone(),
            _ => format!("{peer}, the better of default and tuned"),
        };
        Some(json!([own[0].title, peer, cell(THROUGHPUT), cell(P99)]))
    };
    let [throughput, p99] = figure_headings(cases);
    let columns =
        [("Workload", "0", TEXT), ("Compared with", "1", TEXT), (&throughput, "2", 2), (&p99, "3", 2)];
    render(&columns, QUOTED.into_iter().filter_map(row))
}

/// A table of seawall's throughput and p99 as ratios to the raw baseline, for the rows that are not paced.
pub(crate) fn against_raw(cases: &[Case]) -> String {
    let mut titles: Vec<_> = cases.iter().filter(|case| case.name != PACED).map(|case| &case.title).collect();
    titles.dedup();
    let row = |title: &String| {
        let cell = |figure| {
            let ratio = |case: &Case| Some(format!("{:.2}", ranked(case, figure, RAW).first()?.1.median));
            let ratios: Option<Vec<_>> =
                cases.iter().filter(|case| case.title == *title).map(ratio).collect();
            ratios.map(|ratios| ratios.join(", "))
        };
        json!([title, cell(THROUGHPUT), cell(P99)])
    };
    let [throughput, p99] = figure_headings(cases);
    render(&[("Workload", "0", TEXT), (&throughput, "1", 2), (&p99, "2", 2)], titles.into_iter().map(row))
}

/// The headings of the columns that have the throughput and the p99 of each volume.
fn figure_headings(cases: &[Case]) -> [String; 2] {
    let volumes = Vec::from_iter(volumes(cases)).join(", ");
    ["Throughput", "p99 latency"].map(|figure| format!("{figure} ({volumes})"))
}

/// The throughput of seawall and of the peer's best configuration, for the README's chart.
pub(crate) fn charted(cases: &[Case], volume: &str) -> Vec<BarGroup> {
    let group = |(name, peer): (&str, &str)| {
        let case = cases.iter().find(|case| case.name == name && case.environment.volume() == volume)?;
        let (best, _) = *ranked(case, THROUGHPUT, peer).first()?;
        let bar = |engine: &str| Some((engine.to_owned(), case.of(engine)?.estimate(THROUGHPUT)?.median));
        Some(BarGroup { title: case.title.clone(), bars: vec![bar("seawall")?, bar(best)?] })
    };
    QUOTED.into_iter().filter(|(name, _)| CHARTED.contains(name)).filter_map(group).collect()
}

/// A sentence with the largest gaps in throughput and p99.
pub(crate) fn furthest_behind(cases: &[Case]) -> String {
    let gaps = [THROUGHPUT, P99].into_iter().filter_map(|figure| {
        let (case, peer, ratio) = *deficits(cases, figure).first()?;
        let (figure, volume) = (heading(figure), case.environment.volume());
        Some(format!("{:.2} times the {figure} of {peer} ({}, on {volume})", ratio.median, case.title))
    });
    match &gaps.collect::<Vec<_>>()[..] {
        [] => "No other engine was ahead in any workload.".into(),
        gaps => format!("Where it is furthest behind, seawall has {}.", gaps.join(", and ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::targets::tests::case;

    #[test]
    fn the_headline_quotes_the_better_configuration() {
        let engines: [(_, &[_]); 3] =
            [("seawall", &[6.0]), ("raft-engine", &[2.0]), ("raft-engine-tuned", &[4.0])];
        assert!(headline(&[case("batch", "xfs", THROUGHPUT, &engines)]).ends_with("tuned | 1.50 | - |"));
        assert!(headline(&[case("batch", "xfs", P99, &engines)]).contains("tuned | - | 3.00 |"));
        let groups = charted(&[case("1-writer", "xfs", THROUGHPUT, &engines)], "xfs");
        assert_eq!(groups[0].bars, [("seawall".into(), 6.0), ("raft-engine-tuned".into(), 4.0)]);
    }

    #[test]
    fn the_raw_baseline_is_quoted_for_each_volume_unless_the_writes_are_paced() {
        let load = |volume, raw: &[f64]| {
            let engines =
                [("seawall", &[6.0][..]), ("raft-engine-uncompressed", &[24.0]), ("raw-growing", raw)];
            case("load-4k", volume, THROUGHPUT, &engines)
        };
        let paced = case(PACED, "xfs", THROUGHPUT, &[("seawall", &[1.0]), (RAW, &[1.0])]);
        let table = against_raw(&[load("ext4", &[4.0]), load("xfs", &[12.0]), paced]);
        assert!(table.ends_with("---:|\n| load-4k | 1.50, 0.50 | - |"), "{table}");
    }

    #[test]
    fn seawall_is_behind_wherever_the_charts_show_it() {
        let count = |figure, ours: &[f64]| {
            deficits(&[case("batch", "xfs", figure, &[("seawall", ours), ("okaywal", &[2.0; 3])])], figure)
                .len()
        };
        let rounds = [[1.0; 3], [1.0, 1.0, 3.0], [3.0; 3]];
        assert_eq!(rounds.map(|ours| count(THROUGHPUT, &ours)), [1, 1, 0]);
        assert_eq!(rounds.map(|ours| count(P99, &ours)), [0, 0, 1]);
    }
}
