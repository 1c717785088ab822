//! `crashcheck explore`, and the search and report options that it shares with `crashcheck test`.

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use serde_json::json;

use super::checker::{CheckArgs, checker_options};
use super::report_files::ReportFiles;
use super::setup::{check_output_dirs, isolate_if_possible, recover};
use crate::campaign::explore::{self, Prune, Scope};
use crate::console::{Exit, Usage, bar, complain, names, print, print_json, values};
use crate::escape;
use crate::explain::classes::MOST_CLASSES;
use crate::explain::coverage::Coverage;
use crate::explain::finding::Detail;
use crate::explain::{baseline, html, report};
use crate::explore::search::{Reach, Tears};
use crate::explore::worker::plain;
use crate::sandbox::machine;
use crate::sandbox::multi_dir::Part;
use crate::trace::file;
use crate::trace::ignored::Ignored;
use crate::trace::location::{self, MemoryFile};
use crate::trace::recording::Recording;
use crashcheck_core::profile::{Profile, Unit};

pub(super) const EXPLORE_HELP: &str = "\
The checker runs once per crash state. The state appears at the recorded directory's original path, which is also \
the checker's working directory and the value of CRASHCHECK_DIR. CRASHCHECK_ACKS is a file with the acknowledgements \
made before the crash, one per line. Exit code 0 passes the state. Any other code, a signal, a sanitizer report or a \
timeout fails it, with the last line of stderr as the reason, or the error before a stack trace or \"Aborting\".
With --persistent the checker starts once. It reads one JSON object per line ({\"dir\", \"acks\", \"pending\"}) and \
answers each with one line ({\"ok\": true} or {\"ok\": false, \"reason\": \"..\"}). It must close the state's files \
before it answers. \"pending\" is only a name for the state, to use in logs.
With --expect, --check runs your program itself, and a built-in check judges the result. files: renamed files are \
complete, acknowledged lines survive, and the command, if given, succeeds. opens: it succeeds twice with the same \
output. sqlite=PATH: SQLite's integrity check passes (takes no command). For the others, the output must match the \
announced and acknowledged operations. log: one line per entry. kv: `KEY VALUE` lines, after `set KEY VALUE` and \
`del KEY`. consensus: `vote TERM WHO` and `entry INDEX TERM DATA` lines, after `vote TERM WHO`, `append INDEX TERM \
DATA` and `truncate INDEX`.
Exit codes: 0 no state failed, or --baseline lists every finding; 1 a finding; 2 usage error; 3 the harness is broken \
(the checker cannot run or fails without a crash, or the operations cannot be parsed); 4 too little was checked for \
a pass: the recording has gaps, the first two search stages did not finish, the checker is flaky, or a check of \
durability could not have failed.";

#[derive(Args, Debug)]
pub(super) struct ExploreArgs {
    #[command(flatten)]
    recording: RecordingArgs,
    #[command(flatten)]
    search: SearchArgs,
    /// Skip this many states, already checked by an earlier run with the same seed and bounds
    #[arg(long, default_value_t = 0, value_name = "STATES", help_heading = "Search")]
    resume: u64,
}

impl ExploreArgs {
    pub(super) fn report_files(&self) -> ReportFiles {
        self.search.report_files(Some(&self.recording.trace))
    }
}

/// A recording, and the checker for its states.
#[derive(Args, Debug)]
pub(super) struct RecordingArgs {
    /// The recording; `-` is standard input
    #[arg(value_hint = values::FILE_OR_STDIN)]
    trace: PathBuf,
    /// Mount the states over this directory; required for a recording from another user or machine
    #[arg(long, value_name = "DIR")]
    at: Option<PathBuf>,
    #[command(flatten)]
    checker: CheckArgs,
}

impl RecordingArgs {
    /// Reads the recording, and returns it with the default options for exploring it. Workers read it again, so one
    /// from standard input is kept in the returned file.
    pub(super) fn open(&self) -> anyhow::Result<(Recording, explore::Options, Option<MemoryFile>)> {
        let mut recording = file::read(&self.trace)?;
        let dir = location::choose(&recording, &self.trace, self.at.as_deref())?;
        recover(&dir)?;
        recording.origin.dir = names::text(dir.as_os_str());
        // The paths in a recording from elsewhere are not trusted.
        recording.origin.parts.retain(|_| self.at.is_none());
        recording.origin.parts.iter().try_for_each(|part| location::allow(&part.dir()))?;
        let checker = checker_options(&self.checker, &recording.origin)?;
        let held = values::is_stdin(&self.trace).then(|| file::held(&recording)).transpose()?;
        let trace = held.as_ref().map_or_else(|| self.trace.clone(), MemoryFile::path);
        Ok((recording, explore::Options::new(trace, dir, checker), held))
    }
}

/// The bounds of the search, and the reports to write.
#[derive(Args, Debug)]
pub(super) struct SearchArgs {
    /// The ordering guarantees to assume: posix-strict, ext4, ext4-noauto_da_alloc, ext4-writeback, xfs, or btrfs
    /// (incomplete: real btrfs leaves further states)
    #[arg(long, value_parser = profile, default_value = "posix-strict", help_heading = "Search")]
    profile: Profile,
    /// Try combinations of up to this many lost operations
    #[arg(short, long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=4), help_heading = "Search")]
    k: u8,
    /// Torn writes within a sector: 1 counts their failures as findings, 0 skips them. By default they are reported
    /// separately and do not affect the verdict
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=1), help_heading = "Search")]
    tears: Option<u8>,
    /// Treat 4096-byte blocks as atomic, instead of 512-byte sectors
    #[arg(long, help_heading = "Search")]
    blocks: bool,
    /// Time budget, such as 90 or 10m, including the explanation of failures; spare time goes to random states
    #[arg(long, value_parser = budget)]
    pub(super) seconds: Option<Duration>,
    /// Budget in states; what the systematic search leaves over goes to random states
    #[arg(long, help_heading = "Search")]
    states: Option<u64>,
    /// Stop at the first state that fails, and explain it
    #[arg(long)]
    fail_fast: bool,
    /// Also crash during recovery, for this many passing states that the checker modifies
    #[arg(long, default_value_t = 0, value_name = "STATES", conflicts_with_all = ["persistent", "server"], help_heading = "Search")]
    pub(super) nested: usize,
    /// With a server: crash only while its client runs, and not while the server starts or stops
    #[arg(long, help_heading = "Search")]
    pub(super) client_only: bool,
    /// Never lose changes to the files that match this shell pattern, such as '*.tmp'; may be repeated
    #[arg(long, value_name = "PATTERN")]
    ignore: Vec<String>,
    /// When to skip states that differ from a passing one only in what the checker did not read
    #[arg(long, value_enum, default_value = "auto", value_name = "WHEN", help_heading = "Search")]
    prune: Prune,
    /// Allow a pass although the controls indicate that the test could not have failed; the report says so
    #[arg(long, help_heading = "Search")]
    override_controls: bool,
    /// Seed for the random states
    #[arg(long, default_value_t = 1, help_heading = "Search")]
    seed: u64,
    /// Number of worker processes; the default is one per CPU
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=256), help_heading = "Search")]
    jobs: Option<u16>,
    /// Write a self-contained HTML report
    #[arg(long, value_name = "FILE", help_heading = "Reports")]
    html: Option<PathBuf>,
    /// Write a JUnit XML report
    #[arg(long, value_name = "FILE", help_heading = "Reports")]
    junit: Option<PathBuf>,
    /// Baseline of known findings: only new ones fail the run. Created if it does not exist
    #[arg(long, alias = "ratchet", value_name = "FILE", help_heading = "Reports")]
    baseline: Option<PathBuf>,
    /// Also print the timeline of each finding, and how far each search stage got
    #[arg(long, help_heading = "Reports")]
    verbose: bool,
    /// Print a JSON summary as the last line
    #[arg(long, help_heading = "Reports")]
    pub(super) json: bool,
}

impl SearchArgs {
    pub(super) fn scope(&self) -> Result<Scope, Usage> {
        let ignored = Ignored::new(&self.ignore).map_err(|e| Usage(format!("--ignore: {}", e.msg)))?;
        Ok(Scope {
            client_only: self.client_only,
            ignored,
            prune: self.prune,
            overrides_controls: self.override_controls,
            ..Scope::default()
        })
    }

    /// Checks the patterns, and that the reports can be written.
    pub(super) fn validate(&self) -> Result<(), Usage> {
        self.scope()?;
        check_output_dirs([&self.html, &self.junit, &self.baseline].map(Option::as_ref))
    }

    /// Checks that the search supports these directories.
    pub(super) fn validate_for(&self, parts: &[Part]) -> Result<(), Usage> {
        if self.nested > 0 && !parts.is_empty() {
            return Err(Usage(
                "--nested supports only one directory: combine them with `explore --at DIR`".into(),
            ));
        }
        Ok(())
    }

    /// The reports of a run with this recording.
    pub(super) fn report_files(&self, trace: Option<&PathBuf>) -> ReportFiles {
        let kept = self.baseline.iter().chain(trace).cloned().collect();
        ReportFiles { html: self.html.clone(), junit: self.junit.clone(), kept }
    }

    /// Applies the bounds to `options`.
    pub(super) fn apply(&self, options: explore::Options) -> explore::Options {
        let all = || std::thread::available_parallelism().map_or(1, usize::from);
        explore::Options {
            profile: self.profile,
            unit: unit(self.blocks),
            reach: Reach { omissions: usize::from(self.k), tears: tears(self.tears), seed: self.seed },
            time: self.seconds,
            states: self.states,
            fail_fast: self.fail_fast,
            jobs: if machine::is_plain() { 1 } else { self.jobs.map_or_else(all, usize::from) },
            nested: self.nested,
            ..options
        }
    }
}

/// Writes a report, if it was asked for.
fn write(path: Option<&PathBuf>, text: impl FnOnce() -> String) -> anyhow::Result<()> {
    let Some(path) = path else { return Ok(()) };
    std::fs::write(path, text()).with_context(|| path.display().to_string())
}

/// Parses a profile, and warns if it is known to lack states.
pub(super) fn profile(name: &str) -> Result<Profile, String> {
    let profile = Profile::parse(name)?;
    if profile == Profile::Btrfs {
        complain(report::BTRFS_IS_INCOMPLETE).map_err(|e| e.to_string())?;
    }
    Ok(profile)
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

pub(super) fn explore(args: &ExploreArgs) -> anyhow::Result<Exit> {
    args.search.validate()?;
    let (_, options, _held) = args.recording.open()?;
    let mut options = explore::Options { resume: args.resume, ..args.search.apply(options) };
    args.search.validate_for(&options.checker.parts)?;
    let stop = isolate_if_possible(&mut options)?;
    let explored = search(&args.search.scope()?, &options, &stop)?;
    print_report(&args.search, &explored, &options)
}

/// Explores with a progress bar.
pub(super) fn search(
    scope: &Scope,
    options: &explore::Options,
    stop: &AtomicBool,
) -> anyhow::Result<(explore::Explored, Coverage)> {
    let bar = bar(0);
    let mut has_warned = false;
    let explored = explore::explore_within(options, scope, stop, &mut |explored| {
        if let Some(needed) = explored.needs_seconds.filter(|_| !has_warned) {
            has_warned = true;
            let has_client = explored.recording.metadata.context.client.is_some() && !scope.client_only;
            let instead =
                if has_client { ", or leave out the server's start and stop with --client-only" } else { "" };
            let warning = format!(
                "the time budget can find failures, but is too short for a pass: at this rate, that needs about \
                 --seconds {needed}{instead}"
            );
            // A closed stderr must not end the search.
            let _ = bar.suspend(|| complain(&warning));
        }
        bar.set_position(explored.distinct);
        bar.set_message(format!("states, {} failed", explored.failed));
    })?;
    bar.finish_and_clear();
    plain::require_restored()?;
    Ok(explored)
}

/// Prints the result, writes the requested reports and returns the exit code.
pub(super) fn print_report(
    args: &SearchArgs,
    (explored, coverage): &(explore::Explored, Coverage),
    options: &explore::Options,
) -> anyhow::Result<Exit> {
    print(&report::text_with(explored, options, if args.verbose { Detail::Full } else { Detail::Brief }))?;
    let covered = coverage.text(report::verdict(explored) == report::Verdict::Pass, explored.distinct);
    print(&covered)?;
    let compared = compare_with_baseline(args, explored, coverage, options)?;
    let counted = || explored.classes.iter().filter(|class| !class.only_torn);
    let is_known = compared.as_ref().is_some_and(|compared| {
        !compared.written && counted().all(|class| !class.has_cause() || compared.knows(class))
    });
    let is_full = explored.classes.len() >= MOST_CLASSES;
    let unmeasured = report::unmeasured(explored).or_else(|| {
        is_full.then(|| {
            format!("a search tells only {MOST_CLASSES} causes apart, so a new one may be hidden: fix some")
        })
    });
    if let Some(why) = unmeasured.as_ref().filter(|_| is_known) {
        print(&format!("no verdict: {}\n", escape::word(why)))?;
    }
    write(args.html.as_ref(), || html::with_coverage(explored, options, compared.as_ref(), &covered))?;
    write(args.junit.as_ref(), || {
        report::junit_with_coverage(explored, compared.as_ref(), &covered, Some(options))
    })?;
    let mut machine = report::machine(explored, options);
    (machine["ratchet"], machine["coverage"]) = (json!(compared), json!(coverage));
    super::server::report(explored, options, &mut machine)?;
    print_json(args.json, &machine)?;
    // Without its cause, a failure cannot be compared with the baseline.
    let is_open = unmeasured.is_some() || !counted().all(|class| class.has_cause());
    Ok(match report::verdict(explored) {
        report::Verdict::Fail if is_known && is_open => Exit::NotMeasured,
        report::Verdict::Fail if is_known => Exit::Pass,
        verdict => verdict.into(),
    })
}

/// Compares the findings with the baseline, if there is one and the run reached a verdict.
fn compare_with_baseline(
    args: &SearchArgs,
    explored: &explore::Explored,
    coverage: &Coverage,
    options: &explore::Options,
) -> anyhow::Result<Option<baseline::Compared>> {
    let is_measured = matches!(report::verdict(explored), report::Verdict::Pass | report::Verdict::Fail);
    let Some(path) = args.baseline.as_deref().filter(|_| is_measured) else { return Ok(None) };
    let whole = options.resume == 0
        && !args.client_only
        && args.ignore.is_empty()
        && coverage.rerun_skipped.is_none()
        && explored.next.is_none()
        && !explored.interrupted
        && explored.classes.iter().all(|class| class.has_cause());
    let compared = baseline::compare_in(&explored.recording.trace, path, &explored.classes, whole)?;
    print(&baseline::text(&compared, path))?;
    Ok(Some(compared))
}
