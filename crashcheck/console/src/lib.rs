//! How a command of the checker talks and ends: lines, one JSON object, a bar, exit codes.
//!
//! I own what standard output and standard error get. (A1) Each exit code means one thing, and that is API.
//! (A2) A closed pipe ends quietly. (A3) A progress bar is drawn only on a terminal, on standard error;
//! with `--json` the last line of standard output is one JSON object. What comes from outside is [`escape`]d first. I
//! know no command.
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

/// What the command line says of how to talk.
#[derive(Clone, Copy, Default)]
struct Asked {
    quiet: bool,
    json: bool,
}

static ASKED: OnceLock<Asked> = OnceLock::new();

fn asked() -> Asked {
    ASKED.get().copied().unwrap_or_default()
}

/// What is wrong with the arguments, and what would be right. The program ends with exit code 2 and these words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Usage(pub String);

/// What is missing here, and how it can be had. The program ends with exit code 4 and these words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Missing(pub String);

/// How a command ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// All that was checked holds.
    Pass = 0,
    /// A finding: something does not hold.
    Finding = 1,
    /// The arguments make no sense.
    Usage = 2,
    /// The harness is broken: a control run failed, or the checker cannot do its work here.
    HarnessBroken = 3,
    /// Nothing was measured: the budget was too small, or something that is needed is missing here.
    NotMeasured = 4,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        ExitCode::from(exit as u8)
    }
}

/// The exit codes, as `--help` shows them.
pub const EXIT_CODES: &str = "Exit codes: 0 all that was checked holds; 1 a finding; 2 usage; 3 the harness is broken; \
4 nothing was measured.";

/// The command line, or how the program ends without one: after help, or with a complaint. Help begins with the
/// `examples` (see [`manual`]). Every path argument has a leading `~` expanded (see [`values`]).
///
/// # Errors
/// If there is nothing to run.
pub fn parse<C: Parser>(words: impl IntoIterator<Item = OsString>, examples: &str) -> Result<C, ExitCode> {
    let matches = values::with_paths(manual::whole(C::command(), examples)).try_get_matches_from(words);
    if let Ok(Some((_, given))) = matches.as_ref().map(clap::ArgMatches::subcommand) {
        let has = |flag| matches!(given.try_get_one(flag), Ok(Some(true)));
        ASKED.get_or_init(|| Asked { quiet: has("quiet"), json: has("json") });
    }
    matches.and_then(|matches| C::from_arg_matches(&matches)).map_err(|e| {
        let is_error = e.use_stderr();
        let told = if is_error {
            // It quotes arguments, which may be the names of files.
            io::stderr().write_all(escape::lines(&e.render().to_string()).as_bytes())
        } else {
            e.print()
        };
        let exit = if is_error { Exit::Usage } else { Exit::Pass };
        if told.is_err_and(|e| !is_closed_pipe(&e)) { Exit::HarnessBroken.into() } else { exit.into() }
    })
}

/// How the program ends after a command.
#[must_use]
pub fn end(done: anyhow::Result<Exit>) -> ExitCode {
    match done {
        Ok(exit) => exit.into(),
        Err(e) if e.downcast_ref::<io::Error>().is_some_and(is_closed_pipe) => Exit::Pass.into(),
        Err(e) => {
            let reason = format!("{e:#}{}", next_step(&e));
            let _ = complain(&escape::word(&reason));
            // What is missing here can be had; what failed is broken.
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

/// What to do about an error of the system, whose own words never say.
fn next_step(e: &anyhow::Error) -> &'static str {
    match e.downcast_ref::<io::Error>().map(io::Error::kind) {
        Some(io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => "; check the path",
        Some(io::ErrorKind::IsADirectory) => "; name a file",
        Some(io::ErrorKind::AlreadyExists) => "; choose another name",
        Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => "; free some space",
        Some(io::ErrorKind::ReadOnlyFilesystem) => "; choose a place that can be written to",
        Some(io::ErrorKind::PermissionDenied) => "; run it as a user who may",
        _ => "",
    }
}

fn is_closed_pipe(e: &io::Error) -> bool {
    e.kind() == io::ErrorKind::BrokenPipe
}

/// Writes lines to standard output.
///
/// # Errors
/// If it cannot be written to; a closed pipe ends the program quietly (see [`end`]).
pub fn print(text: &str) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(terminal::coloured(&escape::lines(text)).as_bytes())?;
    Ok(out.flush()?)
}

/// Writes the object that `--json` asks for, as a line.
///
/// # Errors
/// As [`print()`].
pub fn print_json(json: bool, value: &Value) -> anyhow::Result<()> {
    if json { print(&(escape::json(value)? + "\n")) } else { Ok(()) }
}

/// Writes a line to standard error, after this program's name.
///
/// # Errors
/// If it cannot be written to.
pub fn complain(text: &str) -> io::Result<()> {
    let program = std::env::current_exe().ok();
    let name = program.as_deref().and_then(|path| path.file_name()).unwrap_or("crashcheck".as_ref());
    writeln!(io::stderr(), "{}: {}", escape::path(name.as_ref()), escape::lines(text))
}
