//! Pauses a process with the cgroup v2 freezer. `SIGSTOP` would have no effect, because crashcheck traces the process.
//!
//! The cgroup is a child of this process's own, and exists only during a pause.

use std::path::PathBuf;
use std::{fs, io, process};

use anyhow::Context;

pub struct Freezer {
    /// The cgroup in which the servers normally run.
    pub home: PathBuf,
    pub frozen: PathBuf,
}

impl Freezer {
    pub fn new() -> anyhow::Result<Self> {
        let (mounts, groups) =
            (fs::read_to_string("/proc/self/mounts")?, fs::read_to_string("/proc/self/cgroup")?);
        let mut mounts = mounts.lines().map(|line| line.split(' ').collect::<Vec<_>>());
        let mount = mounts.find(|fields| fields.get(2) == Some(&"cgroup2"));
        let own = groups.lines().find_map(|line| line.strip_prefix("0::"));
        let (mount, own) = mount.zip(own).context("the fault pause needs cgroup v2")?;
        let home = PathBuf::from(format!("{}{own}", mount[1]));
        Ok(Self { frozen: home.join(format!("seawall-chaos-{}", process::id())), home })
    }

    /// Creates the cgroup. A process that is moved into it stops.
    pub fn freeze(&self) -> anyhow::Result<()> {
        let frozen =
            fs::create_dir_all(&self.frozen).and_then(|()| fs::write(self.frozen.join("cgroup.freeze"), "1"));
        frozen.with_context(|| format!("the fault pause cannot use the cgroup {}", self.frozen.display()))
    }

    pub fn thaw(&self) -> io::Result<()> {
        fs::write(self.frozen.join("cgroup.freeze"), "0")
    }

    /// Has no effect while a process that could not be moved out is still exiting. Dropping the freezer tries again.
    pub fn remove(&self) {
        drop(fs::remove_dir(&self.frozen));
    }
}

impl Drop for Freezer {
    fn drop(&mut self) {
        self.remove();
    }
}
