//! What is expected of a program without a script of its user's.
//!
//! I own the promises that need no knowledge of the program: that its files are whole, that it opens, that an SQLite
//! file is whole, and that its dump is what an [`Oracle`] makes of what it said while it was recorded. I run nothing (see
//! `checker`).

use serde::{Deserialize, Serialize};

use crate::trace::recording::Note;
use crashcheck_core::oracle::Oracle;

pub mod files;

/// Why a state failed.
pub type Reason = String;

/// What is expected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expect {
    /// The files are what the program's calls promise (see [`files`]), and the command, if there is one, succeeds.
    Files,
    /// The command succeeds, twice, and says the same.
    Opens,
    /// The SQLite file at this path in the directory is whole.
    Sqlite(String),
    /// The command prints a log, a line each.
    Log,
    /// The command prints a map, a pair in each line.
    Kv,
    /// The command prints the votes and entries of a consensus log.
    Consensus,
}

/// What an oracle says: nothing of a history that it cannot read.
pub type Verdict = anyhow::Result<Result<(), Reason>>;

impl Expect {
    /// Reads what stands on the command line.
    ///
    /// # Errors
    /// If it is none of them: which there are.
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

    /// Whether it is judged by what the program said.
    #[must_use]
    pub fn needs_history(&self) -> bool {
        self.oracle().is_some()
    }

    /// Who judges it so.
    pub(crate) fn oracle(&self) -> Option<Oracle> {
        match self {
            Self::Log => Some(Oracle::Log),
            Self::Kv => Some(Oracle::Kv),
            Self::Consensus => Some(Oracle::Consensus),
            Self::Files | Self::Opens | Self::Sqlite(_) => None,
        }
    }

    /// Holds what a command printed against a history.
    ///
    /// # Errors
    /// If the history is not one of this kind of program.
    pub fn judge(&self, told: &[Note], dump: &str) -> Verdict {
        let told = told.iter().map(|note| (note.text(), note.ack().is_some()));
        match (self, self.oracle()) {
            (_, Some(oracle)) => oracle.judge(told, dump).map_err(anyhow::Error::msg),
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
    fn what_is_expected_is_read() {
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
