//! Worker processes, which materialize states and run the checker.
//!
//! [`WorkerPool`] runs in the exploring process and [`serve`] in each worker. They exchange one JSON line per state. A
//! worker is PID 1 of a namespace, with a tmpfs over the recorded directory and private temporary directories. It maps
//! the recording from a file that all workers share. Harness errors are kept separate from failing states.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStdin, ChildStdout, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use nix::sys::prctl::set_no_new_privs;
use nix::sys::stat::{Mode, umask};
use nix::unistd::setgroups;
use serde::{Deserialize, Serialize};

use crate::escape;
use crate::explore::checker::{Checker, Reason};
use crate::explore::expect::Expect;
use crate::explore::expect::files::Files;
use crate::explore::footprint::{self, Footprint};
use crate::explore::options::Options;
use crate::sandbox::multi_dir;
use crate::sandbox::namespaces::{self, Supervised};
use crate::sandbox::temp_dirs::{self, TempDirs};
use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace, State};
use crate::trace::file;
use crate::trace::location::MemoryFile;
use crate::trace::recording::{Note, Recording};
use crate::trace::shared;
use crate::trace::state_dir::StateDir;

pub(crate) mod control;
pub(crate) mod corruption;
mod queue;

use control::Control;
use queue::{MOST_EXTRA, Pace, Queue};

/// The internal subcommand that runs a worker.
pub const WORK: &str = "__work";

/// How often a state must pass on its own, after it has failed while the checker was observed.
const RUNS_TO_OVERRULE: usize = 4;

/// A state to check.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Job {
    loss: Loss,
    /// The step of a sync to treat as removed.
    dropped: Option<usize>,
    purpose: Purpose,
}

/// Why a state is checked.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// For its result.
    #[default]
    Check,
    /// For its result, and for what the checker reads.
    Observe,
    /// As a negative control.
    Control(Control),
}

/// A worker's answer to a job.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Reply {
    pub(crate) result: Result<(), Reason>,
    /// With [`Purpose::Observe`], what the checker read, if it passed the state while it was observed.
    pub(crate) footprint: Option<Footprint>,
    /// With [`Purpose::Control`], whether the checker read the file of acknowledgements.
    pub(crate) read_acks: bool,
    /// How long the worker needed.
    took: Duration,
}

impl From<Result<(), Reason>> for Reply {
    fn from(result: Result<(), Reason>) -> Self {
        Self { result, footprint: None, read_acks: false, took: Duration::ZERO }
    }
}

/// A job's number and its reply. The error is a harness failure.
type Done = (u64, anyhow::Result<Reply>);

/// The checker's result for a state. The outer error is a harness failure.
pub type Outcome = anyhow::Result<Result<(), Reason>>;

/// Like [`Outcome`], with `None` if time ran out.
pub type Answer = anyhow::Result<Option<Result<(), Reason>>>;

/// The worker's main loop. It checks states until its input ends.
///
/// # Errors
/// If it cannot be set up.
pub fn serve(arguments: &[OsString]) -> anyhow::Result<()> {
    namespaces::die_with_parent()?;
    let given = arguments.first().context("a worker has options")?.as_encoded_bytes();
    let (options, warns): (Options, bool) = serde_json::from_slice(given).context("a worker's options")?;
    // Read it first: the mounts made next may hide it, and so may the new `/proc`.
    let (recording, constant) = shared::open(&options.trace)?;
    let mut worker = Worker::new(&options, &recording, warns)?;
    worker.stage.fill_from(&constant);
    let lines = io::stdin().lock().lines();
    let mut jobs = lines.map(|line| anyhow::Ok(serde_json::from_str::<Job>(&line?).context("a job")?));
    let mut next = jobs.next().transpose()?;
    while let Some(dropped) = next.as_ref().map(|job| job.dropped) {
        let trace = dropped.map(|at| recording.trace.without_sync(at));
        let micro =
            MicroTrace::new(trace.as_ref().unwrap_or(&recording.trace), options.profile, options.unit);
        let mut point = CrashPoint::new(&micro);
        let asks_files = options.checker.expect == Some(Expect::Files);
        let mut files = asks_files.then(|| Files::new(&recording, &micro));
        while let Some(job) = next.take_if(|job| job.dropped == dropped) {
            let begun = Instant::now();
            point.go(job.loss.cut);
            let outcome = match &job.purpose {
                Purpose::Check => worker.check(&mut point, files.as_mut(), &job.loss).map(Reply::from),
                Purpose::Observe => worker.observe(&mut point, &job.loss),
                Purpose::Control(control) => worker.control(&micro, files.as_mut(), &job.loss, control),
            };
            let outcome = outcome.map(|reply| Reply { took: begun.elapsed(), ..reply });
            let mut out = io::stdout().lock();
            writeln!(out, "{}", serde_json::to_string(&outcome.map_err(|e| format!("{e:#}")))?)?;
            out.flush()?;
            next = jobs.next().transpose()?;
        }
    }
    Ok(())
}

struct Worker<'w> {
    options: &'w Options,
    recording: &'w Recording,
    stage: StateDir<'w>,
    checker: Checker,
    /// The temporary directories to reset after each state.
    places: Option<TempDirs>,
    /// Whether the warning about inotify watches is still to be printed.
    warns: bool,
}

impl<'w> Worker<'w> {
    /// Sets up the namespace. Only the worker with `warns` set prints warnings.
    fn new(options: &'w Options, recording: &'w Recording, warns: bool) -> anyhow::Result<Self> {
        let (dir, user, persistent) = (&options.at, options.checker.user, options.checker.persistent);
        namespaces::become_first()?;
        temp_dirs::close_kernel().context("making /proc/sys and /sys read-only")?;
        set_no_new_privs().context("setting no_new_privs")?;
        if user.is_some() {
            setgroups(&[]).context("dropping supplementary groups")?;
        }
        umask(Mode::empty());
        let places = TempDirs::new(dir, multi_dir::above(&options.checker.parts));
        for (place, why) in places.shared.iter().filter(|_| warns) {
            let (place, why) = (escape::path(place), why.to_string());
            writeln!(
                io::stderr(),
                "crashcheck: checkers share {place} with each other and with the rest of the system: {}",
                escape::word(&why)
            )?;
        }
        let states = namespaces::mount_states(dir, user)?;
        // From here on, use the working directory: the path could be redirected.
        std::env::set_current_dir(temp_dirs::named(&states)).with_context(|| dir.display().to_string())?;
        Ok(Self {
            options,
            recording,
            // Unlike `.`, this path needs no permission on the directory itself.
            stage: StateDir::new(Path::new("/proc/self/cwd"), recording)?.owned_by(user, persistent),
            checker: Checker::new(options.checker.clone(), dir)?,
            // A persistent checker may keep files there.
            places: (!persistent).then_some(places),
            warns,
        })
    }

    fn check(&mut self, point: &mut CrashPoint<'_>, files: Option<&mut Files<'_>>, loss: &Loss) -> Outcome {
        if let Some(Err(reason)) = files.map(|files| files.judge(point, loss)) {
            return Ok(Err(reason));
        }
        let (acks, history) = self.promises(loss.cut);
        self.on(&point.state(loss), loss, |checker| checker.check(&acks, &history, &loss.to_string()))
    }

    /// Checks a state, and records what the checker reads. Only a pass counts: to be observed can disturb a checker, so
    /// after a failure it runs again on its own.
    fn observe(&mut self, point: &mut CrashPoint<'_>, loss: &Loss) -> anyhow::Result<Reply> {
        let ((acks, history), state) = (self.promises(loss.cut), point.state(loss));
        let observed = self.on(&state, loss, |checker| {
            footprint::observe(&state, || checker.check_afresh(&acks, &history, &loss.to_string()))
        })?;
        let runs = match observed {
            Some((Ok(Ok(())), footprint)) => {
                return Ok(Reply { footprint: Some(footprint), ..Ok(()).into() });
            }
            // The failure may also be a real one that does not show in every run.
            Some(_) => RUNS_TO_OVERRULE,
            None => 1,
        };
        let mut outcomes = (0..runs).map(|_| self.check(point, None, loss));
        outcomes.find(|outcome| !matches!(outcome, Ok(Ok(())))).unwrap_or(Ok(Ok(()))).map(Reply::from)
    }

    /// The acknowledgements before a crash point, and the history if an oracle needs it.
    fn promises(&self, cut: usize) -> (Vec<String>, Vec<Note>) {
        let history = match &self.options.checker.expect {
            Some(expect) if expect.needs_history() => {
                [&self.recording.before[..], &self.recording.told_before(cut)].concat()
            }
            _ => Vec::new(),
        };
        (self.recording.acks_at(cut).map(str::to_owned).collect(), history)
    }

    /// Mounts a state, and runs the checker on it.
    fn on<T>(
        &mut self,
        state: &State<'_>,
        loss: &Loss,
        run: impl FnOnce(&mut Checker) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let options = self.options;
        self.stage.show(state).with_context(|| format!("materializing state {loss}"))?;
        if self.stage.lacks_watches() && std::mem::take(&mut self.warns) {
            let slow =
                "every state is rebuilt in full, which is slow: raise the sysctl fs.inotify.max_user_watches";
            writeln!(io::stderr(), "crashcheck: {slow}")?;
        }
        still_shown(&options.at)?;
        multi_dir::show(&options.checker.parts, Path::new("."))?;
        let outcome = run(&mut self.checker);
        multi_dir::hide(&options.checker.parts);
        still_shown(&options.at)?;
        if let Some(places) = &mut self.places {
            places.renew(&options.at).context("resetting the temporary directories")?;
        }
        outcome
    }
}

/// Fails if the path no longer leads to the states, since the checker would then see other files.
fn still_shown(dir: &Path) -> anyhow::Result<()> {
    let own = rustix::fs::stat(".")?.st_dev;
    ensure!(rustix::fs::stat(dir).is_ok_and(|named| named.st_dev == own), namespaces::replaced(dir));
    Ok(())
}

/// A pool of worker processes with a bounded job queue.
#[derive(Debug)]
pub struct WorkerPool {
    jobs: Option<SyncSender<(u64, Job)>>,
    done: Receiver<Done>,
    processes: Vec<Supervised>,
    /// The recording, which a worker opens when it starts.
    shared: Option<MemoryFile>,
    waiting: usize,
    next: u64,
    /// How many jobs may be pending, besides those that the pace allows.
    most: usize,
    pace: Arc<Pace>,
    dropped: Option<usize>,
    end: Option<Instant>,
    /// The shortest time in which a state has passed.
    pub(crate) quickest: Duration,
}

impl WorkerPool {
    /// Starts the workers that an exploration has.
    ///
    /// # Errors
    /// If one cannot be started.
    pub fn start(options: &Options) -> anyhow::Result<Self> {
        Self::start_on(&file::read(&options.trace)?, options)
    }

    /// The same, for a recording that was already read.
    pub(crate) fn start_on(recording: &Recording, options: &Options) -> anyhow::Result<Self> {
        // That check reads the files from the recording, so it needs all of their data.
        let whole = options.checker.expect == Some(Expect::Files);
        let shared = shared::share(recording, whole).context("sharing the recording with the workers")?;
        let options = &Options { trace: shared.path(), ..options.clone() };
        let most = options.jobs * 4;
        let (jobs, source) = sync_channel(most + MOST_EXTRA);
        let (source, pace) = (Arc::new(Queue::new(source)), Arc::<Pace>::default());
        let (results, done) = channel();
        let mut processes = Vec::new();
        for worker in 0..options.jobs {
            let given = serde_json::to_string(&(options, worker == 0))?;
            let arguments = vec![OsString::from(WORK), OsString::from(given)];
            let (source, results) = (Arc::clone(&source), results.clone());
            // A single worker keeps to the order of the search, so that its runs are repeatable.
            let pace = (options.jobs > 1).then(|| Arc::clone(&pace));
            let program = Supervised::start(
                arguments,
                |command| {
                    command.stdin(Stdio::piped()).stdout(Stdio::piped());
                },
                move |child| {
                    if let (Some(input), Some(output)) = (child.stdin.take(), child.stdout.take()) {
                        attend(input, output, &source, pace.as_deref(), &results);
                    }
                },
            )?;
            processes.push(program);
        }
        let mut workers = Self::new(jobs, done, most);
        (workers.processes, workers.shared, workers.pace) = (processes, Some(shared), pace);
        Ok(workers)
    }

    fn new(jobs: SyncSender<(u64, Job)>, done: Receiver<Done>, most: usize) -> Self {
        let (processes, end) = (Vec::new(), None);
        Self {
            jobs: Some(jobs),
            done,
            processes,
            shared: None,
            waiting: 0,
            next: 0,
            most,
            pace: Arc::default(),
            dropped: None,
            end,
            quickest: Duration::MAX,
        }
    }

    /// Whether another job can be submitted before a result is taken.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.waiting < self.most + self.pace.extra()
    }

    /// How many jobs have been answered.
    pub(crate) fn answered(&self) -> u64 {
        self.next - self.waiting as u64
    }

    /// Sets the deadline for results.
    pub fn until(&mut self, end: Option<Instant>) {
        self.end = end;
    }

    /// Treats the sync at this step as removed in all further jobs.
    pub fn drop_sync(&mut self, at: Option<usize>) {
        self.dropped = at;
    }

    /// Submits a state, and returns its job number.
    ///
    /// # Errors
    /// If every worker has exited: the first error that one reported.
    pub fn give(&mut self, loss: &Loss) -> anyhow::Result<u64> {
        self.give_for(loss, Purpose::Check)
    }

    /// The same, for any purpose.
    pub(crate) fn give_for(&mut self, loss: &Loss, purpose: Purpose) -> anyhow::Result<u64> {
        let number = self.next;
        let jobs = self.jobs.as_ref().context("the worker pool was shut down")?;
        let job = Job { loss: loss.clone(), dropped: self.dropped, purpose };
        if jobs.send((number, job)).is_err() {
            // The error that stopped them may still be queued.
            let why = self.done.try_iter().find_map(|(_, outcome)| outcome.err());
            return Err(why.unwrap_or_else(|| anyhow!("the workers have died")));
        }
        self.next += 1;
        self.waiting += 1;
        Ok(number)
    }

    /// Takes the next result. Returns `None` if no job is pending, or at the deadline.
    ///
    /// # Errors
    /// If the harness is broken.
    pub fn take(&mut self) -> anyhow::Result<Option<(u64, Result<(), Reason>)>> {
        Ok(self.take_reply()?.map(|(number, reply)| (number, reply.result)))
    }

    /// The same, with the whole reply.
    pub(crate) fn take_reply(&mut self) -> anyhow::Result<Option<(u64, Reply)>> {
        if self.waiting == 0 {
            return Ok(None);
        }
        let answer = match self.end {
            None => self.done.recv().map_err(RecvTimeoutError::from),
            Some(end) => self.done.recv_timeout(end.saturating_duration_since(Instant::now())),
        };
        let (number, outcome) = match answer {
            Err(RecvTimeoutError::Timeout) => return Ok(None),
            answer => answer.context("the workers have died")?,
        };
        self.waiting -= 1;
        let reply = outcome?;
        if reply.result.is_ok() {
            self.quickest = self.quickest.min(reply.took);
        }
        Ok(Some((number, reply)))
    }

    /// Runs jobs in parallel. Returns the replies in order, up to the first that missed the deadline.
    pub(crate) fn ask_all(
        &mut self,
        jobs: impl IntoIterator<Item = (Loss, Purpose)>,
    ) -> anyhow::Result<Vec<Reply>> {
        let (mut jobs, mut numbers, mut replies) = (jobs.into_iter().peekable(), Vec::new(), BTreeMap::new());
        loop {
            match jobs.next_if(|_| self.has_room()) {
                Some((loss, purpose)) => numbers.push(self.give_for(&loss, purpose)?),
                None => match self.take_reply()? {
                    Some((number, reply)) => drop(replies.insert(number, reply)),
                    None => return Ok(numbers.iter().map_while(|number| replies.remove(number)).collect()),
                },
            }
        }
    }

    /// Checks one state synchronously. Returns `None` at the deadline.
    ///
    /// # Errors
    /// If the harness is broken.
    ///
    /// # Panics
    /// If other jobs are pending.
    pub fn ask(&mut self, loss: &Loss) -> Answer {
        if self.end.is_some_and(|end| Instant::now() >= end) {
            return Ok(None);
        }
        assert_eq!(self.waiting, 0, "no other job may be pending, or results would be mismatched");
        self.give(loss)?;
        Ok(self.take()?.map(|(_, outcome)| outcome))
    }
}

impl Drop for WorkerPool {
    fn drop(&mut self) {
        self.jobs = None;
        self.processes.iter().for_each(Supervised::kill);
    }
}

/// Passes jobs to one worker and its answers back.
fn attend(
    mut input: ChildStdin,
    output: ChildStdout,
    source: &Queue,
    pace: Option<&Pace>,
    results: &Sender<Done>,
) {
    let (mut output, mut last) = (BufReader::new(output), None);
    while let Some((number, job)) = source.take(last.filter(|_| pace.is_some_and(|pace| pace.extra() > 0))) {
        let begun = Instant::now();
        let outcome = converse(&mut input, &mut output, &job);
        pace.into_iter().for_each(|pace| pace.answered(begun.elapsed()));
        last = Some(job.loss.cut);
        let broken = outcome.is_err();
        if results.send((number, outcome)).is_err() || broken {
            return;
        }
    }
}

fn converse(input: &mut ChildStdin, output: &mut BufReader<ChildStdout>, job: &Job) -> anyhow::Result<Reply> {
    let line = serde_json::to_string(job)? + "\n";
    input.write_all(line.as_bytes()).context("a worker has died")?;
    let mut answer = String::new();
    output.read_line(&mut answer).context("a worker's answer")?;
    let reply: Result<Reply, String> =
        serde_json::from_str(&answer).map_err(|_| anyhow!("a worker died while checking a state"))?;
    reply.map_err(anyhow::Error::msg)
}

#[cfg(test)]
impl WorkerPool {
    /// A pool that accepts a few jobs and never answers, while the second value is kept.
    pub(crate) fn idle() -> (Self, impl Sized) {
        tests::workers()
    }

    /// A pool that answers with a function.
    pub(crate) fn answering(check: fn(&Loss) -> Result<(), Reason>) -> Self {
        let (mut workers, (given, results)) = tests::workers();
        workers.until(None);
        std::thread::spawn(move || {
            given.iter().try_for_each(|(n, job)| results.send((n, Ok(check(&job.loss).into()))).ok())
        });
        workers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Ends = (Receiver<(u64, Job)>, Sender<Done>);

    /// A pool whose deadline has passed, and the other ends of its channels.
    pub(super) fn workers() -> (WorkerPool, Ends) {
        let ((jobs, given), (results, done)) = (sync_channel(4), channel());
        let mut workers = WorkerPool::new(jobs, done, 4);
        workers.until(Some(Instant::now()));
        (workers, (given, results))
    }

    /// A pool whose workers have exited after sending these results.
    fn ended(outcomes: Vec<Outcome>) -> WorkerPool {
        let (mut workers, (_, results)) = workers();
        (workers.waiting, workers.next) = (outcomes.len(), outcomes.len() as u64);
        (0..)
            .zip(outcomes)
            .for_each(|(number, outcome)| results.send((number, outcome.map(Reply::from))).unwrap());
        workers
    }

    #[test]
    fn the_error_of_a_dead_worker_is_returned() {
        let loss = Loss::default();
        let mut workers = ended(vec![Ok(Ok(())), Err(anyhow!("an unsolicited answer"))]);
        assert_eq!(workers.give(&loss).unwrap_err().to_string(), "an unsolicited answer");
        let mut workers = ended(Vec::new());
        assert_eq!(workers.give(&loss).unwrap_err().to_string(), "the workers have died");
    }

    #[test]
    fn workers_are_not_awaited_past_the_deadline() {
        let loss = Loss::default();
        let (mut workers, (given, results)) = workers();
        assert!(workers.ask(&loss).unwrap().is_none());
        assert!(given.try_recv().is_err(), "no job was sent");
        workers.give(&loss).unwrap();
        assert!(workers.take().unwrap().is_none(), "its worker still has it");
        // A result that has already arrived is still returned.
        results.send((0, Ok(Ok(()).into()))).unwrap();
        assert_eq!(workers.take().unwrap(), Some((0, Ok(()))));
    }
}
