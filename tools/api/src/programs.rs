//! Runs the built programs in a temporary directory, with a time limit.

use std::env;
use std::ffi::OsString;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, ensure};

/// The programs that promise an interface.
pub(crate) const ALL: &str = "seawall,crashcheck,seawall-check,seawall-conformance,seawall-bench";
const TIME_LIMIT: &str = "120s";

pub(crate) struct Programs {
    pub(crate) names: Vec<String>,
    /// The `PATH`, with the directory of the programs first.
    search_path: OsString,
}

impl Programs {
    pub(crate) fn new(dir: &Path, names: &[String]) -> Result<Self> {
        for name in names {
            ensure!(
                dir.join(name).is_file(),
                "{name} is not in {}: use tools/scripts/check-api",
                dir.display()
            );
        }
        let others = env::var_os("PATH").unwrap_or_default();
        let dirs = std::iter::once(std::path::absolute(dir)?).chain(env::split_paths(&others));
        Ok(Self { names: names.to_vec(), search_path: env::join_paths(dirs)? })
    }

    /// Runs a command in `dir`, which also holds the state that crashcheck keeps for a user.
    pub(crate) fn run(&self, dir: &Path, words: &[&str]) -> Result<Output> {
        let mut command = Command::new("timeout");
        command.arg(TIME_LIMIT).args(words).current_dir(dir).stdin(Stdio::null());
        command.env("PATH", &self.search_path).env("XDG_STATE_HOME", dir.join(".state"));
        command.output().with_context(|| words.join(" "))
    }
}
