//! Reads disk use and the kernel's write counters. The counters of a block device (Documentation/block/stat.rst) include all its users.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::sys::stat::{major, minor};

/// A device's counters; NaN if unavailable.
#[derive(Clone, Copy, Debug)]
pub struct Device {
    /// Bytes that were written.
    pub bytes: f64,
    /// Flushes of its cache. Syncs that come at once may share one.
    pub flushes: f64,
}

impl Device {
    /// Reads the counters of the device that holds `dir`.
    pub fn under(dir: &Path) -> io::Result<Self> {
        let device = dir.metadata()?.dev();
        let counts =
            std::fs::read_to_string(format!("/sys/dev/block/{}:{}/stat", major(device), minor(device)));
        let field = |n| counts.as_ref().ok()?.split_whitespace().nth(n)?.parse().ok();
        Ok(Self { bytes: field(6).unwrap_or(f64::NAN) * 512.0, flushes: field(15).unwrap_or(f64::NAN) })
    }

    /// Like [`Device::under`], after flushing the file system.
    pub fn synced(dir: &Path) -> io::Result<Self> {
        nix::unistd::syncfs(std::fs::File::open(dir)?)?;
        Self::under(dir)
    }
}

/// The bytes that the kernel has charged this process for writing (`write_bytes` in proc_pid_io(5)); NaN if unavailable.
#[must_use]
pub fn charged_bytes() -> f64 {
    let counters = std::fs::read_to_string("/proc/self/io").unwrap_or_default();
    counters.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse().ok()).unwrap_or(f64::NAN)
}

/// KiB of the blocks of a file, or of a directory and all in it. A file that is removed meanwhile counts as empty.
pub fn disk_kib(path: &Path) -> io::Result<u64> {
    let sum = || {
        let found = std::fs::symlink_metadata(path)?;
        let mut within = found.is_dir().then(|| std::fs::read_dir(path)).transpose()?.into_iter().flatten();
        within.try_fold(found.blocks() / 2, |sum, entry| Ok(sum + disk_kib(&entry?.path())?))
    };
    sum().or_else(|e: io::Error| if e.kind() == io::ErrorKind::NotFound { Ok(0) } else { Err(e) })
}
