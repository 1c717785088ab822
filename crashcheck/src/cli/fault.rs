//! `crashcheck fault`: injects an error into one system call per run, and checks what each run leaves behind.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use anyhow::bail;
use clap::Args;
use nix::errno::Errno;
use serde_json::json;

use super::checker::{CheckArgs, checker_options};
use super::setup::isolate;
use crate::campaign::faults::{self, Run};
use crate::console::{Exit, Usage, bar, print, print_json};
use crate::escape;
use crate::explain::report::Verdict;
use crate::record::session;
use crate::trace::recording::Origin;
use crashcheck_console::{names, values};
use crashcheck_core::profile::Profile;

pub(super) const FAULT_HELP: &str = "\
DIR is not modified: each run sees an in-memory copy at the same path. With --check, the crash states of each run \
are explored. Data covered by a failed sync may be lost permanently, even if a later sync succeeds.
Exit codes: 0 no state failed; 1 a finding; 2 usage error; 3 fault injection is not possible here; 4 the command \
never makes that call, the checker is flaky, or a run was not explored far enough for a pass.";

#[derive(Args, Debug)]
pub(super) struct FaultArgs {
    /// The directory that the command writes to
    #[arg(long)]
    dir: PathBuf,
    /// Which call fails: write, fsync, fdatasync, open, rename, unlink, truncate, fallocate, link, mkdir, ..
    #[arg(long)]
    call: String,
    /// The error to inject, such as EIO, ENOSPC, EDQUOT or EINTR; `short` writes only half of the data
    #[arg(long)]
    error: String,
    /// Which occurrence of the call fails: a number from 1, or `all` for each in turn
    #[arg(long, default_value = "all")]
    nth: String,
    /// Maximum number of runs
    #[arg(long, default_value_t = 64)]
    most: u64,
    #[command(flatten)]
    checker: CheckArgs,
    /// Number of crash states to check per run
    #[arg(long, default_value_t = 300)]
    states: u64,
    /// The file system whose ordering guarantees to assume; the btrfs profile is incomplete
    #[arg(long, value_parser = super::explore::profile, default_value = "posix-strict")]
    profile: Profile,
    /// Time limit for one run; a plain number is seconds
    #[arg(long, default_value = "60s", value_name = "DURATION", value_parser = values::seconds)]
    time_limit: std::time::Duration,
    /// Print a JSON summary as the last line
    #[arg(long)]
    json: bool,
    /// The command to run, with its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// The errno with this name, or 0 for a short write.
pub(super) fn errno(name: &str) -> anyhow::Result<i32> {
    if name.eq_ignore_ascii_case("short") {
        return Ok(0);
    }
    let found = (1..134).find(|raw| format!("{:?}", Errno::from_raw(*raw)).eq_ignore_ascii_case(name));
    match found {
        Some(raw) => Ok(raw),
        None => bail!(Usage(format!("{name} is not an error name such as EIO"))),
    }
}

fn fault_options(args: &FaultArgs) -> anyhow::Result<faults::Options> {
    let dir = session::directory(&args.dir)?;
    let origin = Origin {
        dir: names::text(dir.as_os_str()),
        given: names::text(args.dir.as_os_str()),
        ..Origin::default()
    };
    let nth = (args.nth != "all").then(|| args.nth.parse()).transpose();
    let nth = nth.map_err(|_| Usage("--nth takes a number, or `all`".into()))?;
    if errno(&args.error)? == 0 && !matches!(&*args.call, "write" | "store") {
        bail!(Usage("--error short applies only to --call write and store".into()));
    }
    Ok(faults::Options {
        record: session::Options {
            patience: Some(args.time_limit),
            ..session::Options::new(&args.dir, &args.command, args.checker.user, 256 << 20)
        },
        call: args.call.clone(),
        errno: errno(&args.error)?,
        nth,
        most: args.most,
        check: args.checker.is_given().then(|| checker_options(&args.checker, &origin)).transpose()?,
        user: args.checker.user,
        states: args.states,
        profile: args.profile,
    })
}

pub(super) fn fault(args: &FaultArgs) -> anyhow::Result<Exit> {
    let options = fault_options(args)?;
    let stop = isolate(&session::directory(&args.dir)?, &[])?;
    let bar = bar(0);
    let done = faults::inject(&options, &stop, &mut |_| bar.inc(1))?;
    bar.finish_and_clear();
    let rows: String = done.runs.iter().map(|run| run_text(run, args)).collect();
    let failed = done.runs.iter().filter(|run| run.verdict == Some(Verdict::Fail)).count();
    print(&format!(
        "{rows}{} calls of {}, {} runs with a fault, {failed} with a finding\n",
        done.calls,
        args.call,
        done.runs.len()
    ))?;
    if options.nth.is_none() && done.calls > options.most {
        print(&format!("note: only the first {} calls were tried: raise --most\n", options.most))?;
    }
    if done.runs.is_empty() {
        print("NOT-MEASURED: no call failed; `crashcheck show --json` lists the calls of a recording\n")?;
    }
    print_json(
        args.json,
        &json!({ "calls": done.calls, "runs": done.runs, "findings": failed, "call": args.call, "error": args.error }),
    )?;
    // With a checker, a run without a verdict counts as not measured.
    let short = |run: &Run| match run.verdict {
        Some(verdict) => matches!(verdict, Verdict::NotMeasured | Verdict::Flaky),
        None => options.check.is_some(),
    };
    let is_short = done.runs.iter().any(short) || stop.load(Ordering::Relaxed);
    Ok(match failed {
        1.. => Exit::Finding,
        0 if done.runs.is_empty() || is_short => Exit::NotMeasured,
        0 => Exit::Pass,
    })
}

fn run_text(run: &Run, args: &FaultArgs) -> String {
    let mut text =
        format!("{} {} with {}: the program exited with code {}", args.call, run.nth, args.error, run.exit);
    if let Some(stopped) = &run.stopped {
        text.push_str(&format!(", not recorded: {stopped}"));
    }
    if let Some(verdict) = run.verdict {
        text.push_str(&format!(", {} in {} states", verdict.name(), run.states));
        text.extend(run.reason.iter().map(|why| format!(" ({})", escape::word(why))));
    }
    text.push('\n');
    text.extend(run.left.iter().map(|left| format!("    with nothing lost: {}\n", escape::word(left))));
    for class in &run.classes {
        let symptom = escape::word(&class.symptom);
        text.push_str(&format!("    {symptom} ({} states, such as {})\n", class.states, class.id));
    }
    text
}
