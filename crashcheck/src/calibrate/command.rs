//! `crashcheck calibrate`: its arguments, report and exit codes.

use std::time::Instant;

use clap::Args;
use serde_json::{Value, json};

use crate::block::fs::FileSystem;
use crate::calibrate::campaign::{Row, Settings, run as calibrate};
use crate::calibrate::certificate::{self, CertificateArgs};
use crate::console::{Exit, bar, print, print_json};
use crashcheck_core::profile::Profile;

/// Shows on the real file systems of this kernel that each profile predicts every outcome seen.
#[derive(Args, Debug)]
pub struct CalibrateArgs {
    /// The file system; may be repeated
    #[arg(long, value_enum, required = true)]
    fs: Vec<FileSystem>,
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    certificate: CertificateArgs,
    /// Print a JSON summary as the last line
    #[arg(long)]
    json: bool,
}

/// Runs the command.
///
/// # Errors
/// If something that is needed is missing, or fails.
pub fn run(args: &CalibrateArgs) -> anyhow::Result<Exit> {
    if args.certificate.generated.is_some() {
        return certificate::run(&args.fs, &args.settings, &args.certificate, args.json);
    }
    let (settings, mut totals, mut passed) = (&args.settings, Vec::new(), true);
    for fs in &args.fs {
        let started = Instant::now();
        let bar = bar(settings.litmus().len() as u64);
        let rows = calibrate(*fs, settings, &|row| {
            bar.inc(1);
            bar.set_message(row.litmus);
        })?;
        bar.finish_and_clear();
        passed &= !rows.is_empty() && rows.iter().all(|row| row.contained);
        let (text, total) = report(*fs, settings.profile(*fs), &rows, started.elapsed().as_secs_f64());
        print(&text)?;
        totals.push(total);
    }
    let verdict = if passed { "PASS" } else { "FAIL" };
    print(&format!("{verdict}\n"))?;
    print_json(args.json, &json!({ "verdict": verdict, "seed": settings.seed, "fs": totals }))?;
    Ok(if passed { Exit::Pass } else { Exit::Finding })
}

/// The result for one file system, as text and as JSON.
fn report(fs: FileSystem, profile: Profile, rows: &[Row], seconds: f64) -> (String, Value) {
    let sum = |of: fn(&Row) -> usize| rows.iter().map(of).sum::<usize>();
    let (litmus, contained) = (rows.len(), sum(|row| usize::from(row.contained)));
    let (seen, predicted) = (sum(|row| row.outcomes_seen), sum(|row| row.outcomes_predicted));
    let (excess, runs, states) = (sum(|row| row.excess), sum(|row| row.runs), sum(|row| row.states));
    let (name, profile) = (fs.name(), profile.name());
    let head =
        format!("{name:40} {:>5} {:>9} {:>6} {:>6} {:>6}\n", "seen", "predicted", "excess", "runs", "states");
    let rows_text: String = rows.iter().map(|row| row_text(row, profile)).collect();
    let text = format!(
        "{head}{rows_text}{name} against the profile {profile}: {contained} of {litmus} contained; outcomes: {seen} seen, \
         {predicted} predicted, excess {excess}; {runs} runs, {states} states, {seconds:.1} s\n"
    );
    let total = json!({
        "fs": fs, "profile": profile, "litmus": litmus, "contained": contained, "excess": excess,
        "outcomes_seen": seen, "outcomes_predicted": predicted, "runs": runs, "states": states,
        "seconds": seconds, "rows": rows,
    });
    (text, total)
}

fn row_text(row: &Row, profile: &str) -> String {
    let Row {
        litmus, contained, outcomes_seen, outcomes_predicted, excess, runs, states, violations, ..
    } = row;
    let mark = if *contained { "" } else { "  NOT CONTAINED" };
    let mut text = format!(
        "  {litmus:38} {outcomes_seen:5} {outcomes_predicted:9} {excess:6} {runs:6} {states:6}{mark}\n"
    );
    for wrong in violations {
        text.push_str(&format!(
            "    the profile {profile} forbids what was seen after {} operations, with {}:\n      {}\n",
            wrong.returned, wrong.pushed, wrong.outcome
        ));
    }
    text
}
