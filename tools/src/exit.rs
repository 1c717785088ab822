//! Exit codes and error messages. Scripts rely on the codes, and every message includes a next step.

use std::fmt;
use std::io;
use std::io::ErrorKind::{InvalidData, IsADirectory, NotADirectory};
use std::path::Path;
use std::process::ExitCode;

use crashcheck_console::escape::{lines, shell, word};
use seawall::{Error, Refusal, SnapshotFault};

/// The table of exit codes, as `--help` shows it.
pub(crate) const HELP: &str = "\
Exit codes:
  0  success, or the output pipe was closed before a listing found any damage
  1  the store or archive is damaged, or `doctor` found the location unsuitable
  2  invalid arguments
  3  refused: not a store; the target directory is not empty; the store is locked, belongs to another node
     or needs a newer release; no monitor is running; the archive is empty or belongs to another store;
     a snapshot was rejected or is incomplete; a writer replaced the entries that were being read
  4  I/O error";

/// An exit code; see [`HELP`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Exit {
    Ok = 0,
    Damage = 1,
    /// clap also exits with 2.
    Usage = 2,
    Refused = 3,
    Io = 4,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        ExitCode::from(exit as u8)
    }
}

/// An error message and the operator's next step.
#[derive(Debug)]
pub(crate) struct Failure {
    /// `Ok` for a broken output pipe, which is not reported.
    pub(crate) exit: Exit,
    what: String,
    next: String,
}

impl Failure {
    pub(crate) fn new(exit: Exit, what: impl Into<String>, next: impl Into<String>) -> Self {
        Self { exit, what: what.into(), next: next.into() }
    }

    pub(crate) fn usage(what: impl Into<String>, next: impl Into<String>) -> Self {
        Self::new(Exit::Usage, what, next)
    }

    /// Reading the input failed.
    pub(crate) fn input(name: &str, error: &io::Error) -> Self {
        Self::new(Exit::Io, format!("{name}: {error}"), "check that the file exists and is readable")
    }

    /// Converts a library error.
    pub(crate) fn store(dir: &Path, error: Error) -> Self {
        let (exit, next) = advice(dir, &error);
        if let Error::Transfer { refusal, .. } = error
            && let Some((what, next)) = refused_import(refusal)
        {
            return Self::new(exit, format!("{}: {what}", dir.display()), next);
        }
        let what = match &error {
            // Omit the library's own advice, which would repeat the next step.
            Error::NotAStore { why } => format!("not a store: {why}"),
            Error::Corrupt { report } => format!("the store is corrupt: {report}; nothing was changed"),
            _ => chain(&error),
        };
        Self::new(exit, format!("{}: {what}", dir.display()), next)
    }

    /// Appends a note about the progress made before the failure.
    pub(crate) fn after(mut self, fact: &str) -> Self {
        self.what = format!("{}; {fact}", self.what);
        self
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n  next: {}", word(&self.what), lines(&self.next))
    }
}

impl From<io::Error> for Failure {
    /// Subcommands apply `?` to an `io::Error` only when writing their output.
    fn from(error: io::Error) -> Self {
        let exit = if error.kind() == io::ErrorKind::BrokenPipe { Exit::Ok } else { Exit::Io };
        let next = "check what the output is redirected to; the store itself is not affected";
        Self::new(exit, format!("standard output: {error}"), next)
    }
}

/// The error and its causes in one line.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| cause.source()) {
        let cause = cause.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

/// The next step after a store has stopped acknowledging writes.
pub(crate) const AFTER_FAILED_WRITE: &str = "fix the disk, or stop the program that deleted or replaced a file of the store; \
    then check what was stored with `seawall status` before continuing";

/// The next step after some damage was found.
pub(crate) fn list_damage(dir: &Path) -> String {
    format!("list the damaged byte ranges with `seawall verify {}`", shell([dir]))
}

/// The next step once the damage is known.
pub(crate) fn repair_or_salvage(dir: &Path) -> String {
    let resync = if dir.join("MIRROR").exists() { "resync the mirror; if the damage remains, " } else { "" };
    format!(
        "{resync}repair or replace the node from a peer; without one, run `seawall salvage {} --dry-run`",
        shell([dir])
    )
}

/// The cause and the next step, where the library's advice is for a program and not for an operator.
fn refused_import(refusal: Refusal) -> Option<(String, String)> {
    let again = "export and import it again; the chunks received so far are kept, and `seawall snapshot cancel` deletes them";
    Some(match refusal {
        Refusal::OtherCluster(cluster) => (
            format!("the snapshot belongs to cluster {cluster}"),
            "compare both stores with `seawall status`".into(),
        ),
        Refusal::OtherGroup(group) => {
            (format!("the snapshot belongs to group {group}"), format!("pass `--group {group}`"))
        }
        Refusal::Incomplete(count) => {
            (format!("the input has ended, but {count} chunks are missing"), again.into())
        }
        Refusal::Malformed(why) => (format!("the manifest is malformed ({why})"), again.into()),
        Refusal::ForeignChunk => ("the input has a chunk of another snapshot".into(), again.into()),
        Refusal::ShortChunk | Refusal::OversizedChunk | Refusal::AlteredChunk => {
            ("the input has a corrupt chunk, or other data after the export".into(), again.into())
        }
        _ => return None,
    })
}

/// The exit code and next step for a library error.
fn advice(dir: &Path, error: &Error) -> (Exit, String) {
    let (exit, next) = match error {
        Error::UnsupportedVersion { .. }
        | Error::UnsupportedFeature { .. }
        | Error::Snapshot { fault: SnapshotFault::Unsupported { .. } } => {
            (Exit::Refused, "keep the store as it is, and use the release that last wrote it, or a later one")
        }
        // `verify` cannot read a store that has lost its state or its identity.
        Error::Corrupt { .. } => return (Exit::Damage, repair_or_salvage(dir)),
        Error::Damaged { file, .. } if file == "IDENTITY" => return (Exit::Damage, repair_or_salvage(dir)),
        // Those three kinds mean that the path has the wrong file type.
        Error::Snapshot { fault: SnapshotFault::Unreadable { kind, .. } }
            if ![InvalidData, IsADirectory, NotADirectory].contains(kind) =>
        {
            (Exit::Io, "check the permissions and the file system, then retry")
        }
        Error::Damaged { .. } | Error::Snapshot { .. } => return (Exit::Damage, list_damage(dir)),
        Error::MixedStores { .. } => {
            (Exit::Refused, "copy the files of one store into a new directory, and salvage that")
        }
        Error::WrongIdentity { expected, found } if *expected == (found.cluster, found.node) => {
            return (
                Exit::Refused,
                format!("`seawall salvage {} --dry-run` names one of those files", shell([dir])),
            );
        }
        Error::Unusual { .. } => (Exit::Damage, "check the file types and link counts with `ls -lR`"),
        Error::Locked => (
            Exit::Refused,
            "find the process with `lslocks`; a `flock` on the directory also holds the lock, so give that another file; `seawall status` works while the store is locked",
        ),
        Error::Io { .. } => (Exit::Io, "check the path, the permissions and the file system, then retry"),
        Error::NoSpace { .. } => (Exit::Io, "free some space on the file system, then retry"),
        Error::OutOfDescriptors { .. } => (Exit::Io, "`ulimit -n 1024` is enough for any store"),
        Error::Poisoned { .. } | Error::NotAcknowledged { .. } => (Exit::Io, AFTER_FAILED_WRITE),
        Error::TooLarge { .. } => (Exit::Usage, "split the input into smaller entries"),
        Error::StateFull { .. } => (Exit::Usage, "remove groups, or create a store with larger segments"),
        Error::InvalidOption { .. } => (Exit::Usage, "change the option; `--help` shows the defaults"),
        Error::Compacted { .. } | Error::PastEnd { .. } | Error::UnknownGroup { .. } => {
            (Exit::Usage, "run `seawall status` to list the groups and their index ranges")
        }
        Error::CreationIncomplete => (
            Exit::Refused,
            "remove the directory, then repeat the interrupted command, such as `seawall create`, `restore` or `salvage`",
        ),
        Error::NotEmpty { .. } => (Exit::Refused, "choose a new or empty directory"),
        Error::NotAStore { .. } if dir.join("points").is_dir() && dir.join("blocks").is_dir() => {
            (Exit::Refused, "this is an archive; `seawall archive restore` creates a store from it")
        }
        Error::NotAStore { .. } => (
            Exit::Refused,
            "check the path; `seawall create` creates a store (add `--replacement` if the node has lost its store)",
        ),
        Error::Transfer { .. } => {
            (Exit::Refused, "the chunks received so far are kept; `seawall snapshot cancel` deletes them")
        }
        Error::NoSnapshot { .. } => (Exit::Usage, "`seawall snapshot list` shows which groups have one"),
        Error::LogChanged { .. } => {
            (Exit::Refused, "run the command again, or on a copy from `seawall checkpoint`")
        }
        Error::IsBackup => (Exit::Refused, "use `seawall restore` to create a store from it"),
        Error::Recovering { .. } => (Exit::Refused, "start the node so that it can catch up with its peers"),
        _ => (Exit::Refused, "run `seawall status` on the directory to inspect it"),
    };
    (exit, next.into())
}
