//! Runs one generated program in its own directory, and compares what a crash left with what its syncs promised.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::Serialize;

use crate::block::mounts::MOUNTED;
use crate::calibrate::generated::SETUP;
use crate::calibrate::interpret::act;
use crate::calibrate::litmus::Act;
use crate::calibrate::model::in_the_end;
use crate::calibrate::outcome::{read, words};
use crashcheck_core::profile::Profile;

/// A program and its number.
pub(super) type Program = (usize, Vec<Act>);

/// An outcome that the profile forbids.
#[derive(Debug, Serialize)]
pub(super) struct ForbiddenOutcome {
    pub(super) program: usize,
    pub(super) calls: String,
    /// Whether something durable is gone.
    pub(super) forgotten: bool,
    pub(super) seen: String,
    /// The allowed outcome that is most like it.
    pub(super) nearest: String,
}

/// Where a program runs.
fn home(number: usize) -> PathBuf {
    Path::new(MOUNTED).join(number.to_string())
}

/// Performs calls in a program's directory.
pub(super) fn perform(number: usize, acts: &[Act]) -> anyhow::Result<()> {
    acts.iter().try_for_each(|one| act(&home(number), one)).with_context(|| format!("program {number}"))
}

/// Creates a program's directory and initial files.
pub(super) fn set_up(number: usize) -> anyhow::Result<()> {
    std::fs::create_dir(home(number))?;
    perform(number, SETUP)
}

/// Describes a program's directory in the mounted state, or why it cannot be read.
pub(super) fn observed(number: usize) -> String {
    read(&home(number)).map_or_else(|e| format!("{e:#}"), |image| words(&image))
}

/// Returns a finding if the profile forbids the observed outcome.
pub(super) fn judge((program, acts): &Program, seen: String, profile: Profile) -> Option<ForbiddenOutcome> {
    let allowed = Some(in_the_end(SETUP, acts, profile)).filter(|allowed| !allowed.contains(&seen))?;
    let lacks =
        |one: &str, other: &str| one.split(' ').filter(|word| other.split(' ').all(|it| it != *word)).count();
    let nearest = allowed.into_iter().min_by_key(|one| lacks(one, &seen) + lacks(&seen, one));
    Some(ForbiddenOutcome {
        program: *program,
        calls: acts
            .iter()
            .map(|one| format!("{one:?}"))
            .collect::<Vec<_>>()
            .join("; ")
            .replace("\"\"", ".")
            .replace('"', ""),
        forgotten: is_forgotten(acts, &seen),
        nearest: nearest.expect("the model allows at least one outcome"),
        seen,
    })
}

/// Whether the syncs alone rule an outcome out, or it lacks a name that is there whatever a crash keeps.
fn is_forgotten(acts: &[Act], seen: &str) -> bool {
    fn names(outcome: &str) -> BTreeSet<&str> {
        outcome.split(' ').filter_map(|word| word.split('=').next()).collect()
    }
    let [with, without] = [acts, &unsynced(acts)].map(|acts| in_the_end(SETUP, acts, Profile::PosixStrict));
    let always = with.iter().map(|outcome| names(outcome)).reduce(|one, other| &one & &other);
    (without.contains(seen) && !with.contains(seen)) || !always.unwrap_or_default().is_subset(&names(seen))
}

pub(super) fn unsynced(acts: &[Act]) -> Vec<Act> {
    acts.iter()
        .copied()
        .filter(|one| !matches!(one, Act::Sync(_) | Act::SyncData(_) | Act::SyncDir(_)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_loss_of_something_durable_is_called_forgotten() {
        let program = (0, vec![Act::Rename("d/c", "a"), Act::Rename("a", "n"), Act::SyncDir("")]);
        for (seen, forgotten) in [
            ("d/ e/ b=4096xB n=4096xC", None),
            ("d/ e/ a=4096xC b=4096xB", Some(true)),
            ("d/ e/ n=4096xC", Some(true)),
            ("the file system is not mounted", Some(true)),
            // Btrfs leaves this: an old name, in a directory that nobody synced.
            ("d/ e/ b=4096xB d/c=4096xC n=4096xC", Some(false)),
        ] {
            let finding = judge(&program, seen.to_owned(), Profile::PosixStrict);
            assert_eq!(finding.map(|finding| finding.forgotten), forgotten, "{seen}");
        }
        let before = "d/ e/ a=8192xA b=4096xB d/c=4096xC";
        assert!(is_forgotten(&[Act::Write("a", 0, b'Z', 4096), Act::SyncData("a")], before));
    }
}
