//! The power supply of a recording file system.
//!
//! I own the instant of a power loss. (W1) From that instant no change and no sync begins, of any process. Those that
//! had begun end, and are recorded. (W2) Unless the program is to be told, a later call waits until the program was
//! killed: it sees no error on which it could act. I do not know what is lost (see `mount`), and kill nobody (see
//! `record`).

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use rustix::io::Errno;

/// When and how the power fails.
#[derive(Clone, Debug, Default)]
pub(crate) struct Plan {
    /// After so many changes and syncs.
    pub(crate) after: Option<u64>,
    /// When this is raised, which is then lowered.
    pub(crate) switch: Arc<AtomicBool>,
    /// For how long calls are answered with EIO before the program is killed.
    pub(crate) eio: Option<Duration>,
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
    /// Whether the program has come to its directory.
    is_up: bool,
    failed: Option<Instant>,
    is_killed: bool,
}

impl Power {
    pub(super) fn new(plan: Plan) -> Self {
        Self { plan, state: Mutex::default(), killed: Condvar::new() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no thread panics here")
    }

    /// The program has come to its directory: from now on the switch counts.
    pub(super) fn booted(&self) {
        self.state().is_up = true;
    }

    /// Lets a change or a sync begin, if there is power.
    pub(super) fn admit(&self) -> io::Result<()> {
        let mut state = self.state();
        if state.failed.is_some() || Some(state.calls) == self.plan.after {
            drop(state);
            return Err(self.fail());
        }
        state.calls += 1;
        Ok(())
    }

    /// The power fails within a call; gives the answer to that call.
    pub(super) fn fail(&self) -> io::Error {
        let mut state = self.state();
        state.failed.get_or_insert_with(Instant::now);
        drop(self.killed.wait_while(state, |state| self.plan.eio.is_none() && !state.is_killed));
        Errno::IO.into()
    }

    /// Looks at the switch; whether the program is to be killed now.
    pub(super) fn is_due(&self) -> bool {
        let mut state = self.state();
        if state.is_up && state.failed.is_none() && self.plan.switch.swap(false, Ordering::Relaxed) {
            state.failed = Some(Instant::now());
        }
        state.failed.is_some_and(|failed| failed.elapsed() >= self.plan.eio.unwrap_or_default())
    }

    /// The program was killed. It cannot end before its calls are answered.
    pub(super) fn release(&self) {
        self.state().is_killed = true;
        self.killed.notify_all();
    }

    pub(super) fn has_failed(&self) -> bool {
        self.state().failed.is_some()
    }
}
