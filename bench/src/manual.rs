//! `seawall-bench manual`: regenerates the figures in `docs/benchmarks.md` and `README.md` from `bench/results`.
//!
//! A generated block stands between the lines `<!-- generated: NAME -->` and `<!-- end -->`. The rest of a page is left
//! as it is, and must therefore not repeat or interpret the figures.

use std::path::{Path, PathBuf};

use anyhow::Context;
use seawall_bench::workload::APPENDS;

use crate::targets::data::Run;
use crate::targets::{summary, tables};

const PAGES: [&str; 2] = ["docs/benchmarks.md", "README.md"];
const BEGIN: &str = "<!-- generated: ";
const END: &str = "<!-- end -->";

fn path(from_root: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(from_root)
}

pub(crate) fn regenerate() -> anyhow::Result<()> {
    let run = Run::read(&path("bench/results"))?;
    for page in PAGES {
        let update =
            || anyhow::Ok(std::fs::write(path(page), fill(&std::fs::read_to_string(path(page))?, &run)?)?);
        update().with_context(|| format!("updating {page}"))?;
    }
    Ok(())
}

/// Replaces the content of every generated block.
fn fill(page: &str, run: &Run) -> anyhow::Result<String> {
    let mut pieces = page.split(BEGIN);
    let mut filled = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (name, rest) = piece.split_once(" -->").context("a block's name is not closed")?;
        let (_, after) = rest.split_once(END).with_context(|| format!("the block {name} has no end"))?;
        filled += &format!("{BEGIN}{name} -->\n\n{}\n\n{END}{after}", block(name, run)?);
    }
    Ok(filled)
}

fn block(name: &str, run: &Run) -> anyhow::Result<String> {
    Ok(match name {
        "headline" => summary::headline(run),
        "behind" => summary::behind(run),
        "conditions" => tables::conditions(run),
        "targets" => tables::targets(run),
        "workloads" => {
            let rows = APPENDS
                .iter()
                .map(|w| vec![w.title.into(), w.what.into(), format!("`{}`", w.label), w.name.into()]);
            tables::table(&["workload", "definition", "`--workloads`", "in JSON output"], 4, rows)
        }
        part => {
            let table = tables::details(run).into_iter().find(|(measured, _)| measured.to_string() == part);
            table.with_context(|| format!("bench/results has no part {part}"))?.1
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pages_match_the_stored_results() {
        let run = Run::read(&path("bench/results")).unwrap();
        for page in PAGES {
            let text = std::fs::read_to_string(path(page)).unwrap();
            assert!(text.contains(BEGIN), "{page} has no generated block");
            assert!(fill(&text, &run).unwrap() == text, "{page} is out of date: run `seawall-bench manual`");
        }
    }

    #[test]
    fn only_the_blocks_are_replaced() {
        let run = Run::default();
        let page = fill("a\n<!-- generated: targets -->\nstale\n<!-- end -->\nb\n", &run).unwrap();
        assert!(page.starts_with("a\n") && page.ends_with("\nb\n"), "{page}");
        assert!(page.contains("not measured") && !page.contains("stale"), "{page}");
        assert!(fill("<!-- generated: targets -->\n", &run).is_err());
        assert!(fill("<!-- generated: cluster -->\n<!-- end -->", &run).is_err());
    }
}
