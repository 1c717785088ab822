//! The rows and the table of `compare`, relative to the raw baseline.
//!
//! An engine that acknowledged a single writer without a sync is listed separately, because its writes were not durable.

use anyhow::Context;
use seawall_bench::results::{Case, Series, THROUGHPUT};
use seawall_bench::table::{Column, TEXT, render};
use seawall_bench::workload::{Shape, Workload};
use serde_json::{Value, json};

use crate::engines::{ENGINES, RAW};

const COLUMNS: [Column<'_>; 9] = [
    ("workload", "label", TEXT),
    ("engine", "engine", TEXT),
    ("ratio to raw", "ratio", 2),
    ("entries/s", THROUGHPUT, 0),
    ("p50 us", "p50_us", 0),
    ("p99 us", "p99_us", 0),
    ("p99.9 us", "p999_us", 0),
    ("max us", "max_us", 0),
    ("syncs/ack", "syncs_per_ack", 3),
];

/// False if a single-writer workload shows an acknowledgement without a sync.
pub(crate) fn is_synced(cases: &[Case], engine: &str) -> bool {
    let alone = |case: &&Case| Workload::named(&case.name).is_some_and(|w| w.shape == Shape::Callers(1));
    let own = cases.iter().filter(alone).filter_map(|case| case.of(engine));
    own.filter_map(|series| series.details["syncs_per_ack"].as_f64()).all(|syncs| syncs > 0.99)
}

/// Rates are medians of the rounds, and latencies are over all rounds.
fn row(cases: &[Case], case: &Case, series: &Series) -> anyhow::Result<Value> {
    let workload = Workload::parse(&case.name)?;
    let ratio = case.ratio([&series.engine, RAW], THROUGHPUT).context("the results lack the raw baseline")?;
    let (rate, all) =
        series.median(THROUGHPUT).zip(series.latencies.as_ref()).context("the results lack latencies")?;
    Ok(json!({
        "workload": workload.name, "label": workload.label, "engine": series.engine,
        "ratio": ratio, "ratio_to_raw": ratio.median, "ratio_low": ratio.low, "ratio_high": ratio.high,
        "acks_per_second": rate / workload.batch_entries() as f64, THROUGHPUT: rate,
        "p50_us": all.quantile_us(0.5), "p99_us": all.quantile_us(0.99), "p999_us": all.quantile_us(0.999),
        "max_us": all.max_us(), "syncs_per_ack": series.details["syncs_per_ack"], "syncs": series.details["syncs"],
        "synced": is_synced(cases, &series.engine),
    }))
}

pub(crate) fn rows(cases: &[Case]) -> anyhow::Result<Vec<Value>> {
    cases.iter().flat_map(|case| case.series.iter().map(move |series| row(cases, case, series))).collect()
}

/// The version and the settings of each engine that was measured.
pub(crate) fn engines(cases: &[Case]) -> Vec<String> {
    let measured =
        ENGINES.iter().filter_map(|e| Some((e, cases.iter().find(|case| case.of(e.name).is_some())?)));
    measured.map(|(engine, case)| engine.described(case)).collect()
}

/// Formats at least one case as Markdown.
pub(crate) fn page(cases: &[Case]) -> anyhow::Result<String> {
    let (first, last) = (&cases[0], &cases[cases.len() - 1]);
    let (synced, apart): (Vec<_>, Vec<_>) = rows(cases)?.into_iter().partition(|row| row["synced"] == true);
    let setting =
        format!("{}, {} rounds of {:.0} ms", first.environment, first.rounds(), first.seconds * 1e3);
    let mut sections = vec![format!("{setting}\n{}", last.notes.join("\n")), render(&COLUMNS, synced)];
    if !apart.is_empty() {
        sections.extend(["Not comparable: acknowledged without a sync.".into(), render(&COLUMNS, apart)]);
    }
    sections.push(format!("- {}", engines(cases).join("\n- ")));
    Ok(sections.join("\n\n"))
}

#[cfg(test)]
mod tests {
    use seawall_bench::sample::Latencies;

    use super::*;
    use crate::targets::tests::case;

    #[test]
    fn an_engine_that_does_not_sync_is_listed_separately() {
        let cases = [("W1-256", [1.0, 1.0, 0.0]), ("W2", [0.02, 0.02, 0.01])].map(|(workload, syncs)| {
            let mut case =
                case(workload, "xfs", THROUGHPUT, &[(RAW, &[2.0]), ("honest", &[1.0]), ("quick", &[4.0])]);
            for (series, syncs) in case.series.iter_mut().zip(syncs) {
                (series.latencies, series.details) =
                    (Some(Latencies::default()), json!({ "syncs_per_ack": syncs }));
            }
            case
        });
        let page = page(&cases).unwrap();
        let (synced, apart) = page.split_once("Not comparable").expect("one does not sync");
        assert!(synced.contains("| 64-writers | honest | 0.50 ") && !synced.contains("quick"), "{page}");
        assert!(
            apart.contains("| 1-writer | quick | 2.00 ") && apart.contains("| 64-writers | quick |"),
            "{page}"
        );
    }
}
