//! The `seawall-chaos` command: a fault test for a real cluster of `seawall-node` or etcd.
//!
//! - `network` and `machines` provide a network that can be partitioned, and machines that can lose power.
//! - `cluster` supervises one server on each machine. That machine's `agent` runs its `command`, and does the `damage`.
//! - `faults` holds the schedules, which are built from `conditions`, `freezer`, `ballast`, `operator` and `waiting`.
//! - `workload` and `observer` record a `history`, which `judge` checks against `model`.
//! - `counters` records the nodes' metrics, and `coverage` requires evidence that the nodes did their work.
//! - `report` and `page` present the result, and `bugs` holds the controls that must fail.

mod agent;
mod ballast;
mod bugs;
mod cluster;
mod command;
mod conditions;
mod counters;
mod coverage;
mod damage;
mod faults;
mod freezer;
mod history;
mod judge;
mod machines;
mod model;
mod network;
mod observer;
mod operator;
mod options;
mod page;
mod report;
mod run;
mod waiting;
mod workload;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, Parser};

use crate::options::Options;
use crate::report::Verdict;

/// The exit code by which automake and Meson recognize a skipped test.
const SKIPPED: u8 = 77;

/// Run a cluster under faults with concurrent clients, and check what the clients saw.
#[derive(Parser)]
#[command(name = "seawall-chaos", version, args_conflicts_with_subcommands = true)]
#[command(
    after_help = "Exit codes: 0 passed, 1 failed, 2 usage, 3 not measured, 77 skipped (needs root and FUSE)."
)]
struct Arguments {
    #[command(flatten)]
    options: Options,
    #[command(subcommand)]
    internal: Option<Internal>,
}

#[derive(clap::Subcommand)]
enum Internal {
    /// The first process of a simulated machine
    #[command(hide = true)]
    Agent { dir: PathBuf },
    /// A node with an injected bug
    #[command(hide = true)]
    Serve {
        #[arg(long)]
        bug: bugs::Bug,
        #[command(flatten)]
        settings: Box<seawall_node::Settings>,
    },
}

fn main() -> ExitCode {
    let Arguments { options, internal } = Arguments::parse();
    let result = match internal {
        Some(Internal::Agent { dir }) => agent::serve(&dir).map(|()| 0),
        Some(Internal::Serve { bug, settings }) => bugs::serve(*settings, bug).map(|()| 0),
        None => test(options),
    };
    ExitCode::from(result.unwrap_or_else(|e| {
        println!("{}: {e:#}", Verdict::NotMeasured);
        Verdict::NotMeasured as u8
    }))
}

fn test(options: Options) -> anyhow::Result<u8> {
    if let Err(missing) = isolate() {
        println!("SKIPPED: {missing:#}");
        return Ok(SKIPPED);
    }
    let options = options.resolve().unwrap_or_else(|e| {
        Arguments::command().error(clap::error::ErrorKind::ValueValidation, format!("{e:#}")).exit()
    });
    Ok(run::run(&options)? as u8)
}

/// Leaves the host's network, before any thread is started.
fn isolate() -> anyhow::Result<()> {
    use anyhow::Context;
    anyhow::ensure!(nix::unistd::geteuid().is_root(), "seawall-chaos needs root");
    let fuse = std::fs::File::options().read(true).write(true).open("/dev/fuse");
    fuse.context("seawall-chaos needs FUSE, and cannot open /dev/fuse")?;
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET)
        .context("seawall-chaos needs network namespaces")
}
