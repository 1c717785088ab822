//! Makes journaled ext4 and xfs volumes on loop devices.
//!
//! The images are fully written and use direct I/O, so the underlying file system neither allocates nor caches for them.
//! The mounts are in a namespace of this process and a mounted image is unlinked, so the kernel frees both when it is killed.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use nix::mount::{MsFlags, mount, umount};
use nix::sched::{CloneFlags, unshare};
use tempfile::TempDir;

use crate::child::output;

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum FileSystem {
    Ext4,
    Xfs,
}

/// A mounted volume. Dropping it removes it.
pub(crate) struct Volume(TempDir);

/// Fails unless this process can make volumes.
pub(crate) fn check_root() -> anyhow::Result<()> {
    let advice =
        "--volumes needs root, to set up loop devices; --on measures file systems that are already mounted";
    ensure!(nix::unistd::geteuid().is_root(), advice);
    Ok(())
}

impl Volume {
    /// Makes a volume whose image is in `dir`. Only this thread, and what it starts afterwards, sees the mount.
    pub(crate) fn make(dir: &Path, file_system: FileSystem, gib: u64) -> anyhow::Result<Self> {
        unshare(CloneFlags::CLONE_NEWNS).context("creating a mount namespace")?;
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
        let (image, point) = (tempfile::NamedTempFile::new_in(dir)?, tempfile::tempdir_in(dir)?);
        let zeros = ["if=/dev/zero", "bs=8M", &format!("count={}", gib * 128), "oflag=direct", "status=none"];
        output(Command::new("dd").args(zeros).arg(format!("of={}", image.path().display())))?;
        let device =
            output(Command::new("losetup").args(["--direct-io=on", "--show", "-f"]).arg(image.path()))?;
        let (mkfs, options): (_, &[_]) = match file_system {
            FileSystem::Ext4 => ("mkfs.ext4", &["-q", "-E", "nodiscard,assume_storage_prezeroed=1"]),
            FileSystem::Xfs => ("mkfs.xfs", &["-qK"]),
        };
        let mounted = output(Command::new(mkfs).args(options).arg(&device))
            .and_then(|_| output(Command::new("mount").arg(&device).arg(point.path())))
            .map(|_| Self(point));
        // A mounted device is detached when it is unmounted.
        output(Command::new("losetup").args(["-d", &device]))?;
        mounted
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        if let Err(e) = umount(self.path()) {
            eprintln!("could not unmount {}: {e}", self.path().display());
        }
    }
}
