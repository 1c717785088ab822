//! Finds and runs external tools such as mkfs and mount. A tool that times out is killed with its process group.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::block::mounts::Missing;
use crate::sandbox::pipes::{Capture, Keep, wait};

/// The timeout for a tool that handles only trusted data.
pub const AMPLE: Duration = Duration::from_secs(300);

/// How long a killed process may take to exit.
pub const GRACE: Duration = Duration::from_secs(10);

/// How much of what a program prints is kept.
const MOST: usize = 1 << 16;

/// Finds a program in `PATH`, `/usr/sbin` or `/sbin`.
#[must_use]
pub fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let places = std::env::split_paths(&path).chain(["/usr/sbin", "/sbin"].map(PathBuf::from));
    places.map(|dir| dir.join(program)).find(|path| path.is_file())
}

/// Like [`find`], for a required program.
///
/// # Errors
/// [`Missing`], with the Debian package that has it.
pub fn tool(program: &str, package: &str) -> Result<PathBuf, Missing> {
    find(program).ok_or_else(|| {
        Missing(format!("{program} is missing; install it with apt-get install {package} (Debian's package)"))
    })
}

/// Runs a program to its end. What it prints is dropped.
///
/// # Errors
/// If it cannot be started, fails, or takes longer than `limit`.
pub fn run(command: &mut Command, limit: Duration) -> anyhow::Result<()> {
    let name = command.get_program().display().to_string();
    let name = name.rsplit('/').next().unwrap_or_default().to_owned();
    let (errors, to_errors) = io::pipe()?;
    let mut errors = [Capture::new(errors, Keep::Last(MOST))?];
    // A group of its own, to be ended with it.
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(to_errors).process_group(0);
    let mut child = command.spawn().with_context(|| format!("cannot start {name}"))?;
    let Some(status) = wait(&mut child, &mut errors, limit)? else {
        // It has not been reaped, so its PID cannot have been reused.
        let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
        reap(&mut child, &name)?;
        bail!("{name} took longer than {} s", limit.as_secs());
    };
    ensure!(status.success(), "{name}: {}", String::from_utf8_lossy(errors[0].bytes()).trim());
    Ok(())
}

/// Waits for a process that was killed.
///
/// # Errors
/// If the kernel does not let it go.
pub fn reap(child: &mut Child, who: &str) -> anyhow::Result<()> {
    let ended = wait(child, &mut [], GRACE)?;
    ended
        .map(drop)
        .with_context(|| format!("{who} was killed but has not exited: it is stuck in a system call"))
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn a_missing_tool_is_reported_with_its_package() {
        let missing = tool("mkfs.nothing", "nothing-progs").unwrap_err();
        assert!(missing.0.contains("mkfs.nothing") && missing.0.contains("nothing-progs"), "{missing}");
    }

    #[test]
    fn a_tool_that_hangs_is_killed() {
        let begun = Instant::now();
        let mut endless = Command::new("/bin/sh");
        endless.args(["-c", "sleep 1000 & sleep 1000"]);
        let late = run(&mut endless, Duration::from_millis(100)).unwrap_err();
        assert!(late.to_string().contains("sh took longer than"), "{late}");
        assert!(begun.elapsed() < Duration::from_secs(60));
        run(Command::new("/bin/sh").args(["-c", "echo said"]), AMPLE).unwrap();
        let failed = run(Command::new("/bin/sh").args(["-c", "echo why >&2; exit 3"]), AMPLE).unwrap_err();
        assert_eq!(failed.to_string(), "sh: why");
    }
}
