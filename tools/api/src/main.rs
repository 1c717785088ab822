//! Checks that everything a release made public still works.
//!
//! Each [`Part`] of the public interface is described as a set of lines, and a release's lines are frozen in
//! `released/COMMIT/`. There is one rule: every frozen line must still hold. The check reads no git history, so it works
//! in a shallow clone.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::{Parser, ValueEnum};

use crate::libraries::{Items, Libraries};
use crate::programs::Programs;
use crate::releases::Release;

mod flags;
mod hidden;
mod libraries;
mod packages;
mod programs;
mod releases;
mod runs;

/// Differences from a release that were reviewed and accepted, as this program prints them.
const ACCEPTED: &str = "tools/api/accepted.txt";

/// Compares the public interface with the releases in tools/releases.txt. Start it with `tools/scripts/check-api`.
#[derive(Parser)]
struct Cli {
    /// Rewrite tools/api/listings
    #[arg(long)]
    update: bool,
    /// Write the files of a new release to this directory, which must hold a runs.txt with the commands to run
    #[arg(long, value_name = "DIR", conflicts_with = "update")]
    freeze: Option<PathBuf>,
    /// Only these parts
    #[arg(long, value_enum, value_delimiter = ',', default_value = "libraries,packages,flags,metrics,runs")]
    only: Vec<Part>,
    /// The programs whose flags are listed
    #[arg(long, value_delimiter = ',', default_value = programs::ALL)]
    programs: Vec<String>,
    /// Cargo's target directory, with rustdoc's JSON in doc/ and the programs in debug/
    #[arg(long, value_name = "DIR", default_value = "target")]
    target: PathBuf,
}

/// A part of the public interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Rust items, and the members of exhaustive types
    Libraries,
    /// Packages, their features and their targets
    Packages,
    /// Subcommands and flags
    Flags,
    /// Subcommands and flags of the programs in the separate workspaces, for `tools/scripts/check-separate-programs`
    SeparateFlags,
    /// Metric names
    Metrics,
    /// Exit codes, JSON keys, and the types and labels of metrics
    Runs,
}

impl Part {
    fn file(self) -> &'static str {
        match self {
            Self::Libraries => "exhaustive.txt",
            Self::Packages => "packages.txt",
            Self::Flags => "flags.txt",
            Self::SeparateFlags => "separate-flags.txt",
            Self::Metrics => "metrics.txt",
            Self::Runs => "runs.txt",
        }
    }
}

type Lines = BTreeSet<String>;

fn main() -> Result<()> {
    let cli = Cli::parse();
    let programs = Programs::new(&cli.target.join("debug"), &cli.programs)?;
    if let Some(dir) = &cli.freeze {
        return cli.only.iter().try_for_each(|part| freeze(*part, dir, &cli.target, &programs));
    }
    let releases = releases::all(Path::new("tools"))?;
    let (mut faults, mut differences) = (Vec::new(), Vec::new());
    for part in &cli.only {
        differences.extend(match part {
            Part::Libraries => {
                let documented = Libraries::read(&cli.target, Items::Documented)?;
                let all = Libraries::read(&cli.target, Items::All)?;
                faults = documented.compare_with_listings(Path::new("tools/api/listings"), cli.update)?;
                let newest = releases.last().context("tools/releases.txt lists no release")?;
                let mut found = compare(*part, &releases, |release, frozen| all.missing(release, frozen))?;
                found.extend(documented.new_exhaustive_types(&all, newest)?);
                found
            }
            Part::Packages => {
                compare(*part, &releases, |_, frozen| Ok(missing(frozen, &packages::lines()?)))?
            }
            Part::Flags | Part::SeparateFlags => {
                compare(*part, &releases, |_, frozen| flags::missing(&programs, frozen))?
            }
            Part::Metrics => compare(*part, &releases, |_, frozen| Ok(missing(frozen, &metrics())))?,
            Part::Runs => compare(*part, &releases, |_, frozen| runs::missing(&programs, frozen))?,
        });
    }
    let accepted = read(Path::new(ACCEPTED))?;
    let accepted: Vec<&str> = entries(&accepted).collect();
    differences.retain(|line| !accepted.contains(&line.as_str()));
    if !differences.is_empty() {
        faults.push(format!("These changes break a release. Undo them, or justify each in {ACCEPTED}:"));
        faults.extend(differences);
    }
    ensure!(faults.is_empty(), "{}", faults.join("\n"));
    let names: Vec<&str> = releases.iter().map(|Release { name, .. }| name.as_str()).collect();
    println!("compatible with {}, apart from {ACCEPTED}", names.join(" and "));
    Ok(())
}

/// The differences from each release that has a frozen file for the part. The newest always has one.
fn compare(
    part: Part,
    releases: &[Release],
    missing: impl Fn(&Release, &str) -> Result<Vec<String>>,
) -> Result<Vec<String>> {
    let mut differences = Vec::new();
    for release in releases.iter().filter(|release| release.dir.join(part.file()).exists()) {
        let found = missing(release, &read(&release.dir.join(part.file()))?)?;
        println!("{part:?} of {}: {} differences", release.name, found.len());
        differences.extend(found.iter().map(|line| format!("{} {line}", release.name)));
    }
    Ok(differences)
}

fn freeze(part: Part, dir: &Path, target: &Path, programs: &Programs) -> Result<()> {
    let file = dir.join(part.file());
    let text = match part {
        Part::Libraries => {
            let libraries = Libraries::read(target, Items::Documented)?;
            fs::create_dir_all(dir.join("listings"))?;
            libraries.compare_with_listings(&dir.join("listings"), true)?;
            text(&libraries.exhaustive)
        }
        Part::Packages => text(&packages::lines()?),
        Part::Flags | Part::SeparateFlags => text(&flags::lines(programs)?),
        Part::Metrics => text(&metrics()),
        Part::Runs => runs::freeze(programs, &read(&file)?)?,
    };
    fs::write(&file, text).with_context(|| file.display().to_string())
}

/// The monitor's tests check that its table has exactly the metrics that the engine emits.
fn metrics() -> Lines {
    seawall_monitor::METRICS.iter().map(|metric| format!("metric {}", metric.name)).collect()
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).with_context(|| path.display().to_string())
}

fn text(lines: &Lines) -> String {
    lines.iter().map(|line| format!("{line}\n")).collect()
}

/// The lines of a file that are neither empty nor comments.
fn entries(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| !line.is_empty() && !line.starts_with("# "))
}

/// A difference for each frozen line that no longer holds.
fn missing(frozen: &str, now: &Lines) -> Vec<String> {
    entries(frozen).filter(|line| !now.contains(*line)).map(|line| format!("had: {line}")).collect()
}
