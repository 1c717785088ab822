//! Tests one subject through crashcheck's own `record` and `explore`, or `fuzz`, as a user would.
//!
//! Every outcome yields a table row. Each run starts with an empty directory and leaves its recording in the cache. If
//! a user is given, all of the subject's code runs as that user.

use std::fs;
use std::os::unix::fs::chown;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Instant;

use crate::escape;
use crate::explain::report::Verdict;
use crate::sandbox::namespaces::TIED;
use crate::sandbox::privileges::Rights;
use crate::subjects::provide::{Ready, last_line};
use crate::subjects::table::{Expected, Row};

/// How many seconds a workload may run.
const WORKLOAD_SECONDS: &str = "60";
/// How many milliseconds a checker may take for one state.
const CHECK_MILLIS: &str = "30000";
/// How many times longer the budget is for confirming the causes, if the usual one was too short.
const LONGER: u64 = 8;
/// The maximum length of an adapter, which backs the claim that they are quick to write.
const ADAPTER_LINES: usize = 40;
/// The flag that tells both `explore` and the checker to run persistently.
const PERSISTENT: &str = "--persistent";

/// Records a subject and explores it for at most `seconds`, as `user` if given. If a sync is still unconfirmed then, it
/// is explored once more with a longer budget.
#[must_use]
pub fn run(ready: &Ready, seconds: u64, user: Option<Rights>) -> Row {
    let started = Instant::now();
    let recorded = prepare(ready, user).and_then(|()| record(ready, user));
    let first = row(ready, started, recorded.and_then(|()| explore(ready, seconds, user)));
    if first.is_confirmed() {
        return first;
    }
    row(ready, started, explore(ready, seconds.saturating_mul(LONGER), user))
}

/// Fuzzes a subject through its adapter, starting from an empty, durable store.
#[must_use]
pub fn generated(ready: &Ready, seconds: u64, user: Option<Rights>) -> Row {
    let started = Instant::now();
    let mut ready = ready.clone();
    // The expected causes apply only to the fixed workload.
    ready.subject.causes.clear();
    let create = ["apply".to_owned(), ready.dir.display().to_string()];
    ready.subject.prepare = [&ready.subject.adapter[..], &create].concat();
    row(&ready, started, prepare(&ready, user).and_then(|()| fuzz(&ready, seconds, user)))
}

fn row(ready: &Ready, started: Instant, line: Result<String, Why>) -> Row {
    match line {
        Ok(line) => Row::of(&ready.subject, &line, started.elapsed().as_secs_f64()),
        Err((verdict, reason)) => Row::without(&ready.subject, verdict, reason),
    }
}

/// The last line of the search's output.
fn fuzz(ready: &Ready, seconds: u64, user: Option<Rights>) -> Result<String, Why> {
    let source = ready.subject.adapter.last().ok_or_else(|| broken("it has no adapter"))?;
    if fs::read_to_string(source).map_err(broken)?.lines().count() > ADAPTER_LINES {
        return Err(broken(format!("{source} has more than {ADAPTER_LINES} lines")));
    }
    let mut command = own("fuzz", ready, user)?;
    command.arg("--dir").arg(&ready.dir).arg("--output").arg(&ready.trace);
    command.args([
        "--expect",
        "kv",
        "--check-limit",
        CHECK_MILLIS,
        "--json",
        "--seconds",
        &seconds.to_string(),
    ]);
    if ready.subject.expected == Expected::Pass {
        command.args(["--depth", "2", "--random", "0", "--sizes", "8"]);
    }
    let done = output(command.arg("--").args(&ready.subject.adapter))?;
    let line = last_line(&done.stdout).filter(|_| matches!(done.status.code(), Some(0 | 1 | 4)));
    line.ok_or_else(|| broken(failure("the search failed", &done)))
}

type Why = (Verdict, String);

fn broken(why: impl std::fmt::Display) -> Why {
    (Verdict::HarnessBroken, why.to_string())
}

fn prepare(ready: &Ready, user: Option<Rights>) -> Result<(), Why> {
    let _ = fs::remove_file(&ready.trace);
    // It is not there on the first run.
    let _ = fs::remove_dir_all(&ready.dir);
    let made = fs::create_dir_all(&ready.dir)
        .and_then(|()| user.map_or(Ok(()), |user| chown(&ready.dir, Some(user.uid), Some(user.gid))));
    made.map_err(|e| broken(format!("{}: {e}", ready.dir.display())))?;
    let prepare = &ready.subject.prepare;
    if prepare.is_empty() {
        return Ok(());
    }
    let words = user.map_or_else(|| prepare.clone(), |user| user.lent(prepare));
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).envs(ready.environment.clone()).current_dir(&ready.dir);
    let done = output(&mut command)?;
    match done.status.code() {
        Some(0) => Ok(()),
        Some(4) => Err((Verdict::NotMeasured, failure("it cannot be prepared", &done))),
        _ => Err(broken(failure("its preparation failed", &done))),
    }
}

fn record(ready: &Ready, user: Option<Rights>) -> Result<(), Why> {
    let mut command = own("record", ready, user)?;
    command.arg("--dir").arg(&ready.dir).arg("--output").arg(&ready.trace);
    command.args(ready.serving());
    command.args(["--time-limit", WORKLOAD_SECONDS, "--json", "--"]).args(&ready.subject.workload);
    let done = output(&mut command)?;
    match done.status.code() {
        Some(0) => Ok(()),
        Some(1) => Err(broken(failure("the workload failed", &done))),
        Some(3 | 4) => Err((Verdict::NotMeasured, failure("it cannot be recorded here", &done))),
        _ => Err(broken(failure("the recording failed", &done))),
    }
}

/// The last line of the exploration's output.
fn explore(ready: &Ready, seconds: u64, user: Option<Rights>) -> Result<String, Why> {
    let mut command = own("explore", ready, user)?;
    let mut check = ready.subject.check.clone();
    if ready.subject.persistent {
        command.arg(PERSISTENT);
        check.push(PERSISTENT.to_owned());
    }
    command.arg(&ready.trace).arg("--check").arg(escape::shell(&check));
    command.args(["--check-limit", CHECK_MILLIS, "--states", &ready.states.to_string(), "--json"]);
    command.args(["--seconds", &seconds.max(ready.subject.seconds.unwrap_or(0)).to_string()]);
    command.args(ready.serving());
    command.args(ready.subject.profile.iter().flat_map(|profile| ["--profile", profile]));
    let done = output(&mut command)?;
    last_line(&done.stdout).ok_or_else(|| broken(failure("the exploration failed", &done)))
}

fn own(name: &str, ready: &Ready, user: Option<Rights>) -> Result<Command, Why> {
    let mut command = Command::new(std::env::current_exe().map_err(broken)?);
    command.args([TIED, name]).envs(ready.environment.clone());
    if let Some(user) = user {
        command.args(["--user", &user.name().map_err(broken)?]);
    }
    // A directory that the user may be in, and that is not recorded.
    command.current_dir(ready.dir.parent().unwrap_or(&ready.dir));
    Ok(command)
}

fn output(command: &mut Command) -> Result<Output, Why> {
    let name = Path::new(command.get_program()).display().to_string();
    command.stdin(Stdio::null()).output().map_err(|e| broken(format!("{name}: {e}")))
}

fn failure(what: &str, done: &Output) -> String {
    let last = last_line(&done.stderr).unwrap_or_else(|| done.status.to_string());
    format!("{what}: {last}")
}
