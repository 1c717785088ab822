//! Runs [probes](Probe). They accept no excuse: each injects only faults that must cost nothing.

use super::World;
use crate::oracle::{Check, Finding};
use crate::simulator::config::Setting;
use crate::simulator::step::Step;
use crate::simulator::step::probe::Probe;

mod backup;
mod fork;
mod mirror;
mod scenario;
mod transfer;

pub use backup::Span;
use fork::Origin;

impl World {
    /// Runs the step with this number if it is a probe.
    pub(super) fn probe(&mut self, steps: &[Step], number: usize) -> Result<(), Finding> {
        let Step::Probe(probe) = steps[number] else { return Ok(()) };
        if !self.can_be_probed() {
            note!(
                self,
                "a probe needs a healthy store with FixedSegments, which is neither a replacement nor of an old format"
            );
            return Ok(());
        }
        let origin =
            Origin { config: self.config.clone(), past: &steps[..number], future: &steps[number + 1..] };
        let is_mirrored = self.dirs.len() == 2;
        let states = match probe {
            Probe::Mirror(probe) if is_mirrored => mirror::run(&origin, probe),
            Probe::Backup(probe) if !is_mirrored => backup::run(&origin, probe),
            Probe::Transfer { chunks } if !is_mirrored => transfer::run(&origin, chunks),
            Probe::Scenario if scenario::supports(&self.config) => scenario::run(&origin),
            Probe::Scenario => {
                note!(
                    self,
                    "the probe needs Budgets, SmallUnit and SmallChunks, and no setting that changes the bytes written"
                );
                Ok(0)
            }
            // These belong to an earlier probe.
            Probe::InScenario(_) | Probe::InTransfer(_) => return Ok(()),
            _ => {
                note!(
                    self,
                    "the probe needs a store {} a mirror",
                    if is_mirrored { "without" } else { "with" }
                );
                Ok(0)
            }
        };
        if states.is_err() {
            origin.future.iter().for_each(|step| note!(self, "followed by {step}"));
        }
        let states = states.map_err(|wrong| Check::Probe(wrong.property).found(wrong.text))?;
        note!(self, "states checked: {states}");
        self.coverage.states += states;
        Ok(())
    }

    fn can_be_probed(&self) -> bool {
        let store = &self.ledger.store;
        let is_small = self.config.has(Setting::FixedSegments) && self.config.released_store().is_none();
        let is_harmed = self.is_damaged() || store.is_rolled_back || self.ledger.is_guard_damaged;
        let is_failing = self.calls_fail() || self.machine.hook().outage.is_some();
        let is_in_doubt = store.is_replacement || store.chosen.is_some() || store.diverged.contains(&true);
        is_small && !is_harmed && !is_failing && !is_in_doubt
    }
}
