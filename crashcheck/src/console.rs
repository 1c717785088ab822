//! The shared console, except that a closed pipe does not end a run.
//!
//! The exit code is the verdict. It must not become 0 because a reader such as `head` has seen enough.

use std::io;
use std::process::ExitCode;

use serde_json::Value;

pub(crate) use crashcheck_console::{EXIT_CODES, Missing, Usage, bar, escape, manual, names, parse, values};
pub use crashcheck_console::{Exit, count};

fn is_closed_pipe(e: &anyhow::Error) -> bool {
    e.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::BrokenPipe)
}

/// Ignores the error of a write to a closed pipe.
pub(crate) fn unless_closed(written: anyhow::Result<()>) -> anyhow::Result<()> {
    written.or_else(|e| if is_closed_pipe(&e) { Ok(()) } else { Err(e) })
}

/// Writes lines to standard output.
pub(crate) fn print(text: &str) -> anyhow::Result<()> {
    unless_closed(crashcheck_console::print(text))
}

/// Prints `value` as one line of JSON if `json` is set.
pub(crate) fn print_json(json: bool, value: &Value) -> anyhow::Result<()> {
    unless_closed(crashcheck_console::print_json(json, value))
}

/// Writes a line to standard error, prefixed with the program's name.
pub(crate) fn complain(text: &str) -> anyhow::Result<()> {
    unless_closed(crashcheck_console::complain(text).map_err(Into::into))
}

/// Converts a command's result into an exit code. Any other pipe that closes, such as a worker's, is an error.
pub(crate) fn end(done: anyhow::Result<Exit>) -> ExitCode {
    crashcheck_console::end(done.map_err(|e| if is_closed_pipe(&e) { anyhow::anyhow!("{e:#}") } else { e }))
}
