//! Mounts crash states, one after another, from a loop device.
//!
//! The device is attached with autoclear and held open, so it disappears however the process ends. Before each mount
//! its image is updated and its cache dropped. Every step that a state could hang has a timeout.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use nix::errno::Errno;
use nix::mount::MsFlags;
use rustix::fs::{Advice, fadvise};

use crate::block::disk::Disk;
use crate::block::fs::{FileSystem, flags};
use crate::block::mounter::{Mounter, Task};
use crate::block::mounts::{MOUNTED, Mounts, file};
use crate::block::probe::Bounds;
use crate::block::tools::{run, tool};
use crate::block::verdict::Verdict;

/// The file that holds the state.
const IMAGE: &str = "state.img";

/// A loop device that is there until this is dropped.
#[derive(Debug)]
pub struct Loop {
    /// Its path.
    pub device: PathBuf,
    held: File,
}

impl Loop {
    /// Attaches a file and mounts it on the mount point.
    ///
    /// # Errors
    /// If mount(8) fails or times out.
    pub fn mount(image: &Path, fs: FileSystem, options: &str, limit: Duration) -> anyhow::Result<Self> {
        let mut command = Command::new(tool("mount", "mount")?);
        command.args(["-t", fs.name(), "-o", &format!("loop,{options}")]);
        run(command.arg(image).arg(MOUNTED), limit)?;
        // A line has the device, where it is mounted, and more.
        let mounts = fs::read_to_string("/proc/thread-self/mounts").context("what is mounted")?;
        let mounted = mounts.lines().find_map(|line| line.split_once(&format!(" {MOUNTED} ")));
        let device = PathBuf::from(mounted.context("nothing is mounted")?.0);
        let held = File::open(&device).with_context(|| device.display().to_string())?;
        Ok(Self { device, held })
    }
}

/// Mounts one state after another.
#[derive(Debug)]
pub struct Presenter {
    fs: FileSystem,
    options: String,
    image: File,
    on: Loop,
    mounter: Mounter,
}

impl Presenter {
    /// Attaches a device that first holds `base`, which must be mountable.
    ///
    /// # Errors
    /// If it cannot be attached and mounted within `limit`, which each later step has too.
    pub fn new(
        mounts: &Mounts,
        fs: FileSystem,
        options: &str,
        base: &Disk,
        limit: Duration,
    ) -> anyhow::Result<Self> {
        let path = file(IMAGE);
        // Unlink the old image, in case a stuck device still uses it.
        let _ = fs::remove_file(&path);
        let image = base.store_at(&path)?;
        let on = Loop::mount(&path, fs, options, limit)?;
        let mounter = Mounter::new(mounts, limit);
        let mut made = Self { fs, options: options.to_owned(), image, on, mounter };
        made.unmount()?;
        Ok(made)
    }

    /// Whether a step timed out. If so, this presenter must be dropped.
    #[must_use]
    pub fn was_late(&self) -> bool {
        self.mounter.late
    }

    fn too_long(&self, what: &str) -> String {
        format!("{what} took longer than {} s", self.mounter.limit.as_secs())
    }

    /// Whether everything in the mounted state can be read and a write goes through.
    ///
    /// # Errors
    /// If the helper process fails.
    pub fn look(&mut self) -> anyhow::Result<Verdict> {
        let bounds = Bounds::of(self.image.metadata()?.len());
        let seen = self.mounter.ask(&Task::Look(bounds))?;
        Ok(seen.unwrap_or_else(|| Verdict::Unfinished(self.too_long("to read all files"))))
    }

    /// The directories outside that a checker can change through the links of the mounted state, or `None` after a timeout.
    /// Fails if they cannot be protected.
    pub(super) fn linked_dirs(&mut self) -> anyhow::Result<Option<Vec<String>>> {
        let linked: Option<Result<Vec<String>, String>> = self.mounter.ask(&Task::FollowLinks)?;
        linked.transpose().map_err(anyhow::Error::msg)
    }

    /// What the device holds now that nothing is mounted.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn disk(&self) -> anyhow::Result<Disk> {
        Disk::read(&self.image).context("the device's bytes")
    }

    /// Makes the kernel forget what it knows of the device's file system.
    ///
    /// # Errors
    /// If it does not.
    pub fn forget(&self) -> anyhow::Result<()> {
        self.fs.forget(&self.on.device)
    }

    /// Mounts a state, or returns why the kernel refused it. Even a read-only mount replays the journal.
    ///
    /// # Errors
    /// If the state cannot be written.
    pub fn mount(&mut self, state: &Disk, more: MsFlags) -> anyhow::Result<Result<(), String>> {
        state.store(&self.image).context("the state's bytes")?;
        if let Some(why) = self.fs.repair(&file(IMAGE), self.mounter.limit)? {
            return Ok(Err(why));
        }
        // The device's cache still holds the previous state.
        fadvise(&self.on.held, 0, None, Advice::DontNeed)?;
        let (flags, data) = flags(&self.options);
        let (device, kind) = (self.on.device.clone(), self.fs.name().to_owned());
        match self.mounter.ask(&Task::Mount { device, kind, flags: (flags | more).bits(), data })? {
            Some(Err(number)) => match Errno::from_raw(number) {
                e @ (Errno::ENOMEM | Errno::EPERM | Errno::EMFILE | Errno::EBUSY) => {
                    Err(e).with_context(|| format!("mounting {}", self.on.device.display()))
                }
                e => Ok(Err(e.desc().to_owned())),
            },
            Some(Ok(())) => Ok(Ok(())),
            None => Ok(Err(self.too_long("to mount it"))),
        }
    }

    /// Unmounts the state, if there is one. `false` if something still uses it, and it was detached: this presenter must
    /// be dropped then.
    ///
    /// # Errors
    /// If a system call fails.
    pub fn unmount(&mut self) -> anyhow::Result<bool> {
        let free: Option<Result<bool, i32>> = self.mounter.ask(&Task::Unmount(self.on.device.clone()))?;
        let free = free.with_context(|| format!("unmounting a state: {}", self.too_long("it")))?;
        free.map_err(io::Error::from_raw_os_error).context("unmounting a state")
    }
}

impl Drop for Presenter {
    fn drop(&mut self) {
        let _ = self.forget();
    }
}
