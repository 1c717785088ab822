//! `seawall-bench groups`: the cost per group of votes, scrubs and status calls, to expose anything that scales badly.

use std::path::Path;
use std::time::Instant;

use anyhow::ensure;
use seawall::{Entry, GroupId, Outcome, Vote, WriteBatch};
use seawall_bench::store::{at_full_size, create, durably};
use serde::Serialize;

use crate::{print, print_head};
use seawall_bench::stats::median;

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

/// A call at a size.
#[derive(Serialize)]
struct Row {
    groups: u64,
    call: &'static str,
    micros: f64,
    ratio_to_fewest: f64,
}

/// Microseconds of each call, in the order of [`CALLS`].
type Costs = [f64; 3];
const CALLS: [&str; 3] = ["vote, a group", "scrub, a group", "status, a group"];

impl Args {
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        ensure!(self.groups.iter().all(|n| *n > 0), "--groups must be at least 1");
        let temporary = tempfile::tempdir_in(dir)?;
        print_head(self.json, "| groups | call | us | ratio to the fewest |\n|---:|---|---:|---:|")?;
        let mut fewest = None;
        for groups in &self.groups {
            let one = |round| measure(&temporary.path().join(format!("{groups}-{round}")), *groups);
            let rounds = (0..self.rounds).map(one).collect::<anyhow::Result<Vec<Costs>>>()?;
            let of = |call: usize| median(&rounds.iter().map(|costs| costs[call]).collect::<Vec<_>>());
            let costs: Costs = std::array::from_fn(of);
            let base = *fewest.get_or_insert(costs);
            for (n, call) in CALLS.into_iter().enumerate() {
                let (micros, ratio_to_fewest) = (costs[n], costs[n] / base[n]);
                let row = Row { groups: *groups, call, micros, ratio_to_fewest };
                let text = format_args!("| {groups} | {call} | {micros:.2} | {ratio_to_fewest:.2} |");
                print(self.json, &row, text)?;
            }
        }
        Ok(())
    }
}

/// Creates `groups` groups with one entry each, and returns each call's microseconds per group.
fn measure(store: &Path, groups: u64) -> anyhow::Result<Costs> {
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
    std::fs::remove_dir_all(store)?;
    Ok([vote, scrub, status])
}
