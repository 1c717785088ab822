//! End-to-end tests of recording and exploring. This binary is the harness, the workloads and the checkers.
//!
//! With a role in its environment it acts as a workload or checker. Otherwise it runs each case against the real
//! `crashcheck`. Without root and `/dev/fuse` the cases are counted as ignored.

use std::env;
use std::panic::catch_unwind;
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

/// The cases and what they need.
mod program {
    mod alone;
    mod apart;
    mod attacks;
    pub(crate) mod cases;
    mod causes;
    mod controls;
    mod fuzzed;
    mod holes;
    mod hostile;
    mod killed;
    mod manners;
    mod mount;
    mod others;
    mod pages;
    mod promises;
    mod quick;
    pub(crate) mod roles;
    mod scripts;
    mod talk;
    mod tool;
    mod unmapping;
    mod words;
}

use program::{cases, roles};

/// The environment variable that selects a role.
pub(crate) const ROLE: &str = "CRASHCHECK_TEST_ROLE";

/// Cases that could not be run.
static SKIPPED: AtomicUsize = AtomicUsize::new(0);

/// Says that a case cannot be run here.
pub(crate) fn skip(why: &str) {
    SKIPPED.fetch_add(1, Ordering::Relaxed);
    println!("  not run, because {why}");
}

fn main() -> ExitCode {
    if let Some(role) = env::args().nth(1).filter(|_| env::var_os(ROLE).is_some()) {
        return roles::play(&role);
    }
    let filter = env::args().skip(1).find(|argument| !argument.starts_with('-')).unwrap_or_default();
    let cases: Vec<_> = cases::CASES.iter().filter(|(name, _)| name.contains(&filter)).collect();
    if let Some(missing) = missing() {
        println!("not run, because {missing}: {} cases", cases.len());
        println!("test result: ok. 0 passed; 0 failed; {} ignored; 0 measured; 0 filtered out", cases.len());
        return ExitCode::SUCCESS;
    }
    let begun = Instant::now();
    let mut failed: Vec<&str> = Vec::new();
    for (name, case) in &cases {
        let skipped = SKIPPED.load(Ordering::Relaxed);
        let passed = catch_unwind(case).is_ok();
        let verdict = match passed {
            false => "FAILED",
            true if SKIPPED.load(Ordering::Relaxed) > skipped => "ignored",
            true => "ok",
        };
        println!("test {name} ... {verdict}");
        failed.extend((!passed).then_some(*name));
    }
    let ignored = SKIPPED.load(Ordering::Relaxed);
    let passed = cases.len() - failed.len() - ignored;
    let verdict = if failed.is_empty() { "ok" } else { "FAILED" };
    println!(
        "\ntest result: {verdict}. {passed} passed; {} failed; {ignored} ignored; 0 measured; {} filtered out; finished in {:.2}s\n",
        failed.len(),
        cases::CASES.len() - cases.len(),
        begun.elapsed().as_secs_f64()
    );
    if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// The missing requirement, if any.
fn missing() -> Option<&'static str> {
    if !Path::new("/dev/fuse").exists() {
        return Some("there is no /dev/fuse");
    }
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let is_root = status.lines().any(|line| line.starts_with("Uid:\t0\t0"));
    (!is_root).then_some("this is not root")
}
