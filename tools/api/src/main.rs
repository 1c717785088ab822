//! The public face of the libraries, as listings that a review sees.
//!
//! I own the files of `listings/`, and one rule: a line of the last release's listing stays until the version says
//! that something breaks. What is public is said by rustdoc. I do not know that some new lines break users too: a
//! variant, a field, a trait's method (see `tools/api/semver`).

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use clap::Parser;

/// The libraries that promise an interface.
const LIBRARIES: &[&str] = &[
    "crashcheck_core",
    "seawall",
    "seawall_archive",
    "seawall_conformance",
    "seawall_format",
    "seawall_monitor",
    "seawall_openraft",
    "seawall_raft",
];

/// Holds the libraries against their listings, and against those of the last release. `tools/api/run` starts it.
#[derive(Parser)]
struct Cli {
    /// Write the listings anew
    #[arg(long)]
    update: bool,
    /// What counts as the last release [default: the highest tag v* that this commit comes from]
    #[arg(long, value_name = "REVISION")]
    against: Option<String>,
}

fn main() -> Result<()> {
    let cli = Cli::parse();
    let tags = git(&["tag", "--list", "v[0-9]*", "--merged", "HEAD", "--sort=-version:refname"])?;
    let release = cli.against.as_deref().or(tags.lines().next());
    let target = std::env::var_os("CARGO_TARGET_DIR").unwrap_or("target".into());
    let mut faults = Vec::new();
    for library in LIBRARIES {
        let now = listing(&Path::new(&target).join(format!("doc/{library}.json")))?;
        let file = format!("tools/api/listings/{library}.txt");
        if cli.update {
            fs::write(&file, &now).context(file.clone())?;
        }
        let kept = fs::read_to_string(&file).unwrap_or_default();
        if kept != now {
            faults.push(format!("{file} is not what is public: run `tools/api/run --update`"));
            faults.extend(only_in(&kept, &now).map(|line| format!("- {line}")));
            faults.extend(only_in(&now, &kept).map(|line| format!("+ {line}")));
        }
        if let Some(release) = release
            && !git(&["ls-tree", release, "--", &file])?.is_empty()
        {
            let released = git(&["show", &format!("{release}:{file}")])?;
            let told = |line| format!("gone since {release}; put it back, or raise the version: {line}");
            faults.extend(broken(&released, &now).into_iter().map(told));
        }
        println!("{library}: {} items", now.lines().count() - 1);
    }
    ensure!(faults.is_empty(), "{}", faults.join("\n"));
    match release {
        Some(release) => println!("nothing is gone since {release} that the version does not allow"),
        None => println!("no release is tagged: the listings alone were compared"),
    }
    Ok(())
}

/// The version, then a line for each item. Of the traits that the compiler implements, `Send` and `Sync` are listed.
fn listing(json: &Path) -> Result<String> {
    const UNLISTED: &[&str] =
        &["::Freeze for ", "Unpin for ", "UnwindSafe for ", "::StructuralPartialEq for "];
    let api = public_api::Builder::from_rustdoc_json(json).omit_blanket_impls(true).build();
    let api = api.with_context(|| format!("{}: is it of rustdoc 1.95?", json.display()))?;
    let mut seen = BTreeSet::new();
    let lines = api.items().map(|item| format!("{item}\n"));
    let lines =
        lines.filter(|line| !UNLISTED.iter().any(|word| line.contains(word)) && seen.insert(line.clone()));
    Ok(format!("{}\n{}", env!("CARGO_PKG_VERSION"), lines.collect::<String>()))
}

/// The items of one listing that another lacks.
fn only_in<'a>(listing: &'a str, other: &'a str) -> impl Iterator<Item = &'a str> {
    let other: BTreeSet<&str> = other.lines().collect();
    listing.lines().skip(1).filter(move |line| !other.contains(line))
}

/// What is gone although cargo takes the two versions for compatible.
fn broken<'a>(released: &'a str, now: &'a str) -> Vec<&'a str> {
    let series =
        |listing: &'a str| listing.lines().next()?.split('.').enumerate().find(|(_, part)| *part != "0");
    if series(released) == series(now) { only_in(released, now).collect() } else { Vec::new() }
}

fn git(words: &[&str]) -> Result<String> {
    let output = Command::new("git").args(words).stderr(Stdio::inherit()).output().context("git")?;
    ensure!(output.status.success(), "git {} failed", words.join(" "));
    Ok(String::from_utf8(output.stdout)?)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_name_goes_only_with_a_version_that_says_so() {
        for (released, now, gone) in [
            ("0.1.0\na\nb", "0.1.0\na", &["b"][..]),
            ("0.1.0\na\nb", "0.1.1\nb\nc", &["a"]),
            ("1.1.0\na", "1.2.0", &["a"]),
            ("0.1.0\na", "0.1.1\na\nb", &[]),
            ("0.1.0\na", "0.2.0", &[]),
            ("0.1.0\na", "1.1.0", &[]),
        ] {
            assert_eq!(super::broken(released, now), gone, "{released:?} to {now:?}");
        }
    }
}
