//! Migrates between seawall and raft-log, raft-engine and redb, in both directions and in real processes.
//!
//! The adapters are in `bench/peers`. `openraft` and `raft_rs` also show how an application opens each store for a migration.

mod bad_input;
mod direction;
mod kills;
mod openraft;
mod raft_rs;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::{Parser, Subcommand};
use seawall_migrate::{Options, Phase};

use direction::{Direction, Kind, NODE};

/// Migrates between seawall and raft-log, raft-engine and redb
#[derive(Parser)]
struct Arguments {
    /// Entries in each log
    #[arg(long, global = true, default_value_t = 3000)]
    entries: u64,
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Migrate each store to seawall and back, compare, and print the time and the peak memory
    RoundTrips,
    /// Kill migrations at random points, and check that nothing is lost
    Kills {
        #[arg(default_value_t = 12)]
        kills: usize,
        /// Replays the delays, though not the exact timing
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Check the errors for sources that are corrupt, running or of another node, and for targets that are in use
    BadInput {
        /// Also migrate into this directory, whose file system must be too small for the log
        #[arg(long)]
        small_disk: Option<PathBuf>,
    },
    /// Create the source store in the current directory
    Fill(Direction),
    /// Run one migration in the current directory
    Migrate(Direction),
    /// Check what an interrupted migration left in the current directory, finish it, and check the result
    Recover {
        #[command(flatten)]
        direction: Direction,
        /// The migration had returned, so the target must already be current
        #[arg(long)]
        finished: bool,
    },
}

fn main() -> Result<()> {
    let (Arguments { entries, action }, here) = (Arguments::parse(), Path::new("."));
    match action {
        Action::RoundTrips => round_trips(entries),
        Action::Kills { kills, seed } => {
            kills::run(kills, seed, entries).with_context(|| format!("replay: kills {kills} --seed {seed}"))
        }
        Action::BadInput { small_disk } => bad_input::run(entries, small_disk.as_deref()),
        Action::Fill(direction) => direction.from.fill(&direction.from.path(here), NODE, entries),
        Action::Migrate(direction) => migrate(direction, here),
        Action::Recover { direction, finished } => {
            let current = direction.current(here, entries)?;
            ensure!(!finished || current == Some(direction.to), "a finished migration was undone");
            direction.finish(here, entries)
        }
    }
}

/// Prints a line when the hand-over starts, and the time and peak memory at the end.
fn migrate(direction: Direction, dir: &Path) -> Result<()> {
    let start = Instant::now();
    let options = Options::default().on_progress(|progress| {
        if progress.phase == Phase::Verify && progress.done == progress.total {
            println!("{progress}");
        }
    });
    direction.migrate(&direction.from.path(dir), &direction.to.path(dir), options)?;
    // crashcheck notes this line, and requires the target to be current in every later crash state.
    println!("durable-ack switched");
    let status = std::fs::read_to_string("/proc/self/status")?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
    let peak: u64 = peak.context("no peak memory in /proc/self/status")?.trim().parse()?;
    println!("done in {:.1} s, peak memory {} MiB", start.elapsed().as_secs_f64(), peak >> 10);
    Ok(())
}

/// The command that runs one migration in a process of its own.
fn migration(direction: Direction, dir: &Path) -> Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("migrate").args([direction.from.to_string(), direction.to.to_string()]).current_dir(dir);
    Ok(command)
}

fn round_trips(entries: u64) -> Result<()> {
    for there in Kind::PEERS.map(Direction::importing) {
        let dir = tempfile::tempdir()?;
        there.from.fill(&there.from.path(dir.path()), NODE, entries)?;
        for direction in [there, there.reversed()] {
            let output = migration(direction, dir.path())?.output()?;
            ensure!(output.status.success(), "{direction}: {}", String::from_utf8_lossy(&output.stderr));
            ensure!(
                direction.current(dir.path(), entries)? == Some(direction.to),
                "{direction}: not switched"
            );
            let figures = String::from_utf8(output.stdout)?;
            println!("{direction}: {entries} entries equal, {}", figures.lines().last().unwrap_or_default());
        }
    }
    Ok(())
}
