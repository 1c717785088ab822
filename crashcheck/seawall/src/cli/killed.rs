//! `seawall-check kill`: validates the directory, runs the kill test and prints its results.

use std::path::PathBuf;

use clap::Args;
use crashcheck_console::{Exit, bar, complain, escape};

use super::report;
use crate::independent::kill;

#[derive(Args, Debug)]
pub(super) struct KillArgs {
    #[command(flatten)]
    settings: kill::Settings,
    /// Print the result as JSON on the last line
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &KillArgs) -> anyhow::Result<Exit> {
    let is_used = |dir: &&PathBuf| std::fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some());
    if let Some(dir) = args.settings.dir.as_ref().filter(is_used) {
        let dir = escape::path(dir);
        complain(&format!("{dir} is not empty; give an empty directory, or omit --dir"))?;
        return Ok(Exit::Usage);
    }
    let bar = bar(args.settings.cycles);
    let tally = kill::run(&args.settings, |tally| bar.set_position(tally["cycles"]))?;
    bar.finish_and_clear();
    let text = tally.text(
        "{cycles} kills ({during_recovery} during recovery): {acknowledged} batches acknowledged, {unknown} in flight \
         ({unknown_done} recovered); lost {lost}, resurrected {resurrected}, stray writes {strayed}, false alarms \
         {false_alarms}, writer failures {failures}",
    );
    report(tally.is_pass(), &tally.findings, &text, args.json, &tally)
}
