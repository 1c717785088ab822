//! What all parts of one run share: the clock, the random numbers, the report, the history and the network.
//!
//! A run has one thread. The locks exist because openraft requires `Send`, and none is held during a call to a node.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use fastrand::Rng;
use tokio::time::Instant;

use crate::config::Config;
use crate::network::Network;
use crate::oracle::history::History;
use crate::oracle::tail::LostTail;
use crate::report::{Event, Excuse, Failure, Kind, Report};

/// Ignores poisoning, so that a run can be reported after a panic.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) struct Env {
    pub(crate) config: Config,
    pub(crate) network: Mutex<Network>,
    pub(crate) lost_tails: Mutex<Vec<LostTail>>,
    histories: Mutex<BTreeMap<u64, History>>,
    rng: Mutex<Rng>,
    report: Mutex<Report>,
    began: OnceLock<Instant>,
    has_ended: AtomicBool,
}

impl Env {
    pub(crate) fn new(config: Config) -> Self {
        Self {
            rng: Rng::with_seed(config.seed).into(),
            config,
            network: Mutex::default(),
            lost_tails: Mutex::default(),
            histories: Mutex::default(),
            report: Mutex::default(),
            began: OnceLock::new(),
            has_ended: false.into(),
        }
    }

    /// The simulated time.
    pub(crate) fn now(&self) -> Duration {
        self.began.get_or_init(Instant::now).elapsed()
    }

    pub(crate) fn random(&self, range: Range<u64>) -> u64 {
        lock(&self.rng).u64(range)
    }

    pub(crate) fn millis(&self, range: Range<u64>) -> Duration {
        Duration::from_millis(self.random(range))
    }

    pub(crate) fn percent(&self, chance: u64) -> bool {
        chance > 0 && self.random(0..100) < chance
    }

    pub(crate) fn fork_rng(&self) -> Rng {
        lock(&self.rng).fork()
    }

    pub(crate) fn history<T>(&self, group: u64, access: impl FnOnce(&mut History) -> T) -> T {
        access(lock(&self.histories).entry(group).or_default())
    }

    fn record(&self, change: impl FnOnce(&mut Report)) {
        if !self.has_ended() {
            change(&mut lock(&self.report));
        }
    }

    pub(crate) fn trace(&self, text: impl Display) {
        let line = format!("{:8.3} {text}", self.now().as_secs_f64());
        self.record(|report| report.trace.push(line));
    }

    pub(crate) fn count(&self, event: Event) {
        self.record(|report| *report.events.entry(event).or_default() += 1);
    }

    pub(crate) fn excuse(&self, excuse: Excuse, what: impl Display) {
        self.trace(format_args!("excused as {excuse:?}: {what}"));
        self.record(|report| *report.excuses.entry(excuse).or_default() += 1);
    }

    /// Ends the run with a failure.
    pub(crate) fn fail(&self, kind: Kind, text: impl Display) {
        let failure = Failure { kind, at: self.now(), text: text.to_string() };
        self.trace(format_args!("FAILED: {failure}"));
        self.record(|report| report.failure = Some(failure));
        self.end();
    }

    /// The same for a failure of one group. Raft guarantees nothing for it while a node has forgotten what it acknowledged, so the
    /// run passes if the model allows that one has.
    pub(crate) fn fail_in(&self, group: u64, node: Option<u64>, kind: Kind, text: impl Display) {
        if lock(&self.lost_tails).iter().any(|tail| tail.excuses(group, node, kind)) {
            self.excuse(Excuse::AboveWatermark, format_args!("{kind:?}: {text}"));
            self.end();
        } else {
            self.fail(kind, text);
        }
    }

    /// Freezes the report.
    pub(crate) fn end(&self) {
        self.has_ended.store(true, Relaxed);
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Relaxed)
    }

    pub(crate) fn take_report(&self) -> Report {
        std::mem::take(&mut lock(&self.report))
    }
}
