//! One loop device, and the file systems that are mounted from it.
//!
//! I own the loop device. (M1) It is attached by mount(8), with autoclear, and held open for as long as it
//! is needed: it is gone with its last user, whatever ends that. (M2) Before each mount the device's bytes
//! are those of the state, and nothing of an earlier one is left in a cache. (M3) Each step that a state may hold
//! up has a limit. I do not know which states there are.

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
    /// What mount(8) said, or that it took too long.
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
        // A device that is in use still, though nobody should, keeps its own.
        let _ = fs::remove_file(&path);
        let image = base.store_at(&path)?;
        let on = Loop::mount(&path, fs, options, limit)?;
        let mounter = Mounter::new(mounts, limit);
        let mut made = Self { fs, options: options.to_owned(), image, on, mounter };
        made.unmount()?;
        Ok(made)
    }

    /// Whether a step was ended by its time: this presenter must be dropped then.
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
    /// If there is nobody to look.
    pub fn look(&mut self) -> anyhow::Result<Verdict> {
        let bounds = Bounds::of(self.image.metadata()?.len());
        let seen = self.mounter.ask(&Task::Look(bounds))?;
        Ok(seen.unwrap_or_else(|| Verdict::Unfinished(self.too_long("to read all files"))))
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

    /// Mounts a state on the mount point; the kernel's words if it refuses. Of a mount for reading alone the
    /// journal is replayed all the same.
    ///
    /// # Errors
    /// If the state cannot be written.
    pub fn mount(&mut self, state: &Disk, more: MsFlags) -> anyhow::Result<Result<(), String>> {
        state.store(&self.image).context("the state's bytes")?;
        if let Some(why) = self.fs.repair(&file(IMAGE), self.mounter.limit)? {
            return Ok(Err(why));
        }
        // What is cached of the device is that of another state.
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
    /// If the kernel says no.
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
