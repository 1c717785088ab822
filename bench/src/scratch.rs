//! A temporary directory that is removed even if the benchmark is interrupted or killed.
//!
//! A shell that ignores signals and has its own process group removes it, once it reads a line or the end of a pipe. The benchmark and its later
//! children hold the pipe's other end, so after a kill the shell waits until the last of them has stopped writing.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};

/// The directory. Dropping this removes it.
pub struct Scratch {
    path: PathBuf,
    remover: Child,
    pipe: File,
}

impl Scratch {
    /// Creates one in `parent`.
    pub fn new(parent: &Path) -> anyhow::Result<Self> {
        ensure!(parent.is_dir(), "{} is not a directory", parent.display());
        let dir = tempfile::Builder::new().prefix("seawall-bench-").tempdir_in(parent.canonicalize()?);
        let dir = dir.with_context(|| format!("creating a directory in {}", parent.display()))?;
        let (reader, writer) = io::pipe()?;
        let mut shell = Command::new("sh");
        shell
            .args(["-c", "trap '' HUP INT TERM; read -r _; rm -rf -- \"$0\""])
            .arg(dir.path())
            .process_group(0);
        let remover =
            shell.stdin(reader).stdout(Stdio::null()).stderr(Stdio::null()).spawn().context("starting sh")?;
        // `dup` clears close-on-exec.
        let pipe = nix::unistd::dup(writer)?.into();
        Ok(Self { path: dir.keep(), remover, pipe })
    }

    /// Runs `work` in a new one in `parent`.
    pub fn within<T>(parent: &Path, work: impl FnOnce(&Path) -> anyhow::Result<T>) -> anyhow::Result<T> {
        work(Self::new(parent)?.path())
    }

    /// Its absolute path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let removed = writeln!(self.pipe).and_then(|()| self.remover.wait());
        if !removed.is_ok_and(|status| status.success()) {
            eprintln!("could not remove {}", self.path.display());
        }
    }
}
