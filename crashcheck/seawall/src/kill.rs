//! Kills a real process that writes to a real directory, and looks at what is there afterwards.
//!
//! I own the two processes. The child opens the store, runs steps that its seed names and prints each
//! event on its standard output, one write(2) to a line: `opening`, `opened HASH`, `issue N`, `ack N`.
//! The parent kills it, derives the same steps from the same seed and state, and compares what a fresh
//! open shows with the model's A(h). (L1) The page cache survives, so this checks what a process death
//! leaves, not a power loss. (L2) A line is printed only after the engine said so. (L3) One child in five writes on
//! while its directory is renamed and another store has the name, which must stay as it was; one in five can start no
//! thread once it has opened the store.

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

use super::execute::{write_batch, write_snapshot};
use super::generate::Random;
use super::judge::difference;
use super::observe::observe;
use super::oracle::{Act, Moment, State};
use super::planted::{Fault, PlantedVfs, with};
use super::step::{self, GROUPS, Planner, Step};
use super::swept::Swept;
use super::tally::{Tally, seconds};
use super::{number_of, within};

/// The steps that a child draws the kinds of its own from.
const KINDS: &str = "append,append,large,large,batch,vote,commit,truncate,overwrite,compact,compact-owned,publish,install,group";

/// How long an open may take before it counts as one that never ends.
const PATIENCE: Duration = Duration::from_secs(60);

/// What is asked for.
#[derive(Args, Clone, Debug)]
pub struct Settings {
    /// How many kills
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    pub cycles: u64,
    /// Where: a directory without a store; a temporary one unless given
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// The size of a segment, in bytes or with a unit such as K or M
    #[arg(long, default_value = "1M", value_name = "SIZE")]
    #[arg(value_parser = crashcheck_console::values::bytes::<u64>)]
    pub segment_bytes: u64,
    /// Names the operations and the moments of the kills
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// What is wrong with the engine of the child.
    #[arg(skip)]
    pub bug: Option<Fault>,
}

/// What is counted: kills, and those while the child was opening; batches that were acknowledged, those whose outcome a
/// kill left open, and those of them found done. And what is wrong: something acknowledged was missing, something removed
/// was back, another store in the place of a renamed one was not as before, an open refused or raised an alarm, a child
/// failed before it was killed.
const COUNTED: &str = "cycles during_recovery acknowledged unknown unknown_done lost resurrected strayed false_alarms \
                       failures";

fn options() -> Options {
    // Small enough that a snapshot has some: full ones are written by other threads.
    Options { chunk_bytes: 512, merge: Some(seawall::MergePolicy::EAGER), ..Options::default() }
}

/// Where the store is, but for the time that it is moved.
const STORE: &str = "store";
const MOVED: &str = "moved";
/// A store that is nobody's business.
const OTHER: &str = "other";

/// Makes the store, then kills and looks, again and again.
///
/// # Errors
/// If the harness itself fails: the directory cannot be used, a child does not start or says nonsense.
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
        let (told, complaint) = kill_one(settings, home, cycle, &mut random)?;
        if !complaint.is_empty() {
            let complaint = complaint.trim();
            tally.wrong("failures", format!("cycle {cycle}: the child failed by itself: {complaint}"));
            break;
        }
        tally["cycles"] += 1;
        tally["during_recovery"] += u64::from(told.state.is_none());
        if tree(&other)? != untouched {
            let finding = format!("cycle {cycle}: a store was renamed, and the one in its place changed");
            tally.wrong("strayed", finding);
            break;
        }
        let moment = moment(settings.seed, cycle, &state, &told)?;
        match look(&store, &moment, &mut tally) {
            Some(seen) => state = seen,
            None => break,
        }
        progress(&tally);
    }
    tally.seconds = seconds(begun, 10.0);
    Ok(tally)
}

/// The files and directories of a directory, relative to it, in order.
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

/// Names, kinds, times of change and bytes of all that is in a directory.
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

/// Renames directories one after another.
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

/// What a child said before it died.
#[derive(Debug, Default)]
struct Told {
    opening: bool,
    /// The number of the state that it saw, once it had opened the store.
    state: Option<u64>,
    issued: u64,
    acked: u64,
}

fn kill_one(settings: &Settings, home: &Path, cycle: u64, random: &mut Random) -> Result<(Told, String)> {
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
    let mut told = Told::default();
    // An early kill waits for the first line only; any other for the open, or for the child's end.
    let early = cycle % 10 == 9;
    let ready = |told: &Told| told.state.is_some() || (early && told.opening);
    let deadline = Instant::now() + PATIENCE;
    while !ready(&told) {
        match lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(line) => note(&mut told, &line?)?,
            Err(RecvTimeoutError::Disconnected) => break,
            Err(RecvTimeoutError::Timeout) => {
                reap(&mut child)?;
                return Ok((told, format!("it had not opened the store after {} s", PATIENCE.as_secs())));
            }
        }
    }
    let moves = cycle % 5 == 1 && told.state.is_some();
    if moves {
        rename(home, [(STORE, MOVED), (OTHER, STORE)])?;
    }
    let most = if early { 3_000 } else { 90_000 };
    std::thread::sleep(Duration::from_micros(random.below(most)));
    reap(&mut child)?;
    if moves {
        rename(home, [(STORE, OTHER), (MOVED, STORE)])?;
    }
    // What it had said before it died is still in the pipe.
    for line in lines {
        note(&mut told, &line?)?;
    }
    let mut complaint = String::new();
    child.stderr.take().expect("it is piped").read_to_string(&mut complaint)?;
    Ok((told, complaint))
}

/// The lines of a pipe, read by a thread of their own so that nobody waits for them without end.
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

fn note(told: &mut Told, line: &str) -> Result<()> {
    let (word, number) = line.split_once(' ').unwrap_or((line, "0"));
    let number: u64 = number.parse().with_context(|| format!("the child said {line:?}"))?;
    match word {
        "opening" => told.opening = true,
        "opened" => told.state = Some(number),
        "issue" => told.issued = number,
        "ack" => told.acked = number,
        _ => bail!("the child said {line:?}"),
    }
    Ok(())
}

/// The steps of one cycle: batches and snapshots, derived from the state as it goes.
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

    /// The next batch, for a store in this state, which it is applied to; a snapshot is alone in its own.
    fn next(&mut self, state: &mut State) -> Result<Vec<Act>> {
        while self.planned.is_empty() {
            let kind = self.random.pick(&self.kinds).kind;
            let salt = self.random.salt();
            self.planned.extend(Planner::new(state, &mut self.serial, salt).plan(kind));
        }
        let acts = self.planned.pop_front().expect("not empty");
        state.apply(&acts).map_err(|e| anyhow!("the script is refused by the model: {e:?}"))?;
        // What only the engine knows is left out of the state that the script goes by.
        for group in state.groups.values_mut() {
            group.incarnation = None;
            if let Some(snapshot) = group.snapshot.as_mut().filter(|s| s.owner == SnapshotOwner::Owned) {
                snapshot.digest = None;
            }
        }
        Ok(acts)
    }
}

/// What is allowed after a cycle that began in `state`, by what the child told.
fn moment(seed: u64, cycle: u64, state: &State, told: &Told) -> Result<Moment> {
    let is_known = told.state.is_none_or(|number| number == number_of(state));
    ensure!(is_known, "the child opened another state than the parent had seen");
    let mut script = Script::new(seed, cycle);
    let mut moment = Moment::starting(state.clone());
    let mut live = state.clone();
    for number in 0..told.issued {
        moment.issue(usize::try_from(number)?, &script.next(&mut live)?);
        if number < told.acked {
            moment.take(1);
        }
    }
    Ok(moment)
}

/// Opens and compares; the state that is there, or `None` if there is no going on.
fn look(dir: &Path, moment: &Moment, tally: &mut Tally) -> Option<State> {
    let cycle = tally["cycles"];
    let store = dir.to_owned();
    // One that never ends is a finding.
    let opened = within(PATIENCE, move || {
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

/// The child: writes until it is killed.
///
/// # Errors
/// If the engine refuses what the model allows, or fails.
pub fn child(dir: &Path, seed: u64, cycle: u64, bug: Option<Fault>) -> Result<()> {
    with(bug, || write(PlantedVfs(OsVfs::at(dir)), seed, cycle))
}

/// From now on this process gets no thread, as one that has as many as `ulimit -u` allows.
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
        // Nobody listens any more if it took too long.
        let _ = sender.send(outcome);
    });
    outcome.recv_timeout(PATIENCE).context("a callback that was never called")
}

/// One line, in one write(2): standard output is not buffered across it.
fn say(line: &str) -> Result<()> {
    let mut out = std::io::stdout().lock();
    out.write_all(format!("{line}\n").as_bytes())?;
    out.flush()?;
    Ok(())
}
