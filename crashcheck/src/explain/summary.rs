//! The result of an exploration, from which every report is made.

use serde::Serialize;

use crate::explain::classes::Class;
use crate::explore::checker::Reason;
use crate::explore::search::Stage;
use crate::trace::recording::Recording;

/// How far a stage came.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Progress {
    /// The stage.
    pub stage: Stage,
    /// States checked in it.
    pub checked: u64,
    /// The cuts at which all of its states were tried, in a hundred.
    pub share: usize,
    /// Whether all of its states were; of random ones, whether nothing new came any more.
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

/// What an exploration gave.
#[derive(Clone, Debug, Default)]
pub struct Explored {
    /// The recording.
    pub recording: Recording,
    /// Why the control failed, if it did.
    pub broken: Option<Reason>,
    /// Why the recording says too little of the program for a pass, if it does.
    pub idle: Option<String>,
    /// States made, with repetitions.
    pub states: u64,
    /// Different states, by bytes and acknowledgements; each was checked once.
    pub distinct: u64,
    /// How many of them failed.
    pub failed: u64,
    /// How many more failed in which a unit is torn inside, if these are told apart.
    pub torn: u64,
    /// When the first failed, in seconds from the start.
    pub first_failure: Option<f64>,
    /// How long all of it took, in seconds.
    pub seconds: f64,
    /// The stages that were begun.
    pub stages: Vec<Progress>,
    /// How many states were skipped as similar to known failures.
    pub put_off: usize,
    /// The most micro-operations that one cut had in doubt.
    pub most_free: usize,
    /// The classes of what failed.
    pub classes: Vec<Class>,
    /// How many states this run and those before it have checked, if it ended before the search did.
    pub next: Option<u64>,
    /// Whether we were told to stop.
    pub interrupted: bool,
    /// How many recoveries changed something and were explored too.
    pub nested: u64,
    /// How many of the states are states of such a recovery.
    pub nested_states: u64,
    /// How many of those recoveries were not tried as far as a pass needs.
    pub nested_short: u64,
}
