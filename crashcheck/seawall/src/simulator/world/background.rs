//! Runs the rounds of the engine's background threads as steps.

use seawall::internals::simulation;
use seawall::{Engine, MergePolicy};

use super::{Flow, World};
use crate::simulator::machine::Volume;
use crate::simulator::step::Job;

/// A step of the mirror's thread copies one file, and a small store has about three times this many.
const MIRROR_STEPS: usize = 4;

pub(super) fn run_job(engine: &Engine<Volume>, job: Job) -> seawall::Result<()> {
    match job {
        Job::Maintenance => simulation::run_maintenance(engine),
        // The default policy tolerates more garbage than a life writes.
        Job::Rewrite => simulation::run_rewrite(engine, &MergePolicy::EAGER),
        Job::Mirror => {
            (0..MIRROR_STEPS).for_each(|_| simulation::run_mirror(engine));
            Ok(())
        }
        Job::Guard => simulation::run_guard(engine),
    }
}

impl World {
    pub(super) fn run_job(&mut self, job: Job) -> Flow {
        let may_fail = job == Job::Guard && self.ledger.is_guard_damaged;
        self.attempt("the background job", |engine| {
            run_job(engine, job).or_else(|e| if may_fail { Ok(()) } else { Err(e) })
        })?;
        if job == Job::Guard {
            self.note_guarded();
        }
        Ok(())
    }
}
