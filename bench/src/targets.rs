//! `seawall-bench targets`: measures every performance target and reports which are met.
//!
//! A run consists of parts. Each part measures its engines in interleaved rounds and keeps the figures of every round
//! (`data`), from which the verdicts (`verdicts`) and the detailed tables (`tables`) are computed.

mod clusters;
pub(crate) mod data;
mod idle;
pub(crate) mod new_store;
mod reads;
mod setup;
mod steady;
pub(crate) mod summary;
pub(crate) mod tables;
pub(crate) mod verdicts;

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, ensure};
use clap::ValueEnum;

use crate::environment::Environment;
use data::{Measured, Part, Run};
use setup::{Effort, Setup};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// An earlier build of seawall-bench, to check the steady state for regressions.
    #[arg(long, value_name = "EXECUTABLE")]
    earlier: Option<PathBuf>,
    /// The commit of that build, to record with the results.
    #[arg(long, value_name = "COMMIT", requires = "earlier")]
    earlier_commit: Option<String>,
    /// Save the results in this directory, one file for each part. Parts that are not run keep their files.
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
    /// Measure nothing, and print the results that `--keep` saved in this directory.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["earlier", "keep", "parts", "rounds", "seconds"])]
    from: Option<PathBuf>,
    /// Parts to run, separated by commas [default: all].
    #[arg(long, value_delimiter = ',')]
    parts: Vec<Part>,
    #[command(flatten)]
    effort: Effort,
    /// Also print the figures of every engine.
    #[arg(long)]
    details: bool,
}

impl Args {
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        let run = match &self.from {
            Some(from) => Run::read(from)?,
            None => self.measure(dir)?,
        };
        ensure!(!run.0.is_empty(), "there are no results; `targets --keep DIR` saves them");
        let mut out = io::stdout().lock();
        writeln!(out, "{}\n", tables::conditions(&run))?;
        if self.details {
            for (_, table) in tables::details(&run) {
                writeln!(out, "{table}\n")?;
            }
        }
        Ok(writeln!(out, "{}", tables::targets(&run))?)
    }

    fn measure(&self, dir: &Path) -> anyhow::Result<Run> {
        let parts = self.parts()?;
        let mut run = Run::default();
        if let Some(keep) = &self.keep {
            std::fs::create_dir_all(keep).with_context(|| format!("creating {}", keep.display()))?;
            run = Run::read(keep)?;
        }
        // Child processes run in another directory, so the path must be absolute.
        let find =
            |path: &PathBuf| path.canonicalize().with_context(|| format!("finding {}", path.display()));
        let earlier = self.earlier.as_ref().map(find).transpose()?;
        let environment = Environment::of(dir)?;
        // Build everything first, so that no compiler runs between two parts.
        let has_peers = parts.iter().any(|part| ![Part::Idle, Part::Earlier, Part::Cluster].contains(part));
        let setup = Setup::new(dir, self.effort, has_peers.then_some(&[]), earlier)?;
        let cluster =
            parts.contains(&Part::Cluster).then(|| crate::child::build("cluster", &[])).transpose()?;
        for part in parts {
            let begun = Instant::now();
            let mut measured = Measured::new(environment.clone(), self.effort.seconds);
            match part {
                Part::NewStore => new_store::defaults(&setup, &mut measured)?,
                Part::Compression => {
                    new_store::json(&setup, &mut measured)?;
                    steady::incompressible(&setup, &mut measured)?;
                }
                Part::Idle => idle::measure(&setup, &mut measured)?,
                Part::Reads => reads::mapped(&setup, &mut measured)?,
                Part::Steady => steady::peers(&setup, &mut measured)?,
                Part::Cluster => {
                    clusters::measure(&setup, cluster.as_ref().expect("it was built"), &mut measured)?
                }
                Part::Earlier => {
                    steady::earlier(&setup, &mut measured)?;
                    reads::earlier(&setup, &mut measured)?;
                    measured.notes.extend(
                        self.earlier_commit.iter().map(|c| format!("The earlier build is commit {c}.")),
                    );
                }
            }
            eprintln!("{part} took {} s", begun.elapsed().as_secs());
            if let Some(keep) = &self.keep {
                measured.write(keep, part)?;
            }
            run.0.insert(part, measured);
        }
        Ok(run)
    }

    fn parts(&self) -> anyhow::Result<Vec<Part>> {
        let can_run = |part: &Part| *part != Part::Earlier || self.earlier.is_some();
        ensure!(self.parts.iter().all(can_run), "the part `earlier` needs --earlier");
        let all = if self.parts.is_empty() { Part::value_variants() } else { &self.parts };
        Ok(all.iter().copied().filter(can_run).collect())
    }
}
