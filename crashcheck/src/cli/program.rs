//! The commands for any program: their arguments, what they print, how they end.
//!
//! I own the words between the user and [`crate::program`]. Signals: an interrupt or a termination ends a
//! command in its own good time, with everything undone that has to be; a second one is as good as a kill,
//! after which the kernel undoes it.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use serde_json::json;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;

use crate::console::{Exit, Usage, bar, complain, print, print_json};
pub(super) use fuzz::{FUZZ_HELP, FuzzArgs, fuzz};
pub(super) use mount::{MOUNT_HELP, MountArgs, mount};
pub(super) use strength::{FAULT_HELP, FaultArgs, MUTATE_HELP, MutateArgs, fault, mutate};
pub(super) use test::{TEST_HELP, TestArgs, test};

use crate::escape;
use crate::program::checker::{self, CheckerOptions};
use crate::program::crash_states::{CrashPoint, Loss, MicroTrace};
use crate::program::expect::Expect;
use crate::program::parts::Part;
use crate::program::present::StateDir;
use crate::program::record::{End, Options, Recorded};
use crate::program::recording::{Origin, Recording};
use crate::program::rights::Rights;
use crate::program::search::{Reach, Tears};
use crate::program::symbols::Symbols;
use crate::program::trace_writer::Onward;
use crate::program::tracer::{self, Stops};
use crate::program::worker::{self, WORK};
use crate::program::{classes, explore, file, page, place, ratchet, report, rights, sandbox};
use crashcheck_console::{names, values};
use crashcheck_core::profile::{Profile, Unit};
use crashcheck_core::replay::Paths;

mod fuzz;
mod mount;
mod strength;
mod test;

/// What stands under `record --help`.
pub(super) const RECORD_HELP: &str = "\
The command is recorded by a file system over DIR that passes everything on (FUSE; run it as root, or where user \
namespaces are allowed), and stopped at sync and syncfs, of which no file system is told (ptrace). With --by ptrace \
it is stopped at every call that changes DIR instead: that takes no right but to trace a child, and longer. It says \
what it holds for durable by a line `durable-ack TEXT` on its standard output or error, or by looking up \
DIR/.crashcheck/ack/TEXT; and what it is about to do, for the oracles of explore, by a line `durable-begin TEXT`.

Exit codes: 0 recorded; 1 recorded, and the command failed; 2 usage; 3 it cannot be recorded here; \
4 the recording is not complete (its limit was reached, or it was interrupted) and was not written.";

#[derive(Args, Debug)]
pub(super) struct RecordArgs {
    /// Where the recording goes
    #[arg(short, long, value_name = "FILE")]
    output: PathBuf,
    #[command(flatten)]
    workload: WorkloadArgs,
    /// Run the command as this user, without root's rights
    #[arg(long, value_name = "NAME", value_parser = Rights::of)]
    user: Option<Rights>,
    /// End with one line of JSON
    #[arg(long)]
    json: bool,
}

/// What is recorded, and how.
#[derive(Args, Debug)]
struct WorkloadArgs {
    /// The directory that the command writes to; what is in it is durable before
    #[arg(long)]
    dir: PathBuf,
    /// How large a recording may be: what DIR held and what was written, without holes; a plain number is MiB
    #[arg(long, default_value = "1G", value_name = "SIZE", value_parser = values::mib_as_bytes)]
    limit: u64,
    /// How long the command may run; a plain number is seconds
    #[arg(long, value_name = "DURATION", value_parser = values::seconds)]
    time_limit: Option<Duration>,
    /// Who sees what the command does: a file system over DIR, or a tracer alone
    #[arg(long, value_enum, default_value = "fuse")]
    by: Recorder,
    /// Do not trace the command: it runs as without us, and its sync and syncfs are not seen
    #[arg(long)]
    no_ptrace: bool,
    /// With --by ptrace: let the command have an io_uring, whose writes are not seen; nothing is measured then
    #[arg(long)]
    allow_rings: bool,
    /// Do not look where in the command a call is made: each takes a few microseconds less
    #[arg(long)]
    no_stacks: bool,
    /// Keep the command's output to itself, and show no progress
    #[arg(long)]
    quiet: bool,
    /// The command
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Who records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Recorder {
    Fuse,
    Ptrace,
}

/// What this program does when it is started by itself.
pub(super) fn inner() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    let what = arguments.next()?;
    let rest = arguments.collect::<Vec<OsString>>();
    let done = match what.to_str()? {
        sandbox::SUPERVISE => sandbox::supervise(&rest),
        tracer::TRACED => tracer::traced(&rest),
        rights::AS => rights::step_down(&rest),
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

/// A flag that is raised when we are told to stop.
fn stop_flag() -> anyhow::Result<Arc<AtomicBool>> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        // The second of its kind ends the program at once.
        flag::register_conditional_default(signal, Arc::clone(&stop))
            .and_then(|_| flag::register(signal, Arc::clone(&stop)))
            .context("handling signals")?;
    }
    Ok(stop)
}

fn options(args: &WorkloadArgs, user: Option<Rights>) -> Options {
    let quiet = args.quiet;
    Options {
        dir: args.dir.clone(),
        command: user.map_or_else(|| args.command.clone(), |user| user.lent(&args.command)),
        limit: args.limit,
        patience: args.time_limit,
        stacks: !args.no_stacks,
        output: [Onward::Stdout, Onward::Stderr].map(|to| if quiet { Onward::Nowhere } else { to }),
        stops: match args.by {
            Recorder::Fuse => (!args.no_ptrace).then_some(Stops::Syncs),
            Recorder::Ptrace if args.allow_rings => Some(Stops::CallsAndRings),
            Recorder::Ptrace => Some(Stops::Calls),
        },
        ..Options::default()
    }
}

/// Records a command.
pub(super) fn record(args: &RecordArgs) -> anyhow::Result<Exit> {
    args.workload.fits()?;
    have_places([Some(&args.output)])?;
    if args.workload.by == Recorder::Fuse {
        sandbox::enter()?;
    }
    let stop = stop_flag()?;
    let Some(recording) = run(&args.workload, args.user, args.json, &stop)? else {
        return Ok(Exit::NotMeasured);
    };
    let bytes = file::write(&recording, &args.output)?;
    for gap in &recording.gaps {
        complain(&report::gap(gap))?;
    }
    let exit = recording.origin.exit;
    if !args.json {
        complain(&format!("{} to {}{}", recorded(&recording), escape::path(&args.output), ended(exit)))?;
    }
    print_json(
        args.json,
        &json!({
            "verdict": "RECORDED", "exit": exit, "steps": recording.trace.steps.len(),
            "syncs": recording.syncs(), "acks": recording.acks().count(), "gaps": recording.gaps.len(),
            "bytes": bytes, "file": names::text(args.output.as_os_str()),
        }),
    )?;
    Ok(if exit == 0 { Exit::Pass } else { Exit::Finding })
}

impl WorkloadArgs {
    /// Whether the options go with who records.
    fn fits(&self) -> Result<(), Usage> {
        match self.by {
            Recorder::Ptrace if self.no_ptrace => Err(Usage("--no-ptrace goes with --by fuse".into())),
            Recorder::Fuse if self.allow_rings => Err(Usage("--allow-rings goes with --by ptrace".into())),
            _ => Ok(()),
        }
    }
}

/// Whether the directories are there of files that are written in the end: no work is to be done in vain.
fn have_places<const N: usize>(files: [Option<&PathBuf>; N]) -> Result<(), Usage> {
    let mut dirs = files.into_iter().flatten().filter_map(|file| file.parent());
    match dirs.find(|dir| !Path::new(".").join(dir).is_dir()) {
        Some(dir) => Err(Usage(format!("{}: make that directory, or name a file elsewhere", dir.display()))),
        None => Ok(()),
    }
}

/// Runs a command to its end and gives its recording, or says why there is none.
fn run(
    args: &WorkloadArgs,
    user: Option<Rights>,
    json: bool,
    stop: &AtomicBool,
) -> anyhow::Result<Option<Recording>> {
    if args.by == Recorder::Ptrace && !tracer::is_supported() {
        bail!("--by ptrace needs x86_64 or aarch64: record with the file system");
    }
    let _claim = place::claim(&crate::program::record::directory(&args.dir)?)?;
    let recorded = crate::program::record::record(&options(args, user), stop)?;
    let Some(why) = incomplete(&recorded, args) else { return Ok(Some(recorded.recording)) };
    complain(&format!("NOT-MEASURED: {why}; nothing was written"))?;
    print_json(json, &json!({ "verdict": "NOT-MEASURED", "reason": why }))?;
    Ok(None)
}

/// What was recorded, in words.
fn recorded(recording: &Recording) -> String {
    let (syncs, acks) = (recording.syncs(), recording.acks().count());
    let operations = recording.trace.steps.len() - recording.notes.len() - syncs;
    let [operations, syncs, acks] = [(operations, "operation"), (syncs, "sync"), (acks, "acknowledgement")]
        .map(|(n, one)| report::count(n, one));
    format!("recorded {operations}, {syncs} and {acks}")
}

/// How a command ended, if that is worth a word.
fn ended(exit: i32) -> String {
    if exit == 0 { String::new() } else { format!("; the command ended with {exit}") }
}

/// Why a recording is not whole.
fn incomplete(recorded: &Recorded, args: &WorkloadArgs) -> Option<String> {
    match recorded.end {
        End::Ended => None,
        End::Full => Some(format!(
            "the recording reached its limit of {} MiB: raise --limit, or record less",
            args.limit as f64 / f64::from(1 << 20)
        )),
        End::TooLong => Some(
            "the command ran longer than --time-limit says and was ended: raise that, or record less"
                .to_owned(),
        ),
        End::Interrupted => Some("interrupted, and the command was ended".to_owned()),
    }
}

/// What stands under `explore --help`.
pub(super) const EXPLORE_HELP: &str = "\
The checker is run in each state, with the directory at its original path and as its working directory. \
CRASHCHECK_DIR names it, CRASHCHECK_ACKS names a file with every acknowledgement seen before the crash, one \
a line. Exit 0 is a pass; anything else, a signal, a sanitizer's report or no answer in time is a failure, \
whose reason is the last line of its standard error. With --persistent it is started once, reads one JSON \
object a line ({\"dir\", \"acks\", \"pending\"}) and answers each with one ({\"ok\": true} or {\"ok\": false, \
\"reason\": \"..\"}); it must not keep files of the directory open between two states.

With --expect no checker is needed: COMMAND is the program's own. It must succeed on files that are whole (files), and \
what it prints must be the same when it is run twice (opens), or be what was acknowledged and announced: log lines, `KEY VALUE` pairs after `set KEY VALUE` and \
`del KEY` (kv), `vote TERM WHO` and `entry INDEX TERM DATA` after `vote TERM WHO`, `append INDEX TERM DATA` and \
`truncate INDEX` (consensus). sqlite=PATH takes no command.

Exit codes: 0 no state failed, or with --ratchet only in known ways; 1 a finding; 2 usage; 3 the harness is broken \
(the checker fails on the complete state or cannot be run, or the history cannot be read); 4 not enough was measured \
for a pass: a part was not recorded, or the first two stages did not come to their end.";

#[derive(Args, Clone, Debug)]
struct CheckArgs {
    /// The command that checks a state; with --expect, the program's own that opens it or prints what it holds
    #[arg(long, value_name = "COMMAND")]
    check: Option<String>,
    /// What holds without a checker of yours: files, opens, sqlite=PATH, log, kv, consensus
    #[arg(long, value_name = "WHAT", value_parser = Expect::parse)]
    expect: Option<Expect>,
    /// A command that must succeed after it, such as one that writes
    #[arg(long, value_name = "COMMAND")]
    then: Option<String>,
    /// Start the checker once for all states
    #[arg(long, requires = "check", conflicts_with_all = ["expect", "then"])]
    persistent: bool,
    /// Run it as this user, without root's rights, on states that are that user's
    #[arg(long, value_name = "NAME", value_parser = Rights::of)]
    user: Option<Rights>,
    /// How long it may take for one state; a plain number is milliseconds
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = values::whole_millis)]
    check_limit: u64,
}

#[derive(Args, Debug)]
pub(super) struct ExploreArgs {
    /// The recording; `-` is standard input
    #[arg(value_hint = values::FILE_OR_STDIN)]
    trace: PathBuf,
    /// Where states are shown, for a recording that somebody else made
    #[arg(long, value_name = "DIR")]
    at: Option<PathBuf>,
    #[command(flatten)]
    checker: CheckArgs,
    #[command(flatten)]
    search: SearchArgs,
    /// Skip so many states, which an earlier run with the same seed and reach has checked
    #[arg(long, default_value_t = 0, value_name = "STATES")]
    resume: u64,
}

/// Which states are tried, and where the verdict goes.
#[derive(Args, Debug)]
struct SearchArgs {
    /// What order the file system keeps: posix-strict, ext4, ext4-noauto_da_alloc, ext4-writeback, xfs, btrfs
    #[arg(long, value_parser = Profile::parse, default_value = "posix-strict")]
    profile: Profile,
    /// How many operations are lost at once, at most
    #[arg(short, long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=4))]
    k: u8,
    /// Whether disks tear a unit inside: 1 makes what fails then a finding as all others, 0 does not try it; without
    /// this option it is tried and told apart
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=1))]
    tears: Option<u8>,
    /// Lose units of 4096 bytes as a whole, not of 512
    #[arg(long)]
    blocks: bool,
    /// Stop after this time, such as 90 or 10m; random states fill it up, and if something failed, its explanation
    #[arg(long, value_parser = budget)]
    seconds: Option<Duration>,
    /// Stop after this many states; random states fill them up
    #[arg(long)]
    states: Option<u64>,
    /// Stop at the first state that fails, and explain it
    #[arg(long)]
    fail_fast: bool,
    /// Crash within the checker's own recovery too, in so many states that passed and that it changes
    #[arg(long, default_value_t = 0, value_name = "STATES", conflicts_with = "persistent")]
    nested: usize,
    /// Names the random states
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Workers; one for each processor unless given
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=256))]
    jobs: Option<u16>,
    /// Write a page that explains every finding: one file that needs nothing else
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Write the verdict as a JUnit report as well
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    /// The classes that are known: only new ones are findings; written if it is not there
    #[arg(long, value_name = "FILE")]
    ratchet: Option<PathBuf>,
    /// End with one line of JSON
    #[arg(long)]
    json: bool,
}

impl SearchArgs {
    /// Whether the reports have places.
    fn fits(&self) -> Result<(), Usage> {
        have_places([&self.html, &self.junit, &self.ratchet].map(Option::as_ref))
    }
}

/// Writes a report, if it was asked for.
fn write(path: Option<&PathBuf>, text: impl FnOnce() -> String) -> anyhow::Result<()> {
    let Some(path) = path else { return Ok(()) };
    std::fs::write(path, text()).with_context(|| path.display().to_string())
}

/// A recording, with the directory in which its states are shown as its own.
fn read_at(trace: &Path, at: Option<&Path>) -> anyhow::Result<Recording> {
    let mut recording = file::read(trace)?;
    let dir = place::choose(&recording, trace, at)?;
    recording.origin.dir = names::text(dir.as_os_str());
    // The paths in a stranger's recording are not believed.
    recording.origin.parts.retain(|_| at.is_none());
    recording.origin.parts.iter().try_for_each(|part| place::allow(&part.dir()))?;
    Ok(recording)
}

/// A path at which workers can read the recording again. One from standard input is kept in the returned file.
fn rereadable(trace: &Path, recording: &Recording) -> anyhow::Result<(PathBuf, Option<place::MemoryFile>)> {
    let held = values::is_stdin(trace).then(|| file::held(recording)).transpose()?;
    Ok((held.as_ref().map_or_else(|| trace.to_owned(), place::MemoryFile::path), held))
}

fn place_of(recording: &Recording) -> PathBuf {
    PathBuf::from(names::name(&recording.origin.dir))
}

fn checker_options(args: &CheckArgs, origin: &Origin) -> anyhow::Result<CheckerOptions> {
    let dir = PathBuf::from(names::name(&origin.dir));
    let cwd = std::env::current_dir()?;
    let words = |text: &str| checker::command(text, &origin.given, &dir, &cwd);
    let command = match (&args.expect, &args.check) {
        (Some(Expect::Sqlite(_)), Some(_)) => {
            bail!(Usage("--expect sqlite asks SQLite; a command goes to --then".into()))
        }
        (Some(Expect::Sqlite(path)), None) => checker::sqlite(path)?,
        (_, Some(text)) => words(text),
        (Some(Expect::Files), None) => Vec::new(),
        (_, None) => bail!(Usage("a checker is needed: --check COMMAND, or --expect files".into())),
    };
    let confined = |words: Vec<String>| match words.is_empty() {
        true => words,
        false => rights::confined(args.user, &words),
    };
    Ok(CheckerOptions {
        command: confined(command),
        expect: args.expect.clone(),
        then: args.then.as_deref().map(words).map(confined),
        cwd: None,
        parts: origin.parts.clone(),
        user: args.user,
        persistent: args.persistent,
        limit_millis: args.check_limit,
    })
}

/// A search through a recording in a file.
fn explore_options(
    args: &SearchArgs,
    trace: &Path,
    recording: &Recording,
    checker: CheckerOptions,
) -> explore::Options {
    let all = || std::thread::available_parallelism().map_or(1, usize::from);
    explore::Options {
        profile: args.profile,
        unit: unit(args.blocks),
        reach: Reach { omissions: usize::from(args.k), tears: tears(args.tears), seed: args.seed },
        time: args.seconds,
        states: args.states,
        fail_fast: args.fail_fast,
        jobs: args.jobs.map_or_else(all, usize::from),
        nested: args.nested,
        ..explore::Options::new(trace.to_owned(), place_of(recording), checker)
    }
}

/// Parses the time that a search may take.
fn budget(text: &str) -> Result<Duration, String> {
    let range = Duration::ZERO..=Duration::from_secs(u32::MAX.into());
    values::within(values::seconds, range, "at most 136 years")(text)
}

fn unit(blocks: bool) -> Unit {
    if blocks { Unit::Block } else { Unit::Sector }
}

fn tears(asked: Option<u8>) -> Tears {
    match asked {
        None => Tears::Apart,
        Some(0) => Tears::None,
        Some(_) => Tears::Count,
    }
}

/// Explores a recording.
pub(super) fn explore(args: &ExploreArgs) -> anyhow::Result<Exit> {
    args.search.fits()?;
    let recording = read_at(&args.trace, args.at.as_deref())?;
    let checker = checker_options(&args.checker, &recording.origin)?;
    let (trace, _held) = rereadable(&args.trace, &recording)?;
    let options = explore_options(&args.search, &trace, &recording, checker);
    let options = explore::Options { resume: args.resume, ..options };
    if options.nested > 0 && !options.checker.parts.is_empty() {
        bail!(Usage("--nested takes one directory: show these as one, with --at DIR".into()));
    }
    sandbox::enter()?;
    guard_all(&options.at, &options.checker.parts)?;
    let stop = stop_flag()?;
    let explored = search(&options, &stop)?;
    tell(&args.search, &explored, &options)
}

/// Ends this process when the directory in which states are shown is another one.
fn guard(dir: &Path) -> anyhow::Result<()> {
    let words = sandbox::replaced(dir);
    place::guard(dir, move || {
        let _ = complain(&escape::word(&words));
        std::process::exit(Exit::HarnessBroken as i32);
    })
}

/// The same where there may be several.
fn guard_all(first: &Path, parts: &[Part]) -> anyhow::Result<()> {
    guard(first)?;
    parts.iter().skip(1).try_for_each(|part| guard(&part.dir()))
}

/// Explores with a bar.
fn search(options: &explore::Options, stop: &AtomicBool) -> anyhow::Result<explore::Explored> {
    let bar = bar(0);
    let explored = explore::explore(options, stop, &mut |explored| {
        bar.set_position(explored.distinct);
        bar.set_message(format!("states, {} failed", explored.failed));
    })?;
    bar.finish_and_clear();
    Ok(explored)
}

/// Tells what was found, wherever that was asked for.
fn tell(args: &SearchArgs, explored: &explore::Explored, options: &explore::Options) -> anyhow::Result<Exit> {
    print(&report::text(explored, options))?;
    let compared = ratchet(args, explored, options)?;
    write(args.html.as_ref(), || page::html(explored, options, compared.as_ref()))?;
    write(args.junit.as_ref(), || report::junit(explored, compared.as_ref()))?;
    let mut machine = report::machine(explored, options);
    machine["ratchet"] = json!(compared);
    print_json(args.json, &machine)?;
    let mut counted = explored.classes.iter().filter(|class| !class.only_torn);
    let is_known = compared.is_some_and(|compared| counted.all(|class| compared.knows(class)));
    Ok(match report::verdict(explored) {
        report::Verdict::Fail if is_known && report::unmeasured(explored).is_some() => Exit::NotMeasured,
        report::Verdict::Fail if is_known => Exit::Pass,
        verdict => verdict.into(),
    })
}

/// What was found beside what is known, if that is asked for and anything was measured.
fn ratchet(
    args: &SearchArgs,
    explored: &explore::Explored,
    options: &explore::Options,
) -> anyhow::Result<Option<ratchet::Compared>> {
    let is_measured = matches!(report::verdict(explored), report::Verdict::Pass | report::Verdict::Fail);
    let Some(path) = args.ratchet.as_deref().filter(|_| is_measured) else { return Ok(None) };
    let whole = options.resume == 0 && explored.next.is_none() && !explored.interrupted;
    let compared = ratchet::compare(path, &explored.classes, whole)?;
    print(&ratchet::text(&compared, path))?;
    Ok(Some(compared))
}

#[derive(Args, Debug)]
pub(super) struct ReplayArgs {
    /// The state, as a finding names it
    id: String,
    /// The recording; `-` is standard input
    #[arg(value_hint = values::FILE_OR_STDIN)]
    trace: PathBuf,
    /// Where: a directory that is not there yet
    #[arg(long, value_name = "DIR")]
    into: PathBuf,
    /// The profile under which a crash leaves it
    #[arg(long, value_parser = Profile::parse, default_value = "posix-strict")]
    profile: Profile,
    /// Lose units of 4096 bytes as a whole, as `explore --blocks` does
    #[arg(long)]
    blocks: bool,
    /// End with one line of JSON
    #[arg(long)]
    json: bool,
}

/// Lays out a state.
pub(super) fn replay(args: &ReplayArgs) -> anyhow::Result<Exit> {
    let recording = file::read(&args.trace)?;
    let micro = |profile| MicroTrace::new(&recording.trace, profile, unit(args.blocks));
    // A state has one name under all profiles.
    let (named, micro) = (micro(Profile::PosixStrict), micro(args.profile));
    let loss = Loss::parse(&args.id).filter(|loss| named.allows(loss));
    let loss = loss.and_then(|loss| named.translate(&loss, &micro)).filter(|loss| micro.allows(loss));
    let Some(loss) = loss else {
        let (id, trace, profile) = (&args.id, args.trace.display(), args.profile.name());
        let next = "copy the name and a profile from a finding, with --blocks if its search had that";
        bail!(Usage(format!("{id} names no state of {trace} under {profile}: {next}")));
    };
    let mut point = CrashPoint::at(&micro, loss.cut);
    std::fs::create_dir(&args.into).with_context(|| args.into.display().to_string())?;
    let mut stage = StateDir::new(&args.into, recording.modes.clone())?;
    stage.show(&point.state(&loss)).with_context(|| args.into.display().to_string())?;
    let seen =
        format!("{} of {} acknowledgements", recording.acks_before(loss.cut), recording.acks().count());
    print(&format!(
        "{}: the state after step {} of {}, {} micro-operations lost, {seen} seen before\n",
        escape::path(&args.into),
        loss.cut,
        micro.steps.len(),
        loss.lost.len()
    ))?;
    let said = recording.before.iter().chain(recording.said_before(loss.cut));
    let acks: Vec<_> = said.filter_map(|note| note.ack()).collect();
    print_json(args.json, &json!({ "cut": loss.cut, "lost": loss.lost.len(), "acks": acks }))?;
    Ok(Exit::Pass)
}

#[derive(Args, Debug)]
pub(super) struct ShowArgs {
    /// The recording; `-` is standard input
    #[arg(value_hint = values::FILE_OR_STDIN)]
    trace: PathBuf,
    /// End with one line of JSON
    #[arg(long)]
    json: bool,
}

/// Prints a recording's steps.
pub(super) fn show(args: &ShowArgs) -> anyhow::Result<Exit> {
    let recording = file::read(&args.trace)?;
    let (text, steps) = listing(&recording, &args.trace, args.json);
    print(&text)?;
    print_json(args.json, &json!({ "steps": steps, "gaps": recording.gaps }))?;
    Ok(Exit::Pass)
}

/// The steps for people, and as JSON if that is wanted.
fn listing(recording: &Recording, path: &Path, json: bool) -> (String, Vec<serde_json::Value>) {
    let mut steps = Vec::new();
    let origin = &recording.origin;
    let mut text = format!(
        "{}: {} in {}, recorded with {}, ended with {}\n",
        escape::path(path),
        escape::shell_of_names(&origin.command),
        escape::word(&origin.dir),
        escape::word(&origin.recorder),
        origin.exit
    );
    let mut paths = Paths::new(&recording.trace);
    let symbols = Symbols::new(recording);
    for (at, step) in recording.trace.steps.iter().enumerate() {
        paths.pass(step);
        let task = recording.who(at);
        let since = step.since.map_or(String::new(), |since| format!(", begun before step {since}"));
        let site = symbols.place(at).map_or(String::new(), |site| format!(" at {site}"));
        let words = classes::words(recording, &step.op, at, &paths);
        let call = recording.call(at);
        steps.extend(
            json.then(|| json!({ "call": call, "text": words, "task": task, "site": symbols.place(at) })),
        );
        let (task, site) = (escape::word(&task), escape::word(&site));
        text.push_str(&format!("{at:6} {task:20} {}{since}{site}\n", escape::word(&words)));
    }
    for gap in &recording.gaps {
        text.push_str(&(report::gap(gap) + "\n"));
    }
    (text, steps)
}
