//! `seawall-check mutants`: prints how each injected bug was caught, and which weaker crash models also catch it.

use crashcheck_console::{Exit, bar};
use crashcheck_core::method::WEAKER;
use serde_json::json;

use super::MutantArgs;
use super::output::print;
use crate::mutants;

pub(super) fn run(args: &MutantArgs, no_hints: bool) -> anyhow::Result<Exit> {
    let bugs: Vec<_> = mutants::hunted().filter(|bug| bug.name().contains(&args.row)).collect();
    let total = bugs.len();
    let bar = bar(total as u64);
    let (hunt, timeout): (fn(_, _, _) -> _, _) = if no_hints {
        (mutants::unhinted::hunt, args.timeout(30))
    } else {
        (mutants::hunt, args.timeout(120))
    };
    let search = |bug| hunt(bug, args.common.seed, timeout);
    let rows = mutants::try_each(args.common.jobs(), bugs.into_iter(), search, |row| {
        bar.inc(1);
        bar.set_message(row.bug);
    })?;
    bar.finish_and_clear();
    let mut text = String::new();
    for row in &rows {
        let end = row.killed.as_ref().map_or("SURVIVED".to_owned(), |k| {
            if no_hints {
                return format!("{:4} {:7} cases  {}", k.property, k.states, k.by);
            }
            let marks: String =
                WEAKER.iter().map(|m| if k.weaker.contains(m) { " x" } else { " -" }).collect();
            format!("{:4} {:2} operations {:7} states {marks}  {}", k.property, k.operations, k.states, k.by)
        });
        text.push_str(&format!("{:26} {:6.2} s  {end}\n{:36}{}\n", row.bug, row.seconds, "", row.text));
    }
    let by = |method| rows.iter().flat_map(|r| &r.killed).filter(|k| k.weaker.contains(&method)).count();
    let [by_kill, by_truncation, by_data_loss] = WEAKER.map(by);
    if !no_hints {
        text.push_str(&format!(
            "an x means that a weaker crash model also catches the bug with this sequence: killing the process \
             ({by_kill} bugs), truncating files ({by_truncation}), losing file data but no directory entries \
             ({by_data_loss})\n"
        ));
    }
    let survivors: Vec<&str> = rows.iter().filter(|r| r.killed.is_none()).map(|r| r.bug).collect();
    let killed = rows.len() - survivors.len();
    for (bug, why) in mutants::COVERED.iter().filter(|(bug, _)| bug.name().contains(&args.row)) {
        text.push_str(&format!("not counted: {}, because {why}\n", bug.name()));
    }
    let how = if no_hints {
        format!(" without hints, in {} s of CPU time each", timeout.as_secs())
    } else {
        String::new()
    };
    text.push_str(&format!("{killed} of {total} injected bugs caught{how}\n"));
    print(&text)?;
    let value = json!({ "total": total, "killed": killed, "survivors": survivors, "bugs": rows,
        "found_by_kill": by_kill, "found_by_file_prefix": by_truncation, "found_by_data_loss": by_data_loss });
    args.end(total, &survivors, &value)
}
