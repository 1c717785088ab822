//! `seawall-conformance`: runs the conformance kit on seawall and on other stores.
//!
//! `cargo run --release -p seawall-conformance -- [--json] [--store NAME]`
//!
//! Exit codes: 0 if seawall passed every case and the stores that ignore crashes were caught, 1 otherwise, and 2 for a
//! usage error.

use std::process::ExitCode;

use clap::Parser;
use seawall_conformance::cases::{self, Subject};
use seawall_conformance::for_openraft::run_suite;
use seawall_conformance::outcome::{Missed, Tally};
use seawall_conformance::place::Place;
use seawall_conformance::recorded;
use seawall_conformance::subjects::memory::Memory;
use seawall_conformance::subjects::of_openraft::{Nine, Ten};
use seawall_conformance::subjects::of_raft::OfRaft;
use seawall_conformance::subjects::raft_log::OfRaftLog;
use seawall_conformance::subjects::redb::Redb;
use seawall_conformance::subjects::suites;
use seawall_conformance::suite::Restarts;
use serde::Serialize;

/// Runs the conformance kit.
#[derive(Parser)]
#[command(version)]
struct Arguments {
    /// Prints one JSON object.
    #[arg(long)]
    json: bool,
    /// Runs one store only.
    #[arg(long)]
    store: Option<String>,
}

/// The results of one store.
#[derive(Serialize)]
struct Line {
    store: &'static str,
    version: String,
    /// How many of the cases of openraft's suites ran, by suite.
    suites: Vec<(String, usize)>,
    #[serde(flatten)]
    tally: Tally,
}

/// A suite of openraft over a store.
type Suite = fn(Restarts) -> Tally;

/// A store of the table.
struct Row {
    store: &'static str,
    /// The package whose version is shown.
    package: &'static str,
    subject: &'static dyn Subject,
    /// openraft's suite over it, by its name.
    suite: Option<(&'static str, Suite)>,
    expected: Expected,
}

#[derive(PartialEq)]
enum Expected {
    /// It passes everything.
    Pass,
    /// It ignores crashes, so it must fail the cases in [`IGNORES_CRASHES`]. This tests the kit itself.
    Fails,
    /// Its results are only reported.
    Nothing,
}

/// The cases that a store must fail if it acknowledges writes that are not on disk.
const IGNORES_CRASHES: &[&str] = &[
    "simulated disk: acknowledged_from_cache",
    "simulated disk: vote_lost",
    "simulated disk: truncation_resurrected",
    "simulated disk: history_reordered",
    "simulated disk: purge_forgotten",
    "simulated disk: callback_dropped_with_the_store",
    "simulated disk: error_swallowed",
    "simulated disk: callback_dropped_after_an_error",
];

const ROWS: &[Row] = &[
    Row {
        store: "seawall, openraft 0.9",
        package: "seawall-openraft",
        subject: &Nine,
        suite: Some(("openraft 0.9", suites::nine)),
        expected: Expected::Pass,
    },
    Row {
        store: "seawall, openraft 0.10",
        package: "seawall-openraft",
        subject: &Ten,
        suite: Some(("openraft 0.10", suites::ten)),
        expected: Expected::Pass,
    },
    Row {
        store: "seawall, raft-rs",
        package: "seawall-raft",
        subject: &OfRaft,
        suite: None,
        expected: Expected::Pass,
    },
    Row {
        store: "memory",
        package: "seawall-conformance",
        subject: &Memory,
        suite: Some(("openraft 0.10", |restarts| run_suite(&Memory, restarts))),
        expected: Expected::Fails,
    },
    Row {
        store: "redb, syncs left out",
        package: "redb",
        subject: &Redb { syncs: false },
        suite: None,
        expected: Expected::Fails,
    },
    Row {
        store: "redb",
        package: "redb",
        subject: &Redb { syncs: true },
        suite: Some(("openraft 0.10", |restarts| run_suite(&Redb { syncs: true }, restarts))),
        expected: Expected::Nothing,
    },
    Row {
        store: "raft-log",
        package: "raft-log",
        subject: &OfRaftLog,
        suite: Some(("openraft 0.10", |restarts| run_suite(&OfRaftLog, restarts))),
        expected: Expected::Nothing,
    },
];

impl Row {
    fn run(&self) -> Line {
        let (mut suites, mut tally) = (Vec::new(), Tally::default());
        if let Some((name, suite)) = self.suite {
            for (name, restarts) in
                [(name.to_owned(), Restarts::Never), (format!("{name}, reopened"), Restarts::EveryCall)]
            {
                let of_suite = suite(restarts);
                suites.push((name.clone(), of_suite.cases));
                tally.add(&name, of_suite);
            }
        }
        let place = match self.subject.place() {
            Ok(Place::Simulated(_)) => "simulated disk",
            _ => "death of the process",
        };
        tally.add(place, cases::run(self.subject));
        // A store that is expected to fail on the simulated disk needs no recording.
        if self.expected != Expected::Fails {
            tally.add("recorded power loss", recorded::run(self.store, self.subject));
        }
        Line { store: self.store, version: version(self.package), suites, tally }
    }

    fn is_as_expected(&self, tally: &Tally) -> bool {
        let failed = |case: &&str| tally.failed.iter().any(|missed| missed.case == *case);
        match self.expected {
            Expected::Pass => tally.failed.is_empty(),
            Expected::Fails => IGNORES_CRASHES.iter().all(failed),
            Expected::Nothing => true,
        }
    }
}

/// The version of a package in the lock file that this was built with.
fn version(package: &str) -> String {
    let lock = include_str!("../linked/workspace.lock");
    let entry = lock.split("[[package]]").find(|entry| entry.contains(&format!("name = \"{package}\"\n")));
    let version = entry.and_then(|entry| entry.split("version = \"").nth(1)?.split('"').next());
    version.unwrap_or("unknown").to_owned()
}

fn print(line: &Line) {
    let Line { store, version, suites, tally } = line;
    println!("{store:<24} {version:<16} {:>3} of {:>3} passed", tally.passed, tally.cases);
    for (suite, cases) in suites {
        println!("    {suite}: {cases} cases");
    }
    let told = |what: &str, missed: &[Missed]| {
        for Missed { case, reason } in missed {
            println!("    {what}: {case}: {}", reason.replace('\n', " "));
        }
    };
    told("failed", &tally.failed);
    told("not measured", &tally.not_measured);
}

fn row(name: &str) -> Option<&'static Row> {
    ROWS.iter().find(|row| row.store == name)
}

fn main() -> ExitCode {
    if let Some(exit) = recorded::role(&|store| row(store).map(|row| row.subject)) {
        return exit;
    }
    let arguments = Arguments::parse();
    // Panics are reported in the table.
    std::panic::set_hook(Box::new(|_| {}));
    let rows: Vec<&Row> = match arguments.store.as_deref() {
        Some(name) => row(name).into_iter().collect(),
        None => ROWS.iter().collect(),
    };
    if rows.is_empty() {
        let names: Vec<&str> = ROWS.iter().map(|row| row.store).collect();
        eprintln!("unknown store; choose one of: {}", names.join("; "));
        return ExitCode::from(2);
    }
    let mut lines = Vec::new();
    let mut expected = true;
    for row in rows {
        let line = row.run();
        expected &= row.is_as_expected(&line.tally);
        if !arguments.json {
            print(&line);
        }
        lines.push(line);
    }
    if arguments.json {
        println!("{}", serde_json::json!({ "stores": lines, "as_expected": expected }));
    }
    if expected { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
