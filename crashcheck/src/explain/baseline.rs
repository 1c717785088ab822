//! The baseline of known findings (`--baseline`): a JSON file kept with a program's source.
//!
//! It maps each cause, which is stable across recordings, to the checker's message. It is created if missing and never
//! updated: whoever fixes a finding removes its entry, so that a regression fails. Files of release 948f855 hold a list
//! instead (see `by_symptom`).

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use anyhow::{Context, bail};
use serde::{Deserialize, Serialize};

use crate::console::count;
use crate::escape;
use crate::explain::classes::{Class, NameNormalizer, normalised};
use crashcheck_core::trace::Trace;

mod by_symptom;

/// Ends the cause of a write that is not atomic.
const IN_PLACE: &str = " in place";

/// The checker's message for each cause.
pub type Known = BTreeMap<String, String>;

/// A baseline file in any format that a release has written.
#[derive(Deserialize)]
#[serde(untagged)]
enum AnyFormat {
    ByCause { classes: Known },
    BySymptom { classes: Vec<by_symptom::Entry> },
}

/// The known classes in the text of a baseline file. `found` are the classes of this run.
fn parse(text: &str, path: &Path, found: &[Class]) -> anyhow::Result<Known> {
    let path = path.display();
    let json: serde_json::Value = serde_json::from_str(text)
        .with_context(|| format!("{path} is not a baseline file (remove it to create a new one)"))?;
    match AnyFormat::deserialize(json) {
        Ok(AnyFormat::ByCause { classes }) => Ok(classes),
        Ok(AnyFormat::BySymptom { classes }) => Ok(by_symptom::by_cause(&classes, found)),
        Err(_) => bail!(
            "{path} is not a baseline file in a format that this program reads: if a newer crashcheck wrote it, \
             use that one; otherwise name another file"
        ),
    }
}

/// The findings of a run, compared with the baseline.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Compared {
    /// Whether this run created the file.
    pub written: bool,
    /// How many of the classes found were known.
    pub known: usize,
    /// Found, and not known.
    pub new: Known,
    /// Known, and not found.
    pub gone: Known,
    /// Known, and not found by a search that was incomplete.
    pub unseen: Known,
}

impl Compared {
    /// Whether a class was in the file.
    #[must_use]
    pub fn knows(&self, class: &Class) -> bool {
        !self.written && class.has_cause() && !self.new.contains_key(&class.cause)
    }
}

/// The entries of `classes` that are not in `others`.
fn without(classes: &Known, others: &Known) -> Known {
    let own = classes.iter().filter(|(cause, _)| !others.contains_key(*cause));
    own.map(|(cause, symptom)| (cause.clone(), symptom.clone())).collect()
}

/// The pairs of an entry that no class has by name and a new cause of which it is an earlier name.
fn renamed(names: &NameNormalizer, missed: &Known, new: &Known) -> Vec<(String, String)> {
    let pairs = missed.keys().flat_map(|entry| new.keys().map(move |cause| (entry, cause)));
    let possible = Vec::from_iter(
        pairs.filter(|(entry, cause)| fits(entry, cause, |old, new| names.is_renamed(old, new))),
    );
    // `*.json` fits the known fault under its next random name, but also a new one in `accounts.json`. A name that reads
    // like a word therefore matches only if there are enough entries for all causes that compete with it.
    let is_match = |(entry, cause): &&(&String, &String)| {
        let is_alike = |other: &str| other.ends_with(IN_PLACE) == cause.ends_with(IN_PLACE);
        let causes = possible.iter().filter(|(own, other)| own == entry && is_alike(other)).count();
        let entries = possible.iter().filter(|(_, own)| own == cause).count();
        causes <= entries || fits(entry, cause, |old, new| names.is_clearly_renamed(old, new))
    };
    possible.iter().filter(is_match).map(|&(entry, cause)| (entry.clone(), cause.clone())).collect()
}

/// Whether an entry describes a cause, if `is_same` compares their texts.
fn fits(entry: &str, cause: &str, is_same: impl Fn(&str, &str) -> bool) -> bool {
    // Release 7ededbd reported a torn write as a missing sync, unless its search reached the crash right after the write.
    let torn = cause.strip_suffix(IN_PLACE).zip(entry.split_once(" after "));
    is_same(entry, cause) || torn.is_some_and(|(write, (_, after))| is_same(after, write))
}

/// Compares findings with a baseline file, or creates it. A known finding counts as gone only if the search was
/// `whole`.
///
/// # Errors
/// If the file cannot be read or written, or is not such a file.
pub fn compare(path: &Path, classes: &[Class], whole: bool) -> anyhow::Result<Compared> {
    compare_in(&Trace::default(), path, classes, whole)
}

/// The same, but the trace of the findings also shows which of the known ones had random file names.
pub(crate) fn compare_in(
    trace: &Trace,
    path: &Path,
    classes: &[Class],
    whole: bool,
) -> anyhow::Result<Compared> {
    let found = classes
        .iter()
        .filter(|class| class.has_cause())
        .map(|class| (class.cause.clone(), normalised(&class.symptom)));
    let found: Known = found.collect();
    let behind: Vec<&String> =
        classes.iter().filter(|class| class.behind_others).map(|class| &class.cause).collect();
    match fs::read_to_string(path) {
        Ok(text) => {
            let classes = parse(&text, path, classes)?;
            let (mut new, mut missed) = (without(&found, &classes), without(&classes, &found));
            for (entry, cause) in renamed(&NameNormalizer::new(trace), &missed, &new) {
                missed.remove(&entry);
                new.remove(&cause);
            }
            // The failures of such a class belong to other classes too, and earlier releases listed only those.
            new.retain(|cause, _| !behind.contains(&cause));
            let (gone, unseen) = if whole { (missed, Known::new()) } else { (Known::new(), missed) };
            Ok(Compared { written: false, known: found.len() - new.len(), new, gone, unseen })
        }
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            let text = escape::json_lines(&BTreeMap::from([("classes", &found)]))? + "\n";
            // A partial baseline would be rejected by every later run.
            let written = fs::write(path, text).inspect_err(|_| _ = fs::remove_file(path));
            written.with_context(|| path.display().to_string())?;
            Ok(Compared { written: true, new: found, ..Compared::default() })
        }
        Err(e) => Err(e).with_context(|| path.display().to_string()),
    }
}

/// The comparison as text.
#[must_use]
pub fn text(compared: &Compared, path: &Path) -> String {
    let path = escape::path(path);
    if compared.written {
        return format!(
            "baseline: {} written to {path}; from now on they are known\n",
            count(compared.new.len(), "class")
        );
    }
    let line = |what: &str, (cause, symptom): (&String, &String)| {
        format!("baseline: {what}: {} ({})\n", escape::word(symptom), escape::word(cause))
    };
    let new = compared.new.iter().map(|known| line("new", known));
    let gone = compared.gone.iter().map(|known| line(&format!("gone, remove it from {path}"), known));
    let unseen = compared.unseen.iter().map(|known| line("not seen, but the search was cut short", known));
    let counts = format!(
        "baseline: {} known, {} new, {} gone, {} not seen\n",
        count(compared.known, "class"),
        compared.new.len(),
        compared.gone.len(),
        compared.unseen.len()
    );
    new.chain(gone).chain(unseen).chain([counts]).collect()
}
