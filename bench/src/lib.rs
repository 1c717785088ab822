//! The benchmark harness: the result model, workloads, the threads that drive them, and the child processes that host an engine.
//! `bench/peers` and `bench/cluster` reuse it for other projects' engines.

pub mod device;
pub mod drive;
pub mod environment;
pub mod flight;
pub mod fresh;
pub mod grouped;
pub mod json;
pub mod life;
pub mod raw;
pub mod reopen;
pub mod results;
pub mod role;
pub mod sample;
pub mod saved;
pub mod scratch;
pub mod serve;
pub mod stats;
pub mod store;
pub mod subject;
pub mod table;
pub mod workload;

use std::io;
use std::process::ExitCode;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex, ignoring poisoning.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The newest version of a package in the text of a lock file.
#[must_use]
pub fn version<'a>(lock: &'a str, package: &str) -> &'a str {
    let entry = lock.rsplit_once(&format!("name = \"{package}\"\nversion = \""));
    entry.and_then(|(_, rest)| rest.split('"').next()).unwrap_or("unknown")
}

/// Prints the error, if any, and returns the exit code. A broken pipe counts as success.
pub fn end(program: &str, done: anyhow::Result<()>) -> ExitCode {
    let Err(e) = done else { return ExitCode::SUCCESS };
    if e.downcast_ref::<io::Error>().is_some_and(|e| e.kind() == io::ErrorKind::BrokenPipe) {
        return ExitCode::SUCCESS;
    }
    eprintln!("{program}: {e:#}");
    ExitCode::FAILURE
}
