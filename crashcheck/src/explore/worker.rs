//! Worker processes, which materialize states and run the checker.
//!
//! [`WorkerPool`] runs in the exploring process and [`serve`] in each worker. They exchange one JSON line per state. A
//! worker is PID 1 of a namespace, with a tmpfs over the recorded directory and private temporary directories. It maps
//! the recording from a file that all workers share. Harness errors are kept separate from failing states.
//! See `plain` for a machine without namespaces.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{self, BufRead, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use nix::sys::prctl::set_no_new_privs;
use nix::sys::stat::{Mode, umask};
use nix::unistd::setgroups;
use serde::{Deserialize, Serialize};

use crate::escape;
use crate::explore::checker::{Checker, Limit, Reason};
use crate::explore::expect::Expect;
use crate::explore::expect::files::{Files, Rules};
use crate::explore::footprint::{self, Footprint, RefusedMove};
use crate::explore::options::Options;
use crate::sandbox::confinement::Confinement;
use crate::sandbox::namespaces;
use crate::sandbox::temp_dirs::{self, TempDirs};
use crate::sandbox::{machine, multi_dir, network};
use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace, State};
use crate::trace::recording::{Note, Recording};
use crate::trace::shared;
use crate::trace::stash::Linked;
use crate::trace::state_dir::StateDir;

pub(crate) mod control;
pub(crate) mod corruption;
mod opens;
pub(crate) mod plain;
mod pool;
mod queue;

use control::Control;
pub use pool::WorkerPool;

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
    /// For the renames and links that fail because the state is a mount.
    Moves,
    /// For the actions that this confinement refuses.
    Refusals(Confinement),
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
    /// With [`Purpose::Control`], whether the checker opened a file that the program has changed or renamed.
    pub(crate) opened_changes: bool,
    /// With [`Purpose::Moves`], the directories between which the sandbox kept the checker from moving a file.
    pub(crate) refused_move: Option<RefusedMove>,
    /// With [`Purpose::Refusals`], descriptions of those actions.
    pub(crate) refused_actions: BTreeSet<String>,
    /// The limit at which the check was ended.
    limit: Option<Limit>,
    /// How long the worker needed.
    took: Duration,
}

impl From<Result<(), Reason>> for Reply {
    fn from(result: Result<(), Reason>) -> Self {
        Self {
            result,
            footprint: None,
            read_acks: false,
            opened_changes: false,
            refused_move: None,
            refused_actions: BTreeSet::new(),
            limit: None,
            took: Duration::ZERO,
        }
    }
}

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
    let (options, warns, rules, confinement): (Options, bool, Rules, Option<Confinement>) =
        serde_json::from_slice(given).context("a worker's options")?;
    if arguments.get(1).is_some_and(|word| word == plain::PLAIN) {
        machine::set_plain();
    }
    // Read it first: the mounts made next may hide it, and so may the new `/proc`.
    let (recording, constant) = shared::open(&options.trace)?;
    let mut worker = Worker::new(&options, &recording, warns, confinement.as_ref())?;
    if let Some(stash) = arguments.get(2) {
        worker.protect_files(stash.as_ref(), confinement.is_some())?;
    }
    worker.checker.add_databases(&rules.databases)?;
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
        let mut files = asks_files.then(|| Files::with_rules(&recording, &micro, &rules));
        while let Some(job) = next.take_if(|job| job.dropped == dropped) {
            let begun = Instant::now();
            point.go(job.loss.cut);
            let outcome = match &job.purpose {
                Purpose::Check => worker.check(&mut point, files.as_mut(), &job.loss).map(Reply::from),
                Purpose::Observe => worker.observe(&mut point, &job.loss),
                Purpose::Moves => worker.watch_moves(&mut point, &job.loss),
                Purpose::Refusals(confinement) => worker.watch_refusals(&mut point, &job.loss, confinement),
                Purpose::Control(control) => worker.control(&micro, files.as_mut(), &job.loss, control),
            };
            let outcome = outcome.and_then(|reply| match reply.result {
                Err(_) if machine::is_plain() => plain::require_space(&options.at).map(|()| reply),
                _ => Ok(reply),
            });
            let took = begun.elapsed();
            let limit = worker.checker.take_exceeded_limit();
            let outcome = outcome.and_then(|reply| worker.sort_out_changes(&mut point, &job).map(|()| reply));
            let outcome = outcome.map(|reply| Reply { took, limit, ..reply });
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
    /// Without a sandbox, the copies to reset instead.
    linked: Linked,
    /// Whether the checker has run for the current job.
    has_run: bool,
    /// Whether the warning about inotify watches is still to be printed.
    warns: bool,
    /// The worker itself creates files without one.
    users_umask: Mode,
}

impl<'w> Worker<'w> {
    /// Sets up the namespace. Only the worker with `warns` set prints warnings.
    fn new(
        options: &'w Options,
        recording: &'w Recording,
        warns: bool,
        confinement: Option<&Confinement>,
    ) -> anyhow::Result<Self> {
        let (dir, user, persistent) = (&options.at, options.checker.user, options.checker.persistent);
        set_no_new_privs().context("setting no_new_privs")?;
        if user.is_some() {
            setgroups(&[]).context("dropping supplementary groups")?;
        }
        let users_umask = umask(Mode::empty());
        let (places, states) = if machine::is_plain() {
            (None, plain::enter(dir)?)
        } else {
            (Some(isolate(options, recording, warns, confinement)?), namespaces::mount_states(dir, user)?)
        };
        // From here on, use the working directory: the path could be redirected.
        std::env::set_current_dir(temp_dirs::named(&states)).with_context(|| dir.display().to_string())?;
        Ok(Self {
            options,
            recording,
            // Unlike `.`, this path needs no permission on the directory itself.
            stage: StateDir::new(Path::new("/proc/self/cwd"), recording)?.owned_by(user, persistent),
            checker: Checker::new(options.checker.clone(), dir)?,
            // A persistent checker may keep files there.
            places: places.filter(|_| !persistent),
            linked: Linked::default(),
            has_run: false,
            warns,
            users_umask,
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

    fn watch_moves(&mut self, point: &mut CrashPoint<'_>, loss: &Loss) -> anyhow::Result<Reply> {
        let (acks, history) = self.promises(loss.cut);
        let refused_move = self.on(&point.state(loss), loss, |checker| {
            footprint::refused_move(|| drop(checker.check_afresh(&acks, &history, "control")))
        })?;
        Ok(Reply { refused_move, ..Ok(()).into() })
    }

    fn watch_refusals(
        &mut self,
        point: &mut CrashPoint<'_>,
        loss: &Loss,
        confinement: &Confinement,
    ) -> anyhow::Result<Reply> {
        let (acks, history) = self.promises(loss.cut);
        let user = self.options.checker.user;
        let refused_actions = self.on(&point.state(loss), loss, |checker| {
            footprint::refused_actions(confinement, user, || {
                drop(checker.check_afresh(&acks, &history, "control"))
            })
        })?;
        Ok(Reply { refused_actions, ..Ok(()).into() })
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

    fn with_users_umask<T>(&mut self, run: impl FnOnce(&mut Checker) -> T) -> T {
        let own = umask(self.users_umask);
        let outcome = run(&mut self.checker);
        umask(own);
        outcome
    }

    fn show(&mut self, state: &State<'_>, loss: &Loss) -> anyhow::Result<()> {
        let shown = self.stage.show(state).and_then(|()| self.linked.renew());
        if shown.is_err() && machine::is_plain() {
            plain::require_space(&self.options.at)?;
        }
        shown.with_context(|| format!("materializing state {loss}"))
    }

    /// Mounts a state, and runs the checker on it.
    fn on<T>(
        &mut self,
        state: &State<'_>,
        loss: &Loss,
        run: impl FnOnce(&mut Checker) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let options = self.options;
        self.show(state, loss)?;
        if self.stage.lacks_watches() && std::mem::take(&mut self.warns) {
            let slow =
                "every state is rebuilt in full, which is slow: raise the sysctl fs.inotify.max_user_watches";
            writeln!(io::stderr(), "crashcheck: {slow}")?;
        }
        still_shown(&options.at)?;
        multi_dir::show(&options.checker.parts, Path::new("."))?;
        let outcome = self.with_users_umask(run);
        self.has_run = true;
        multi_dir::hide(&options.checker.parts);
        still_shown(&options.at)?;
        if let Some(places) = &mut self.places {
            places.renew(&options.at).context("resetting the temporary directories")?;
        }
        outcome
    }
}

/// Sets up the namespace of a worker, except for its states.
fn isolate(
    options: &Options,
    recording: &Recording,
    warns: bool,
    confinement: Option<&Confinement>,
) -> anyhow::Result<TempDirs> {
    namespaces::become_first()?;
    temp_dirs::close_kernel().context("making /proc/sys and /sys read-only")?;
    // The user's own second command keeps the user's network. Without a private one, a rerun gets no sockets.
    if confinement.is_some() && options.checker.then.is_none() {
        let _ = network::enter();
    }
    let dir = &options.at;
    let parts = &options.checker.parts;
    let places =
        TempDirs::of_checker(dir, parts, &recording.links(dir, parts).reachable_dirs(), confinement)?;
    for (place, why) in places.shared.iter().filter(|_| warns) {
        let (place, why) = (escape::path(place), why.to_string());
        writeln!(
            io::stderr(),
            "crashcheck: checkers share {place} with each other and with the rest of the system: {}",
            escape::word(&why)
        )?;
    }
    Ok(places)
}

/// Fails if the path no longer leads to the states, since the checker would then see other files.
fn still_shown(dir: &Path) -> anyhow::Result<()> {
    let own = rustix::fs::stat(".")?;
    ensure!(
        rustix::fs::stat(dir).is_ok_and(|named| (named.st_dev, named.st_ino) == (own.st_dev, own.st_ino)),
        namespaces::replaced(dir)
    );
    Ok(())
}
