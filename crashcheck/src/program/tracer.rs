//! Stops a program at the calls that matter, and nowhere else.
//!
//! I own the traced program and its stops: a seccomp filter stops a thread at those calls, [`calls`] is told when one
//! begins and when it returned, and the thread goes on when that is noted. Beside a recording file system those are the
//! calls that no file system is told of, `sync` and `syncfs`; without one, all that change a directory. (T1) Forks,
//! threads and new programs are followed. (T2) `sync_file_range` promises nothing that outlives a crash, so it is no
//! sync and is not looked at. (T3) Where tracing is not permitted the program runs without, and I say that it does. What
//! being traced costs a program: it cannot trace another, set-user-id programs gain nothing, job control does not stop
//! it, and a real-time signal cannot be passed on. Programs of another word size than ours are let through unseen.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail};
use nix::errno::Errno;
use nix::libc;
use nix::sys::ptrace::{self, Options};
use nix::sys::signal::{Signal, raise};
use nix::unistd::Pid;
use rustix::process::{WaitOptions, WaitStatus};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter, SeccompRule, TargetArch};
use serde::{Deserialize, Serialize};

use crate::program::calls::{self, Calls, Change};
use crate::program::sandbox::{ProcessSet, die_with, starter};

/// What asks this program to become a traced one.
pub const TRACED: &str = "__traced";

/// Whether this machine's calls are known.
#[must_use]
pub fn is_supported() -> bool {
    cfg!(any(target_arch = "x86_64", target_arch = "aarch64"))
}

/// Which calls a program is stopped at.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stops {
    /// Those that sync everything.
    Syncs,
    /// All that change a directory; rings are refused, as by a kernel that has none.
    Calls,
    /// The same, and those that set up a ring.
    CallsAndRings,
}

impl Stops {
    /// One filter for each thing that is done with a call.
    fn filters(self) -> anyhow::Result<Vec<BpfProgram>> {
        let refused = SeccompAction::Errno(libc::ENOSYS.cast_unsigned());
        let trace = |calls: &[i64]| filter(calls, SeccompAction::Trace(0));
        let seen = [calls::SEEN, calls::OLDER].concat();
        Ok(match self {
            Self::Syncs => vec![trace(&[libc::SYS_sync, libc::SYS_syncfs])?],
            Self::Calls => vec![filter(calls::RINGS, refused)?, trace(&seen)?],
            Self::CallsAndRings => vec![trace(&[calls::RINGS, &seen].concat())?],
        })
    }
}

/// Does something with some calls, and lets everything else through.
///
/// # Errors
/// If there are no filters for this processor.
pub fn filter(calls: &[i64], action: SeccompAction) -> anyhow::Result<BpfProgram> {
    let calls: BTreeMap<i64, Vec<SeccompRule>> = calls.iter().map(|call| (*call, Vec::new())).collect();
    let arch = TargetArch::try_from(std::env::consts::ARCH)?;
    let mut program = BpfProgram::try_from(SeccompFilter::new(calls, SeccompAction::Allow, action, arch)?)?;
    // The library kills programs of another word size; ours are to run as they did.
    let kill = u32::from(SeccompAction::KillProcess);
    for instruction in program.iter_mut().filter(|instruction| instruction.k == kill) {
        instruction.k = u32::from(SeccompAction::Allow);
    }
    Ok(program)
}

/// Becomes a command that its parent traces.
///
/// # Errors
/// If it cannot be run.
pub fn traced(arguments: &[OsString]) -> anyhow::Result<i32> {
    let [starter, stops, program, arguments @ ..] = arguments else { bail!("no command") };
    let stops: Stops = serde_json::from_slice(stops.as_encoded_bytes()).context("no such stops")?;
    // Until the tracer has set its options, its end would leave this stopped for good.
    die_with(starter)?;
    if ptrace::traceme().is_ok() {
        // The tracer sets its options while this is stopped: without them a filtered call would fail.
        raise(Signal::SIGSTOP)?;
        for filter in stops.filters()? {
            seccompiler::apply_filter(&filter).context("a seccomp filter")?;
        }
    }
    let e = Command::new(program).args(arguments).exec();
    bail!("{}: {e}", Path::new(program).display())
}

/// What becomes of a thread that is about to make a call.
pub(super) enum Go {
    /// It goes on, and is not looked at when the call returns.
    On,
    /// It goes on, and stops again when the call returns; this is known of it until then.
    ToReturn(Change),
    /// It waits until it is [`next`](Calls::next).
    Wait,
}

/// A traced program.
pub(super) struct Tracer {
    child: Pid,
    /// Whether the program was ever traced.
    pub(super) is_met: bool,
    /// The threads that have not ended; the first of them is known before it may be traced, if it ever is.
    pub(super) threads: ProcessSet,
    begun: HashMap<Pid, Change>,
    /// What its calls do.
    pub(super) calls: Calls,
}

impl Tracer {
    /// Starts a program, which this thread alone can attend to; `prepare` sets its streams.
    ///
    /// # Errors
    /// If it cannot be started.
    pub(super) fn start(
        stops: Stops,
        command: &[OsString],
        prepare: impl FnOnce(&mut Command),
        threads: ProcessSet,
        calls: Calls,
    ) -> anyhow::Result<Self> {
        let mut traced = Command::new("/proc/self/exe");
        traced.arg(TRACED).arg(starter()?).arg(serde_json::to_string(&stops)?).args(command);
        prepare(&mut traced);
        let child = Pid::from_raw(traced.spawn().context("starting")?.id().cast_signed());
        threads.lock().insert(child);
        Ok(Self { child, is_met: false, threads, begun: HashMap::new(), calls })
    }

    /// Attends to the program until it ends, and gives its exit code; what it has started may go on.
    ///
    /// # Errors
    /// If it cannot be waited for or watched.
    pub(super) fn run(&mut self) -> anyhow::Result<i32> {
        loop {
            if let Some((pid, status)) = self.step()?
                && pid == self.child
            {
                let signal = status.terminating_signal().map_or(0, |signal| 128 + signal);
                return Ok(status.exit_status().unwrap_or(signal));
            }
        }
    }

    /// Attends to one stop or end; gives it, if it was an end.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub(super) fn step(&mut self) -> anyhow::Result<Option<(Pid, WaitStatus)>> {
        let all = WaitOptions::from_bits_retain(libc::__WALL.cast_unsigned());
        let Some((pid, status)) = rustix::process::wait(all).context("waiting")? else { return Ok(None) };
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
        self.calls.ended(pid);
    }

    fn stopped(&mut self, pid: Pid, status: WaitStatus) -> anyhow::Result<()> {
        let signal = status.stopping_signal().unwrap_or(0);
        let event = status.as_raw().cast_unsigned() >> 16;
        if event == libc::PTRACE_EVENT_SECCOMP.cast_unsigned() {
            return self.begins(pid);
        }
        if event == libc::PTRACE_EVENT_EXEC.cast_unsigned() {
            // Whichever thread has called it goes by its process's number from now on.
            let former = Pid::from_raw(i32::try_from(ptrace::getevent(pid)?)?);
            if former != pid {
                self.forget(former);
            }
        }
        if event != 0 {
            return Ok(ptrace::cont(pid, None)?);
        }
        if signal == libc::SIGTRAP | 0x80 {
            if let Some(call) = self.begun.remove(&pid) {
                self.calls.returned(pid, call, Registers::of(pid)?.result);
            }
            return Ok(ptrace::cont(pid, None)?);
        }
        if (self.threads.lock().insert(pid) || !self.is_met) && signal == libc::SIGSTOP {
            return self.begin_tracing(pid);
        }
        // A stop of job control has no signal's particulars; it ends here.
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
        match self.calls.begins(pid)? {
            Go::On => Ok(ptrace::cont(pid, None)?),
            Go::ToReturn(call) => {
                self.begun.insert(pid, call);
                Ok(ptrace::syscall(pid, None)?)
            }
            Go::Wait => Ok(()),
        }
    }
}

/// A thread that was killed while it was stopped is gone already; its end is yet to come.
fn unless_gone(done: anyhow::Result<()>) -> anyhow::Result<()> {
    match done {
        Err(e) if e.downcast_ref::<Errno>() == Some(&Errno::ESRCH) => Ok(()),
        done => done,
    }
}

/// What the registers of a stopped thread say of its call.
pub struct Registers {
    /// Its number.
    pub call: i64,
    /// Its arguments, until it returned.
    pub arguments: [u64; 6],
    /// What it gave, once it returned.
    pub result: i64,
}

impl Registers {
    /// Those of a thread.
    ///
    /// # Errors
    /// If it is gone.
    #[cfg(target_arch = "x86_64")]
    pub fn of(pid: Pid) -> anyhow::Result<Self> {
        let regs = ptrace::getregs(pid)?;
        let arguments = [regs.rdi, regs.rsi, regs.rdx, regs.r10, regs.r8, regs.r9];
        Ok(Self { call: regs.orig_rax.cast_signed(), arguments, result: regs.rax.cast_signed() })
    }

    /// Those of a thread.
    ///
    /// # Errors
    /// If it is gone.
    #[cfg(target_arch = "aarch64")]
    pub fn of(pid: Pid) -> anyhow::Result<Self> {
        let regs = ptrace::getregs(pid)?.regs;
        let arguments = [regs[0], regs[1], regs[2], regs[3], regs[4], regs[5]];
        Ok(Self { call: regs[8].cast_signed(), arguments, result: regs[0].cast_signed() })
    }

    /// None: such a machine is not supported, and nothing is traced there.
    ///
    /// # Errors
    /// Always.
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    pub fn of(_pid: Pid) -> anyhow::Result<Self> {
        bail!("the calls of this machine are not known")
    }
}
