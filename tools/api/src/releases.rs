//! The released commits, from `tools/releases.txt`, and the directories of their frozen files.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use clap::ValueEnum;

use crate::{Part, read};

/// The Rust example of a release's front page. Every release has it, as a target of this package.
const FRONT_PAGE: &str = "front_page.rs";

#[derive(Debug)]
pub(crate) struct Release {
    /// The first seven digits of the commit.
    pub(crate) name: String,
    pub(crate) dir: PathBuf,
}

/// The releases, oldest first. Fails if one of them lacks frozen files.
pub(crate) fn all(tools: &Path) -> Result<Vec<Release>> {
    let list = read(&tools.join("releases.txt"))?;
    let manifest = read(&tools.join("api/Cargo.toml"))?;
    let commits: Vec<&str> =
        list.lines().filter_map(|line| line.split('#').next()?.split_whitespace().next()).collect();
    ensure!(!commits.is_empty(), "tools/releases.txt lists no release");
    let mut releases = Vec::new();
    for commit in &commits {
        let is_hash = commit.len() == 40 && commit.bytes().all(|byte| byte.is_ascii_hexdigit());
        ensure!(is_hash, "tools/releases.txt: {commit} is not a full commit hash");
        let name = commit[..7].to_owned();
        let dir = tools.join("api/released").join(&name);
        let parts = if Some(commit) == commits.last() { Part::value_variants() } else { &[] };
        for file in parts.iter().map(|part| part.file()).chain([FRONT_PAGE]) {
            ensure!(
                dir.join(file).metadata().is_ok_and(|file| file.len() > 0),
                "release {name} has no frozen {file} in {}: see tools/api/README.md",
                dir.display()
            );
        }
        let example = format!("released/{name}/{FRONT_PAGE}");
        ensure!(manifest.contains(&example), "add {example} to the examples in tools/api/Cargo.toml");
        releases.push(Release { name, dir });
    }
    Ok(releases)
}

#[cfg(test)]
mod tests {
    use std::fs;

    #[test]
    fn a_listed_release_needs_frozen_files() {
        let tools = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = tools.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let error = || super::all(tools.path()).unwrap_err().to_string();
        write("api/Cargo.toml", "released/aaaaaaa/front_page.rs released/bbbbbbb/front_page.rs");
        write("releases.txt", "# none yet\n");
        assert!(error().contains("lists no release"));
        write("releases.txt", "v0.1.0\n");
        assert!(error().contains("not a full commit hash"));
        write("releases.txt", &format!("# both\n{} # first\n{}\n", "a".repeat(40), "b".repeat(40)));
        assert!(error().contains("aaaaaaa has no frozen front_page.rs"));
        write("api/released/aaaaaaa/front_page.rs", "text");
        for file in [
            "exhaustive.txt",
            "packages.txt",
            "flags.txt",
            "separate-flags.txt",
            "metrics.txt",
            "runs.txt",
            "front_page.rs",
        ] {
            assert!(error().contains(&format!("bbbbbbb has no frozen {file}")), "{}", error());
            write(&format!("api/released/bbbbbbb/{file}"), "text");
        }
        assert_eq!(super::all(tools.path()).unwrap().len(), 2);
    }
}
