//! The parts that a measurement of one engine is made of.
//!
//! I own what every engine is given alike: the workloads, the callers that drive them, the process
//! that serves one measurement and the protocol that it is asked by. The engines of other projects
//! live in a package of their own (`bench/peers`) and use these parts. I do not know them, nor how
//! results are compared (see the command).

pub mod drive;
pub mod flight;
pub mod fresh;
pub mod grouped;
pub mod raw;
pub mod reopen;
pub mod role;
pub mod sample;
pub mod serve;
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
