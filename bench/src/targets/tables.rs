//! Formats the results of `targets` as Markdown.

use std::collections::BTreeMap;

use seawall_bench::stats::Estimate;

use super::data::{Figure, Part, Run, Series};
use super::verdicts::{self, Target};

/// The columns for a new store.
pub(super) const NEW_STORE: &[Figure] = &[
    Figure::EntriesPerSecond,
    Figure::P50Micros,
    Figure::P99Micros,
    Figure::DeviceBytes,
    Figure::ChargedBytes,
    Figure::CreationMillis,
];
const ABSENT: &str = "-";

/// A column's heading and its number of decimal places.
fn column(figure: Figure) -> (&'static str, usize) {
    match figure {
        Figure::EntriesPerSecond => ("entries/s", 0),
        Figure::P50Micros => ("p50, µs", 0),
        Figure::P99Micros => ("p99, µs", 0),
        Figure::DeviceBytes => ("device bytes", 2),
        Figure::ChargedBytes => ("charged bytes", 2),
        Figure::CreationMillis => ("creation, ms", 1),
        Figure::WrittenMib => ("after the writes, MiB", 1),
        Figure::IdleMib => ("idle, MiB", 1),
        Figure::IdleSeconds => ("idle time, s", 0),
    }
}

/// Builds a table whose first `labels` columns are aligned to the left, and the others to the right.
pub(crate) fn table(head: &[&str], labels: usize, rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let rule = "---|".repeat(labels) + &"---:|".repeat(head.len() - labels);
    let rows: Vec<String> = rows.into_iter().map(|cells| format!("\n| {} |", cells.join(" | "))).collect();
    format!("| {} |\n|{rule}{}", head.join(" | "), rows.concat())
}

fn median_cell(series: Option<&Series>, figure: Figure) -> String {
    let digits = column(figure).1;
    series
        .and_then(|series| series.median(figure))
        .map_or(ABSENT.into(), |median| format!("{median:.digits$}"))
}

/// Where and how long each part was measured, and with which versions of the other projects.
pub(crate) fn conditions(run: &Run) -> String {
    let mut parts: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (part, measured) in &run.0 {
        let rounds = || measured.series.iter().map(Series::rounds);
        let rounds = match (rounds().min().unwrap_or(0), rounds().max().unwrap_or(0)) {
            (least, most) if least == most => least.to_string(),
            (least, most) => format!("{least} to {most}"),
        };
        let setting = format!("{}, with `--seconds {}`", measured.environment, measured.seconds);
        parts.entry(setting).or_default().push(format!("{part} {rounds}"));
    }
    let mut lines: Vec<String> = parts
        .iter()
        .map(|(setting, parts)| format!("Measured on {setting}. Rounds: {}.", parts.join(", ")))
        .collect();
    let mut versions: Vec<String> =
        run.0.values().flat_map(|m| &m.versions).map(|(name, version)| format!("{name} {version}")).collect();
    versions.sort();
    versions.dedup();
    if !versions.is_empty() {
        lines.push(format!("Versions: {}.", versions.join(", ")));
    }
    lines.extend(run.0.values().flat_map(|measured| measured.notes.clone()));
    format!("- {}", lines.join("\n- "))
}

/// The table of targets, and how many are met.
pub(crate) fn targets(run: &Run) -> String {
    let targets = verdicts::all(run);
    let row = |target: &Target| {
        let value = target.measured.map_or(ABSENT.into(), |measured| format!("{:.3}", measured.median));
        let interval = target.measured.filter(|measured| measured.low < measured.high);
        let interval =
            interval.map_or(ABSENT.into(), |Estimate { low, high, .. }| format!("{low:.2} to {high:.2}"));
        vec![target.measure.clone(), target.bound.to_string(), value, interval, target.verdict().into()]
    };
    let table =
        table(&["measure", "target", "measured", "95 % interval", "result"], 2, targets.iter().map(row));
    format!("{table}\n\n{}.", score(&targets))
}

/// Counts the verdicts.
pub(crate) fn score(targets: &[Target]) -> String {
    let met = targets.iter().filter(|target| target.is_met()).count();
    let score = format!("{met} of {} targets are met", targets.len());
    match targets.iter().filter(|target| target.measured.is_none()).count() {
        0 => score,
        absent => format!("{score} ({absent} not measured)"),
    }
}

/// A row for each workload and engine. The last column compares the workload's first engine with the row's.
pub(super) fn by_engine(run: &Run, part: Part, figures: &[Figure]) -> String {
    let has_ratio = figures.contains(&Figure::EntriesPerSecond);
    let first_engine = run.all(part).next().map_or("seawall", |series| &series.engine);
    let ratio_head = format!("throughput of {first_engine} / engine");
    let mut head = vec!["workload", "engine"];
    head.extend(figures.iter().map(|figure| column(*figure).0));
    head.extend(has_ratio.then_some(ratio_head.as_str()));
    let row = |series: &Series| {
        let Series { workload, engine, .. } = series;
        let is_first = engine == first_engine;
        let mut cells = vec![if is_first { workload.clone() } else { String::new() }, engine.clone()];
        cells.extend(figures.iter().map(|figure| median_cell(Some(series), *figure)));
        let ratio =
            run.ratio(part, workload, Figure::EntriesPerSecond, [first_engine, engine]).filter(|_| !is_first);
        let ratio =
            ratio.map(|Estimate { median, low, high }| format!("{median:.2} ({low:.2} to {high:.2})"));
        cells.extend(has_ratio.then(|| ratio.unwrap_or_default()));
        cells
    };
    table(&head, 2, run.all(part).map(row))
}

/// A row for each workload and a column for each engine.
fn matrix(run: &Run, part: Part, figure: Figure) -> String {
    let distinct = |name: fn(&Series) -> &str| {
        run.all(part).map(name).fold(Vec::new(), |mut names, name| {
            names.extend((!names.contains(&name)).then_some(name));
            names
        })
    };
    let engines = distinct(|series| &series.engine);
    let row = |workload: &str| {
        let cells = engines.iter().map(|engine| median_cell(run.series(part, workload, engine), figure));
        [workload.to_owned()].into_iter().chain(cells).collect()
    };
    let head = [&[column(figure).0], &engines[..]].concat();
    table(&head, 1, distinct(|series| &series.workload).into_iter().map(row))
}

/// The detailed table of each part that was measured. The comparison with an earlier build has only its targets.
pub(crate) fn details(run: &Run) -> Vec<(Part, String)> {
    use Figure::{DeviceBytes, EntriesPerSecond, IdleMib, IdleSeconds, P50Micros, P99Micros, WrittenMib};
    let table = |part| match part {
        Part::NewStore => Some(by_engine(run, part, NEW_STORE)),
        Part::Compression => Some(by_engine(run, part, &[EntriesPerSecond, P99Micros, DeviceBytes])),
        Part::Idle => Some(by_engine(run, part, &[WrittenMib, IdleMib, IdleSeconds])),
        Part::Reads => Some(by_engine(run, part, &[EntriesPerSecond])),
        Part::Steady => {
            Some([EntriesPerSecond, P99Micros].map(|figure| matrix(run, part, figure)).join("\n\n"))
        }
        Part::Cluster => Some(by_engine(run, part, &[EntriesPerSecond, P50Micros, P99Micros, DeviceBytes])),
        Part::Earlier => None,
    };
    run.0.keys().filter_map(|&part| Some((part, table(part)?))).collect()
}
