//! `crashcheck corrupt`: corrupts each file of a directory in turn, and reports whether the program notices.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use serde_json::json;

use super::server::ServerArgs;
use super::setup::{isolate, recover};
use crate::campaign::corruption::{self, controls::Contents, report::Report};
use crate::console::{Exit, Missing, Usage, bar, names, print, print_json, values};
use crate::escape;
use crate::explore::checker::{self, CheckerOptions, Serving};
use crate::explore::damage::{self, Damage, Kind};
use crate::explore::options::Options;
use crate::record::session;
use crate::sandbox::machine::Need;
use crate::sandbox::privileges::{self, Rights};
use crate::sandbox::server::ServerOptions;
use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace};
use crate::trace::recording::Recording;
use crate::trace::state_dir::StateDir;
use crate::trace::{file, location};
use crashcheck_core::image::Image;
use crashcheck_core::profile::{Profile, Unit};

pub(super) const CORRUPT_HELP: &str = "\
DIR is not modified: the read command runs in an in-memory copy at the same path. It must print all the data, in a \
fixed order, and exit with a code other than 0 if the program reports an error. A result is right if the output equals \
that for the intact directory, refused if the command fails, and SILENTLY WRONG if it succeeds with other output. A \
signal or sanitizer report is a crash, and a timeout is a hang. Findings are run again before they count. With \
--server, a server that exits has refused, one of whose processes dies of a signal has crashed, and one that never \
becomes ready hangs.
Exit codes: 0 every result is right or refused; 1 a result is silently wrong, a crash or a hang; 2 usage error; 3 the \
read command fails on the intact directory, is not deterministic, or does not print the data; 4 there is no file, the \
sweep did not finish, a result did not repeat, or the command could not have noticed the corruptions.";

/// The shell that runs a read command with a pipeline, if it is installed.
const BASH: &str = "/bin/bash";

#[derive(Args, Debug)]
pub(super) struct CorruptArgs {
    /// The directory with the program's intact files
    #[arg(long)]
    dir: PathBuf,
    /// The command that prints all the data; it runs in the directory
    #[arg(long, value_name = "COMMAND", required_unless_present = "into")]
    read: Option<String>,
    #[command(flatten)]
    serving: ServerArgs,
    /// Corrupt only this file or subdirectory, relative to DIR; may be repeated
    #[arg(long, value_name = "PATH")]
    file: Vec<String>,
    /// Use only these kinds of corruption
    #[arg(long, value_delimiter = ',', value_name = "KINDS")]
    kind: Vec<Kind>,
    /// Number of places in each file, for each kind of corruption
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u64).range(2..=10_000))]
    places: u64,
    /// Seed for the places
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run only this case, such as flip:4100.3:db
    #[arg(long, conflicts_with_all = ["file", "kind", "places", "seed"])]
    case: Option<Damage>,
    /// Instead of running the case, write its files to this new directory
    #[arg(long, value_name = "DIR", requires = "case")]
    into: Option<PathBuf>,
    /// Time limit for one read; a plain number is milliseconds
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = values::whole_millis)]
    read_limit: u64,
    /// Start no further case after this time, such as 90 or 10m
    #[arg(long, value_parser = values::seconds)]
    seconds: Option<Duration>,
    /// Maximum size of the data in the directory; a plain number is MiB
    #[arg(long, default_value = "1G", value_name = "SIZE", value_parser = values::mib_as_bytes)]
    limit: u64,
    /// Run commands as this unprivileged user, who also owns the files of each copy
    #[arg(long, value_name = "NAME", value_parser = Rights::of)]
    user: Option<Rights>,
    /// Number of worker processes; the default is one per CPU
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=256))]
    jobs: Option<u16>,
    /// Print a JSON summary as the last line
    #[arg(long)]
    json: bool,
    /// Do not show progress
    #[arg(long)]
    quiet: bool,
}

pub(super) fn corrupt(args: &CorruptArgs) -> anyhow::Result<Exit> {
    let Some(dir) = fs::canonicalize(&args.dir).ok().filter(|dir| dir.is_dir()) else {
        bail!(Usage(format!(
            "{} is not a directory: name the one with the program's files",
            args.dir.display()
        )));
    };
    if args.into.is_none() {
        location::allow(&dir)?;
    }
    recover(&dir)?;
    let mut intact = session::read_start(&dir, args.limit)?.recording;
    intact.origin.here = true;
    let planned = plan(args, &intact.trace.initial)?;
    if let (Some(into), Some(case)) = (&args.into, &args.case) {
        write_case(&intact, case, &dir, into)?;
        print(&format!("{}: {}\n", escape::path(into), escape::word(&case.to_string())))?;
        print_json(args.json, &json!({ "case": case.to_string(), "into": names::text(into.as_os_str()) }))?;
        return Ok(Exit::Pass);
    }
    let contents = Contents::new(&intact.trace.initial, &dir, args.file.is_empty() && args.case.is_none());
    let held = file::held(&intact)?;
    drop(intact);
    let all = || std::thread::available_parallelism().map_or(1, usize::from);
    let options = Options {
        jobs: args.jobs.map_or_else(all, usize::from),
        time: args.seconds,
        ..Options::new(held.path(), dir.clone(), read_options(args, &dir)?)
    };
    let stop = isolate(&dir, &[], Need::Sandbox)?;
    let bar = bar(planned.len() as u64);
    let swept = corruption::sweep(&options, &planned, &contents, &stop, &mut || bar.inc(1));
    bar.finish_and_clear();
    let (cases, controls) = swept?;
    let report = Report { cases, planned: planned.len(), seed: args.seed, controls };
    print(&report.text(&names::text(args.dir.as_os_str())))?;
    print_json(args.json, &report.json())?;
    Ok(report.verdict().into())
}

fn read_options(args: &CorruptArgs, dir: &Path) -> anyhow::Result<CheckerOptions> {
    let text = args.read.as_deref().filter(|text| !text.trim().is_empty());
    let text = text.ok_or_else(|| Usage("--read needs a command that prints the data".into()))?;
    let mut words =
        checker::command(text, &names::text(args.dir.as_os_str()), dir, &std::env::current_dir()?);
    // Without pipefail, `dump | sort` would turn a refusal into a silently wrong result.
    if text.contains('|') && Path::new(BASH).exists() {
        words.splice(..1, [BASH, "-o", "pipefail"].map(str::to_owned));
    }
    let server =
        args.serving.options(args.user)?.map(|server| ServerOptions { logs_crashes: true, ..server });
    Ok(CheckerOptions {
        command: privileges::confined(args.user, &words),
        limit_millis: args.read_limit,
        user: args.user,
        server: server.map(Serving::new).transpose()?,
        ..CheckerOptions::default()
    })
}

/// The cases to run. Files take turns, so that a sweep that is cut short has reached as many as possible.
fn plan(args: &CorruptArgs, intact: &Image) -> anyhow::Result<Vec<Damage>> {
    let dir = args.dir.display();
    if let Some(case) = &args.case {
        ensure!(
            intact.files.get(&case.path).is_some_and(|content| case.fits(content)),
            Usage(format!(
                "{case} names no place in a file of {dir}: copy a case from a sweep of that directory"
            ))
        );
        return Ok(vec![case.clone()]);
    }
    let is_within =
        |path: &str, chosen: &str| Path::new(".").join(path).starts_with(Path::new(".").join(chosen));
    if let Some(chosen) =
        args.file.iter().find(|chosen| !intact.files.keys().any(|path| is_within(path, chosen)))
    {
        bail!(Usage(format!("--file {chosen} matches no file: give a path relative to {dir}")));
    }
    let mut turns = Vec::new();
    for (path, content) in &intact.files {
        if args.file.is_empty() || args.file.iter().any(|chosen| is_within(path, chosen)) {
            let all = damage::plan(path, content, args.places, args.seed).into_iter();
            turns.extend(
                all.filter(|damage| args.kind.is_empty() || args.kind.contains(&damage.kind)).enumerate(),
            );
        }
    }
    ensure!(
        !turns.is_empty(),
        Missing(format!("there is nothing to corrupt in {dir}: let the program write its data there first"))
    );
    turns.sort();
    Ok(turns.into_iter().map(|(_, damage)| damage).collect())
}

/// Writes a copy of `dir` with one corruption to the new directory `into`.
fn write_case(intact: &Recording, case: &Damage, dir: &Path, into: &Path) -> anyhow::Result<()> {
    let shown = || into.display().to_string();
    let parent = fs::canonicalize(Path::new(".").join(into.parent().unwrap_or(into))).with_context(shown)?;
    ensure!(!parent.starts_with(dir), Usage(format!("--into {}: name a place outside --dir", shown())));
    let micro = MicroTrace::new(&intact.trace, Profile::PosixStrict, Unit::Block);
    super::setup::new_dir(into, || {
        StateDir::new(into, intact)?.show(&CrashPoint::at(&micro, 0).state(&Loss::default()))?;
        Ok(case.apply(into)?)
    })
}
