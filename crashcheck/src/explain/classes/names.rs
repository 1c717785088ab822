//! Normalizes file names that differ between runs, so that causes are stable.
//!
//! A long name that is created and then renamed or linked becomes the final name plus `*`. One that is created and
//! removed keeps only its short parts. Hashes, UUIDs, `mktemp` names and the hexadecimal fan-out directories above
//! hashes become `*`, and so does whatever else is spelled like a random string, in any component.
//! Numbers are left to [`normalised`](super::normalised).

use std::collections::{BTreeMap, BTreeSet};

use crate::explain::random_names::{RANDOM, masked};
use crashcheck_core::replay::Paths;
use crashcheck_core::trace::{Op, Trace};

/// The names of a recording.
#[derive(Debug)]
pub(super) struct NameNormalizer {
    /// The final name of each temporary name, or `None` if it is removed.
    temporary: BTreeMap<String, Option<String>>,
    /// Directories that are named by the first digits of hashes.
    shelves: BTreeSet<String>,
}

impl NameNormalizer {
    pub(super) fn new(trace: &Trace) -> Self {
        let (mut temporary, mut made) = (BTreeMap::new(), BTreeSet::new());
        let mut shelves = BTreeSet::new();
        let mut paths = Paths::new(trace);
        for step in &trace.steps {
            let became = match &step.op {
                Op::Link { path, ino } => Some((paths.of(*ino).to_owned(), path)),
                Op::Rename { from, to } => Some((from.clone(), to)),
                _ => None,
            };
            if let Some((old, new)) = became.filter(|(old, _)| made.contains(old) && is_long(last(old))) {
                temporary.insert(old, Some(new.clone()));
            }
            match &step.op {
                Op::Remove { path } | Op::RemoveDir { path }
                    if made.contains(path) && is_long(last(path)) =>
                {
                    temporary.entry(path.clone()).or_insert(None);
                }
                Op::Create { path, .. }
                | Op::CreateDir { path }
                | Op::Symlink { path, .. }
                | Op::Link { path, .. }
                | Op::Rename { to: path, .. } => {
                    made.insert(path.clone());
                    shelves.extend(shelves_of(path));
                }
                _ => {}
            }
            paths.pass(step);
        }
        Self { temporary, shelves }
    }

    /// Normalizes a path.
    pub(super) fn path(&self, path: &str) -> String {
        let ends = path.match_indices('/').map(|(end, _)| end).chain([path.len()]);
        ends.map(|end| self.name(&path[..end])).collect::<Vec<_>>().join("/")
    }

    /// Normalizes the last component of a path.
    fn name(&self, path: &str) -> String {
        match self.temporary.get(path) {
            Some(Some(new)) if !self.temporary.contains_key(new) => self.name(new) + "*",
            Some(_) => parts(last(path), |part| part.len() >= RANDOM && !is_companion(part)),
            None if self.shelves.contains(path) => "*".to_owned(),
            None => parts(last(path), is_random),
        }
    }
}

fn last(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// The directories above a hash that are named by its first digits.
fn shelves_of(path: &str) -> Vec<String> {
    let mut shelves = Vec::new();
    let has_random = |name: &str| name.split(|c| !is_of_part(c)).any(is_random);
    let Some((mut dir, _)) = path.rsplit_once('/').filter(|(_, name)| has_random(name)) else {
        return shelves;
    };
    while matches!(last(dir).len(), 2 | 3) && last(dir).bytes().all(|b| b.is_ascii_hexdigit()) {
        shelves.push(dir.to_owned());
        dir = dir.rsplit_once('/').map_or("", |(above, _)| above);
    }
    shelves
}

fn is_of_part(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '_' | '-')
}

/// Whether a name has a part that may be random.
fn is_long(name: &str) -> bool {
    name.split(|c| !is_of_part(c)).any(|part| part.len() >= RANDOM)
}

/// Whether a part is that of a database's journal or the like, with a first word too short to be random.
fn is_companion(part: &str) -> bool {
    let mut words = part.split(['-', '_']);
    matches!(words.next_back(), Some("journal" | "wal" | "shm" | "log"))
        && words.next().is_none_or(|first| first.len() < RANDOM)
}

/// Replaces each part of a name for which `is_star` holds with `*`, and masks what looks random in the others.
fn parts(name: &str, is_star: impl Fn(&str) -> bool) -> String {
    let starred = name.split_inclusive(|c| !is_of_part(c)).map(|piece| {
        let part = piece.trim_end_matches(|c| !is_of_part(c));
        (if is_star(part) { "*".to_owned() } else { masked(part) }) + &piece[part.len()..]
    });
    starred.collect()
}

/// Whether a part looks like a hash, a UUID, or what `mktemp` makes.
fn is_random(part: &str) -> bool {
    let bare: Vec<u8> = part.bytes().filter(|b| *b != b'-').collect();
    let has = |is: fn(&u8) -> bool| bare.iter().any(is);
    let is_hash = bare.len() >= 8 && bare.iter().all(u8::is_ascii_hexdigit) && has(u8::is_ascii_alphabetic);
    let is_made = part.strip_prefix("tmp").is_some_and(|rest| rest.len() >= RANDOM);
    is_hash && has(u8::is_ascii_digit) || is_made
}

#[cfg(test)]
mod tests {
    use super::*;
    use crashcheck_core::trace::{Ino, Step};

    #[test]
    fn random_parts_of_a_path_become_wildcards() {
        let create = |path: &str, ino| Op::Create { path: path.to_owned(), ino: Ino(ino) };
        let rename = |from: &str, to: &str| Op::Rename { from: from.to_owned(), to: to.to_owned() };
        let check = |ops: &[Op], path: &str, alike: &str| {
            let steps: Vec<Step> = ops.iter().cloned().map(Step::from).collect();
            assert_eq!(NameNormalizer::new(&Trace { steps, ..Trace::default() }).path(path), alike, "{path}");
        };
        for random in ["sedAbCdEf", ".conf.x9_a0Q", "conf.tmpqwhzkp"] {
            check(&[create(random, 0), rename(random, "conf")], random, "conf*");
        }
        check(&[create("conf.tmp", 0), rename("conf.tmp", "conf")], "conf.tmp", "conf.tmp");
        check(
            &[create("a/lock-kLmNoP", 0), Op::Remove { path: "a/lock-kLmNoP".to_owned() }],
            "a/lock-kLmNoP",
            "a/*",
        );
        for (name, alike) in [("db-journal", "db-journal"), ("kLmNoP-journal", "*")] {
            check(&[create(name, 0), Op::Remove { path: name.to_owned() }], name, alike);
        }
        let hash = "objects/ab/0123456789abcdef0123";
        let object = [create("objects/ab/tmp_obj_kLmNoP", 0), rename("objects/ab/tmp_obj_kLmNoP", hash)];
        check(&object, "objects/ab/tmp_obj_kLmNoP", "objects/*/**");
        check(&object, hash, "objects/*/*");
        let value = "5a/c4/2a81726e6d52242e89.val";
        check(&[create(value, 0)], value, "*/*/*.val");
        check(&[], "f81d4fae-7dec-11d0-a765-00a0c91e6bf6.json", "*.json");
        check(&[], "run.x7Kq2Z/seg-qWhzKp.log", "run.*/seg-*.log");
        for name in ["database", "my-store-2", "facade", "tmp", "segment-000001", "log", "db/db"] {
            check(&[], name, name);
        }
    }
}
