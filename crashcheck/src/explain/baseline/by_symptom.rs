//! Baseline files of release 948f855, which list findings by symptom and missing sync instead of by cause.
//!
//! A class matches an entry if the checker reported the entry's symptom for it and both need a sync of the same file or
//! directory, or neither needs one. The step after which the sync belongs is ignored, because the two releases choose
//! different steps where several would do. So is a symptom that explains nothing, such as the last line of a stack
//! trace, because a class has the line with the error instead.

use serde::Deserialize;

use super::Known;
use crate::explain::classes::{Class, normalised};
use crate::explore::checker::error_line::is_trailer;

/// One known finding. Both texts are [`normalised`].
#[derive(Deserialize)]
pub(super) struct Entry {
    symptom: String,
    missing_sync: Option<String>,
}

impl Entry {
    fn matches(&self, class: &Class) -> bool {
        let mut symptoms = std::iter::once(&class.symptom).chain(&class.also);
        let is_same = symptoms.any(|symptom| normalised(symptom) == self.symptom);
        (is_same || self.ends_in_trailer()) && self.needs_same_sync(class)
    }

    /// Whether the checker's line in the symptom is a trailer. It may follow a prefix such as `killed by SIGABRT: `.
    fn ends_in_trailer(&self) -> bool {
        let starts = self.symptom.match_indices(": ").map(|(at, colon)| at + colon.len());
        std::iter::once(0).chain(starts).any(|start| is_trailer(&self.symptom[start..]))
    }

    fn needs_same_sync(&self, class: &Class) -> bool {
        match (&self.missing_sync, &class.missing_sync) {
            (Some(old), Some(new)) => {
                let new = normalised(new);
                synced(old).iter().any(|object| synced(&new).contains(object))
            }
            (old, new) => old.is_none() && new.is_none(),
        }
    }
}

/// The files and directories in a text such as `fsync of A after step # (..) and fsync of B after step # (..)` or
/// `fsync of A and of B after step # (..)`.
fn synced(text: &str) -> Vec<&str> {
    let syncs = text.split("sync of ").skip(1);
    syncs.filter_map(|sync| sync.split(" after ").next()).flat_map(|names| names.split(" and of ")).collect()
}

/// The entries as a baseline by cause. An entry that matches a class gets the cause of that class, and any other is
/// listed under its missing sync.
pub(super) fn by_cause(entries: &[Entry], classes: &[Class]) -> Known {
    let matched: Vec<&Class> =
        classes.iter().filter(|class| entries.iter().any(|entry| entry.matches(class))).collect();
    let mut known: Known =
        matched.iter().map(|class| (class.cause.clone(), normalised(&class.symptom))).collect();
    // A class keeps only its first few symptoms, so the sync alone decides whether an entry was found again.
    for entry in entries.iter().filter(|entry| !matched.iter().any(|class| entry.needs_same_sync(class))) {
        let sync = entry.missing_sync.as_deref().unwrap_or("no sync helps");
        known
            .entry(format!("missing: {sync}"))
            .and_modify(|symptoms| *symptoms = format!("{symptoms}; {}", entry.symptom))
            .or_insert_with(|| entry.symptom.clone());
    }
    known
}
