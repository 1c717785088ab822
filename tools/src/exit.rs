//! Exit codes and failures.
//!
//! I own the table of exit codes, which scripts rely on, and which code an error of the library
//! becomes. Every failure carries a next step. I do not print.

use std::fmt;
use std::io;
use std::path::Path;
use std::process::ExitCode;

use crashcheck_console::escape::word;
use seawall::{Error, SnapshotFault};

/// The table of exit codes, as `--help` shows it.
pub(crate) const HELP: &str = "\
Exit codes:
  0  done; also when the reader of the output has gone away
  1  the store is damaged, or the place is not fit for one; the archive is damaged
  2  the command line asks for something that cannot be done
  3  not a store, a place for a new one that is not empty, or the store refuses: it is locked, of another node,
     or made by a newer program; no monitor runs; the archive is empty, or another store's;
     a snapshot is refused, or has not arrived whole
  4  an input or output error";

/// What the process ends with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Exit {
    /// Done.
    Ok = 0,
    /// The store is damaged, or the place is not fit for one.
    Damage = 1,
    /// The command line asks for something that cannot be done. clap uses the same number.
    Usage = 2,
    /// Not a store, or the store refuses.
    Refused = 3,
    /// An input or output error.
    Io = 4,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        ExitCode::from(exit as u8)
    }
}

/// Why a subcommand could not do what it was asked, and what to do next.
#[derive(Debug)]
pub(crate) struct Failure {
    /// The exit code; `Ok` if the reader of the output has gone away.
    pub(crate) exit: Exit,
    what: String,
    next: String,
}

impl Failure {
    /// What happened, and what to do next.
    pub(crate) fn new(exit: Exit, what: impl Into<String>, next: impl Into<String>) -> Self {
        Self { exit, what: what.into(), next: next.into() }
    }

    /// The command line asks for something that cannot be done.
    pub(crate) fn usage(what: impl Into<String>, next: impl Into<String>) -> Self {
        Self::new(Exit::Usage, what, next)
    }

    /// Reading the input failed.
    pub(crate) fn input(name: &str, error: &io::Error) -> Self {
        Self::new(Exit::Io, format!("{name}: {error}"), "check that the file is there and readable")
    }

    /// The library said no.
    pub(crate) fn store(dir: &Path, error: Error) -> Self {
        let (exit, next) = advice(&error);
        let what = match &error {
            // The library's advice is the same.
            Error::NotAStore { why } => format!("not a store: {why}"),
            _ => chain(&error),
        };
        Self::new(exit, format!("{}: {what}", dir.display()), next)
    }

    /// The same failure with more to say about what happened before it.
    pub(crate) fn after(mut self, fact: &str) -> Self {
        self.what = format!("{}; {fact}", self.what);
        self
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n  next: {}", word(&self.what), word(&self.next))
    }
}

impl From<io::Error> for Failure {
    /// Commands use `?` on nothing but their output.
    fn from(error: io::Error) -> Self {
        let exit = if error.kind() == io::ErrorKind::BrokenPipe { Exit::Ok } else { Exit::Io };
        let next = "check what the output is redirected to; the store itself is not affected";
        Self::new(exit, format!("standard output: {error}"), next)
    }
}

/// The error and its causes in one line.
fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| cause.source()) {
        let cause = cause.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

/// The exit code of an error, and what to do about it where its own words do not say.
fn advice(error: &Error) -> (Exit, &'static str) {
    match error {
        Error::UnsupportedVersion { .. }
        | Error::UnsupportedFeature { .. }
        | Error::Snapshot { fault: SnapshotFault::Unsupported { .. } } => {
            (Exit::Refused, "keep the store as it is, and use the release that last wrote it, or a later one")
        }
        Error::Corrupt { .. } | Error::Damaged { .. } | Error::Snapshot { .. } => {
            (Exit::Damage, "keep a copy of the directory; `seawall verify` names the damaged bytes")
        }
        Error::Unusual { .. } => {
            (Exit::Damage, "`ls -lR` shows what stands there, and how many names each file has")
        }
        Error::Locked => (Exit::Refused, "`lslocks` names the process; `seawall status` works beside it"),
        Error::Io { .. } => {
            (Exit::Io, "check the path, or mend the file system or the permissions, then run it again")
        }
        Error::NoSpace { .. } => (Exit::Io, "free space on the file system, then run it again"),
        Error::OutOfDescriptors { .. } => (Exit::Io, "`ulimit -n 1024` is enough for any store"),
        Error::Poisoned { .. } | Error::NotAcknowledged { .. } => {
            (Exit::Io, "mend the disk, then look with `seawall status` at what is there before going on")
        }
        Error::TooLarge { .. } => (Exit::Usage, "cut the input into smaller entries"),
        Error::StateFull { .. } => (Exit::Usage, "remove groups, or create a store with larger segments"),
        Error::InvalidOption { .. } => (Exit::Usage, "change the option; `--help` names the defaults"),
        Error::Compacted { .. } | Error::PastEnd { .. } | Error::UnknownGroup { .. } => {
            (Exit::Usage, "run `seawall status` to see which groups and indexes there are")
        }
        Error::CreationIncomplete => (
            Exit::Refused,
            "remove the directory, then run again what was making it, such as `seawall create` or `restore`",
        ),
        Error::NotEmpty { .. } => (Exit::Refused, "name a new directory, or an empty one"),
        Error::NotAStore { .. } => (
            Exit::Refused,
            "check the path; `seawall create` makes a store, and `--replacement` one for a node that lost its own",
        ),
        Error::Transfer { .. } => {
            (Exit::Refused, "what has arrived stays; `seawall snapshot cancel` gives its space back")
        }
        Error::NoSnapshot { .. } => (Exit::Usage, "`seawall snapshot list` says which groups have one"),
        Error::IsBackup => (Exit::Refused, "`seawall restore` makes a store of it"),
        Error::Recovering { .. } => (Exit::Refused, "start the node: it alone can catch up with the others"),
        _ => (Exit::Refused, "run `seawall status` on the directory to see what is there"),
    }
}
