//! Finds non-atomic updates: spans of crash points at which the checker fails although nothing is lost.
//!
//! A failure within a span, or one that loses part of its update, is attributed to the span. A failure that loses nothing
//! of the objects at the span's ends is diagnosed by experiment instead, if it is after the span or has a different message.
//! So is one that the span merely encloses (see `enclosing`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::explain::classes::cause::Causes;
use crate::explain::classes::normalised;
use crate::explore::checker::Reason;
use crate::explore::options::Failure;
use crate::explore::rerun::Ask;
use crate::trace::crash_states::{Loss, MicroTrace};
use crate::trace::recording::names;
use crashcheck_core::state::FastMap;
use crashcheck_core::trace::Op;

/// The maximum number of checker runs to find the ends of spans.
const MOST_ASKED: usize = 64;

/// Consecutive crash points at which the checker fails although nothing is lost.
#[derive(Clone, Debug)]
pub(super) struct Span {
    /// The first of them.
    pub(super) from: usize,
    /// The first one after it that passes.
    pub(super) to: usize,
    /// The checker's message at the first.
    pub(super) symptom: Reason,
    /// Its normalized messages at all of them.
    messages: BTreeSet<String>,
    /// The checker's message at the last.
    last_symptom: Reason,
}

impl Span {
    /// The spans of a recording. `boundaries` holds the hash of the lossless state at each crash point that the search
    /// reached. The checker is run to find ends that the search did not reach. If it gets no turn, an end is a guess.
    pub(super) fn all(
        micro: &MicroTrace,
        boundaries: &BTreeMap<usize, u128>,
        failures: &[&Failure],
        ask: &mut Ask<'_>,
    ) -> anyhow::Result<Vec<Self>> {
        // The same contents may have been checked as a state with losses.
        let failing: FastMap<u128, &Reason> =
            failures.iter().rev().map(|failure| (failure.state, &failure.reason)).collect();
        let passes = |(_, state): &(&usize, &u128)| !failing.contains_key(*state);
        let (mut spans, mut asked): (Vec<Self>, usize) = (Vec::new(), 0);
        for (cut, state) in boundaries {
            let Some(message) = failing.get(state) else { continue };
            if spans.last().is_none_or(|span| span.to <= *cut) {
                let first = boundaries.range(..cut).rev().find(passes).map_or(0, |(cut, _)| cut + 1);
                let end = boundaries.range(cut..).find(passes).map_or(micro.steps.len(), |(cut, _)| *cut);
                let fails = |at: Option<usize>| {
                    let Some(cut) = at.filter(|at| (first..end).contains(at)) else { return Ok(None) };
                    if let Some(state) = boundaries.get(&cut) {
                        return Ok(failing.get(state).map(|message| (*message).clone()));
                    }
                    asked += 1;
                    let answer =
                        if asked > MOST_ASKED { None } else { ask(&Loss { cut, ..Loss::default() })? };
                    Ok(answer.and_then(Result::err))
                };
                let span = Self::measure(*cut, message, fails)?;
                spans.push(Self { to: span.to.min(micro.steps.len()), ..span });
            }
            spans.last_mut().expect("the list is not empty").messages.insert(normalised(message));
        }
        Ok(spans)
    }

    /// The span that contains a failing crash point. Unlike those of [`all`](Self::all), it has ends that the checker
    /// has shown. Returns `None` if time runs out, or if no later crash point passes.
    pub(super) fn around(
        micro: &MicroTrace,
        cut: usize,
        message: &str,
        ask: &mut Ask<'_>,
    ) -> anyhow::Result<Option<Self>> {
        let mut is_answered = true;
        let fails = |at: Option<usize>| {
            let Some(cut) = at.filter(|at| *at <= micro.steps.len()) else { return Ok(None) };
            let answer = ask(&Loss { cut, ..Loss::default() })?;
            is_answered &= answer.is_some();
            Ok(answer.and_then(Result::err))
        };
        let span = Self::measure(cut, message, fails)?;
        Ok((is_answered && span.to <= micro.steps.len()).then_some(span))
    }

    /// Extends a failing crash point in both directions, as far as `fails` returns a message.
    fn measure(
        cut: usize,
        message: &str,
        mut fails: impl FnMut(Option<usize>) -> anyhow::Result<Option<Reason>>,
    ) -> anyhow::Result<Self> {
        let (before, symptom) = stretch(message, |far| fails(cut.checked_sub(far)))?;
        let (after, last_symptom) = stretch(message, |far| fails(cut.checked_add(far)))?;
        Ok(Self { from: cut - before, to: cut + after + 1, symptom, messages: BTreeSet::new(), last_symptom })
    }

    /// The span that contains a crash point, or else the last one before it.
    pub(super) fn near(spans: &[Self], cut: usize) -> Option<&Self> {
        spans[..spans.partition_point(|span| span.from <= cut)].last()
    }

    /// The first and last step of the update. There is no first if the initial state already fails.
    pub(super) fn ends(&self) -> (Option<usize>, usize) {
        (self.from.checked_sub(1), self.to - 1)
    }

    pub(super) fn contains(&self, cut: usize) -> bool {
        (self.from..self.to).contains(&cut)
    }

    /// Whether the checker's message is the same at the first and the last crash point.
    pub(super) fn ends_as_it_begins(&self) -> bool {
        normalised(&self.symptom) == normalised(&self.last_symptom)
    }

    /// Whether the last step removes or renames what the first creates, as with a lock or a temporary file.
    pub(super) fn is_leftover(&self, micro: &MicroTrace) -> bool {
        let (Some(begin), end) = self.ends() else { return false };
        match (&micro.steps[begin].op, &micro.steps[end].op) {
            (Op::Create { path, .. } | Op::CreateDir { path }, Op::Rename { from, .. }) => path == from,
            (first, last) => is_removed_again(first, last),
        }
    }

    /// Whether a later state has lost both ends of an update of names. It then lacks a sync, and shows no part of the update.
    pub(super) fn is_undone_in(&self, loss: &Loss, micro: &MicroTrace) -> bool {
        let (Some(begin), end) = self.ends() else { return false };
        let is_lost =
            |step: usize| !names(&micro.steps[step].op).is_empty() && loses_all(loss, &micro.ops(step));
        loss.cut > self.to && is_lost(begin) && is_lost(end)
    }

    /// If a state just after a leftover's span has lost both of its ends, the same state at the span's last crash point.
    pub(super) fn moved_within(&self, loss: &Loss, micro: &MicroTrace) -> Option<Loss> {
        let (Some(begin), end) = self.ends() else { return None };
        let is_undone = loses_all(loss, &micro.ops(begin)) && loses_all(loss, &micro.ops(end));
        let lost = loss.lost.iter().copied().filter(|op| micro.op(*op).step < end);
        (loss.cut == self.to && is_undone && self.is_leftover(micro)).then(|| Loss {
            cut: end,
            lost: lost.collect(),
            torn: loss.torn,
        })
    }

    /// Whether this span explains a failure.
    pub(super) fn holds(&self, failure: &Failure, micro: &MicroTrace, causes: &Causes<'_>) -> bool {
        let (begin, end) = self.ends();
        let step = |op: &u32| micro.op(*op).step;
        let (cut, lost) = (failure.loss.cut, &failure.loss.lost);
        let is_other_message = !self.messages.contains(&normalised(&failure.reason));
        let loses_only_others = lost.iter().all(|op| !self.changes_object_of(step(op), causes));
        if self.is_undone_in(&failure.loss, micro) {
            return false;
        } else if cut >= self.to {
            let is_part = |op: &u32| Some(step(op)) >= begin && step(op) <= end;
            return !loses_only_others && lost.iter().all(is_part) && (cut == self.to || !is_other_message);
        }
        !is_other_message || causes.lost(&failure.loss).is_empty() || !loses_only_others
    }

    /// Whether its first or last step changes the same file or directories as this one.
    pub(super) fn changes_object_of(&self, step: usize, causes: &Causes<'_>) -> bool {
        let (begin, end) = self.ends();
        begin.into_iter().chain([end]).any(|own| causes.object(own) == causes.object(step))
    }
}

pub(super) fn loses_all(loss: &Loss, ops: &Range<u32>) -> bool {
    !ops.is_empty() && ops.clone().all(|op| loss.lost.binary_search(&op).is_ok())
}

/// Whether `last` removes the name that `first` creates.
pub(super) fn is_removed_again(first: &Op, last: &Op) -> bool {
    let (Op::Create { path, .. } | Op::CreateDir { path } | Op::Symlink { path, .. } | Op::Link { path, .. }) =
        first
    else {
        return false;
    };
    matches!(last, Op::Remove { path: removed } | Op::RemoveDir { path: removed } if removed == path)
}

/// Finds by exponential search the greatest distance at which `fails` still fails, and the message there.
fn stretch(
    message: &str,
    mut fails: impl FnMut(usize) -> anyhow::Result<Option<Reason>>,
) -> anyhow::Result<(usize, Reason)> {
    let (mut last, mut beyond) = ((0, message.to_owned()), 1);
    while let Some(message) = fails(beyond)? {
        last = (beyond, message);
        beyond *= 2;
    }
    while last.0 + 1 < beyond {
        let middle = last.0.midpoint(beyond);
        match fails(middle)? {
            Some(message) => last = (middle, message),
            None => beyond = middle,
        }
    }
    Ok(last)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crashcheck_core::profile::{Profile, Unit};
    use crashcheck_core::trace::{Ino, Step, Trace};

    /// The checker fails for a range of crash points, of which the search reached only some.
    #[test]
    fn the_bounds_of_a_failing_span_are_found_after_a_partial_search() {
        let check = |came_to: &[usize], most: usize| {
            let create = Op::Create { path: "a".to_owned(), ino: Ino(0) };
            let ops = std::iter::once(create).chain((1..100).map(|len| Op::SetLen { ino: Ino(0), len }));
            let steps = ops.map(Step::from).collect();
            let micro =
                MicroTrace::new(&Trace { steps, ..Trace::default() }, Profile::PosixStrict, Unit::Sector);
            let judge = |cut: usize| if (20..70).contains(&cut) { Err(format!("at {cut}")) } else { Ok(()) };
            let failure = |cut: &usize| {
                let loss = Loss { cut: *cut, ..Loss::default() };
                judge(*cut).err().map(|reason| Failure { loss, reason, state: *cut as u128 })
            };
            let failures: Vec<Failure> = came_to.iter().filter_map(failure).collect();
            let boundaries = came_to.iter().map(|cut| (*cut, *cut as u128)).collect();
            let mut asked = 0;
            let mut ask = |loss: &Loss| {
                asked += 1;
                Ok(Some(judge(loss.cut)))
            };
            let spans = Span::all(&micro, &boundaries, &failures.iter().collect::<Vec<_>>(), &mut ask);
            let ends = |span: &Span| (span.from, span.to, span.symptom.clone());
            let ends: Vec<_> = spans.unwrap().iter().map(ends).collect();
            assert_eq!(ends, [(20, 70, "at 20".to_owned())], "{came_to:?}");
            assert!(asked <= most, "{asked} > {most}");
        };
        check(&(0..=100).collect::<Vec<_>>(), 0);
        check(&[10, 40, 45, 60, 90], 20);
        check(&[50], 24);
    }
}
