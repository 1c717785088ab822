//! Finds the cause of one failure by experiment.
//!
//! The failure is minimized first. A sync is then proposed only if two states pass: the same losses in a crash just
//! before that sync, and the failing state with the sync in place. If either fails, it is a simpler failure, and the
//! diagnosis continues from there. That is how a torn write is traced back to the moment at which no sync can help.
//! That no sync helps is concluded only after the checker has run on the crash points on both sides of the update.

use std::collections::{BTreeMap, BTreeSet};

use super::spans::Span;
use super::synced::Synced;
use super::{Sorter, normalised};
use crate::explore::checker::Limit;
use crate::explore::options::Failure;
use crate::trace::crash_states::{CrashPoint, Loss};
use crashcheck_core::minimise::ddmin;
use crashcheck_core::trace::Op;

/// The maximum number of checker runs to minimize one state.
const MOST_MINIMISING_RUNS: usize = 200;
/// How often a diagnosis may continue from a simpler failure.
const MOST_ROUNDS: usize = 12;
/// How many of a state's losses are tried as the place of the sync.
const MOST_PLACES: usize = 4;

/// Why a state fails.
pub(super) enum Diagnosis {
    /// A sync is missing after this step.
    Sync(usize),
    /// An update of several steps is not atomic.
    Span(Span),
    /// The last step is not atomic.
    Part,
    /// The checker fails from one acknowledgement or announcement until another, which no order of writes explains.
    Notes,
    /// The experiments did not finish.
    Unknown,
}

impl Sorter<'_, '_, '_> {
    /// Returns the cause of a failure, and the simplest failure that shows it.
    pub(super) fn diagnose(&mut self, failure: &Failure) -> anyhow::Result<(Diagnosis, Failure)> {
        // Minimizing would leave only the loss of the update's last step, which fails with or without a sync.
        let undone = Span::near(&self.spans, failure.loss.cut)
            .filter(|span| span.is_undone_in(&failure.loss, self.micro));
        if let Some((_, end)) = undone.map(Span::ends)
            && matches!(self.try_sync(failure, end)?, Some(Ok(())))
        {
            return Ok((Diagnosis::Sync(end), failure.clone()));
        }
        let (diagnosis, simplest) = self.simplify(failure, false)?;
        // Minimizing can turn the loss of a whole update into a partial update, which is a different bug.
        if matches!(diagnosis, Diagnosis::Span(_) | Diagnosis::Part)
            && normalised(&simplest.reason) != normalised(&failure.reason)
            && let other @ (Diagnosis::Sync(_), _) = self.simplify(failure, true)?
        {
            return Ok(other);
        }
        Ok((diagnosis, simplest))
    }

    fn simplify(&mut self, failure: &Failure, keeps_message: bool) -> anyhow::Result<(Diagnosis, Failure)> {
        let mut failure = failure.clone();
        for _ in 0..MOST_ROUNDS {
            if self.span(&failure).is_none() {
                failure = self.smallest(failure, keeps_message)?;
            }
            if let Some(span) = self.span(&failure).cloned() {
                return Ok((self.verify_span(span)?, failure));
            }
            if failure.loss.lost.is_empty() {
                // The search did not reach this span.
                return Ok((self.span_around(failure.loss.cut, &failure.reason)?, failure));
            }
            let (lost, mut simpler) = (self.causes.lost(&failure.loss), None);
            if lost.is_empty() {
                return Ok((self.verify_part(failure.loss.cut)?, failure));
            }
            for lost in lost.iter().take(MOST_PLACES) {
                let after = self.causes.latest(lost);
                match self.try_sync(&failure, after)? {
                    Some(Ok(())) => return Ok((Diagnosis::Sync(after), failure)),
                    Some(Err(other)) => simpler = simpler.or(Some(other)),
                    None => return Ok((Diagnosis::Unknown, failure)),
                }
            }
            match simpler.filter(|simpler| simpler.loss != failure.loss) {
                Some(simpler) if simpler.loss.cut < failure.loss.cut => failure = self.earliest(simpler)?,
                Some(simpler) => failure = simpler,
                None => break,
            }
        }
        Ok((Diagnosis::Unknown, failure))
    }

    /// Accepts a span if the crash points just outside it pass, and otherwise searches for its real ends.
    fn verify_span(&mut self, span: Span) -> anyhow::Result<Diagnosis> {
        for cut in span.from.checked_sub(1).into_iter().chain([span.to]) {
            match self.answers.lossless(cut)? {
                Some(Ok(())) => {}
                Some(Err(_)) => return self.span_around(span.from, &span.symptom),
                None => return Ok(Diagnosis::Unknown),
            }
        }
        Ok(self.of_span(span))
    }

    /// Blames the step before a crash point if the states without it and with all of it pass.
    fn verify_part(&mut self, cut: usize) -> anyhow::Result<Diagnosis> {
        for cut in [cut, cut - 1] {
            match self.answers.lossless(cut)? {
                Some(Ok(())) => {}
                Some(Err(reason)) => return self.span_around(cut, &reason),
                None => return Ok(Diagnosis::Unknown),
            }
        }
        Ok(Diagnosis::Part)
    }

    fn span_around(&mut self, cut: usize, message: &str) -> anyhow::Result<Diagnosis> {
        let span = Span::around(self.micro, cut, message, &mut |loss| self.answers.ask(loss))?;
        Ok(span.map_or(Diagnosis::Unknown, |span| self.of_span(span)))
    }

    fn of_span(&self, span: Span) -> Diagnosis {
        let (begin, end) = span.ends();
        let is_note = |step: usize| matches!(self.micro.steps[step].op, Op::Mark(_));
        if begin.is_some_and(is_note) && is_note(end) { Diagnosis::Notes } else { Diagnosis::Span(span) }
    }

    /// Tests a sync after a step. Returns the failure that remains despite it, or `None` when time has run out.
    fn try_sync(&mut self, failure: &Failure, after: usize) -> anyhow::Result<Option<Result<(), Failure>>> {
        if self.answers.is_late() {
            return Ok(None);
        }
        let within = Span::near(&self.spans, after + 1).filter(|span| after + 1 < span.to);
        let is_separate = within
            .is_some_and(|span| failure.loss.cut >= span.to && !span.changes_object_of(after, &self.causes));
        match self.answers.check(self.moved(&failure.loss, after + 1))? {
            Some(Ok(())) => {}
            // Within a non-atomic update every state fails. That says nothing about a later loss in another file, or about a
            // failure with another message.
            Some(Err(early))
                if is_separate
                    || (within.is_some() && normalised(&early.reason) != normalised(&failure.reason)) => {}
            other => return Ok(other),
        }
        let synced = Synced::new(self.micro, &BTreeSet::from([after]), failure.loss.cut);
        self.answers.check(synced.remainder(&failure.loss))
    }

    /// The same losses in a crash at an earlier point.
    fn moved(&self, state: &Loss, cut: usize) -> Loss {
        let lost: Vec<u32> = state.lost.iter().copied().filter(|op| self.micro.op(*op).step < cut).collect();
        Loss { cut, torn: state.torn.filter(|torn| lost.contains(&torn.op)), lost }
    }

    /// Bisects for the earliest crash point at which the same losses fail, trying the first possible one first.
    fn earliest(&mut self, mut failure: Failure) -> anyhow::Result<Failure> {
        let Some(first) = failure.loss.lost.first() else { return Ok(failure) };
        let mut passes = self.micro.op(*first).step;
        let mut cut = passes + 1;
        while passes + 1 < failure.loss.cut {
            match self.answers.check(self.moved(&failure.loss, cut))? {
                Some(Ok(())) => passes = cut,
                Some(Err(earlier)) => failure = earlier,
                None => break,
            }
            cut = passes.midpoint(failure.loss.cut);
        }
        Ok(failure)
    }

    /// Minimizes what a failing state loses at its crash point: first by file, then by step. Steps that are lost in part
    /// are minimized further, and those that are lost completely stay so, to keep them distinct from torn writes.
    fn smallest(&mut self, mut failure: Failure, keeps_message: bool) -> anyhow::Result<Failure> {
        if self.answers.is_late() {
            return Ok(failure);
        }
        let (micro, cut) = (self.micro, failure.loss.cut);
        // If the checker fails here even with nothing lost, a smaller state must fail with the same message.
        let is_within = Span::near(&self.spans, cut).is_some_and(|span| cut < span.to);
        let message = (is_within || keeps_message).then(|| normalised(&failure.reason));
        // A timeout is weaker evidence than the failure that it would replace.
        let is_timeout = Limit::exceeded(&failure.reason).is_some();
        let (point, torn) = (CrashPoint::at(micro, cut), failure.loss.torn);
        let (mut needed, mut asked, mut broken) = (failure.loss.lost.clone(), 0, None);
        for level in 0..3 {
            let partial = self.causes.partial(&failure.loss);
            let mut groups: BTreeMap<_, Vec<u32>> = BTreeMap::new();
            for op in needed {
                let step = micro.op(op).step;
                let key = match level {
                    0 => (self.causes.first_change(step), 0),
                    2 if partial.contains(&step) => (step, op),
                    _ => (step, 0),
                };
                groups.entry(key).or_default().push(op);
            }
            let groups: Vec<&[u32]> = groups.values().map(Vec::as_slice).collect();
            let fewest = ddmin(&groups, |groups| {
                asked += 1;
                if asked > MOST_MINIMISING_RUNS || broken.is_some() || self.answers.is_late() {
                    return false;
                }
                let lost = groups.concat();
                let Some(loss) = point.losing(lost.iter().copied()) else { return false };
                match self.answers.check(Loss { torn: torn.filter(|torn| lost.contains(&torn.op)), ..loss }) {
                    Ok(Some(Err(smaller)))
                        if message.as_ref().is_none_or(|own| *own == normalised(&smaller.reason))
                            && (is_timeout || Limit::exceeded(&smaller.reason).is_none()) =>
                    {
                        failure = smaller;
                        return true;
                    }
                    Ok(_) => {}
                    Err(e) => broken = Some(e),
                }
                false
            });
            needed = fewest.concat();
        }
        broken.map_or(Ok(failure), Err)
    }
}
