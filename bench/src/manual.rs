//! `seawall-bench manual`: regenerates the figures and charts of `docs/benchmarks.md` and `README.md` from `bench/results`.
//!
//! A generated block stands between the lines `<!-- generated: NAME -->` and `<!-- end -->`. The rest of a page is left
//! as it is, and must therefore not repeat or interpret the figures.

use std::path::{Path, PathBuf};

use anyhow::Context;
use seawall_bench::results::{self, Case, P99, THROUGHPUT};

use crate::engines::{EARLIER, GROWING, RAW};
use crate::plots;
use crate::targets::rows::{self, DEFAULT_PARTS, Part};
use crate::targets::{FILE, many_groups, summary, tables};

const PAGES: [&str; 2] = ["docs/benchmarks.md", "README.md"];
/// The file, the figure and the caption of each chart.
const CHARTS: [(&str, &str, &str); 2] = [
    (
        "docs/images/bench-throughput.svg",
        THROUGHPUT,
        "throughput of seawall / other engine (higher is better)",
    ),
    ("docs/images/bench-p99.svg", P99, "p99 latency of seawall / other engine (lower is better)"),
];
const HEADLINE_CHART: &str = "docs/images/bench-headline.svg";
const HEADLINE_VOLUME: &str = "ext4";
const BEGIN: &str = "<!-- generated: ";
const END: &str = "<!-- end -->";

fn path(from_root: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(from_root)
}

pub(crate) fn regenerate() -> anyhow::Result<()> {
    files()?.into_iter().try_for_each(|(file, text)| {
        std::fs::write(path(file), text).with_context(|| format!("writing {file}"))
    })
}

/// The cases of some parts, without the series of some engines.
fn select(run: &[Case], parts: &[Part], without: &[&str]) -> Vec<Case> {
    let rows = rows::all();
    let mut cases = run.to_vec();
    cases.retain(|case| rows.iter().any(|row| row.name == case.name && parts.contains(&row.part)));
    cases.iter_mut().for_each(|case| case.series.retain(|series| !without.contains(&series.engine.as_str())));
    cases
}

/// The appends of seawall and the other engines. The raw baseline is none.
fn compared(run: &[Case]) -> Vec<Case> {
    select(run, &DEFAULT_PARTS, &[EARLIER, RAW])
}

/// What each page and chart should contain. They do not show an earlier build.
fn files() -> anyhow::Result<Vec<(&'static str, String)>> {
    let run = results::read(&path("bench/results").join(FILE))?;
    let mut files = Vec::new();
    for page in PAGES {
        let filled = || fill(&std::fs::read_to_string(path(page))?, &run);
        files.push((page, filled().with_context(|| format!("updating {page}"))?));
    }
    let run = compared(&run);
    for (file, figure, caption) in CHARTS {
        let panel = |volume| {
            let own = run.iter().filter(|case| case.environment.volume() == volume);
            (
                format!("{volume}: {caption}"),
                own.flat_map(|case| plots::against_peers(case, figure)).collect(),
            )
        };
        let panels: Vec<_> = tables::volumes(&run).into_iter().map(panel).collect();
        files.push((file, plots::ratios(&panels, 0.2..5.0)?));
    }
    let bars = summary::charted(&run, HEADLINE_VOLUME);
    files.push((
        HEADLINE_CHART,
        plots::bars(&format!("Durable writes per second, on {HEADLINE_VOLUME}"), &bars)?,
    ));
    Ok(files)
}

/// Replaces the content of every generated block.
fn fill(page: &str, run: &[Case]) -> anyhow::Result<String> {
    let mut pieces = page.split(BEGIN);
    let mut filled = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (name, rest) = piece.split_once(" -->").context("a block's name is not closed")?;
        let (_, after) = rest.split_once(END).with_context(|| format!("the block {name} has no end"))?;
        filled += &format!("{BEGIN}{name} -->\n\n{}\n\n{END}{after}", block(name, run)?);
    }
    Ok(filled)
}

fn block(name: &str, run: &[Case]) -> anyhow::Result<String> {
    let appends = select(run, &DEFAULT_PARTS, &[EARLIER]);
    let catch_ups = select(run, &[Part::CatchUp], &[EARLIER]);
    let disk = select(run, &[Part::Disk], &[EARLIER]);
    let groups = select(run, &[Part::Groups], &[EARLIER]);
    let with_peers = [compared(run), select(run, &[Part::Disk], &[EARLIER, RAW, GROWING])].concat();
    Ok(match name {
        "against-raw" => summary::against_raw(&disk),
        "headline" => summary::headline(&compared(run)),
        "furthest-behind" => summary::furthest_behind(&with_peers),
        "behind" => summary::behind(&with_peers),
        "conditions" => tables::conditions(&[appends, disk, groups, catch_ups].concat()),
        "workloads" => tables::workloads(&[appends, disk, groups].concat()),
        "tables" => tables::by_volume(&appends),
        "disk" => tables::by_volume_with(&disk, "Next to the disk on "),
        "groups" => many_groups::table(&groups),
        "catch-up" => tables::by_volume_with(&catch_ups, "Catching up on "),
        _ => anyhow::bail!("there is no block {name}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::targets::tests::case;

    #[test]
    fn the_pages_match_the_stored_results() {
        for (file, expected) in files().unwrap() {
            let text = std::fs::read_to_string(path(file)).unwrap();
            assert!(text.contains(BEGIN) || !PAGES.contains(&file), "{file} has no generated block");
            assert!(text == expected, "{file} is out of date: run `seawall-bench manual`");
        }
    }

    #[test]
    fn a_bulk_load_counts_as_behind_a_peer_and_not_behind_the_baseline() {
        let engines = [("seawall", &[1.0][..]), (GROWING, &[4.0]), ("raft-engine-uncompressed", &[2.0])];
        let run = [case("load-64k", "xfs", THROUGHPUT, &engines)];
        let sentence = block("furthest-behind", &run).unwrap();
        assert!(sentence.contains("0.50 times the throughput of raft-engine-uncompressed"), "{sentence}");
    }

    #[test]
    fn only_the_blocks_are_replaced() {
        let page = fill("a\n<!-- generated: behind -->\nstale\n<!-- end -->\nb\n", &[]).unwrap();
        assert!(page.starts_with("a\n") && page.ends_with("\nb\n"), "{page}");
        assert!(page.contains("no such workload") && !page.contains("stale"), "{page}");
        assert!(fill("<!-- generated: behind -->\n", &[]).is_err());
        assert!(fill("<!-- generated: unknown -->\n<!-- end -->", &[]).is_err());
    }
}
