//! Runs the rounds of the engine's background threads as steps.

use seawall::internals::simulation;
use seawall::vfs::Vfs;
use seawall::{Engine, MergePolicy, Position};
use seawall_format::highwater;

use super::{Flow, World};
use crate::oracle::properties;
use crate::simulator::config::Setting;
use crate::simulator::step::Job;

/// A step of the mirror's thread copies one file, and a small store has about three times this many.
const MIRROR_STEPS: usize = 4;

pub(super) fn run_job<V: Vfs>(engine: &Engine<V>, job: Job) -> seawall::Result<()> {
    match job {
        Job::Maintenance => simulation::run_maintenance(engine),
        // The default policy tolerates more garbage than a life writes.
        Job::Rewrite => simulation::run_rewrite(engine, &MergePolicy::EAGER),
        Job::Mirror => {
            (0..MIRROR_STEPS).for_each(|_| simulation::run_mirror(engine));
            Ok(())
        }
        Job::Guard => simulation::run_guard(engine),
        Job::Timer => simulation::run_timer(engine),
    }
}

impl World {
    pub(super) fn run_job(&mut self, job: Job) -> Flow {
        let may_fail = job == Job::Guard && self.ledger.is_guard_damaged;
        self.attempt("the background job", |engine| {
            run_job(engine, job).or_else(|e| if may_fail { Ok(()) } else { Err(e) })
        })?;
        match job {
            Job::Guard => self.note_guarded(),
            Job::Timer => self.promise_watermark(self.ledger.store.position)?,
            _ => {}
        }
        Ok(())
    }

    /// Records that the engine has just had to save its watermark, and checks that it has. Without threads there is no timer.
    pub(super) fn promise_watermark(&mut self, position: Position) -> Flow {
        let is_poisoned = self.engine.as_ref().is_some_and(|engine| engine.status().poison.is_some());
        let is_damaged = self.ledger.store.was_damaged(highwater::NAME);
        if self.config.has(Setting::NoThreads) || self.calls_fail() || is_poisoned || is_damaged {
            return Ok(());
        }
        self.ledger.store.promised = position;
        if self.is_damaged() {
            return Ok(());
        }
        let durable = self.census_of(self.machine.disk.durable_image());
        Ok(properties::watermark(&self.ledger, &durable)?)
    }

    pub(super) fn fill_audit_log(&mut self, events: u8) -> Flow {
        self.attempt("the audit event", |engine| {
            (0..events).try_for_each(|_| simulation::note_misread(engine))
        })
    }
}
