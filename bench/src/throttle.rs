//! Limits the write bandwidth of child processes with a temporary blkio cgroup (cgroup v1).
//!
//! The cgroup is a child of this process's own, so limits that already apply stay in force. The kernel throttles the
//! I/O that a member submits itself, which includes the writeback in `fdatasync` but not background writeback.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use nix::sys::stat::{major, minor};

const HIERARCHY: &str = "/sys/fs/cgroup/blkio";

/// The cgroup. Dropping it removes it, so its members must have exited by then.
pub(crate) struct Throttle(PathBuf);

impl Throttle {
    /// Creates a cgroup that limits writes to the disk that holds `dir`.
    pub(crate) fn new(dir: &Path, bytes_per_second: u64) -> anyhow::Result<Self> {
        let cgroups = std::fs::read_to_string("/proc/self/cgroup")?;
        let own = blkio_cgroup(&cgroups).context("there is no blkio controller of cgroup v1")?;
        let rule = format!("{} {bytes_per_second}", disk_of(dir)?);
        let path = Path::new(HIERARCHY).join(own).join(format!("seawall-bench-{}", std::process::id()));
        std::fs::create_dir(&path).context("creating a blkio cgroup")?;
        let throttle = Self(path);
        throttle.set("blkio.throttle.write_bps_device", &rule)?;
        Ok(throttle)
    }

    /// Moves a process and all its threads into the cgroup.
    pub(crate) fn add(&self, process: u32) -> anyhow::Result<()> {
        self.set("cgroup.procs", &process.to_string())
    }

    fn set(&self, file: &str, value: &str) -> anyhow::Result<()> {
        std::fs::write(self.0.join(file), value).with_context(|| format!("writing {file}"))
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        if let Err(e) = std::fs::remove_dir(&self.0) {
            eprintln!("could not remove {}: {e}", self.0.display());
        }
    }
}

/// The relative path of the blkio cgroup in the text of `/proc/PID/cgroup`.
fn blkio_cgroup(cgroups: &str) -> Option<&str> {
    cgroups.lines().find_map(|line| Some(line.split_once(":blkio:")?.1.trim_start_matches('/')))
}

/// The `major:minor` of the whole disk, because a limit cannot be set on a partition.
fn disk_of(dir: &Path) -> anyhow::Result<String> {
    let device = dir.metadata()?.dev();
    let block = PathBuf::from(format!("/sys/dev/block/{}:{}", major(device), minor(device)));
    let number = block.join(if block.join("partition").exists() { "../dev" } else { "dev" });
    Ok(std::fs::read_to_string(number).context("the directory is not on a block device")?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cgroup_is_relative_to_the_hierarchy() {
        assert_eq!(blkio_cgroup("8:pids:/a\n7:blkio:/b/c\n0::/\n"), Some("b/c"));
        assert_eq!(blkio_cgroup("7:blkio:/\n"), Some(""));
        assert_eq!(blkio_cgroup("0::/user.slice\n"), None);
    }
}
