//! The `seawall-bench` command line. `docs/benchmarks.md` describes the method and the results.

mod backends;
mod child;
mod compare;
mod crowd;
mod engines;
mod facets;
mod groups;
mod instructions;
mod manual;
mod mirror;
mod mixed;
mod neighbour;
mod open;
mod pinned;
mod plots;
mod reads;
mod ring;
mod small;
mod snapshots;
mod stalls;
mod sustained;
mod syncs;
mod targets;
mod throttle;
mod volume;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use seawall_bench::role::{self, Role};
use seawall_bench::scratch::Scratch;

/// Benchmark seawall against the raw disk and other storage engines.
#[derive(Parser)]
#[command(version)]
struct Cli {
    /// Directory for temporary stores, on the disk to measure [default: the system's temporary directory].
    #[arg(long, global = true)]
    dir: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Measure a node's life, Raft clusters and the reference node, and print which targets are met. Takes nine minutes for each volume.
    Targets(targets::Args),
    /// Measure the first writes to a new store, for chosen engines and workloads.
    NewStore(targets::new_store::Args),
    /// Regenerate the figures and charts in docs/benchmarks.md and README.md from bench/results.
    Manual,
    /// Compare the throughput and latency of durable appends across engines.
    Compare(compare::Args),
    /// Print the results saved by `compare --keep` as a table.
    Table(compare::TableArgs),
    /// Draw the results saved by `compare --keep` as SVG plots and an HTML page.
    Plots(plots::Args),
    /// Measure throughput and write amplification over gigabytes of continuous appends.
    Sustained(sustained::Args),
    /// Measure append latency during compaction, segment rewrites, snapshots and scrubbing.
    Mixed(mixed::Args),
    /// Measure the cost of compaction, truncation and snapshot I/O.
    Facets(facets::Args),
    /// Measure the cost per group of votes, scrubs and status calls.
    Groups(groups::Args),
    /// Measure full, incremental and interrupted snapshot transfers with the `seawall` command.
    Snapshots(snapshots::Args),
    /// Measure open time, segment rotation and memory use with up to 100,000 groups.
    Crowd(crowd::Args),
    /// Measure the creation time and disk use of new and small stores.
    Small(small::Args),
    /// Measure the longest waits while a sync stalls or segments are recycled.
    Stalls(stalls::Args),
    /// Measure disk use and throughput when a few groups never compact.
    Pinned(pinned::Args),
    /// Measure appends while one mirror member fails, fills up, stalls or is corrupted.
    Mirror(mirror::Args),
    /// Measure the time and memory needed to open stores of several sizes.
    Open(open::Args),
    /// Compare sequential and random reads across engines.
    Reads(reads::Args),
    /// Compare I/O interfaces for durable writes: fdatasync, synchronous and direct I/O, io_uring.
    Backends(backends::Args),
    /// Count the instructions of the hot paths and compare them with the baseline (needs valgrind).
    Instructions(instructions::Args),
    /// Run one hot path; `instructions` starts this under valgrind.
    #[command(hide = true)]
    InstructionsOne(instructions::One),
    #[command(flatten)]
    Role(Role),
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let dir = cli.dir.unwrap_or_else(std::env::temp_dir);
    let done = match cli.command {
        Command::Targets(args) => args.run(&dir),
        Command::NewStore(args) => Scratch::within(&dir, |dir| args.run(dir)),
        Command::Manual => manual::regenerate(),
        Command::Compare(args) => Scratch::within(&dir, |dir| args.run(dir)),
        Command::Table(args) => args.run(),
        Command::Plots(args) => args.run(),
        Command::Sustained(args) => Scratch::within(&dir, |dir| args.run(dir)),
        Command::Mixed(args) => Scratch::within(&dir, |dir| args.run(dir)),
        Command::Facets(args) => Scratch::within(&dir, |dir| args.run(dir)),
        Command::Groups(args) => Scratch::within(&dir, |dir| args.run(dir)),
        Command::Snapshots(args) => Scratch::within(&dir, |dir| args.run(dir)),
        Command::Crowd(args) => Scratch::within(&dir, |dir| args.run(dir)),
        Command::Small(args) => Scratch::within(&dir, |dir| args.run(dir)),
        Command::Stalls(args) => Scratch::within(&dir, |dir| args.run(dir)),
        Command::Pinned(args) => Scratch::within(&dir, |dir| args.run(dir)),
        Command::Mirror(args) => Scratch::within(&dir, |dir| args.run(dir)),
        Command::Open(args) => Scratch::within(&dir, |dir| args.run(dir)),
        Command::Reads(args) => Scratch::within(&dir, |dir| args.run(dir)),
        Command::Backends(args) => Scratch::within(&dir, |dir| args.run(dir)),
        Command::Instructions(args) => Scratch::within(&dir, |dir| args.run(dir)),
        Command::InstructionsOne(args) => args.run(&dir),
        Command::Role(role) => role.run(role::open),
    };
    seawall_bench::end("seawall-bench", done)
}
