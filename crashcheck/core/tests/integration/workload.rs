//! Generated workloads: the enumeration of programs, the search, and fuzzing a store on the simulated disk.

use std::io::{self, Write};

use crashcheck_core::choices::Bounds;
use crashcheck_core::disk::Disk;
use crashcheck_core::oracle::Oracle;
use crashcheck_core::workload::{Plan, Searched, Store, Tried, fuzz, listing, search};

fn searched(plan: &Plan, mut run: impl FnMut(&[String]) -> Tried<u8>) -> Searched<u8> {
    search(plan, |program, _| Ok::<_, ()>(run(program))).unwrap()
}

#[test]
fn short_programs_are_enumerated_once_each_shortest_first() {
    let mut seen = Vec::new();
    let done = searched(&Plan { depth: 2, random: 0, sizes: vec![2], ..Plan::new(Oracle::Kv) }, |program| {
        seen.push(program.join(", "));
        Tried::Passed(Vec::new())
    });
    let all = "|set k1 v1|reopen|set k1 v1, set k1 v2|set k1 v1, set k2 v2|set k1 v1, del k1|set k1 v1, reopen|\
               reopen, set k1 v2|reopen, reopen";
    assert_eq!((seen.join("|").as_str(), done.short, done.is_short_done), (all, 9, true));
}

#[test]
fn guided_search_finds_a_bug_that_random_search_misses() {
    // Models a store in which each key adds code coverage, and which fails once all eight keys are set.
    let finds = |is_guided: bool| {
        let done = searched(&Plan { random: 2000, ..Plan::new(Oracle::Kv) }, |program| {
            let has = |key: &u64| program.iter().any(|one| one.starts_with(&format!("set k{key}")));
            let keys: Vec<u64> = (1..=8).filter(has).collect();
            match keys.len() {
                8 => Tried::Failed(0),
                _ => Tried::Passed(if is_guided { keys } else { Vec::new() }),
            }
        });
        done.found.map(|(program, _)| program)
    };
    let minimal = (1..=8).map(|key| format!("set k{key} v{key}.00000")).collect();
    assert_eq!((finds(true), finds(false)), (Some(minimal), None));
}

#[test]
fn an_interrupted_search_is_reported() {
    let plan = Plan { random: u64::MAX, ..Plan::new(Oracle::Log) };
    assert!(!searched(&plan, |_| Tried::Over).is_short_done);
    let mut fault = Some(Tried::Failed(0));
    let done = searched(&plan, |program| match program.len() {
        ..8 if fault.is_some() => Tried::Passed(Vec::new()),
        _ => fault.take().unwrap_or(Tried::Over),
    });
    assert!(done.to_string().contains("not minimised"), "{done}");
    // An error during minimisation does not discard the finding either.
    let mut fault = Some(Tried::Failed(0));
    let done = search(&plan, |program, _| match program.len() {
        ..8 if fault.is_some() => Ok(Tried::Passed(Vec::new())),
        _ => fault.take().ok_or("the adapter hangs"),
    });
    assert!(done.unwrap().to_string().contains("not minimised"));
}

/// A Raft log in one file, replaced by rename. It skips the directory sync when it drops `FAULT` or more entries.
struct Replaced<const FAULT: usize>(Disk, Vec<String>);

impl<const FAULT: usize> Store for Replaced<FAULT> {
    fn open(disk: &Disk) -> io::Result<Self> {
        let bytes = disk.read("log").unwrap_or_default();
        Ok(Self(disk.clone(), String::from_utf8_lossy(&bytes).lines().map(str::to_owned).collect()))
    }

    fn apply(&mut self, operation: &str) -> io::Result<()> {
        let index = |line: &str| line.split(' ').nth(1).unwrap().parse::<u64>().unwrap();
        let (before, is_vote) = (self.1.len(), |line: &str| line.starts_with("vote"));
        self.1.retain(|line| {
            is_vote(line) != is_vote(operation) || (!is_vote(line) && index(line) < index(operation))
        });
        let dropped = before - self.1.len();
        self.1.extend((!operation.starts_with("truncate")).then(|| operation.replace("append", "entry")));
        let mut file = self.0.create("new")?;
        file.write_all(self.dump()?.as_bytes())?;
        file.sync_all()?;
        self.0.rename("new", "log")?;
        if dropped < FAULT {
            self.0.sync_dir("")?;
        }
        Ok(())
    }

    fn dump(&mut self) -> io::Result<String> {
        Ok(self.1.join("\n"))
    }
}

#[test]
fn a_correct_store_passes_and_a_buggy_one_gets_a_minimal_program() {
    let (plan, bounds) = (Plan { sizes: vec![8], ..Plan::new(Oracle::Consensus) }, Bounds::default());
    let right = fuzz::<Replaced<99>>(&plan, &bounds).unwrap();
    assert!(right.found.is_none() && right.is_short_done && right.random > 0, "{right}");
    let (program, report) = fuzz::<Replaced<1>>(&plan, &bounds).unwrap().found.unwrap();
    assert_eq!(listing(&program), "open; append 1 1 v1.00000; append 1 2 v2.00000");
    assert_eq!(report.to_string().matches(" lost: ").count(), 1, "{report}");
    let deep = fuzz::<Replaced<3>>(&Plan { random: 1000, ..plan }, &bounds).unwrap();
    assert!(deep.is_short_done && deep.found.as_ref().is_some_and(|found| found.0.len() == 4), "{deep}");
}
