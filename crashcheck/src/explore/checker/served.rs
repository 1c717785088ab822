//! Checks a state through a server: starts it on the state in a new network, runs the checker, and kills it.
//!
//! A server that does not start, or that fails before it is idle after the check, fails the state. Workers append
//! the server's output for each failing state to one in-memory file, from which the reports take it.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::fd::{IntoRawFd, OwnedFd, RawFd};
use std::path::{Path, PathBuf};
use std::thread;

use anyhow::Context;
use rustix::fs::{MemfdFlags, memfd_create};
use serde::{Deserialize, Serialize};

use super::{Reason, error_line};
use crate::sandbox::activity::{Activity, Evidence};
use crate::sandbox::server::{Log, Server, ServerFailure, ServerOptions};
use crate::sandbox::{machine, namespaces, network};

/// How many bytes of output are kept for all failing states together.
const MOST_KEPT: u64 = 256 << 20;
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
    activity: Activity,
    /// Whether there is a check that could use the server.
    has_client: bool,
    /// Whether the server was not ready in time on the last state.
    pub(super) was_late: bool,
}

impl Host {
    /// Call this once in a worker.
    pub(super) fn new(serving: &Serving, dir: &Path, has_client: bool) -> anyhow::Result<Self> {
        // The recorded server had a low process ID, which its lock file may hold. If a readiness test had the same ID,
        // the server would take the lock to be in use. Each thread uses up one ID.
        for _ in 0..RESERVED_PIDS {
            let _ = thread::Builder::new().spawn(|| ())?.join();
        }
        if machine::is_plain() {
            serving.options.require_free_address(dir)?;
        }
        let kept = namespaces::inherited(serving.kept).context("the file for the server's output")?;
        Ok(Self {
            options: serving.options.clone(),
            dir: dir.to_owned(),
            kept,
            activity: Activity::default(),
            has_client,
            was_late: false,
        })
    }

    /// Runs `check` while the server is running on the mounted state, and then kills all other processes. Returns the
    /// result of `check` unless the server failed, and the server's output. After a result that `is_suspect`, a dying
    /// server gets time to exit.
    pub(super) fn run<T>(
        &mut self,
        check: impl FnOnce() -> anyhow::Result<T>,
        is_suspect: impl FnOnce(&T) -> bool,
    ) -> anyhow::Result<(Result<T, ServerFailure>, String)> {
        if !machine::is_plain() {
            network::enter()?;
        }
        let (log, end) = Log::new()?;
        let mut server = Server::start(&self.options, &self.dir, OwnedFd::from(end).into())?;
        let outcome = match server.await_ready()? {
            Err(down) => Err(down),
            Ok(()) => {
                let before = network::connections();
                let checked = check()?;
                let is_suspect = is_suspect(&checked);
                let evidence = match network::connections() > before {
                    _ if is_suspect || !self.has_client => Evidence::Nothing,
                    true => Evidence::Connected,
                    false => Evidence::Indirect,
                };
                self.activity.await_idle(&mut server, evidence)?;
                if is_suspect {
                    server.await_exit_unless_ready()?;
                }
                let down =
                    if self.has_client { server.died()? } else { server.exited()?.map(ServerFailure::Quit) };
                down.map_or(Ok(checked), Err)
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
        let (outcome, output) = self.run(check, |_| false)?;
        self.was_late = matches!(outcome, Err(ServerFailure::NotReady(_)));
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
    match error_line::of_log(output) {
        Some(line) => format!("{reason}: {line}"),
        None => reason,
    }
}
