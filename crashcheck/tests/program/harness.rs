//! Runs the cases in parallel, each in a process of its own.
//!
//! Threads would not do. Many cases write a program and then execute it, which fails with `ETXTBSY` if another thread
//! has forked in between and its child still holds the file open.

use std::fs;
use std::process::{Command, ExitCode, Stdio};
use std::sync::{OnceLock, RwLock};

use libtest_mimic::{Arguments, Completion, Failed, Trial};

use super::fixture::me;
use crate::common::missing_for_mounting;

/// A case's name and function.
pub(crate) type Case = (&'static str, fn());

/// The first argument of a process that runs one case. The second is the name of the case.
pub(crate) const RUN_CASE: &str = "--run-case";

/// The exit code of a case that lacks a prerequisite. Its last line of output gives the reason.
const SKIPPED: u8 = 77;

/// Held for writing by a case that runs alone, and for reading by any other.
static MACHINE: RwLock<()> = RwLock::new(());

/// Why this process's case could not run, if so.
static SKIP_REASON: OnceLock<String> = OnceLock::new();

/// Marks the current case as ignored.
pub(crate) fn skip(why: &str) {
    SKIP_REASON.get_or_init(|| why.to_owned());
}

/// Runs one case in this process.
pub(crate) fn run_case(case: fn()) -> ExitCode {
    case();
    let Some(why) = SKIP_REASON.get() else { return ExitCode::SUCCESS };
    println!("{why}");
    ExitCode::from(SKIPPED)
}

/// Runs the cases that the command line selects: first those in `parallel`, and then those in `alone` one at a time.
pub(crate) fn run(parallel: &[Case], alone: &[Case]) -> ExitCode {
    let arguments = Arguments::from_args();
    let shows_output = arguments.nocapture;
    let parallel = parallel.iter().map(|&(name, _)| {
        Trial::ignorable_test(name, move || {
            let _shared = MACHINE.read();
            run_in_child(name, shows_output)
        })
    });
    let alone = alone.iter().map(|&(name, _)| {
        Trial::ignorable_test(name, move || {
            let _exclusive = MACHINE.write();
            run_in_child(name, shows_output)
        })
    });
    libtest_mimic::run(&arguments, parallel.chain(alone).collect()).exit_code()
}

fn run_in_child(name: &str, shows_output: bool) -> Result<Completion, Failed> {
    if let Some(why) = missing_for_mounting() {
        return Ok(Completion::ignored_with(why));
    }
    // With a pipe, we would also wait for any process that a failing case leaves behind.
    let log = tempfile::NamedTempFile::new()?;
    let mut command = Command::new(me());
    command.args([RUN_CASE, name]).stdin(Stdio::null());
    let status = command.stdout(log.as_file().try_clone()?).stderr(log.as_file().try_clone()?).status()?;
    let output = String::from_utf8_lossy(&fs::read(&log)?).into_owned();
    if shows_output {
        print!("{output}");
    }
    match status.code() {
        Some(0) => Ok(Completion::Completed),
        Some(code) if code == i32::from(SKIPPED) => {
            Ok(Completion::ignored_with(output.lines().last().unwrap_or_default()))
        }
        _ => Err(format!("{output}{status}").into()),
    }
}
