//! `seawall-check mutate-calls`: prints each mutated file-system call and how the mutation was caught.

use crashcheck_console::{Exit, bar};
use serde_json::json;

use super::MutantArgs;
use super::output::print;
use crate::calls::{self, Change, Row};

#[derive(clap::Args, Debug)]
pub(super) struct CallArgs {
    #[command(flatten)]
    args: MutantArgs,
    /// Try the mutations that are listed as harmless instead, and fail if one of them is caught
    #[arg(long)]
    harmless: bool,
}

pub(super) fn run(CallArgs { args, harmless }: &CallArgs) -> anyhow::Result<Exit> {
    let bar = bar(0);
    let (jobs, seed, timeout) = (args.common.jobs(), args.common.seed, args.timeout(20));
    let progress = |count, row: &Row| {
        bar.set_length(count as u64);
        bar.inc(1);
        bar.set_message(row.place.clone());
    };
    if *harmless {
        let results = calls::run_explained(&args.row, jobs, seed, timeout, progress)?;
        bar.finish_and_clear();
        return report_harmless(args, &results);
    }
    let rows = calls::run(&args.row, jobs, seed, timeout, progress)?;
    bar.finish_and_clear();
    print(&rows.iter().map(|row| line(row, "not tried")).collect::<String>())?;
    let survivors: Vec<&str> =
        rows.iter().filter(|row| !row.is_answered()).map(|row| row.place.as_str()).collect();
    let killed = rows.iter().filter(|row| row.killed.is_some()).count();
    print(&format!(
        "{killed} of {} mutations caught, {} listed as harmless and not tried, {} survived\n",
        rows.len(),
        rows.len() - killed - survivors.len(),
        survivors.len()
    ))?;
    let value = json!({ "total": rows.len(), "killed": killed, "survivors": survivors, "calls": rows });
    args.end(rows.len(), &survivors, &value)
}

fn report_harmless(args: &MutantArgs, results: &[(Row, bool)]) -> anyhow::Result<Exit> {
    let (mut caught, mut unreached) = (Vec::new(), Vec::new());
    for (row, is_reached) in results {
        print(&line(row, if *is_reached { "no harm found" } else { "NOT REACHED" }))?;
        caught.extend(row.killed.is_some().then_some(row.place.as_str()));
        unreached.extend((!is_reached).then_some(row.place.as_str()));
    }
    let (total, tried) = (results.len(), results.len() - unreached.len());
    print(&format!("{total} mutations are listed as harmless: {tried} tried, {} caught\n", caught.len()))?;
    if !caught.is_empty() {
        print("remove those that were caught from EXPLAINED in crashcheck/seawall/src/calls.rs\n")?;
    }
    let rows: Vec<_> = results.iter().map(|(row, _)| row).collect();
    let value = json!({ "total": total, "caught": caught, "unreached": unreached, "calls": rows });
    args.end(total, &caught, &value).map(|exit| if tried == 0 { Exit::NotMeasured } else { exit })
}

fn line(row: &Row, if_explained: &str) -> String {
    let end = match (&row.killed, row.reason) {
        (Some(kill), _) => format!("{:4} {:7} states  {}", kill.property, kill.states, kill.by),
        (None, Some(reason)) => format!("{if_explained}: {reason}"),
        (None, None) => "SURVIVED".to_owned(),
    };
    let change = match row.change {
        Change::LeftOut => "skipped",
        Change::ErrorIgnored => "error ignored",
    };
    format!("{:56} {change:13} {:6.2} s  {end}\n", row.place, row.seconds)
}
