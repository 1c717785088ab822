//! Records where and when a result was measured.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use nix::sys::stat::{major, minor};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Environment {
    pub(crate) kernel: String,
    pub(crate) file_system: String,
    pub(crate) device: String,
    pub(crate) processors: usize,
    /// The processor's model name.
    #[serde(default = "unknown")]
    pub(crate) cpu: String,
    pub(crate) commit: String,
    /// The day, in UTC.
    pub(crate) date: String,
}

impl std::fmt::Display for Environment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { kernel, file_system, device, processors, cpu, commit, date } = self;
        write!(
            f,
            "{date}, Linux {kernel}, {file_system} on {device}, {processors} processors ({cpu}), commit {commit}"
        )
    }
}

impl Environment {
    /// The environment of measurements in a directory.
    pub(crate) fn of(dir: &Path) -> anyhow::Result<Self> {
        let (file_system, device) = mount_of(dir)?;
        Ok(Self {
            kernel: std::fs::read_to_string("/proc/sys/kernel/osrelease")?.trim().to_owned(),
            file_system,
            device,
            processors: std::thread::available_parallelism()?.get(),
            cpu: cpu().unwrap_or_else(unknown),
            commit: commit(),
            date: output_of("date", &["-u", "+%F"]).unwrap_or_else(unknown),
        })
    }
}

fn cpu() -> Option<String> {
    let info = std::fs::read_to_string("/proc/cpuinfo").ok()?;
    let (_, model) = info.lines().find(|line| line.starts_with("model name"))?.split_once(':')?;
    Some(model.trim().to_owned())
}

/// The commit that this program was built from, if git can tell, and whether the tree had changes.
fn commit() -> String {
    let tree = env!("CARGO_MANIFEST_DIR");
    output_of("git", &["-C", tree, "describe", "--always", "--dirty", "--abbrev=12"]).unwrap_or_else(unknown)
}

/// Returns a program's standard output, if it runs and succeeds.
fn output_of(program: &str, args: &[&str]) -> Option<String> {
    let output = Command::new(program).args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn unknown() -> String {
    "unknown".to_owned()
}

/// The file system type and source of the mount that holds `dir` (see proc(5), mountinfo).
fn mount_of(dir: &Path) -> anyhow::Result<(String, String)> {
    let device = std::fs::metadata(dir)?.dev();
    let number = format!("{}:{}", major(device), minor(device));
    let table = std::fs::read_to_string("/proc/self/mountinfo")?;
    let mount = table.lines().find(|line| line.split(' ').nth(2) == Some(&number));
    let mut words = mount.and_then(|line| line.split_once(" - ")).map(|(_, rest)| rest.split(' '));
    let mut word = || words.as_mut().and_then(Iterator::next).map_or_else(unknown, str::to_owned);
    Ok((word(), word()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_environment_has_a_kernel_processors_and_a_date() {
        let environment = Environment::of(&std::env::temp_dir()).expect("Linux provides these details");
        assert!(!environment.kernel.is_empty() && environment.processors > 0, "{environment:?}");
        assert!(environment.date.starts_with("20"), "{environment:?}");
    }
}
