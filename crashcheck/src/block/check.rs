//! Checks one mounted crash state, with the user's command or with the built-in probe.
//!
//! For a command, a non-zero exit, a signal or a timeout is a failure. A probe that reaches a limit or times out is
//! neither a pass nor a failure.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

pub use crate::block::verdict::Verdict;
use clap::Args;
use crashcheck_console::values;

use crate::block::mounts::file;
use crate::block::present::Presenter;
use crate::block::supervised;
use crate::explore::checker::error_line;
use crate::sandbox::pipes::{Capture, Keep};
use crate::sandbox::privileges;

/// How states are judged.
#[derive(Args, Clone, Debug)]
pub struct Checker {
    /// A shell command that checks a state, run in the mount point (CRASHCHECK_DIR). Exit code 0 passes; otherwise the
    /// last line of stderr is the reason. CRASHCHECK_ACKS is a file with the acknowledgements made before the crash, one
    /// per line. By default, every file must be readable and a write must succeed; symbolic links are not followed, and
    /// a state too large to read completely counts as not measured
    #[arg(long)]
    check: Option<String>,
    /// Time limit for each of mounting, checking and unmounting a state, such as 20 or 2m
    #[arg(long, default_value = "20", value_parser = values::seconds)]
    check_seconds: Duration,
}

/// How much of the end of stderr is kept.
const TAIL: usize = 8192;

impl Checker {
    /// How long each step of a state may take.
    #[must_use]
    pub fn limit(&self) -> Duration {
        self.check_seconds
    }

    /// Judges what is mounted.
    ///
    /// # Errors
    /// If the checker cannot be run at all.
    pub fn judge(&self, presenter: &mut Presenter, acks: &[&str]) -> anyhow::Result<Verdict> {
        let Some(command) = &self.check else { return presenter.look() };
        let Some(linked) = presenter.linked_dirs()? else {
            return Ok(Verdict::Unfinished("the search for symbolic links took too long".to_owned()));
        };
        let file = file("acks");
        fs::write(&file, acks.iter().flat_map(|ack| [ack, "\n"]).collect::<String>())?;
        let (words, writer) = io::pipe()?;
        let mut words = [Capture::new(words, Keep::Last(TAIL))?];
        let command = with_local_program(command);
        let shell = privileges::confined(None, &["/bin/sh", "-c", command.as_str()].map(OsString::from));
        let ended = supervised::run_protecting(linked, &shell, self.limit(), &mut words, |command| {
            command.env(privileges::ACKS, file).stdout(Stdio::null()).stderr(writer);
        });
        Ok(match ended? {
            Some(status) if status.success() => Verdict::Holds,
            Some(status) => Verdict::Fails(reason(status, words[0].bytes())),
            None => Verdict::Fails(format!("the checker took longer than {} s", self.limit().as_secs_f64())),
        })
    }
}

/// A shell command, with its first word made absolute if that is a program in the user's working directory.
fn with_local_program(command: &str) -> String {
    let (first, rest) = command.split_at(command.find(' ').unwrap_or(command.len()));
    match supervised::local_program(first).as_deref().and_then(|path| path.to_str()) {
        Some(path) => format!("'{}'{rest}", path.replace('\'', r"'\''")),
        None => command.to_owned(),
    }
}

/// The line of stderr that tells the error, or else the exit status.
fn reason(status: ExitStatus, words: &[u8]) -> String {
    match (status.signal(), error_line::of_checker(words)) {
        (Some(signal), _) => format!("the checker was killed by signal {signal}"),
        (None, Some(line)) => line,
        (None, None) => format!("the checker ended with {status} and said nothing"),
    }
}
