//! `seawall-bench groups`: the cost per group of votes, scrubs and status calls, to expose anything that scales badly.

use std::path::Path;
use std::time::Instant;

use anyhow::ensure;
use seawall::{Entry, GroupId, Outcome, Vote, WriteBatch};
use seawall_bench::results::{Figures, figures, repeated};
use seawall_bench::store::{at_full_size, create, durably};
use seawall_bench::table::{Column, Printer, TEXT};
use serde_json::json;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Numbers of groups; ratios are relative to the first.
    #[arg(long, value_delimiter = ',', default_values_t = [1_000, 10_000, 20_000])]
    groups: Vec<u64>,
    /// Number of rounds.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Print one JSON object per line instead of a table.
    #[arg(long)]
    json: bool,
}

const COLUMNS: [Column<'_>; 4] = [
    ("groups", "groups", 0),
    ("call", "call", TEXT),
    ("us", "micros", 2),
    ("ratio to the fewest", "ratio_to_fewest", 2),
];
const CALLS: [&str; 3] = ["vote, a group", "scrub, a group", "status, a group"];

impl Args {
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        ensure!(self.groups.iter().all(|n| *n > 0), "--groups must be at least 1");
        let (printer, mut fewest) = (Printer::new(self.json, &COLUMNS)?, None);
        for groups in &self.groups {
            let series = repeated(self.rounds, || measure(tempfile::tempdir_in(dir)?.path(), *groups))?;
            let fewest = fewest.get_or_insert_with(|| series.clone());
            for call in CALLS {
                let micros = series.median(call);
                let ratio = micros.zip(fewest.median(call)).map(|(micros, base)| micros / base);
                printer.row(
                    &json!({ "groups": groups, "call": call, "micros": micros, "ratio_to_fewest": ratio }),
                )?;
            }
        }
        Ok(())
    }
}

/// Creates `groups` groups with one entry each, and returns each call's microseconds per group.
fn measure(store: &Path, groups: u64) -> anyhow::Result<Figures> {
    let engine = create(store, &at_full_size())?;
    let ids: Vec<u64> = (1..=groups).collect();
    for some in ids.chunks(500) {
        let mut batch = WriteBatch::new();
        for id in some {
            batch.create_group(GroupId(*id)).append(GroupId(*id), Entry::command(1, 1, vec![7; 64]));
        }
        durably(&engine, batch)?;
    }
    let each = |begun: Instant| begun.elapsed().as_secs_f64() * 1e6 / groups as f64;
    let begun = Instant::now();
    let mut last = None;
    for id in &ids {
        let mut batch = WriteBatch::new();
        batch.vote(GroupId(*id), Vote::new(2, 0, *b"candidate 1"));
        last = Some(engine.write_timeout(batch, std::time::Duration::from_secs(60))?);
    }
    let settled = last.map(|ticket| ticket.wait());
    ensure!(settled == Some(Outcome::Durable), "the store failed");
    let vote = each(begun);
    let begun = Instant::now();
    ensure!(engine.scrub(u64::MAX)?.entries == groups, "an entry was passed over");
    let scrub = each(begun);
    let begun = Instant::now();
    ensure!(engine.status().groups.len() as u64 == groups, "a group was passed over");
    let status = each(begun);
    engine.close()?;
    Ok(figures(CALLS.into_iter().zip([vote, scrub, status])))
}
