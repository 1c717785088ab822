//! `crashcheck test`: records a command and explores the recording in one step.
//!
//! Without a checker, states must satisfy [`Expect::Files`] and the command must succeed when run on them. The second
//! check is dropped if the command cannot be rerun even without a crash.

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::bail;
use clap::Args;

use super::checker::{CheckArgs, checker_options};
use super::explore::{SearchArgs, print_report, search};
use super::method::Method;
use super::record::{RecorderKind, WorkloadArgs, ended, recorded, run};
use super::report_files::ReportFiles;
use super::setup::{check_output_dirs, guard, resume, stop_flag};
use crate::campaign::explore;
use crate::console::{Exit, Usage, complain, names};
use crate::explain::coverage::Coverage;
use crate::explore::checker;
use crate::explore::expect::files::Files;
use crate::explore::expect::{Expect, sqlite};
use crate::record::session::{End, Recorded};
use crate::sandbox::confinement::{self, CONFINED, Confinement, Refused};
use crate::sandbox::machine::Need;
use crate::sandbox::{machine, multi_dir, privileges, temp_dirs};
use crate::trace::crash_states::MicroTrace;
use crate::trace::recording::{Origin, Recording};
use crate::trace::{file, location};

/// The default time budget.
const TIME: Duration = Duration::from_secs(60);
/// How long an unlimited recording may take before the user is told how to end it.
const QUIET: Duration = Duration::from_secs(10);
const UNCONFINED: &str = "--unconfined-reruns allows that, and repeats the command's effects";

pub(super) const TEST_HELP: &str = "\
Without --check or --expect, four things must hold after each crash: a file that was written under a temporary name \
and renamed is complete; a file that was rewritten or converted has left its old or its new data; \
a line that the command wrote to a file and acknowledged (`durable-ack LINE` on stdout) is \
still in a file; and the command succeeds when run again. SQLite databases must pass their integrity check, and any other file \
that is updated in place needs --check. See also `record --help` and `explore --help`.
With --server and --ready, COMMAND is the server's client. The server is started for the recording and on each state, \
where it must become ready and pass the check. After --time-limit or a signal, what was recorded is explored.
Exit codes: 0 no state failed, or --baseline lists every finding; 1 a finding; 2 usage error; 3 recording is not \
possible here, or the checker fails without a crash; 4 too little was checked for a pass: the command failed, was killed or \
changed nothing, too few states were tried, or a check of durability could not have failed.";

#[derive(Args, Debug)]
pub(super) struct TestArgs {
    #[command(flatten)]
    workload: WorkloadArgs,
    #[command(flatten)]
    checker: CheckArgs,
    #[command(flatten)]
    search: SearchArgs,
    /// Keep the recording, for explore, replay and show
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Without a checker: let the command's reruns reach the network and other files, and so repeat its effects
    #[arg(long, conflicts_with_all = ["check", "expect", "server"], help_heading = "Checker")]
    unconfined_reruns: bool,
}

impl TestArgs {
    pub(super) fn report_files(&self) -> ReportFiles {
        self.search.report_files(self.output.as_ref())
    }
}

pub(super) fn test(args: &TestArgs) -> anyhow::Result<Exit> {
    args.workload.validate()?;
    args.search.validate()?;
    check_output_dirs([args.output.as_ref()])?;
    // Report bad arguments before running anything.
    let (dirs, parts) = args.workload.dirs()?;
    dirs.iter().try_for_each(|dir| location::allow(dir))?;
    args.search.validate_for(&parts)?;
    if args.search.client_only && args.checker.serving.server.is_none() {
        bail!(Usage("--client-only needs --server".into()));
    }
    if args.checker.check.is_some() || args.checker.expect.is_some() {
        let mut alone = args.checker.clone();
        alone.serving.server = None;
        checker_options(&alone, &Origin::default())?;
    }
    let method = Method::find(args.checker.serving.server.is_some())?;
    let (by, choice) = args.workload.recorder(&method)?;
    if args.search.nested > 0 {
        method.require(Need::Fuse, "--nested")?;
    }
    complain(&format!("{choice}; {}", method.place_of_states(&dirs[0])?))?;
    method.enter()?;
    let stop = stop_flag()?;
    let Recorded { recording, end } = match record(args, by, &stop)? {
        Ok(recorded) => recorded,
        Err(exit) => return Ok(exit),
    };
    complain(&format!("{}{}", recorded(&recording), ended(recording.origin.exit)))?;
    let mut held = None;
    let trace = match &args.output {
        Some(path) => file::write(&recording, path).map(|_| path.clone())?,
        None => held.insert(file::held(&recording)?).path(),
    };
    let dir = PathBuf::from(names::name(&recording.origin.dir));
    dirs.iter().try_for_each(|dir| guard(dir))?;
    let options = |checker| {
        let options = args.search.apply(explore::Options::new(trace.clone(), dir.clone(), checker));
        explore::Options { time: options.time.or(Some(TIME)), ..options }
    };
    let scope = explore::Scope { is_default_check: !args.checker.is_given(), ..args.search.scope()? };
    if args.checker.is_given() {
        let options = options(checker_options(&args.checker, &recording.origin)?);
        return print_report(&args.search, &search(&scope, &options, &stop)?, &options);
    }
    let files = CheckArgs { expect: Some(Expect::Files), ..args.checker.clone() };
    let mut options = options(checker_options(&files, &recording.origin)?);
    options.checker.cwd = Some(recording.origin.cwd.clone());
    let rerun = match end {
        End::Ended => prepare_rerun(args, &recording, &dir)?,
        _ => Err("it was killed, and would not exit this time either".to_owned()),
    };
    let scope = explore::Scope { databases: databases(&recording, &scope, &options), ..scope };
    let explored = search_with_rerun(rerun, scope, &mut options, &stop)?;
    let asked = match explored.1.rerun_skipped {
        Some(_) => "the command is not run again",
        None => "the command must succeed when run again",
    };
    complain(&format!(
        "no --check: renamed files must be complete, and acknowledged lines and the old or new data of rewritten files must survive; {asked}"
    ))?;
    print_report(&args.search, &explored, &options)
}

/// Returns the recorded command as a checker, and sets its confinement. The inner error says why it cannot be run again.
fn prepare_rerun(
    args: &TestArgs,
    recording: &Recording,
    dir: &Path,
) -> anyhow::Result<Result<Vec<String>, String>> {
    let Origin { command, parts, .. } = &recording.origin;
    if args.unconfined_reruns {
        return Ok(Ok(privileges::confined(args.checker.user, command)));
    }
    let mut writable = vec![dir.to_owned()];
    if !machine::is_plain() {
        let outside = recording.metadata.context.outside.iter().map(|file| PathBuf::from(names::name(file)));
        let written = outside.filter_map(|file| file.parent().map(Path::to_owned)).collect();
        let linked = recording.links(dir, parts).reachable_dirs();
        writable.extend(temp_dirs::wanted(dir, [multi_dir::above(parts), written, linked].concat()));
    }
    let confinement = match Confinement::new(&writable)? {
        Ok(confinement) => confinement,
        Err(why) => return Ok(Err(format!("it cannot be confined, because {why}; {UNCONFINED}"))),
    };
    let prefix = [CONFINED.to_owned(), serde_json::to_string(&confinement)?];
    confinement::set(Some(confinement));
    Ok(Ok(privileges::confined(args.checker.user, &[&prefix[..], command].concat())))
}

/// The SQLite databases whose changes no other rule judges, if this machine can check them.
fn databases(recording: &Recording, scope: &explore::Scope, options: &explore::Options) -> Vec<String> {
    let micro = MicroTrace::new(&recording.trace, options.profile, options.unit);
    let rules = scope.rules();
    let files = Files::with_rules(recording, &micro, &rules).judged(&micro, &rules);
    let mut databases =
        sqlite::databases_of(recording, &Vec::from_iter(files.at_risk.keys().map(String::as_str)));
    databases.retain(|path| checker::sqlite(path).is_ok());
    databases
}

/// Searches with the rerun as the checker. If that, or the check of a database, fails for a reason other than a crash,
/// searches again without it.
fn search_with_rerun(
    rerun: Result<Vec<String>, String>,
    mut scope: explore::Scope,
    options: &mut explore::Options,
    stop: &AtomicBool,
) -> anyhow::Result<(explore::Explored, Coverage)> {
    let begun = Instant::now();
    let time = options.time;
    let mut rerun_skipped = rerun.as_ref().err().cloned();
    options.checker.command = rerun.unwrap_or_default();
    loop {
        options.time = time.map(|time| time.saturating_sub(begun.elapsed()));
        let why = match search(&scope, options, stop) {
            Ok((explored, coverage)) => {
                let reason = explored.broken.as_deref().unwrap_or_default();
                // A database may need an extension that only its program has. It then counts as not judged.
                if let Some(at) = scope.databases.iter().position(|path| checker::is_about(reason, path)) {
                    scope.databases.remove(at);
                    continue;
                }
                if explored.broken.is_none() || rerun_skipped.is_some() {
                    return Ok((explored, Coverage { rerun_skipped, ..coverage }));
                }
                format!("it fails when run again, even without a crash: {reason}")
            }
            Err(e) => format!("{}, which a rerun may not; {UNCONFINED}", e.downcast::<Refused>()?),
        };
        rerun_skipped = Some(why);
        options.checker.command.clear();
        confinement::set(None);
    }
}

/// Records the workload. A signal ends only the recording, which is how a command that never exits is stopped.
fn record(args: &TestArgs, by: RecorderKind, stop: &AtomicBool) -> anyhow::Result<Result<Recorded, Exit>> {
    let server = args.checker.serving.options(args.checker.user)?;
    let is_bounded = server.is_some() || args.workload.time_limit.is_some();
    let quiet = args.search.seconds.map_or(QUIET, |time| time.clamp(Duration::from_secs(1), QUIET));
    let (recording, finished) = channel::<()>();
    thread::Builder::new().name("reminder".to_owned()).spawn(move || {
        if !is_bounded && finished.recv_timeout(quiet) == Err(RecvTimeoutError::Timeout) {
            let _ = complain(
                "still recording; --seconds limits only the search. If the command never exits, press Ctrl-C to \
                 explore what was recorded, or use --time-limit or --server",
            );
        }
    })?;
    let recorded = run(&args.workload, by, args.checker.user, server.as_ref(), args.search.json, stop)?;
    drop(recording);
    if recorded.as_ref().is_ok_and(|recorded| recorded.end == End::Interrupted) {
        resume(stop);
        complain("exploring what was recorded; another signal stops that too")?;
    }
    Ok(recorded)
}
