//! `crashcheck mount`: restarts a program after each simulated power loss.
//!
//! The first finding ends the run. It cannot pass without a checker, if the program changed nothing, if a requested
//! fault was never injected, or if a check of durability catches no negative control.

use std::ffi::OsString;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;
use serde::Serialize;
use signal_hook::consts::SIGUSR1;

use super::checker::{CheckArgs, checker_options};
use super::fault::errno;
use super::record::{ended, recorded};
use super::setup::{check_output_dirs, directory, isolate};
use crate::campaign::power_loss::{Finding, LossPolicy, Machine, Options};
use crate::console::{Exit, Missing, Usage, print, print_json};
use crate::escape;
use crate::explain::classes::Class;
use crate::explain::coverage::Controls;
use crate::explain::finding::{self, Detail};
use crate::explain::report::count;
use crate::explore::checker::CheckerOptions;
use crate::explore::expect::{Expect, sqlite};
use crate::explore::rerun::Flakes;
use crate::record::fuse::Fault;
use crate::record::power::Plan;
use crate::record::ptrace;
use crate::record::session;
use crate::record::trace_writer::Onward;
use crate::sandbox::machine::Need;
use crate::sandbox::multi_dir::{self, Part};
use crate::trace::recording::Origin;
use crate::trace::{file, location};
use crashcheck_console::{names, values};
use crashcheck_core::profile::Profile;

pub(super) const MOUNT_HELP: &str = "\
The power fails after --after calls, on SIGUSR1, on a lookup of DIR/.crashcheck/power-loss, or when the command \
exits. Its processes are killed, some unsynced changes are dropped, the checker runs (see `explore --help`), and the \
command restarts on the result. With several DIRs, all lose power at the same instant; `cluster` fails them one at a time. No DIR is \
modified: the command sees an in-memory copy at the same path.
Exit codes: 0 nothing failed; 1 the checker or the command failed after a power loss; 2 usage error; 3 mounting is \
not possible here, or the checker never passes; 4 the command failed on its first start or changed nothing, a check of \
durability could not have failed, a limit was reached, or the run was interrupted.";

/// Ends the reason for a finding that needs no loss.
const WITHOUT_LOSS: &str = " (the checker also fails with nothing lost)";

#[derive(Args, Debug)]
pub(super) struct MountArgs {
    /// The directories that the command writes to; their initial contents count as durable
    #[arg(value_name = "DIR", required = true)]
    dirs: Vec<PathBuf>,
    /// Number of power losses
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    losses: u64,
    /// Cut the power after this many changes and syncs in each boot: a number, or FROM..TO for a random one
    #[arg(long, value_name = "CALLS", value_parser = calls)]
    after: Option<RangeInclusive<u32>>,
    /// Seed for when the power fails and what is lost
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The file system whose ordering guarantees to assume; the btrfs profile is incomplete
    #[arg(long, value_parser = super::explore::profile, default_value = "posix-strict")]
    profile: Profile,
    /// Lose every unsynced change, instead of a random subset
    #[arg(long)]
    lose_all: bool,
    /// 1 also tears a write within a sector
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=1), conflicts_with = "lose_all")]
    tears: u8,
    /// Fail calls with EIO for this long before the command is killed; a plain number is milliseconds
    #[arg(long, value_name = "DURATION", value_parser = values::millis)]
    eio: Option<Duration>,
    /// Make one call of the run fail, such as fsync:EIO:3 (see `fault --help`)
    #[arg(long, value_name = "CALL:ERROR:NTH", value_parser = fault)]
    fail: Option<Fault>,
    /// Make one sync of each boot hang, such as 3:5s, while other calls proceed; a plain number is milliseconds
    #[arg(long, value_name = "NTH:DURATION", value_parser = hang)]
    hang: Option<(u64, Duration)>,
    /// Flip this many bits in the files of the first DIR, before each boot but the first
    #[arg(long, default_value_t = 0, value_name = "BITS")]
    flip: u8,
    /// Capacity of the simulated disk; a plain number is MiB
    #[arg(long, value_name = "SIZE")]
    #[arg(value_parser = values::within(values::mib_as_bytes, 1..=u64::MAX, "more than 0"))]
    disk: Option<u64>,
    /// Ignore directory syncs: an injected bug, to confirm that the test detects it
    #[arg(long)]
    drop_dir_syncs: bool,
    #[command(flatten)]
    checker: CheckArgs,
    /// Keep the recording that led to the last power loss, for explore, replay and show
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Size limit of one boot's recording; a plain number is MiB
    #[arg(long, default_value = "1G", value_name = "SIZE", value_parser = values::mib_as_bytes)]
    limit: u64,
    /// Time limit for one boot; a plain number is seconds
    #[arg(long, value_name = "DURATION", value_parser = values::seconds)]
    time_limit: Option<Duration>,
    /// Hide the command's output, and report only a power loss that causes a failure
    #[arg(long)]
    quiet: bool,
    /// Print a JSON summary as the last line
    #[arg(long)]
    json: bool,
    /// The command to run, with its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

fn calls(text: &str) -> Result<RangeInclusive<u32>, &'static str> {
    let (from, to) = text.split_once("..").unwrap_or((text, text));
    match (from.parse(), to.parse()) {
        (Ok(from), Ok(to)) if from <= to => Ok(from..=to),
        _ => Err("give a number, or a range such as 10..500"),
    }
}

fn hang(text: &str) -> Result<(u64, Duration), &'static str> {
    match text.split_once(':').map(|(nth, time)| (nth.parse(), values::millis(time))) {
        Some((Ok(nth @ 1..), Ok(time))) => Ok((nth, time)),
        _ => Err("give the sync's number (from 1) and a duration, such as 3:5s"),
    }
}

fn fault(text: &str) -> anyhow::Result<Fault> {
    let [call, error, nth] = text.split(':').collect::<Vec<_>>()[..] else {
        bail!("give three parts, such as fsync:EIO:3")
    };
    let nth = nth.parse().ok().filter(|nth| *nth > 0).context("calls are counted from 1")?;
    Ok(Fault { call: call.to_owned(), errno: errno(call, error)?, nth, met: Arc::default() })
}

/// The result of a run, as printed by `--json`.
#[derive(Default, Serialize)]
struct MountSummary {
    verdict: &'static str,
    seed: u64,
    losses: u64,
    /// How many power losses dropped at least one operation.
    lossy: u64,
    acks: usize,
    hung: u64,
    flipped: u64,
    /// In how many boots the command exited on an injected fault.
    gave_up: u64,
    /// The ID of the state after the last power loss; `lost` lists what it dropped.
    state: String,
    lost: Vec<String>,
    reason: Option<String>,
    classes: Vec<Class>,
    /// The failures of the checker that did not repeat.
    flaky: Flakes,
    /// The negative controls, if no state failed.
    coverage: Option<Controls>,
}

/// Runs a command through power losses.
pub(super) fn mount(args: &MountArgs) -> anyhow::Result<Exit> {
    let dirs = args.dirs.iter().map(|dir| directory(dir)).collect::<anyhow::Result<Vec<_>>>()?;
    dirs.iter().try_for_each(|dir| location::allow(dir))?;
    let options = options(args, multi_dir::of(&dirs)?)?;
    signal_hook::flag::register(SIGUSR1, Arc::clone(&options.plan.switch)).context("handling signals")?;
    check_output_dirs([args.output.as_ref()])?;
    let [dir, given] = [&dirs[0], &args.dirs[0]].map(|dir| names::text(dir.as_os_str()));
    let origin = Origin { dir, given, parts: options.record.parts.clone(), ..Origin::default() };
    let is_checked = args.checker.is_given() || args.checker.then.is_some();
    let checker = is_checked.then(|| checker_options(&args.checker, &origin)).transpose()?;
    let stop = isolate(&dirs[0], &origin.parts, Need::Fuse)?;
    print(&format!("seed {}; `kill -USR1 {}` cuts the power\n", args.seed, std::process::id()))?;
    let mut summary = run(args, Machine::new(&options, &stop)?, checker.as_ref())?;
    let objection = summary.coverage.as_ref().and_then(|controls| controls.objection.clone());
    let exit;
    (summary.verdict, exit) = match (&summary.reason, is_checked) {
        (Some(_), _) => ("FAIL", Exit::Finding),
        (None, true) if summary.flaky.count > 0 => ("FLAKY", Exit::NotMeasured),
        (None, true) if objection.is_some() => ("NOT-MEASURED", Exit::NotMeasured),
        (None, true) => ("PASS", Exit::Pass),
        (None, false) => ("UNCHECKED", Exit::Pass),
    };
    print(&text(args, &summary))?;
    match (&summary.coverage, &objection) {
        _ if summary.flaky.count > 0 => {}
        (_, Some(why)) => print(&format!("no verdict: {}\n", escape::word(why)))?,
        (Some(controls), None) => print(&controls.text(&count(summary.losses, "state"), summary.acks))?,
        (None, None) => {}
    }
    summary.reason = summary.reason.or(objection);
    print_json(args.json, &serde_json::to_value(&summary)?)?;
    Ok(exit)
}

fn options(args: &MountArgs, parts: Vec<Part>) -> anyhow::Result<Options> {
    if !ptrace::is_supported() {
        bail!("this needs x86_64 or aarch64: use `crashcheck test`");
    }
    // These oracles assume that everything announced before an acknowledgement completed, which is false across boots.
    if args.losses > 1 && matches!(args.checker.expect, Some(Expect::Kv | Expect::Consensus)) {
        bail!(Usage("--expect kv and consensus judge one power loss: for more, use --check alone".into()));
    }
    let (user, limit) = (args.checker.user, args.limit);
    Ok(Options {
        record: session::Options {
            parts,
            patience: args.time_limit,
            fault: args.fail.clone(),
            drop_dir_syncs: args.drop_dir_syncs,
            output: if args.quiet { [Onward::Nowhere; 2] } else { [Onward::Stdout, Onward::Stderr] },
            // Pass it by path: if it is inside the directory, the inherited one is hidden under the mount.
            cwd: Some(std::env::current_dir().context("the working directory")?),
            ..session::Options::new(&args.dirs[0], &args.command, user, limit)
        },
        plan: Plan { eio: args.eio, hang: args.hang, ..Plan::default() },
        after: args.after.clone(),
        seed: args.seed,
        profile: args.profile,
        lose: if args.lose_all { LossPolicy::All } else { LossPolicy::Random },
        tears: args.tears == 1,
        flips: args.flip,
        // Preallocated space uses memory but does not count against the recording's limit.
        disk: args.disk.unwrap_or(limit.saturating_mul(4)),
        user,
    })
}

fn run(
    args: &MountArgs,
    mut machine: Machine<'_>,
    checker: Option<&CheckerOptions>,
) -> anyhow::Result<MountSummary> {
    let is_to_fail = || args.fail.as_ref().is_some_and(|fault| fault.met.load(Ordering::Relaxed) < fault.nth);
    let (mut summary, mut has_changed) = (MountSummary { seed: args.seed, ..MountSummary::default() }, false);
    let (mut report, mut wrong_path, mut had_unsynced) = (String::new(), None, false);
    while summary.losses < args.losses && summary.reason.is_none() {
        let was_to_fail = is_to_fail();
        let exit = machine.boot()?;
        for bit in &machine.flipped {
            print(&format!("flipped after power loss {}: {}\n", summary.losses, escape::word(bit)))?;
        }
        summary.flipped += machine.flipped.len() as u64;
        summary.hung += u64::from(machine.has_hung);
        // Exiting on an injected fault is correct behaviour.
        let is_full = args.disk.is_some() && machine.was_full;
        let met_fault = is_full || machine.has_hung || summary.flipped > 0 || was_to_fail != is_to_fail();
        if exit != 0 && !met_fault {
            check_exit(args, exit, summary.losses)?;
            summary.reason = Some(format!("the command exited with code {exit} after its restart"));
            break;
        }
        (summary.state, summary.lost) = (machine.state(), machine.lost());
        summary.losses += 1;
        summary.gave_up += u64::from(exit != 0);
        summary.lossy += u64::from(!summary.lost.is_empty());
        summary.acks += machine.recording.acks().count();
        had_unsynced |= machine.had_unsynced();
        has_changed |= machine.recording.changes();
        if summary.losses == 1 || wrong_path.is_some() {
            wrong_path = checker.and_then(|checker| sqlite::wrong_path(checker, &machine.recording));
        }
        if let Some(path) = &args.output {
            file::write(&machine.recording, path)?;
        }
        report = format!("power loss {}: {}{}\n", summary.losses, recorded(&machine.recording), ended(exit));
        report.extend(summary.lost.iter().map(|lost| format!("  lost: {}\n", escape::word(lost))));
        if !args.quiet {
            print(&std::mem::take(&mut report))?;
        }
        if let Some(Finding { reason, classes }) =
            checker.map_or(Ok(None), |checker| machine.check(checker))?
        {
            let more = if classes.is_empty() { WITHOUT_LOSS } else { "" };
            (summary.reason, summary.classes) = (Some(reason + more), classes);
        }
    }
    let later = if args.after.is_some() { ", or raise --after" } else { "" };
    // With a wrong path, the checker fails even if nothing is lost.
    if summary.reason.is_some() && (wrong_path.is_none() || !summary.classes.is_empty()) {
        print(&report)?;
    } else if !has_changed {
        bail!(Missing(format!("the command changed nothing: name the directory that it writes to{later}")));
    } else if let Some(why) = wrong_path {
        bail!(Missing(why));
    } else if is_to_fail() {
        bail!(Missing(
            "the call given to --fail was never made: keep a recording with -o, and `crashcheck show` lists its calls"
                .into()
        ));
    } else if args.hang.is_some() && summary.hung == 0 {
        bail!(Missing(format!("the sync given to --hang was never made: name an earlier one{later}")));
    } else if args.flip > 0 && summary.flipped == 0 {
        bail!(Missing(format!("no later boot found data for --flip: raise --losses{later}")));
    }
    if let Some(checker) = checker.filter(|_| summary.reason.is_none() && machine.reruns.flakes.count == 0) {
        summary.coverage = Some(coverage(args, &mut machine, checker, &summary, had_unsynced)?);
    }
    Ok(MountSummary { flaky: machine.reruns.flakes, ..summary })
}

/// Fails if an exit that no injected fault explains cannot count as a finding either.
fn check_exit(args: &MountArgs, exit: i32, losses: u64) -> Result<(), Missing> {
    let why = match (losses, args.disk) {
        (0, _) => "before any power loss: make it run first",
        // It may have looked at the free space.
        (_, Some(_)) => {
            "after its restart, although no write had failed for lack of space: try it without --disk"
        }
        _ => return Ok(()),
    };
    Err(Missing(format!("the command exited with code {exit} {why}")))
}

/// The negative controls of a run in which every state passed.
fn coverage(
    args: &MountArgs,
    machine: &mut Machine<'_>,
    checker: &CheckerOptions,
    summary: &MountSummary,
    had_unsynced: bool,
) -> anyhow::Result<Controls> {
    let mut controls = machine.controls(checker)?;
    // After an injected error, to acknowledge nothing is what the program should do.
    let may_give_up = args.fail.is_some() || args.eio.is_some() || args.hang.is_some() || args.disk.is_some();
    if summary.acks == 0 && machine.recording.metadata.context.near_miss.is_none() {
        let later = if args.after.is_some() { "; if the power failed too early, raise --after" } else { "" };
        controls.objection = controls.objection.filter(|_| !may_give_up).map(|why| why + later);
    }
    let note =
        "there were unsynced changes, but no power loss dropped any: raise --losses, or use --lose-all";
    controls.notes.extend((had_unsynced && summary.lossy == 0).then(|| note.to_owned()));
    Ok(controls)
}

fn text(args: &MountArgs, summary: &MountSummary) -> String {
    let MountSummary { verdict, seed, losses, lossy, acks, state, reason, classes, .. } = summary;
    let mut text: String =
        (1..).zip(classes).map(|(number, class)| finding::text(number, class, Detail::Brief)).collect();
    text.extend(reason.iter().map(|reason| format!("after power loss {losses}: {}\n", escape::word(reason))));
    if reason.as_ref().is_some_and(|reason| reason.ends_with(WITHOUT_LOSS)) {
        text += "if the program is correct, check the checker's paths: its working directory is the state\n";
    }
    match args.output.as_deref().map(escape::path) {
        Some(path) => {
            text += &format!("to inspect the state: crashcheck replay {state} {path} --into state\n")
        }
        None if reason.is_some() => text += "to replay and explore it, keep the recording with -o FILE\n",
        None => {}
    }
    text.extend(summary.flaky.text().map(|flaky| format!("{}\n", escape::word(&flaky))));
    if summary.gave_up > 0 {
        text += &format!("the command exited on an injected fault in {}\n", count(summary.gave_up, "boot"));
    }
    let (losses, acks) = (count(losses, "power loss"), count(acks, "acknowledgement"));
    text + &format!("{verdict}: {losses} by --seed {seed}, of which {lossy} lost something; {acks}\n")
}
