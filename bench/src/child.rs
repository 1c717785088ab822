//! Builds and starts the child processes that host an engine, each in its own temporary directory.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::rc::Rc;

use anyhow::Context;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tempfile::TempDir;

use crate::syncs::{Syncs, Tracer};

/// Builds a package, given by its path from `bench`, with these features and returns one of its executables.
pub(crate) fn build(package: &str, features: &[&str]) -> anyhow::Result<PathBuf> {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR")).join(package).join("Cargo.toml");
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let output = Command::new(cargo)
        .args(["build", "--release", "--message-format", "json-render-diagnostics"])
        .arg("--manifest-path")
        .arg(&manifest)
        .args(["--features", &features.join(",")])
        .stderr(Stdio::inherit())
        .output()
        .context("running cargo")?;
    anyhow::ensure!(output.status.success(), "bench/{package} did not build");
    let messages = String::from_utf8(output.stdout)?;
    let built = messages.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    let executable =
        built.filter_map(|message| Some(PathBuf::from(message["executable"].as_str()?))).next_back();
    executable.with_context(|| format!("cargo reported no executable for bench/{package}"))
}

/// Returns the standard output of a command that must succeed.
pub(crate) fn output(command: &mut Command) -> anyhow::Result<String> {
    let program = command.get_program().display().to_string();
    let output = command.output().with_context(|| format!("starting {program}"))?;
    anyhow::ensure!(
        output.status.success(),
        "{program} failed: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// A command that runs under strace if `slow` asks for a delay in each sync (see strace(1), "Tampering").
fn slowed(executable: &Path, slow: Option<u32>) -> Command {
    let Some(micros) = slow else { return Command::new(executable) };
    let mut strace = Command::new("strace");
    let syncs = "fdatasync,fsync,msync,sync_file_range";
    strace.args(["-f", "-qq", "--seccomp-bpf", "-o", "/dev/null", "-e", &format!("trace={syncs},getppid")]);
    strace.args(["-e", &format!("inject={syncs}:delay_exit={micros}"), "--"]).arg(executable);
    strace
}

/// A directory for one store, and the program that opens it there.
pub(crate) struct Home<'a> {
    executable: &'a Path,
    arguments: Vec<String>,
    dir: Rc<TempDir>,
}

impl<'a> Home<'a> {
    /// Creates an empty directory. `arguments` select the engine and its settings.
    pub(crate) fn new(executable: &'a Path, dir: &Path, arguments: &[&str]) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("seawall-bench-").tempdir_in(dir.canonicalize()?)?;
        let arguments = arguments.iter().map(ToString::to_string).collect();
        Ok(Self { executable, arguments, dir: Rc::new(dir) })
    }

    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }

    /// The program in a role (see `seawall_bench::role`).
    pub(crate) fn command(&self, role: &str, slow: Option<u32>) -> Command {
        let mut command = slowed(self.executable, slow);
        command.arg(role).args(&self.arguments).arg("--dir").arg(self.dir.path());
        // Some engines write to their working directory, and walrus logs to standard output by default.
        command.current_dir(self.dir.path()).env("WALRUS_QUIET", "1").stdin(Stdio::null());
        command
    }

    /// Starts a child process and returns it with its first message, sent once the store is open.
    pub(crate) fn serve<A: DeserializeOwned>(
        &self,
        role: &str,
        slow: Option<u32>,
    ) -> anyhow::Result<(Served, A)> {
        let mut child = self
            .command(role, slow)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .with_context(|| format!("starting {}", self.executable.display()))?;
        let answers = BufReader::new(child.stdout.take().expect("the stream is piped"));
        let mut served = Served { child, answers, _dir: Rc::clone(&self.dir) };
        let opened = served.answer()?;
        Ok((served, opened))
    }
}

/// A process that has a store open, and answers requests.
pub(crate) struct Served {
    child: Child,
    answers: BufReader<ChildStdout>,
    _dir: Rc<TempDir>,
}

impl Served {
    /// The process id.
    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    fn answer<A: DeserializeOwned>(&mut self) -> anyhow::Result<A> {
        let mut line = String::new();
        self.answers.read_line(&mut line)?;
        anyhow::ensure!(line.ends_with('\n'), "the process ended");
        serde_json::from_str(&line).with_context(|| format!("an answer in {line:?}"))
    }

    fn request(&mut self, request: &impl Serialize) -> anyhow::Result<()> {
        let requests = self.child.stdin.as_mut().expect("the stream is piped");
        Ok(writeln!(requests, "{}", serde_json::to_string(request)?)?)
    }

    pub(crate) fn ask<A: DeserializeOwned>(&mut self, request: &impl Serialize) -> anyhow::Result<A> {
        self.request(request)?;
        self.answer()
    }

    /// Sends a request while counting sync calls. The process cannot be used afterwards.
    pub(crate) fn count_syncs<A: DeserializeOwned>(
        mut self,
        request: &impl Serialize,
    ) -> anyhow::Result<(A, Syncs)> {
        let tracer = Tracer::seize(self.child.id()).context("ptrace is not allowed here")?;
        self.request(request)?;
        let syncs = tracer.count()?;
        Ok((self.answer()?, syncs))
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        // `wait` closes the child's standard input, which ends it. Failures have already shown in its answers.
        drop(self.child.wait());
    }
}
