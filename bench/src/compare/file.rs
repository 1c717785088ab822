//! The setting of a `compare` run, and the file in which `--keep` saves it with the results.

use std::path::Path;

use anyhow::ensure;
use seawall_bench::environment::Environment;
use seawall_bench::results::Case;
use seawall_bench::saved::{self, Record};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::report;
use crate::neighbour;
use crate::syncs::Syncs;

#[derive(Serialize, Deserialize)]
pub(super) struct Setting {
    pub(super) environment: Environment,
    pub(super) rounds: u32,
    pub(super) milliseconds: u64,
    #[serde(default)]
    pub(super) conditions: Conditions,
    #[serde(default)]
    pub(super) left_out: Vec<LeftOut>,
}

/// What applied to every engine.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Conditions {
    pub(super) slow_us: Option<u32>,
    pub(super) neighbour: bool,
    #[serde(default)]
    pub(super) busy: bool,
    pub(super) warm_up_ms: Option<u64>,
}

/// An engine that was not measured.
#[derive(Serialize, Deserialize)]
pub(crate) struct LeftOut {
    pub(super) engine: String,
    /// The workload, if not all.
    pub(super) workload: Option<String>,
    pub(super) why: String,
}

impl LeftOut {
    pub(super) fn sentence(&self) -> String {
        let on = self.workload.as_ref().map_or(String::new(), |workload| format!(" on {workload}"));
        format!("{} was skipped{on}: {}.", self.engine, self.why)
    }
}

impl Setting {
    pub(super) fn notes(&self) -> Vec<String> {
        let Conditions { slow_us, neighbour, busy, warm_up_ms } = self.conditions;
        let notes = [
            warm_up_ms.map(|millis| format!("Each engine warmed up for {millis} ms.")),
            slow_us.map(|micros| format!("Each sync took {micros} microseconds longer (strace).")),
            neighbour.then(|| neighbour::DESCRIPTION.into()),
            busy.then(|| "One spinning thread per CPU competed with the engines.".into()),
        ];
        notes.into_iter().flatten().chain(self.left_out.iter().map(LeftOut::sentence)).collect()
    }
}

#[derive(Serialize, Deserialize)]
struct File {
    #[serde(flatten)]
    setting: Setting,
    /// A sentence for each engine, with its package and version in parentheses.
    #[serde(default)]
    engines: Vec<String>,
    records: Vec<Record>,
}

/// The details of a series whose sync calls were counted.
pub(super) fn details(acks: u64, syncs: &Syncs) -> Value {
    json!({ "acks": acks, "syncs_per_ack": syncs.durable() as f64 / acks as f64, "syncs": syncs })
}

pub(super) fn write(path: &Path, setting: Setting, cases: &[Case]) -> anyhow::Result<()> {
    let mut file = File { setting, engines: report::engines(cases), records: Vec::new() };
    for case in cases {
        file.records.extend(Record::of(case)?);
    }
    saved::write(path, &file)
}

pub(crate) fn read(path: &Path) -> anyhow::Result<Vec<Case>> {
    let File { setting, engines, records } = saved::read(path, "`compare --keep`")?;
    let counted = |acks, syncs: &Value| Ok(details(acks, &Syncs::deserialize(syncs)?));
    let mut cases =
        Record::cases(&records, &setting.environment, setting.milliseconds as f64 / 1e3, counted)?;
    ensure!(!cases.is_empty(), "{} has no results", path.display());
    let versions =
        engines.iter().filter_map(|line| line.split_once("): ")?.0.split_once(" (")?.1.split_once(' '));
    for case in &mut cases {
        case.versions.extend(versions.clone().map(|(package, version)| (package.into(), version.into())));
        case.notes = setting.notes();
    }
    Ok(cases)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_released_file_is_read_and_written_again() {
        let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/compare.json");
        let (cases, copy) = (read(&released).unwrap(), tempfile::NamedTempFile::new().unwrap());
        assert!(report::page(&cases).unwrap().contains("| batch | seawall | "));
        write(copy.path(), saved::read(&released, "a test").unwrap(), &cases).unwrap();
        let [old, new] = [&released, copy.path()].map(|path| saved::read::<Value>(path, "a test").unwrap());
        assert_eq!((&old["records"], &old["conditions"]), (&new["records"], &new["conditions"]));
    }
}
