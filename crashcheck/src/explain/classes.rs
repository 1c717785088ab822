//! Groups failing states into classes, one per cause, regardless of the checker's message.
//!
//! The smallest failures are minimized first, and what each still loses identifies its cause. Any other failure that
//! loses an operation with a known cause joins that class. A failure that loses nothing, or only part of the last step,
//! is due to a non-atomic update. Finally, a class is merged into another if that one's syncs prevent all of its
//! failures.

use std::cmp::Reverse;

use serde::Serialize;

use crate::escape;
use crate::explain::symbols::Symbols;
use crate::explore::checker::Reason;
use crate::explore::options::{Failure, Options, Tally};
use crate::explore::search::Tears;
use crate::explore::worker::Answer;
use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace};
use crate::trace::recording::Recording;
use crashcheck_core::minimise::ddmin;
use crashcheck_core::profile::Profile;
use crashcheck_core::replay::{Paths, step_text};
use crashcheck_core::trace::Op;

mod cause;
mod names;
mod spans;
mod timeline;

pub use cause::kinds;
use cause::{Causes, STORE};
use spans::Span;
use timeline::{Timeline, words_of};

/// The maximum number of classes. Further failures are counted with the last one.
const MOST_CLASSES: usize = 24;
/// The maximum number of checker runs to minimize one state.
const MOST_MINIMISING_RUNS: usize = 200;
/// The advice for a non-atomic update.
const NOT_ATOMIC: &str =
    "is not atomic: write a temporary file and rename it, or make the reader detect a partial update";
/// The label of a class that only fails with a torn sector.
pub const ONLY_TORN: &str = "only where a sector can be torn";
/// How many additional checker messages a class lists.
const MOST_MESSAGES: usize = 3;

/// Failing states that have the same cause.
#[derive(Clone, Debug, Serialize)]
pub struct Class {
    /// The ID of its smallest state, for `replay`.
    pub id: String,
    /// The checker's message for that state.
    pub symptom: String,
    /// Some different messages for other states of the class.
    pub also: Vec<String>,
    /// The cause, normalized so that it is the same in every recording.
    pub cause: String,
    /// The sync that rules out every failure of the class.
    pub missing_sync: Option<String>,
    /// What to change if no sync helps.
    pub instead: Option<String>,
    /// Whether it needs a torn sector, and so does not count towards the verdict.
    pub only_torn: bool,
    /// The call site after which the sync belongs. If no sync helps, that of the last call before the crash.
    pub call_site: Option<String>,
    /// The steps after which a sync is missing, starting with the one in the smallest state. Empty if the sync belongs
    /// between two stores that were recorded as one step.
    pub after: Vec<usize>,
    /// The profiles under which a crash can leave its smallest state.
    pub profiles: Vec<&'static str>,
    /// How many failures belong to it.
    pub states: u64,
    /// The steps that the smallest state lost.
    pub lost: Vec<String>,
    /// Later steps that survived.
    pub survived: Vec<String>,
    /// The steps around the crash.
    pub timeline: Vec<Line>,
    /// The smallest state.
    #[serde(skip)]
    pub state: Loss,
}

impl Class {
    /// A copy with every text escaped for display on one line.
    #[must_use]
    pub fn shown(&self) -> Self {
        let mut class = self.clone();
        let Self { symptom, also, cause, missing_sync, instead, call_site, lost, survived, timeline, .. } =
            &mut class;
        let lines = timeline.iter_mut().flat_map(|line| {
            let texts = [&mut line.about, &mut line.call, &mut line.task, &mut line.text];
            texts.into_iter().chain(&mut line.site).chain(&mut line.stack)
        });
        let texts = [symptom, cause].into_iter().chain(missing_sync).chain(instead).chain(call_site);
        for text in texts.chain(also).chain(lost).chain(survived).chain(lines) {
            *text = escape::word(text).into_owned();
        }
        class
    }

    /// The suggested fix.
    #[must_use]
    pub fn cure(&self) -> String {
        match (&self.missing_sync, &self.instead) {
            (Some(sync), _) => format!("missing: {sync}"),
            (None, instead) => format!("no sync helps: {}", instead.as_deref().unwrap_or_default()),
        }
    }
}

/// A line of a timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Line {
    /// The step.
    pub step: usize,
    /// Whether it survived the crash.
    pub fate: Fate,
    /// The affected file, or the directory whose entries change.
    pub about: String,
    /// The call.
    pub call: String,
    /// The process and thread.
    pub task: String,
    /// A description of the operation.
    pub text: String,
    /// The call site, if known.
    pub site: Option<String>,
    /// The stack there, the innermost function first.
    pub stack: Vec<String>,
}

/// What a crash did to a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Fate {
    /// A sync made it durable.
    Durable,
    /// It survived, but was not synced.
    Kept,
    /// Part of it survived.
    Partly,
    /// It was lost.
    Lost,
    /// It is a sync.
    Sync,
    /// It is an acknowledgement.
    Ack,
    /// It is an announcement.
    Begin,
    /// It comes after the crash.
    After,
}

impl Fate {
    /// Its name in JSON.
    #[must_use]
    pub fn word(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// Runs the checker on a state. Returns `None` when time has run out.
pub type Ask<'a> = dyn FnMut(&Loss) -> Answer + 'a;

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

/// Groups failures into classes, the most important first.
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
    if tally.failures.is_empty() || micro.steps.is_empty() {
        return Ok(Vec::new());
    }
    let mut failures: Vec<&Failure> = tally.failures.iter().collect();
    // Sort, so that the result does not depend on the timing of the workers.
    failures.sort_by_key(|failure| {
        let Loss { cut, lost, torn } = &failure.loss;
        (torn.is_some(), lost.len(), *cut, lost, *torn)
    });
    let spans = Span::all(micro, &tally.boundaries, &failures, ask)?;
    let causes = Causes::new(recording, micro);
    let journals =
        [Profile::Ext4, Profile::Xfs].map(|profile| MicroTrace::new(&recording.trace, profile, options.unit));
    let mut sorter = Sorter { recording, micro, options, ask, journals, causes, spans, found: Vec::new() };
    for failure in failures {
        sorter.take(failure)?;
    }
    sorter.join();
    Ok(sorter.classes())
}

/// The fix for a cause that is not a sync missing after a step.
enum Cure {
    Sync(String),
    Other(String),
}

/// A class under construction.
struct Found<'f> {
    /// Its name, which is the same in every recording.
    name: String,
    /// Its smallest state; `symptom` is the checker's message for it.
    state: Loss,
    symptom: Reason,
    cure: Option<Cure>,
    failures: Vec<&'f Failure>,
    /// The steps after which a sync is missing, that of the smallest state first.
    after: Vec<usize>,
}

struct Sorter<'s, 'f, 'a> {
    recording: &'s Recording,
    micro: &'s MicroTrace,
    options: &'s Options,
    ask: &'s mut Ask<'a>,
    /// The recording split under the strictest profiles, the strictest first.
    journals: [MicroTrace; 2],
    causes: Causes<'s>,
    spans: Vec<Span>,
    found: Vec<Found<'f>>,
}

impl<'f> Sorter<'_, 'f, '_> {
    /// Assigns a failure to a class.
    fn take(&mut self, failure: &'f Failure) -> anyhow::Result<()> {
        let names = self.names(failure);
        let is_full = self.found.len() >= MOST_CLASSES;
        // If several classes fit, prefer one with the same message.
        let message = normalised(&failure.reason);
        let known = (0..self.found.len()).filter(|at| names.contains(&self.found[*at].name));
        let known = known.min_by_key(|at| normalised(&self.found[*at].symptom) != message);
        if let Some(at) = known.or_else(|| is_full.then(|| self.found.len() - 1)) {
            self.found[at].failures.push(failure);
            return Ok(());
        }
        let found = self.explain(failure)?;
        // Minimizing may have reduced it to a known cause.
        match self.found.iter_mut().find(|known| known.name == found.name) {
            Some(known) => known.failures.push(failure),
            None => self.found.push(found),
        }
        Ok(())
    }

    /// The non-atomic update that explains a failure, if any.
    fn span(&self, failure: &Failure) -> Option<&Span> {
        let near = Span::near(&self.spans, failure.loss.cut);
        near.filter(|span| span.holds(failure, self.micro, &self.causes))
    }

    /// The candidate causes of a failure.
    fn names(&self, failure: &Failure) -> Vec<String> {
        if let Some(span) = self.span(failure) {
            return vec![self.causes.between(span.ends())];
        }
        let lost = self.causes.lost(&failure.loss);
        if lost.is_empty() {
            let part = self.causes.part(failure.loss.cut - 1);
            let torn = failure.loss.torn.map(|_| self.torn(&part));
            return torn.into_iter().chain([part]).collect();
        }
        lost.iter().map(|lost| self.causes.name(lost.change.cause).to_owned()).collect()
    }

    /// The name of a cause that needs a torn unit.
    fn torn(&self, name: &str) -> String {
        match self.options.reach.tears {
            Tears::Apart => format!("{name}, {ONLY_TORN}"),
            Tears::None | Tears::Count => name.to_owned(),
        }
    }

    /// Minimizes a failure and names its cause.
    fn explain(&mut self, failure: &'f Failure) -> anyhow::Result<Found<'f>> {
        let micro = self.micro;
        let span = self.span(failure).cloned();
        let (mut state, mut symptom) = match &span {
            Some(span) => (Loss { cut: span.from, ..Loss::default() }, span.symptom.clone()),
            None => self.smallest(failure)?,
        };
        // The span may be unknown because a resumed search skipped it.
        let is_whole = state.lost.is_empty();
        let span = span.or_else(|| is_whole.then(|| Span::at(micro, state.cut, &symptom)));
        let lost = self.causes.lost(&state);
        let (name, cure) = match (&span, lost.first()) {
            (Some(span), _) => (self.causes.between(span.ends()), Some(self.order(span)?)),
            (None, Some(lost)) => {
                let name = self.causes.name(lost.change.cause).to_owned();
                (state, symptom) = self.likely(state, symptom)?;
                (name, None)
            }
            (None, None) => {
                let part = self.causes.part(state.cut - 1);
                let name = if state.torn.is_some() { self.torn(&part) } else { part };
                (name, Some(self.whole(state.cut - 1)))
            }
        };
        Ok(Found { name, state, symptom, cure, failures: vec![failure], after: Vec::new() })
    }

    /// Minimizes what a failing state loses, at the same crash point. Returns the state and the checker's message.
    fn smallest(&mut self, failure: &Failure) -> anyhow::Result<(Loss, Reason)> {
        let cut = failure.loss.cut;
        // If the checker fails here even with nothing lost, a smaller state must fail with the same message.
        let is_within = Span::near(&self.spans, cut).is_some_and(|span| cut < span.to);
        let message = is_within.then(|| normalised(&failure.reason));
        let point = CrashPoint::at(self.micro, cut);
        let mut smallest = (failure.loss.clone(), failure.reason.clone());
        let (mut asked, mut broken) = (0, None);
        let mut fails = |lost: &[u32]| {
            let Some(mut loss) = point.losing(lost.iter().copied()) else { return false };
            loss.torn = failure.loss.torn.filter(|torn| lost.contains(&torn.op));
            asked += 1;
            if asked > MOST_MINIMISING_RUNS || broken.is_some() {
                return false;
            }
            match (self.ask)(&loss) {
                Ok(Some(Err(reason)))
                    if message.as_ref().is_none_or(|message| *message == normalised(&reason)) =>
                {
                    smallest = (loss, reason);
                    true
                }
                Ok(_) => false,
                Err(e) => {
                    broken = Some(e);
                    false
                }
            }
        };
        if !failure.loss.lost.is_empty() {
            ddmin(&failure.loss.lost, &mut fails);
        }
        broken.map_or(Ok(smallest), Err)
    }

    /// Widens a state to one that a journaling file system can produce, if that fails too.
    fn likely(&mut self, state: Loss, symptom: Reason) -> anyhow::Result<(Loss, Reason)> {
        for journal in &self.journals {
            let least = self.micro.translate(&state, journal);
            let wider = least.and_then(|least| CrashPoint::at(journal, state.cut).losing(least.lost));
            let wider = wider.and_then(|wider| journal.translate(&wider, self.micro));
            let Some(wider) = wider.filter(|wider| self.micro.allows(wider)) else { continue };
            if wider == state {
                break;
            }
            if let Some(Err(reason)) = (self.ask)(&wider)? {
                return Ok((wider, reason));
            }
        }
        Ok((state, symptom))
    }

    /// The fix for an update that spans several steps.
    fn order(&mut self, span: &Span) -> anyhow::Result<Cure> {
        let (begin, end) = span.ends();
        let last = self.step_label(end);
        if self.recording.call(end) == STORE {
            let before = begin.filter(|begin| self.recording.call(*begin) == STORE);
            let before =
                before.map_or(String::new(), |begin| format!(", before those of {}", self.step_label(begin)));
            return Ok(Cure::Sync(format!("{} after the stores of {last}{before}", self.sync(end))));
        }
        let Some(begin) = begin else {
            return Ok(Cure::Other(format!("what was there before fails the checker until {last}")));
        };
        let first = self.step_label(begin);
        if matches!(self.micro.steps[begin].op, Op::Mark(_)) {
            return Ok(Cure::Other(format!("{last} must come before {first}, and be synced")));
        }
        // If the state with only the first step undone passes, the steps are just in the wrong order.
        let other = CrashPoint::at(self.micro, span.to).losing(self.micro.ops(begin));
        let other = other.filter(|loss| {
            !self.causes.begins(begin, end) && loss.lost.iter().copied().eq(self.micro.ops(begin))
        });
        let answer = other.map_or(Ok(None), |other| (self.ask)(&other))?;
        let is_order = answer.is_some_and(|outcome| outcome.is_ok());
        Ok(Cure::Other(match is_order {
            true => format!("{last} must come before {first}, with a sync between them"),
            false => format!("the update from {first} to {last} {NOT_ATOMIC}"),
        }))
    }

    /// The fix for a step that is partly lost.
    fn whole(&self, step: usize) -> Cure {
        let label = self.step_label(step);
        if self.recording.call(step) == STORE {
            return Cure::Sync(format!(
                "{} between the stores that are seen together in {label}",
                self.sync(step)
            ));
        }
        Cure::Other(format!("{label} {NOT_ATOMIC}"))
    }

    fn step_label(&self, step: usize) -> String {
        format!("step {step} ({})", words_of(self.recording, [step]).concat())
    }

    /// The sync of what a step changes.
    fn sync(&self, step: usize) -> String {
        self.causes.sync(step, &self.recording.trace, self.recording.call(step))
    }

    /// Finds the fewest syncs for each cause, then merges each class into one whose syncs prevent all of its failures.
    fn join(&mut self) {
        for found in self.found.iter_mut().filter(|found| found.cure.is_none()) {
            let losses =
                std::iter::once(&found.state).chain(found.failures.iter().map(|failure| &failure.loss));
            for lost in losses.map(|loss| self.causes.lost(loss)) {
                let own = lost.iter().find(|lost| self.causes.name(lost.change.cause) == found.name);
                if !found.after.iter().rev().any(|after| self.causes.saves(*after, &lost)) {
                    found.after.extend(own.map(|own| self.causes.latest(own)));
                }
            }
        }
        let mut at = 0;
        while at < self.found.len() {
            let is_part = |other: &Found<'_>| {
                let mut losses =
                    self.found[at].failures.iter().map(|failure| self.causes.lost(&failure.loss));
                losses.all(|lost| other.after.iter().any(|after| self.causes.saves(*after, &lost)))
            };
            let whole = (0..self.found.len()).find(|other| *other != at && is_part(&self.found[*other]));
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
        classes.sort_by_key(|class| (class.only_torn, Reverse((class.profiles.len(), class.states))));
        classes
    }

    fn class(&self, found: &Found<'_>, symbols: &Symbols<'_>) -> Class {
        let story = Timeline::new(self.recording, self.micro, &found.state);
        let (lost, survived) = story.losses();
        let (missing_sync, instead) = match &found.cure {
            Some(Cure::Sync(sync)) => (Some(sync.clone()), None),
            Some(Cure::Other(instead)) => (None, Some(instead.clone())),
            None => {
                let after = found.after[0];
                (Some(format!("{} after {}", self.sync(after), self.step_label(after))), None)
            }
        };
        let is_apart = |state: &Loss| state.torn.is_some() && self.options.reach.tears == Tears::Apart;
        let only_torn = is_apart(&found.state);
        let failures = || found.failures.iter().filter(|failure| is_apart(&failure.loss) == only_torn);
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
        Class {
            id: String::new(),
            symptom: found.symptom.clone(),
            also,
            cause: found.name.clone(),
            missing_sync,
            instead,
            only_torn,
            call_site: step.and_then(|step| symbols.place(step)),
            after: found.after.clone(),
            profiles: Vec::new(),
            states: failures().count() as u64,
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

/// Describes a step, with its system call.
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
