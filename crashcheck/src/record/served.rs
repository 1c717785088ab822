//! Records a server together with the client that writes to it.
//!
//! The recorded command is [`serve`], which enters a private network, starts the server, runs the client once the server
//! is ready, and then sends the server SIGTERM. It reports each [`Phase`] and the server's output through two inherited
//! pipes, so that [`Served`] in the recorder has both even if the run is killed. A third pipe places the client's start
//! and exit among the recorded steps.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IsTerminal, PipeReader, Write};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::Instant;

use anyhow::{Context, bail};
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl::set_child_subreaper;
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use serde::{Deserialize, Serialize};

use crate::record::trace_writer::notes::{CLIENT_EXITED, CLIENT_IS, CLIENT_STARTS};
use crate::sandbox::pipes::wait;
use crate::sandbox::server::{FOREGROUND, Log, Server, ServerOptions, TICK, signal_group};
use crate::sandbox::{machine, namespaces, network, user_namespace};
use crashcheck_console::names;

/// The internal subcommand that runs a server and its client.
pub(crate) const SERVE: &str = "__serve";

/// How far a run got.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// The server is not ready yet.
    Starting,
    /// The client is running.
    Writing,
    /// The server was sent SIGTERM, and some of its processes are still running.
    Stopping,
    /// Everything has exited.
    Done,
    /// The run cannot be used, for this reason.
    Failed(String),
}

/// The arguments of [`serve`].
#[derive(Serialize, Deserialize)]
struct ServeArgs {
    server: ServerOptions,
    #[serde(with = "names::as_text")]
    dir: PathBuf,
    /// The pipes for the server's output, for the phases and for the client's events.
    pipes: [RawFd; 3],
    is_plain: bool,
}

/// The recorder's side of a run.
#[derive(Debug)]
pub(crate) struct Served {
    output: Log,
    phases: Log,
    events: PipeReader,
    _inherited: [OwnedFd; 3],
}

impl Served {
    /// Prepares a run, and returns the command to record in place of `client`.
    pub(crate) fn new(
        server: &ServerOptions,
        dir: &Path,
        client: &[OsString],
    ) -> anyhow::Result<(Self, Vec<OsString>)> {
        let ((output, output_end), (phases, phases_end)) = (Log::new()?, Log::new()?);
        let (events, events_end) = io::pipe()?;
        // `dup` clears close-on-exec.
        let inherited =
            [rustix::io::dup(output_end)?, rustix::io::dup(phases_end)?, rustix::io::dup(events_end)?];
        let pipes = inherited.each_ref().map(AsRawFd::as_raw_fd);
        let plan = serde_json::to_string(&ServeArgs {
            server: server.clone(),
            dir: dir.to_owned(),
            pipes,
            is_plain: machine::is_plain(),
        })?;
        let command = [&["/proc/self/exe".into(), SERVE.into(), plan.into()], client].concat();
        Ok((Self { output, phases, events, _inherited: inherited }, command))
    }

    /// The stream of the client's events, for the recorder.
    pub(crate) fn events(&self) -> io::Result<PipeReader> {
        self.events.try_clone()
    }

    /// The last phase that the run reached, and the server's output.
    pub(crate) fn finish(self) -> io::Result<(Phase, String)> {
        let phase = self.phases.text()?.lines().rev().find_map(|line| serde_json::from_str(line).ok());
        Ok((phase.unwrap_or(Phase::Starting), self.output.text()?))
    }
}

/// Runs a server and its client, and returns the client's exit code.
pub(crate) fn serve(arguments: &[OsString]) -> anyhow::Result<i32> {
    let [plan, client @ ..] = arguments else { bail!("no server") };
    let plan: ServeArgs = serde_json::from_slice(plan.as_encoded_bytes()).context("how to run the server")?;
    let [output, phases, events] = plan.pipes.map(namespaces::inherited);
    let output = output?;
    let mut phases = phases?;
    let events = &events?;
    let mut enter = |phase| {
        match phase {
            Phase::Writing => writeln!(&*events, "{CLIENT_STARTS}")?,
            Phase::Stopping => writeln!(&*events, "{CLIENT_EXITED}")?,
            _ => {}
        }
        anyhow::Ok(phases.write_all((serde_json::to_string(&phase)? + "\n").as_bytes())?)
    };
    run(&plan, client, output, events, &mut enter)
        .or_else(|e| enter(Phase::Failed(format!("{e:#}"))).map(|()| 1))
}

fn run(
    plan: &ServeArgs,
    client: &[OsString],
    output: File,
    events: &File,
    enter: &mut dyn FnMut(Phase) -> anyhow::Result<()>,
) -> anyhow::Result<i32> {
    if plan.is_plain { plan.server.require_free_address(&plan.dir) } else { isolate(plan) }?;
    set_child_subreaper(true).context("adopting the server's processes")?;
    user_namespace::withhold()?;
    let mut server = Server::start(&plan.server, &plan.dir, output)?;
    if let Err(down) = server.await_ready()? {
        bail!("{down}");
    }
    enter(Phase::Writing)?;
    let code = write(plan, client, events, &mut server)?;
    enter(Phase::Stopping)?;
    server.signal(Signal::SIGTERM);
    let until = Instant::now() + plan.server.limit;
    while Instant::now() < until {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::StillAlive) => thread::sleep(TICK),
            Ok(_) => {}
            Err(_) => return enter(Phase::Done).map(|()| code),
        }
    }
    // The recorder kills the processes that left the group.
    server.signal(Signal::SIGKILL);
    Ok(code)
}

/// Gives the run its own network and shared memory.
fn isolate(plan: &ServeArgs) -> anyhow::Result<()> {
    network::enter()?;
    let shared = Path::new("/dev/shm");
    let is_needed = plan.dir.starts_with(shared) || Path::new(&plan.server.cwd).starts_with(shared);
    if shared.is_dir() && !is_needed {
        unshare(CloneFlags::CLONE_NEWNS).context("a mount namespace")?;
        namespaces::mount_memory(shared, "mode=1777")?;
    }
    Ok(())
}

/// Runs the client, and returns its exit code. The client may shut the server down, but the server must not fail.
fn write(
    plan: &ServeArgs,
    client: &[OsString],
    mut events: &File,
    server: &mut Server<'_>,
) -> anyhow::Result<i32> {
    let (program, arguments) = client.split_first().context("no client")?;
    let mut command = Command::new(program);
    command.args(arguments).current_dir(names::name(&plan.server.cwd)).env("CRASHCHECK_DIR", &plan.dir);
    // Outside the foreground process group, reading the terminal would stop the client.
    if io::stdin().is_terminal() {
        command.stdin(Stdio::null());
    }
    let spawned = command.process_group(0).spawn();
    let mut client = spawned.with_context(|| format!("cannot start {}", Path::new(program).display()))?;
    writeln!(events, "{CLIENT_IS}{}", client.id())?;
    let status = loop {
        let done = wait(&mut client, &mut [], TICK).context("watching the client")?;
        if let Some(down) = server.died()? {
            bail!("{down}");
        }
        if let Some(status) = done {
            break status;
        }
    };
    signal_group(&client, Signal::SIGKILL);
    if server.exited()?.is_some() && server.left_a_daemon()? {
        bail!("the server's command exited, but the server is still ready: {FOREGROUND}");
    }
    Ok(namespaces::code(status))
}
