//! Starts a server and waits until it is ready. Recording and checking share this, so the server runs the same way in
//! both: through the shell, in the user's working directory, with a checker's privileges.

use std::fmt;
use std::fs::File;
use std::io::{self, PipeWriter};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use nix::poll::PollFlags;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use crate::lock;
use crate::sandbox::pipes::{Capture, Keep, last_line, ready, wait};
use crate::sandbox::privileges::{self, Rights};
use crate::sandbox::{crash_watch, network};
use crashcheck_console::names;

/// How much of the end of a server's output is kept.
const MOST_OUTPUT: usize = 256 << 10;
/// How much of the end of a readiness test's output is kept.
const MOST_PROBE_OUTPUT: usize = 1024;
/// How often a server is checked for having exited, and the shortest pause between readiness tests.
pub(crate) const TICK: Duration = Duration::from_millis(10);
/// The words for a server that timed out.
const NOT_READY: &str = "it was not ready within --server-limit";

/// How a server is run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ServerOptions {
    /// The shell command that runs the server in the foreground.
    pub(crate) command: String,
    /// A shell command that succeeds once the server is ready, or a TCP port on which it then listens.
    pub(crate) ready: String,
    /// The working directory of both commands, as an encoded name.
    pub(crate) cwd: String,
    /// How long the server may take to become ready, and to exit after SIGTERM.
    pub(crate) limit: Duration,
    /// The user that runs both commands, if not ours.
    pub(crate) user: Option<Rights>,
    /// Whether to run the server under [`crash_watch`].
    pub(crate) logs_crashes: bool,
}

impl ServerOptions {
    /// On a shared network, fails if another server answers the readiness test. The client would write to that one.
    pub(crate) fn require_free_address(&self, dir: &Path) -> anyhow::Result<()> {
        // A test such as `true` asks no server. Other processes open connections too, so one round proves little.
        for _ in 0..5 {
            let before = network::connections();
            let is_ready = self.probe(dir, Instant::now() + self.limit / 10, || Ok(false))? == Some(Ok(()));
            if !is_ready || network::connections() == before {
                return Ok(());
            }
        }
        bail!(
            "--ready succeeds before the server has started: stop the other server on that port, or choose another port"
        )
    }

    fn probe(
        &self,
        dir: &Path,
        until: Instant,
        mut gives_up: impl FnMut() -> io::Result<bool>,
    ) -> anyhow::Result<Option<Result<(), String>>> {
        if let Ok(port) = self.ready.parse::<u16>() {
            let addresses: [SocketAddr; 2] =
                [(Ipv4Addr::LOCALHOST, port).into(), (Ipv6Addr::LOCALHOST, port).into()];
            let is_open = addresses.iter().any(|to| TcpStream::connect_timeout(to, 20 * TICK).is_ok());
            return Ok(Some(if is_open { Ok(()) } else { Err(format!("nothing listens on port {port}")) }));
        }
        let (output, end) = io::pipe()?;
        let mut output = [Capture::new(output, Keep::Last(MOST_PROBE_OUTPUT))?];
        let mut test = self.shell(&self.ready, false, dir, OwnedFd::from(end).into())?;
        while Instant::now() < until && !gives_up()? {
            if let Some(status) = wait(&mut test, &mut output, TICK).context("watching the readiness test")? {
                let said = || last_line(output[0].bytes()).unwrap_or_else(|| ended(status));
                return Ok(Some(if status.success() { Ok(()) } else { Err(said()) }));
            }
        }
        signal_group(&test, Signal::SIGKILL);
        test.wait()?;
        Ok(None)
    }

    fn shell(&self, text: &str, is_watched: bool, dir: &Path, output: File) -> anyhow::Result<Child> {
        let words: &[&str] = if is_watched { &crash_watch::command(text) } else { &["/bin/sh", "-c", text] };
        let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        let words = privileges::confined(self.user, &words);
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).current_dir(names::name(&self.cwd)).process_group(0);
        // A server must recover without knowing what was acknowledged.
        command.env("CRASHCHECK_DIR", dir).env_remove(privileges::ACKS);
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        command.spawn().with_context(|| format!("starting `{text}` in {}", self.cwd))
    }
}

/// How a server failed.
#[derive(Debug)]
pub(crate) enum ServerFailure {
    /// It exited before it was ready.
    Exited(ExitStatus),
    /// It did not become ready. The text has the time limit, and what the readiness test last said.
    NotReady(String),
    /// It was ready, and then exited before anything had used it.
    Quit(ExitStatus),
    /// It was ready, and then exited with an error while it was in use.
    Died(ExitStatus),
}

impl fmt::Display for ServerFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exited(status) if status.success() => {
                write!(
                    f,
                    "the server did not start: it exited with code 0 before it was ready ({FOREGROUND})"
                )
            }
            Self::Exited(status) => write!(f, "the server did not start: it {}", ended(*status)),
            Self::NotReady(why) => {
                write!(f, "the server did not start: {NOT_READY}, {why}")
            }
            Self::Quit(status) => {
                write!(f, "the server did not start: it seemed ready, and then {}", ended(*status))
            }
            Self::Died(status) => write!(f, "the server {} while it was in use", ended(*status)),
        }
    }
}

/// A server that was started. Dropping it does not stop it: the caller kills what is left.
#[derive(Debug)]
pub(crate) struct Server<'s> {
    options: &'s ServerOptions,
    dir: &'s Path,
    child: Child,
}

impl<'s> Server<'s> {
    /// Starts the server on the data in `dir`, with its stdout and stderr going to `output`.
    pub(crate) fn start(options: &'s ServerOptions, dir: &'s Path, output: File) -> anyhow::Result<Self> {
        Ok(Self { options, dir, child: options.shell(&options.command, options.logs_crashes, dir, output)? })
    }

    /// Repeats the readiness test until it succeeds. The inner error says why the server did not become ready.
    pub(crate) fn await_ready(&mut self) -> anyhow::Result<Result<(), ServerFailure>> {
        let (begun, limit) = (Instant::now(), self.options.limit);
        let mut why = String::new();
        loop {
            let probed = self.probe(begun + limit, true)?;
            match (self.exited()?, probed) {
                (Some(status), _) => return Ok(Err(ServerFailure::Exited(status))),
                (None, Some(Ok(()))) => return Ok(Ok(())),
                (None, Some(Err(said))) => why = format!("; --ready: {said}"),
                (None, None) => {}
            }
            if begun.elapsed() >= limit {
                return Ok(Err(ServerFailure::NotReady(format!("{limit:?}{why}"))));
            }
            // The tests compete with the server for the CPU, so they become rarer.
            thread::sleep((begun.elapsed() / 8).clamp(TICK, 20 * TICK));
        }
    }

    /// Gives a server that is no longer ready some time to exit.
    pub(crate) fn await_exit_unless_ready(&mut self) -> anyhow::Result<()> {
        let patience = self.options.limit / 10;
        if self.exited()?.is_none() && self.probe(Instant::now() + patience, true)? != Some(Ok(())) {
            wait(&mut self.child, &mut [], patience).context("watching the server")?;
        }
        Ok(())
    }

    /// How long it may take to become ready.
    pub(crate) fn limit(&self) -> Duration {
        self.options.limit
    }

    /// Whether the readiness test succeeds although the server's command has exited.
    pub(crate) fn left_a_daemon(&mut self) -> anyhow::Result<bool> {
        Ok(self.probe(Instant::now() + self.options.limit, false)? == Some(Ok(())))
    }

    /// Runs the readiness test once. Returns `None` at the deadline, or if `watch` is set and the server exits.
    fn probe(&mut self, until: Instant, watch: bool) -> anyhow::Result<Option<Result<(), String>>> {
        self.options.probe(self.dir, until, || Ok(watch && self.child.try_wait()?.is_some()))
    }

    /// The status of the server's command, if it has exited.
    pub(crate) fn exited(&mut self) -> io::Result<Option<ExitStatus>> {
        self.child.try_wait()
    }

    /// How the server failed since it was ready, if it did. Exit code 0 is no failure, since a client may shut it down.
    pub(crate) fn died(&mut self) -> io::Result<Option<ServerFailure>> {
        Ok(self.exited()?.filter(|status| !status.success()).map(ServerFailure::Died))
    }

    /// Sends a signal to the server's process group.
    pub(crate) fn signal(&self, signal: Signal) {
        signal_group(&self.child, signal);
    }
}

/// The advice for a server command that exits successfully.
pub(crate) const FOREGROUND: &str = "if it forks a daemon, make it stay in the foreground";

/// Sends a signal to the process group that a child leads.
pub(crate) fn signal_group(leader: &Child, signal: Signal) {
    // The group may be empty already.
    let _ = killpg(Pid::from_raw(leader.id().cast_signed()), signal);
}

/// Describes how a process ended.
fn ended(status: ExitStatus) -> String {
    match status.signal().map(Signal::try_from) {
        Some(signal) => format!("was killed by {}", signal.map_or("a signal", Signal::as_str)),
        None => format!("exited with code {}", status.code().unwrap_or(-1)),
    }
}

/// The end of what is written to a pipe. A thread reads it, so that the writer never blocks.
#[derive(Debug)]
pub(crate) struct Log(Arc<Mutex<Capture>>);

impl Log {
    /// A log, and the pipe that feeds it. The thread ends when the pipe is closed.
    pub(crate) fn new() -> io::Result<(Self, PipeWriter)> {
        let (reader, writer) = io::pipe()?;
        let capture = Arc::new(Mutex::new(Capture::new(reader.try_clone()?, Keep::Last(MOST_OUTPUT))?));
        let shared = Arc::clone(&capture);
        thread::Builder::new().name("server output".to_owned()).spawn(move || -> io::Result<()> {
            while !lock(&shared).is_closed() {
                ready(
                    &[Some((reader.as_fd(), PollFlags::POLLIN))],
                    Instant::now() + Duration::from_secs(60),
                )?;
                lock(&shared).take()?;
            }
            Ok(())
        })?;
        Ok((Self(capture), writer))
    }

    /// What was written so far.
    pub(crate) fn text(&self) -> io::Result<String> {
        let mut capture = lock(&self.0);
        capture.take()?;
        let cut = if capture.bytes().len() < MOST_OUTPUT { "" } else { "[earlier output was dropped]\n" };
        Ok(format!("{cut}{}", String::from_utf8_lossy(capture.bytes())))
    }
}
