//! Decides which states the checker is observed on, and which pass without a run.

use std::collections::VecDeque;

use crate::explore::footprint::{Footprint, Passed};
use crate::explore::search::Met;
use crate::explore::worker::{Purpose, Reply};
use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace};
use crate::trace::recording::Recording;
use crashcheck_core::trace::Op;

/// Observing ends after this many runs in a row without a pruned state.
const PATIENCE: u32 = 64;
/// Bounds the memory of the pruned states that are kept: the approximate total length of their lists of lost operations.
const MOST_KEPT: usize = 1 << 20;

pub(super) struct Pruning<'p> {
    point: CrashPoint<'p>,
    /// For each crash point, how many of the program's notes the checker gets.
    promises: Vec<u64>,
    passed: Passed,
    /// Pruned states, which are checked after all if time is left.
    pub(super) unchecked: VecDeque<Met>,
    /// How many more runs are observed.
    patience: u32,
}

impl<'p> Pruning<'p> {
    /// `has_oracle` is whether the checker also gets announcements.
    pub(super) fn new(recording: &Recording, micro: &'p MicroTrace, has_oracle: bool) -> Self {
        let is_given =
            |op: &Op| matches!(op, Op::Mark(n) if has_oracle || recording.notes[*n as usize].ack().is_some());
        let mut promises = vec![0];
        for step in &micro.steps {
            promises.push(promises[promises.len() - 1] + u64::from(is_given(&step.op)));
        }
        Self {
            point: CrashPoint::new(micro),
            promises,
            passed: Passed::new(&recording.metadata),
            unchecked: VecDeque::new(),
            patience: PATIENCE,
        }
    }

    /// How to check a state, or `None` if it is known to pass.
    pub(super) fn purpose(&mut self, met: &Met) -> Option<Purpose> {
        let loss = &met.loss;
        if !self.passed.is_empty() {
            self.point.go(loss.cut);
            if self.passed.covers(&self.point.state(loss), self.promises[loss.cut]) {
                self.patience = PATIENCE;
                if (loss.lost.len() + 1) * self.unchecked.len() < MOST_KEPT {
                    self.unchecked.push_back(met.clone());
                }
                return None;
            }
        }
        let purpose = if self.patience > 0 { Purpose::Observe } else { Purpose::Check };
        self.patience = self.patience.saturating_sub(1);
        Some(purpose)
    }

    /// Learns from the reply to a state. A run that was observed in vain is repeated, so each one costs much patience.
    pub(super) fn learn(&mut self, loss: &Loss, reply: &mut Reply) {
        match reply.footprint.take() {
            Some(footprint) => self.add(loss, footprint),
            None => self.patience /= 4,
        }
    }

    fn add(&mut self, loss: &Loss, footprint: Footprint) {
        self.point.go(loss.cut);
        self.passed.add(footprint, &self.point.state(loss), self.promises[loss.cut]);
    }
}
