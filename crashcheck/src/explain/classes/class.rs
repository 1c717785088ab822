//! A class of failures as the reports present it.

use std::collections::HashMap;

use serde::Serialize;

use super::cause::Fault;
use super::confirm::UNCLEAR;
use crate::escape;
use crate::trace::crash_states::Loss;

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
    /// The sync that rules out every failure of the class. It is only a suspicion unless `confirmed` is set.
    pub missing_sync: Option<String>,
    /// What to change if no sync helps.
    pub instead: Option<String>,
    /// Whether the cause was shown by experiment.
    pub confirmed: bool,
    /// Why it was not, if so.
    pub unconfirmed: Option<&'static str>,
    /// A note, if a file system that allows the smallest state produces it only in a narrow race.
    pub narrow_race: Option<&'static str>,
    /// Whether it showed only once the syncs of other classes were inserted.
    pub behind_others: bool,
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
    /// What it shares with the classes that are the same fault in other files.
    #[serde(skip)]
    pub(crate) fault: Option<Fault>,
}

/// For each class, the position of the first one with the same fault, under which the text report lists it.
///
/// They stay separate in the other reports and in baselines. A shell makes all of its writes from one call site, so a known
/// finding in one file could otherwise hide a new one in another.
pub(crate) fn leaders(classes: &[Class]) -> Vec<usize> {
    let mut firsts = HashMap::new();
    let leaders = classes.iter().enumerate().map(|(at, class)| match &class.fault {
        Some(fault) => *firsts.entry((fault, class.only_torn)).or_insert(at),
        None => at,
    });
    leaders.collect()
}

/// Moves the classes that repeat a fault to the end, so that the others have the same numbers in every report.
pub(crate) fn put_repetitions_last(classes: &mut Vec<Class>) {
    let mut is_repetition = leaders(classes).into_iter().enumerate().map(|(at, leader)| leader != at);
    let repetitions = Vec::from_iter(classes.extract_if(.., |_| is_repetition.next() == Some(true)));
    classes.extend(repetitions);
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

    /// Whether a cause was found, confirmed or not.
    #[must_use]
    pub fn has_cause(&self) -> bool {
        self.missing_sync.is_some() || self.instead.is_some()
    }

    /// The suggested fix.
    #[must_use]
    pub fn cure(&self) -> String {
        let places = match self.after.len() {
            0 | 1 => String::new(),
            places => format!(", and at {}", crate::console::count(places - 1, "more place")),
        };
        match (&self.missing_sync, &self.instead, self.unconfirmed) {
            (Some(sync), _, None) => format!("missing: {sync}{places}"),
            (Some(sync), _, Some(why)) => format!("unconfirmed: perhaps it needs {sync}{places} ({why})"),
            (None, Some(instead), None) => format!("no sync helps: {instead}"),
            (None, Some(instead), Some(why)) => format!("unconfirmed: perhaps {instead} ({why})"),
            (None, None, why) => format!("unconfirmed: {}", why.unwrap_or(UNCLEAR)),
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
