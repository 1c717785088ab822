//! Argument parsing, output and exit codes shared by the command-line tools.
//!
//! Exit codes are a stable interface. A closed pipe ends the program quietly. Progress goes to standard error, and only
//! on a terminal. With `--json`, the last line of standard output is one JSON object. Untrusted text is [`escape`]d
//! before it is printed.
#![deny(missing_docs)]

use std::ffi::OsString;
use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::OnceLock;

use clap::Parser;
use serde_json::{Value, json};

pub mod escape;
pub mod manual;
pub mod names;
mod terminal;
pub mod values;

pub use terminal::{bar, busy};

/// The output options from the command line.
#[derive(Clone, Copy, Default)]
struct Asked {
    quiet: bool,
    json: bool,
}

static ASKED: OnceLock<Asked> = OnceLock::new();

fn asked() -> Asked {
    ASKED.get().copied().unwrap_or_default()
}

/// An invalid-argument error, which should also say what is valid. The program prints it and exits with code 2.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Usage(pub String);

/// A missing prerequisite, which should also say how to provide it. The program prints it and exits with code 4.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Missing(pub String);

/// A command's exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// Every check passed.
    Pass = 0,
    /// A check failed.
    Finding = 1,
    /// The arguments are invalid.
    Usage = 2,
    /// The harness is broken: a control run failed, or the checker cannot run here.
    HarnessBroken = 3,
    /// Nothing was measured: the budget was too small, or a prerequisite is missing.
    NotMeasured = 4,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        ExitCode::from(exit as u8)
    }
}

/// The exit codes, as `--help` shows them.
pub const EXIT_CODES: &str = "Exit codes: 0 no check failed; 1 a check failed; 2 invalid arguments; \
3 the harness is broken; 4 nothing was measured.";

/// Parses the command line. Help starts with the `examples` (see [`manual`]), and a leading `~` is expanded in every
/// path argument (see [`values`]).
///
/// # Errors
/// Returns the exit code after printing help, the version or a usage error.
pub fn parse<C: Parser>(words: impl IntoIterator<Item = OsString>, examples: &str) -> Result<C, ExitCode> {
    let matches = values::with_paths(manual::whole(C::command(), examples)).try_get_matches_from(words);
    if let Ok(Some((_, given))) = matches.as_ref().map(clap::ArgMatches::subcommand) {
        let has = |flag| matches!(given.try_get_one(flag), Ok(Some(true)));
        ASKED.get_or_init(|| Asked { quiet: has("quiet"), json: has("json") });
    }
    matches.and_then(|matches| C::from_arg_matches(&matches)).map_err(|e| {
        let is_error = e.use_stderr();
        let printed = if is_error {
            // The message quotes arguments, which may be untrusted file names.
            io::stderr().write_all(escape::lines(&e.render().to_string()).as_bytes())
        } else {
            e.print()
        };
        let exit = if is_error { Exit::Usage } else { Exit::Pass };
        if printed.is_err_and(|e| !is_closed_pipe(&e)) { Exit::HarnessBroken.into() } else { exit.into() }
    })
}

/// Converts a command's result into an exit code, printing the error if there is one.
pub fn end(done: anyhow::Result<Exit>) -> ExitCode {
    match done {
        Ok(exit) => exit.into(),
        Err(e) if e.downcast_ref::<io::Error>().is_some_and(is_closed_pipe) => Exit::Pass.into(),
        Err(e) => {
            let reason = format!("{e:#}{}", next_step(&e));
            let _ = complain(&escape::word(&reason));
            let (exit, verdict) = if e.is::<Missing>() {
                (Exit::NotMeasured, "NOT-MEASURED")
            } else if e.is::<Usage>() {
                (Exit::Usage, "USAGE")
            } else {
                (Exit::HarnessBroken, "HARNESS-BROKEN")
            };
            let _ = print_json(asked().json, &json!({ "verdict": verdict, "reason": reason }));
            exit.into()
        }
    }
}

/// Returns a hint to append to an I/O error's message.
fn next_step(e: &anyhow::Error) -> &'static str {
    match e.downcast_ref::<io::Error>().map(io::Error::kind) {
        Some(io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => "; check the path",
        Some(io::ErrorKind::IsADirectory) => "; name a file",
        Some(io::ErrorKind::AlreadyExists) => "; choose another name",
        Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => "; free some space",
        Some(io::ErrorKind::ReadOnlyFilesystem) => "; choose a writable location",
        Some(io::ErrorKind::PermissionDenied) => "; check the permissions",
        _ => "",
    }
}

fn is_closed_pipe(e: &io::Error) -> bool {
    e.kind() == io::ErrorKind::BrokenPipe
}

/// A number with its noun, which is given in the singular.
#[must_use]
pub fn count(number: impl ToString, one: &str) -> String {
    let number = number.to_string();
    let ending = match number.as_str() {
        "1" => "",
        _ if one.ends_with('s') => "es",
        _ => "s",
    };
    format!("{number} {one}{ending}")
}

/// Writes lines to standard output.
///
/// # Errors
/// If the write fails. For a closed pipe, [`end`] then exits quietly.
pub fn print(text: &str) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(terminal::coloured(&escape::lines(text)).as_bytes())?;
    Ok(out.flush()?)
}

/// Prints `value` as one line of JSON if `json` is set.
///
/// # Errors
/// As [`print()`].
pub fn print_json(json: bool, value: &Value) -> anyhow::Result<()> {
    if json { print(&(escape::json(value)? + "\n")) } else { Ok(()) }
}

/// Writes a line to standard error, prefixed with the program's name.
///
/// # Errors
/// If the write fails.
pub fn complain(text: &str) -> io::Result<()> {
    let program = std::env::current_exe().ok();
    let name = program.as_deref().and_then(|path| path.file_name()).unwrap_or("crashcheck".as_ref());
    writeln!(io::stderr(), "{}: {}", escape::path(name.as_ref()), escape::lines(text))
}
