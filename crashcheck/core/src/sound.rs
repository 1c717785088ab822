//! Validates an untrusted trace, so that [`split`](super::micro::split) can process it without panicking.
//!
//! - Paths are relative, with valid components, and each parent is a directory (never a link) at that point.
//! - Each inode is created once, before it is written, synced or linked.
//! - No length or offset exceeds [`LONGEST_FILE`].
//! - Directories are nested at most [`DEEPEST`] deep, and none is moved into itself.

use std::collections::{BTreeMap, BTreeSet};

use crate::trace::{Ino, Op, Trace};

/// The maximum file size, as on Linux.
pub const LONGEST_FILE: u64 = i64::MAX as u64;
/// The maximum directory depth.
pub const DEEPEST: usize = 512;
/// The maximum total number of directories visited while validating moves, which bounds the validation time.
pub const MOST_MOVED: usize = 1 << 23;
/// The maximum lengths of a file name and a path: Linux's limits, tripled because a non-UTF-8 byte is encoded as three
/// bytes.
const LONGEST: [usize; 2] = [3 * 255, 3 * 4096];

/// The target of a directory entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum What {
    File(Ino),
    Dir(usize),
    Link,
}

/// Replays a trace's namespace changes, without file contents.
#[derive(Debug, Default)]
struct Walk<'t> {
    names: BTreeMap<(usize, &'t str), What>,
    /// Each directory's current or last parent, and the inverse relation.
    above: Vec<usize>,
    within: BTreeSet<(usize, usize)>,
    files: BTreeSet<Ino>,
    moved: usize,
}

type Checked<T> = Result<T, String>;

/// Validates a trace. Its marks must refer to a list of `notes` entries.
///
/// # Errors
/// Describes the first violation.
pub fn check(trace: &Trace, notes: usize) -> Checked<()> {
    let mut walk = Walk { above: vec![0], ..Walk::default() };
    for path in &trace.initial.dirs {
        walk.new_dir(path)?;
    }
    for (path, content) in &trace.initial.files {
        let ino = *trace.inos.get(path).ok_or_else(|| format!("the file {path:?} has no number"))?;
        length(content.len)?;
        walk.files.insert(ino);
        walk.new_name(path, What::File(ino))?;
    }
    for (path, target) in &trace.initial.links {
        link_target(target)?;
        walk.new_name(path, What::Link)?;
    }
    let mut marks = 0_usize;
    for (at, step) in trace.steps.iter().enumerate() {
        let has_begun = step.since.is_none_or(|since| since <= at);
        must(has_begun, || format!("step {at} is said to have begun after it ended"))?;
        if let Op::Mark(mark) = step.op {
            marks += 1;
            let is_there = usize::try_from(mark).is_ok_and(|mark| mark < notes);
            must(is_there, || format!("step {at} is of a note that is not there"))?;
        }
        walk.take(&step.op).map_err(|what| format!("step {at}: {what}"))?;
    }
    must(marks <= notes, || format!("{marks} marks stand for {notes} notes"))
}

/// Returns an error with the given message unless `holds` is true.
fn must(holds: bool, words: impl FnOnce() -> String) -> Checked<()> {
    if holds { Ok(()) } else { Err(words()) }
}

impl<'t> Walk<'t> {
    fn take(&mut self, op: &'t Op) -> Checked<()> {
        match op {
            Op::CreateDir { path } => self.new_dir(path),
            Op::Create { path, ino } => {
                self.new_file(*ino)?;
                self.put(path, What::File(*ino)).map(drop)
            }
            Op::CreateUnnamed { ino } => self.new_file(*ino),
            Op::Link { path, ino } => {
                self.file(*ino)?;
                self.put(path, What::File(*ino)).map(drop)
            }
            Op::Symlink { path, target } => {
                link_target(target)?;
                self.put(path, What::Link).map(drop)
            }
            Op::Write { ino, offset, data } => self.bytes(*ino, offset.saturating_add(data.len() as u64)),
            Op::SetLen { ino, len } => self.bytes(*ino, *len),
            Op::Zero { ino, offset, len } => self.bytes(*ino, offset.saturating_add(*len)),
            Op::Rename { from, to } => {
                let (at, what) = self.get(from)?;
                self.names.remove(&at);
                let to = self.put(to, what)?;
                self.moved(what, to)
            }
            Op::Exchange { one, other } => {
                let ((one, first), (other, second)) = (self.get(one)?, self.get(other)?);
                self.names.insert(one, second);
                self.names.insert(other, first);
                self.moved(first, other.0)?;
                self.moved(second, one.0)
            }
            Op::Remove { path } | Op::RemoveDir { path } => {
                let (at, _) = self.get(path)?;
                self.names.remove(&at);
                Ok(())
            }
            Op::SyncData { ino } | Op::SyncAll { ino } | Op::SyncRange { ino, .. } => self.file(*ino),
            Op::SyncDir { path } => self.dir(path).map(drop),
            Op::Mark(_) => Ok(()),
        }
    }

    /// Looks up the directory at a path. The root is the empty path.
    fn dir(&self, path: &'t str) -> Checked<usize> {
        let mut parts = path.split('/').filter(|_| !path.is_empty());
        parts.try_fold(0, |dir, part| match self.names.get(&(dir, part)) {
            Some(What::Dir(dir)) => Ok(*dir),
            _ => Err(format!("{path:?} is no directory")),
        })
    }

    /// Validates a path and splits it into its parent directory and file name.
    fn place(&self, path: &'t str) -> Checked<(usize, &'t str)> {
        let (above, name) = path.rsplit_once('/').unwrap_or(("", path));
        let is_name = !matches!(name, "" | "." | "..") && !name.contains('\0');
        let is_long = name.len() > LONGEST[0] || path.len() > LONGEST[1];
        must(is_name && !is_long && !path.starts_with('/'), || {
            format!("{:?} is no name in a directory", path.chars().take(80).collect::<String>())
        })?;
        Ok((self.dir(above)?, name))
    }

    fn get(&self, path: &'t str) -> Checked<((usize, &'t str), What)> {
        let at = self.place(path)?;
        let what = self.names.get(&at).ok_or_else(|| format!("{path:?} is not there"))?;
        Ok((at, *what))
    }

    /// Inserts or replaces an entry, and returns its parent directory.
    fn put(&mut self, path: &'t str, what: What) -> Checked<usize> {
        let at = self.place(path)?;
        self.names.insert(at, what);
        Ok(at.0)
    }

    fn new_name(&mut self, path: &'t str, what: What) -> Checked<()> {
        let at = self.place(path)?;
        must(self.names.insert(at, what).is_none(), || format!("{path:?} is there twice"))
    }

    fn new_dir(&mut self, path: &'t str) -> Checked<()> {
        let dir = self.above.len();
        let above = self.put(path, What::Dir(dir))?;
        self.above.push(above);
        self.within.insert((above, dir));
        self.depth(dir).map(drop)
    }

    fn new_file(&mut self, ino: Ino) -> Checked<()> {
        must(self.files.insert(ino), || format!("the file {} is made twice", ino.0))
    }

    fn file(&self, ino: Ino) -> Checked<()> {
        must(self.files.contains(&ino), || format!("the file {} was never made", ino.0))
    }

    /// Checks that a file exists and that `end` is a valid offset.
    fn bytes(&self, ino: Ino, end: u64) -> Checked<()> {
        self.file(ino)?;
        length(end)
    }

    /// Returns a directory's depth, or an error if it is too deep or in a cycle.
    fn depth(&self, dir: usize) -> Checked<usize> {
        let (mut at, mut depth) = (dir, 0);
        while at != 0 {
            (at, depth) = (self.above[at], depth + 1);
            must(depth <= DEEPEST, || format!("directories are in themselves, or more than {DEEPEST} deep"))?;
        }
        Ok(depth)
    }

    /// Records a directory's new parent and checks the depth of its subtree.
    fn moved(&mut self, what: What, to: usize) -> Checked<()> {
        let What::Dir(dir) = what else { return Ok(()) };
        self.within.remove(&(std::mem::replace(&mut self.above[dir], to), dir));
        self.within.insert((to, dir));
        let mut waiting = vec![(dir, self.depth(dir)?)];
        while let Some((dir, depth)) = waiting.pop() {
            self.moved += 1;
            must(depth <= DEEPEST && self.moved <= MOST_MOVED, || {
                format!("directories are more than {DEEPEST} deep, or moved more than {MOST_MOVED} times")
            })?;
            let within = self.within.range((dir, 0)..(dir + 1, 0));
            waiting.extend(within.map(|(_, dir)| (*dir, depth + 1)));
        }
        Ok(())
    }
}

fn length(bytes: u64) -> Checked<()> {
    must(bytes <= LONGEST_FILE, || "a length that no file has".to_owned())
}

fn link_target(target: &str) -> Checked<()> {
    let is_target = !target.is_empty() && !target.contains('\0') && target.len() <= LONGEST[1];
    must(is_target, || "a link that says nothing, or what no link can".to_owned())
}
