//! The first process of a simulated machine. It starts and signals the server, and damages the server's files.
//!
//! Only processes of the same boot can see a node's disk. The agent outlives the server, so a server that is killed and
//! started again finds its unsynced writes, and a later power loss can still drop them.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

const TIMEOUT: Duration = Duration::from_secs(60);
const SECTOR: usize = 512;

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
    /// Flips a few bits, durably.
    FlipBits {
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

    pub fn call(&mut self, request: &Request) -> anyhow::Result<Process> {
        let mut line = String::new();
        send(self.0.get_mut(), request)?;
        self.0.read_line(&mut line)?;
        let reply: Result<Process, String> = serde_json::from_str(&line).context("an agent has ended")?;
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

fn execute(request: Request, dir: &Path, server: &mut Option<Child>) -> anyhow::Result<Process> {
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
                return Ok(Process::Running);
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
        Request::FlipBits { seed } => flip_bits(dir, &mut fastrand::Rng::with_seed(seed))?,
    }
    let Some(child) = server else { return Ok(Process::NotStarted) };
    Ok(child.try_wait()?.map_or(Process::Running, |status| {
        status.code().map_or(Process::Signaled(status.signal().unwrap_or(0)), Process::Exited)
    }))
}

fn erase(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
    }
    File::open(dir)?.sync_all()
}

/// Most of a store is zero-filled or obsolete, so this chooses among the sectors that hold data, and prefers the later
/// ones of a file.
fn flip_bits(dir: &Path, rng: &mut fastrand::Rng) -> anyhow::Result<()> {
    let mut paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    let mut files = Vec::new();
    for path in paths.into_iter().filter(|path| path.is_file()) {
        let bytes = fs::read(&path)?;
        let used = bytes.chunks(SECTOR).enumerate().filter(|(_, sector)| *sector != [0; SECTOR]);
        let sectors: Vec<_> = used.map(|(number, sector)| (number * SECTOR, sector.to_vec())).collect();
        files.push((path, sectors));
    }
    let sectors: Vec<_> =
        files.iter().flat_map(|(path, used)| used.iter().map(move |sector| (path, sector))).collect();
    ensure!(!sectors.is_empty(), "the store has no data");
    let mut log = File::options().append(true).create(true).open(log_path(dir))?;
    // Mostly one: among several, one tends to hit a structure that cannot be repaired.
    for _ in 0..1 + rng.usize(..3) * rng.usize(..3) {
        let first = if rng.bool() { sectors.len().saturating_sub(400) } else { 0 };
        let (path, (start, bytes)) = sectors[rng.usize(first..sectors.len())];
        let used: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
        let at = rng.choice(used).unwrap_or(0);
        let file = File::options().write(true).open(path)?;
        file.write_all_at(&[bytes[at] ^ (1 << rng.u32(0..8))], (start + at) as u64)?;
        file.sync_all()?;
        writeln!(log, "seawall-chaos: flipped a bit at offset {} of {}", start + at, path.display())?;
    }
    Ok(())
}
