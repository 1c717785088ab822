//! `crashcheck explore`, and the search and report options that it shares with `crashcheck test`.

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use serde_json::json;

use super::checker::{CheckArgs, checker_options};
use super::setup::{guard_all, have_places, stop_flag};
use crate::campaign::explore;
use crate::console::{Exit, Usage, bar, names, print, print_json, values};
use crate::explain::{baseline, html, report};
use crate::explore::checker::CheckerOptions;
use crate::explore::search::{Reach, Tears};
use crate::sandbox::namespaces;
use crate::trace::recording::Recording;
use crate::trace::{file, location};
use crashcheck_core::profile::{Profile, Unit};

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
pub(super) struct SearchArgs {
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
    pub(super) json: bool,
}

impl SearchArgs {
    /// Whether the reports have places.
    pub(super) fn fits(&self) -> Result<(), Usage> {
        have_places([&self.html, &self.junit, &self.ratchet].map(Option::as_ref))
    }
}

/// Writes a report, if it was asked for.
fn write(path: Option<&PathBuf>, text: impl FnOnce() -> String) -> anyhow::Result<()> {
    let Some(path) = path else { return Ok(()) };
    std::fs::write(path, text()).with_context(|| path.display().to_string())
}

/// A recording, with the directory in which its states are shown as its own.
pub(super) fn read_at(trace: &Path, at: Option<&Path>) -> anyhow::Result<Recording> {
    let mut recording = file::read(trace)?;
    let dir = location::choose(&recording, trace, at)?;
    recording.origin.dir = names::text(dir.as_os_str());
    // The paths in a stranger's recording are not believed.
    recording.origin.parts.retain(|_| at.is_none());
    recording.origin.parts.iter().try_for_each(|part| location::allow(&part.dir()))?;
    Ok(recording)
}

/// A path at which workers can read the recording again. One from standard input is kept in the returned file.
pub(super) fn rereadable(
    trace: &Path,
    recording: &Recording,
) -> anyhow::Result<(PathBuf, Option<location::MemoryFile>)> {
    let held = values::is_stdin(trace).then(|| file::held(recording)).transpose()?;
    Ok((held.as_ref().map_or_else(|| trace.to_owned(), location::MemoryFile::path), held))
}

pub(super) fn place_of(recording: &Recording) -> PathBuf {
    PathBuf::from(names::name(&recording.origin.dir))
}

/// A search through a recording in a file.
pub(super) fn explore_options(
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
pub(super) fn budget(text: &str) -> Result<Duration, String> {
    let range = Duration::ZERO..=Duration::from_secs(u32::MAX.into());
    values::within(values::seconds, range, "at most 136 years")(text)
}

pub(super) fn unit(blocks: bool) -> Unit {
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
    namespaces::enter()?;
    guard_all(&options.at, &options.checker.parts)?;
    let stop = stop_flag()?;
    let explored = search(&options, &stop)?;
    tell(&args.search, &explored, &options)
}

/// Explores with a bar.
pub(super) fn search(options: &explore::Options, stop: &AtomicBool) -> anyhow::Result<explore::Explored> {
    let bar = bar(0);
    let explored = explore::explore(options, stop, &mut |explored| {
        bar.set_position(explored.distinct);
        bar.set_message(format!("states, {} failed", explored.failed));
    })?;
    bar.finish_and_clear();
    Ok(explored)
}

/// Tells what was found, wherever that was asked for.
pub(super) fn tell(
    args: &SearchArgs,
    explored: &explore::Explored,
    options: &explore::Options,
) -> anyhow::Result<Exit> {
    print(&report::text(explored, options))?;
    let compared = ratchet(args, explored, options)?;
    write(args.html.as_ref(), || html::html(explored, options, compared.as_ref()))?;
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
) -> anyhow::Result<Option<baseline::Compared>> {
    let is_measured = matches!(report::verdict(explored), report::Verdict::Pass | report::Verdict::Fail);
    let Some(path) = args.ratchet.as_deref().filter(|_| is_measured) else { return Ok(None) };
    let whole = options.resume == 0 && explored.next.is_none() && !explored.interrupted;
    let compared = baseline::compare(path, &explored.classes, whole)?;
    print(&baseline::text(&compared, path))?;
    Ok(Some(compared))
}
