//! The verdict of a corruption sweep, its table, and its JSON.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::controls::Controls;
use super::{Case, Outcome};
use crate::console::count;
use crate::escape;
use crate::explain::report::Verdict;
use crate::explore::damage::Kind;

/// The columns of the table. Those after the first [`ALWAYS_SHOWN`] appear only if they occurred.
const COLUMNS: [Outcome; 6] = [
    Outcome::Right,
    Outcome::Refused,
    Outcome::SilentlyWrong,
    Outcome::Crashed,
    Outcome::Hung,
    Outcome::Unstable,
];
const ALWAYS_SHOWN: usize = 3;
/// How many examples the text has.
const MOST_EXAMPLES: usize = 20;

/// The results of a sweep.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) cases: Vec<Case>,
    /// How many cases a complete sweep has.
    pub(crate) planned: usize,
    pub(crate) seed: u64,
    pub(crate) controls: Controls,
}

fn total<'c>(cases: impl IntoIterator<Item = &'c Case>, outcome: Outcome) -> usize {
    cases.into_iter().filter(|case| case.outcome == outcome).count()
}

impl Report {
    pub(crate) fn verdict(&self) -> Verdict {
        if self.cases.iter().any(|case| case.outcome.is_finding()) {
            Verdict::Fail
        } else if self.incomplete().is_some() {
            Verdict::NotMeasured
        } else {
            Verdict::Pass
        }
    }

    /// Why the sweep cannot support a pass, if so.
    fn incomplete(&self) -> Option<String> {
        let (done, planned, unstable) =
            (self.cases.len(), self.planned, total(&self.cases, Outcome::Unstable));
        if done < planned {
            return Some(format!(
                "the sweep stopped after {done} of {planned} corruptions: allow more time, or narrow it with --file"
            ));
        }
        if unstable > 0 {
            return Some(format!("{} did not repeat: run each again with --case", count(unstable, "result")));
        }
        self.controls.objection.clone()
    }

    /// The files in which the command noticed a corruption.
    fn noticed(&self) -> Vec<&str> {
        let files = self.files().into_iter();
        files
            .filter(|(_, cases)| cases.iter().any(|case| case.outcome != Outcome::Right))
            .map(|(path, _)| path)
            .collect()
    }

    /// What a pass covered.
    fn coverage(&self) -> String {
        let caught = self.controls.caught.iter().map(|(control, outcome)| {
            format!(
                "{} ({})",
                control.label(),
                if *outcome == Outcome::SilentlyWrong { "other output" } else { outcome.label() }
            )
        });
        let unopened = &self.controls.unopened;
        let note = match &unopened[..] {
            [] => String::new(),
            [only] => format!("note: the read command never opens {}\n", escape::word(only)),
            [first, more @ ..] => {
                format!(
                    "note: the read command never opens {} and {} more\n",
                    escape::word(first),
                    more.len()
                )
            }
        };
        format!(
            "covered: {} of {} in the directory, with corruption refused in {}; controls caught: {}\n{note}",
            self.files().len() - unopened.len(),
            count(self.controls.files, "file"),
            self.noticed().len(),
            caught.collect::<Vec<_>>().join(", ")
        )
    }

    /// The cases of each file.
    fn files(&self) -> BTreeMap<&str, Vec<&Case>> {
        let mut files: BTreeMap<&str, Vec<&Case>> = BTreeMap::new();
        self.cases.iter().for_each(|case| files.entry(&case.damage.path).or_default().push(case));
        files
    }

    fn columns(&self) -> Vec<Outcome> {
        let occurred = COLUMNS[ALWAYS_SHOWN..].iter().filter(|outcome| total(&self.cases, **outcome) > 0);
        COLUMNS[..ALWAYS_SHOWN].iter().chain(occurred).copied().collect()
    }

    /// One row for each file and kind of corruption, or a single row for a file that was always read right.
    fn table(&self) -> String {
        let mut rows: Vec<(String, &str, Vec<&Case>)> = Vec::new();
        for (path, cases) in self.files() {
            let path = escape::word(path).into_owned();
            if cases.len() > 1 && cases.iter().all(|case| case.outcome == Outcome::Right) {
                rows.push((path, "all", cases));
                continue;
            }
            for kind in Kind::ALL {
                let cases: Vec<&Case> =
                    cases.iter().copied().filter(|case| case.damage.kind == kind).collect();
                rows.extend((!cases.is_empty()).then(|| (path.clone(), kind.name(), cases)));
            }
        }
        rows.push(("total".to_owned(), "", self.cases.iter().collect()));
        let width = rows.iter().map(|(path, ..)| path.chars().count()).max().unwrap_or(0);
        let columns = self.columns();
        let line = |path: &str, kind: &str, cell: &dyn Fn(Outcome) -> String| {
            let cells = columns.iter().map(|column| format!("  {:>1$}", cell(*column), column.label().len()));
            format!("{path:width$}  {kind:10}{}\n", cells.collect::<String>())
        };
        let mut text = line("file", "corruption", &|column| column.label().to_owned());
        for (path, kind, cases) in &rows {
            text += &line(path, kind, &|column| total(cases.iter().copied(), column).to_string());
        }
        text
    }

    /// The first case of each file, kind and outcome that needs attention, worst first. A single case is always shown.
    fn examples(&self) -> Vec<&Case> {
        let mut shown: Vec<&Case> =
            self.cases.iter().filter(|case| case.outcome > Outcome::Refused || self.planned == 1).collect();
        shown.sort_by_key(|case| (case.outcome, &case.damage));
        shown.dedup_by_key(|case| (case.outcome, case.damage.path.clone(), case.damage.kind));
        shown
    }

    /// The text report. `dir` is the directory as the user wrote it.
    pub(crate) fn text(&self, dir: &str) -> String {
        let mut text = self.table() + "\n";
        let examples = self.examples();
        for Case { damage, outcome, detail } in examples.iter().take(MOST_EXAMPLES) {
            text += &format!("{} {}\n", outcome.label(), escape::word(&damage.to_string()));
            text.extend((!detail.is_empty()).then(|| format!("    {}\n", escape::word(detail))));
        }
        if examples.len() > MOST_EXAMPLES {
            text +=
                &format!("{} more are not shown: --json lists every case\n", examples.len() - MOST_EXAMPLES);
        }
        if let Some(first) = examples.first() {
            let case = first.damage.to_string();
            let words = ["crashcheck", "corrupt", "--dir", dir, "--case", &case, "--into", "corrupt-copy"];
            text += &format!("To reproduce a case: {}\n", escape::shell_of_names(&words.map(str::to_owned)));
        }
        let tally = |outcome: &Outcome| {
            format!("{} {}", total(&self.cases, *outcome), outcome.label().to_lowercase())
        };
        text += &format!(
            "{}: {} of {}: {}",
            self.verdict().name(),
            count(self.cases.len(), "corruption"),
            count(self.files().len(), "file"),
            self.columns().iter().map(tally).collect::<Vec<_>>().join(", ")
        );
        text.extend(self.incomplete().map(|why| format!("; {}", escape::word(&why))));
        text.push('\n');
        text.extend((self.verdict() == Verdict::Pass).then(|| self.coverage()));
        text
    }

    pub(crate) fn json(&self) -> Value {
        let name = <&str>::from;
        let totals: Map<String, Value> = COLUMNS
            .into_iter()
            .map(|outcome| (name(outcome).to_owned(), total(&self.cases, outcome).into()))
            .collect();
        let cases = self.cases.iter().map(|Case { damage, outcome, detail }| {
            json!({
                "case": damage.to_string(),
                "file": damage.path,
                "kind": damage.kind.name(),
                "offset": (damage.kind != Kind::Remove).then_some(damage.offset),
                "result": name(*outcome),
                "detail": detail,
            })
        });
        let caught = self.controls.caught.iter();
        let caught =
            caught.map(|(control, outcome)| json!({ "control": control.name(), "result": name(*outcome) }));
        json!({
            "verdict": self.verdict(),
            "reason": self.incomplete(),
            "seed": self.seed,
            "planned": self.planned,
            "totals": totals,
            "coverage": {
                "files_in_directory": self.controls.files,
                "files_corrupted": self.files().keys().collect::<Vec<_>>(),
                "files_noticed": self.noticed(),
                "files_unopened": self.controls.unopened,
                "controls_caught": caught.collect::<Vec<_>>(),
            },
            "cases": cases.collect::<Vec<_>>(),
        })
    }
}
