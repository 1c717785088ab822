//! The helper process that mounts, probes and unmounts states, driven by one JSON line per task.
//!
//! A corrupt file system can hang its caller, so that caller is a process that can be killed. After a timeout it is
//! killed and replaced; failing to exit within [`GRACE`](crate::block::tools::GRACE) is an error. It dies with its
//! parent.

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::block::mounts::{MOUNTED, Mounts, PATIENCE, is_free, unmount};
use crate::block::probe::{self, Bounds};
use crate::block::tools::reap;
use crate::sandbox::links::{Links, holding_dirs};
use crate::sandbox::namespaces::die_with_parent;
use crate::sandbox::pipes::{Capture, Keep, ready};
use crashcheck_console::names;

/// The hidden subcommand that runs the helper.
pub const MOUNTER: &str = "block-mounter";

/// The most bytes of an answer.
const MOST_ANSWER: usize = 1 << 16;

/// What is to be done at the mount point.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Task {
    /// Mount a device.
    Mount {
        /// The device.
        device: PathBuf,
        /// The kernel's name of the file system.
        kind: String,
        /// Flags of mount(2).
        flags: u64,
        /// Options of the file system.
        data: String,
    },
    /// Run the built-in probe within these bounds.
    Look(Bounds),
    /// List the directories outside to which symbolic links lead.
    FollowLinks,
    /// Unmount a device; wait for those that use it, and detach it if they stay.
    Unmount(PathBuf),
}

/// The process, and the time that it has for a task.
#[derive(Debug)]
pub struct Mounter {
    /// How long a task may take.
    pub limit: Duration,
    process: Option<MounterProcess>,
    /// Whether a task timed out, which leaves the mount in an unknown state.
    pub late: bool,
}

#[derive(Debug)]
struct MounterProcess {
    child: Child,
    input: ChildStdin,
    output: Capture,
}

impl Mounter {
    /// Creates a helper for this thread's mounts. Only this thread may use it.
    #[must_use]
    pub fn new(_: &Mounts, limit: Duration) -> Self {
        Self { limit, process: None, late: false }
    }

    /// Runs a task and returns its result, or `None` on a timeout.
    ///
    /// # Errors
    /// If the helper cannot be started, dies, or cannot be killed.
    pub fn ask<T: DeserializeOwned>(&mut self, task: &Task) -> anyhow::Result<Option<T>> {
        let more = if matches!(task, Task::Unmount(_)) { 2 * PATIENCE } else { Duration::ZERO };
        let until = Instant::now() + self.limit + more;
        let process = match &mut self.process {
            Some(process) => process,
            none => none.insert(MounterProcess::start()?),
        };
        // This cannot block: the helper is waiting for a line, which fits in the pipe.
        writeln!(process.input, "{}", serde_json::to_string(task)?).context("the mount helper process")?;
        loop {
            process.output.take()?;
            if let Some(line) = process.output.line() {
                return Ok(Some(serde_json::from_str(&line).context("the mount helper process")?));
            }
            if process.output.is_closed() {
                bail!("the mount helper process ended: {}", process.child.wait()?);
            }
            if !ready(&[process.output.wanted()], until)? {
                break;
            }
        }
        self.late = true;
        let mut process = self.process.take().expect("the process was started");
        process.child.kill()?;
        reap(&mut process.child, "the mount helper process")?;
        Ok(None)
    }
}

impl Drop for Mounter {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            let _ = process.child.kill();
            let _ = reap(&mut process.child, "the mount helper process");
        }
    }
}

impl MounterProcess {
    fn start() -> anyhow::Result<Self> {
        let mut child = Command::new("/proc/self/exe")
            .arg(MOUNTER)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("the mount helper process")?;
        let (input, output) = (child.stdin.take(), child.stdout.take());
        let output = Capture::new(output.expect("it is piped"), Keep::First(MOST_ANSWER))?;
        Ok(Self { child, input: input.expect("it is piped"), output })
    }
}

/// The helper's main loop. It runs tasks until its input ends.
///
/// # Errors
/// If one cannot be understood or answered.
pub fn serve() -> anyhow::Result<()> {
    die_with_parent()?;
    for line in io::stdin().lines() {
        let mut out = io::stdout();
        writeln!(out, "{}", work(&serde_json::from_str(&line?)?)?)?;
        out.flush()?;
    }
    Ok(())
}

/// Runs a task and returns its result as JSON. Kernel errors are sent as errno values.
fn work(task: &Task) -> serde_json::Result<String> {
    match task {
        Task::Mount { device, kind, flags, data } => {
            let flags = MsFlags::from_bits_truncate(*flags);
            let mounted = mount(Some(device), MOUNTED, Some(kind.as_str()), flags, Some(data.as_str()));
            serde_json::to_string(&mounted.map_err(|e| e as i32))
        }
        Task::Look(bounds) => {
            serde_json::to_string(&probe::opens(MOUNTED.as_ref(), bounds).shortened(MOST_ANSWER / 8))
        }
        Task::FollowLinks => {
            let dirs = Links::in_dir(MOUNTED.as_ref()).all_reachable().map(holding_dirs);
            let texts = dirs.map(|dirs| Vec::from_iter(dirs.iter().map(|dir| names::text(dir.as_os_str()))));
            serde_json::to_string(&texts.map_err(|e| e.to_string()))
        }
        Task::Unmount(device) => {
            // What was never mounted need not be unmounted.
            let free =
                unmount(MOUNTED).or_else(|e| if e == Errno::EINVAL { Ok(true) } else { Err(e as i32) });
            serde_json::to_string(&free.map(|here| here && is_free(device)))
        }
    }
}
