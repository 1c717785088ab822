//! Runs one worker in the user's directory itself, on a machine that allows no namespaces or mounts.
//!
//! A supervisor between crashcheck and the worker does what the namespaces would. It moves the directory's contents aside.
//! When the worker or crashcheck ends, for whatever reason, it kills all descendants and puts the contents back.

use std::ffi::OsString;
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, bail, ensure};
use nix::libc;
use nix::sys::prctl::{set_child_subreaper, set_pdeathsig};
use nix::sys::signal::Signal;
use seccompiler::SeccompAction;
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};

use super::{Job, Purpose, WORK, Worker};
use crate::console::complain;
use crate::escape;
use crate::explore::footprint;
use crate::record::ptrace;
use crate::sandbox::links::Link;
use crate::sandbox::pipes::wait;
use crate::sandbox::server::TICK;
use crate::sandbox::{namespaces, temp_dirs};
use crate::trace::crash_states::{CrashPoint, Loss};
use crate::trace::location;
use crate::trace::stash::{self, Ledger, Linked, Stash};

/// Follows [`SUPERVISE`](namespaces::SUPERVISE) in the arguments of the supervisor, and the options in those of its worker.
pub(crate) const PLAIN: &str = "plain";
/// With fewer free bytes, a disk counts as full.
const LEAST_FREE: u64 = 64 << 10;

static HAS_FAILED: AtomicBool = AtomicBool::new(false);

/// Ends a supervisor, and waits until it has put the contents back.
pub(super) fn end(supervisor: &namespaces::Supervised) {
    // SIGTERM kills it only before it has moved anything.
    let has_failed = supervisor.terminate().is_none_or(|code| code != 0 && code != 128 + SIGTERM);
    HAS_FAILED.fetch_or(has_failed, Ordering::Relaxed);
}

/// Fails if a supervisor has, in which case no verdict may hide that.
pub(crate) fn require_restored() -> anyhow::Result<()> {
    ensure!(
        !HAS_FAILED.load(Ordering::Relaxed),
        "the directory's contents may not be back: check them, and run it again"
    );
    Ok(())
}

/// The supervisor's main function. Its worker inherits the pipes to crashcheck.
pub(crate) fn supervise(arguments: &[OsString]) -> anyhow::Result<i32> {
    let [dir, options] = arguments else { bail!("this subcommand is internal to crashcheck") };
    let dir = fs::canonicalize(dir)?;
    namespaces::die_with_parent()?;
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGTERM, SIGINT, SIGHUP, SIGQUIT] {
        signal_hook::flag::register(signal, Arc::clone(&stop))?;
    }
    set_pdeathsig(Signal::SIGTERM)?;
    adopt_orphans()?;
    let _claim = location::claim(&dir)?;
    let stash = Stash::take(&dir)?;
    let ran = run_worker(options, &stash, &stop);
    namespaces::end_all_others();
    if let Some(found) = stash.put_back()? {
        complain(&format!(
            "{} changed during the search; what no state contains is now in {}",
            escape::path(&dir),
            escape::path(&found)
        ))?;
    }
    ran.map(|()| 0)
}

fn run_worker(options: &OsString, stash: &Stash, stop: &AtomicBool) -> anyhow::Result<()> {
    let mut worker =
        Command::new("/proc/self/exe").arg(WORK).arg(options).arg(PLAIN).arg(stash.path()).spawn()?;
    while !stop.load(Ordering::Relaxed) && wait(&mut worker, &mut [], TICK)?.is_none() {}
    Ok(())
}

fn adopt_orphans() -> anyhow::Result<()> {
    ensure!(
        namespaces::starter()? == *std::process::id().to_string(),
        "/proc belongs to another PID namespace: mount a new one"
    );
    set_child_subreaper(true).context("adopting the checker's processes")
}

/// Prepares the worker, and returns the directory for its states.
pub(super) fn enter(dir: &Path) -> anyhow::Result<File> {
    adopt_orphans()?;
    let states = temp_dirs::at(dir)?;
    ensure!(
        fs::read_dir(temp_dirs::named(&states))?.next().is_none(),
        "another process is writing to {}: stop it first",
        dir.display()
    );
    // A state is discarded after its check, so syncs may return at once, as they do on a tmpfs. This only saves time.
    if let Ok(filter) = ptrace::filter(&[libc::SYS_fsync, libc::SYS_fdatasync], SeccompAction::Errno(0)) {
        let _ = seccompiler::apply_filter(&filter);
    }
    Ok(states)
}

impl Worker<'_> {
    /// Protects the files that appear in the directory, and those to which its links lead.
    pub(super) fn protect_files(&mut self, stash: &Path, is_confined: bool) -> anyhow::Result<()> {
        self.stage.ledger = Some(Ledger::open(stash).context("the list of crashcheck's own files")?);
        self.options.checker.user.into_iter().try_for_each(|user| stash::share(stash, user))?;
        // A confined rerun cannot write outside the directory.
        if is_confined && self.options.checker.then.is_none() {
            return Ok(());
        }
        let links = self.recording.links(&self.options.at, &[]);
        self.linked = Linked::new(stash, &links);
        for link in &links.links {
            let relative =
                Link { path: link.path.strip_prefix(&self.options.at)?.to_owned(), ..link.clone() };
            self.stage.redirected.extend(self.linked.target(link).map(|target| (relative, target)));
        }
        Ok(())
    }

    /// Undoes what a check has changed. If that moves anything aside, the check is repeated, and what it leaves both times is
    /// deleted from then on. The rest may be the user's.
    pub(super) fn sort_out_changes(&mut self, point: &mut CrashPoint<'_>, job: &Job) -> anyhow::Result<()> {
        if !std::mem::take(&mut self.has_run) || self.stage.ledger.is_none() {
            return Ok(());
        }
        // A control may lose operations that are durable at its crash point.
        let loss = match &job.purpose {
            Purpose::Control(control) if control.without_syncs => {
                &Loss { cut: job.loss.cut, ..Loss::default() }
            }
            _ => &job.loss,
        };
        self.show(&point.state(loss), loss)?;
        let mut runs = vec![self.ledger().take_unclaimed()];
        if self.ledger().is_worth_repeating(&runs[0]) {
            let observes = !self.ledger().knows_paths(&runs[0]);
            self.repeat(loss, observes)?;
            self.show(&point.state(loss), loss)?;
            runs.push(self.ledger().take_unclaimed());
            if self.ledger().needs_third_run(&runs[0], &runs[1]) {
                self.repeat(loss, false)?;
                self.show(&point.state(loss), loss)?;
                runs.push(self.ledger().take_unclaimed());
            }
        }
        Ok(self.ledger().claim(&runs)?)
    }

    /// Runs the checker on the state that is shown. With `observes`, the ledger learns which paths it writes.
    fn repeat(&mut self, loss: &Loss, observes: bool) -> anyhow::Result<()> {
        let options = self.options;
        let (acks, history) = self.promises(loss.cut);
        let changes = self.with_users_umask(|checker| {
            if !observes {
                return checker.check(&acks, &history, "control").map(|_| Vec::new());
            }
            let check = || drop(checker.check_afresh(&acks, &history, "control"));
            footprint::changes_in(&options.at, options.checker.user, check)
        })?;
        // The next job must not take this run's timeout for its own.
        self.checker.take_exceeded_limit();
        Ok(changes.into_iter().try_for_each(|made| self.ledger().add(made))?)
    }

    fn ledger(&mut self) -> &mut Ledger {
        self.stage.ledger.as_mut().expect("a worker in the user's directory has a ledger")
    }
}

/// Fails if a full disk may be why the checker has failed.
pub(super) fn require_space(dir: &Path) -> anyhow::Result<()> {
    let stat = rustix::fs::statvfs(dir)?;
    // A total of 0 means that there is no limit.
    let has_bytes = stat.f_blocks == 0 || stat.f_bavail * stat.f_frsize >= LEAST_FREE;
    let has_inodes = stat.f_files == 0 || stat.f_favail > 0;
    ensure!(
        has_bytes && has_inodes,
        "the disk of {} is full: make space for a second copy of it",
        dir.display()
    );
    Ok(())
}
