//! What a run covered and what it left out, and whether negative controls showed that it tested durability.

use serde::Serialize;

use crate::console::count;
use crate::escape;
use crate::explore::rerun::Flakes;

/// How many files of each kind the text lists. The JSON has all.
const MOST_NAMED: usize = 10;

/// What a pass says about durability.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Durability {
    /// The checker rejected a state that lacks acknowledged writes.
    Tested,
    /// The same, but all acknowledgements came at once, so none was tested before the last was made.
    AllAtOnce,
    /// Only consistency was tested.
    #[default]
    NotTested,
}

/// A negative control that was shown to the checker.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Shown {
    pub(crate) control: String,
    pub(crate) caught: bool,
}

/// The result of the negative controls.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Controls {
    pub(crate) durability: Durability,
    pub(crate) controls: Vec<Shown>,
    /// What limits the meaning of a pass.
    pub(crate) notes: Vec<String>,
    /// Why there can be no pass, if the test could not have failed.
    #[serde(skip)]
    pub(crate) objection: Option<String>,
    /// The failures that did not repeat.
    #[serde(skip)]
    pub(crate) flakes: Flakes,
}

impl Controls {
    /// The line that follows a pass, and a line for each note. `extent` says how much was checked.
    pub(crate) fn text(&self, extent: &str, acks: usize) -> String {
        let caught = self.controls.iter().filter(|shown| shown.caught).map(|shown| &*shown.control);
        let (caught, acks) = (caught.collect::<Vec<_>>().join(", "), count(acks, "acknowledgement"));
        let claim = match self.durability {
            Durability::Tested => format!("consistency, and the durability of {acks}"),
            Durability::AllAtOnce => format!("consistency, and the durability of {acks} as one batch"),
            Durability::NotTested => "consistency only; durability was not tested".to_owned(),
        };
        let caught = if caught.is_empty() { caught } else { format!("; negative control caught: {caught}") };
        let notes = self.notes.iter().map(|note| format!("note: {}\n", escape::word(note)));
        format!("covered: {extent}: {claim}{caught}\n") + &notes.collect::<String>()
    }
}

/// The extent of an exploration.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Coverage {
    pub(crate) crash_points: usize,
    /// The crash points before the client started and after it exited, if the search skipped them.
    pub(crate) crash_points_left_out: usize,
    /// The patterns of the files that the search skipped.
    pub(crate) ignored: Vec<String>,
    pub(crate) acknowledgements: usize,
    /// The states that passed without a run, because the checker cannot tell them from one that it passed.
    pub(crate) pruned_states: u64,
    /// How often the search and the controls had run the checker when the stages that a pass needs finished.
    pub(crate) runs_for_verdict: Option<u64>,
    /// How long that took.
    pub(crate) seconds_for_verdict: Option<f64>,
    /// With the built-in check of files, the changed files to which a rule applies.
    pub(crate) judged_files: Option<Vec<String>>,
    /// Those to which none applies.
    pub(crate) unjudged_files: Vec<String>,
    /// Why the default check went without running the command again, if it did.
    pub(crate) rerun_skipped: Option<String>,
    /// The objection to a pass that the user has overridden.
    pub(crate) overridden: Option<String>,
    #[serde(flatten)]
    pub(crate) controls: Controls,
}

impl Coverage {
    /// The lines that follow the verdict.
    pub(crate) fn text(&self, is_pass: bool, states: u64) -> String {
        let mut extent = format!("{} at {}", count(states, "state"), count(self.crash_points, "crash point"));
        if self.pruned_states > 0 {
            extent +=
                &format!(" ({} that the checker cannot tell from others were not run)", self.pruned_states);
        }
        let mut text =
            if is_pass { self.controls.text(&extent, self.acknowledgements) } else { String::new() };
        text.extend(
            self.overridden
                .iter()
                .map(|why| format!("overridden by --override-controls: {}\n", escape::word(why))),
        );
        let points = count(self.crash_points_left_out, "crash point");
        let left_out = [
            (self.crash_points_left_out > 0).then(|| format!("{points} before and after the client's run")),
            (!self.ignored.is_empty()).then(|| format!("changes to {}", self.ignored.join(", "))),
            self.rerun_skipped.as_ref().map(|why| format!("the command's reruns, since {why}")),
        ];
        let left_out: Vec<String> = left_out.into_iter().flatten().collect();
        if !left_out.is_empty() {
            text += &format!("left out: {}\n", escape::word(&left_out.join("; ")));
        }
        if let Some(judged) = self.judged_files.as_ref().filter(|_| is_pass) {
            text +=
                &format!("judged: {}", if judged.is_empty() { "no file".to_owned() } else { listed(judged) });
            if !self.unjudged_files.is_empty() {
                text += &format!(
                    "; no rule judged the changes to {}, but --check can",
                    listed(&self.unjudged_files)
                );
            }
            text.push('\n');
        }
        text
    }
}

fn listed(files: &[String]) -> String {
    let (named, more) = files.split_at(files.len().min(MOST_NAMED));
    let more = if more.is_empty() { String::new() } else { format!(" and {} more", more.len()) };
    format!("{}{more}", escape::word(&named.join(", ")))
}
