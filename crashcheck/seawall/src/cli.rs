//! The `seawall-check` command line, with one subcommand for each way of testing the engine.
//!
//! Output conventions and exit codes come from [`crashcheck_console`].

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::{Args, CommandFactory, Parser, Subcommand, ValueEnum};
use crashcheck_console::{self as console, EXIT_CODES, Exit, bar, complain, values};
use crashcheck_core::choices::{Bounds, Tears};
use crashcheck_core::profile::Profile;
use crashcheck_core::replay::replay;
use serde::Serialize;
use serde_json::Value;

use self::output::{print, print_json};
use crate::campaign::{self, Options, crash_failure};
use crate::execute::execute;
use crate::independent::{kill, reader, spec};
use crate::inject::Fault;
use crate::subject::EngineSubject;
use crate::sweeps::{flip, replicas};
use crate::tally::Piece;
use crate::{certificate, inject, temp_dir};

mod calls;
mod killed;
mod mutants;
mod output;
mod scoreboard;
mod simulate;
mod tour;

const EXAMPLES: &str = include_str!("cli/examples.txt");

#[derive(Parser, Debug)]
#[command(version, about = "Crash and fault-injection tests for the seawall storage engine", after_help = EXIT_CODES)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Show in a few seconds how a store is crashed and recovered, and how an injected bug is caught
    #[command(after_help = EXIT_CODES)]
    Tour,
    /// Simulate whole lives of a store, with faults, remedies and an operator's mistakes
    #[command(after_help = EXIT_CODES)]
    Simulate(simulate::SimulateArgs),
    /// Run sequences of operations on a simulated disk and check recovery from their crash states
    #[command(after_help = EXIT_CODES)]
    Explore(ExploreArgs),
    /// Reproduce a finding of `explore`
    #[command(after_help = EXIT_CODES)]
    Replay(ReplayArgs),
    /// Test every kind of fault and print a row of results for each
    #[command(after_help = EXIT_CODES)]
    Scoreboard(scoreboard::ScoreboardArgs),
    /// Check that every injected bug is caught
    #[command(after_help = EXIT_CODES)]
    Mutants {
        #[command(flatten)]
        args: MutantArgs,
        /// Give every bug the same search, without choosing tests or sequences for it
        #[arg(long)]
        no_hints: bool,
    },
    /// Skip each fsync and ignore each write error in turn, and check that the change is caught
    #[command(after_help = EXIT_CODES)]
    MutateCalls(calls::CallArgs),
    /// Flip every bit of a small store and truncate each of its files at every length
    #[command(after_help = EXIT_CODES)]
    FlipBits(Common),
    /// Corrupt the same entries on several replicas and check that they repair each other
    #[command(after_help = EXIT_CODES)]
    Replicas(ReplicasArgs),
    /// Compare the engine with an independent Python reader of the on-disk format
    #[command(after_help = EXIT_CODES)]
    SecondReader(ReaderArgs),
    /// Write execution traces for validation against the TLA+ specification
    #[command(after_help = EXIT_CODES)]
    SpecTraces(TracesArgs),
    /// Repeatedly kill a process that writes to a real directory, and check what it acknowledged
    #[command(after_help = EXIT_CODES)]
    Kill(killed::KillArgs),
    Generate(console::manual::Generate),
    #[command(hide = true, name = temp_dir::SWEEPER)]
    Sweeper,
    #[command(hide = true)]
    KillChild {
        #[arg(long)]
        dir: PathBuf,
        #[arg(long)]
        seed: u64,
        #[arg(long)]
        cycle: u64,
        #[arg(long, value_parser = inject::parse)]
        bug: Option<Fault>,
    },
}

/// Options that most subcommands share.
#[derive(Args, Debug)]
struct Common {
    /// Seed for the choice and order of test cases
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of threads (default: one for each processor)
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=512))]
    jobs: Option<u16>,
    /// Print the result as JSON on the last line
    #[arg(long)]
    json: bool,
}

impl Common {
    fn jobs(&self) -> usize {
        let all = || std::thread::available_parallelism().map_or(1, usize::from);
        self.jobs.map_or_else(all, usize::from)
    }

    fn piece(&self, first: u64, seconds: Option<u64>) -> Piece {
        Piece { jobs: self.jobs(), first, limit: seconds.map(Duration::from_secs) }
    }
}

/// Options of the mutation-testing subcommands.
#[derive(Args, Debug)]
struct MutantArgs {
    /// Test only the mutants whose name contains this text
    #[arg(long, value_name = "NAME", default_value = "")]
    row: String,
    /// Time limit for each mutant (default: 2m for an injected bug, 30s with --no-hints, 20s for a call)
    #[arg(long, value_parser = values::whole_seconds)]
    seconds: Option<u64>,
    #[command(flatten)]
    common: Common,
}

impl MutantArgs {
    fn timeout(&self, default: u64) -> Duration {
        Duration::from_secs(self.seconds.unwrap_or(default))
    }

    /// Prints the JSON result if requested, and returns the exit code.
    fn end(&self, total: usize, survivors: &[&str], value: &Value) -> anyhow::Result<Exit> {
        print_json(self.common.json, value)?;
        Ok(match total {
            0 => {
                complain("no name contains the text given to --row; omit --row to test and list them all")?;
                Exit::NotMeasured
            }
            _ if survivors.is_empty() => Exit::Pass,
            _ => Exit::Finding,
        })
    }
}

/// Bounds on the crash states to explore.
#[derive(Args, Debug)]
struct States {
    /// Test every subset of the unsynced sectors and operations at crash points with at most this many
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u8).range(1..=16))]
    max_units: u8,
    /// At crash points with more, lose (or keep) at most this many
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(0..=4))]
    omissions: u8,
    /// Whether a sector can be torn
    #[arg(long, value_enum, default_value = "none")]
    tears: TearsArg,
    /// Number of consecutive recoveries to interrupt with another crash
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(0..=3))]
    nested: u8,
    /// File-system ordering model: posix-strict, ext4, ext4-noauto_da_alloc, ext4-writeback, xfs or btrfs (incomplete)
    #[arg(long, value_parser = Profile::parse, default_value = "posix-strict")]
    profile: Profile,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum TearsArg {
    /// Each 512-byte sector is written atomically
    None,
    /// One sector in each state may be torn at any byte
    One,
}

impl States {
    fn bounds(&self) -> Bounds {
        Bounds {
            max_subset_units: usize::from(self.max_units),
            omissions: usize::from(self.omissions),
            tears: match self.tears {
                TearsArg::None => Tears::None,
                TearsArg::One => Tears::One,
            },
            nested_depth: self.nested,
            profile: self.profile,
            ..Bounds::default()
        }
    }
}

#[derive(Args, Debug)]
struct ExploreArgs {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    states: States,
    /// Enumerate every sequence of up to this many operations
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=6))]
    length: u32,
    /// Number of Raft groups in the store
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(2..=4))]
    groups: u8,
    /// Crash during recovery in one out of this many runs
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u64).range(1..))]
    nested_every: u64,
    /// Stop after this time, such as 90 or 10m (60 seconds unless another limit is given)
    #[arg(long, value_parser = values::whole_seconds)]
    seconds: Option<u64>,
    /// Stop after this many crash states
    #[arg(long = "states", value_name = "N")]
    most_states: Option<u64>,
    /// Stop when all enumerated sequences have been checked
    #[arg(long)]
    complete: bool,
    /// Start at this sequence number, which an earlier run printed as "next"
    #[arg(long, default_value_t = 0)]
    resume: u64,
}

#[derive(Args, Debug)]
struct ReplayArgs {
    /// OPERATIONS@STATE as a finding prints it, or OPERATIONS alone to search for the first failing crash state
    id: String,
    #[command(flatten)]
    states: States,
    /// Print the result as JSON on the last line
    #[arg(long)]
    json: bool,
}

#[derive(Args, Debug)]
struct ReplicasArgs {
    /// Number of replicas
    #[arg(value_parser = clap::value_parser!(u32).range(2..=6))]
    replicas: u32,
    /// Maximum number of corruption patterns to test
    #[arg(long, default_value_t = 50_000)]
    cases: u64,
    /// Start at this case number
    #[arg(long, default_value_t = 0)]
    resume: u64,
    /// Stop after this time, such as 90 or 10m
    #[arg(long, value_parser = values::whole_seconds)]
    seconds: Option<u64>,
    #[command(flatten)]
    common: Common,
}

#[derive(Args, Debug)]
struct ReaderArgs {
    /// Number of inputs to compare
    #[arg(long, default_value_t = 20_000)]
    cases: u64,
    /// Start at this input number
    #[arg(long, default_value_t = 0)]
    resume: u64,
    #[command(flatten)]
    common: Common,
}

#[derive(Args, Debug)]
struct TracesArgs {
    /// Number of traces
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,
    /// Directory for the generated TLA+ modules
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    #[command(flatten)]
    common: Common,
}

/// Runs the command.
pub fn main() -> ExitCode {
    let cli: Cli = match console::parse(std::env::args_os(), EXAMPLES) {
        Ok(cli) => cli,
        Err(exit) => return exit,
    };
    console::end(match cli.command {
        Command::Tour => tour::run(),
        Command::Simulate(args) => simulate::run(&args),
        Command::Explore(args) => explore(&args),
        Command::Replay(args) => replay_one(&args),
        Command::Scoreboard(args) => scoreboard::run(&args),
        Command::Mutants { args, no_hints } => mutants::run(&args, no_hints),
        Command::MutateCalls(args) => calls::run(&args),
        Command::FlipBits(args) => flip_bits(&args),
        Command::Replicas(args) => run_replicas(&args),
        Command::SecondReader(args) => compare_readers(&args),
        Command::SpecTraces(args) => write_traces(&args),
        Command::Kill(args) => killed::run(&args),
        Command::Generate(args) => args
            .run(Cli::command(), EXAMPLES, &mut std::io::stdout())
            .map(|()| Exit::Pass)
            .map_err(Into::into),
        Command::Sweeper => temp_dir::sweep().map(|()| Exit::Pass),
        Command::KillChild { dir, seed, cycle, bug } => {
            kill::child(&dir, seed, cycle, bug).map(|()| Exit::Pass)
        }
    })
}

/// Prints the findings, the verdict and the counts, and returns the exit code.
fn report(
    passed: bool,
    findings: &[String],
    text: &str,
    json: bool,
    counts: &impl Serialize,
) -> anyhow::Result<Exit> {
    let verdict = if passed { "PASS" } else { "FAIL" };
    let findings: String = findings.iter().map(|f| format!("{f}\n")).collect();
    print(&format!("{findings}{verdict}\n{text}\n"))?;
    print_json(json, &serde_json::to_value(counts)?)?;
    Ok(if passed { Exit::Pass } else { Exit::Finding })
}

impl ExploreArgs {
    fn options(&self) -> Options {
        let unlimited = self.most_states.is_some() || self.complete;
        Options {
            seed: self.common.seed,
            length: self.length,
            groups: usize::from(self.groups),
            bounds: self.states.bounds(),
            nested_every: self.nested_every,
            seconds: self.seconds.or((!unlimited).then_some(60)),
            states: self.most_states,
            complete: self.complete,
            jobs: self.common.jobs(),
            first: self.resume,
        }
    }
}

fn explore(args: &ExploreArgs) -> anyhow::Result<Exit> {
    let options = args.options();
    let bar = bar(options.seconds.unwrap_or(0));
    let summary = campaign::campaign(&options, |summary| {
        bar.set_position(bar.elapsed().as_secs());
        let counters = &summary.counters;
        bar.set_message(format!(
            "s, {} sequences, {} states, {} silent, {} false alarms",
            summary.sequences, counters.distinct, counters.silent, counters.false_alarms
        ));
    });
    bar.finish_and_clear();
    if let Some(broken) = &summary.broken {
        print(&format!("HARNESS-BROKEN: {broken}\n"))?;
        print_json(args.common.json, &certificate::machine(&summary, &options))?;
        return Ok(Exit::HarnessBroken);
    }
    print(&certificate::text(&summary, &options))?;
    print_json(args.common.json, &certificate::machine(&summary, &options))?;
    Ok(if !summary.is_pass() {
        Exit::Finding
    } else if summary.counters.distinct == 0 {
        Exit::NotMeasured
    } else {
        Exit::Pass
    })
}

fn replay_one(args: &ReplayArgs) -> anyhow::Result<Exit> {
    let (sequence, state) = match certificate::parse_replay(&args.id) {
        Ok(parsed) => parsed,
        Err(e) => {
            complain(&format!(
                "{e}\nwrite replay 'append.0,vote.1@SEED.RUN.CUT.STATE' as a finding prints it"
            ))?;
            return Ok(Exit::Usage);
        }
    };
    let end = |wrong: usize| {
        print_json(args.json, &serde_json::json!({ "id": args.id, "wrong": wrong }))?;
        Ok(if wrong == 0 { Exit::Pass } else { Exit::Finding })
    };
    let run = execute(&sequence);
    for wrong in &run.wrong {
        print(&format!("{}: without a crash: {}\n", wrong.property, wrong.text))?;
    }
    let Some(state) = state else {
        let busy = console::busy("checking crash states");
        let found = crash_failure(&run, &args.states.bounds(), None);
        drop(busy);
        if let Some((id, wrong, _)) = &found {
            print(&format!("{}@{id}\n{}: {}\n", args.id, wrong.property, wrong.text))?;
        }
        let wrong = run.wrong.len() + usize::from(found.is_some());
        print(&format!(
            "checked {} operations and their crash states: {wrong} failed\n",
            sequence.steps.len()
        ))?;
        return end(wrong);
    };
    match replay(&EngineSubject::REPLAYED, &run, &args.states.bounds(), &state) {
        Ok(replayed) => {
            print(&replayed.text)?;
            end(replayed.violations.len())
        }
        Err(e) => {
            complain(&format!("{e}\nuse the same --profile as the run that reported the finding"))?;
            Ok(Exit::Usage)
        }
    }
}

fn flip_bits(args: &Common) -> anyhow::Result<Exit> {
    let bar = bar(0);
    bar.set_message("bytes");
    let tried = flip::run(&args.piece(0, None), |tally| {
        bar.set_length(tally["bytes"]);
        bar.set_position(tally["truncations"]);
    });
    bar.finish_and_clear();
    let tally = match tried {
        Ok((tally, _)) => tally,
        Err(e) => return broken(&e),
    };
    let text = tally.text(
        "{flips} bit flips and {truncations} truncations of {bytes} bytes: exact {exact}, repaired {repaired}, reported \
         {reported}, refused {refused}, silent {silent}, panics {panics}, hangs {hangs}",
    );
    report(tally.is_pass(), &tally.findings, &text, args.json, &tally)
}

fn broken(why: &impl std::fmt::Display) -> anyhow::Result<Exit> {
    print(&format!("HARNESS-BROKEN: {why}\n"))?;
    Ok(Exit::HarnessBroken)
}

fn run_replicas(args: &ReplicasArgs) -> anyhow::Result<Exit> {
    let bar = bar(args.cases.min(replicas::all_cases(args.replicas)));
    let piece = args.common.piece(args.resume, args.seconds);
    let tally = replicas::run(args.replicas, args.cases, args.common.seed, &piece, |tally| {
        bar.set_position(tally["cases"]);
    });
    bar.finish_and_clear();
    let mut text = tally.text(
        "{cases} of {of} cases on {replicas} replicas, seed {seed}: {healed} repaired, {unavailable} safely unavailable, \
         {wrong} failed; {repaired} of {damaged} corrupt copies repaired",
    );
    if tally["next"] < tally["of"] {
        text += &tally.text("\ncontinue with --resume {next}");
    }
    let is_pass = tally["cases"] > 0 && tally.is_pass();
    let exit = report(is_pass, &tally.findings, &text, args.common.json, &tally)?;
    Ok(if tally["cases"] == 0 { Exit::NotMeasured } else { exit })
}

fn compare_readers(args: &ReaderArgs) -> anyhow::Result<Exit> {
    let bar = bar(args.cases);
    let piece = args.common.piece(args.resume, None);
    let asked = reader::run(args.cases, args.common.seed, &piece, |tally| bar.set_position(tally["cases"]));
    let counts = match asked {
        Ok(counts) => counts,
        Err(e) => return broken(&e),
    };
    bar.finish_and_clear();
    let mut lines = counts.tally.findings.clone();
    lines.extend(counts.kinds.iter().map(|(kind, count)| format!("{count:9}  {kind}")));
    lines.extend(counts.answers.iter().map(|(what, count)| format!("{count:9}    {what}")));
    if let Some(latest) = counts.controls.values().max() {
        let planted = counts.controls.len();
        lines.push(format!(
            "control: detected {planted} bugs injected into the engine's decoders by case {latest}"
        ));
    }
    let tally = &counts.tally;
    let text = tally.text(&format!(
        "{{cases}} inputs from number {}, seed {{seed}}: agreed {{agreed}}, disagreed {{disagreed}}, \
         undecided {{undecided}}, panics {{panics}}; {:.1} s",
        args.resume, tally.seconds
    ));
    let exit = report(tally.is_pass(), &lines, &text, args.common.json, &counts)?;
    Ok(if tally["cases"] == 0 { Exit::NotMeasured } else { exit })
}

fn write_traces(args: &TracesArgs) -> anyhow::Result<Exit> {
    let busy = console::busy("writing traces");
    let written = spec::write(args.common.seed, args.count.into(), &args.out)
        .with_context(|| args.out.display().to_string())?;
    drop(busy);
    let text = written.text(
        "{traces} traces with {events} events, {frames} frames, {restarts} restarts and {rotations} rotations, and an \
         invalid copy of each",
    );
    print(&format!("seed {}: {text}\n", args.common.seed))?;
    print_json(args.common.json, &serde_json::to_value(written)?)?;
    Ok(Exit::Pass)
}
