//! The first process of a simulated machine. It starts and signals the server, and damages the server's files.
//!
//! Only processes of the same boot can see a node's disk. The agent outlives the server, so a server that is killed and
//! started again finds its unsynced writes, and a later power loss can still drop them.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, to_value};

use crate::damage::{self, Damage, Harm, Place};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The reply is a list of [`Damage`] for the requests that do damage, and otherwise a [`Process`].
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Starts the server with this command line.
    Start(Vec<String>),
    Signal(i32),
    /// Moves the server into this cgroup.
    MoveTo(PathBuf),
    Poll,
    /// Deletes every file, durably.
    Erase,
    /// Copies the store to this directory, outside the machine.
    CopyTo(PathBuf),
    /// Copies such a directory onto the erased disk, durably.
    CopyFrom(PathBuf),
    /// Flips a few bits, one of them in the entry that writes this key.
    FlipBits {
        key: String,
        seed: u64,
    },
    DestroySector {
        place: Place,
        harm: Harm,
        seed: u64,
    },
}

/// The state of the server after a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Process {
    NotStarted,
    Running,
    Exited(i32),
    Signaled(i32),
}

/// The file that receives a server's output.
pub fn log_path(dir: &Path) -> PathBuf {
    dir.with_extension("log")
}

/// A connection to the agent of one boot.
pub struct Agent(BufReader<UnixStream>);

impl Agent {
    /// Waits for the agent of the machine with this directory.
    pub fn connect(dir: &Path) -> anyhow::Result<Self> {
        let (path, started) = (dir.with_extension("sock"), Instant::now());
        loop {
            if let Ok(socket) = UnixStream::connect(&path) {
                fs::remove_file(path)?;
                socket.set_read_timeout(Some(TIMEOUT))?;
                return Ok(Self(BufReader::new(socket)));
            }
            ensure!(started.elapsed() < TIMEOUT, "{} did not boot: see crashcheck.log", dir.display());
            sleep(Duration::from_millis(5));
        }
    }

    pub fn call<T: DeserializeOwned>(&mut self, request: &Request) -> anyhow::Result<T> {
        let mut line = String::new();
        send(self.0.get_mut(), request)?;
        self.0.read_line(&mut line)?;
        let reply: Result<T, String> = serde_json::from_str(&line).context("an agent has ended")?;
        reply.map_err(|e| anyhow!("an agent could not execute {request:?}: {e}"))
    }
}

fn send(mut socket: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    socket.write_all((serde_json::to_string(message)? + "\n").as_bytes())
}

/// Executes requests until the connection is closed.
pub fn serve(dir: &Path) -> anyhow::Result<()> {
    let (socket, _) = UnixListener::bind(dir.with_extension("sock"))?.accept()?;
    let mut server = None;
    for line in BufReader::new(&socket).lines() {
        let reply = execute(serde_json::from_str(&line?)?, dir, &mut server);
        send(&socket, &reply.map_err(|e| format!("{e:#}")))?;
    }
    Ok(())
}

fn execute(request: Request, dir: &Path, server: &mut Option<Child>) -> anyhow::Result<Value> {
    match request {
        Request::Start(command) => {
            let log = File::options().append(true).create(true).open(log_path(dir))?;
            let (program, arguments) = command.split_first().context("the command is empty")?;
            *server =
                Some(Command::new(program).args(arguments).stdout(log.try_clone()?).stderr(log).spawn()?);
        }
        Request::Signal(signal) => {
            if let Some(child) = server
                && child.try_wait()?.is_none()
            {
                kill(Pid::from_raw(child.id().try_into()?), Signal::try_from(signal)?)?;
                return Ok(to_value(Process::Running)?);
            }
        }
        Request::MoveTo(cgroup) => {
            // Only this process knows the server's id, which belongs to the boot's PID namespace.
            if let Some(child) = server
                && child.try_wait()?.is_none()
            {
                fs::write(cgroup.join("cgroup.procs"), child.id().to_string())?;
            }
        }
        Request::Poll => {}
        Request::Erase => erase(dir)?,
        Request::CopyTo(copy) => damage::copy_store(dir, &copy)?,
        Request::CopyFrom(copy) => copy_durably(&copy, dir)?,
        Request::FlipBits { key, seed } => return log_damage(dir, &damage::flip_bits(dir, &key, seed)?),
        Request::DestroySector { place, harm, seed } => {
            return log_damage(dir, &damage::destroy_sector(dir, &place, harm, seed)?);
        }
    }
    let Some(child) = server else { return Ok(to_value(Process::NotStarted)?) };
    Ok(to_value(child.try_wait()?.map_or(Process::Running, |status| {
        status.code().map_or(Process::Signaled(status.signal().unwrap_or(0)), Process::Exited)
    }))?)
}

/// Adds the damage to the server's log, and returns the reply.
fn log_damage(dir: &Path, done: &[Damage]) -> anyhow::Result<Value> {
    let lines: Vec<_> = done.iter().map(|damage| format!("seawall-chaos: {damage}\n")).collect();
    File::options().append(true).create(true).open(log_path(dir))?.write_all(lines.concat().as_bytes())?;
    Ok(to_value(done)?)
}

fn erase(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
    }
    File::open(dir)?.sync_all()
}

fn copy_durably(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        fs::create_dir_all(to)?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            copy_durably(&from.join(&name), &to.join(&name))?;
        }
    } else {
        fs::write(to, fs::read(from)?)?;
    }
    File::open(to)?.sync_all()
}
