//! The simulated power supply of the FUSE recorder.
//!
//! Once the power fails, no new change or sync starts; those in progress finish and are recorded. Later calls block
//! until the program is killed, so that it cannot react to an error, unless the plan asks for EIO. A hanging sync has
//! not started yet, and covers nothing if the power fails or its caller is killed. A disk fault lasts
//! until it is replaced.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use nix::libc::{EIO, ENOSPC, SIGKILL};
use nix::sys::signal::{Signal, kill};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::sandbox::namespaces::ProcessSet;

/// How long the kernel may take to signal all processes of a PID namespace.
const KILLING: Duration = Duration::from_secs(2);

/// A lasting fault of the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum DiskFault {
    /// The disk works
    #[default]
    None,
    /// Every change and sync fails with EIO
    Eio,
    /// Every sync fails with EIO, and what it covered may be lost even if a later sync succeeds
    SyncEio,
    /// The disk has no free space
    Full,
    /// Every change and sync blocks
    Hang,
}

/// When and how the power fails.
#[derive(Clone, Debug, Default)]
pub(crate) struct Plan {
    /// Fail after this many changes and syncs.
    pub(crate) after: Option<u64>,
    /// Fail when this flag is set. It is then cleared.
    pub(crate) switch: Arc<AtomicBool>,
    /// For how long calls are answered with EIO before the program is killed.
    pub(crate) eio: Option<Duration>,
    /// Which sync hangs, from 1, and for how long.
    pub(crate) hang: Option<(u64, Duration)>,
}

/// The power of one boot.
#[derive(Debug)]
pub struct Power {
    plan: Plan,
    state: Mutex<PowerState>,
    /// Notified when the program is killed or the disk fault changes.
    changed: Condvar,
    /// The program's live threads.
    threads: OnceLock<ProcessSet>,
    /// The files outside its directory that the program wrote before the last power loss, as encoded names.
    pub(crate) survivors: BTreeSet<String>,
    /// The first of them that it opened for reading.
    pub(crate) read_back: OnceLock<String>,
}

#[derive(Debug, Default)]
struct PowerState {
    calls: u64,
    syncs: u64,
    /// Whether the program has accessed its directory.
    is_up: bool,
    failed: Option<Instant>,
    is_killed: bool,
    disk: DiskFault,
    /// How many calls failed or blocked because of a disk fault.
    faulted: u64,
}

impl PowerState {
    fn is_hanging(&self) -> bool {
        self.disk == DiskFault::Hang && !self.is_killed
    }
}

impl Power {
    pub(crate) fn new(plan: Plan) -> Self {
        let (state, changed, threads, survivors, read_back) = Default::default();
        Self { plan, state, changed, threads, survivors, read_back }
    }

    fn state(&self) -> MutexGuard<'_, PowerState> {
        self.state.lock().expect("no thread panics here")
    }

    /// Called when the program first accesses its directory. The switch is ignored until then.
    pub(crate) fn booted(&self) {
        self.state().is_up = true;
    }

    /// Connects the threads of the program, which must run in a PID namespace of its own.
    pub(crate) fn supplies(&self, threads: &ProcessSet) {
        self.threads.get_or_init(|| threads.clone());
    }

    /// Whether the program has a process besides its supervisor.
    pub(crate) fn is_running(&self) -> bool {
        self.threads.get().is_some_and(|threads| threads.lock().len() > 1)
    }

    /// Replaces the disk fault. The caller implements [`DiskFault::Full`] by shrinking the file system.
    pub(crate) fn set_disk(&self, fault: DiskFault) {
        self.state().disk = fault;
        self.changed.notify_all();
    }

    /// The errno with which the disk fault fails a call, if it does.
    pub(crate) fn error(&self, call: &str) -> Option<i32> {
        let mut state = self.state();
        let fails =
            state.disk == DiskFault::Eio || (state.disk == DiskFault::SyncEio && call.ends_with("sync"));
        state.faulted += u64::from(fails);
        fails.then_some(EIO)
    }

    /// Counts an error of the backing file system, if it is out of space.
    pub(crate) fn observe(&self, errno: Option<i32>) {
        self.state().faulted += u64::from(errno == Some(ENOSPC));
    }

    /// Counts a call that the recorder has failed because of a disk fault.
    pub(crate) fn count_fault(&self) {
        self.state().faulted += 1;
    }

    /// How many calls failed or blocked because of a disk fault.
    pub(crate) fn faulted(&self) -> u64 {
        self.state().faulted
    }

    /// Lets a change or a sync begin, if there is power. Blocks while the disk hangs.
    pub(crate) fn admit(&self) -> io::Result<()> {
        let mut state = self.state();
        state.faulted += u64::from(state.is_hanging());
        drop(self.changed.wait_while(state, |state| state.is_hanging()));
        if self.count() { Ok(()) } else { Err(self.fail()) }
    }

    /// Counts a call without blocking, and returns whether the power is still on.
    pub(crate) fn count(&self) -> bool {
        let mut state = self.state();
        if Some(state.calls) == self.plan.after {
            state.failed.get_or_insert_with(Instant::now);
        }
        state.calls += 1;
        state.failed.is_none()
    }

    /// Holds up the sync of a thread, if it is the one that hangs.
    pub(crate) fn hang(&self, tid: u32) -> io::Result<()> {
        let mut state = self.state();
        state.syncs += u64::from(state.failed.is_none());
        let Some((_, time)) = self.plan.hang.filter(|(nth, _)| *nth == state.syncs) else { return Ok(()) };
        drop(state);
        let begun = Instant::now();
        while begun.elapsed() < time && !self.has_failed() {
            if self.state().is_killed || is_dying(tid) {
                return Err(Errno::IO.into());
            }
            thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    pub(crate) fn has_hung(&self) -> bool {
        self.plan.hang.is_some_and(|(nth, _)| nth <= self.state().syncs)
    }

    /// Cuts the power during a call, and returns the error for that call.
    pub(crate) fn fail(&self) -> io::Error {
        let mut state = self.state();
        state.failed.get_or_insert_with(Instant::now);
        drop(self.changed.wait_while(state, |state| self.plan.eio.is_none() && !state.is_killed));
        Errno::IO.into()
    }

    /// Cuts the power, and kills the program at once.
    pub(crate) fn cut(&self) {
        self.state().failed.get_or_insert_with(Instant::now);
        self.kill_together();
    }

    /// Kills PID 1 of the program's namespace, and waits until the kernel has signalled the other processes, which it
    /// does in one pass. If they were killed one at a time, a survivor could mistake another's exit for success and
    /// acknowledge it.
    pub(crate) fn kill_together(&self) {
        let Some(threads) = self.threads.get() else { return };
        let ours = std::process::id().to_string();
        let is_first = |tid: u32| field(&status(tid), "PPid") == Some(ours.as_str());
        if let Some(first) = threads.lock().iter().find(|tid| is_first(tid.as_raw().cast_unsigned())) {
            // It may have ended already.
            let _ = kill(*first, Signal::SIGKILL);
        }
        let is_spared = || threads.lock().iter().any(|tid| !is_dying(tid.as_raw().cast_unsigned()));
        let begun = Instant::now();
        while is_spared() && begun.elapsed() < KILLING {
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// Polls the switch, and returns whether the program should be killed now.
    pub(crate) fn is_due(&self) -> bool {
        let mut state = self.state();
        if state.is_up && state.failed.is_none() && self.plan.switch.swap(false, Ordering::Relaxed) {
            state.failed = Some(Instant::now());
        }
        state.failed.is_some_and(|failed| failed.elapsed() >= self.plan.eio.unwrap_or_default())
    }

    /// Unblocks the pending calls after the kill. The program cannot exit until they are answered.
    pub(crate) fn release(&self) {
        self.state().is_killed = true;
        self.changed.notify_all();
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.state().failed.is_some()
    }
}

/// A thread's `/proc/TID/status`, which is empty if the thread is gone.
fn status(tid: u32) -> String {
    String::from_utf8_lossy(&fs::read(format!("/proc/{tid}/status")).unwrap_or_default()).into_owned()
}

fn field<'s>(status: &'s str, name: &str) -> Option<&'s str> {
    status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(":\t"))
}

/// Whether a thread or its process has a pending SIGKILL.
fn is_dying(tid: u32) -> bool {
    let status = status(tid);
    let pending = |name| u128::from_str_radix(field(&status, name)?, 16).ok();
    ["SigPnd", "ShdPnd"].into_iter().filter_map(pending).any(|set| set & (1 << (SIGKILL - 1)) != 0)
}
