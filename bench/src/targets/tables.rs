//! Formats the cases of a run as Markdown.

use std::collections::BTreeSet;

use seawall_bench::results::{
    CHARGED_BYTES, CPU, Case, DEVICE_BYTES, FLUSHES, LINK_SHARE, MEMORY_MIB, P50, P99, PEAK_MIB, THROUGHPUT,
    TIME,
};
use seawall_bench::table::{Column, TEXT, render};
use serde_json::{Value, json};

use super::many_groups;
use super::rows::{self, SUPERVISED};
use crate::engines::EARLIER;

/// A table shows those of these columns for which it has a value.
const COLUMNS: [Column<'_>; 19] = [
    ("workload", "workload", TEXT),
    ("engine", "engine", TEXT),
    ("entries/s", THROUGHPUT, 0),
    ("p50, µs", P50, 0),
    ("p99, µs", P99, 0),
    ("CPU per batch, µs", CPU, 1),
    ("device bytes", DEVICE_BYTES, 2),
    ("charged bytes", CHARGED_BYTES, 2),
    ("peak disk use, MiB", PEAK_MIB, 1),
    ("idle, MiB", "idle_mib", 1),
    ("idle time, s", "idle_seconds", 0),
    ("creation, ms", "creation_ms", 1),
    ("time, ms", TIME, 0),
    ("flushes", FLUSHES, 0),
    ("memory, MiB", MEMORY_MIB, 0),
    ("share of the link", "link_estimate", 2),
    ("time ratio", "time_ratio", 2),
    ("throughput ratio", "throughput_ratio", 2),
    ("p99 ratio", "p99_ratio", 2),
];

/// The name of a figure in a sentence.
pub(crate) fn heading(figure: &str) -> &str {
    match figure {
        THROUGHPUT => "throughput",
        P99 => "p99",
        DEVICE_BYTES => "device bytes",
        PEAK_MIB => "peak disk use in MiB",
        TIME => "time",
        MEMORY_MIB => "memory in MiB",
        LINK_SHARE => "share of the link",
        CPU => "CPU time",
        other => many_groups::heading(other).unwrap_or(other),
    }
}

/// The volumes of a run.
pub(crate) fn volumes(cases: &[Case]) -> BTreeSet<String> {
    cases.iter().map(|case| case.environment.volume()).collect()
}

/// Where the cases were measured, and with which versions of the other projects.
pub(crate) fn conditions(cases: &[Case]) -> String {
    let places: BTreeSet<_> = cases.iter().map(|case| format!("Measured on {}.", case.environment)).collect();
    let versions = cases.iter().flat_map(|case| &case.versions).filter(|(name, _)| *name != EARLIER);
    let versions: BTreeSet<_> = versions.map(|(name, version)| format!("{name} {version}")).collect();
    let mut lines = Vec::from_iter(places);
    lines.extend(
        (!versions.is_empty()).then(|| format!("Versions: {}.", Vec::from_iter(versions).join(", "))),
    );
    lines.extend(cases.iter().flat_map(|case| case.notes.clone()).collect::<BTreeSet<_>>());
    format!("- {}", lines.join("\n- "))
}

/// The name and the length of each workload.
pub(crate) fn workloads(cases: &[Case]) -> String {
    let known = rows::all();
    let row = |case: &Case| {
        let is_fixed = known.iter().any(|row| row.name == case.name && row.has_fixed_size());
        let name = format!("`{}`", case.name);
        let seconds = (!is_fixed).then_some(case.seconds);
        json!({ "title": case.title, "name": name, "seconds": seconds, "rounds": case.rounds() })
    };
    let mut rows: Vec<_> = cases.iter().map(row).collect();
    rows.dedup();
    render(
        &[
            ("workload", "title", TEXT),
            ("`--rows`", "name", TEXT),
            ("seconds", "seconds", 1),
            ("rounds", "rounds", 0),
        ],
        rows,
    )
}

/// A row for each workload and engine. A ratio divides the figure of the workload's first engine by the row's.
pub(crate) fn by_engine<'a>(cases: impl IntoIterator<Item = &'a Case>) -> String {
    let mut rows = Vec::new();
    for case in cases {
        for (at, series) in case.series.iter().enumerate() {
            let ratio = |figure| case.series[0].ratio(series, figure).filter(|_| at > 0);
            rows.push(series.row(json!({
                "workload": if at == 0 { case.title.as_str() } else { "" }, "engine": series.engine,
                "throughput_ratio": ratio(THROUGHPUT), "p99_ratio": ratio(P99),
                "time_ratio": ratio(TIME), "link_estimate": series.estimate(LINK_SHARE),
            })));
        }
    }
    let is_used = |(_, key, _): &Column<'_>| rows.iter().any(|row: &Value| !row[key].is_null());
    render(&COLUMNS.into_iter().filter(is_used).collect::<Vec<_>>(), rows)
}

/// The table of [`by_engine`] for each volume, under a heading. The rows with many groups have a table of their own.
pub(crate) fn by_volume(cases: &[Case]) -> String {
    let (groups, others): (Vec<_>, Vec<_>) =
        cases.iter().cloned().partition(|case| case.of(SUPERVISED).is_some());
    let mut tables = Vec::from_iter((!others.is_empty()).then(|| by_volume_with(&others, "")));
    tables.extend((!groups.is_empty()).then(|| many_groups::table(&groups)));
    tables.join("\n\n")
}

/// The table of [`by_engine`] for each volume, with some text before the volume's name in its heading.
pub(crate) fn by_volume_with(cases: &[Case], prefix: &str) -> String {
    let section = |volume: String| {
        format!(
            "### {prefix}{volume}\n\n{}",
            by_engine(cases.iter().filter(|case| case.environment.volume() == volume))
        )
    };
    volumes(cases).into_iter().map(section).collect::<Vec<_>>().join("\n\n")
}
