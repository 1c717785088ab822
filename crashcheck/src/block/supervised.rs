//! Runs a workload or checker in the mount point, with a timeout.
//!
//! It runs under a supervisor in a PID namespace, so all of its processes, including daemons, die with it or with
//! crashcheck.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context;

use crate::block::mounts::MOUNTED;
use crate::block::tools::GRACE;
use crate::sandbox::namespaces::{Supervised, Supervision};
use crate::sandbox::pipes::Capture;

/// The absolute path of a program such as `./workload`, if it is in the user's working directory. Commands run at the
/// mount point, where the relative path would not find it.
pub(super) fn local_program(word: &str) -> Option<PathBuf> {
    let path = Path::new(word);
    let is_local = word.contains('/') && path.is_relative() && path.is_file();
    std::path::absolute(path).ok().filter(|_| is_local)
}

/// Runs a command in the mount point and captures its output. Returns `None` on a timeout. `prepare` sets up its
/// streams.
///
/// # Errors
/// If the supervisor cannot be started or killed.
pub fn run(
    command: &[OsString],
    limit: Duration,
    captures: &mut [Capture],
    prepare: impl FnOnce(&mut Command) + Send + 'static,
) -> anyhow::Result<Option<ExitStatus>> {
    run_protecting(Vec::new(), command, limit, captures, prepare)
}

/// The same, but the command's changes to the `linked` directories are discarded.
pub(super) fn run_protecting(
    linked: Vec<String>,
    command: &[OsString],
    limit: Duration,
    captures: &mut [Capture],
    prepare: impl FnOnce(&mut Command) + Send + 'static,
) -> anyhow::Result<Option<ExitStatus>> {
    let how = Supervision {
        dir: MOUNTED.into(),
        parts: Vec::new(),
        own_temp_dirs: false,
        linked,
        is_boot: false,
        cwd: Some(MOUNTED.to_owned()),
    };
    let prepare =
        |command: &mut Command| prepare(command.env("CRASHCHECK_DIR", MOUNTED).stdin(Stdio::null()));
    let running = Supervised::start(how.of(command)?, prepare, |_| ())?;
    let until = Instant::now() + limit;
    while Instant::now() < until {
        let ended = running.wait(Duration::from_millis(5))?;
        // Read after checking for exit, so that its last output is included.
        captures.iter_mut().try_for_each(Capture::take)?;
        if let Some(code) = ended {
            // As a shell does, the supervisor ends with 128 more than the signal that ended the command.
            let is_signal = (129..=192).contains(&code);
            return Ok(Some(ExitStatus::from_raw(if is_signal { code - 128 } else { code << 8 })));
        }
    }
    running.kill();
    running.wait(GRACE)?.context("a command was killed but has not exited: it is stuck in a system call")?;
    Ok(None)
}
