//! Setup that several subcommands share: signal handling, output paths, and guarding the state directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use anyhow::Context;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;

use crate::console::{Exit, Usage, complain};
use crate::escape;
use crate::sandbox::multi_dir::Part;
use crate::sandbox::namespaces;
use crate::trace::location;

/// A flag that is raised when we are told to stop.
pub(super) fn stop_flag() -> anyhow::Result<Arc<AtomicBool>> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        // The second of its kind ends the program at once.
        flag::register_conditional_default(signal, Arc::clone(&stop))
            .and_then(|_| flag::register(signal, Arc::clone(&stop)))
            .context("handling signals")?;
    }
    Ok(stop)
}

/// Whether the directories are there of files that are written in the end: no work is to be done in vain.
pub(super) fn have_places<const N: usize>(files: [Option<&PathBuf>; N]) -> Result<(), Usage> {
    let mut dirs = files.into_iter().flatten().filter_map(|file| file.parent());
    match dirs.find(|dir| !Path::new(".").join(dir).is_dir()) {
        Some(dir) => Err(Usage(format!("{}: make that directory, or name a file elsewhere", dir.display()))),
        None => Ok(()),
    }
}

/// Ends this process when the directory in which states are shown is another one.
pub(super) fn guard(dir: &Path) -> anyhow::Result<()> {
    let words = namespaces::replaced(dir);
    location::guard(dir, move || {
        let _ = complain(&escape::word(&words));
        std::process::exit(Exit::HarnessBroken as i32);
    })
}

/// The same where there may be several.
pub(super) fn guard_all(first: &Path, parts: &[Part]) -> anyhow::Result<()> {
    guard(first)?;
    parts.iter().skip(1).try_for_each(|part| guard(&part.dir()))
}
