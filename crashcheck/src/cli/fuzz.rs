//! `crashcheck fuzz`: records each generated program through the user's adapter, and explores it.
//!
//! An adapter that fails or prints the wrong acknowledgements is a broken harness, not a finding. A pass requires that
//! all short programs were tried, each as far as `explore` needs for a pass. The directory is never modified.

use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Args;
use serde_json::json;

use super::setup::{check_output_dirs, directory, isolate};
use crate::campaign::explore::{self, Explored};
use crate::console::{Exit, Usage, bar, print, print_json};
use crate::escape;
use crate::explain::finding::{self, Detail};
use crate::explain::report::{self, Verdict};
use crate::explore::checker::CheckerOptions;
use crate::explore::expect::Expect;
use crate::record::session::{self, End};
use crate::record::trace_writer::Onward;
use crate::sandbox::machine::Need;
use crate::sandbox::privileges::{self, Rights};
use crate::trace::crash_states::{Loss, MicroTrace};
use crate::trace::recording::{Frame, Note, Recording};
use crate::trace::{file, location};
use crashcheck_console::{names, values};
use crashcheck_core::profile::{Profile, Unit};
use crashcheck_core::trace::Op;
use crashcheck_core::workload::{self, Plan, REOPEN, Searched, Tried, abridged, listing};

/// The size limit of one program's recording.
const LIMIT_MIB: u64 = 256;

pub(super) const FUZZ_HELP: &str = "\
`ADAPTER apply DIR OPERATION...` opens the store. For each operation it prints `durable-begin OPERATION`, performs \
it, and prints `durable-ack OPERATION`. For `reopen` it closes and reopens the store, and prints nothing. `ADAPTER \
dump DIR` opens the store and prints its contents. `explore --help` describes the operations and the dump format.
Exit codes: 0 no program failed; 1 a finding; 2 usage error; 3 fuzzing is not possible here, or the adapter fails \
without a crash; 4 not all short programs were tried, or one was not explored far enough for a pass.";

#[derive(Args, Debug)]
pub(super) struct FuzzArgs {
    /// An empty directory, or one with an empty store; each program gets a copy in memory, at its path
    #[arg(long)]
    dir: PathBuf,
    /// The store's data model: log, kv, consensus
    #[arg(long, value_name = "WHAT", value_parser = Expect::parse)]
    expect: Expect,
    /// Try all programs of up to this many operations
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=8))]
    depth: u8,
    /// Number of random programs to try afterwards
    #[arg(long, default_value_t = 100, value_name = "PROGRAMS")]
    random: u16,
    /// The lengths of values, such as 8,4K
    #[arg(long, default_value = "8,5000", value_name = "BYTES", value_delimiter = ',')]
    #[arg(value_parser = values::within(values::bytes::<u16>, 4..=50_000, "from 4 to 50000 bytes"))]
    sizes: Vec<u16>,
    /// Maximum number of crash states per operation
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..))]
    states: u32,
    /// Stop after this time, such as 90 or 10m
    #[arg(long, default_value = "600", value_parser = super::explore::budget)]
    seconds: Duration,
    /// Time limit for one run of the adapter; a plain number is milliseconds
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = super::checker::check_limit)]
    check_limit: u64,
    /// The file system whose ordering guarantees to assume; the btrfs profile is incomplete
    #[arg(long, value_parser = super::explore::profile, default_value = "posix-strict")]
    profile: Profile,
    /// Seed for the random programs
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run the adapter as this unprivileged user
    #[arg(long, value_name = "NAME", value_parser = Rights::of)]
    user: Option<Rights>,
    /// Keep the recording of the minimal program, for explore, replay and show
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Print a JSON summary as the last line
    #[arg(long)]
    json: bool,
    /// The adapter command, with its arguments
    #[arg(last = true, required = true)]
    adapter: Vec<String>,
}

/// Searches for the shortest program that loses data.
pub(super) fn fuzz(args: &FuzzArgs) -> anyhow::Result<Exit> {
    let usage = |text: &str| Usage(text.to_owned());
    let oracle = args.expect.oracle().ok_or_else(|| usage("give --expect log, kv or consensus"))?;
    check_output_dirs([args.output.as_ref()])?;
    let (begun, dir) = (Instant::now(), directory(&args.dir)?);
    location::allow(&dir)?;
    let stop = isolate(&dir, &[], Need::Fuse)?;
    let start = session::read_start(&dir, LIMIT_MIB << 20)?.recording;
    let dir = dir.to_str().ok_or_else(|| usage("give --dir a directory whose path is UTF-8"))?;
    let mut adapter =
        Adapter { args, dir, start, begun, stop: &stop, states: 0, first_failure: None, unmeasured: None };
    let sizes = args.sizes.iter().map(|size| usize::from(*size)).collect();
    let plan = Plan { oracle, depth: args.depth.into(), random: args.random.into(), sizes, seed: args.seed };
    let bar = bar(0);
    bar.set_message("programs");
    let searched = workload::search(&plan, |program, known| {
        bar.inc(1);
        adapter.run(program, known).with_context(|| format!("in the program `{}`", listing(program)))
    });
    bar.finish_and_clear();
    adapter.print_report(&searched?)
}

/// The exploration of a program that fails.
struct FailedExploration(Explored);

impl fmt::Display for FailedExploration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (1..)
            .zip(&self.0.classes)
            .try_for_each(|(number, class)| f.write_str(&finding::text(number, class, Detail::Brief)))
    }
}

struct Adapter<'a> {
    args: &'a FuzzArgs,
    dir: &'a str,
    /// The initial contents of the directory.
    start: Recording,
    begun: Instant,
    stop: &'a AtomicBool,
    states: u64,
    first_failure: Option<f64>,
    /// Why a program without failures still does not count as a pass.
    unmeasured: Option<String>,
}

impl Adapter<'_> {
    /// The remaining time, or `None` after the deadline or an interrupt.
    fn left(&self) -> Option<Duration> {
        let left = self.args.seconds.checked_sub(self.begun.elapsed());
        left.filter(|_| !self.stop.load(Ordering::Relaxed))
    }

    fn command(&self, verb: &str, program: &[String]) -> Vec<String> {
        let words = [&self.args.adapter[..], &[verb.to_owned(), self.dir.to_owned()], program].concat();
        privileges::confined(self.args.user, &words)
    }

    /// Records a program. Returns `None` if time ran out.
    fn record(&self, program: &[String]) -> anyhow::Result<Option<Recording>> {
        let Some(left) = self.left() else { return Ok(None) };
        let command: Vec<_> = self.command("apply", program).into_iter().map(OsString::from).collect();
        let options = session::Options {
            patience: Some(left.min(Duration::from_millis(self.args.check_limit))),
            output: [Onward::Nowhere, Onward::Stderr],
            // Pass it by path: if it is inside the directory, the inherited one is hidden under the mount.
            cwd: Some(std::env::current_dir().context("the working directory")?),
            ..session::Options::new(self.dir.as_ref(), &command, None, LIMIT_MIB << 20)
        };
        let micro = MicroTrace::new(&self.start.trace, Profile::PosixStrict, Unit::Sector);
        let done =
            session::record_on(options, &self.start, &micro, &Loss::default(), self.args.user, self.stop)?;
        match (done.end, done.recording.origin.exit) {
            _ if self.left().is_none() => return Ok(None),
            (End::Ended, 0) => {}
            (End::Ended, exit) => {
                bail!("the adapter exited with code {exit}: make its `apply` work without a crash first")
            }
            (End::Full, _) => {
                bail!("the adapter wrote more than {LIMIT_MIB} MiB: give the store smaller files")
            }
            _ => bail!("the adapter timed out: raise --check-limit if it is just slow"),
        }
        let due = changes(program).flat_map(|one| [Note::Begin(one.clone()), Note::Ack(one.clone())]);
        ensure!(
            done.recording.notes == due.collect::<Vec<_>>(),
            "the adapter must print `durable-begin OPERATION` before each operation but `{REOPEN}`, and \
             `durable-ack OPERATION` after it"
        );
        // Otherwise the adapter writes elsewhere or buffers its output, and every state would pass trivially.
        let between = done.recording.trace.steps.split(|step| matches!(step.op, Op::Mark(_)));
        let is_late = between.skip(1).all(<[_]>::is_empty) && !done.recording.notes.is_empty();
        ensure!(
            !is_late,
            "nothing was written after `durable-begin`: keep the store in DIR, and flush each line at once"
        );
        Ok(Some(done.recording))
    }

    /// Explores the crashes after the first `known` operations of a program.
    fn run(&mut self, program: &[String], known: usize) -> anyhow::Result<Tried<FailedExploration>> {
        let (Some(recording), Some(left)) = (self.record(program)?, self.left()) else {
            return Ok(Tried::Over);
        };
        let (args, held) = (self.args, file::held(&recording)?);
        let checker = CheckerOptions {
            command: self.command("dump", &[]),
            expect: Some(args.expect.clone()),
            cwd: Some(recording.origin.cwd.clone()),
            limit_millis: args.check_limit,
            user: args.user,
            ..CheckerOptions::default()
        };
        let steps = (1..).zip(&recording.trace.steps);
        let marks = steps.filter(|(_, step)| matches!(step.op, Op::Mark(_)));
        let options = explore::Options {
            profile: args.profile,
            from: marks.take(2 * changes(&program[..known]).count()).last().map_or(0, |(cut, _)| cut),
            time: Some(left),
            // Opening and closing the store count as one more operation.
            states: Some(u64::from(args.states) * (program.len() - known + 1) as u64),
            fail_fast: true,
            jobs: std::thread::available_parallelism().map_or(1, usize::from),
            ..explore::Options::new(held.path(), self.dir.into(), checker)
        };
        let explored = explore::explore_part(&options, self.stop);
        // Ctrl-C also kills the adapter, which must not count as a failure.
        if self.stop.load(Ordering::Relaxed) {
            return Ok(Tried::Over);
        }
        let explored = Explored { idle: None, ..explored? };
        self.states += explored.distinct;
        if let Some(reason) = &explored.broken {
            bail!(
                "{}, without a crash: begin with an empty store, and make the adapter's `dump` work",
                abridged(reason)
            );
        }
        if explored.failed > 0 {
            self.first_failure.get_or_insert(self.begun.elapsed().as_secs_f64());
            return Ok(Tried::Failed(FailedExploration(explored)));
        }
        if self.left().is_none() {
            return Ok(Tried::Over);
        }
        if let Some(why) = report::unmeasured(&explored) {
            self.unmeasured.get_or_insert(format!("in the program `{}`: {why}", listing(program)));
        }
        Ok(Tried::Passed(sites(&recording)))
    }

    fn print_report(self, searched: &Searched<FailedExploration>) -> anyhow::Result<Exit> {
        let (program, explored) = searched.found.as_ref().map(|(program, found)| (program, &found.0)).unzip();
        let short = || "not all short programs were tried: raise --seconds, or lower --depth".to_owned();
        let reason = self.unmeasured.or((!searched.is_short_done).then(short)).filter(|_| program.is_none());
        let (verdict, more) = match (program, &reason) {
            (Some(_), _) => {
                let words: Vec<String> = std::env::args_os().map(|word| names::text(&word)).collect();
                (Verdict::Fail, format!("again: {}\n", escape::shell_of_names(&words)))
            }
            (None, Some(why)) => (Verdict::NotMeasured, format!("no verdict: {}\n", escape::word(why))),
            (None, None) => (Verdict::Pass, String::new()),
        };
        let (states, seconds) = (self.states, self.begun.elapsed().as_secs_f64());
        print(&format!(
            "{searched}\n{more}{}: {}, {seconds:.1} s\n",
            verdict.name(),
            report::count(states, "state")
        ))?;
        if let Some((explored, path)) = explored.zip(self.args.output.as_ref()) {
            file::write(&explored.recording, path)?;
        }
        let machine = json!({
            "verdict": verdict, "reason": reason, "program": program, "cut_off": searched.is_cut_off,
            "classes": explored.map_or(&[][..], |explored| &explored.classes),
            "short_programs": searched.short, "random_programs": searched.random, "orders": searched.orders,
            "distinct_states": states, "failed_states": explored.map_or(0, |explored| explored.failed),
            "first_failure_seconds": self.first_failure, "seconds": seconds, "seed": searched.seed,
        });
        print_json(self.args.json, &machine)?;
        Ok(verdict.into())
    }
}

/// The operations that are announced and acknowledged.
fn changes(program: &[String]) -> impl Iterator<Item = &String> {
    program.iter().filter(|operation| *operation != REOPEN)
}

/// For each step, a hash of its call and stack that is stable across recordings.
fn sites(recording: &Recording) -> Vec<u64> {
    let place = |frame: &Frame| Some((&recording.modules.get(frame.module as usize)?.path, frame.at));
    let site = |step| (recording.call(step), recording.frames(step).iter().map(place).collect::<Vec<_>>());
    (0..recording.trace.steps.len()).map(site).map(workload::number).collect()
}
