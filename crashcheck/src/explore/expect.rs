//! The built-in checks of `--expect`, for programs without a checker of their own.

use serde::{Deserialize, Serialize};

use crate::trace::recording::Note;
use crashcheck_core::oracle::Oracle;

pub mod files;
pub(crate) mod sqlite;

/// Why a state failed.
pub type Reason = String;

/// A built-in check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expect {
    /// The files satisfy the rules of [`files`], and the command, if there is one, succeeds.
    Files,
    /// The command succeeds twice, with the same output.
    Opens,
    /// The SQLite file at this path passes the integrity check.
    Sqlite(String),
    /// The command prints a log, one entry per line.
    Log,
    /// The command prints a map, one pair per line.
    Kv,
    /// The command prints the votes and entries of a consensus log.
    Consensus,
}

/// An oracle's verdict. The outer error means that the history cannot be parsed.
pub type Verdict = anyhow::Result<Result<(), Reason>>;

impl Expect {
    /// Parses the value of `--expect`.
    ///
    /// # Errors
    /// A list of the valid values.
    pub fn parse(text: &str) -> Result<Self, String> {
        match text {
            "files" => Ok(Self::Files),
            "opens" => Ok(Self::Opens),
            "log" => Ok(Self::Log),
            "kv" => Ok(Self::Kv),
            "consensus" => Ok(Self::Consensus),
            _ => match text.strip_prefix("sqlite=").filter(|path| !path.is_empty()) {
                Some(path) => Ok(Self::Sqlite(path.to_owned())),
                None => Err("expected one of files, opens, sqlite=PATH, log, kv, consensus".to_owned()),
            },
        }
    }

    /// Whether the check needs the program's announcements and acknowledgements.
    #[must_use]
    pub fn needs_history(&self) -> bool {
        self.oracle().is_some()
    }

    /// The oracle that judges that history.
    pub(crate) fn oracle(&self) -> Option<Oracle> {
        match self {
            Self::Log => Some(Oracle::Log),
            Self::Kv => Some(Oracle::Kv),
            Self::Consensus => Some(Oracle::Consensus),
            Self::Files | Self::Opens | Self::Sqlite(_) => None,
        }
    }

    /// Checks a command's output against a history.
    ///
    /// # Errors
    /// If the history is not one of this kind of program.
    pub fn judge(&self, notes: &[Note], dump: &str) -> Verdict {
        let notes = notes.iter().map(|note| (note.text(), note.ack().is_some()));
        match (self, self.oracle()) {
            (_, Some(oracle)) => oracle.judge(notes, dump).map_err(anyhow::Error::msg),
            (Self::Sqlite(_), _) if dump.trim() != "ok" => {
                Ok(Err(format!("integrity check: {}", dump.lines().next().unwrap_or(""))))
            }
            _ => Ok(Ok(())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expect_options_are_parsed() {
        assert_eq!(Expect::parse("sqlite=a b.db"), Ok(Expect::Sqlite("a b.db".to_owned())));
        assert_eq!(Expect::parse("kv"), Ok(Expect::Kv));
        for wrong in ["", "sqlite", "sqlite=", "logs"] {
            assert!(Expect::parse(wrong).is_err(), "{wrong}");
        }
        let whole = Expect::Sqlite("db".to_owned());
        assert_eq!(whole.judge(&[], "ok\n").unwrap(), Ok(()));
        assert!(whole.judge(&[], "row 3 missing from index i\n").unwrap().is_err());
    }
}
