//! `crashcheck show`: prints the steps of a recording.

use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;

use crate::console::{Exit, print, print_json, values};
use crate::escape;
use crate::explain::symbols::Symbols;
use crate::explain::{classes, report};
use crate::trace::file;
use crate::trace::recording::Recording;

#[derive(Args, Debug)]
pub(super) struct ShowArgs {
    /// The recording; `-` is standard input
    #[arg(value_hint = values::FILE_OR_STDIN)]
    trace: PathBuf,
    /// Print a JSON summary as the last line
    #[arg(long)]
    json: bool,
}

pub(super) fn show(args: &ShowArgs) -> anyhow::Result<Exit> {
    let recording = file::read(&args.trace)?;
    let (text, steps) = listing(&recording, &args.trace, args.json);
    print(&text)?;
    print_json(args.json, &json!({ "steps": steps, "gaps": recording.gaps }))?;
    Ok(Exit::Pass)
}

/// The steps as text, and as JSON if `json` is set.
fn listing(recording: &Recording, path: &Path, json: bool) -> (String, Vec<serde_json::Value>) {
    let mut steps = Vec::new();
    let origin = &recording.origin;
    let mut text = format!(
        "{}: {} in {}, recorded with {}, ended with {}\n",
        escape::path(path),
        escape::shell_of_names(&origin.command),
        escape::word(&origin.dir),
        escape::word(&origin.recorder),
        origin.exit
    );
    let mut paths = recording.paths();
    let symbols = Symbols::new(recording);
    for (at, step) in recording.trace.steps.iter().enumerate() {
        paths.pass(step);
        let task = recording.who(at);
        let since = step.since.filter(|_| !step.has_partial_blocks());
        let since = since.map_or(String::new(), |since| format!(", begun before step {since}"));
        let site = symbols.place(at).map_or(String::new(), |site| format!(" at {site}"));
        let words = classes::words(recording, &step.op, at, &paths);
        let call = recording.call(at);
        steps.extend(
            json.then(|| json!({ "call": call, "text": words, "task": task, "site": symbols.place(at) })),
        );
        let (task, site) = (escape::word(&task), escape::word(&site));
        text.push_str(&format!("{at:6} {task:20} {}{since}{site}\n", escape::word(&words)));
    }
    for gap in &recording.gaps {
        text.push_str(&(report::gap(gap) + "\n"));
    }
    (text, steps)
}
