//! Mount and PID namespaces, which ensure that nothing outlives crashcheck, even after SIGKILL.
//!
//! All mounts are made in a private mount namespace, which disappears with its last process. Each program runs in its
//! own PID namespace under a [`supervise`] process, which dies with its parent and takes the whole namespace with it.

use std::collections::HashSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::{Signal, kill};
use nix::sys::statfs::{TMPFS_MAGIC, fstatfs};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use rustix::thread::CapabilitySet;
use serde::{Deserialize, Serialize};

use crate::sandbox::confinement::{self, Confinement};
use crate::sandbox::links::Links;
use crate::sandbox::multi_dir::{self, Part};
use crate::sandbox::privileges::{self, Rights};
use crate::sandbox::temp_dirs::{TempDirs, at};
use crate::sandbox::user_namespace;
use crate::sandbox::{descendants, ipc, machine, network};
use crashcheck_console::names;

/// The internal subcommand that runs a supervisor.
pub const SUPERVISE: &str = "__supervise";

/// Placed before a subcommand, makes it die with the parent that reads its output.
pub const TIED: &str = "__tied";

/// Moves this process into a private mount namespace. Call it before starting any thread.
///
/// # Errors
/// If this process may not do that.
pub fn enter() -> anyhow::Result<()> {
    let mounts = || {
        unshare(CloneFlags::CLONE_NEWNS)
            .context("this needs a mount namespace of its own, which takes CAP_SYS_ADMIN")?;
        make_private()
    };
    if privileges::is_root_with(CapabilitySet::SYS_ADMIN) { mounts() } else { user_namespace::enter(mounts) }
}

/// Stops mounts from propagating out of this namespace.
///
/// # Errors
/// If a system call fails.
pub fn make_private() -> anyhow::Result<()> {
    let none: Option<&str> = None;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).context("making mounts private")
}

/// Mounts a tmpfs over a directory.
///
/// # Errors
/// If it cannot be mounted.
pub fn mount_memory(dir: &Path, options: &str) -> anyhow::Result<()> {
    let flags = MsFlags::MS_NODEV | MsFlags::MS_NOATIME;
    mount(Some("crashcheck"), dir, Some("tmpfs"), flags, Some(options))
        .with_context(|| format!("mounting a tmpfs over {}", dir.display()))
}

/// Mounts a tmpfs for states, owned by `owner`. Write them through the returned descriptor, because the path can be
/// redirected at any time.
///
/// # Errors
/// As [`mount_memory`].
pub fn mount_states(dir: &Path, owner: Option<Rights>) -> anyhow::Result<File> {
    let whose = owner.map_or(String::new(), |Rights { uid, gid }| format!(",uid={uid},gid={gid}"));
    let below = fs::metadata(dir).with_context(|| replaced(dir))?.dev();
    mount_memory(dir, &format!("mode=755{whose}"))?;
    let states = at(dir).with_context(|| replaced(dir))?;
    let is_memory = fstatfs(&states)?.filesystem_type() == TMPFS_MAGIC;
    ensure!(is_memory && states.metadata()?.dev() != below, replaced(dir));
    Ok(states)
}

/// The error message for a path that no longer leads to the states.
pub(crate) fn replaced(dir: &Path) -> String {
    if machine::is_plain() {
        return format!(
            "{} was removed or renamed during a check: a command may change only its contents",
            dir.display()
        );
    }
    format!("{} was removed or renamed while states were mounted there: run it again", dir.display())
}

/// Limits a tmpfs to `bytes`, or to its current usage if that is more.
pub(crate) fn resize(dir: &Path, bytes: u64) -> anyhow::Result<()> {
    let stat = rustix::fs::statvfs(dir)?;
    // A size of 0 would mean unlimited.
    let size = format!("size={}", bytes.max((stat.f_blocks - stat.f_bfree) * stat.f_frsize).max(1));
    let (none, flags) = (None::<&str>, MsFlags::MS_REMOUNT | MsFlags::MS_NODEV | MsFlags::MS_NOATIME);
    mount(none, dir, none, flags, Some(&*size)).context("setting the size of the disk")
}

/// Detaches a mount, even if it is in use.
pub fn unmount(dir: &Path) {
    // It may be gone already, and it goes with the namespace anyway.
    let _ = umount2(dir, MntFlags::MNT_DETACH);
}

/// Processes and threads that end together.
#[derive(Clone, Debug, Default)]
pub struct ProcessSet(Arc<Mutex<HashSet<Pid>>>);

impl ProcessSet {
    /// The members that are still alive.
    pub fn lock(&self) -> MutexGuard<'_, HashSet<Pid>> {
        self.0.lock().expect("no thread panics while it holds this")
    }

    /// Kills them, and returns whether there were any.
    pub fn kill(&self) -> bool {
        let all = self.lock();
        for pid in &*all {
            // It may have ended already.
            let _ = kill(*pid, Signal::SIGKILL);
        }
        !all.is_empty()
    }
}

/// A program that a dedicated thread waits for.
#[derive(Debug)]
pub struct Supervised {
    processes: ProcessSet,
    ended: Receiver<anyhow::Result<i32>>,
}

impl Supervised {
    /// Runs `attend` on a new thread. It starts the program and returns its exit code. Killing the program kills
    /// `processes`.
    ///
    /// # Errors
    /// If there is no thread for it.
    pub fn by(
        processes: ProcessSet,
        attend: impl FnOnce() -> anyhow::Result<i32> + Send + 'static,
    ) -> anyhow::Result<Self> {
        let (sender, ended) = channel();
        thread::Builder::new().name("program".to_owned()).spawn(move || sender.send(attend()))?;
        Ok(Self { processes, ended })
    }

    /// Re-executes crashcheck with `arguments` as PID 1 of a new namespace. `prepare` sets up its streams, and `attend`
    /// runs before it is waited for. `attend` cannot start threads, because its thread has unshared the PID namespace.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start(
        arguments: Vec<OsString>,
        prepare: impl FnOnce(&mut Command) + Send + 'static,
        attend: impl FnOnce(&mut Child) + Send + 'static,
    ) -> anyhow::Result<Self> {
        let isolate = |command: &mut Command| {
            user_namespace::pass_on()?;
            unshare(CloneFlags::CLONE_NEWPID).context("starting a program")?;
            prepare(command);
            Ok(())
        };
        Self::spawn(arguments, isolate, attend)
    }

    /// The same without a namespace. Its own process group keeps a terminal's signals from it.
    pub(crate) fn start_plain(
        arguments: Vec<OsString>,
        prepare: impl FnOnce(&mut Command) + Send + 'static,
        attend: impl FnOnce(&mut Child) + Send + 'static,
    ) -> anyhow::Result<Self> {
        let detach = |command: &mut Command| {
            prepare(command.process_group(0));
            Ok(())
        };
        Self::spawn(arguments, detach, attend)
    }

    fn spawn(
        arguments: Vec<OsString>,
        prepare: impl FnOnce(&mut Command) -> anyhow::Result<()> + Send + 'static,
        attend: impl FnOnce(&mut Child) + Send + 'static,
    ) -> anyhow::Result<Self> {
        let (sender, started) = channel();
        let processes = ProcessSet::default();
        let first = processes.clone();
        // Both the namespace and the parent-death signal belong to the spawning thread.
        let program = Self::by(processes, move || {
            let mut child = {
                let mut command = Command::new("/proc/self/exe");
                prepare(command.args(arguments))?;
                command.spawn().context("starting a program")?
            };
            first.lock().insert(Pid::from_raw(child.id().cast_signed()));
            sender.send(())?;
            attend(&mut child);
            let status = child.wait().context("waiting for the command")?;
            first.lock().clear();
            Ok(code(status))
        })?;
        if started.recv().is_err() {
            program.ended.recv().context("the thread that starts a program")??;
        }
        Ok(program)
    }

    /// Its exit code, or `None` if it is still running after `limit`.
    ///
    /// # Errors
    /// If it could not be attended to.
    pub fn wait(&self, limit: Duration) -> anyhow::Result<Option<i32>> {
        match self.ended.recv_timeout(limit) {
            Err(RecvTimeoutError::Timeout) => Ok(None),
            ended => ended.context("the thread that supervises the program died")?.map(Some),
        }
    }

    /// Ends it and all that it started.
    pub fn kill(&self) {
        self.processes.kill();
    }

    /// Sends it SIGTERM, and returns its exit code.
    pub(crate) fn terminate(&self) -> Option<i32> {
        self.processes.lock().iter().for_each(|pid| _ = kill(*pid, Signal::SIGTERM));
        self.ended.recv().ok()?.ok()
    }
}

/// The exit code of a status: its own, or 128 and the signal's number.
pub(crate) fn code(status: ExitStatus) -> i32 {
    status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0))
}

/// Takes over a pipe or file that this process inherited for appending, so that its own children do not inherit it.
pub(crate) fn inherited(fd: RawFd) -> io::Result<File> {
    let file = File::options().append(true).open(format!("/proc/self/fd/{fd}"))?;
    nix::unistd::close(fd)?;
    Ok(file)
}

/// Makes this process die with its parent, which must be reading its stdout through a pipe.
///
/// # Errors
/// If the parent is already dead, in which case the kernel would send no signal.
pub fn die_with_parent() -> anyhow::Result<()> {
    set_pdeathsig(Signal::SIGKILL).context("setting the parent-death signal")?;
    // The parent's descriptors close before the signal is sent, so either the signal or the broken pipe shows its
    // death.
    let out = io::stdout();
    let mut polled = [PollFd::new(out.as_fd(), PollFlags::empty())];
    poll(&mut polled, PollTimeout::ZERO).context("polling standard output")?;
    if polled[0].revents().is_some_and(|seen| seen.contains(PollFlags::POLLERR)) {
        bail!("the parent process has exited");
    }
    Ok(())
}

/// This process's ID for a child's [`die_with`]. The child may be in another PID namespace, but sees the same `/proc`.
pub(crate) fn starter() -> anyhow::Result<OsString> {
    Ok(fs::read_link("/proc/self").context("/proc/self")?.into())
}

/// Like [`die_with_parent`], for when stdout is not a pipe to the parent.
pub(crate) fn die_with(starter: &OsString) -> anyhow::Result<()> {
    die_with_parent()?;
    let status = fs::read_to_string("/proc/self/status").context("reading the parent's process ID")?;
    if !status.lines().any(|line| line.strip_prefix("PPid:\t").is_some_and(|parent| starter == parent)) {
        bail!("the parent process has exited");
    }
    Ok(())
}

/// Gives PID 1 of a new namespace its own mount namespace and `/proc`. It must already be set to die with its parent.
///
/// # Errors
/// If the namespace cannot be set up.
pub fn become_first() -> anyhow::Result<()> {
    if std::process::id() != 1 {
        bail!("this subcommand is internal to crashcheck");
    }
    unshare(CloneFlags::CLONE_NEWNS).context("a mount namespace")?;
    make_private()?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    let none: Option<&str> = None;
    mount(Some("proc"), "/proc", Some("proc"), flags, none)
        .context("mounting /proc, which a container must not mask")
}

/// Runs a command under PID 1 of a new namespace, and returns its exit code.
///
/// # Errors
/// If it cannot be run.
pub fn supervise(arguments: &[OsString]) -> anyhow::Result<i32> {
    let [starter, how, command @ ..] = arguments else { bail!("no command") };
    die_with(starter)?;
    // Open it now: its path may be in the parent's `/proc`, which the next line hides.
    let acks = std::env::var_os(privileges::ACKS).and_then(|acks| File::open(acks).ok());
    become_first()?;
    let (how, confinement): (Supervision, Option<Confinement>) =
        serde_json::from_slice(how.as_encoded_bytes()).context("how to supervise")?;
    if !how.own_temp_dirs {
        // Only a boot depends on this.
        ipc::isolate(!how.is_boot).or_else(|e| if how.is_boot { Err(e) } else { Ok(()) })?;
    }
    if confinement.is_some() {
        // Without a private network, the confinement refuses all sockets.
        let _ = network::enter();
    }
    let private_dirs = || {
        // Only a checker has acknowledgements to read.
        let linked = if acks.is_some() { Links::in_dir(&how.dir).reachable_dirs() } else { Vec::new() };
        TempDirs::of_checker(&how.dir, &how.parts, &linked, confinement.as_ref())
    };
    let _places = how.own_temp_dirs.then(private_dirs).transpose()?;
    let _linked = TempDirs::of_links(how.linked.iter().map(|dir| names::name(dir).into()).collect())?;
    multi_dir::show(&how.parts, &how.dir)?;
    if let Some(cwd) = how.cwd.as_deref().map(names::name) {
        std::env::set_current_dir(&cwd).with_context(|| Path::new(&cwd).display().to_string())?;
    }
    let (program, arguments) = command.split_first().context("no command")?;
    if !user_namespace::is_helper(program) {
        user_namespace::withhold()?;
    }
    let acks = acks.as_ref().map(|acks| (privileges::ACKS, format!("/proc/1/fd/{}", acks.as_raw_fd())));
    let child = match Command::new(program).args(arguments).envs(acks).spawn() {
        Ok(child) => Pid::from_raw(child.id().cast_signed()),
        Err(e) => bail!("cannot start {}: {e}", Path::new(program).display()),
    };
    loop {
        match waitpid(None, None)? {
            WaitStatus::Exited(pid, code) if pid == child => return Ok(code),
            WaitStatus::Signaled(pid, signal, _) if pid == child => return Ok(128 + signal as i32),
            _ => {}
        }
    }
}

/// Kills every descendant, and returns how many were reaped. Only for PID 1 or a subreaper.
pub fn end_all_others() -> usize {
    let mut ended = 0;
    loop {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::StillAlive) => {
                let others =
                    if std::process::id() == 1 { vec![Pid::from_raw(-1)] } else { descendants::list() };
                others.into_iter().for_each(|pid| _ = kill(pid, Signal::SIGKILL));
                ended += usize::from(waitpid(None, None).is_ok());
            }
            Ok(_) => {}
            Err(_) => return ended,
        }
    }
}

/// The settings of a supervisor.
#[derive(Debug, Serialize, Deserialize)]
pub struct Supervision {
    /// The recorded directory.
    #[serde(with = "names::as_text")]
    pub dir: PathBuf,
    /// The directories to mount at their own paths, if there are several.
    pub parts: Vec<Part>,
    /// Whether the command gets private temporary directories.
    pub own_temp_dirs: bool,
    /// Further directories whose changes are discarded, in order.
    pub linked: Vec<String>,
    /// Whether the command runs on a machine that was just powered on, and so finds no shared memory.
    pub is_boot: bool,
    /// The working directory, as an encoded name, if not ours. The supervisor changes into it, because a forked child
    /// holds our FUSE descriptor until it executes, and must not access that file system.
    pub cwd: Option<String>,
}

impl Supervision {
    /// The arguments of a command's supervisor, which this process must start.
    ///
    /// # Errors
    /// If there is no /proc, or this cannot be written as JSON.
    pub fn of(&self, command: &[OsString]) -> anyhow::Result<Vec<OsString>> {
        let how = serde_json::to_string(&(self, confinement::current()))?;
        Ok([&[SUPERVISE.into(), starter()?, how.into()], command].concat())
    }
}
