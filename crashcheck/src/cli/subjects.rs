//! `crashcheck subjects`: tests well-known libraries and prints a table of verdicts.
//!
//! All packages are installed before the first recording, so that installation does not count towards a row's time.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Args;

use crate::console::{Exit, bar, complain, print, print_json, values};
use crate::escape;
use crate::explain::report::Verdict;
use crate::sandbox::privileges::Rights;
use crate::subjects::provide::Places;
use crate::subjects::reach;
use crate::subjects::run;
use crate::subjects::table::{self, Expected, Row, Subject};
use crashcheck_core::profile::Profile;
use crashcheck_core::workload::listing;

pub(super) const HELP: &str = "\
A subject is a workload for a storage library, with a checker for the guarantees that the library documents, or else \
for keeping existing data. Pinned package versions from npm, PyPI and crates.io are installed into the cache.
Exit codes: 0 every verdict is as expected; 1 a verdict or a cause differs; 2 usage error; 3 the harness is broken; \
4 something was not measured, because an interpreter or package is missing or time ran out.";

/// This package's directory when it was built. It holds the defaults for `--from` and `--cache`.
const CHECKOUT: &str = env!("CARGO_MANIFEST_DIR");

/// The user that runs the subjects when root starts the command.
const NOBODY: &str = "nobody";

#[derive(Args, Debug)]
pub(super) struct SubjectsArgs {
    /// Test only this subject; may be repeated
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Test only the quick subset
    #[arg(long, conflicts_with = "only")]
    quick: bool,
    /// Test only the subjects that must pass, under every profile
    #[arg(long, conflicts_with = "generated")]
    controls: bool,
    /// Generate the workloads, for the subjects that have an adapter
    #[arg(long)]
    generated: bool,
    /// Time budget for exploring one subject, such as 15 or 2m
    #[arg(long, default_value = "15")]
    #[arg(value_parser = values::within(values::whole_seconds, 1..=u64::MAX, "more than 0"))]
    seconds: u64,
    /// Run the subjects as this user; the default for root is nobody
    #[arg(long, value_name = "NAME", value_parser = Rights::of)]
    user: Option<Rights>,
    /// Run the subjects as the current user, even if that is root
    #[arg(long, conflicts_with = "user")]
    own_rights: bool,
    /// The directory with subjects.json, the workloads and the checkers; the default is crashcheck/subjects in the
    /// checkout that this program was built from
    #[arg(long, value_name = "DIR")]
    from: Option<PathBuf>,
    /// Where packages, programs and recordings are kept; the default is target/subjects in that checkout
    #[arg(long, value_name = "DIR")]
    cache: Option<PathBuf>,
    /// Print a JSON summary as the last line
    #[arg(long)]
    json: bool,
}

/// The directories of `--from` and `--cache`. The defaults apply only where the checkout still exists.
fn directories(from: Option<&Path>, cache: Option<&Path>, checkout: &Path) -> anyhow::Result<[PathBuf; 2]> {
    ensure!(
        checkout.is_dir() || (from.is_some() && cache.is_some()),
        "the checkout that crashcheck was built from ({}) is not on this machine: give --from the directory \
         crashcheck/subjects of a checkout, and --cache a directory for packages and recordings",
        checkout.display()
    );
    let or_default =
        |given: Option<&Path>, default| given.map_or_else(|| checkout.join(default), Path::to_owned);
    Ok([or_default(from, "subjects"), or_default(cache, "../target/subjects")])
}

/// Prints the table.
pub(super) fn subjects(args: &SubjectsArgs) -> anyhow::Result<Exit> {
    let [from, cache] = directories(args.from.as_deref(), args.cache.as_deref(), CHECKOUT.as_ref())?;
    let file = from.join("subjects.json");
    let text = std::fs::read_to_string(&file).map_err(|e| {
        let next = "give --from the directory crashcheck/subjects of the repository";
        anyhow::anyhow!("{}: {e}; {next}", file.display())
    })?;
    let mut subjects = table::manifest(&text).with_context(|| file.display().to_string())?;
    let all = subjects.len();
    subjects.retain(|subject| !args.generated || !subject.adapter.is_empty());
    subjects.retain(|subject| !args.controls || subject.expected == Expected::Pass);
    if let Some(unknown) = args.only.iter().find(|name| subjects.iter().all(|s| s.name != **name)) {
        let names: Vec<&str> = subjects.iter().map(|subject| subject.name.as_str()).collect();
        let known = names.join(", ");
        complain(&escape::word(&format!("there is no subject {unknown}; there are {known}")))?;
        return Ok(Exit::Usage);
    }
    subjects.retain(|subject| args.only.is_empty() || args.only.contains(&subject.name));
    subjects.retain(|subject| !args.quick || subject.quick);
    if args.controls {
        let others = Profile::ALL.iter().filter(|profile| **profile != Profile::PosixStrict);
        for subject in &mut subjects {
            subject.passes_under = others.clone().map(|profile| profile.name().to_owned()).collect();
        }
    }
    if subjects.len() < all {
        print(&format!("{} of {all} subjects; `crashcheck subjects` runs all\n", subjects.len()))?;
    }
    std::fs::create_dir_all(&cache).with_context(|| cache.display().to_string())?;
    let places = Places { subjects: from.canonicalize()?, cache: cache.canonicalize()? };
    let rows = measure(&subjects.iter().flat_map(Subject::rows).collect::<Vec<_>>(), &places, args)?;
    for row in &rows {
        let Some(program) = &row.program else { continue };
        print(&format!("{} fails in: {}\n", escape::word(&row.subject), listing(program)))?;
    }
    print(&table::text(&rows))?;
    print_json(args.json, &table::machine(&rows))?;
    Ok(table::verdict(&rows).into())
}

fn measure(subjects: &[Subject], places: &Places, args: &SubjectsArgs) -> anyhow::Result<Vec<Row>> {
    let bar = bar(2 * subjects.len() as u64);
    let mut provided = Vec::new();
    for subject in subjects {
        bar.set_message(format!("providing {}", escape::word(&subject.name)));
        provided.push(places.provide(subject));
        bar.inc(1);
    }
    let user = if args.own_rights || args.user.is_some() || !nix::unistd::geteuid().is_root() {
        args.user
    } else {
        Some(Rights::of(NOBODY).context("choose another user with --user")?)
    };
    if let Some(user) = user {
        let program = std::env::current_exe()?;
        let mut needed: Vec<PathBuf> = program.parent().map(Path::to_owned).into_iter().collect();
        needed.extend(provided.iter().flatten().flat_map(|ready| ready.needed.clone()));
        let reached = reach::open_way(user, &needed).map_err(|e| format!("{e:#}"));
        provided.iter_mut().filter(|ready| ready.is_ok()).for_each(|ready| {
            *ready = reached.clone().and_then(|()| ready.clone());
        });
    }
    let mut rows = Vec::new();
    for (subject, ready) in subjects.iter().zip(provided) {
        bar.set_message(escape::word(&subject.name).into_owned());
        rows.push(match ready {
            Ok(ready) if args.generated => run::generated(&ready, args.seconds, user),
            Ok(ready) => run::run(&ready, args.seconds, user),
            Err(missing) => Row::without(subject, Verdict::NotMeasured, missing),
        });
        bar.inc(1);
    }
    bar.finish_and_clear();
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_the_checkout_both_directories_are_required() {
        let (given, gone) = (Some(Path::new("given")), Path::new("/no/such/checkout"));
        for (from, cache) in [(None, None), (given, None), (None, given)] {
            assert!(directories(from, cache, gone).unwrap_err().to_string().contains("give --from"));
            directories(from, cache, CHECKOUT.as_ref()).unwrap();
        }
        directories(given, given, gone).unwrap();
    }
}
