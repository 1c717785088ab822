//! The `crashcheck` command: its subcommands and their arguments.
//!
//! I own what a user types. How a command talks and ends is in [`console`]. I check nothing myself.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

use crate::block;
use crate::block::command::BlockArgs;
use crate::calibrate;
use crate::calibrate::command::CalibrateArgs;
pub use crate::console::Exit;
use crate::console::{self, EXIT_CODES, complain, escape};
use crate::explore::worker::{self, WORK};
use crate::record::ptrace::{self, TRACED};
use crate::sandbox::namespaces::{self, SUPERVISE, TIED, die_with_parent};
use crate::sandbox::privileges::{self, AS, leave_machine};

mod checker;
mod explore;
mod fault;
mod fuzz;
mod init;
mod mount;
mod moved;
mod mutate;
mod record;
mod replay;
mod setup;
mod show;
mod subjects;
mod test;

/// First arguments with which this program starts itself. A program that holds the checker hands them to [`main`].
pub const INNER: [&str; 5] = [SUPERVISE, TRACED, AS, WORK, TIED];

/// What this program says to who only gives its name.
const FIRST: &str = "\
Shows what a crash does to the files of your program. The program is not changed.

  crashcheck test --dir DIR -- COMMAND

runs COMMAND, which keeps its files in DIR, tries what a power failure can leave of them, and names the sync that is
missing. Here is one to begin with:

  mkdir data && echo old > data/conf
  crashcheck test --dir data -- sh -c 'echo new > data/tmp && mv data/tmp data/conf'

With --check CHECKER it is your own command that says whether the files are right; crashcheck init writes one to
start from. More: crashcheck test --help, and crashcheck --help for everything else.
";

const EXAMPLES: &str = include_str!("cli/examples.txt");

#[derive(Parser, Debug)]
#[command(version, about = "Shows what a crash does to the files of your program", after_help = EXIT_CODES)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Records a program and tries what a crash can leave of its files, in one go
    #[command(after_help = test::TEST_HELP)]
    Test(test::TestArgs),
    /// Writes a workload and a checker to start from, or a helper for your tests
    #[command(after_help = EXIT_CODES)]
    Init(init::InitArgs),
    /// Records what a program does to a directory
    #[command(after_help = record::RECORD_HELP)]
    Record(record::RecordArgs),
    /// Tries the crash states of a recording with a checker, and explains what fails
    #[command(after_help = explore::EXPLORE_HELP)]
    Explore(explore::ExploreArgs),
    /// Generates workloads for an adapter of your store, and prints the shortest that loses data
    #[command(after_help = fuzz::FUZZ_HELP)]
    Fuzz(fuzz::FuzzArgs),
    /// Drops each sync of a recording in turn, and says which of them the checker misses
    #[command(after_help = mutate::MUTATE_HELP)]
    MutateSyncs(mutate::MutateArgs),
    /// Runs a program with one call failing, again and again
    #[command(after_help = fault::FAULT_HELP)]
    Fault(fault::FaultArgs),
    /// Cuts the power under a program or a cluster that runs, and starts it again on what is left
    #[command(after_help = mount::MOUNT_HELP)]
    Mount(mount::MountArgs),
    /// Lays out one state of a recording as a directory
    #[command(after_help = EXIT_CODES)]
    Replay(replay::ReplayArgs),
    /// Prints what a recording holds
    #[command(after_help = EXIT_CODES)]
    Show(show::ShowArgs),
    /// Records and explores known libraries, and compares the verdicts with what is expected
    #[command(after_help = subjects::HELP)]
    Subjects(subjects::SubjectsArgs),
    /// Runs a program on a real file system over a device that records, and checks what crashes leave
    #[command(after_help = EXIT_CODES)]
    Block(BlockArgs),
    /// Shows on this kernel's file systems that the profiles predict every outcome seen
    #[command(after_help = EXIT_CODES)]
    Calibrate(CalibrateArgs),
    Generate(console::manual::Generate),
    /// Runs `seawall-check`, whose help describes the options
    #[command(hide = true, after_help = EXIT_CODES)]
    Engine(moved::EngineArgs),
    #[command(hide = true)]
    Kill(moved::KillArgs),
    #[command(hide = true)]
    CalibrateControl,
    #[command(hide = true)]
    BlockMounter,
    #[command(hide = true)]
    BlockServer {
        max_log: u64,
    },
}

/// Runs the command.
#[must_use]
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
    let cli: Cli = match console::parse(words, EXAMPLES) {
        Ok(cli) => cli,
        Err(exit) => return exit,
    };
    if let Err(e) = leave_machine() {
        return console::end(Err(e));
    }
    console::end(match cli.command {
        Command::Test(args) => test::test(&args),
        Command::Init(args) => init::init(&args),
        Command::Record(args) => record::record(&args),
        Command::Explore(args) => explore::explore(&args),
        Command::Fuzz(args) => fuzz::fuzz(&args),
        Command::MutateSyncs(args) => mutate::mutate(&args),
        Command::Fault(args) => fault::fault(&args),
        Command::Mount(args) => mount::mount(&args),
        Command::Replay(args) => replay::replay(&args),
        Command::Show(args) => show::show(&args),
        Command::Subjects(args) => subjects::subjects(&args),
        Command::Block(args) => block::command::run(&args),
        Command::Calibrate(args) => calibrate::command::run(&args),
        Command::Generate(args) => args
            .run(Cli::command(), EXAMPLES, &mut std::io::stdout())
            .map(|()| Exit::Pass)
            .map_err(Into::into),
        Command::Engine(args) => moved::hand_over(&args.0),
        Command::Kill(args) => moved::hand_over(&args.translated()),
        Command::CalibrateControl => calibrate::control::work().map(|()| Exit::Pass),
        Command::BlockMounter => block::mounter::serve().map(|()| Exit::Pass),
        Command::BlockServer { max_log } => block::server::serve(max_log).map(|()| Exit::Pass),
    })
}

/// What this program does when it is started by itself.
fn inner() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    let what = arguments.next()?;
    let rest = arguments.collect::<Vec<OsString>>();
    let done = match what.to_str()? {
        namespaces::SUPERVISE => namespaces::supervise(&rest),
        ptrace::TRACED => ptrace::traced(&rest),
        privileges::AS => privileges::step_down(&rest),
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
