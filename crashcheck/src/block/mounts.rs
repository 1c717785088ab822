//! The per-thread mount namespaces of block mode.
//!
//! Their mounts are invisible outside. When the last process exits, by any signal, the kernel unmounts everything and
//! releases the autoclear loop devices. All files live in a private tmpfs, so the only thing left is the empty
//! [`ROOT`].

use std::fs;
use std::marker::PhantomData;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context;
pub use crashcheck_console::Missing;
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use rustix::fs::OFlags;

use crate::sandbox::namespaces::make_private;

/// The mount point of the private tmpfs in each namespace.
pub const ROOT: &str = "/run/crashcheck";

/// Where the recording device is.
pub const DEVICE: &str = "/run/crashcheck/device";

/// Where the file system under test is mounted, while it is recorded and in each crash state.
pub const MOUNTED: &str = "/run/crashcheck/mnt";

/// How long an unmount is tried again while something still uses the mount.
pub const PATIENCE: Duration = Duration::from_secs(2);

/// A thread's private mounts. Made by [`within`] alone, and not sent to another thread.
#[derive(Debug)]
pub struct Mounts(PhantomData<*const ()>);

/// Runs `work` on `jobs` threads at once, each as in [`within`].
///
/// # Errors
/// As [`within`].
///
/// # Panics
/// If `work` does.
pub fn within_each(jobs: usize, work: impl Fn(&Mounts) -> anyhow::Result<()> + Sync) -> anyhow::Result<()> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..jobs).map(|_| scope.spawn(|| within(&work))).collect();
        let ends = threads.into_iter().map(|thread| thread.join().expect("the work does not panic"));
        ends.collect::<Vec<_>>().into_iter().collect()
    })
}

/// Runs `work` with new private mounts, on a thread of its own, and unmounts all of them.
///
/// # Errors
/// [`Missing`] without root or without a kernel that has what is needed, and whatever `work` returns.
///
/// # Panics
/// If `work` does.
pub fn within<T: Send>(work: impl FnOnce(&Mounts) -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
    std::thread::scope(|scope| {
        let inside = scope.spawn(|| {
            let mounts = Mounts::enter()?;
            let done = work(&mounts);
            let left = mounts.leave();
            done.and_then(|done| left.map(|()| done))
        });
        inside.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

const PRIVILEGED: &str = "start a container with `docker run --privileged` or `sudo podman run --privileged`";

/// Why block mode cannot run here, if so.
#[must_use]
pub fn missing() -> Option<Missing> {
    if !rustix::process::geteuid().is_root() {
        return Some(Missing(format!(
            "block mode needs root, to mount file systems; run it with sudo, or {PRIVILEGED}"
        )));
    }
    [("/dev/fuse", "fuse"), ("/dev/loop-control", "loop")]
        .into_iter()
        .find(|(path, _)| !Path::new(path).exists())
        .map(|(path, module)| {
            Missing(format!("{path} is missing; load it with modprobe {module}, or {PRIVILEGED}"))
        })
}

impl Mounts {
    fn enter() -> anyhow::Result<Self> {
        if let Some(missing) = missing() {
            return Err(missing.into());
        }
        unshare(CloneFlags::CLONE_NEWNS)
            .map_err(|e| Missing(format!("cannot create a mount namespace: {e}; {PRIVILEGED}")))?;
        make_private()?;
        fs::create_dir_all(ROOT).with_context(|| format!("the directory {ROOT}"))?;
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        mount(Some("crashcheck"), ROOT, Some("tmpfs"), flags, Some("mode=0755,size=75%"))
            .with_context(|| format!("a tmpfs on {ROOT}"))?;
        for dir in [DEVICE, MOUNTED] {
            fs::create_dir(dir)?;
        }
        Ok(Self(PhantomData))
    }

    fn leave(self) -> anyhow::Result<()> {
        for path in [MOUNTED, DEVICE] {
            // Normally nothing is still mounted.
            while umount2(path, MntFlags::MNT_DETACH).is_ok() {}
        }
        umount2(ROOT, MntFlags::MNT_DETACH).context("the private tmpfs")
    }
}

/// The path of a file in the private tmpfs.
#[must_use]
pub fn file(name: &str) -> PathBuf {
    Path::new(ROOT).join(name)
}

/// Unmounts, retrying briefly while the mount is busy. Returns `false` if it had to be detached instead.
///
/// # Errors
/// If it was not mounted, or the kernel refuses.
pub fn unmount(path: &str) -> nix::Result<bool> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match umount2(path, MntFlags::empty()) {
            Err(Errno::EBUSY) if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(1)),
            Err(Errno::EBUSY) => return umount2(path, MntFlags::MNT_DETACH).map(|()| false),
            done => return done.map(|()| true),
        }
    }
}

/// Whether a device is unmounted in every namespace, waiting briefly for that. `umount` only sees its own namespace.
///
/// The test opens the device exclusively, and a child forked by another thread would hold it until its exec. So only a
/// single-threaded process may test a device that will be mounted again.
#[must_use]
pub fn is_free(device: &Path) -> bool {
    let deadline = Instant::now() + PATIENCE;
    // An exclusive open fails while the device is mounted.
    let mut alone = fs::File::options();
    alone.read(true).custom_flags(OFlags::EXCL.bits().cast_signed());
    loop {
        let is_free = alone.open(device).is_ok();
        if is_free || Instant::now() >= deadline {
            return is_free;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}
