//! The parts that a measurement of one engine is made of.
//!
//! I own what every engine is given alike: the workloads, the callers that drive them, the process
//! that serves one measurement and the protocol that it is asked by. The engines of other projects
//! live in a package of their own (`bench/peers`) and use these parts. So do the clusters (`bench/cluster`).
//! I know neither.

pub mod cluster;
pub mod device;
pub mod drive;
pub mod flight;
pub mod fresh;
pub mod grouped;
pub mod raw;
pub mod reopen;
pub mod role;
pub mod sample;
pub mod serve;
pub mod stats;
pub mod store;
pub mod subject;
pub mod workload;

use std::io;
use std::process::ExitCode;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks, whether a thread panicked with it or not.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The newest version of a package in the text of a lock file.
#[must_use]
pub fn version<'a>(lock: &'a str, package: &str) -> &'a str {
    let entry = lock.rsplit_once(&format!("name = \"{package}\"\nversion = \""));
    entry.and_then(|(_, rest)| rest.split('"').next()).unwrap_or("unknown")
}

/// How a program ends that did what it was asked, or failed. A reader of its output that went away is no failure.
#[must_use]
pub fn end(program: &str, done: anyhow::Result<()>) -> ExitCode {
    let Err(e) = done else { return ExitCode::SUCCESS };
    if e.downcast_ref::<io::Error>().is_some_and(|e| e.kind() == io::ErrorKind::BrokenPipe) {
        return ExitCode::SUCCESS;
    }
    eprintln!("{program}: {e:#}");
    ExitCode::FAILURE
}
