//! `crashcheck record`, and the workload options that it shares with `crashcheck test`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use serde_json::json;

use super::method::Method;
use super::server::{ERROR_LINES, ServerArgs, excerpt};
use super::setup::{check_output_dirs, directory, stop_flag};
use crate::console::{Exit, Usage, complain, names, print_json, values};
use crate::escape;
use crate::explain::report;
use crate::record::ptrace::{self, Stops};
use crate::record::served::{Phase, Served};
use crate::record::session::{self, End, Options, Recorded};
use crate::record::several;
use crate::record::trace_writer::{Onward, notes};
use crate::sandbox::machine::Need;
use crate::sandbox::multi_dir::{self, Part};
use crate::sandbox::privileges::{Acting, Rights};
use crate::sandbox::server::ServerOptions;
use crate::trace::recording::{Gap, Recording};
use crate::trace::{file, location};

pub(super) const RECORD_HELP: &str = "\
By default a pass-through FUSE file system over DIR records the command, which needs root or user namespaces. ptrace \
catches sync and syncfs, which FUSE does not see. Without FUSE, or with --by ptrace, the command is stopped at every system call that \
changes DIR instead, which is slower but needs only permission to trace a child.
The command acknowledges a write as durable by printing `durable-ack TEXT` to stdout or stderr, or by looking up \
DIR/.crashcheck/ack/TEXT. For --expect, it announces a write beforehand by printing `durable-begin TEXT`.
Exit codes: 0 recorded; 1 recorded, but the command failed; 2 usage error; 3 recording is not possible here; 4 the \
recording is incomplete. After --time-limit or a signal, what was recorded is written; after --limit, nothing is.";

/// The default time limit for a server and its client.
const SERVER_TIME: Duration = Duration::from_secs(60);
/// The exit code of a command that was killed with SIGKILL.
const KILLED: i32 = 128 + 9;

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
    #[command(flatten)]
    serving: ServerArgs,
    /// Print a JSON summary as the last line
    #[arg(long)]
    json: bool,
}

/// The workload to record, and how to record it.
#[derive(Args, Debug)]
pub(super) struct WorkloadArgs {
    /// The directory that the command writes to; its initial contents count as durable. If this is repeated, the
    /// command runs on in-memory copies, and the directories do not change
    #[arg(long, required = true)]
    dir: Vec<PathBuf>,
    /// Size limit of the recording: DIR's initial data plus all writes, excluding holes; a plain number is MiB
    #[arg(long, default_value = "1G", value_name = "SIZE", value_parser = values::mib_as_bytes, help_heading = "Recording")]
    limit: u64,
    /// Kill the command after this time, and keep what was recorded; a plain number is seconds. With --server the
    /// default is 60
    #[arg(long, value_name = "DURATION", value_parser = values::seconds, help_heading = "Recording")]
    pub(super) time_limit: Option<Duration>,
    /// How to record: with a FUSE file system over DIR, or with ptrace alone. The default is FUSE where it can be used
    #[arg(long, value_enum, help_heading = "Recording")]
    by: Option<RecorderKind>,
    /// Do not attach ptrace to the command; sync, syncfs, the range of an msync, and moves and writes outside DIR
    /// are then not seen
    #[arg(long, help_heading = "Recording")]
    no_ptrace: bool,
    /// With --by ptrace: allow io_uring; its writes are not recorded, so a run that uses it cannot pass
    #[arg(long, help_heading = "Recording")]
    allow_rings: bool,
    /// Do not capture stack traces, which saves a few microseconds per call
    #[arg(long, help_heading = "Recording")]
    no_stacks: bool,
    /// Hide the command's output and the progress bar
    #[arg(long, help_heading = "Recording")]
    quiet: bool,
    /// The command to run, with its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum RecorderKind {
    Fuse,
    Ptrace,
}

impl WorkloadArgs {
    /// Rejects options that do not apply to the chosen recorder.
    pub(super) fn validate(&self) -> Result<(), Usage> {
        match self.by.unwrap_or(RecorderKind::Fuse) {
            RecorderKind::Ptrace if self.no_ptrace => Err(Usage("--no-ptrace requires --by fuse".into())),
            RecorderKind::Fuse if self.allow_rings => Err(Usage("--allow-rings requires --by ptrace".into())),
            RecorderKind::Ptrace if self.dir.len() > 1 => {
                Err(Usage("several --dir require --by fuse".into()))
            }
            _ => Ok(()),
        }
    }

    /// Chooses the recorder, and says which it is.
    pub(super) fn recorder(&self, method: &Method) -> anyhow::Result<(RecorderKind, &'static str)> {
        match self.by {
            Some(RecorderKind::Ptrace) => return Ok((RecorderKind::Ptrace, "recording by ptrace")),
            _ if self.dir.len() > 1 => {
                method.require(Need::Fuse, "a second --dir, unlike one that contains both,")?
            }
            _ if self.no_ptrace => method.require(Need::Fuse, "--no-ptrace")?,
            Some(RecorderKind::Fuse) => method.require(Need::Fuse, "--by fuse, unlike --by ptrace,")?,
            None if method.has_fuse() => {}
            None => return Ok((RecorderKind::Ptrace, "recording by ptrace, since FUSE cannot be used here")),
        }
        Ok((RecorderKind::Fuse, "recording through FUSE"))
    }

    /// The canonical directories, and their parts if there are several.
    pub(super) fn dirs(&self) -> anyhow::Result<(Vec<PathBuf>, Vec<Part>)> {
        let dirs = self.dir.iter().map(|dir| directory(dir)).collect::<anyhow::Result<Vec<_>>>()?;
        let parts = multi_dir::of(&dirs)?;
        Ok((dirs, parts))
    }
}

fn options(args: &WorkloadArgs, by: RecorderKind, user: Option<Rights>) -> Options {
    let quiet = args.quiet;
    Options {
        patience: args.time_limit,
        stacks: !args.no_stacks,
        output: [Onward::Stdout, Onward::Stderr].map(|to| if quiet { Onward::Nowhere } else { to }),
        stops: match by {
            RecorderKind::Fuse => (!args.no_ptrace).then_some(Stops::Syncs),
            RecorderKind::Ptrace if args.allow_rings => Some(Stops::CallsAndRings),
            RecorderKind::Ptrace => Some(Stops::Calls),
        },
        ..Options::new(&args.dir[0], &args.command, user, args.limit)
    }
}

pub(super) fn record(args: &RecordArgs) -> anyhow::Result<Exit> {
    args.workload.validate()?;
    check_output_dirs([Some(&args.output)])?;
    let server = args.serving.options(args.user)?;
    let method = Method::find(server.is_some())?;
    let (by, choice) = args.workload.recorder(&method)?;
    if by == RecorderKind::Ptrace && args.workload.by.is_none() {
        complain(choice)?;
    }
    if by == RecorderKind::Fuse || server.is_some() {
        method.enter()?;
    }
    let stop = stop_flag()?;
    let Recorded { recording, end } =
        match run(&args.workload, by, args.user, server.as_ref(), args.json, &stop)? {
            Ok(recorded) => recorded,
            Err(exit) => return Ok(exit),
        };
    let bytes = file::write(&recording, &args.output)?;
    for gap in recording.gaps.iter().skip(usize::from(end != End::Ended)) {
        complain(&report::gap(gap))?;
    }
    let exit = recording.origin.exit;
    if !args.json {
        complain(&format!("{} to {}{}", recorded(&recording), escape::path(&args.output), ended(exit)))?;
    }
    let mut summary = json!({
        "verdict": "RECORDED", "exit": exit, "steps": recording.trace.steps.len(),
        "syncs": recording.syncs(), "acks": recording.acks().count(), "gaps": recording.gaps.len(),
        "bytes": bytes, "file": names::text(args.output.as_os_str()),
    });
    if end != End::Ended {
        summary["verdict"] = json!("NOT-MEASURED");
        summary["reason"] = json!(recording.gaps[0].reason);
    }
    print_json(args.json, &summary)?;
    Ok(match (end, exit) {
        (End::Ended, 0) => Exit::Pass,
        (End::Ended, _) => Exit::Finding,
        _ => Exit::NotMeasured,
    })
}

/// Records the command, with its server if it has one. If the command was killed, the recording's first gap says so.
/// If there is no usable recording, prints why and returns the exit code.
pub(super) fn run(
    args: &WorkloadArgs,
    by: RecorderKind,
    user: Option<Rights>,
    server: Option<&ServerOptions>,
    json: bool,
    stop: &AtomicBool,
) -> anyhow::Result<Result<Recorded, Exit>> {
    if by == RecorderKind::Ptrace && !ptrace::is_supported() {
        bail!("--by ptrace needs x86_64 or aarch64: use --by fuse");
    }
    let (dirs, parts) = args.dirs()?;
    let _claims = dirs.iter().map(|dir| location::claim(dir)).collect::<anyhow::Result<Vec<_>>>()?;
    // A working directory that is inherited would stay beneath the recorder's mount.
    let cwd = std::env::current_dir().ok().filter(|cwd| dirs.iter().any(|dir| cwd.starts_with(dir)));
    let mut options = Options { parts, cwd, ..options(args, by, user) };
    let mut served = None;
    if let Some(server) = server {
        let (run, command) = Served::new(server, &dirs[0], &options.command)?;
        (served, options.command) = (Some(run), command);
        options.patience = options.patience.or(Some(SERVER_TIME));
    }
    let events = served.as_ref().map(Served::events).transpose()?;
    let mut recorded = match options.parts[..] {
        [] => {
            let _acting = Acting::to_inspect(user.filter(|_| by == RecorderKind::Ptrace))?;
            session::record_with(&options, events, stop)?
        }
        _ => several::record(&options, user, events, stop)?,
    };
    if recorded.end == End::Full {
        let most = match args.limit {
            bytes if bytes % (1 << 20) == 0 => format!("{} MiB", bytes >> 20),
            bytes => report::count(bytes, "byte"),
        };
        let why = format!("the recording reached its limit of {most}: raise --limit, or record less");
        complain(&format!("NOT-MEASURED: {why}; nothing was written"))?;
        print_json(json, &json!({ "verdict": "NOT-MEASURED", "reason": why }))?;
        return Ok(Err(Exit::NotMeasured));
    }
    if let Some(served) = served {
        recorded.recording.origin.command = args.command.iter().map(|word| names::text(word)).collect();
        if let Some(exit) = report_server(served, &mut recorded, json)? {
            return Ok(Err(exit));
        }
    }
    if recorded.end != End::Ended {
        let reason = match (recorded.end, server) {
            (End::TooLong, Some(_)) => "the run was killed at --time-limit: raise that limit, or write less",
            (End::TooLong, None) => {
                "the command was killed at --time-limit, so the rest of its work was not tested: raise that limit, \
                 or use --server if it never exits"
            }
            _ => "the recording was interrupted, so the rest of the command's work was not tested",
        };
        complain(reason)?;
        recorded.recording.origin.exit = KILLED;
        recorded.recording.gaps.insert(0, Gap { path: String::new(), reason: reason.to_owned() });
    }
    Ok(Ok(recorded))
}

/// Prints what went wrong with a server or its client, if anything did. Returns an exit code if the recording is useless.
fn report_server(served: Served, recorded: &mut Recorded, json: bool) -> anyhow::Result<Option<Exit>> {
    let (phase, output) = served.finish()?;
    let near_miss = &mut recorded.recording.metadata.context.near_miss;
    *near_miss = near_miss
        .take()
        .or_else(|| output.lines().find_map(notes::near_miss).map(|line| format!("the server's {line}")));
    let (why, exit) = match (&phase, recorded.end) {
        (Phase::Starting, End::Interrupted) => {
            ("interrupted before the server was ready", Some(Exit::NotMeasured))
        }
        (_, End::Interrupted) => return Ok(None),
        (Phase::Failed(why), _) => (why.as_str(), Some(Exit::HarnessBroken)),
        (Phase::Starting, End::TooLong) => {
            ("the server did not start: it was not ready within --time-limit", Some(Exit::HarnessBroken))
        }
        (Phase::Writing, End::TooLong) => ("the client did not finish within --time-limit", None),
        (Phase::Starting | Phase::Writing, _) => {
            ("the process that runs the server and its client died", Some(Exit::HarnessBroken))
        }
        (Phase::Stopping, _) => {
            ("the server or a process that it forked did not exit after SIGTERM, and was killed", None)
        }
        (Phase::Done, _) if recorded.recording.origin.exit != 0 => ("the client failed", None),
        (Phase::Done, _) => return Ok(None),
    };
    let verdict = exit.map(|exit| if exit == Exit::NotMeasured { "NOT-MEASURED" } else { "HARNESS-BROKEN" });
    let prefix = verdict.map_or(String::new(), |verdict| format!("{verdict}: "));
    complain(&format!("{prefix}{}\n{}", escape::word(why), excerpt("server output", &output, ERROR_LINES)))?;
    print_json(
        json && exit.is_some(),
        &json!({ "verdict": verdict, "reason": why, "server_output": output }),
    )?;
    Ok(exit)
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
