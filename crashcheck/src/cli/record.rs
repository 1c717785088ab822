//! `crashcheck record`, and the workload options that it shares with `crashcheck test`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use serde_json::json;

use super::setup::{check_output_dirs, stop_flag};
use crate::console::{Exit, Usage, complain, names, print_json, values};
use crate::escape;
use crate::explain::report;
use crate::record::ptrace::{self, Stops};
use crate::record::session::{self, End, Options, Recorded};
use crate::record::trace_writer::Onward;
use crate::sandbox::namespaces;
use crate::sandbox::privileges::Rights;
use crate::trace::recording::Recording;
use crate::trace::{file, location};

pub(super) const RECORD_HELP: &str = "\
By default a pass-through FUSE file system over DIR records the command, which needs root or user namespaces. ptrace \
catches sync and syncfs, which FUSE does not see. With --by ptrace the command is stopped at every system call that \
changes DIR instead, which is slower but needs only permission to trace a child.
The command acknowledges a write as durable by printing `durable-ack TEXT` to stdout or stderr, or by looking up \
DIR/.crashcheck/ack/TEXT. For --expect, it announces a write beforehand by printing `durable-begin TEXT`.
Exit codes: 0 recorded; 1 recorded, but the command failed; 2 usage error; 3 recording is not possible here; 4 the \
recording reached a limit or was interrupted, and was not written.";

#[derive(Args, Debug)]
pub(super) struct RecordArgs {
    /// Write the recording to this file
    #[arg(short, long, value_name = "FILE")]
    output: PathBuf,
    #[command(flatten)]
    workload: WorkloadArgs,
    /// Run the command as this unprivileged user
    #[arg(long, value_name = "NAME", value_parser = Rights::of)]
    user: Option<Rights>,
    /// Print a JSON summary as the last line
    #[arg(long)]
    json: bool,
}

/// The workload to record, and how to record it.
#[derive(Args, Debug)]
pub(super) struct WorkloadArgs {
    /// The directory that the command writes to; its initial contents count as durable
    #[arg(long)]
    pub(super) dir: PathBuf,
    /// Size limit of the recording: DIR's initial data plus all writes, excluding holes; a plain number is MiB
    #[arg(long, default_value = "1G", value_name = "SIZE", value_parser = values::mib_as_bytes)]
    limit: u64,
    /// Time limit for the command; a plain number is seconds
    #[arg(long, value_name = "DURATION", value_parser = values::seconds)]
    time_limit: Option<Duration>,
    /// How to record: with a FUSE file system over DIR, or with ptrace alone
    #[arg(long, value_enum, default_value = "fuse")]
    by: Recorder,
    /// Do not attach ptrace to the command; its sync and syncfs calls are then not recorded
    #[arg(long)]
    no_ptrace: bool,
    /// With --by ptrace: allow io_uring; its writes are not recorded, so a run that uses it cannot pass
    #[arg(long)]
    allow_rings: bool,
    /// Do not capture stack traces, which saves a few microseconds per call
    #[arg(long)]
    no_stacks: bool,
    /// Hide the command's output and the progress bar
    #[arg(long)]
    quiet: bool,
    /// The command to run, with its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Recorder {
    Fuse,
    Ptrace,
}

impl WorkloadArgs {
    /// Rejects options that do not apply to the chosen recorder.
    pub(super) fn validate(&self) -> Result<(), Usage> {
        match self.by {
            Recorder::Ptrace if self.no_ptrace => Err(Usage("--no-ptrace requires --by fuse".into())),
            Recorder::Fuse if self.allow_rings => Err(Usage("--allow-rings requires --by ptrace".into())),
            _ => Ok(()),
        }
    }
}

fn options(args: &WorkloadArgs, user: Option<Rights>) -> Options {
    let quiet = args.quiet;
    Options {
        patience: args.time_limit,
        stacks: !args.no_stacks,
        output: [Onward::Stdout, Onward::Stderr].map(|to| if quiet { Onward::Nowhere } else { to }),
        stops: match args.by {
            Recorder::Fuse => (!args.no_ptrace).then_some(Stops::Syncs),
            Recorder::Ptrace if args.allow_rings => Some(Stops::CallsAndRings),
            Recorder::Ptrace => Some(Stops::Calls),
        },
        ..Options::new(&args.dir, &args.command, user, args.limit)
    }
}

pub(super) fn record(args: &RecordArgs) -> anyhow::Result<Exit> {
    args.workload.validate()?;
    check_output_dirs([Some(&args.output)])?;
    if args.workload.by == Recorder::Fuse {
        namespaces::enter()?;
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

/// Records the command. If the recording is incomplete, prints why and returns `None`.
pub(super) fn run(
    args: &WorkloadArgs,
    user: Option<Rights>,
    json: bool,
    stop: &AtomicBool,
) -> anyhow::Result<Option<Recording>> {
    if args.by == Recorder::Ptrace && !ptrace::is_supported() {
        bail!("--by ptrace needs x86_64 or aarch64: use --by fuse");
    }
    let _claim = location::claim(&session::directory(&args.dir)?)?;
    let recorded = session::record(&options(args, user), stop)?;
    let Some(why) = incomplete(&recorded, args) else { return Ok(Some(recorded.recording)) };
    complain(&format!("NOT-MEASURED: {why}; nothing was written"))?;
    print_json(json, &json!({ "verdict": "NOT-MEASURED", "reason": why }))?;
    Ok(None)
}

/// A one-line summary of a recording.
pub(super) fn recorded(recording: &Recording) -> String {
    let (syncs, acks) = (recording.syncs(), recording.acks().count());
    let operations = recording.trace.steps.len() - recording.notes.len() - syncs;
    let [operations, syncs, acks] = [(operations, "operation"), (syncs, "sync"), (acks, "acknowledgement")]
        .map(|(n, one)| report::count(n, one));
    format!("recorded {operations}, {syncs} and {acks}")
}

/// A note on the exit code, unless it is 0.
pub(super) fn ended(exit: i32) -> String {
    if exit == 0 { String::new() } else { format!("; the command exited with code {exit}") }
}

/// Why a recording is incomplete, if it is.
fn incomplete(recorded: &Recorded, args: &WorkloadArgs) -> Option<String> {
    match recorded.end {
        End::Ended => None,
        End::Full => Some(format!(
            "the recording reached its limit of {} MiB: raise --limit, or record less",
            args.limit as f64 / f64::from(1 << 20)
        )),
        End::TooLong => Some(
            "the command exceeded --time-limit and was killed: raise that limit, or record less".to_owned(),
        ),
        End::Interrupted => Some("interrupted, and the command was killed".to_owned()),
    }
}
