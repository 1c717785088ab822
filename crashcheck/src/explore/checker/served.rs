//! Checks a state through a server: starts it on the state in a new network, runs the checker, and kills it.
//!
//! A server that does not start, or that fails during the check, fails the state. Workers append the server's output
//! for each failing state to one in-memory file, from which the reports take it.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::fd::{IntoRawFd, OwnedFd, RawFd};
use std::path::{Path, PathBuf};
use std::thread;

use anyhow::Context;
use rustix::fs::{MemfdFlags, memfd_create};
use serde::{Deserialize, Serialize};

use super::Reason;
use crate::sandbox::pipes::last_line;
use crate::sandbox::server::{Log, Server, ServerFailure, ServerOptions};
use crate::sandbox::{namespaces, network};

/// How many bytes of output are kept for all failing states together.
const MOST_KEPT: u64 = 256 << 20;
/// Words that mark the line in which a server says why it stops.
const ALARMS: [&str; 5] = ["panic", "fatal", "error", "corrupt", "bad "];
/// How many characters of that line a reason quotes.
const MOST_QUOTED: usize = 300;
/// The kernel reuses no process ID below this one.
const RESERVED_PIDS: usize = 300;

/// The server to start on each state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Serving {
    options: ServerOptions,
    /// The file of [`ServerOutput`] lines. It stays open for the life of the process, and workers inherit it.
    kept: RawFd,
}

/// The server's output on a failing state.
#[derive(Serialize, Deserialize)]
struct ServerOutput {
    state: String,
    reason: Reason,
    output: String,
}

impl Serving {
    pub(crate) fn new(options: ServerOptions) -> anyhow::Result<Self> {
        let kept = memfd_create("server output", MemfdFlags::empty()).context("a file in memory")?;
        Ok(Self { options, kept: kept.into_raw_fd() })
    }

    /// The server's output on a failing state, or else on another that failed for the same reason.
    pub(crate) fn output(&self, state: Option<&str>, reason: &str) -> anyhow::Result<Option<String>> {
        let mut found = None;
        for line in BufReader::new(File::open(format!("/proc/self/fd/{}", self.kept))?).split(b'\n') {
            // A worker may have been killed in the middle of a line.
            let Ok(kept) = serde_json::from_slice::<ServerOutput>(&line?) else { continue };
            match (state == Some(&kept.state), kept.reason == reason) {
                (true, true) => return Ok(Some(kept.output)),
                (true, false) => found = Some(kept.output),
                (false, true) => found = found.or(Some(kept.output)),
                (false, false) => {}
            }
        }
        Ok(found)
    }
}

/// A worker's side of [`Serving`].
#[derive(Debug)]
pub(super) struct Host {
    options: ServerOptions,
    dir: PathBuf,
    kept: File,
}

impl Host {
    /// Call this once in a worker, which must be PID 1 of its namespace.
    pub(super) fn new(serving: &Serving, dir: &Path) -> anyhow::Result<Self> {
        // The recorded server had a low process ID, which its lock file may hold. If a readiness test had the same ID,
        // the server would take the lock to be in use. Each thread uses up one ID.
        for _ in 0..RESERVED_PIDS {
            let _ = thread::Builder::new().spawn(|| ())?.join();
        }
        let kept = namespaces::inherited(serving.kept).context("the file for the server's output")?;
        Ok(Self { options: serving.options.clone(), dir: dir.to_owned(), kept })
    }

    /// Runs `check` while the server is running on the mounted state, and then kills all other processes. Returns the
    /// result of `check` unless the server failed, and the server's output.
    pub(super) fn run<T>(
        &self,
        check: impl FnOnce() -> anyhow::Result<T>,
    ) -> anyhow::Result<(Result<T, ServerFailure>, String)> {
        network::enter()?;
        let (log, end) = Log::new()?;
        let mut server = Server::start(&self.options, &self.dir, OwnedFd::from(end).into())?;
        let outcome = match server.await_ready()? {
            Err(down) => Err(down),
            Ok(()) => {
                let checked = check()?;
                server.died()?.map_or(Ok(checked), Err)
            }
        };
        namespaces::end_all_others();
        Ok((outcome, log.text()?))
    }

    /// Like [`run`](Self::run), but a failure of the server fails the state, and the output on a failing state is kept.
    pub(super) fn around(
        &mut self,
        state: &str,
        check: impl FnOnce() -> anyhow::Result<Result<(), Reason>>,
    ) -> anyhow::Result<Result<(), Reason>> {
        let (outcome, output) = self.run(check)?;
        let outcome = outcome.unwrap_or_else(|down| Err(quoting(down.to_string(), &output)));
        if let Err(reason) = &outcome
            && self.kept.metadata()?.len() < MOST_KEPT
        {
            let kept = ServerOutput { state: state.to_owned(), reason: reason.clone(), output };
            self.kept.write_all((serde_json::to_string(&kept)? + "\n").as_bytes())?;
        }
        Ok(outcome)
    }
}

/// Adds the line of a server's output that most likely explains its failure.
pub(super) fn quoting(reason: Reason, output: &str) -> Reason {
    let alarm = |word: &str| output.lines().rfind(|line| line.to_lowercase().contains(word));
    match ALARMS.into_iter().find_map(alarm).map(str::to_owned).or_else(|| last_line(output.as_bytes())) {
        Some(line) => format!("{reason}: {}", line.trim().chars().take(MOST_QUOTED).collect::<String>()),
        None => reason,
    }
}

#[cfg(test)]
mod tests {
    use super::quoting;

    #[test]
    fn a_reason_quotes_the_most_alarming_line() {
        let check = |output: &str, expected: &str| assert_eq!(quoting("down".to_owned(), output), expected);
        check("", "down");
        check("starting\nbye\n\n", "down: bye");
        check("PANIC: no checkpoint\nFATAL: starting up\nshut down\n", "down: PANIC: no checkpoint");
    }
}
