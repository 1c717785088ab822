//! Setup that several subcommands share: signal handling, output paths, and guarding the state directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::Context;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;

use super::method::Method;
use crate::console::{Exit, Usage, complain};
use crate::escape;
use crate::explore::options::Options;
use crate::record::session;
use crate::sandbox::machine::{self, Need};
use crate::sandbox::multi_dir::Part;
use crate::sandbox::namespaces;
use crate::trace::{location, stash};

/// Signals that arrive within this time count as one. `timeout`, for example, signals both its child and its group.
const SAME_SIGNAL: Duration = Duration::from_millis(200);

/// A flag that SIGINT, SIGTERM and SIGHUP set, so that a command can stop cleanly. This starts a thread.
pub(super) fn stop_flag() -> anyhow::Result<Arc<AtomicBool>> {
    let [stop, is_stopping] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        // A second signal terminates the process at once. The kernel then removes its mounts.
        flag::register_conditional_default(signal, Arc::clone(&is_stopping))
            .and_then(|_| flag::register(signal, Arc::clone(&stop)))
            .context("handling signals")?;
    }
    let watched = Arc::clone(&stop);
    thread::Builder::new().name("signals".to_owned()).spawn(move || {
        loop {
            let was_set = watched.load(Ordering::Relaxed);
            thread::sleep(SAME_SIGNAL);
            is_stopping.store(was_set && watched.load(Ordering::Relaxed), Ordering::Relaxed);
        }
    })?;
    Ok(stop)
}

/// Clears a [`stop_flag`], so that the next stage runs until another signal arrives.
pub(super) fn resume(stop: &AtomicBool) {
    thread::sleep(SAME_SIGNAL);
    stop.store(false, Ordering::Relaxed);
}

/// Checks before any work is done that the directory of each output file exists.
pub(super) fn check_output_dirs<const N: usize>(files: [Option<&PathBuf>; N]) -> Result<(), Usage> {
    let mut dirs = files.into_iter().flatten().filter_map(|file| file.parent());
    match dirs.find(|dir| !Path::new(".").join(dir).is_dir()) {
        Some(dir) => Err(Usage(format!("{}: make that directory, or name a file elsewhere", dir.display()))),
        None => Ok(()),
    }
}

/// Creates a directory and fills it. If that fails it is removed, because a part of a state looks like a crash state.
pub(super) fn new_dir(dir: &Path, fill: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let shown = || dir.display().to_string();
    std::fs::create_dir(dir).with_context(shown)?;
    fill().inspect_err(|_| _ = std::fs::remove_dir_all(dir)).with_context(shown)
}

/// The canonical path of the user's directory, with its own contents.
pub(super) fn directory(dir: &Path) -> anyhow::Result<PathBuf> {
    let dir = session::directory(dir)?;
    recover(&dir).map(|()| dir)
}

/// Puts back the contents that a killed run has moved out of a canonical directory, or out of one above it.
pub(super) fn recover(dir: &Path) -> anyhow::Result<()> {
    let outermost_first = Vec::from_iter(dir.ancestors()).into_iter().rev();
    for dir in outermost_first {
        if let Some(message) = stash::recover(dir)? {
            complain(&escape::word(&message))?;
        }
    }
    Ok(())
}

/// Exits the process if the state directory is removed or renamed.
pub(super) fn guard(dir: &Path) -> anyhow::Result<()> {
    // A plain worker notices that itself, and the contents must be back before this process exits.
    if machine::is_plain() {
        return Ok(());
    }
    let words = namespaces::replaced(dir);
    location::guard(dir, move || {
        let _ = complain(&escape::word(&words));
        std::process::exit(Exit::HarnessBroken as i32);
    })
}

/// Prepares to mount states over `dir` and any further `parts`: enters a mount namespace, guards the directories, and
/// returns the [`stop_flag`].
pub(super) fn isolate(dir: &Path, parts: &[Part], need: Need) -> anyhow::Result<Arc<AtomicBool>> {
    Method::find(false)?.require(need, "this subcommand")?;
    namespaces::enter()?;
    watch(dir, parts)
}

/// The same for a search, which can do without a sandbox.
pub(super) fn isolate_if_possible(options: &mut Options) -> anyhow::Result<Arc<AtomicBool>> {
    let method = Method::find(options.checker.server.is_some())?;
    if options.nested > 0 {
        method.require(Need::Fuse, "--nested")?;
    }
    if !options.checker.parts.is_empty() {
        method.require(Need::Sandbox, "without --at, a recording of several directories")?;
    }
    if !method.has_sandbox() {
        complain(&method.place_of_states(&options.at)?)?;
        options.jobs = 1;
    }
    method.enter()?;
    watch(&options.at, &options.checker.parts)
}

fn watch(dir: &Path, parts: &[Part]) -> anyhow::Result<Arc<AtomicBool>> {
    guard(dir)?;
    parts.iter().skip(1).try_for_each(|part| guard(&part.dir()))?;
    stop_flag()
}
