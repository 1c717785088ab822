//! `seawall-bench targets`: measures rows on volumes, and reports which performance targets are met.
//!
//! `rows` lists the workloads and `measure` runs one of them. The verdicts, the tables and the README's summary are
//! computed from the stored rounds.

mod catch_up;
pub(crate) mod many_groups;
mod measure;
pub(crate) mod new_store;
mod parts;
mod places;
pub(crate) mod rows;
mod setup;
pub(crate) mod summary;
pub(crate) mod tables;
mod verdicts;

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, ensure};
use seawall_bench::results::{self, Case};
use seawall_bench::table::note;

use crate::engines::EARLIER;
use crate::volume::{self, FileSystem};
use places::Places;
use rows::{DEFAULT_PARTS, Kind, Part, Row};
use setup::Programs;

/// The results file in the directory of `--keep`.
pub(crate) const FILE: &str = "run.jsonl";

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Make a loop volume in `--dir` for each of these file systems, measure on it and remove it (needs root). It has 2 GiB,
    /// or up to 10 GiB for the part `catch-up`.
    #[arg(long, value_delimiter = ',')]
    volumes: Vec<FileSystem>,
    /// Measure in each of these directories, such as one on each disk [default: `--dir`].
    #[arg(long, value_delimiter = ',', value_name = "DIR")]
    on: Vec<PathBuf>,
    /// Groups of rows to run, separated by commas [default: life,cluster,node].
    #[arg(long, value_delimiter = ',')]
    parts: Vec<Part>,
    /// Single rows to run, such as 1-writer, neighbour, batch or raft-rs-64. An unknown name lists them all.
    #[arg(long, value_delimiter = ',')]
    rows: Vec<String>,
    #[command(flatten)]
    effort: Effort,
    /// An earlier build of seawall-bench, to measure in the same rounds. Cluster and node rows include it if its
    /// seawall-bench-cluster or seawall-load is in the same directory.
    #[arg(long, value_name = "EXECUTABLE")]
    earlier: Option<PathBuf>,
    /// The commit of that build, to record with the results.
    #[arg(long, value_name = "COMMIT", requires = "earlier")]
    earlier_commit: Option<String>,
    /// Take seawall, seawall-bench-peers, seawall-bench-cluster, seawall-load and seawall-node from here instead of building them.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Save the results in this directory. They replace those for the same row and kind of file system, and the others are kept.
    /// To compare two disks with the same kind, name both in one `--on`.
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
    /// Measure nothing, and print the results that `--keep` saved in this directory.
    #[arg(long, value_name = "DIR")]
    #[arg(conflicts_with_all = ["earlier", "keep", "parts", "rows", "volumes", "on", "rounds", "seconds"])]
    from: Option<PathBuf>,
    /// Also print the figures of every engine.
    #[arg(long)]
    details: bool,
}

/// The length of a run.
#[derive(Clone, Copy, clap::Args)]
struct Effort {
    /// Number of rounds [default: depends on the row].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: Option<u32>,
    /// Duration of one measurement of a new store or a cluster [default: 1 to 10, depending on the row].
    /// Turns in the steady state and the idle time are multiplied by it.
    #[arg(long, value_parser = parse_seconds)]
    seconds: Option<f64>,
}

fn parse_seconds(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|seconds| (0.01..=3600.0).contains(seconds)).ok_or("expected 0.01 to 3600")
}

impl Effort {
    fn apply(self, row: Row) -> Row {
        let scale = if matches!(row.kind, Kind::Steady { .. } | Kind::Idle) { row.seconds } else { 1.0 };
        let seconds = self.seconds.map_or(row.seconds, |seconds| seconds * scale);
        Row { seconds, rounds: self.rounds.unwrap_or(row.rounds), ..row }
    }
}

impl Args {
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        let (cases, failed) = match &self.from {
            Some(from) => (read(from)?, Vec::new()),
            None => self.measure(dir)?,
        };
        ensure!(
            !cases.is_empty() || !failed.is_empty(),
            "there are no results in {}; `targets --keep DIR` saves them",
            self.from.as_deref().unwrap_or(dir).display()
        );
        let (targeted, others): (Vec<_>, Vec<_>) = cases.iter().cloned().partition(verdicts::has_target);
        let mut sections = vec![tables::conditions(&cases)];
        let detailed = if self.details { &cases } else { &others };
        sections.extend((!detailed.is_empty()).then(|| tables::by_volume(detailed)));
        sections.extend((!targeted.is_empty()).then(|| verdicts::table(&targeted)));
        if !cases.is_empty() {
            note(false, &sections.join("\n\n"))?;
        }
        ensure!(failed.is_empty(), "these rows failed, for the reasons above: {}", failed.join(", "));
        Ok(())
    }

    /// Returns all results and the rows that failed. A failure does not stop the other rows.
    fn measure(&self, dir: &Path) -> anyhow::Result<(Vec<Case>, Vec<String>)> {
        let mut rows = self.rows()?;
        if !self.volumes.is_empty() {
            volume::check_root()?;
        }
        let mut dirs = self.on.clone();
        dirs.extend((dirs.is_empty() && self.volumes.is_empty()).then(|| dir.to_owned()));
        let mut places = Places::in_dirs(&dirs)?;
        let (mut cases, mut failed) = (Vec::new(), Vec::new());
        if let Some(keep) = &self.keep {
            std::fs::create_dir_all(keep).with_context(|| format!("creating {}", keep.display()))?;
            cases = read(keep)?;
        }
        let programs = Programs::new(&rows, self.programs.as_deref(), self.earlier.as_deref())?;
        for row in rows.iter_mut().filter(|row| row.takes_earlier_build()) {
            row.engines.extend(programs.host(row.kind, EARLIER).is_ok().then_some(EARLIER));
        }
        let gib = rows.iter().map(Row::volume_gib).max().unwrap_or_default();
        places.make_volumes(dir, &self.volumes, gib)?;
        let list = places.list(&cases)?;
        for (row, place) in rows.iter().flat_map(|row| list.iter().map(move |place| (row, place))) {
            let begun = Instant::now();
            match measure::case(row, &place.dir, &programs) {
                Ok(mut case) => {
                    case.environment.directory.clone_from(&place.label);
                    eprintln!("{} on {} took {:.0?}", row.name, case.environment.volume(), begun.elapsed());
                    let commit = self.earlier_commit.clone().filter(|_| row.engines.contains(&EARLIER));
                    case.versions.extend(commit.map(|commit| (EARLIER.into(), commit)));
                    replace(&mut cases, case);
                    if let Some(keep) = &self.keep {
                        results::write(&keep.join(FILE), &cases)?;
                        parts::write(keep, &cases)?;
                    }
                }
                Err(e) => {
                    eprintln!("{} in {}: {e:#}", row.name, place.name.display());
                    place.lack_of_space(row).iter().for_each(|advice| eprintln!("{advice}"));
                    failed.push(row.name.clone());
                }
            }
        }
        Ok((cases, failed))
    }

    fn rows(&self) -> anyhow::Result<Vec<Row>> {
        let mut rows = rows::all();
        let names: Vec<_> = rows.iter().map(|row| row.name.as_str()).collect();
        for name in &self.rows {
            ensure!(names.contains(&name.as_str()), "unknown row {name:?}; choose from {}", names.join(", "));
        }
        let parts =
            if self.parts.is_empty() && self.rows.is_empty() { &DEFAULT_PARTS } else { &self.parts[..] };
        rows.retain(|row| parts.contains(&row.part) || self.rows.contains(&row.name));
        let can_run = |row: &Row| row.part != Part::Earlier || self.earlier.is_some();
        ensure!(rows.iter().all(can_run), "the part `earlier` needs --earlier");
        Ok(rows.into_iter().map(|row| self.effort.apply(row)).collect())
    }
}

/// The results in a directory of `--keep`, which a release may have written.
fn read(dir: &Path) -> anyhow::Result<Vec<Case>> {
    ensure!(!dir.is_file(), "{} is a file; name the directory that `--keep` wrote to", dir.display());
    let file = dir.join(FILE);
    if file.exists() { results::read(&file) } else { parts::read(dir) }
}

/// Adds a case in place of an older one of the same row and file system, and keeps the cases in the order of the rows.
fn replace(cases: &mut Vec<Case>, case: Case) {
    cases.retain(|old| old.name != case.name || old.environment.volume() != case.environment.volume());
    cases.push(case);
    let rows = rows::all();
    cases.sort_by_key(|case| (rows.iter().position(|row| row.name == case.name), case.environment.volume()));
}

#[cfg(test)]
pub(crate) mod tests {
    use seawall_bench::results::{Series, figures};

    use super::*;

    /// A case with one figure, given its value for each engine and round.
    pub(crate) fn case(name: &str, file_system: &str, figure: &str, engines: &[(&str, &[f64])]) -> Case {
        let series = engines.iter().map(|(engine, values)| Series {
            engine: (*engine).into(),
            rounds: values.iter().map(|value| figures([(figure, *value)])).collect(),
            ..Series::default()
        });
        let mut case = Case::new(&std::env::temp_dir(), [name, name], 1.0, series.collect()).unwrap();
        (case.environment.file_system, case.environment.journal) = (file_system.into(), Some(true));
        case
    }

    #[test]
    fn a_rerun_replaces_only_its_row_on_its_volume() {
        let mut cases = Vec::new();
        for (row, volume, rounds) in
            [("batch", "xfs", 1), ("batch", "ext4", 1), ("1-writer", "xfs", 1), ("batch", "xfs", 2)]
        {
            replace(&mut cases, case(row, volume, "x", &[("seawall", &vec![1.0; rounds])]));
        }
        let kept: Vec<_> =
            cases.iter().map(|c| format!("{} {} {}", c.name, c.environment.volume(), c.rounds())).collect();
        assert_eq!(kept, ["1-writer xfs 1", "batch ext4 1", "batch xfs 2"]);
    }
}
