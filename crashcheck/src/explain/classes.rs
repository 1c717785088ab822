//! Groups failing states into classes, one per cause, regardless of the checker's message.
//!
//! The smallest failures are diagnosed first (see `diagnose`). Any other failure that loses an operation with a known
//! cause joins that class. A class is then merged into another if that one's syncs prevent all of its failures. Finally
//! each sync is confirmed by a second exploration (see `confirm`). A cause that was not shown is labelled unconfirmed.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Instant;

use crate::explain::symbols::Symbols;
use crate::explore::checker::Reason;
use crate::explore::options::{Failure, Options, Tally};
pub use crate::explore::rerun::Ask;
use crate::explore::rerun::{Rerun, Reruns};
use crate::explore::search::Tears;
use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace};
use crate::trace::recording::Recording;
use crashcheck_core::profile::Profile;
use crashcheck_core::replay::{Paths, step_text};
use crashcheck_core::trace::Op;

mod answers;
mod cause;
mod class;
mod confirm;
mod diagnose;
mod enclosing;
mod names;
mod race;
mod remedy;
mod spans;
mod synced;
mod timeline;

use answers::Answers;
pub use answers::{AskAll, Checks};
pub use cause::kinds;
use cause::{Cause, Causes, Fault, Object, STORE};
pub use class::{Class, Fate, Line};
pub(crate) use class::{leaders, put_repetitions_last};
pub use confirm::UNORDERED_STORES;
use confirm::{BETWEEN_NOTES, NO_TIME, UNCLEAR, timed_out};
use diagnose::Diagnosis;
use enclosing::Enclosing;
pub(super) use names::NameNormalizer;
use spans::Span;
use timeline::{Timeline, phrases};

/// The maximum number of classes. Further failures are counted with the last one.
pub(crate) const MOST_CLASSES: usize = 24;
/// How often a diagnosis is tried, if flakes mislead it.
const MOST_ATTEMPTS: usize = 3;
/// How many failures must be traced back to a write that tears, before similar ones join its class unchecked.
const ENOUGH_TEARS: usize = 24;
/// The label of a class that only fails with a torn sector.
pub const ONLY_TORN: &str = "only where a sector can be torn";
/// How many additional checker messages a class lists.
const MOST_MESSAGES: usize = 3;

/// Removes numbers and quoted text from a message, since these differ between states.
#[must_use]
pub fn normalised(reason: &str) -> String {
    let quotes = reason.matches('"').count();
    let (mut out, mut in_number, mut quote) = (String::new(), false, 0);
    for c in reason.chars() {
        quote += usize::from(c == '"');
        if c != '"' && quote % 2 == 1 && quote < quotes {
            continue;
        }
        let is_number = c.is_ascii_digit() || (in_number && c.is_ascii_hexdigit());
        if !is_number {
            out.push(c);
        } else if !in_number {
            out.push('#');
        }
        in_number = is_number;
    }
    out
}

/// Groups failures into classes, the most important first, with a checker that takes one state at a time.
///
/// # Errors
/// If the checker cannot be run.
pub fn classify(
    recording: &Recording,
    micro: &MicroTrace,
    options: &Options,
    tally: &Tally,
    ask: &mut Ask<'_>,
) -> anyhow::Result<Vec<Class>> {
    let mut ask_all = |losses: &[Loss]| losses.iter().map_while(|loss| ask(loss).transpose()).collect();
    let checks = Checks { ask_all: &mut ask_all, reruns: &mut Reruns::default(), end: None };
    Ok(classify_with(recording, micro, options, tally, checks)?.0)
}

/// Returns the classes, the most important first, and the failures that turned out to be flakes.
///
/// # Errors
/// If the checker cannot be run.
pub fn classify_with<'f>(
    recording: &Recording,
    micro: &MicroTrace,
    options: &Options,
    tally: &'f Tally,
    checks: Checks<'_>,
) -> anyhow::Result<(Vec<Class>, Vec<&'f Failure>)> {
    if tally.failures.is_empty() || micro.steps.is_empty() {
        return Ok(Default::default());
    }
    let mut failures: Vec<&Failure> = tally.failures.iter().collect();
    // Sort, so that the result does not depend on the timing of the workers.
    failures.sort_by_key(|failure| {
        let Loss { cut, lost, torn } = &failure.loss;
        (torn.is_some(), lost.len(), *cut, lost, *torn)
    });
    let mut sorter = Sorter {
        recording,
        micro,
        options,
        answers: Answers::new(micro, tally, checks),
        journals: [Profile::Ext4, Profile::Xfs]
            .map(|profile| MicroTrace::new(&recording.trace, profile, options.unit)),
        causes: Causes::new(recording, micro),
        kinds: kinds(recording, micro),
        spans: Vec::new(),
        undoable: Vec::new(),
        enclosed: Vec::new(),
        found: Vec::new(),
    };
    sorter.find_spans(tally, &failures)?;
    while !failures.is_empty() {
        failures = sorter.take(failures)?;
        sorter.join();
        sorter.confirm()?;
    }
    let flakes = tally.failures.iter().filter(|failure| sorter.answers.is_dismissed(failure));
    Ok((sorter.classes(), flakes.collect()))
}

/// The fix for a class.
enum Fix {
    /// A sync after the steps in `ClassBuilder::after`.
    After,
    /// A sync among stores to a mapping.
    Stores(String),
    /// No sync helps.
    Other(String),
    /// The cause was not found.
    Unknown,
}

/// A class under construction.
struct ClassBuilder<'f> {
    cause: Cause,
    /// Its smallest state; `symptom` is the checker's message for it.
    state: Loss,
    symptom: Reason,
    cure: Fix,
    unconfirmed: Option<&'static str>,
    /// Its failures in the search. A class that a second exploration found may have none.
    failures: Vec<&'f Failure>,
    /// The normalized messages of the failures that were diagnosed.
    messages: BTreeSet<String>,
    /// How many further diagnoses led to it.
    diagnosed: usize,
    /// The steps after which a sync is missing, that of the smallest state first.
    after: Vec<usize>,
}

struct Sorter<'s, 'f, 'c> {
    recording: &'s Recording,
    micro: &'s MicroTrace,
    options: &'s Options,
    answers: Answers<'s, 'c>,
    /// The recording split under the strictest profiles, the strictest first.
    journals: [MicroTrace; 2],
    causes: Causes<'s>,
    kinds: Vec<u32>,
    spans: Vec<Span>,
    /// The spans whose other steps pass without the first.
    undoable: Vec<Enclosing>,
    /// The spans that were found within others.
    enclosed: Vec<Span>,
    found: Vec<ClassBuilder<'f>>,
}

impl<'f> Sorter<'_, 'f, '_> {
    /// Finds the non-atomic updates. A span must not rest on a flake, so its first state is run again.
    fn find_spans(&mut self, tally: &Tally, failures: &[&Failure]) -> anyhow::Result<()> {
        for _ in 0..MOST_ATTEMPTS {
            let mut failures = failures.to_vec();
            failures.retain(|failure| !self.answers.is_dismissed(failure));
            let mut spans =
                Span::all(self.micro, &tally.boundaries, &failures, &mut |loss| self.answers.ask(loss))?;
            let (count, mut checked) = (spans.len(), BTreeSet::new());
            for span in std::mem::take(&mut spans) {
                // A program repeats its updates, so one span of each name and message is enough.
                let key = (self.causes.between(span.ends()), normalised(&span.symptom));
                let first = Loss { cut: span.from, ..Loss::default() };
                if checked.contains(&key) || self.answers.settle(&first, &span.symptom)? != Rerun::Flake {
                    checked.insert(key);
                    spans.push(span);
                }
            }
            self.spans = spans;
            if self.spans.len() == count {
                break;
            }
        }
        let moved: Vec<Failure> = failures.iter().filter_map(|failure| self.moved_within(failure)).collect();
        let failures: Vec<&Failure> = failures.iter().copied().chain(&moved).collect();
        for span in &self.spans {
            let mut ask = |loss: &Loss| self.answers.ask(loss);
            self.undoable.extend(Enclosing::by_experiment(span, &failures, self.micro, &mut ask)?);
        }
        Ok(())
    }

    /// Assigns failures to classes. To leave time for confirming them, no diagnosis starts after a third of the
    /// remaining time. Returns the failures that were postponed, for that reason or until merging makes space for a class.
    fn take(&mut self, failures: Vec<&'f Failure>) -> anyhow::Result<Vec<&'f Failure>> {
        let now = Instant::now();
        let pause = self.answers.end().map(|end| now + end.saturating_duration_since(now) / 3);
        let mut postponed = Vec::new();
        let was_full = self.found.len() >= MOST_CLASSES;
        for (turn, failure) in failures.into_iter().enumerate() {
            let is_paused =
                turn > 0 && pause.is_some_and(|pause| Instant::now() >= pause) && !self.answers.is_late();
            let has_filled_up = !was_full && self.found.len() >= MOST_CLASSES;
            if (is_paused || has_filled_up) && self.known(failure).is_none() {
                postponed.push(failure);
                continue;
            }
            let class = self.class_of(failure)?;
            if !self.answers.is_dismissed(failure) {
                let at = class.unwrap_or_else(|| self.found.len().saturating_sub(1));
                self.found.get_mut(at).into_iter().for_each(|found| found.failures.push(failure));
            }
        }
        Ok(postponed)
    }

    /// The class that a failure fits without an experiment.
    fn known(&self, failure: &Failure) -> Option<usize> {
        let message = normalised(&failure.reason);
        // A write that is known to tear with this message explains a state that keeps part of it.
        let parts: Vec<Cause> =
            self.causes.partial(&failure.loss).into_iter().map(|step| self.causes.part(step)).collect();
        let torn = self.found.iter().position(|found| {
            let is_alike = found.messages.contains(&message) || self.answers.is_late();
            matches!(found.cure, Fix::Other(_)) && parts.contains(&found.cause) && is_alike
        });
        let candidates = self.candidates(failure);
        let named = (0..self.found.len()).filter(|at| candidates.contains(&self.found[*at].cause));
        // If several classes fit, prefer one with the same message.
        let named = named.min_by_key(|at| normalised(&self.found[*at].symptom) != message);
        // Other parts of the same write may be harmless until a later write, which a sync would order after them.
        let is_sure = |at: &usize| {
            named.is_some() || self.found[*at].diagnosed >= ENOUGH_TEARS || self.answers.is_late()
        };
        torn.filter(is_sure).or(named)
    }

    /// The class of a failure, which is created if necessary. Returns `None` for a flake, or if there are too many.
    fn class_of(&mut self, failure: &Failure) -> anyhow::Result<Option<usize>> {
        if self.answers.is_dismissed(failure) {
            return Ok(None);
        }
        let moved = self.moved_within(failure);
        let failure = moved.as_ref().unwrap_or(failure);
        let known = self.known(failure);
        if known.is_some() || self.found.len() >= MOST_CLASSES {
            return Ok(known);
        }
        let Some(update) = self.enclosing(failure) else { return self.class_by_experiment(failure) };
        let rest = Failure { loss: update.remove_from(&failure.loss), ..failure.clone() };
        let spans = std::mem::take(&mut self.spans);
        self.answers.enclosing = Some(update);
        let class = self.class_by_experiment(&rest);
        self.answers.enclosing = None;
        self.spans = spans;
        class
    }

    fn class_by_experiment(&mut self, failure: &Failure) -> anyhow::Result<Option<usize>> {
        for _ in 0..MOST_ATTEMPTS {
            let (diagnosis, simplest) = self.diagnose(failure)?;
            if let (Diagnosis::Span(span), Some(_)) = (&diagnosis, &self.answers.enclosing) {
                self.enclosed.push(span.clone());
            }
            let cause = self.cause(&diagnosis, &simplest.loss);
            // The diagnosis may have led to a known cause.
            if let Some(at) = self.found.iter().position(|known| known.cause == cause) {
                self.found[at].messages.insert(normalised(&failure.reason));
                self.found[at].diagnosed += 1;
                return Ok(Some(at));
            }
            let rerun = self.answers.settle(&simplest.loss, &simplest.reason)?;
            if rerun != Rerun::Flake {
                let mut found = self.found(cause, diagnosis, simplest)?;
                found.messages.insert(normalised(&failure.reason));
                found.unconfirmed = found.unconfirmed.or((rerun == Rerun::Untried).then_some(NO_TIME));
                self.found.push(found);
                return Ok(Some(self.found.len() - 1));
            }
            if self.answers.settle(&failure.loss, &failure.reason)? == Rerun::Flake {
                return Ok(None);
            }
        }
        let cause = self.cause(&Diagnosis::Unknown, &failure.loss);
        if self.found.iter().all(|known| known.cause != cause) {
            let found = self.found(cause.clone(), Diagnosis::Unknown, failure.clone())?;
            self.found.push(found);
        }
        Ok(self.found.iter().position(|known| known.cause == cause))
    }

    /// The non-atomic update that explains a failure, if any.
    fn span(&self, failure: &Failure) -> Option<&Span> {
        let near = Span::near(&self.spans, failure.loss.cut);
        near.filter(|span| span.holds(failure, self.micro, &self.causes))
    }

    /// The search reports a state once, so one that can occur within a span may be reported just after it.
    fn moved_within(&self, failure: &Failure) -> Option<Failure> {
        let loss = Span::near(&self.spans, failure.loss.cut)?.moved_within(&failure.loss, self.micro)?;
        Some(Failure { loss, ..failure.clone() })
    }

    /// The non-atomic update within which a failure occurs, if it is not the cause.
    fn enclosing(&self, failure: &Failure) -> Option<Enclosing> {
        let span =
            Span::near(&self.spans, failure.loss.cut).filter(|span| span.contains(failure.loss.cut))?;
        let by_message = Enclosing::by_message(span, failure, self.micro, &self.causes);
        by_message.or_else(|| self.undoable.iter().find(|update| update.is_undone_in(&failure.loss)).cloned())
    }

    /// The candidate causes of a failure.
    fn candidates(&self, failure: &Failure) -> Vec<Cause> {
        let enclosing = self.enclosing(failure);
        let span = match enclosing {
            Some(_) => self.enclosed.iter().find(|span| span.contains(failure.loss.cut)),
            None => self.span(failure),
        };
        if let Some(span) = span {
            return vec![self.causes.between(span.ends())];
        }
        let rest = enclosing.map(|update| update.remove_from(&failure.loss));
        let lost = self.causes.lost(rest.as_ref().unwrap_or(&failure.loss));
        if lost.is_empty() {
            let part = self.causes.part(failure.loss.cut - 1);
            let torn = failure.loss.torn.map(|_| self.torn(part.clone()));
            return torn.into_iter().chain([part]).collect();
        }
        lost.iter().map(|lost| Cause::Unsynced(lost.change.action)).collect()
    }

    /// A cause that needs a torn unit.
    fn torn(&self, cause: Cause) -> Cause {
        if self.options.reach.tears == Tears::Apart { Cause::Torn(Box::new(cause)) } else { cause }
    }

    /// The cause that a state shows.
    fn cause(&self, diagnosis: &Diagnosis, state: &Loss) -> Cause {
        let cause = match diagnosis {
            Diagnosis::Sync(after) => return self.causes.after(*after),
            Diagnosis::Span(span) => return self.causes.between(span.ends()),
            Diagnosis::Part => self.causes.part(state.cut - 1),
            Diagnosis::Notes | Diagnosis::Unknown => Cause::Unknown,
        };
        if state.torn.is_some() { self.torn(cause) } else { cause }
    }

    /// A new class.
    fn found(
        &mut self,
        cause: Cause,
        diagnosis: Diagnosis,
        simplest: Failure,
    ) -> anyhow::Result<ClassBuilder<'f>> {
        let (mut state, mut symptom, mut after) = (simplest.loss, simplest.reason, Vec::new());
        let messages = BTreeSet::from([normalised(&symptom)]);
        let mut doubt = None;
        let cure = match diagnosis {
            Diagnosis::Sync(step) => {
                (state, symptom) = self.likely(state, symptom)?;
                after.push(step);
                Fix::After
            }
            Diagnosis::Span(span) => {
                (state, symptom) = (Loss { cut: span.from, ..Loss::default() }, span.symptom.clone());
                doubt = self.doubt(&state)?.or(self.doubt(&Loss { cut: span.to - 1, ..Loss::default() })?);
                self.order(&span, &mut doubt)?
            }
            Diagnosis::Part => self.whole(state.cut - 1),
            Diagnosis::Notes => {
                doubt = Some(BETWEEN_NOTES);
                Fix::Unknown
            }
            Diagnosis::Unknown => Fix::Unknown,
        };
        let unconfirmed = match cure {
            Fix::Other(_) => None,
            Fix::Stores(_) => Some(UNORDERED_STORES),
            Fix::Unknown if !self.answers.is_late() => Some(UNCLEAR),
            // `confirm` clears this for a sync.
            Fix::After | Fix::Unknown => Some(NO_TIME),
        };
        let unconfirmed = timed_out(&symptom).or(doubt).or(unconfirmed);
        Ok(ClassBuilder {
            cause,
            state: self.answers.actual(&state),
            symptom,
            cure,
            unconfirmed,
            failures: Vec::new(),
            messages,
            diagnosed: 0,
            after,
        })
    }

    /// Why the checker's result for a state is no evidence, if so.
    fn doubt(&mut self, state: &Loss) -> anyhow::Result<Option<&'static str>> {
        Ok(match self.answers.ask(state)? {
            None => Some(NO_TIME),
            Some(result) => result.err().and_then(|reason| timed_out(&reason)),
        })
    }

    /// Widens a state to one that as many journaling file systems as possible can produce, if that fails too.
    fn likely(&mut self, mut state: Loss, mut symptom: Reason) -> anyhow::Result<(Loss, Reason)> {
        let mut allowing: Option<&MicroTrace> = None;
        for journal in &self.journals {
            let least = self.micro.translate(&state, journal);
            let wider = least.and_then(|least| CrashPoint::at(journal, state.cut).losing(least.lost));
            let wider = wider.and_then(|wider| journal.translate(&wider, self.micro));
            let is_allowed = |wider: &Loss| {
                let allows = |other: &MicroTrace| {
                    self.micro.translate(wider, other).is_some_and(|wider| other.allows(&wider))
                };
                self.micro.allows(wider) && allowing.is_none_or(allows)
            };
            let Some(wider) = wider.filter(is_allowed) else { continue };
            if wider != state {
                let Some(Err(reason)) = self.answers.ask(&wider)? else { continue };
                if timed_out(&reason).is_some() {
                    continue;
                }
                (state, symptom) = (wider, reason);
            }
            allowing = Some(journal);
        }
        Ok((state, symptom))
    }

    /// The fix for an update that spans several steps. Sets `doubt` if an experiment gives no result.
    fn order(&mut self, span: &Span, doubt: &mut Option<&'static str>) -> anyhow::Result<Fix> {
        let (begin, end) = span.ends();
        let last = self.step_label(end);
        if self.recording.call(end) == STORE {
            let before = begin.filter(|begin| self.recording.call(*begin) == STORE);
            let before =
                before.map_or(String::new(), |begin| format!(", before those of {}", self.step_label(begin)));
            return Ok(Fix::Stores(format!("{} after the stores of {last}{before}", self.causes.sync(end))));
        }
        let Some(begin) = begin else {
            return Ok(Fix::Other(format!("what was there before fails the checker until {last}")));
        };
        let first = self.step_label(begin);
        if matches!(self.micro.steps[begin].op, Op::Mark(_)) {
            return Ok(Fix::Other(format!("{last} must come before {first}, and be synced")));
        }
        if matches!(self.micro.steps[end].op, Op::Mark(_)) {
            return Ok(Fix::Other(format!(
                "the checker rejects {first} until {last}: announce the operation first, or accept it unacknowledged"
            )));
        }
        // If the state with only the first step undone passes, the steps are just in the wrong order.
        let other = CrashPoint::at(self.micro, span.to).losing(self.micro.ops(begin));
        let other = other.filter(|loss| {
            !self.causes.begins(begin, end) && loss.lost.iter().copied().eq(self.micro.ops(begin))
        });
        let mut is_order = false;
        if let Some(other) = other {
            is_order = self.answers.ask(&other)? == Some(Ok(()));
            *doubt = doubt.or(self.doubt(&other)?);
        }
        Ok(Fix::Other(match is_order {
            true => format!("{last} must come before {first}, with a sync between them"),
            false => {
                let remedy = remedy::for_update(self.micro, begin..=end);
                format!("the update from {first} to {last} is not atomic: {remedy}")
            }
        }))
    }

    /// The fix for a step that is partly lost.
    fn whole(&self, step: usize) -> Fix {
        let label = self.step_label(step);
        if self.recording.call(step) == STORE {
            return Fix::Stores(format!(
                "{} between the stores that are seen together in {label}",
                self.causes.sync(step)
            ));
        }
        let is_write = matches!(self.causes.object(step), Some(Object::File(_)));
        let how = if is_write { "can tear, even if a sync follows at once" } else { "is not atomic" };
        Fix::Other(format!("{label} {how}: {}", remedy::for_update(self.micro, step..=step)))
    }

    fn step_label(&self, step: usize) -> String {
        format!("step {step} ({})", phrases(self.recording, [step]).concat())
    }

    /// Adds the place at which a class needs its sync to prevent a state, unless a known place does that.
    fn place(&mut self, at: usize, state: &Loss) {
        let (found, lost) = (&mut self.found[at], self.causes.lost(state));
        let own = lost.iter().find(|lost| Cause::Unsynced(lost.change.action) == found.cause);
        if matches!(found.cure, Fix::After)
            && !found.after.iter().rev().any(|after| self.causes.saves(*after, &lost))
        {
            found.after.extend(own.map(|own| self.causes.latest(own)));
        }
    }

    /// Finds the fewest syncs for each cause, then merges each class into one whose syncs prevent all of its failures.
    fn join(&mut self) {
        for at in 0..self.found.len() {
            self.found[at].failures.clone().into_iter().for_each(|failure| self.place(at, &failure.loss));
        }
        let mut at = 0;
        while at < self.found.len() {
            let found = &self.found[at];
            // A confirmed sync stays, because other confirmations may have relied on it.
            let is_open =
                matches!(found.cure, Fix::After) && found.unconfirmed.is_some() && !found.failures.is_empty();
            let is_part = |other: &ClassBuilder<'_>| {
                let mut losses = found.failures.iter().map(|failure| self.causes.lost(&failure.loss));
                losses.all(|lost| other.after.iter().any(|after| self.causes.saves(*after, &lost)))
            };
            let whole =
                (0..self.found.len()).find(|other| is_open && *other != at && is_part(&self.found[*other]));
            let Some(whole) = whole else {
                at += 1;
                continue;
            };
            let failures = std::mem::take(&mut self.found[at].failures);
            self.found[whole].failures.extend(failures);
            self.found.remove(at);
        }
    }

    fn classes(&self) -> Vec<Class> {
        let symbols = Symbols::new(self.recording);
        let mut classes: Vec<Class> = self.found.iter().map(|found| self.class(found, &symbols)).collect();
        for profile in Profile::ALL {
            let micro = MicroTrace::new(&self.recording.trace, profile, self.options.unit);
            for class in &mut classes {
                let state = self.micro.translate(&class.state, &micro).filter(|state| micro.allows(state));
                class.profiles.extend(state.is_some().then(|| profile.name()));
                // State IDs always use the numbering of posix-strict, which allows the most states.
                if let Some(state) = state.filter(|_| profile == Profile::PosixStrict) {
                    class.id = state.to_string();
                }
            }
        }
        for class in classes.iter_mut().filter(|class| class.profiles.contains(&Profile::Ext4.name())) {
            let is_race = class.has_cause() && race::overtakes_writeback(self.micro, &class.state);
            class.narrow_race = is_race.then_some(race::RENAME_RACE);
        }
        classes.sort_by_key(|class| {
            (
                class.only_torn,
                !class.has_cause(),
                !class.confirmed,
                Reverse((class.profiles.len(), class.states)),
            )
        });
        classes
    }

    fn class(&self, found: &ClassBuilder<'_>, symbols: &Symbols<'_>) -> Class {
        let story = Timeline::new(self.recording, self.micro, &found.state);
        let (lost, survived) = story.losses();
        let (missing_sync, instead) = match &found.cure {
            Fix::Stores(sync) => (Some(sync.clone()), None),
            Fix::Other(instead) => (None, Some(instead.clone())),
            Fix::Unknown => (None, None),
            Fix::After => {
                let after = found.after[0];
                (Some(format!("{} after {}", self.causes.sync(after), self.step_label(after))), None)
            }
        };
        let is_apart = |state: &Loss| state.torn.is_some() && self.options.reach.tears == Tears::Apart;
        let only_torn = is_apart(&found.state);
        let counts =
            |failure: &&&Failure| is_apart(&failure.loss) == only_torn && !self.answers.is_dismissed(failure);
        let failures = || found.failures.iter().filter(counts);
        let mut messages = vec![normalised(&found.symptom)];
        let mut also = Vec::new();
        for failure in failures() {
            let message = normalised(&failure.reason);
            if also.len() < MOST_MESSAGES && !messages.contains(&message) {
                also.push(failure.reason.clone());
                messages.push(message);
            }
        }
        let last = found.state.cut.checked_sub(1).filter(|_| instead.is_some());
        let step = found.after.first().copied().or(last);
        let faulty_step =
            step.or(found.state.cut.checked_sub(1)).filter(|_| !matches!(found.cure, Fix::Unknown));
        Class {
            fault: faulty_step.and_then(|step| Fault::at(self.recording, step, missing_sync.is_some())),
            id: String::new(),
            symptom: found.symptom.clone(),
            also,
            cause: self.causes.text(&found.cause),
            missing_sync,
            instead,
            confirmed: found.unconfirmed.is_none(),
            unconfirmed: found.unconfirmed,
            narrow_race: None,
            behind_others: found.failures.is_empty(),
            only_torn,
            call_site: step.and_then(|step| symbols.place(step)),
            after: found.after.clone(),
            profiles: Vec::new(),
            states: failures().count().max(1) as u64,
            lost,
            survived,
            timeline: story.timeline(symbols),
            state: found.state.clone(),
        }
    }
}

/// Describes the steps that a state lost.
pub(crate) fn lost(recording: &Recording, micro: &MicroTrace, state: &Loss) -> Vec<String> {
    Timeline::new(recording, micro, state).losses().0
}

/// Describes a step for the listing of a recording, with its system call.
#[must_use]
pub fn words(recording: &Recording, op: &Op, at: usize, paths: &Paths) -> String {
    let step = &recording.trace.steps[at];
    match op {
        Op::Mark(n) => format!("{} {}", recording.call(at), recording.notes[*n as usize].text()),
        _ => match recording.call(at) {
            "" => step_text(step, paths),
            call => format!("{call}: {}", step_text(step, paths)),
        },
    }
}
