//! Names each file by its role in the trace, so that a cause is the same in every recording.
//!
//! | Role | Name |
//! | --- | --- |
//! | A long name that is created, and then renamed or linked | The final name plus `*` |
//! | A name that is created and removed | Its long parts become `*` |
//! | One of a series of generated names | The part that varies becomes `*` |
//! | A hash, a UUID, a default name of `mktemp`, or a fan-out directory above a hash | `*` |
//!
//! One recording cannot show that any other name is random. A baseline finds that out when the name is gone from the next
//! one (see [`NameNormalizer::is_renamed`]). Numbers are left to [`normalised`].

use std::collections::{BTreeMap, BTreeSet};

use super::normalised;
use crate::trace::recording::names;
use crashcheck_core::replay::Paths;
use crashcheck_core::trace::{Op, Trace};

/// The shortest random part that `mkstemp` and similar functions make.
const RANDOM: usize = 6;
/// How many names must mix digits and letters to show that a series is generated.
const SERIES: usize = 2;

/// The names of a recording.
#[derive(Debug)]
pub(in crate::explain) struct NameNormalizer {
    /// The final name of each temporary name, or `None` if it is removed.
    temporary: BTreeMap<String, Option<String>>,
    /// Directories that are named by the first digits of hashes.
    shelves: BTreeSet<String>,
    /// The parts in which the names of a series differ.
    generated: BTreeSet<String>,
    /// Every component of every path, normalized.
    components: BTreeSet<String>,
}

impl NameNormalizer {
    pub(in crate::explain) fn new(trace: &Trace) -> Self {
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
        let generated = series(made.iter().filter(|path| !temporary.contains_key(*path)));
        let mut all = Self { temporary, shelves, generated, components: BTreeSet::new() };
        let changed = trace.steps.iter().flat_map(|step| names(&step.op));
        for path in BTreeSet::from_iter(changed.chain(trace.inos.keys().map(String::as_str))) {
            all.components.extend(normalised(&all.path(path)).split('/').map(str::to_owned));
        }
        all
    }

    /// Whether a cause of an earlier recording differs from one of this recording only in names that may be random. Each
    /// earlier name must be gone. Otherwise it was no random name, and its finding could hide one in another file.
    pub(in crate::explain) fn is_renamed(&self, earlier: &str, cause: &str) -> bool {
        self.differs_only(earlier, cause, may_be_random)
    }

    /// The same, but no new name may read like a word.
    pub(in crate::explain) fn is_clearly_renamed(&self, earlier: &str, cause: &str) -> bool {
        self.differs_only(earlier, cause, |old, new| may_be_random(old, new) && !is_like_a_word(new))
    }

    fn differs_only(&self, earlier: &str, cause: &str, may_differ: fn(&str, &str) -> bool) -> bool {
        let is_separator = |c| !is_of_part(c) && !matches!(c, '#' | '*');
        let is_replaced = |old: &str, new: &str| {
            !self.components.contains(old)
                && self.components.contains(new)
                && agree(old, new, is_separator, may_differ)
        };
        agree(earlier, cause, |c| matches!(c, ' ' | '/'), is_replaced)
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
            Some(_) => self.masked(last(path), |part| part.len() >= RANDOM && !is_companion(part)),
            None if self.shelves.contains(path) => "*".to_owned(),
            None => self.masked(last(path), is_random),
        }
    }

    /// Replaces with `*` each part of a name for which `is_star` holds, and what varies in a series.
    fn masked(&self, name: &str, is_star: impl Fn(&str) -> bool) -> String {
        let starred = name.split_inclusive(|c| !is_of_part(c)).map(|piece| {
            let part = piece.trim_end_matches(|c| !is_of_part(c));
            match varying(part) {
                _ if is_star(part) => piece.replacen(part, "*", 1),
                varying if self.generated.contains(varying) => piece.replacen(varying, "*", 1),
                _ => piece.to_owned(),
            }
        });
        starred.collect()
    }
}

/// Whether two normalized parts can come from one generator of random names. Two plain words cannot.
fn may_be_random(one: &str, other: &str) -> bool {
    // The temporary files of `conf` and `users` are `conf*` and `users*`. Their final names decide.
    if let [Some(one), Some(other)] = [one, other].map(|part| part.strip_suffix('*'))
        && !one.is_empty()
        && !other.is_empty()
    {
        return may_be_random(one, other);
    }
    let is_masked = |part: &str| part.contains(['#', '*']);
    let is_plain = |part: &str| !is_masked(part) && !part.bytes().skip(1).any(|b| b.is_ascii_uppercase());
    [one, other].iter().all(|part| is_masked(part) || part.len() >= RANDOM)
        && !(is_plain(one) && is_plain(other))
}

/// Whether a normalized part reads like `accounts`, `shard#` or `userData`, or is the temporary name of such a file.
fn is_like_a_word(part: &str) -> bool {
    let part = part.trim_end_matches(['#', '*']);
    let breaks = |c: char| c.is_ascii_uppercase() || matches!(c, '#' | '*');
    let rest = part.get(1..).unwrap_or_default();
    !part.is_empty() && (!rest.contains(breaks) || rest.split(breaks).all(|piece| piece.len() >= 3))
}

/// Whether two texts have as many pieces, and each pair of them is equal or may differ.
fn agree(one: &str, other: &str, splits: fn(char) -> bool, may_differ: impl Fn(&str, &str) -> bool) -> bool {
    let mut pairs = one.split(splits).zip(other.split(splits));
    one.matches(splits).eq(other.matches(splits))
        && pairs.all(|(one, other)| one == other || may_differ(one, other))
}

/// The parts in which generated names differ. The names of a series are equal apart from one long part of a fixed length.
/// Words and counters are no such parts: they have no letter after a digit, or differ only in numbers.
fn series<'p>(created: impl Iterator<Item = &'p String>) -> BTreeSet<String> {
    let mut by_shape: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for name in created.map(|path| last(path)) {
        for part in name.split(|c| !is_of_part(c)).map(varying).filter(|part| part.len() >= RANDOM) {
            by_shape.entry(name.replacen(part, &"/".repeat(part.len()), 1)).or_default().insert(part);
        }
    }
    let is_mixed = |part: &&&str| {
        part.as_bytes().windows(2).any(|pair| pair[0].is_ascii_digit() && pair[1].is_ascii_alphabetic())
    };
    let is_series = |parts: &BTreeSet<&str>| {
        BTreeSet::from_iter(parts.iter().filter(is_mixed).map(|part| normalised(part))).len() >= SERIES
    };
    by_shape.into_values().filter(is_series).flatten().map(str::to_owned).collect()
}

/// A part without a leading word, such as `job-`.
fn varying(part: &str) -> &str {
    let is_word = |word: &str| word.bytes().all(|b| b.is_ascii_lowercase());
    part.split_once(['-', '_'])
        .filter(|(word, rest)| is_word(word) && rest.len() >= RANDOM)
        .map_or(part, |(_, rest)| rest)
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
        let created =
            |names: &str| Vec::from_iter(names.split(' ').zip(0..).map(|(name, ino)| create(name, ino)));
        check(&created("seg-x7Kq2Z.log seg-qWhzKp.log seg-pLm9wQ.log"), "seg-qWhzKp.log", "seg-*.log");
        let stable = "database accounts balances users1 items1 posts1 tmp 00000a 00001b 00002c db/db";
        stable.split(' ').for_each(|name| check(&created(stable), name, name));
    }

    #[test]
    fn only_a_name_that_is_gone_can_have_been_random() {
        let paths = ["job.pLm9wQ/log", "accounts", "userData", "itemData"].into_iter().zip(0..);
        let steps =
            paths.map(|(path, ino)| Op::Create { path: path.to_owned(), ino: Ino(ino) }.into()).collect();
        let names = NameNormalizer::new(&Trace { steps, ..Trace::default() });
        for (earlier, cause, expected) in [
            ("write of job.*/log", "write of job.pLm#wQ/log", true),
            ("write of job.datqer/log", "write of job.pLm#wQ/log", true),
            ("write of job.*/index", "write of job.pLm#wQ/log", false),
            ("write of run.*/log", "write of job.pLm#wQ/log", false),
            ("write of userData", "write of itemData", false),
            ("write of balances", "write of accounts", false),
            ("unlink of accounts", "symlink of accounts", false),
        ] {
            assert_eq!(names.is_renamed(earlier, cause), expected, "{earlier}");
        }
    }
}
