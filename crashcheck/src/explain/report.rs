//! The verdict of an exploration, and its text, JSON and JUnit reports.
//!
//! A pass requires a recording without gaps, and that the first [`STAGES_OF_A_PASS`] stages finished, in nested
//! recoveries too. The certificate states what was covered and where each stage stopped.

use std::fmt::Write;

use quick_junit::{NonSuccessKind, TestCaseStatus};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use strum::IntoStaticStr;

use crate::advice;
use crate::console::Exit;
pub use crate::console::count;
use crate::escape;
use crate::explain::baseline::Compared;
use crate::explain::classes::{Class, ONLY_TORN, leaders};
use crate::explain::finding::{self, Detail};
use crate::explain::junit::{case, document, explained};
use crate::explain::summary::{Explored, Progress};
use crate::explore::checker::Limit;
use crate::explore::options::Options;
pub use crate::explore::search::STAGES_OF_A_PASS;
use crate::explore::search::{STAGES, Stage, Tears};
use crate::sandbox::privileges;
use crate::trace::location::MemoryFile;
use crate::trace::recording::Gap;
use crashcheck_core::image::PAGE;
use crashcheck_core::profile::Profile;

/// How many classes the brief report explains. The rest get only their symptom and fix.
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
        .then(|| format!("{short} of the checker's recoveries had too few states checked for a pass"));
    let nothing = (explored.distinct == 0).then(|| "no state was checked".to_owned());
    let not_rerun = explored.not_rerun.as_ref().map(|reason| {
        format!("a state failed ({reason}), but no time was left to check it again: raise --seconds")
    });
    explored
        .flakes
        .text()
        .or(not_rerun)
        .or(gap)
        .or_else(|| explored.idle.clone())
        .or(stage)
        .or(nested)
        .or(nothing)
}

/// Describes a gap in one line.
#[must_use]
pub fn gap(gap: &Gap) -> String {
    let path = if gap.path.is_empty() { String::new() } else { format!("{}: ", escape::word(&gap.path)) };
    format!("not measured: {path}{}", escape::word(&gap.reason))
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
    let put_off = explored.put_off;
    let skipped = (put_off > 0).then(|| format!("{put_off} skipped as similar to known failures"));
    text.extend(skipped.into_iter().chain(notes(explored, options)).map(|note| format!("; {note}")));
    text
}

/// What qualifies the verdict, and how to continue a search that stopped early.
fn notes(explored: &Explored, options: &Options) -> impl Iterator<Item = String> {
    let Explored { nested, nested_states, next, interrupted, recording, .. } = explored;
    let (resume, exit) = (options.resume, recording.origin.exit);
    let notes = [
        (options.profile == Profile::Btrfs).then(|| BTRFS_IS_INCOMPLETE.to_owned()),
        (*nested > 0).then(|| {
            format!("crashes within {nested} recoveries of the checker: {}", count(nested_states, "state"))
        }),
        next.map(|next| {
            let how = match (advice::offers("--resume"), MemoryFile::is_one(&options.trace)) {
                (true, _) => format!("continue with --resume {next}"),
                // `explore` cannot use the recorded command as its checker.
                (false, _) if options.checker.cwd.is_some() => "allow more --seconds or --states".to_owned(),
                (false, true) => {
                    format!("with a recording from -o, continue with `crashcheck explore --resume {next}`")
                }
                (false, false) => {
                    let trace = escape::shell([&options.trace]);
                    format!("continue with `crashcheck explore {trace} --resume {next}` and the same checker")
                }
            };
            format!("the search stopped early: {how}")
        }),
        (resume > 0).then(|| format!("the first {resume} states were left to an earlier run")),
        interrupted.then(|| "interrupted".to_owned()),
        (exit != 0).then(|| format!("the recorded command exited with code {exit}")),
    ];
    notes.into_iter().flatten()
}

/// The JUnit report: one test case per class, and one for the run. Known and torn-sector classes are marked as skipped.
#[must_use]
pub fn junit(explored: &Explored, compared: Option<&Compared>) -> String {
    junit_with_coverage(explored, compared, "", None)
}

/// The same, with lines on what was covered as the output of the run's test case. With `options`, each class has its
/// replay command.
pub(crate) fn junit_with_coverage(
    explored: &Explored,
    compared: Option<&Compared>,
    covered: &str,
    options: Option<&Options>,
) -> String {
    let skipped = |class: &Class| match compared.is_some_and(|compared| compared.knows(class)) {
        true => Some("known"),
        false => class.only_torn.then_some(ONLY_TORN),
    };
    // An incomplete run is an error even if all of its findings are known.
    let label = if explored.flakes.count > 0 { Verdict::Flaky } else { Verdict::NotMeasured };
    let why = explored
        .broken
        .clone()
        .or_else(|| unmeasured(explored).map(|why| format!("{}: {why}", label.name())));
    let error = |why: String| explained(TestCaseStatus::non_success(NonSuccessKind::Error), &why, None);
    let run =
        case(&format!("{} states", explored.distinct), why.map_or(TestCaseStatus::success(), error), covered);
    let classes = (1..).zip(&explored.classes).map(|(number, class)| {
        let Class { id, symptom, .. } = class;
        let mut words = finding::text(number, class, Detail::Full);
        words.extend(options.map(|options| finding::replay_line(number, class, options)));
        let failure = TestCaseStatus::non_success(NonSuccessKind::Failure);
        match skipped(class) {
            Some(why) => {
                case(id, explained(TestCaseStatus::skipped(), &format!("{why}: {symptom}"), None), &words)
            }
            None => case(id, explained(failure, symptom, Some(&words)), ""),
        }
    });
    document(&escape::shell_of_names(&explored.recording.origin.command), [run].into_iter().chain(classes))
}

/// The text report: each class in brief, and the verdict.
#[must_use]
pub fn text(explored: &Explored, options: &Options) -> String {
    text_with(explored, options, Detail::Brief)
}

/// With [`Detail::Full`], each class has a timeline, and the [`certificate`] follows.
pub(crate) fn text_with(explored: &Explored, options: &Options, detail: Detail) -> String {
    let mut text = String::new();
    if let Some(reason) = &explored.broken {
        let next = Limit::exceeded(reason)
            .map_or("its working directory is the recorded one: make it pass there first", Limit::hint);
        let (reason, command) =
            (escape::word(reason), escape::shell(privileges::own(&options.checker.command)));
        let fails = format!(
            "the checker fails on the complete state, in which nothing is lost: {reason}\nit was run as: {command}"
        );
        // If the program did not do its work, the checker may be right.
        return match explored.recording.idle() {
            Some(idle) => format!("HARNESS-BROKEN: {}\nthat may be why {fails}\n", escape::word(&idle)),
            None => format!("HARNESS-BROKEN: {fails}\n{next}\n"),
        };
    }
    let leaders = leaders(&explored.classes);
    let shown = Vec::from_iter(explored.classes.iter().enumerate().filter(|(at, _)| leaders[*at] == *at));
    for (number, class) in shown.iter().copied() {
        if number < MOST_SHOWN || detail == Detail::Full {
            text += &finding::text(number + 1, class, detail);
        } else {
            let (symptom, cure) = (escape::word(&class.symptom), class.cure());
            let _ = writeln!(text, "class {}: {symptom}\n  {}", number + 1, escape::word(&cure));
        }
        let others =
            explored.classes.iter().zip(&leaders).skip(number + 1).filter(|(_, leader)| **leader == number);
        text += &finding::repetitions(&Vec::from_iter(others.map(|(other, _)| other)), detail);
        text += &finding::replay_line(number + 1, class, options);
    }
    for gap in &explored.recording.gaps {
        let _ = writeln!(text, "{}", self::gap(gap));
    }
    let torn = shown.iter().filter(|(_, class)| class.only_torn).count();
    let (failed, distinct, seconds) = (explored.failed, explored.distinct, explored.seconds);
    let _ = write!(text, "{}: {failed} of {} failed", verdict(explored).name(), count(distinct, "state"));
    if shown.len() > torn {
        let _ = write!(text, ", in {}", count(shown.len() - torn, "class"));
    }
    let _ = write!(text, "; {seconds:.1} s");
    if detail == Detail::Full {
        let _ = write!(text, ", {} states per second", per_second(explored));
        text.extend(explored.first_failure.map(|first| format!(", the first failure after {first:.1} s")));
    }
    text.push('\n');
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
    match detail {
        Detail::Brief => text.extend(notes(explored, options).map(|note| format!("note: {note}\n"))),
        Detail::Full => text += &format!("certificate: {}\n", certificate(explored, options)),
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
