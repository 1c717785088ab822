//! The `seawall` command: parses the command line, runs a subcommand and turns its result into an exit code.

mod commands;
mod exit;
mod print;

use std::io::{self, Write};
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

use crate::exit::{Exit, Failure};
use crate::print::IgnoreClosed;

const EXAMPLES: &str = include_str!("examples.txt");

/// Inspect, back up and maintain seawall stores. Subcommands marked read-only never modify a store.
#[derive(Parser)]
#[command(name = "seawall", version, after_help = exit::HELP)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Status(commands::status::Args),
    Top(commands::top::Args),
    Metrics(commands::metrics::Args),
    Dump(commands::dump::Args),
    Verify(commands::verify::Args),
    History(commands::history::Args),
    Read(commands::read::Args),
    Snapshot(commands::snapshot::Args),
    Append(commands::append::Args),
    Create(commands::create::Args),
    Upgrade(commands::upgrade::Args),
    Doctor(commands::doctor::Args),
    Checkpoint(commands::backup::Checkpoint),
    Restore(commands::backup::Restore),
    Salvage(commands::salvage::Args),
    #[cfg(feature = "archive")]
    Archive(commands::archive::Args),
    Generate(crashcheck_console::manual::Generate),
}

impl Command {
    /// A closed pipe ends a listing early. Any other command runs to its end, because its exit code is a verdict.
    fn run(&self, out: &mut impl Write) -> Result<Exit, Failure> {
        match self {
            Self::Status(args) => args.run(&mut IgnoreClosed(out)),
            Self::Top(args) => args.run(out),
            Self::Metrics(args) => args.run(out),
            Self::Dump(args) => args.run(out),
            Self::Verify(args) => args.run(&mut IgnoreClosed(out)),
            Self::History(args) => args.run(&mut IgnoreClosed(out)),
            Self::Read(args) => args.run(out),
            Self::Snapshot(args) => args.run(out),
            Self::Append(args) => args.run(&mut IgnoreClosed(out)),
            Self::Create(args) => args.run(&mut IgnoreClosed(out)),
            Self::Upgrade(args) => args.run(&mut IgnoreClosed(out)),
            Self::Doctor(args) => args.run(&mut IgnoreClosed(out)),
            Self::Checkpoint(args) => args.run(&mut IgnoreClosed(out)),
            Self::Restore(args) => args.run(&mut IgnoreClosed(out)),
            Self::Salvage(args) => args.run(&mut IgnoreClosed(out)),
            #[cfg(feature = "archive")]
            Self::Archive(args) => args.run(&mut IgnoreClosed(out)),
            Self::Generate(args) => match args.run(Cli::command(), EXAMPLES, out) {
                Err(e) if e.kind() != io::ErrorKind::BrokenPipe => {
                    Err(Failure::new(Exit::Io, e.to_string(), "choose a writable location"))
                }
                _ => Ok(Exit::Ok),
            },
        }
    }
}

fn main() -> ExitCode {
    let cli: Cli = match crashcheck_console::parse(std::env::args_os(), EXAMPLES) {
        Ok(cli) => cli,
        Err(exit) => return exit,
    };
    let mut out = io::BufWriter::new(io::stdout().lock());
    let result = cli.command.run(&mut out).and_then(|exit| {
        IgnoreClosed(&mut out).flush()?;
        Ok(exit)
    });
    match result {
        Ok(exit) => exit.into(),
        Err(failure) if failure.exit == Exit::Ok => Exit::Ok.into(),
        Err(failure) => {
            // Output printed so far is valid, and should appear before the error.
            let _ = out.flush();
            drop(writeln!(io::stderr(), "seawall: {failure}"));
            failure.exit.into()
        }
    }
}
