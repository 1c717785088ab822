//! The released layout of `targets --keep`: one JSON file for each part, which holds the results of one volume.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use seawall_bench::environment::Environment;
use seawall_bench::results::{Case, Figures, P50, P99, PEAK_MIB, Series};
use seawall_bench::saved;
use serde::{Deserialize, Serialize};

use super::rows::{self, Part, Row};

/// The figures that have another name in these files.
const RENAMED: [(&str, &str); 4] =
    [(P50, "p50_micros"), (P99, "p99_micros"), ("creation_ms", "creation_millis"), (PEAK_MIB, "written_mib")];

#[derive(Serialize, Deserialize)]
struct PartFile {
    environment: Environment,
    seconds: f64,
    versions: BTreeMap<String, String>,
    notes: Vec<String>,
    series: Vec<PartSeries>,
}

#[derive(Serialize, Deserialize)]
struct PartSeries {
    workload: String,
    engine: String,
    rounds: Vec<Figures>,
}

fn files(dir: &Path) -> impl Iterator<Item = (Part, PathBuf)> {
    let parts = Part::value_variants()
        .iter()
        .filter(|part| !matches!(part, Part::Life | Part::Node | Part::CatchUp | Part::Disk | Part::Groups));
    parts.filter_map(move |part| {
        Some((*part, dir.join(format!("{}.json", part.to_possible_value()?.get_name()))))
    })
}

/// A row's name in its part's file.
fn workload(row: &Row) -> String {
    if row.name == "new-bulk-64k" {
        return "512 MiB of 64 KiB entries".into();
    }
    let prefixes = ["new store, ", "steady state, ", "idle after "];
    prefixes
        .iter()
        .find_map(|prefix| row.title.strip_prefix(prefix))
        .unwrap_or(&row.title)
        .replace(" cluster", "")
}

fn renamed(rounds: &[Figures], names: [(&str, &str); 4]) -> Vec<Figures> {
    let rename = |(name, value): (&String, &f64)| {
        (names.iter().find(|(from, _)| from == name).map_or(&**name, |(_, to)| *to).to_owned(), *value)
    };
    rounds.iter().map(|round| round.iter().map(rename).collect()).collect()
}

/// The cases in the files that a directory has.
pub(super) fn read(dir: &Path) -> anyhow::Result<Vec<Case>> {
    let mut cases = Vec::new();
    for (part, path) in files(dir).filter(|(_, path)| path.exists()) {
        let file: PartFile = saved::read(&path, "`targets --keep`")?;
        for row in rows::all().iter().filter(|row| row.part == part) {
            let series =
                file.series.iter().filter(|series| series.workload == workload(row)).map(|series| Series {
                    engine: series.engine.clone(),
                    rounds: renamed(&series.rounds, RENAMED.map(|(now, then)| (then, now))),
                    ..Series::default()
                });
            let case = Case::of_series(
                file.environment.clone(),
                [&row.name, &row.title],
                file.seconds,
                series.collect(),
            );
            let (versions, notes) = (file.versions.clone(), file.notes.clone());
            cases.extend((case.rounds() > 0).then_some(Case { versions, notes, ..case }));
        }
    }
    Ok(cases)
}

/// Writes the file of each part that has cases. If they are from several volumes, the file is outdated and is removed.
pub(super) fn write(dir: &Path, cases: &[Case]) -> anyhow::Result<()> {
    let rows = rows::all();
    for (part, path) in files(dir) {
        let row = |case: &Case| rows.iter().find(|row| row.name == case.name && row.part == part);
        let own: Vec<_> = cases.iter().filter_map(|case| Some((row(case)?, case))).collect();
        let is_only_volume = |first: &Case| {
            own.iter().all(|(_, case)| case.environment.volume() == first.environment.volume())
        };
        let Some((_, first)) = own.first() else { continue };
        if !is_only_volume(first) {
            if path.exists() {
                std::fs::remove_file(&path)?;
            }
            continue;
        }
        let (environment, seconds, notes) = (first.environment.clone(), first.seconds, first.notes.clone());
        let mut file =
            PartFile { environment, seconds, versions: BTreeMap::new(), notes, series: Vec::new() };
        for (row, case) in &own {
            file.versions.extend(case.versions.clone());
            file.series.extend(case.series.iter().map(|series| PartSeries {
                workload: workload(row),
                engine: series.engine.clone(),
                rounds: renamed(&series.rounds, RENAMED),
            }));
        }
        saved::write(&path, &file)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::targets::tests::case;

    #[test]
    fn a_second_volume_leaves_no_outdated_file() {
        let dir = tempfile::tempdir().unwrap();
        let cases = ["ext4", "xfs"].map(|volume| case("raft-rs-1", volume, P99, &[("seawall", &[1.0])]));
        for count in [1, 2] {
            write(dir.path(), &cases[..count]).unwrap();
            assert_eq!(dir.path().join("cluster.json").exists(), count == 1);
        }
    }

    /// The files are those of release ea81978, cut to their first round and two decimals.
    #[test]
    fn released_files_are_read_and_written_again() {
        let (released, copy) =
            (Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released"), tempfile::tempdir().unwrap());
        let cases = read(&released).unwrap();
        assert!(
            cases.iter().any(
                |case| case.name == "raft-rs-64" && case.ratio(["seawall", "raft-engine"], P99).is_some()
            )
        );
        write(copy.path(), &cases).unwrap();
        for ((_, old), (_, new)) in files(&released).zip(files(copy.path())) {
            let [old, new] = [old, new].map(|path| {
                let mut file: Value = saved::read(&path, "a test").unwrap();
                file["series"].as_array_mut().unwrap().sort_by_key(|series| series["workload"].to_string());
                file
            });
            assert_eq!((&old["series"], &old["versions"]), (&new["series"], &new["versions"]));
        }
    }
}
