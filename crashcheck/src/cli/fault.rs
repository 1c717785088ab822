//! `crashcheck fault`: injects an error into one system call per run, and checks what each run leaves behind.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use anyhow::bail;
use clap::Args;
use nix::errno::Errno;
use serde_json::json;

use super::checker::{CheckArgs, checker_options};
use super::setup::{directory, isolate};
use crate::campaign::faults::{self, Faultless, Run};
use crate::console::{Exit, Usage, bar, count, print, print_json};
use crate::escape;
use crate::explain::finding::{self, Detail};
use crate::explain::report::Verdict;
use crate::record::session;
use crate::sandbox::machine::Need;
use crate::trace::recording::Origin;
use crashcheck_console::{names, values};
use crashcheck_core::profile::Profile;

pub(super) const FAULT_HELP: &str = "\
DIR is not modified: each run sees an in-memory copy at the same path. With --check, the crash states of each run \
are explored. Data covered by a failed sync may be lost permanently, even if a later sync succeeds.
Exit codes: 0 no state failed; 1 a finding; 2 usage error; 3 fault injection is not possible here, or the checker \
fails without a fault; 4 the command never makes that call or fails without a fault, the checker is flaky, \
or a run was not explored far enough for a pass.";

#[derive(Args, Debug)]
pub(super) struct FaultArgs {
    /// The directory that the command writes to
    #[arg(long)]
    dir: PathBuf,
    /// Which call fails: write, fsync, fdatasync (also msync), open (of a new file), rename, unlink, truncate, fallocate, link, mkdir, ..
    #[arg(long)]
    call: String,
    /// The error to inject, such as EIO, ENOSPC, EDQUOT or EINTR; `short` writes only half of the data
    #[arg(long)]
    error: String,
    /// Which occurrence of the call fails: a number from 1, or `all` for each in turn
    #[arg(long, default_value = "all")]
    nth: String,
    /// Maximum number of runs
    #[arg(long, alias = "most", default_value_t = 64)]
    max_runs: u64,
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

/// The errno with this name for a call, or 0 for a short write.
pub(super) fn errno(call: &str, name: &str) -> anyhow::Result<i32> {
    if call.ends_with("sync") && name.eq_ignore_ascii_case("ENOSYS") {
        bail!(Usage("the kernel turns ENOSYS from a sync into success: use EINVAL or EIO".into()));
    }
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
    let dir = directory(&args.dir)?;
    let origin = Origin {
        dir: names::text(dir.as_os_str()),
        given: names::text(args.dir.as_os_str()),
        ..Origin::default()
    };
    let nth = (args.nth != "all").then(|| args.nth.parse()).transpose();
    let nth = nth.map_err(|_| Usage("--nth takes a number, or `all`".into()))?;
    if errno(&args.call, &args.error)? == 0 && !matches!(&*args.call, "write" | "store") {
        bail!(Usage("--error short applies only to --call write and store".into()));
    }
    Ok(faults::Options {
        record: session::Options {
            patience: Some(args.time_limit),
            ..session::Options::new(&args.dir, &args.command, args.checker.user, 256 << 20)
        },
        call: args.call.clone(),
        errno: errno(&args.call, &args.error)?,
        nth,
        most: args.max_runs,
        check: args.checker.is_given().then(|| checker_options(&args.checker, &origin)).transpose()?,
        user: args.checker.user,
        states: args.states,
        profile: args.profile,
    })
}

pub(super) fn fault(args: &FaultArgs) -> anyhow::Result<Exit> {
    let options = fault_options(args)?;
    let stop = isolate(&directory(&args.dir)?, &[], Need::Fuse)?;
    let bar = bar(0);
    let (done, faultless) = faults::inject_with_controls(&options, &stop, &mut |_| bar.inc(1))?;
    bar.finish_and_clear();
    let rows: String = done.runs.iter().map(|run| run_text(run, args)).collect();
    let failed = done.runs.iter().filter(|run| run.verdict == Some(Verdict::Fail)).count();
    let is_checked = options.check.is_some();
    let interrupted = stop.load(Ordering::Relaxed).then(|| "interrupted".to_owned());
    let reason = interrupted.or_else(|| unmeasured(&done.runs, &faultless, is_checked));
    let (verdict, exit) = match (failed, &reason) {
        (1.., _) => ("FAIL", Exit::Finding),
        (0, Some(_)) => ("NOT-MEASURED", Exit::NotMeasured),
        (0, None) => (if is_checked { "PASS" } else { "UNCHECKED" }, Exit::Pass),
    };
    let (calls, runs) = (count(done.calls, "call"), count(done.runs.len(), "run"));
    let calls = format!("{calls} of {}", escape::word(&args.call));
    print(&format!("{rows}{verdict}: {calls}, {runs} with a fault, {failed} with a finding\n"))?;
    if let Some(why) = reason.as_ref().filter(|_| failed == 0) {
        print(&format!("no verdict: {}\n", escape::word(why)))?;
    } else if verdict == "PASS" {
        let states = count(done.runs.iter().map(|run| run.states).sum::<u64>(), "state");
        let extent = format!("{states} after {} in {} of {calls}", args.error, done.runs.len());
        print(&faultless.controls.text(&extent, faultless.acks))?;
    }
    if options.nth.is_none() && done.calls > options.most {
        print(&format!(
            "left out: the last {}: raise --max-runs\n",
            count(done.calls - options.most, "call")
        ))?;
    }
    let summary = json!({
        "verdict": verdict, "reason": reason, "coverage": faultless.controls, "calls": done.calls, "runs": done.runs,
        "findings": failed, "call": args.call, "error": args.error,
    });
    print_json(args.json, &summary)?;
    Ok(exit)
}

/// Why the runs cannot support a pass, if so.
fn unmeasured(runs: &[Run], faultless: &Faultless, is_checked: bool) -> Option<String> {
    if runs.is_empty() {
        let why = "no call failed: correct --call or --nth; `crashcheck show --json` lists the calls of a recording";
        return faultless.failure.clone().or(Some(why.to_owned()));
    }
    runs.iter().find_map(|run| run.reason.clone().or_else(|| run.stopped.clone().filter(|_| is_checked)))
}

fn run_text(run: &Run, args: &FaultArgs) -> String {
    let ended = run.stopped.clone().unwrap_or_else(|| format!("the program exited with code {}", run.exit));
    let mut text = format!("{} {} with {}: {ended}", args.call, run.nth, args.error);
    if let Some(verdict) = run.verdict {
        text.push_str(&format!(", {} in {}", verdict.name(), count(run.states, "state")));
        text.extend(run.reason.iter().map(|why| format!(" ({})", escape::word(why))));
    }
    text.push('\n');
    text.extend(run.left.iter().map(|left| format!("  with nothing lost: {}\n", escape::word(left))));
    let classes: String =
        (1..).zip(&run.classes).map(|(number, class)| finding::text(number, class, Detail::Brief)).collect();
    text.extend(classes.lines().map(|line| format!("  {line}\n")));
    if run.verdict == Some(Verdict::Fail) {
        text += &format!("  replay: {}\n", escape::shell_of_names(&with_nth(run.nth)));
    }
    text
}

/// This command line, restricted to one call.
fn with_nth(nth: u64) -> Vec<String> {
    let mut words: Vec<String> = std::env::args_os().map(|word| names::text(&word)).collect();
    let end = words.iter().position(|word| word == "--").expect("the command is required");
    let given = match words[..end].iter().position(|word| word == "--nth" || word.starts_with("--nth=")) {
        Some(at) => at..at + if words[at] == "--nth" { 2 } else { 1 },
        None => end..end,
    };
    words.splice(given, ["--nth".to_owned(), nth.to_string()]);
    words
}
