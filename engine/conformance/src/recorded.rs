//! Power-loss tests for a store on real files. crashcheck records the store's I/O, and a separate process checks each crash
//! state against the same model as `cases`.
//!
//! The workload, the checker and crashcheck's own commands are this program, started again with other arguments (see
//! [`role`]). Recording needs root and FUSE; without them, a case is reported as not measured. A store may fail to open if
//! the crash came before its first open had completed.

use std::io::{self, Write};
use std::iter::once;
use std::path::Path;
use std::process::ExitCode;

use crashcheck::program::report;
use crashcheck::subjects::provide::Ready;
use crashcheck::subjects::run;
use crashcheck::subjects::table::{Finding, Row, Subject as Recorded};

use crate::cases::{CRASHES, Crash, Subject};
use crate::outcome::{Miss, Tally, Verdict, caught};
use crate::place::Place;
use crate::store::Store;

const WORKLOAD: &str = "__workload";
const CHECK: &str = "__check";
/// How many crash states of a case are tried.
const STATES: u64 = 500;
/// How many seconds that may take.
const SECONDS: u64 = 600;

/// The stores that a program can run, by name.
pub type Stores<'a> = &'a dyn Fn(&str) -> Option<&'static dyn Subject>;

/// Runs the workload, the checker or a crashcheck command if this process was started as one, and returns its exit code.
/// Call this first in `main`, before starting any thread.
#[must_use]
pub fn role(stores: Stores) -> Option<ExitCode> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let done = match words[..] {
        [first, ..] if crashcheck::cli::INNER.contains(&first) => return Some(crashcheck::cli::main()),
        [WORKLOAD, store, case, dir] => told(|| {
            let (subject, case) = named(stores, store, case)?;
            workload(subject, case, dir)
        }),
        [CHECK, store, case] => told(|| {
            let (subject, case) = named(stores, store, case)?;
            check(subject, case)
        }),
        _ => return None,
    };
    Some(match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            // crashcheck takes the last line as the reason.
            let _ = writeln!(io::stderr(), "{}", reason.replace('\n', " "));
            ExitCode::FAILURE
        }
    })
}

/// Turns a panic into a failure.
fn told(run: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
    std::panic::set_hook(Box::new(|_| {}));
    caught(run).and_then(|done| done)
}

fn named(stores: Stores, store: &str, case: &str) -> Result<(&'static dyn Subject, &'static Crash), String> {
    let found = CRASHES.iter().find(|known| known.name == case);
    stores(store).zip(found).ok_or_else(|| format!("no store {store} or no case {case}"))
}

/// Runs the crash cases on a store that uses a directory. The [`Stores`] passed to [`role`] must know it by this name.
pub fn run(store: &str, subject: &dyn Subject) -> Tally {
    let mut tally = Tally::default();
    let keeps_snapshots = keeps_snapshots(subject);
    for case in CRASHES {
        tally.run(case.name, || {
            if case.snapshots && !keeps_snapshots.clone()? {
                return Err(Miss::NotMeasured("the store keeps no snapshots".into()));
            }
            judge(store, case.name)
        });
    }
    tally
}

fn keeps_snapshots(subject: &dyn Subject) -> Result<bool, String> {
    let place = Place::directory().map_err(|e| e.to_string())?;
    subject.open(&place).map(|store| store.keeps_snapshots()).map_err(|e| format!("open: {e}"))
}

/// Records and explores one case.
fn judge(store: &str, case: &str) -> Verdict {
    let work = tempfile::tempdir().map_err(|e| e.to_string())?;
    let own = std::env::current_exe().map_err(|e| e.to_string())?.display().to_string();
    let command = |words: &[&str]| once(&*own).chain(words.iter().copied()).map(str::to_owned).collect();
    let (dir, trace) = (work.path().join("store"), work.path().join("trace"));
    let subject = Recorded {
        workload: command(&[WORKLOAD, store, case, &dir.display().to_string()]),
        check: command(&[CHECK, store, case]),
        ..Recorded::default()
    };
    let (environment, needed) = (Vec::new(), Vec::new());
    let row = run::run(&Ready { subject, dir, trace, states: STATES, environment, needed }, SECONDS, None);
    let reason = row.reason.clone().unwrap_or_default();
    match row.verdict {
        report::Verdict::Pass => Ok(()),
        report::Verdict::Fail => Err(Miss::Failed(findings(&row))),
        // No state was explored, so recording is unavailable.
        report::Verdict::NotMeasured if row.states == 0 => Err(Miss::NotMeasured(reason)),
        report::Verdict::NotMeasured | report::Verdict::HarnessBroken | report::Verdict::Flaky => {
            Err(Miss::Failed(reason))
        }
    }
}

/// Summarizes the classes of failures in one line, merging those that differ only in details.
fn findings(row: &Row) -> String {
    let mut told: Vec<String> = Vec::new();
    for Finding { symptom, missing_sync, unconfirmed, profiles, .. } in &row.findings {
        let symptom = symptom.split(": ").take(2).collect::<Vec<_>>().join(": ");
        let sync = missing_sync.as_deref().unwrap_or("no sync helps");
        let sync = if unconfirmed.is_some() { "cause unconfirmed" } else { sync };
        let text = format!("{symptom} ({sync}; under {})", profiles.join(", "));
        if !told.contains(&text) {
            told.push(text);
        }
    }
    format!("{} of {} crash states: {}", row.failed, row.states, told.join("; "))
}

/// Acknowledges that this many steps are durable.
fn acknowledge(steps: usize) -> Result<(), String> {
    let mut out = io::stdout().lock();
    writeln!(out, "durable-ack {steps}").and_then(|()| out.flush()).map_err(|e| e.to_string())
}

/// The recorded process: the steps of a case, each acknowledged when the store has acknowledged it.
fn workload(subject: &dyn Subject, case: &Crash, dir: &str) -> Result<(), String> {
    let mut store = open(subject, Path::new(dir))?;
    acknowledge(0)?;
    for (at, step) in (case.history)().0.iter().enumerate() {
        if step.run(&mut *store)? {
            acknowledge(at + 1)?;
        }
    }
    store.close().map_err(|e| format!("close: {e}"))
}

/// The checker process: verifies a crash state against the steps that were acknowledged before it.
fn check(subject: &dyn Subject, case: &Crash) -> Result<(), String> {
    let variable = |name: &str| std::env::var(name).map_err(|e| format!("{name}: {e}"));
    let acks = std::fs::read_to_string(variable("CRASHCHECK_ACKS")?).map_err(|e| e.to_string())?;
    let last = acks.lines().last().map(|line| line.parse().map_err(|e| format!("an acknowledgement: {e}")));
    match (last.transpose()?, open(subject, Path::new(&variable("CRASHCHECK_DIR")?))) {
        (None, Err(_)) => Ok(()),
        (acknowledged, opened) => (case.history)().judge(acknowledged.unwrap_or(0), &mut *opened?),
    }
}

fn open(subject: &dyn Subject, dir: &Path) -> Result<Box<dyn Store>, String> {
    subject.open(&Place::at(dir)).map_err(|e| format!("open: {e}"))
}
