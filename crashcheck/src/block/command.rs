//! `crashcheck block`: its arguments, report and exit codes.

use clap::Args;
use indicatif::ProgressBar;
use serde_json::{Value, json};

use crate::block::campaign::{self, Settings, Stopped, Summary};
use crate::block::check;
use crate::console::{Exit, bar, print, print_json};
use crate::escape;
use crate::explain::report::Verdict;

/// Record a program at the block level under a real file system, and check its crash states.
#[derive(Args, Debug)]
pub struct BlockArgs {
    #[command(flatten)]
    settings: Settings,
    /// Check one state of a log again; ID is PLACE.CHOICE, as printed in a finding
    #[arg(long, value_name = "ID", requires = "load")]
    replay: Option<String>,
    /// Print a JSON summary as the last line
    #[arg(long)]
    json: bool,
}

/// Runs the command.
///
/// # Errors
/// If something that is needed is missing, or fails.
pub fn run(args: &BlockArgs) -> anyhow::Result<Exit> {
    checked(args).or_else(|e| {
        let stopped = e.downcast::<Stopped>()?;
        let words = stopped.to_string();
        print(&format!("{}\n", escape::word(&words)))?;
        print_json(args.json, &json!({ "verdict": stopped.0.name(), "reason": words }))?;
        Ok(stopped.0.into())
    })
}

fn checked(args: &BlockArgs) -> anyhow::Result<Exit> {
    let settings = &args.settings;
    let recorded = campaign::record(settings)?;
    if let Some(id) = &args.replay {
        let (verdict, reason) = match campaign::replay(recorded, settings, id)? {
            check::Verdict::Holds => (Verdict::Pass, None),
            check::Verdict::Fails(reason) => (Verdict::Fail, Some(reason)),
            check::Verdict::Unfinished(reason) => (Verdict::NotMeasured, Some(reason)),
        };
        let reason = reason.map_or(String::new(), |reason| format!(": {}", escape::word(&reason)));
        print(&format!("{}{reason}\n", verdict.name()))?;
        return Ok(verdict.into());
    }
    let bar = bar(settings.states.unwrap_or(0));
    let summary = campaign::explore(recorded, settings, &|summary| show(&bar, summary))?;
    bar.finish_and_clear();
    let verdict = summary.verdict();
    print(&text(&summary, settings, verdict.name()))?;
    print_json(args.json, &machine(&summary, settings, verdict.name()))?;
    Ok(verdict.into())
}

fn show(bar: &ProgressBar, summary: &Summary) {
    bar.set_position(summary.states);
    bar.set_message(format!("states, {} classes of failures", summary.classes.len()));
}

/// A rate, zero when nothing was measured.
fn per_second(summary: &Summary) -> f64 {
    if summary.seconds > 0.0 { summary.states as f64 / summary.seconds } else { 0.0 }
}

fn certificate(summary: &Summary, settings: &Settings) -> String {
    let tears = settings.tear();
    let tears = tears.map_or("none".to_owned(), |unit| format!("one write at a multiple of {unit} bytes"));
    format!(
        "{} writes and {} flushes on {}, at most {} unflushed at once; every subset of up to {}, above that {} \
         omitted or kept ({} places); tears: {tears}; {}",
        summary.writes,
        summary.flushes,
        settings.fs.name(),
        summary.most_in_doubt,
        settings.max_units,
        settings.omissions,
        summary.wide_places,
        if summary.complete { "complete within these bounds" } else { "ended early by its budget" }
    )
}

fn text(summary: &Summary, settings: &Settings, verdict: &str) -> String {
    let mut text = String::new();
    for class in &summary.classes {
        text.push_str(&format!(
            "{}: {}\n    {} states; the least loss: {} of {} unflushed writes, after {} acknowledgements, state {}\n",
            class.id, escape::word(&class.symptom), class.states, class.lost, class.in_doubt, class.acks, class.state
        ));
    }
    if let Some(reason) = &summary.reason {
        let (unfinished, states) = (summary.unfinished, summary.states);
        text.push_str(&format!(
            "{unfinished} of {states} states were not checked completely: {}\n",
            escape::word(reason)
        ));
    }
    text.push_str(&format!(
        "{verdict}\n{} states mounted and checked in {:.1} s, {:.0} per second\n{}\n",
        summary.states,
        summary.seconds,
        per_second(summary),
        certificate(summary, settings)
    ));
    text
}

fn machine(summary: &Summary, settings: &Settings, verdict: &str) -> Value {
    let mut value = serde_json::to_value(summary).expect("a summary is plain data");
    let fields = value.as_object_mut().expect("a summary is an object");
    fields.insert("verdict".to_owned(), json!(verdict));
    fields.insert("fs".to_owned(), json!(settings.fs));
    fields.insert("distinct_states".to_owned(), json!(summary.states));
    fields.insert("states_per_second".to_owned(), json!(per_second(summary)));
    fields.insert("certificate".to_owned(), json!(certificate(summary, settings)));
    value
}
