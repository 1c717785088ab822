//! Separates a fault from the non-atomic update that encloses it.
//!
//! A stale lock fails every crash point between its creation and its removal. A second fault in that span must get its
//! own class, or a baseline that accepts the lock would accept it too. Such a failure is diagnosed with the enclosing
//! update out of the way: either its first step is lost in every experiment, or its message counts as a pass.

use std::ops::Range;

use super::cause::{Causes, Object};
use super::normalised;
use super::spans::{Span, loses_all};
use crate::explore::options::Failure;
use crate::explore::rerun::Ask;
use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace};

/// A non-atomic update that the experiments disregard.
#[derive(Clone, Debug)]
pub(super) struct Enclosing {
    /// The crash points at which it fails.
    cuts: Range<usize>,
    by: Disregard,
}

#[derive(Clone, Debug)]
enum Disregard {
    /// The checker has this normalized message at the start of the span.
    Message(String),
    /// The operations of the first step are lost. They are durable from the crash point `until`.
    Undo { ops: Range<u32>, until: usize },
}

impl Enclosing {
    /// The span as an enclosing update, if the checker's message shows a failure within it to have another cause.
    pub(super) fn by_message(
        span: &Span,
        failure: &Failure,
        micro: &MicroTrace,
        causes: &Causes<'_>,
    ) -> Option<Self> {
        let message = normalised(&span.symptom);
        let is_lossless = failure.loss.lost.is_empty();
        let is_comparable = if span.ends_as_it_begins() {
            // A partial update of data can fail in many ways, unlike a name that is left over.
            is_lossless || span.is_leftover(micro) || !span.holds(failure, micro, causes)
        } else {
            // A write may only have changed what the checker says about the leftover file.
            is_lossless
                && span.is_leftover(micro)
                && !matches!(causes.object(failure.loss.cut - 1), Some(Object::File(_)))
        };
        let is_other = normalised(&failure.reason) != message;
        (is_comparable && is_other)
            .then_some(Self { cuts: span.from..span.to, by: Disregard::Message(message) })
    }

    /// The span as an enclosing update, if some failure within it has lost its first step, and the other steps are no
    /// part of the update. They are not if it only leaves a name over, or if the checker accepts them without the first.
    pub(super) fn by_experiment(
        span: &Span,
        failures: &[&Failure],
        micro: &MicroTrace,
        ask: &mut Ask<'_>,
    ) -> anyhow::Result<Option<Self>> {
        let Some(ops) = span.ends().0.map(|begin| micro.ops(begin)) else { return Ok(None) };
        let is_undone =
            |failure: &&Failure| span.contains(failure.loss.cut) && loses_all(&failure.loss, &ops);
        if !failures.iter().any(is_undone) {
            return Ok(None);
        }
        let undone = |cut: usize| CrashPoint::at(micro, cut).losing(ops.clone());
        let cuts = Vec::from_iter(span.from..span.to);
        let until = span.from + cuts.partition_point(|cut| undone(*cut).is_some());
        let Some(last) = undone(until - 1) else { return Ok(None) };
        let passes = span.is_leftover(micro) || ask(&last)? == Some(Ok(()));
        Ok(passes.then_some(Self { cuts: span.from..span.to, by: Disregard::Undo { ops, until } }))
    }

    /// Whether a state within the span lacks the step that starts the update.
    pub(super) fn is_undone_in(&self, loss: &Loss) -> bool {
        matches!(&self.by, Disregard::Undo { ops, .. } if self.cuts.contains(&loss.cut) && loses_all(loss, ops))
    }

    /// The state that an experiment checks in place of this one. `point` is its crash point.
    pub(super) fn add_to(&self, loss: &Loss, point: &CrashPoint<'_>) -> Loss {
        let Disregard::Undo { ops, until } = &self.by else { return loss.clone() };
        if !(self.cuts.start..*until).contains(&loss.cut) {
            return loss.clone();
        }
        let wider = point.losing(loss.lost.iter().copied().chain(ops.clone()));
        wider.map_or_else(|| loss.clone(), |wider| Loss { torn: loss.torn, ..wider })
    }

    /// The losses of a state apart from the update's first step.
    pub(super) fn remove_from(&self, loss: &Loss) -> Loss {
        let mut rest = loss.clone();
        if let Disregard::Undo { ops, .. } = &self.by {
            rest.lost.retain(|op| !ops.contains(op));
        }
        rest
    }

    /// Whether the update accounts for the failure of an experiment.
    pub(super) fn explains(&self, cut: usize, reason: &str) -> bool {
        self.cuts.contains(&cut)
            && match &self.by {
                Disregard::Message(message) => normalised(reason) == *message,
                Disregard::Undo { until, .. } => cut >= *until,
            }
    }
}
