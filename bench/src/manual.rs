//! Generates the tables of `docs/benchmarks.md` and the README's headline from `bench/results`, and checks
//! that the pages contain them. A failing test prints the text to paste.

use std::path::{Path, PathBuf};

use seawall_bench::cluster::{HEAD, Line};
use seawall_bench::stats::Estimate;
use seawall_bench::workload::{APPENDS, Workload};

use crate::engines::RAW;
use crate::results::{Results, Row};

fn path(from_root: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(from_root)
}

fn stored() -> (Results, Vec<Line>) {
    let clusters = std::fs::read(path("bench/results/clusters.json")).unwrap();
    (Results::read(&path("bench/results/appends.json")).unwrap(), serde_json::from_slice(&clusters).unwrap())
}

/// Ignores differences in whitespace, so that the page may be wrapped.
#[track_caller]
fn check(page: &str, blocks: &[String]) {
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let text = words(&std::fs::read_to_string(path(page)).unwrap());
    let missing: Vec<_> = blocks.iter().filter(|block| !text.contains(&words(block))).cloned().collect();
    assert!(missing.is_empty(), "{page} must contain:\n\n{}\n", missing.join("\n\n"));
}

/// A Markdown table with a row for each engine and a column for each workload.
fn matrix(rows: &[Row], engines: &str, cell: fn(&Row) -> String) -> String {
    let labels: Vec<_> = APPENDS.iter().map(|workload| workload.label).collect();
    let mut table = format!("| engine | {} |\n|---|{}", labels.join(" | "), "---:|".repeat(labels.len()));
    for engine in engines.split(' ') {
        let find =
            |w: &Workload| rows.iter().find(|r| r.engine == engine && r.workload == w.name && r.synced);
        let cells: Vec<_> = APPENDS.iter().map(|w| find(w).map_or("-".to_owned(), cell)).collect();
        table += &format!("\n| {engine} | {} |", cells.join(" | "));
    }
    table
}

#[test]
fn the_benchmark_page_matches_the_stored_results() {
    let (results, clusters) = stored();
    let (rows, Results { environment, rounds, milliseconds, .. }) = (results.rows().unwrap(), &results);
    let all = "raw seawall seawall-batched raft-engine okaywal raft-log wal-db walrus rocksdb fjall sqlite lmdb redb";
    let throughput = |row: &Row| match row.engine.as_str() {
        RAW => format!("{:.0}", row.entries_per_second),
        _ => format!("{:.2}", row.ratio_to_raw),
    };
    let blocks = [
        APPENDS
            .iter()
            .map(|w| format!("| `{}` | {} | {} |", w.label, w.name, w.what))
            .collect::<Vec<_>>()
            .join("\n"),
        format!("{environment}, in {rounds} rounds of {milliseconds} ms"),
        matrix(&rows, all, throughput),
        matrix(&rows, "raw seawall raft-engine okaywal rocksdb", |row| format!("{:.0}", row.p99_us)),
        clusters.iter().fold(HEAD.to_owned(), |table, line| format!("{table}\n{line}")),
    ];
    check("docs/benchmarks.md", &blocks);
}

#[test]
fn the_readme_headline_matches_the_stored_results() {
    let (results, clusters) = stored();
    let ratio = |workload: &str, other: &str| {
        let code = Workload::named(workload).unwrap().name;
        let rates = |engine: &str| results.record(code, engine).unwrap().rates();
        Estimate::of_ratios(&rates("seawall"), &rates(other)).median
    };
    let cluster =
        |store: &str| clusters.iter().find(|l| l.clients == 64 && l.store == store).unwrap().ratios[0].median;
    let headline = format!(
        "- **One writer** that syncs every 256 B entry gets {:.2} of the throughput of a bare `pwrite` and `fdatasync` loop.\n\
         - **64 writers** get {:.1} times the throughput of raft-engine and {:.1} times that of RocksDB.\n\
         - **A three-node cluster** with 64 clients has {:.1} times the throughput of raft-log (openraft) and {:.1} times \
         that of raft-engine (raft-rs).\n\
         - **seawall is behind** okaywal with one writer ({:.2} of its throughput), and raft-engine with one writer that \
         pipelines its entries ({:.2}).",
        ratio("1-writer", RAW),
        ratio("64-writers", "raft-engine"),
        ratio("64-writers", "rocksdb"),
        cluster("raft-log"),
        cluster("raft-engine"),
        ratio("1-writer", "okaywal"),
        ratio("pipelined", "raft-engine"),
    );
    check("README.md", &[headline]);
}
