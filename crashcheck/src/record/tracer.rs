//! The ptrace event loop. It follows forks, threads and execs, and reports the entry and exit of each filtered system
//! call to `syscalls`. A thread resumes only after its call is recorded.

use std::collections::HashMap;
use std::ffi::OsString;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use nix::errno::Errno;
use nix::libc;
use nix::sched::{CloneFlags, unshare};
use nix::sys::ptrace::{self, Options};
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use rustix::process::{WaitOptions, WaitStatus};

use crate::advice;
use crate::record::hold::{self, Hold};
use crate::record::power::Power;
use crate::record::ptrace::{Registers, Stops, TRACED, is_missing};
use crate::record::syscalls::crossing::Crossing;
use crate::record::syscalls::rescue::Rescue;
use crate::record::syscalls::{Calls, Change, Elsewhere, Go};
use crate::record::trace_writer::SharedTrace;
use crate::sandbox::namespaces::{ProcessSet, Supervised, starter};
use crate::sandbox::user_namespace;

/// Starts a traced command and records its changes to `dir` in `trace`. `prepare` sets up its streams. With
/// [`Stops::Syncs`] the command becomes PID 1 of a new PID namespace.
///
/// # Errors
/// If it cannot be started.
pub fn start(
    command: &[OsString],
    stops: Stops,
    dir: &Path,
    trace: Arc<SharedTrace>,
    power: Option<Arc<Power>>,
    prepare: impl FnOnce(&mut Command) + Send + 'static,
) -> anyhow::Result<Supervised> {
    start_with(command, stops, dir, trace, power, Border::default(), prepare)
}

/// What the tracer does about the files that a program moves across the border of a FUSE mount.
#[derive(Debug, Default)]
pub(super) struct Border {
    /// For a temporary copy of the directory.
    pub(super) rescue: Option<Rescue>,
    /// For the real one.
    pub(super) crossing: Option<Crossing>,
}

/// The same, for a command that may run on a FUSE mount.
pub(super) fn start_with(
    command: &[OsString],
    stops: Stops,
    dir: &Path,
    trace: Arc<SharedTrace>,
    power: Option<Arc<Power>>,
    Border { rescue, crossing }: Border,
    prepare: impl FnOnce(&mut Command) + Send + 'static,
) -> anyhow::Result<Supervised> {
    if stops != Stops::Syncs && is_missing() {
        bail!(
            "there is no ptrace here, as in a container that emulates another processor: use an image and a crashcheck for \
             the host's own, such as `docker run --platform linux/arm64` on Apple silicon"
        );
    }
    let (command, threads) = (command.to_vec(), ProcessSet::default());
    power.iter().for_each(|power| power.supplies(&threads));
    let elsewhere = Elsewhere::new(dir, stops, power.clone(), rescue);
    let calls = Calls::new(Arc::clone(&trace), power, stops, dir, crossing)?;
    // Only the thread that spawns a program can trace it.
    Supervised::by(threads.clone(), move || {
        if stops == Stops::Syncs {
            unshare(CloneFlags::CLONE_NEWPID).context("a process namespace")?;
        }
        if command.first().is_some_and(|program| user_namespace::is_helper(program)) {
            user_namespace::pass_on()?;
        }
        let mut tracer = Tracer::start(stops, &command, prepare, threads, calls, elsewhere)?;
        let code = tracer.run()?;
        match stops {
            _ if tracer.is_met => {}
            Stops::Syncs => tracer.calls.miss(&format!(
                "the program may not be traced here, so sync and syncfs are not seen: allow ptrace{}",
                advice::with("--no-ptrace", ", or record with --no-ptrace if it uses neither")
            )),
            _ => bail!(
                "ptrace is not permitted here: record as root or through FUSE, or start a container with `docker run --cap-add SYS_PTRACE` or `podman run --cap-add SYS_PTRACE`"
            ),
        }
        // Kill the processes that it left behind.
        while tracer.threads.kill() {
            tracer.step()?;
        }
        tracer.calls.finish();
        trace.lock().wrote_outside(tracer.elsewhere.paths(), tracer.elsewhere.is_incomplete());
        Ok(code)
    })
}

/// A traced program.
struct Tracer {
    child: Pid,
    /// Whether the program was ever traced.
    is_met: bool,
    /// The live threads. The first is added at spawn, before it is traced.
    threads: ProcessSet,
    begun: HashMap<Pid, Change>,
    /// The syncs that wait for the client of a server, and when they were last looked at.
    holds: Vec<Hold>,
    looked: Instant,
    /// What its calls do.
    calls: Calls,
    elsewhere: Elsewhere,
}

impl Tracer {
    /// Starts a program, which only this thread can trace. `prepare` sets up its streams.
    ///
    /// # Errors
    /// If it cannot be started.
    fn start(
        stops: Stops,
        command: &[OsString],
        prepare: impl FnOnce(&mut Command),
        threads: ProcessSet,
        calls: Calls,
        elsewhere: Elsewhere,
    ) -> anyhow::Result<Self> {
        let mut traced = Command::new("/proc/self/exe");
        traced
            .arg(TRACED)
            .arg(starter()?)
            .arg(serde_json::to_string(&(
                stops,
                [elsewhere.further_calls(), calls.further_calls()].concat(),
            ))?)
            .args(command);
        prepare(&mut traced);
        let child = Pid::from_raw(traced.spawn().context("starting")?.id().cast_signed());
        threads.lock().insert(child);
        Ok(Self {
            child,
            is_met: false,
            threads,
            begun: HashMap::new(),
            holds: Vec::new(),
            looked: Instant::now(),
            calls,
            elsewhere,
        })
    }

    /// Traces the program until it exits, and returns its exit code. Its children may still be running.
    ///
    /// # Errors
    /// If it cannot be waited for or watched.
    fn run(&mut self) -> anyhow::Result<i32> {
        loop {
            if let Some((pid, status)) = self.step()?
                && pid == self.child
            {
                let signal = status.terminating_signal().map_or(0, |signal| 128 + signal);
                return Ok(status.exit_status().unwrap_or(signal));
            }
        }
    }

    /// Handles one ptrace stop or exit, and returns it if it was an exit.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    fn step(&mut self) -> anyhow::Result<Option<(Pid, WaitStatus)>> {
        if !self.holds.is_empty() && self.looked.elapsed() >= hold::PAUSE {
            for hold in self.holds.extract_if(.., |hold| self.calls.release(hold, false)) {
                unless_gone(ptrace::syscall(hold.thread, None).map_err(Into::into))?;
            }
            self.looked = Instant::now();
        }
        let mut how = WaitOptions::from_bits_retain(libc::__WALL.cast_unsigned());
        how.set(WaitOptions::NOHANG, !self.holds.is_empty());
        let Some((pid, status)) = rustix::process::wait(how).context("waiting")? else {
            thread::sleep(Duration::from_micros(50));
            return Ok(None);
        };
        let pid = Pid::from_raw(pid.as_raw_pid());
        let ended = !status.stopped();
        if ended {
            self.forget(pid);
        } else {
            unless_gone(self.stopped(pid, status))?;
        }
        while let Some(waiting) = self.calls.next() {
            unless_gone(self.begins(waiting))?;
        }
        Ok(ended.then_some((pid, status)))
    }

    fn forget(&mut self, pid: Pid) {
        self.threads.lock().remove(&pid);
        self.begun.remove(&pid);
        self.holds.retain_mut(|hold| hold.thread != pid || !self.calls.release(hold, true));
        self.calls.ended(pid);
    }

    fn stopped(&mut self, pid: Pid, status: WaitStatus) -> anyhow::Result<()> {
        let signal = status.stopping_signal().unwrap_or(0);
        let event = status.as_raw().cast_unsigned() >> 16;
        if event == libc::PTRACE_EVENT_SECCOMP.cast_unsigned() {
            return self.begins(pid);
        }
        if event == libc::PTRACE_EVENT_EXEC.cast_unsigned() {
            // The thread that called exec takes over the process ID.
            let former = Pid::from_raw(i32::try_from(ptrace::getevent(pid)?)?);
            if former != pid {
                self.forget(former);
            }
        }
        if event != 0 {
            return Ok(ptrace::cont(pid, None)?);
        }
        if signal == libc::SIGTRAP | 0x80 {
            let result = Registers::of(pid)?.result;
            self.elsewhere.returned(pid, result);
            if let Some(call) = self.begun.remove(&pid) {
                self.calls.returned(pid, call, result)?;
            }
            return Ok(ptrace::cont(pid, None)?);
        }
        if (self.threads.lock().insert(pid) || !self.is_met) && signal == libc::SIGSTOP {
            return self.begin_tracing(pid);
        }
        // A group-stop has no siginfo. Resume it, which disables job control.
        match (ptrace::getsiginfo(pid), Signal::try_from(signal)) {
            (Err(Errno::EINVAL), _) => Ok(ptrace::cont(pid, None)?),
            (_, Ok(signal)) => Ok(ptrace::cont(pid, signal)?),
            (_, Err(_)) => {
                self.calls.lost(signal);
                Ok(ptrace::cont(pid, None)?)
            }
        }
    }

    fn begin_tracing(&mut self, pid: Pid) -> anyhow::Result<()> {
        if pid == self.child {
            let follow = Options::PTRACE_O_TRACEFORK
                | Options::PTRACE_O_TRACEVFORK
                | Options::PTRACE_O_TRACECLONE
                | Options::PTRACE_O_TRACEEXEC;
            let stops =
                Options::PTRACE_O_TRACESECCOMP | Options::PTRACE_O_TRACESYSGOOD | Options::PTRACE_O_EXITKILL;
            ptrace::setoptions(pid, follow | stops)?;
        }
        self.is_met = true;
        Ok(ptrace::cont(pid, None)?)
    }

    /// A thread is about to make one of the calls.
    fn begins(&mut self, pid: Pid) -> anyhow::Result<()> {
        let is_watched = self.elsewhere.begins(pid)?;
        match self.calls.begins(pid)? {
            Go::On if is_watched => Ok(ptrace::syscall(pid, None)?),
            Go::On => Ok(ptrace::cont(pid, None)?),
            Go::ToReturn(call) => {
                let hold = self.calls.hold(pid, &call);
                self.begun.insert(pid, call);
                match hold {
                    Some(hold) => self.holds.push(hold),
                    None => ptrace::syscall(pid, None)?,
                }
                Ok(())
            }
            Go::Wait => Ok(()),
        }
    }
}

/// Ignores `ESRCH` from a thread that was killed while stopped. Its exit is reported later.
fn unless_gone(done: anyhow::Result<()>) -> anyhow::Result<()> {
    match done {
        Err(e) if e.downcast_ref::<Errno>() == Some(&Errno::ESRCH) => Ok(()),
        done => done,
    }
}
