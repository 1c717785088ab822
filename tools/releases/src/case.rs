//! The files of a case, and one build's turn on all cases of a kind.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use seawall::Error;

use crate::Kind;

const EXPECTED: &str = "EXPECTED";
/// Separates the states that a crash may have left.
const OR: &str = "--- or ---\n";

/// The contents of files, by their relative paths.
pub type Files = BTreeMap<String, Vec<u8>>;

/// Reads all files below a directory.
pub fn load(dir: &Path) -> Result<Files> {
    let mut files = Files::new();
    for entry in fs::read_dir(dir).with_context(|| dir.display().to_string())? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.file_type()?.is_dir() {
            files.extend(
                load(&entry.path())?.into_iter().map(|(path, bytes)| (format!("{name}/{path}"), bytes)),
            );
        } else {
            files.insert(name, fs::read(entry.path())?);
        }
    }
    Ok(files)
}

/// Writes files below a directory.
pub fn save(dir: &Path, files: &Files) -> Result<()> {
    for (path, bytes) in files {
        let path = dir.join(path);
        fs::create_dir_all(path.parent().context("a file has a parent")?)?;
        fs::write(path, bytes)?;
    }
    Ok(())
}

/// A temporary copy of the files below a directory.
pub fn copy_of(dir: &Path) -> Result<tempfile::TempDir> {
    let copy = tempfile::tempdir()?;
    save(copy.path(), &load(dir)?)?;
    Ok(copy)
}

/// Records the states that the next reader may find.
pub fn expect(case: &Path, states: &[String]) -> Result<()> {
    Ok(fs::write(case.join(EXPECTED), states.join(OR))?)
}

/// Fails unless `found` is one of the recorded states.
pub fn check(case: &Path, found: &str) -> Result<()> {
    let expected = fs::read_to_string(case.join(EXPECTED))?;
    ensure!(expected.split(OR).any(|state| state == found), "found:\n{found}expected:\n{expected}");
    Ok(())
}

/// What became of the cases of a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// All of these were read whole and took writes.
    Read(usize),
    /// All of these were refused as too new, and no byte changed.
    Refused(usize),
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Read(cases) => write!(f, "read {cases}"),
            Self::Refused(cases) => write!(f, "refused {cases}"),
        }
    }
}

/// Takes a turn on each case in `dir`. Anything but the same [`Outcome`] for all of them is an error.
pub fn take_turns(kind: Kind, dir: &Path, seed: u64) -> Result<Outcome> {
    let mut cases = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    cases.sort();
    let (mut rng, mut refused) = (Rng::with_seed(seed), 0);
    for case in &cases {
        let before = load(case)?;
        let Err(error) = (kind.take_turn)(case, &mut rng.fork()) else { continue };
        match error.downcast_ref() {
            Some(Error::UnsupportedFeature { .. } | Error::UnsupportedVersion { .. }) => refused += 1,
            _ if crate::version::is_newer_archive(&error) => refused += 1,
            _ => return Err(error.context(case.display().to_string())),
        }
        ensure!(load(case)? == before, "{} was refused, but changed", case.display());
    }
    ensure!(!cases.is_empty(), "{} has no cases", dir.display());
    ensure!(refused == 0 || refused == cases.len(), "only {refused} of {} cases were refused", cases.len());
    Ok(if refused == 0 { Outcome::Read(cases.len()) } else { Outcome::Refused(refused) })
}
