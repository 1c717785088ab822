//! The `crashcheck` command: parses the arguments and dispatches to a subcommand.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

use crate::advice;
use crate::block;
use crate::block::command::BlockArgs;
use crate::calibrate;
use crate::calibrate::command::CalibrateArgs;
use crate::campaign::power_loss;
pub use crate::console::Exit;
use crate::console::{self, EXIT_CODES, complain, escape};
use crate::explore::worker::{self, WORK, corruption, plain};
use crate::record::ptrace::{self, TRACED};
use crate::record::served::{self, SERVE};
use crate::sandbox::namespaces::{self, SUPERVISE, TIED, die_with_parent};
use crate::sandbox::privileges::{self, AS, leave_machine};
use crate::sandbox::{crash_watch, machine, user_namespace};

mod checker;
mod cluster;
mod corrupt;
mod explore;
mod fault;
mod fuzz;
mod init;
mod method;
mod mount;
mod moved;
mod mutate;
mod node;
mod record;
mod replay;
mod report_files;
mod server;
mod setup;
mod show;
mod subjects;
mod test;

use report_files::ReportFiles;

/// The first arguments with which crashcheck re-executes itself. A program that embeds crashcheck must pass them to
/// [`main`].
pub const INNER: [&str; 6] = [SUPERVISE, TRACED, AS, WORK, TIED, SERVE];

/// Printed when the command is run without arguments.
const FIRST: &str = "\
Finds crash-consistency bugs in an unmodified program.

  crashcheck test --dir DIR -- COMMAND

runs COMMAND, which keeps its files in DIR, checks the states that a power failure can leave there, and reports
each missing fsync. For example:

  mkdir data && echo old > data/conf
  crashcheck test --dir data -- sh -c 'echo new > data/tmp && mv data/tmp data/conf'

With --check CHECKER, your own command decides whether a state is correct; crashcheck init writes a template.
See crashcheck test --help for the options, and crashcheck --help for the other commands.
";

const EXAMPLES: &str = include_str!("cli/examples.txt");

/// The headings of `--help`, each with its subcommands. The project's own tests, `subjects` and `calibrate`, are left out.
const SECTIONS: [(&str, &[&str]); 5] = [
    ("Commands", &["test", "init"]),
    ("Commands for recordings", &["record", "explore", "replay", "show"]),
    ("Commands for further tests", &["mutate-syncs", "fault", "corrupt", "fuzz"]),
    ("Commands for running systems and real file systems", &["mount", "cluster", "node", "block"]),
    ("Commands for packaging", &["generate"]),
];

/// The template of `--help`. clap itself has only one heading for subcommands. Programs that list them read up to the first
/// empty line, so there is none between the sections.
fn overview() -> String {
    let all = Command::augment_subcommands(clap::Command::new("crashcheck"));
    let row = |name: &&str| {
        let about = all.find_subcommand(name).and_then(clap::Command::get_about);
        format!("  {name:13} {}\n", about.expect("each subcommand has a description"))
    };
    let section = |(heading, names): (&str, &[&str])| {
        format!("{heading}:\n{}", String::from_iter(names.iter().map(row)))
    };
    let sections = SECTIONS.map(section).concat();
    format!(
        "{{before-help}}{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{sections}\nOptions:\n{{options}}{{after-help}}"
    )
}

#[derive(Parser, Debug)]
#[command(version, about = "Find crash-consistency bugs in an unmodified program", after_help = EXIT_CODES)]
#[command(help_template = overview())]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Record a program and check its crash states, in one step
    #[command(after_help = test::TEST_HELP)]
    Test(test::TestArgs),
    /// Write a template workload and checker, or a helper for your test framework
    #[command(after_help = EXIT_CODES)]
    Init(init::InitArgs),
    /// Record a program's file operations in a directory
    #[command(after_help = record::RECORD_HELP)]
    Record(record::RecordArgs),
    /// Check the crash states of a recording, and explain the failures
    #[command(after_help = explore::EXPLORE_HELP)]
    Explore(explore::ExploreArgs),
    /// Generate workloads for your store, and print the shortest that loses data
    #[command(after_help = fuzz::FUZZ_HELP)]
    Fuzz(fuzz::FuzzArgs),
    /// Remove each sync in turn, and report the removals that your checker does not detect
    #[command(after_help = mutate::MUTATE_HELP)]
    MutateSyncs(mutate::MutateArgs),
    /// Run a program repeatedly, injecting an error into one system call each time
    #[command(after_help = fault::FAULT_HELP)]
    Fault(fault::FaultArgs),
    /// Corrupt each file in turn, and report whether the program notices or returns wrong data
    #[command(after_help = corrupt::CORRUPT_HELP)]
    Corrupt(corrupt::CorruptArgs),
    /// Simulate power losses under a running program or cluster, restarting it after each
    #[command(after_help = mount::MOUNT_HELP)]
    Mount(mount::MountArgs),
    /// Run nodes that lose power one at a time, under the control of your test harness
    #[command(after_help = cluster::CLUSTER_HELP)]
    Cluster(cluster::ClusterArgs),
    /// Power a node of a running cluster on or off, or make its disk fail
    #[command(after_help = node::NODE_HELP)]
    Node(node::NodeArgs),
    /// Write one crash state of a recording to a directory
    #[command(after_help = EXIT_CODES)]
    Replay(replay::ReplayArgs),
    /// Print the steps of a recording
    #[command(after_help = EXIT_CODES)]
    Show(show::ShowArgs),
    /// Test well-known storage libraries, and compare the verdicts with the expected ones
    #[command(after_help = subjects::HELP)]
    Subjects(subjects::SubjectsArgs),
    /// Record a program at the block level under a real file system, and check its crash states
    #[command(after_help = EXIT_CODES)]
    Block(BlockArgs),
    /// Check that the profiles predict every crash outcome of this kernel's file systems
    #[command(after_help = EXIT_CODES)]
    Calibrate(CalibrateArgs),
    Generate(console::manual::Generate),
    /// Run `seawall-check`, whose help describes the options
    #[command(hide = true, after_help = EXIT_CODES)]
    Engine(moved::EngineArgs),
    #[command(hide = true)]
    Kill(moved::KillArgs),
    #[command(hide = true)]
    CalibrateControl,
    #[command(hide = true)]
    ClusterNode,
    #[command(hide = true)]
    BlockMounter,
    #[command(hide = true)]
    BlockServer {
        max_log: u64,
    },
}

/// Runs the command.
pub fn main() -> ExitCode {
    if let Some(exit) = inner() {
        return exit;
    }
    let mut words: Vec<OsString> = std::env::args_os().collect();
    if words.get(1).is_some_and(|word| word == TIED) {
        words.remove(1);
        if let Err(e) = die_with_parent() {
            return console::end(Err(e));
        }
    }
    if words.len() == 1 {
        return console::end(console::print(FIRST).map(|()| Exit::Usage));
    }
    advice::set_subcommand(words[1].to_string_lossy().into_owned(), Cli::command);
    let cli: Cli = match console::parse(words.clone(), EXAMPLES) {
        Ok(cli) => cli,
        Err(exit) => {
            if exit == Exit::Usage.into() {
                ReportFiles::after_usage_error(&words);
            }
            return exit;
        }
    };
    let reports = match &cli.command {
        Command::Test(args) => args.report_files(),
        Command::Explore(args) => args.report_files(),
        _ => ReportFiles::default(),
    };
    console::end(reports.around(|| run(cli.command)))
}

fn run(command: Command) -> anyhow::Result<Exit> {
    leave_machine()?;
    match command {
        Command::Test(args) => test::test(&args),
        Command::Init(args) => init::init(&args),
        Command::Record(args) => record::record(&args),
        Command::Explore(args) => explore::explore(&args),
        Command::Fuzz(args) => fuzz::fuzz(&args),
        Command::MutateSyncs(args) => mutate::mutate(&args),
        Command::Fault(args) => fault::fault(&args),
        Command::Corrupt(args) => corrupt::corrupt(&args),
        Command::Mount(args) => mount::mount(&args),
        Command::Cluster(args) => cluster::cluster(&args),
        Command::Node(args) => node::node(&args),
        Command::ClusterNode => power_loss::node::serve().map(|()| Exit::Pass),
        Command::Replay(args) => replay::replay(&args),
        Command::Show(args) => show::show(&args),
        Command::Subjects(args) => subjects::subjects(&args),
        Command::Block(args) => block::command::run(&args),
        Command::Calibrate(args) => calibrate::command::run(&args),
        Command::Generate(args) => {
            let written = args.run(Cli::command(), EXAMPLES, &mut std::io::stdout());
            console::unless_closed(written.map_err(Into::into)).map(|()| Exit::Pass)
        }
        Command::Engine(args) => moved::hand_over(&args.0),
        Command::Kill(args) => moved::hand_over(&args.translated()),
        Command::CalibrateControl => calibrate::control::work().map(|()| Exit::Pass),
        Command::BlockMounter => block::mounter::serve().map(|()| Exit::Pass),
        Command::BlockServer { max_log } => block::server::serve(max_log).map(|()| Exit::Pass),
    }
}

/// Handles the internal subcommands with which crashcheck re-executes itself.
fn inner() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    let what = arguments.next()?;
    let rest = arguments.collect::<Vec<OsString>>();
    let done = match what.to_str()? {
        SUPERVISE => match rest.first().and_then(|kind| kind.to_str()) {
            Some(crash_watch::WATCH) => crash_watch::run(&rest[1..]),
            Some(machine::PROBE) => machine::answer(&rest[1..]),
            Some(plain::PLAIN) => plain::supervise(&rest[1..]),
            Some(kind) if kind == user_namespace::MAP_IDS[1] => user_namespace::map_ids(),
            _ => namespaces::supervise(&rest),
        },
        ptrace::TRACED => ptrace::traced(&rest),
        privileges::AS => privileges::step_down(&rest),
        SERVE => served::serve(&rest),
        WORK if rest.first().is_some_and(|kind| kind == corruption::CORRUPT) => {
            corruption::serve(&rest[1..]).map(|()| 0)
        }
        WORK => worker::serve(&rest).map(|()| 0),
        _ => return None,
    };
    Some(match done {
        Ok(code) => ExitCode::from(u8::try_from(code).unwrap_or(255)),
        Err(e) => {
            let _ = complain(&escape::word(&format!("{e:#}")));
            ExitCode::from(127)
        }
    })
}
