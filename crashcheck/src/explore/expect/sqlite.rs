//! Finds the SQLite databases that a recorded program changes, and whether `--expect sqlite=PATH` names one.
//!
//! The check accepts a database that does not exist yet, so with a wrong path it would accept every state.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::Expect;
use crate::explore::checker::CheckerOptions;
use crate::sandbox::{links, multi_dir};
use crate::trace::recording::Recording;
use crashcheck_console::names;
use crashcheck_core::image::{Image, bytes_of};
use crashcheck_core::replay::Paths;
use crashcheck_core::trace::Op;

/// The start of every database file.
const MAGIC: &[u8] = b"SQLite format 3\0";
/// The endings of the files through which SQLite changes a database.
const COMPANIONS: [&str; 3] = ["", "-wal", "-journal"];
/// The ending of its index of a write-ahead log, which it rebuilds after a crash.
const INDEX: &str = "-shm";
/// How many databases are suggested.
const MOST_SUGGESTED: usize = 3;

/// Whether a path is a database, or one of the files that SQLite keeps next to it.
pub(crate) fn is_part_of(path: &str, database: &str) -> bool {
    path.strip_prefix(database).is_some_and(|end| COMPANIONS.contains(&end) || end == INDEX)
}

/// The databases to which some of these paths belong, recognised by their headers.
pub(crate) fn databases_of(recording: &Recording, paths: &[&str]) -> Vec<String> {
    let databases = Files::of(recording).databases.into_iter();
    databases.filter(|database| paths.iter().any(|path| is_part_of(path, database))).collect()
}

/// Why the checker cannot fail on this recording, if it is SQLite's integrity check on the wrong file.
pub(crate) fn wrong_path(checker: &CheckerOptions, recording: &Recording) -> Option<String> {
    let Some(Expect::Sqlite(given)) = &checker.expect else { return None };
    let origin = &recording.origin;
    let root = multi_dir::top(&origin.parts).unwrap_or_else(|| names::name(&origin.dir).into());
    let files = Files::of(recording);
    let is_changed =
        |path: &str| COMPANIONS.iter().any(|end| files.changed.contains(&format!("{path}{end}")));
    let inside = files.resolve(&root, Path::new(given));
    if inside.as_deref().is_some_and(is_changed) {
        return None;
    }
    let problem =
        if inside.is_some() { "names no database that the command changed" } else { "leads out of DIR" };
    let databases = files.databases.iter().filter(|path| is_changed(path)).take(MOST_SUGGESTED);
    let right: Vec<String> = databases.map(|path| format!("sqlite={path}")).collect();
    let next = match right.is_empty() {
        true => "the command changed no SQLite database there".to_owned(),
        false => format!("use {}", right.join(" or ")),
    };
    Some(format!(
        "sqlite={given} {problem}, so no crash state was checked; the path is relative to {}: {next}",
        root.display()
    ))
}

/// What a recording does to the paths in its directory.
struct Files {
    /// The paths that ever lead to changed contents.
    changed: BTreeSet<String>,
    /// The paths that ever lead to a file with the header of a database.
    databases: BTreeSet<String>,
    links: BTreeMap<String, String>,
}

impl Files {
    fn of(recording: &Recording) -> Self {
        let Image { files, links, .. } = &recording.trace.initial;
        let databases = files.iter().filter(|(_, content)| {
            content.pages.from(0).next().is_some_and(|(_, page)| bytes_of(page.as_ref()).starts_with(MAGIC))
        });
        let databases = databases.map(|(path, _)| path.clone()).collect();
        let mut all = Self { changed: BTreeSet::new(), databases, links: links.clone() };
        let mut paths = Paths::new(&recording.trace);
        for step in &recording.trace.steps {
            match &step.op {
                Op::Write { ino, offset, data } => {
                    all.changed.insert(paths.of(*ino).to_owned());
                    all.databases
                        .extend((*offset == 0 && data.starts_with(MAGIC)).then(|| paths.of(*ino).to_owned()));
                }
                Op::Link { path, ino } => all.moved(paths.of(*ino), path),
                Op::Rename { from, to } => all.moved(from, to),
                Op::Exchange { one, other } => {
                    all.moved(one, other);
                    all.moved(other, one);
                }
                Op::Symlink { path, target } => drop(all.links.insert(path.clone(), target.clone())),
                _ => {}
            }
            paths.pass(step);
        }
        all
    }

    /// Notes that a file or directory got another name.
    fn moved(&mut self, from: &str, to: &str) {
        let renamed = |paths: &BTreeSet<String>| -> Vec<String> {
            let rests = paths.range(from.to_owned()..).map_while(|path| path.strip_prefix(from));
            rests
                .filter(|rest| rest.is_empty() || rest.starts_with('/'))
                .map(|rest| format!("{to}{rest}"))
                .collect()
        };
        let (changed, databases) = (renamed(&self.changed), renamed(&self.databases));
        self.changed.extend(changed.into_iter().chain(databases.iter().cloned()));
        self.databases.extend(databases);
    }

    /// The path in the recording to which `given` leads from `root`, unless it leads outside.
    fn resolve(&self, root: &Path, given: &Path) -> Option<String> {
        let inside = |path: &Path| path.strip_prefix(root).ok().map(|path| names::text(path.as_os_str()));
        inside(&links::resolve(&root.join(given), |here| match inside(here) {
            Some(path) => self.links.get(&path).map(|target| PathBuf::from(names::name(target))),
            None => std::fs::read_link(here).ok(),
        }))
    }
}
