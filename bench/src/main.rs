//! `seawall-bench`: what durable writes and an open cost, beside the raw disk and other engines.
//!
//! I own the command line. Absolute figures of a shared disk do not repeat; a ratio to the raw limit
//! of the same round does. I do not know how a workload is driven (see the library).

mod backends;
mod child;
mod compare;
mod crowd;
mod engines;
mod environment;
mod facets;
mod groups;
mod instructions;
mod mirror;
mod mixed;
mod open;
mod pinned;
mod plots;
mod reads;
mod results;
mod ring;
mod small;
mod snapshots;
mod stalls;
mod sustained;
mod syncs;

use std::fmt;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use seawall_bench::role::{self, Role};
use serde::Serialize;

/// Measures seawall beside the raw disk and other engines.
#[derive(Parser)]
#[command(version)]
struct Cli {
    /// Where to put temporary stores; choose the disk to be measured [default: the system's
    /// temporary directory].
    #[arg(long, global = true)]
    dir: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Durable appends of seawall and its peers, as ratios to the raw limit of the same round.
    Compare(compare::Args),
    /// What a comparison kept, as a table.
    Table(compare::TableArgs),
    /// What a comparison kept, as plots and as one page.
    Plots(plots::Args),
    /// Gigabytes into a new store without a rest, beside a raw writer and other engines.
    Sustained(sustained::Args),
    /// The worst append of ten minutes with rotations, compactions, merges, snapshots and a scrub, beside a raw writer's.
    Mixed(mixed::Args),
    /// Compaction, truncation and snapshots of one store, each beside what bounds it.
    Facets(facets::Args),
    /// Votes, scrubs and looks in stores of many groups, beside one of few.
    Groups(groups::Args),
    /// A snapshot of real files through the `seawall` command: sent, changed, and killed on its way.
    Snapshots(snapshots::Args),
    /// An open, a rotation and the memory of a group, with up to 100,000 groups.
    Crowd(crowd::Args),
    /// The time and the space of a new store, and of one with a few entries, beside other engines.
    Small(small::Args),
    /// The longest waits of callers while a sync stalls, and while segments are recycled.
    Stalls(stalls::Args),
    /// The disk and the appends of a store in which a few groups never compact.
    Pinned(pinned::Args),
    /// Appends while one side of a mirror is killed, filled, stalled and rotted, beside one disk.
    Mirror(mirror::Args),
    /// The time and the memory of an open, by the size of the store, beside other engines.
    Open(open::Args),
    /// Scans and random reads, beside other engines and memory.
    Reads(reads::Args),
    /// Ways to make bytes durable: descriptions that sync, direct I/O, a ring.
    Backends(backends::Args),
    /// User instructions of the hot paths, beside the stored baseline.
    Instructions(instructions::Args),
    /// One path, to be counted.
    #[command(hide = true)]
    InstructionsOne(instructions::One),
    #[command(flatten)]
    Role(Role),
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let dir = cli.dir.unwrap_or_else(std::env::temp_dir);
    let done = match cli.command {
        Command::Compare(args) => args.run(&dir),
        Command::Table(args) => args.run(),
        Command::Plots(args) => args.run(),
        Command::Sustained(args) => args.run(&dir),
        Command::Mixed(args) => args.run(&dir),
        Command::Facets(args) => args.run(&dir),
        Command::Groups(args) => args.run(&dir),
        Command::Snapshots(args) => args.run(&dir),
        Command::Crowd(args) => args.run(&dir),
        Command::Small(args) => args.run(&dir),
        Command::Stalls(args) => args.run(&dir),
        Command::Pinned(args) => args.run(&dir),
        Command::Mirror(args) => args.run(&dir),
        Command::Open(args) => args.run(&dir),
        Command::Reads(args) => args.run(&dir),
        Command::Backends(args) => args.run(&dir),
        Command::Instructions(args) => args.run(&dir),
        Command::InstructionsOne(args) => args.run(&dir),
        Command::Role(role) => role.run(role::open),
    };
    seawall_bench::end("seawall-bench", done)
}

/// Prints what stands above the results, which `--json` does without.
fn print_head(json: bool, text: &str) -> io::Result<()> {
    if json { Ok(()) } else { writeln!(io::stdout(), "{text}") }
}

/// Prints a result: with `--json` as an object on a line, else as this text.
fn print(json: bool, result: &impl Serialize, text: fmt::Arguments<'_>) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    Ok(if json { writeln!(out, "{}", serde_json::to_string(result)?) } else { writeln!(out, "{text}") }?)
}
