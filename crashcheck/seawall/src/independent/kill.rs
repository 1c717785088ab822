//! Kills a real process that writes to a real directory, and checks what it left.
//!
//! The child runs steps derived from a seed and prints `opening`, `opened HASH`, `issue N` and `ack N` as they happen.
//! The parent kills it, derives the same steps, and compares the recovered store with the states that the model allows.
//! The page cache survives, so this tests process crashes and not power loss.
//!
//! One child in five keeps writing while its directory is renamed and another store, which must not change, takes its
//! place. Another one in five cannot start threads after it has opened the store.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use nix::libc;
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use seawall::{CreateOptions, Engine, Options, Outcome, SnapshotOwner, Ticket};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};

use crate::difference::difference;
use crate::execute::{write_batch, write_snapshot};
use crate::inject::{Fault, FaultyVfs, with};
use crate::number_of;
use crate::observe::observe;
use crate::oracle::{Act, Moment, State};
use crate::panics::within;
use crate::random::Random;
use crate::step::{self, GROUPS, Planner, Step};
use crate::tally::{Tally, seconds};
use crate::temp_dir::Swept;

/// The kinds of step that a child chooses from.
const KINDS: &str = "append,append,large,large,batch,vote,commit,truncate,overwrite,compact,compact-owned,publish,install,group";

/// An open that takes longer than this counts as hung.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The options of a kill test.
#[derive(Args, Clone, Debug)]
pub struct Settings {
    /// Number of kills
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    pub cycles: u64,
    /// An empty directory to test in (default: a temporary one)
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// The size of a segment, in bytes or with a unit such as K or M
    #[arg(long, default_value = "1M", value_name = "SIZE")]
    #[arg(value_parser = crashcheck_console::values::bytes::<u64>)]
    pub segment_bytes: u64,
    /// Seed for the operations and the timing of the kills
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// The bug to inject into the child's engine.
    #[arg(skip)]
    pub bug: Option<Fault>,
}

/// The counters. `unknown` counts batches in flight at a kill, and `unknown_done` those that were recovered.
/// `resurrected` counts removed entries that came back, `strayed` changes to the other store during a rename, and
/// `failures` children that failed before they were killed.
const COUNTED: &str = "cycles during_recovery acknowledged unknown unknown_done lost resurrected strayed false_alarms \
                       failures";

fn options() -> Options {
    // Small enough that snapshots have full chunks, which other threads write.
    Options { chunk_bytes: 512, merge: Some(seawall::MergePolicy::EAGER), ..Options::default() }
}

/// The store's directory, except while it is renamed.
const STORE: &str = "store";
const MOVED: &str = "moved";
/// A second store that no child may touch.
const OTHER: &str = "other";

/// Creates the store, then repeatedly kills a writer and checks the result.
///
/// # Errors
/// If the harness fails: the directory is unusable, or a child does not start or prints an invalid line.
pub fn run(settings: &Settings, mut progress: impl FnMut(&Tally)) -> Result<Tally> {
    let begun = Instant::now();
    let swept = settings.dir.is_none().then(Swept::new).transpose()?;
    let home = settings.dir.as_deref().or(swept.as_ref().map(Swept::path)).context("a directory")?;
    let create = CreateOptions {
        segment_bytes: settings.segment_bytes,
        unit: 512,
        ..CreateOptions::new(settings.seed, 1)
    };
    let [store, other] = [STORE, OTHER].map(|name| home.join(name));
    for dir in [&store, &other] {
        Engine::create(dir, &create).with_context(|| format!("create {}", dir.display()))?;
    }
    let untouched = tree(&other)?;
    let mut state = prelude(&store)?;
    let mut tally = Tally::of(COUNTED);
    let mut random = Random::new(settings.seed);
    for cycle in 0..settings.cycles {
        let (reported, complaint) = kill_one(settings, home, cycle, &mut random)?;
        if !complaint.is_empty() {
            let complaint = complaint.trim();
            tally.wrong("failures", format!("cycle {cycle}: the child failed by itself: {complaint}"));
            break;
        }
        tally["cycles"] += 1;
        tally["during_recovery"] += u64::from(reported.state.is_none());
        if tree(&other)? != untouched {
            let finding = format!("cycle {cycle}: a store was renamed, and the one in its place changed");
            tally.wrong("strayed", finding);
            break;
        }
        let moment = moment(settings.seed, cycle, &state, &reported)?;
        match look(&store, &moment, &mut tally) {
            Some(seen) => state = seen,
            None => break,
        }
        progress(&tally);
    }
    tally.seconds = seconds(begun, 10.0);
    Ok(tally)
}

/// Lists a directory recursively, as sorted relative paths.
pub(crate) fn names(dir: &Path) -> Result<Vec<String>> {
    let mut all = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if path.is_dir() {
            all.extend(names(&path)?.into_iter().map(|inner| format!("{name}/{inner}")));
        }
        all.push(name);
    }
    all.sort();
    Ok(all)
}

/// Describes the name, mode, modification time and contents of everything in a directory.
pub(crate) fn tree(dir: &Path) -> Result<String> {
    let mut all = String::new();
    for name in names(dir)? {
        let path = dir.join(&name);
        let meta = path.symlink_metadata()?;
        let bytes = if meta.is_file() { std::fs::read(&path)? } else { Vec::new() };
        let sum = seawall_format::checksum::crc(0, &bytes);
        let when = (meta.mtime(), meta.mtime_nsec());
        write!(all, "{name} {:o} {} {when:?} {sum:x}; ", meta.mode(), bytes.len())?;
    }
    Ok(all)
}

fn rename(home: &Path, names: [(&str, &str); 2]) -> std::io::Result<()> {
    names.into_iter().try_for_each(|(from, to)| std::fs::rename(home.join(from), home.join(to)))
}

fn prelude(dir: &Path) -> Result<State> {
    let (engine, _) = Engine::open(dir, options())?;
    for group in GROUPS {
        engine.create_group(group)?;
    }
    engine.maintain()?;
    observe(&engine).map_err(|e| anyhow!("{e}"))
}

/// What a child reported before it died.
#[derive(Debug, Default)]
struct Reported {
    opening: bool,
    /// The hash of the state that it recovered, once it had opened the store.
    state: Option<u64>,
    issued: u64,
    acked: u64,
}

fn kill_one(settings: &Settings, home: &Path, cycle: u64, random: &mut Random) -> Result<(Reported, String)> {
    let mut child = Command::new(std::env::current_exe()?)
        .args(["kill-child", "--seed", &settings.seed.to_string(), "--cycle", &cycle.to_string()])
        .args(settings.bug.iter().flat_map(|bug| ["--bug", bug.name()]))
        .arg("--dir")
        .arg(home.join(STORE))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .env("RUST_BACKTRACE", "0")
        .spawn()
        .context("start the child")?;
    let lines = follow(child.stdout.take().expect("it is piped"));
    let mut reported = Reported::default();
    // An early kill waits only for the first line. The others wait until the store is open or the child exits.
    let early = cycle % 10 == 9;
    let ready = |reported: &Reported| reported.state.is_some() || (early && reported.opening);
    let deadline = Instant::now() + TIMEOUT;
    while !ready(&reported) {
        match lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(line) => note(&mut reported, &line?)?,
            Err(RecvTimeoutError::Disconnected) => break,
            Err(RecvTimeoutError::Timeout) => {
                reap(&mut child)?;
                return Ok((reported, format!("it had not opened the store after {} s", TIMEOUT.as_secs())));
            }
        }
    }
    let moves = cycle % 5 == 1 && reported.state.is_some();
    if moves {
        rename(home, [(STORE, MOVED), (OTHER, STORE)])?;
    }
    let most = if early { 3_000 } else { 90_000 };
    std::thread::sleep(Duration::from_micros(random.below(most)));
    reap(&mut child)?;
    if moves {
        rename(home, [(STORE, OTHER), (MOVED, STORE)])?;
    }
    // Its last lines are still in the pipe.
    for line in lines {
        note(&mut reported, &line?)?;
    }
    let mut complaint = String::new();
    child.stderr.take().expect("it is piped").read_to_string(&mut complaint)?;
    Ok((reported, complaint))
}

/// Reads lines on a separate thread, so that the caller can wait with a timeout.
fn follow(pipe: ChildStdout) -> Receiver<std::io::Result<String>> {
    let (sender, lines) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        for line in BufReader::new(pipe).lines() {
            if sender.send(line).is_err() {
                break;
            }
        }
    });
    lines
}

fn reap(child: &mut Child) -> Result<()> {
    child.kill().context("kill the child")?;
    child.wait()?;
    Ok(())
}

fn note(reported: &mut Reported, line: &str) -> Result<()> {
    let (word, number) = line.split_once(' ').unwrap_or((line, "0"));
    let number: u64 = number.parse().with_context(|| format!("the child said {line:?}"))?;
    match word {
        "opening" => reported.opening = true,
        "opened" => reported.state = Some(number),
        "issue" => reported.issued = number,
        "ack" => reported.acked = number,
        _ => bail!("the child said {line:?}"),
    }
    Ok(())
}

/// Generates the batches and snapshots of one cycle from the evolving state.
struct Script {
    kinds: Vec<Step>,
    random: Random,
    serial: u64,
    planned: VecDeque<Vec<Act>>,
}

impl Script {
    fn new(seed: u64, cycle: u64) -> Self {
        let random = Random::new(seed ^ cycle.wrapping_mul(0x9e37_79b9));
        // Payloads of different cycles differ.
        let kinds = step::parse(KINDS).expect("the kinds are well-formed");
        Self { kinds, random, serial: cycle << 20, planned: VecDeque::new() }
    }

    /// Returns the next batch and applies it to `state`. A snapshot is always alone in its batch.
    fn next(&mut self, state: &mut State) -> Result<Vec<Act>> {
        while self.planned.is_empty() {
            let kind = self.random.pick(&self.kinds).kind;
            let salt = self.random.salt();
            self.planned.extend(Planner::new(state, &mut self.serial, salt).plan(kind));
        }
        let acts = self.planned.pop_front().expect("not empty");
        state.apply(&acts).map_err(|e| anyhow!("the script is refused by the model: {e:?}"))?;
        // Clear the values that only the engine knows, so that parent and child derive the same steps.
        for group in state.groups.values_mut() {
            group.incarnation = None;
            if let Some(snapshot) = group.snapshot.as_mut().filter(|s| s.owner == SnapshotOwner::Owned) {
                snapshot.digest = None;
            }
        }
        Ok(acts)
    }
}

/// Returns the states that are allowed after a cycle, given its initial state and the child's reports.
fn moment(seed: u64, cycle: u64, state: &State, reported: &Reported) -> Result<Moment> {
    let is_known = reported.state.is_none_or(|number| number == number_of(state));
    ensure!(is_known, "the child opened another state than the parent had seen");
    let mut script = Script::new(seed, cycle);
    let mut moment = Moment::starting(state.clone());
    let mut live = state.clone();
    for number in 0..reported.issued {
        moment.issue(usize::try_from(number)?, &script.next(&mut live)?);
        if number < reported.acked {
            moment.take(1);
        }
    }
    Ok(moment)
}

/// Recovers and checks the store. Returns its state, or `None` if it is unreadable.
fn look(dir: &Path, moment: &Moment, tally: &mut Tally) -> Option<State> {
    let cycle = tally["cycles"];
    let store = dir.to_owned();
    // A hung open is a finding.
    let opened = within(TIMEOUT, move || {
        let (engine, report) = Engine::open(store, options()).map_err(|e| e.to_string())?;
        Ok((observe(&engine).map_err(|e| e.text)?, report))
    });
    let (seen, report) = match opened.and_then(|read| read) {
        Ok(read) => read,
        Err(e) => {
            tally.wrong("false_alarms", format!("cycle {cycle}: the store cannot be read: {e}"));
            return None;
        }
    };
    if report.is_alarm() {
        tally.wrong("false_alarms", format!("cycle {cycle}: alarm: {report}"));
    }
    tally["acknowledged"] += moment.acked as u64;
    tally["unknown"] += moment.unknown.len() as u64;
    if let Some(done) = moment.allowed.iter().position(|state| state.admits(&seen)) {
        tally["unknown_done"] += done as u64;
        return Some(seen);
    }
    let is_back = seen.groups.iter().any(|(id, group)| {
        let known = moment.allowed.iter().filter_map(|state| state.groups.get(id));
        let known: Vec<_> = known.flat_map(|group| group.entries.values()).collect();
        group.entries.values().any(|entry| !known.contains(&entry))
    });
    let difference = difference(&moment.allowed, &seen);
    tally.wrong(if is_back { "resurrected" } else { "lost" }, format!("cycle {cycle}: {difference}"));
    Some(seen)
}

/// Runs the child process, which writes until it is killed.
///
/// # Errors
/// If the engine refuses what the model allows, or fails.
pub fn child(dir: &Path, seed: u64, cycle: u64, bug: Option<Fault>) -> Result<()> {
    with(bug, || write(FaultyVfs(OsVfs::at(dir)), seed, cycle))
}

/// Makes all further thread creation fail, as if the process had reached `ulimit -u`.
fn run_out_of_threads() -> Result<()> {
    let refused = SeccompAction::Errno(libc::EAGAIN.cast_unsigned());
    let calls = [libc::SYS_clone, libc::SYS_clone3].map(|call| (call, Vec::new()));
    let arch = std::env::consts::ARCH.try_into()?;
    let filter: BpfProgram =
        SeccompFilter::new(calls.into(), SeccompAction::Allow, refused, arch)?.try_into()?;
    seccompiler::apply_filter_all_threads(&filter).context("a seccomp filter")
}

fn write<V: Vfs>(vfs: V, seed: u64, cycle: u64) -> Result<()> {
    say("opening")?;
    let (engine, _) = Engine::open_in(vfs, options())?;
    if cycle % 5 == 3 {
        run_out_of_threads()?;
    }
    let mut live = observe(&engine).map_err(|e| anyhow!("{e}"))?;
    say(&format!("opened {}", number_of(&live)))?;
    let mut script = Script::new(seed, cycle);
    for number in 1.. {
        let acts = script.next(&mut live)?;
        say(&format!("issue {number}"))?;
        if acts[0].what.is_written() {
            write_snapshot(&engine, &acts[0], || ())?;
        } else {
            let ticket = engine.write(write_batch(&acts))?;
            let outcome = if number % 2 == 0 { ticket.wait() } else { called_back(ticket)? };
            ensure!(outcome == Outcome::Durable, "batch {number} ended {outcome:?}");
        }
        say(&format!("ack {number}"))?;
        if number % 16 == 0 {
            engine.maintain()?;
        }
    }
    unreachable!("it is killed")
}

fn called_back<V: Vfs>(ticket: Ticket<V>) -> Result<Outcome> {
    let (sender, outcome) = std::sync::mpsc::channel();
    ticket.on_durable(move |outcome| {
        // The receiver is gone after a timeout.
        let _ = sender.send(outcome);
    });
    outcome.recv_timeout(TIMEOUT).context("a callback that was never called")
}

/// Prints a line with a single unbuffered write(2).
fn say(line: &str) -> Result<()> {
    let mut out = std::io::stdout().lock();
    out.write_all(format!("{line}\n").as_bytes())?;
    out.flush()?;
    Ok(())
}
