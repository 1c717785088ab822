//! `seawall-check scoreboard`: divides the time limit among the rows, and saves progress so that a run can resume.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Args;
use crashcheck_console::escape;
use crashcheck_console::{Exit, bar, complain, values};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::Common;
use super::output::{print, print_json};
use crate::scoreboard::{self, Seed, Size};

#[derive(Args, Debug)]
pub(super) struct ScoreboardArgs {
    /// How much to test
    #[arg(value_enum, default_value = "gate")]
    size: Size,
    /// Run only the rows whose name contains this text
    #[arg(long, value_name = "NAME", default_value = "")]
    row: String,
    /// Divide this time limit among the rows, such as 90 or 10m
    #[arg(long, value_parser = values::whole_seconds)]
    seconds: Option<u64>,
    /// Resume from this file, and save progress to it every minute
    #[arg(long, value_name = "FILE")]
    progress: Option<PathBuf>,
    #[command(flatten)]
    common: Common,
}

/// How often progress is saved.
const PIECE: Duration = Duration::from_secs(60);

/// The contents of the `--progress` file.
#[derive(Serialize, Deserialize)]
struct Scored {
    size: Size,
    #[serde(default)]
    seed: Seed,
    rows: Vec<scoreboard::Row>,
}

impl Scored {
    /// Replaces the file atomically, because the process may be killed at any time.
    fn save(&self, file: &Path) -> anyhow::Result<()> {
        let mut beside = file.as_os_str().to_owned();
        beside.push(".new");
        std::fs::write(&beside, serde_json::to_vec(self)?)?;
        Ok(std::fs::rename(beside, file)?)
    }
}

/// Loads the progress of an earlier run.
fn earlier(args: &ScoreboardArgs, size: Size) -> anyhow::Result<Scored> {
    let seed = Seed(args.common.seed);
    let Some(file) = args.progress.as_ref().filter(|file| file.exists()) else {
        return Ok(Scored { size, seed, rows: Vec::new() });
    };
    let scored =
        std::fs::read(file).map_err(anyhow::Error::from).and_then(|b| Ok(serde_json::from_slice(&b)?));
    let mut scored: Scored = scored.with_context(|| format!("cannot resume from {}", file.display()))?;
    ensure!(scored.size == size, "{} was written by a scoreboard of a different size", file.display());
    ensure!(scored.seed == seed, "{} was written with --seed {}", file.display(), scored.seed.0);
    // Release ea81978 had no such counter.
    scored.rows.iter_mut().for_each(|row| row.tally.include("needless", 0));
    Ok(scored)
}

pub(super) fn run(args: &ScoreboardArgs) -> anyhow::Result<Exit> {
    let size = args.size;
    let mut scored = match earlier(args, size) {
        Ok(scored) => scored,
        Err(e) => {
            complain(&escape::word(&format!("{e:#}; name another file for --progress")))?;
            return Ok(Exit::Usage);
        }
    };
    let wanted: Vec<_> = scoreboard::ROWS.iter().filter(|(name, _)| name.contains(&args.row)).collect();
    if wanted.is_empty() {
        let names: Vec<&str> = scoreboard::ROWS.iter().map(|(name, _)| *name).collect();
        complain(&format!("--row must match part of one of these names: {}", names.join("; ")))?;
    }
    let end = args.seconds.map(|seconds| Instant::now() + Duration::from_secs(seconds));
    print(&format!(
        "{:34} {:>9} {:>7} {:>12} {:>8} {:>7} {:>8}\n",
        "fault", "cases", "silent", "false alarms", "needless", "panics", "seconds"
    ))?;
    let bar = bar(wanted.len() as u64);
    let mut rows = Vec::new();
    for (number, (name, make)) in wanted.iter().enumerate() {
        bar.set_message(*name);
        let rows_left = u32::try_from(wanted.len() - number)?;
        // Guarantee each row some time, even if a slow case in an earlier row used it all.
        let least = Duration::from_secs(args.seconds.unwrap_or(0)) / u32::try_from(4 * wanted.len())?;
        let share = end.map(|end| Instant::now() + ((end - Instant::now()) / rows_left).max(least));
        let at = scored.rows.iter().position(|row| row.name == *name).unwrap_or_else(|| {
            scored.rows.push(scoreboard::Row::new(name));
            scored.rows.len() - 1
        });
        scored.rows[at].seed = scored.seed;
        let mut length = PIECE;
        while !scored.rows[at].finished && scored.rows[at].tally.is_pass() {
            let left = share.map(|end| end.saturating_duration_since(Instant::now()));
            if left.is_some_and(|left| left.is_zero()) {
                break;
            }
            let limit =
                if args.progress.is_some() { Some(left.map_or(length, |l| l.min(length))) } else { left };
            let first = scored.rows[at].next;
            scored.rows[at].go_on(*make, size, args.common.jobs(), limit);
            // Double the interval if not even one case finished.
            length *= if scored.rows[at].next == first { 2 } else { 1 };
            if let Some(file) = &args.progress {
                scored.save(file)?;
            }
        }
        bar.inc(1);
        let row = &scored.rows[at];
        let tally = &row.tally;
        let rest = if row.finished { String::new() } else { format!("; resumes at case {}", row.next) };
        let line = format!(
            "{:34} {:9} {:7} {:12} {:8} {:7} {:8.1}  {}{rest}\n",
            row.name,
            tally["cases"],
            tally["silent"],
            tally["false_alarms"],
            tally["needless"],
            tally["panics"],
            tally.seconds,
            row.what
        );
        let findings: String = tally.findings.iter().map(|finding| format!("    {finding}\n")).collect();
        bar.suspend(|| print(&(line + &findings)))?;
        rows.push(row.clone());
    }
    bar.finish_and_clear();
    let (verdict, text) = if rows.iter().any(scoreboard::Row::is_wrong) {
        (Exit::Finding, "FAIL")
    } else if rows.is_empty() || rows.iter().any(|row| row.tally["cases"] == 0) {
        (Exit::NotMeasured, "NOT-MEASURED")
    } else {
        (Exit::Pass, "PASS")
    };
    print(&format!("{text}\n"))?;
    print_json(args.common.json, &json!({ "verdict": text, "seed": scored.seed, "rows": rows }))?;
    Ok(verdict)
}
