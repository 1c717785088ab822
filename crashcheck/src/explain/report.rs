//! The verdict of an exploration, and its text, JSON and JUnit reports.
//!
//! A pass requires a recording without gaps, and that the first [`STAGES_OF_A_PASS`] stages finished, in nested
//! recoveries too. The certificate states what was covered and where each stage stopped.

use std::fmt::Write;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use strum::IntoStaticStr;

use crate::advice;
use crate::console::Exit;
pub use crate::console::count;
use crate::escape;
use crate::explain::baseline::Compared;
use crate::explain::classes::{Class, Fate, ONLY_TORN};
use crate::explain::summary::{Explored, Progress};
use crate::explore::options::Options;
pub use crate::explore::search::STAGES_OF_A_PASS;
use crate::explore::search::{STAGES, Stage, Tears};
use crate::sandbox::privileges;
use crate::trace::recording::Gap;
use crashcheck_core::image::PAGE;
use crashcheck_core::profile::Profile;

/// How many classes the text report shows in full. The rest are abbreviated.
const MOST_SHOWN: usize = 10;

/// The caveat in every report under the btrfs profile.
pub(crate) const BTRFS_IS_INCOMPLETE: &str = "the btrfs profile is incomplete: real btrfs leaves states that it lacks, so also run `crashcheck block --fs btrfs`";

/// The outcome of an exploration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoStaticStr)]
#[serde(rename_all = "SCREAMING-KEBAB-CASE")]
#[strum(serialize_all = "SCREAMING-KEBAB-CASE")]
pub enum Verdict {
    /// No state failed.
    Pass,
    /// Some did.
    Fail,
    /// Nothing failed, but too little was recorded or checked for a pass.
    #[default]
    NotMeasured,
    /// The checker fails where nothing is lost.
    HarnessBroken,
    /// No failure repeated, but the checker failed on states that it also passes.
    Flaky,
}

impl Verdict {
    /// Its name.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.into()
    }
}

impl From<Verdict> for Exit {
    fn from(verdict: Verdict) -> Self {
        match verdict {
            Verdict::Pass => Self::Pass,
            Verdict::Fail => Self::Finding,
            Verdict::NotMeasured | Verdict::Flaky => Self::NotMeasured,
            Verdict::HarnessBroken => Self::HarnessBroken,
        }
    }
}

/// The verdict. A failure counts even if the recording has gaps; a pass does not.
#[must_use]
pub fn verdict(explored: &Explored) -> Verdict {
    if explored.broken.is_some() {
        Verdict::HarnessBroken
    } else if explored.failed > 0 {
        Verdict::Fail
    } else if explored.flakes.count > 0 {
        Verdict::Flaky
    } else if unmeasured(explored).is_some() {
        Verdict::NotMeasured
    } else {
        Verdict::Pass
    }
}

/// Why the run cannot count as a pass, regardless of failures. `None` if it can.
#[must_use]
pub fn unmeasured(explored: &Explored) -> Option<String> {
    let gap = explored.recording.gaps.first().map(|gap| match &*gap.path {
        "" => gap.reason.clone(),
        path => format!("{path}: {}", gap.reason),
    });
    let stage = unfinished(&explored.stages).map(|stage| {
        let seconds = advice::with("--seconds", "--seconds or ");
        let needed =
            explored.needs_seconds.map_or(String::new(), |needed| format!(" (about {needed} s are needed)"));
        format!("the search did not finish the stage `{}`: raise {seconds}--states{needed}", stage.name())
    });
    let short = explored.nested_short;
    let nested = (short > 0)
        .then(|| format!("{short} recoveries of the checker were not explored far enough for a pass"));
    let nothing = (explored.distinct == 0).then(|| "no state was checked".to_owned());
    let not_rerun = explored.not_rerun.as_ref().map(|reason| {
        format!("a state failed ({reason}), but no time was left to check it again: raise --seconds")
    });
    explored
        .flakes
        .text()
        .or(not_rerun)
        .or(gap)
        .or(stage)
        .or_else(|| explored.idle.clone())
        .or(nested)
        .or(nothing)
}

/// Describes a gap in one line.
#[must_use]
pub fn gap(gap: &Gap) -> String {
    format!("not measured: {}: {}", escape::word(&gap.path), escape::word(&gap.reason))
}

/// The first stage that a pass needs and that did not come to its end.
fn unfinished(stages: &[Progress]) -> Option<Stage> {
    let is_done = |stage: &Stage| stages.iter().any(|done| done.stage == *stage && done.complete);
    STAGES[..STAGES_OF_A_PASS].iter().copied().find(|stage| !is_done(stage))
}

/// The JSON report.
#[must_use]
pub fn machine(explored: &Explored, options: &Options) -> Value {
    json!({
        "verdict": verdict(explored).name(),
        "reason": unmeasured(explored),
        "classes": explored.classes,
        "states": explored.states,
        "distinct_states": explored.distinct,
        "failed_states": explored.failed,
        "flaky": explored.flakes,
        "torn_states": explored.torn,
        "states_per_second": per_second(explored),
        "seconds": explored.seconds,
        "first_failure_seconds": explored.first_failure,
        "certificate": certificate(explored, options),
        "stages": explored.stages,
        "profile": options.profile.name(),
        "seed": options.reach.seed,
        "next": explored.next,
        "gaps": explored.recording.gaps,
        "broken": explored.broken,
    })
}

/// Distinct states per second, rounded.
#[must_use]
pub fn per_second(explored: &Explored) -> f64 {
    if explored.seconds > 0.0 { (explored.distinct as f64 / explored.seconds).round() } else { 0.0 }
}

/// What was covered.
#[must_use]
pub fn certificate(explored: &Explored, options: &Options) -> String {
    let steps = explored.recording.trace.steps.len();
    let unit = options.unit.pages() * PAGE;
    let mut text = format!(
        "{} distinct states at {} crash points under {}, units of {unit} bytes, at most {} unsynced at once: ",
        explored.distinct,
        steps + 1,
        options.profile.name(),
        explored.most_free
    );
    let parts = explored.stages.iter().map(|progress| {
        let what = match progress.stage {
            Stage::Several => format!("up to {} operations lost", options.reach.omissions),
            Stage::Torn if options.reach.tears == Tears::None => "torn (--tears 0)".to_owned(),
            Stage::Operation => "1 operation lost".to_owned(),
            Stage::Random => format!("random with seed {}", options.reach.seed),
            stage => stage.name(),
        };
        match (progress.complete, progress.stage) {
            (true, Stage::Random) => format!("{what} {}, then {}", progress.checked, progress.end()),
            (false, Stage::Random) => format!("{what} {}", progress.checked),
            _ => format!("{what} {}", progress.end()),
        }
    });
    text.push_str(&parts.collect::<Vec<_>>().join(", "));
    let Explored { nested, nested_states, put_off, next, interrupted, recording, .. } = explored;
    let (resume, exit) = (options.resume, recording.origin.exit);
    let more = [
        (options.profile == Profile::Btrfs).then(|| BTRFS_IS_INCOMPLETE.to_owned()),
        (*nested > 0)
            .then(|| format!("crashes within {nested} recoveries of the checker: {nested_states} states")),
        (*put_off > 0).then(|| format!("{put_off} skipped as similar to known failures")),
        next.map(|next| match advice::offers("--resume") {
            true => format!("continue with --resume {next}"),
            false => format!("with a recording from -o, continue with `crashcheck explore --resume {next}`"),
        }),
        (resume > 0).then(|| format!("the first {resume} states were left to an earlier run")),
        interrupted.then(|| "interrupted".to_owned()),
        (exit != 0).then(|| format!("the recorded command exited with code {exit}")),
    ];
    text.extend(more.into_iter().flatten().map(|more| format!("; {more}")));
    text
}

/// The JUnit report: one test case per class, and one for the run. Known and torn-sector classes are marked as skipped.
#[must_use]
pub fn junit(explored: &Explored, compared: Option<&Compared>) -> String {
    let skipped = |class: &Class| match compared.is_some_and(|compared| compared.knows(class)) {
        true => Some("known"),
        false => class.only_torn.then_some(ONLY_TORN),
    };
    let known = explored.classes.iter().filter(|class| skipped(class).is_some()).count();
    // An incomplete run is an error even if all of its findings are known.
    let label = if explored.flakes.count > 0 { Verdict::Flaky } else { Verdict::NotMeasured };
    let why = explored
        .broken
        .clone()
        .or_else(|| unmeasured(explored).map(|why| format!("{}: {why}", label.name())));
    let escaped = |text: &str| escape::xml(&escape::word(text));
    let error = why.map_or(String::new(), |why| format!("<error message=\"{}\"/>", escaped(&why)));
    let mut text = format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuite name=\"{}\" tests=\"{}\" failures=\"{}\" errors=\"{}\" skipped=\"{known}\">\n\
         <testcase classname=\"crashcheck\" name=\"{} states\">{error}</testcase>\n",
        escape::xml(&escape::shell_of_names(&explored.recording.origin.command)),
        explored.classes.len() + 1,
        explored.classes.len() - known,
        u8::from(!error.is_empty()),
        explored.distinct,
    );
    for (number, class) in explored.classes.iter().enumerate() {
        let (symptom, words) = (escaped(&class.symptom), escape::xml(&class_text(number + 1, class)));
        let body = match skipped(class) {
            Some(why) => format!("<skipped message=\"{why}: {symptom}\"/><system-out>{words}</system-out>"),
            None => format!("<failure message=\"{symptom}\">{words}</failure>"),
        };
        let name = escaped(&class.id);
        let _ = writeln!(text, "<testcase classname=\"crashcheck\" name=\"{name}\">{body}</testcase>");
    }
    text.push_str("</testsuite>\n");
    text
}

/// The text report.
#[must_use]
pub fn text(explored: &Explored, options: &Options) -> String {
    let mut text = String::new();
    if let Some(reason) = &explored.broken {
        let (reason, command) =
            (escape::word(reason), escape::shell(privileges::own(&options.checker.command)));
        let _ = writeln!(
            text,
            "HARNESS-BROKEN: the checker fails on the complete state, in which nothing is lost: {reason}\n\
             it was run as: {command}\n\
             its working directory is the recorded one: make it pass there first"
        );
        return text;
    }
    for (number, class) in explored.classes.iter().enumerate() {
        if number < MOST_SHOWN {
            text.push_str(&class_text(number + 1, class));
        } else {
            let (symptom, cure) = (escape::word(&class.symptom), class.cure());
            let _ = writeln!(text, "class {}: {symptom}\n  {}", number + 1, escape::word(&cure));
        }
    }
    for gap in &explored.recording.gaps {
        let _ = writeln!(text, "{}", self::gap(gap));
    }
    let torn = explored.classes.iter().filter(|class| class.only_torn).count();
    let first =
        explored.first_failure.map_or(String::new(), |first| format!(", the first after {first:.1} s"));
    let _ = writeln!(
        text,
        "{}: {} of {} states failed, in {}{first}; {:.1} s, {} states per second",
        verdict(explored).name(),
        explored.failed,
        explored.distinct,
        count(explored.classes.len() - torn, "class"),
        explored.seconds,
        per_second(explored)
    );
    if torn > 0 {
        let _ = writeln!(
            text,
            "{} {ONLY_TORN}: not counted in the verdict without --tears 1",
            count(torn, "class")
        );
    }
    if let Some(flaky) = explored.flakes.text() {
        let _ = writeln!(text, "{}", escape::word(&flaky));
    } else if verdict(explored) == Verdict::NotMeasured
        && let Some(why) = unmeasured(explored)
    {
        let _ = writeln!(text, "no verdict: {}", escape::word(&why));
    }
    let _ = writeln!(text, "certificate: {}", certificate(explored, options));
    text
}

pub(crate) fn class_text(number: usize, class: &Class) -> String {
    let class = &class.shown();
    let rows = |what: &str, texts: &[String]| -> String {
        texts.iter().map(|text| format!("  {what}: {text}\n")).collect()
    };
    let profiles = class.profiles.join(", ");
    let torn = if class.only_torn { format!(", {ONLY_TORN}") } else { String::new() };
    let mut text = format!("class {number}{torn}: {}\n{}", class.symptom, rows("also", &class.also));
    let states = count(class.states, "state");
    let _ = writeln!(text, "  {states}; the smallest is {}, under {profiles}", class.id);
    let _ = writeln!(text, "  {}", class.cure());
    text.push_str(&rows("called from", class.call_site.as_slice()));
    text.extend(class.narrow_race.map(|note| format!("  likelihood: {note}\n")));
    text.push_str(&rows("lost", &class.lost));
    text.push_str(&rows("survived", &class.survived));
    for line in &class.timeline {
        let fate = match line.fate {
            Fate::Partly | Fate::Lost => line.fate.word().to_uppercase(),
            Fate::After => "not yet".to_owned(),
            fate => fate.word(),
        };
        if line.fate == Fate::After {
            text.push_str("    ------ crash ------\n");
        }
        let site = line.site.as_ref().map_or(String::new(), |site| format!(" at {site}"));
        let (step, call) = (line.step, &line.call);
        let _ = writeln!(text, "    {step:5} {fate:8} {call:9} {} {}{site}", line.text, line.task);
    }
    if class.timeline.last().is_none_or(|line| line.fate != Fate::After) {
        text.push_str("    ------ crash ------\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::unfinished;
    use crate::explain::summary::Progress;
    use crate::explore::search::STAGES;

    #[test]
    fn a_pass_needs_the_first_two_stages() {
        let check = |finished: usize, begun: usize, missing: Option<usize>| {
            let stages = STAGES[..begun].iter().enumerate();
            let stages: Vec<Progress> = stages
                .map(|(n, stage)| Progress { stage: *stage, checked: 1, share: 0, complete: n < finished })
                .collect();
            assert_eq!(unfinished(&stages), missing.map(|at| STAGES[at]), "{finished} of {begun} stages");
        };
        check(8, 8, None);
        check(2, 3, None);
        check(1, 2, Some(1));
        check(0, 1, Some(0));
        check(0, 0, Some(0));
    }
}
