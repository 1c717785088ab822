//! Runs one life from the creation of its store to its last check.

use std::time::Duration;

use crashcheck_core::subject::Violation;
use seawall::internals::shrink_capacities;

use super::config::Setting;
use super::coverage::Coverage;
use super::known::class_of;
use super::life::Life;
use super::world::World;
use crate::inject;
use crate::oracle::{Check, Finding};
use crate::panics::{quiet_result, within};

/// A life that takes this long is hung.
const HANG: Duration = Duration::from_secs(600);

/// The result of a life.
#[derive(Clone, Debug, Default)]
pub struct Lived {
    /// The failure that ended it, or else the last known failure that it survived.
    pub finding: Option<Finding>,
    /// One of each other class of known failure that it survived.
    pub earlier: Vec<Finding>,
    /// What it reached.
    pub coverage: Coverage,
    /// A hash of the engine's system calls, and of the disk's contents at each stop. It is stable within one build.
    pub digest: u64,
    /// What happened, line by line, if the life was [narrated](narrate).
    pub story: Vec<String>,
}

impl Lived {
    /// Returns the failure that fails the same check as `other`, and is known or new like it.
    #[must_use]
    pub fn failure_like(&self, other: &Finding) -> Option<&Finding> {
        self.finding
            .iter()
            .chain(&self.earlier)
            .find(|it| it.check == other.check && class_of(it) == class_of(other))
    }
}

/// Runs a life, with this thread's injected bug.
#[must_use]
pub fn run(life: &Life) -> Lived {
    watched(life, false)
}

/// Like [`run`], and tells the story.
#[must_use]
pub fn narrate(life: &Life) -> Lived {
    watched(life, true)
}

/// Like [`run`], but on this thread, and so without a time limit.
#[must_use]
pub fn run_here(life: &Life) -> Lived {
    live(life, false)
}

/// Runs a life on this thread. Returns the number of states that its probes checked, or its failure and how to replay it.
pub fn check(life: &Life) -> Result<u64, Violation> {
    let lived = run_here(life);
    let Some(finding) = lived.finding else { return Ok(lived.coverage.states) };
    let text = format!("{}; seawall-check simulate --replay '{life}'", finding.text);
    Err(Finding { text, ..finding }.into())
}

impl From<Finding> for Violation {
    fn from(finding: Finding) -> Self {
        let property = finding.check.property();
        let false_alarm = property == Check::FalseAlarm.property();
        let silent = !false_alarm && property != Check::Panic.property();
        Self { property, silent, false_alarm, text: finding.text }
    }
}

fn watched(life: &Life, is_narrated: bool) -> Lived {
    let life = life.clone();
    let bug = inject::current();
    within(HANG, move || inject::with(bug, || live(&life, is_narrated)))
        .unwrap_or_else(|text| Lived { finding: Some(Check::Panic.found(text)), ..Lived::default() })
}

fn live(life: &Life, is_narrated: bool) -> Lived {
    let mut world = World::new(&life.config, is_narrated);
    let mut live = || {
        if life.config.has(Setting::RealThreads) {
            world.live_on_threads(&life.steps)
        } else {
            world.live(&life.steps)
        }
    };
    let finding = quiet_result(|| live().err()).unwrap_or_else(|panic| {
        // The engine may still hold its locks, so dropping it could panic again.
        std::mem::forget(world.engine.take());
        Some(Check::Panic.found(panic))
    });
    shrink_capacities(None);
    let finding = finding.map(|finding| world.with_circumstances(finding)).or_else(|| world.survived.pop());
    world.survived.retain(|earlier| class_of(earlier) != finding.as_ref().and_then(class_of));
    Lived {
        finding,
        earlier: world.survived,
        digest: world.machine.digest(),
        coverage: world.coverage,
        story: world.story.unwrap_or_default(),
    }
}
