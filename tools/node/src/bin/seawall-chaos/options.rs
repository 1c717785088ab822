//! The options of a run, and the command that replays it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, ensure};
use clap::ValueEnum;

use crate::bugs::Bug;
use crate::faults::Fault;

#[derive(Clone, clap::Args)]
pub struct Options {
    /// How long to inject faults. The run continues until each fault has had its turn
    #[arg(long, default_value_t = 60)]
    pub seconds: u64,
    /// Decides the faults, their targets and the requests, but not their timing
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// The number of nodes: 3 or 5
    #[arg(long, default_value_t = 3)]
    pub nodes: usize,
    /// The faults to inject, separated by commas [default: all that apply]
    #[arg(long, value_delimiter = ',')]
    pub faults: Vec<Fault>,
    /// Where to write the report [default: chaos-SEED.html]
    #[arg(long)]
    pub out: Option<PathBuf>,
    /// The seawall-node program [default: the one next to this program]
    #[arg(long, conflicts_with_all = ["etcd", "bug"])]
    pub build: Option<PathBuf>,
    /// Another build of seawall-node, for the rolling upgrade and rollback
    #[arg(long, conflicts_with_all = ["etcd", "bug"])]
    pub other_build: Option<PathBuf>,
    /// The crashcheck program, which simulates the power supplies and disks
    #[arg(long, env = "CRASHCHECK", default_value = "crashcheck")]
    pub crashcheck: PathBuf,
    /// Test this etcd program instead of seawall-node
    #[arg(long)]
    pub etcd: Option<PathBuf>,
    /// Pass --unsafe-no-fsync to etcd. The run should fail
    #[arg(long, requires = "etcd")]
    pub unsafe_no_fsync: bool,
    /// Inject a bug into every node. The run should fail. Without --faults, selects the fault that exposes it
    #[arg(long, conflicts_with = "etcd")]
    pub bug: Option<Bug>,
    /// Whether the nodes run under the adapter's supervisor. It came with `found`, after release ea81978.
    #[arg(skip)]
    pub has_supervisor: bool,
    /// Whether all builds have `--intent auto`, which every start then uses.
    #[arg(skip)]
    pub has_auto: bool,
}

impl Options {
    /// Checks the options, fills in the defaults and makes the paths absolute.
    pub fn resolve(mut self) -> anyhow::Result<Self> {
        ensure!(matches!(self.nodes, 3 | 5), "--nodes must be 3 or 5");
        self.crashcheck = find_program(&self.crashcheck, "--crashcheck")?;
        self.etcd = self.etcd.map(|path| find_program(&path, "--etcd")).transpose()?;
        self.other_build = self.other_build.map(|path| find_program(&path, "--other-build")).transpose()?;
        if self.etcd.is_none() && self.bug.is_none() {
            let build = self.build.unwrap_or(env::current_exe()?.with_file_name("seawall-node"));
            self.build = Some(find_program(&build, "--build")?);
        }
        self.has_supervisor = match &self.build {
            Some(build) => {
                let help = Command::new(build).args(["found", "--help"]).output();
                help.with_context(|| format!("cannot run {}", build.display()))?.status.success()
            }
            None => self.bug.is_some(),
        };
        let accepts_auto = |build: &PathBuf| {
            let help = Command::new(build).args(["serve", "--help"]).output();
            help.is_ok_and(|help| String::from_utf8_lossy(&help.stdout).contains("--intent auto"))
        };
        self.has_auto =
            self.build.as_ref().is_some_and(accepts_auto) && self.other_build.iter().all(accepts_auto);
        if let (Some(one), Some(other)) = (&self.build, &self.other_build) {
            ensure!(fs::read(one)? != fs::read(other)?, "--other-build must differ from {}", one.display());
        }
        let out =
            std::path::absolute(self.out.unwrap_or_else(|| format!("chaos-{}.html", self.seed).into()))?;
        fs::write(&out, "").with_context(|| format!("cannot write {}: change --out", out.display()))?;
        self.out = Some(out);
        if self.faults.is_empty() {
            let all = Fault::value_variants().iter().copied().filter(|fault| self.obstacle(*fault).is_none());
            self.faults = self.bug.map_or_else(|| all.collect(), |bug| vec![bug.exposed_by()]);
        }
        self.faults.sort_unstable();
        self.faults.dedup();
        for &fault in &self.faults {
            if let Some(obstacle) = self.obstacle(fault) {
                anyhow::bail!("the fault {} {obstacle}", name(&fault));
            }
        }
        Ok(self)
    }

    /// Why a fault cannot be part of this run.
    pub fn obstacle(&self, fault: Fault) -> Option<&'static str> {
        if self.etcd.is_some() && !fault.applies_to_etcd() {
            Some("does not apply to etcd")
        } else if fault.needs_supervisor() && !self.has_supervisor {
            Some("needs a build that has `found`")
        } else if matches!(fault, Fault::RevertedVolume | Fault::ClonedMachine) && !self.has_auto {
            Some("needs builds that have `--intent auto`")
        } else if fault == Fault::Disaster && self.bug.is_some() {
            Some("cannot be combined with --bug")
        } else {
            (fault == Fault::Upgrade && self.other_build.is_none()).then_some("needs --other-build")
        }
    }

    /// What is being tested, in words.
    pub fn system(&self) -> String {
        match (&self.etcd, self.bug) {
            (Some(_), _) if self.unsafe_no_fsync => "etcd --unsafe-no-fsync".into(),
            (Some(_), _) => "etcd".into(),
            (None, Some(bug)) => format!("seawall-node with the bug {}", name(&bug)),
            (None, None) => "seawall-node".into(),
        }
    }
}

/// The name of a value on the command line.
pub fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

/// This process's command line, quoted for a shell. It determines the run.
pub fn replay_command() -> String {
    let words = env::args_os().map(|word| quote(&word.to_string_lossy()));
    let crashcheck = env::var("CRASHCHECK").ok().map(|path| format!("CRASHCHECK={}", quote(&path)));
    crashcheck.into_iter().chain(words).collect::<Vec<_>>().join(" ")
}

fn quote(word: &str) -> String {
    let is_plain =
        !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_/.,=".contains(c));
    if is_plain { word.into() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

fn find_program(path: &Path, flag: &str) -> anyhow::Result<PathBuf> {
    let candidates = match env::var_os("PATH") {
        Some(dirs) if path.components().count() == 1 => {
            env::split_paths(&dirs).map(|dir| dir.join(path)).collect()
        }
        _ => vec![path.to_owned()],
    };
    let found = candidates.into_iter().find(|candidate| candidate.is_file());
    let found = found
        .with_context(|| format!("cannot find the program {}: pass its path to {flag}", path.display()))?;
    Ok(std::path::absolute(found)?)
}
