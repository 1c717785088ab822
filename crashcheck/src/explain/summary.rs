//! The result of an exploration, from which every report is made.

use serde::Serialize;

use crate::explain::classes::Class;
use crate::explore::checker::Reason;
use crate::explore::rerun::Flakes;
use crate::explore::search::Stage;
use crate::trace::recording::Recording;

/// The progress of a search stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Progress {
    /// The stage.
    pub stage: Stage,
    /// States checked in it.
    pub checked: u64,
    /// The percentage of crash points at which all of its states were tried.
    pub share: usize,
    /// Whether it finished. The random stage finishes when it stops finding new states.
    pub complete: bool,
}

impl Progress {
    /// How it ended.
    #[must_use]
    pub fn end(&self) -> String {
        match (self.stage, self.complete) {
            (Stage::Random, true) => "no new states".to_owned(),
            (Stage::Random, false) => format!("stopped after {}", self.checked),
            (_, true) => "complete".to_owned(),
            (_, false) => format!("stopped after {}, at {} % of the crash points", self.checked, self.share),
        }
    }
}

/// The result of an exploration.
#[derive(Clone, Debug, Default)]
pub struct Explored {
    /// The recording.
    pub recording: Recording,
    /// Why the checker failed on the final state with nothing lost, if it did.
    pub broken: Option<Reason>,
    /// Why the recording cannot support a pass, if so.
    pub idle: Option<String>,
    /// States made, with repetitions.
    pub states: u64,
    /// Distinct states, by contents and acknowledgements. Each was checked once.
    pub distinct: u64,
    /// How many of them failed.
    pub failed: u64,
    /// How many more failed with a torn sector, if those are counted separately.
    pub torn: u64,
    /// The failures that did not repeat. They are not counted as failed.
    pub flakes: Flakes,
    /// The message of a failure that does not count, because no time was left to run it again.
    pub not_rerun: Option<Reason>,
    /// An estimate of the time budget in seconds that a pass needs, if that is more than the run has.
    pub needs_seconds: Option<u64>,
    /// When the first failed, in seconds from the start.
    pub first_failure: Option<f64>,
    /// How long all of it took, in seconds.
    pub seconds: f64,
    /// The stages that were begun.
    pub stages: Vec<Progress>,
    /// How many states were skipped as similar to known failures.
    pub put_off: usize,
    /// The largest number of unsynced micro-operations at any crash point.
    pub most_free: usize,
    /// The classes of what failed.
    pub classes: Vec<Class>,
    /// The value of `resume` that continues the search, if it did not finish.
    pub next: Option<u64>,
    /// Whether a signal stopped the run.
    pub interrupted: bool,
    /// How many recoveries changed something and were explored too.
    pub nested: u64,
    /// How many of the states are states of such a recovery.
    pub nested_states: u64,
    /// How many of those recoveries were not explored far enough for a pass.
    pub nested_short: u64,
}
