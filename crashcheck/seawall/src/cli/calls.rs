//! `seawall-check mutate-calls`: prints each mutated file-system call and how the mutation was caught.

use crashcheck_console::{Exit, bar, print};
use serde_json::json;

use super::MutantArgs;
use crate::calls::{self, Change, Row};

pub(super) fn run(args: &MutantArgs) -> anyhow::Result<Exit> {
    let bar = bar(0);
    let timeout = args.timeout(20);
    let rows = calls::run(&args.row, args.common.jobs(), args.common.seed, timeout, |count, row| {
        bar.set_length(count as u64);
        bar.inc(1);
        bar.set_message(row.place.clone());
    })?;
    bar.finish_and_clear();
    print(&rows.iter().map(line).collect::<String>())?;
    let survivors: Vec<&str> =
        rows.iter().filter(|row| !row.is_answered()).map(|row| row.place.as_str()).collect();
    let killed = rows.iter().filter(|row| row.killed.is_some()).count();
    print(&format!(
        "{killed} of {} mutations caught, {} known to be harmless, {} survived\n",
        rows.len(),
        rows.len() - killed - survivors.len(),
        survivors.len()
    ))?;
    let value = json!({ "total": rows.len(), "killed": killed, "survivors": survivors, "calls": rows });
    args.end(rows.len(), &survivors, &value)
}

fn line(row: &Row) -> String {
    let end = match (&row.killed, row.reason) {
        (Some(kill), _) => format!("{:4} {:7} states  {}", kill.property, kill.states, kill.by),
        (None, Some(reason)) => format!("needs no test: {reason}"),
        (None, None) => "SURVIVED".to_owned(),
    };
    let change = match row.change {
        Change::LeftOut => "skipped",
        Change::ErrorIgnored => "error ignored",
    };
    format!("{:56} {change:13} {:6.2} s  {end}\n", row.place, row.seconds)
}
