//! A temporary directory that is removed even if the program is killed.
//!
//! A child process ([`sweep`]) creates the directory, and removes it when a pipe from the parent closes. Because the
//! child does both, there is no moment at which killing the parent leaks it.

use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

/// The hidden subcommand that runs the cleanup process.
pub const SWEEPER: &str = "sweeper";

/// How often to retry removing a directory that is still being written to.
const TRIES: u32 = 2000;
const PAUSE: Duration = Duration::from_millis(5);

/// The directory; it is removed when this is dropped.
#[derive(Debug)]
pub struct Swept {
    path: PathBuf,
    sweeper: Child,
}

impl Swept {
    /// A new, empty directory.
    ///
    /// # Errors
    /// If it cannot be made.
    pub fn new() -> Result<Self> {
        let mut command = Command::new(std::env::current_exe().context("the path of this program")?);
        command.arg(SWEEPER).stdin(Stdio::piped()).stdout(Stdio::piped());
        // Use a separate process group, so that Ctrl-C does not kill it before it has cleaned up.
        let mut sweeper = command.process_group(0).spawn().context("the sweeper")?;
        let mut path = Vec::new();
        let out = sweeper.stdout.take().context("its output")?;
        BufReader::new(out).read_until(0, &mut path).context("the sweeper")?;
        ensure!(path.pop() == Some(0), "the sweeper made no directory");
        Ok(Self { path: PathBuf::from(OsString::from_vec(path)), sweeper })
    }

    /// The directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Swept {
    fn drop(&mut self) {
        drop(self.sweeper.stdin.take());
        // It exits once it has removed the directory.
        let _ = self.sweeper.wait();
    }
}

/// Runs the cleanup process: creates a directory, prints its path, and removes it when standard input closes.
///
/// # Errors
/// If the directory cannot be created or removed.
pub fn sweep() -> Result<()> {
    let dir = tempfile::tempdir().context("a temporary directory")?;
    let mut out = io::stdout().lock();
    let said = [dir.path().as_os_str().as_bytes(), b"\0"].concat();
    if out.write_all(&said).and_then(|()| out.flush()).is_ok() {
        let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
    }
    let path = dir.keep();
    // Another child may still be writing there until it notices that its parent is gone.
    for _ in 0..TRIES {
        match std::fs::remove_dir_all(&path) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => std::thread::sleep(PAUSE),
            _ => return Ok(()),
        }
    }
    bail!("{} cannot be removed", path.display())
}
