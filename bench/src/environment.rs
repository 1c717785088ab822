//! Records where and when a result was measured.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use nix::sys::stat::{major, minor};
use serde::{Deserialize, Serialize};

/// A machine, a volume, a build and a day.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Environment {
    /// The kernel's release.
    pub kernel: String,
    /// The file system's type.
    pub file_system: String,
    /// Whether the file system has a journal, if that is known. A journal makes a sync that allocates blocks much slower.
    pub journal: Option<bool>,
    /// The source of the mount.
    pub device: String,
    /// The directory, if the run has measured in another one with the same kind of file system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    /// The number of processors.
    pub processors: usize,
    /// The processor's model name.
    pub cpu: String,
    /// The commit of the source tree.
    pub commit: String,
    /// The day, in UTC.
    pub date: String,
}

impl std::fmt::Display for Environment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { kernel, device, processors, cpu, commit, date, .. } = self;
        let journaled = if self.journal == Some(true) { "journaled " } else { "" };
        let device = if device.starts_with("/dev/loop") { "a loop device" } else { device };
        write!(f, "{date}, Linux {kernel}, {journaled}{} on {device}, ", self.volume())?;
        write!(f, "{processors} processors ({cpu}), commit {commit}")
    }
}

impl Environment {
    /// The environment of measurements in a directory.
    pub fn of(dir: &Path) -> anyhow::Result<Self> {
        let (file_system, device) = mount_of(dir)?;
        Ok(Self {
            kernel: std::fs::read_to_string("/proc/sys/kernel/osrelease")?.trim().to_owned(),
            journal: journal(&file_system, dir),
            file_system,
            device,
            directory: None,
            processors: std::thread::available_parallelism()?.get(),
            cpu: cpu().unwrap_or_else(unknown),
            commit: commit(),
            date: output_of("date", &["-u", "+%F"]).unwrap_or_else(unknown),
        })
    }

    /// The volume's name in tables.
    #[must_use]
    pub fn volume(&self) -> String {
        let journal = if self.journal == Some(false) { " without a journal" } else { "" };
        let directory = self.directory.as_ref().map(|dir| format!(" in {dir}")).unwrap_or_default();
        format!("{}{journal}{directory}", self.file_system)
    }
}

/// xfs always has a journal. ext4 reports the id of its journal's thread, or `<none>`.
fn journal(file_system: &str, dir: &Path) -> Option<bool> {
    if file_system == "xfs" {
        return Some(true);
    }
    let device = dir.metadata().ok()?.dev();
    let block = std::fs::read_link(format!("/sys/dev/block/{}:{}", major(device), minor(device))).ok()?;
    let task = Path::new("/sys/fs/ext4").join(block.file_name()?).join("journal_task");
    Some(std::fs::read_to_string(task).ok()?.trim() != "<none>")
}

fn cpu() -> Option<String> {
    let info = std::fs::read_to_string("/proc/cpuinfo").ok()?;
    let (_, model) = info.lines().find(|line| line.starts_with("model name"))?.split_once(':')?;
    Some(model.trim().to_owned())
}

/// The commit that this program was built from, if git can tell, and whether the tree had changes.
fn commit() -> String {
    let tree = env!("CARGO_MANIFEST_DIR");
    let git = |command: &str| {
        output_of("git", &["-C", tree].into_iter().chain(command.split(' ')).collect::<Vec<_>>())
    };
    // A run rewrites the stored results and the pages that show them, which does not change the program.
    let changes = git("status --porcelain --untracked-files=no -- :/ :!results :!/docs :!/README.md");
    let suffix = if changes.is_some_and(|changes| !changes.is_empty()) { "-dirty" } else { "" };
    git("describe --always --abbrev=12").map_or_else(unknown, |commit| commit + suffix)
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
