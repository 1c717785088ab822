//! Starts the worker processes, hands them jobs and collects their replies.
//!
//! One thread attends to each worker. Replies arrive in any order, and carry the number of their job.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};

use super::plain::{self, PLAIN};
use super::queue::{MOST_EXTRA, Pace, Queue};
use super::{Answer, Job, Purpose, Reply, WORK};
use crate::explore::checker::Reason;
use crate::explore::expect::Expect;
use crate::explore::expect::files::Rules;
use crate::explore::options::Options;
use crate::sandbox::confinement;
use crate::sandbox::machine;
use crate::sandbox::namespaces::{SUPERVISE, Supervised};
use crate::trace::crash_states::Loss;
use crate::trace::location::MemoryFile;
use crate::trace::recording::Recording;
use crate::trace::stash::Linked;
use crate::trace::{file, shared};

/// A job's number and its reply. The error is a harness failure.
type Done = (u64, anyhow::Result<Reply>);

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
        Self::start_with(recording, options, &Rules::default())
    }

    /// The same, with the rules for the built-in check of files.
    pub(crate) fn start_with(
        recording: &Recording,
        options: &Options,
        rules: &Rules,
    ) -> anyhow::Result<Self> {
        require_protected_links(recording, options)?;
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
            let given = serde_json::to_string(&(options, worker == 0, rules, confinement::current()))?;
            let (source, results) = (Arc::clone(&source), results.clone());
            // A single worker keeps to the order of the search, so that its runs are repeatable.
            let pace = (options.jobs > 1).then(|| Arc::clone(&pace));
            let prepare = |command: &mut Command| {
                command.stdin(Stdio::piped()).stdout(Stdio::piped());
            };
            let talk = move |child: &mut Child| {
                if let (Some(input), Some(output)) = (child.stdin.take(), child.stdout.take()) {
                    attend(input, output, &source, pace.as_deref(), &results);
                }
            };
            let program = if machine::is_plain() {
                let arguments = vec![SUPERVISE.into(), PLAIN.into(), options.at.clone().into(), given.into()];
                Supervised::start_plain(arguments, prepare, talk)?
            } else {
                Supervised::start(vec![WORK.into(), given.into()], prepare, talk)?
            };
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
        match (&reply.result, reply.limit) {
            (Ok(()), _) => self.quickest = self.quickest.min(reply.took),
            (Err(reason), Some(limit)) => limit.note(reason),
            (Err(_), None) => {}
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
        self.processes.iter().for_each(if machine::is_plain() { plain::end } else { Supervised::kill });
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

/// Fails if the user's commands could change real files through a link in a state.
fn require_protected_links(recording: &Recording, options: &Options) -> anyhow::Result<()> {
    let checker = &options.checker;
    let has_command = !checker.command.is_empty() || checker.server.is_some();
    let is_unconfined = checker.then.is_some() || (has_command && confinement::current().is_none());
    if !is_unconfined {
        return Ok(());
    }
    let places = recording.links(&options.at, &checker.parts).all_reachable()?;
    if machine::is_plain() {
        places.iter().try_for_each(|place| Linked::require_copyable(&options.at, place))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::explore::worker::Outcome;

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
