//! The simulated power supply of the FUSE recorder.
//!
//! Once the power fails, no new change or sync starts; those in progress finish and are recorded. Later calls block
//! until the program is killed, so that it cannot react to an error, unless the plan asks for EIO. A hanging sync has
//! not started yet, and covers nothing if the power fails or its caller is killed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use nix::libc::SIGKILL;
use rustix::io::Errno;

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
    state: Mutex<State>,
    killed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    calls: u64,
    syncs: u64,
    /// Whether the program has accessed its directory.
    is_up: bool,
    failed: Option<Instant>,
    is_killed: bool,
}

impl Power {
    pub(crate) fn new(plan: Plan) -> Self {
        Self { plan, state: Mutex::default(), killed: Condvar::new() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread panics here")
    }

    /// Called when the program first accesses its directory. The switch is ignored until then.
    pub(crate) fn booted(&self) {
        self.state().is_up = true;
    }

    /// Lets a change or a sync begin, if there is power.
    pub(crate) fn admit(&self) -> io::Result<()> {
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
        drop(self.killed.wait_while(state, |state| self.plan.eio.is_none() && !state.is_killed));
        Errno::IO.into()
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
        self.killed.notify_all();
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.state().failed.is_some()
    }
}

/// Whether a thread has a pending SIGKILL.
fn is_dying(tid: u32) -> bool {
    let status = fs::read(format!("/proc/{tid}/status")).unwrap_or_default();
    let pending = |line: &str| u128::from_str_radix(line.strip_prefix("SigPnd:\t")?, 16).ok();
    String::from_utf8_lossy(&status)
        .lines()
        .find_map(pending)
        .is_some_and(|set| set & (1 << (SIGKILL - 1)) != 0)
}
