//! Rebuilds a crash state from its ID, and describes which changes were kept, lost and torn.

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use crate::body::Tree;
use crate::choices::{Bounds, Order};
use crate::doubt::Doubt;
use crate::id::{Choice, Id};
use crate::image::Image;
use crate::micro::{Effect, split};
use crate::state::View;
use crate::subject::{Subject, Violation, judge};
use crate::trace::{Ino, Op, Step, Trace};

/// Why an ID does not identify a state of this run. Each variant holds the nesting depth.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayError {
    /// The crash point is beyond the end of the trace.
    NoSuchCut(usize),
    /// The kept set violates the profile's order, or the tear is invalid.
    NotAState(usize),
    /// The recovery panicked, so there is no trace to crash in.
    NoRecovery(usize),
}

impl fmt::Display for ReplayError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoSuchCut(depth) => write!(f, "the trace at depth {depth} is shorter than that"),
            Self::NotAState(depth) => write!(f, "no crash leaves that state at depth {depth}"),
            Self::NoRecovery(depth) => write!(f, "the recovery of the state at depth {depth} panicked"),
        }
    }
}

impl std::error::Error for ReplayError {}

/// A replayed crash state.
#[derive(Clone, Debug)]
pub struct Replayed {
    /// A description of the kept, lost and torn changes at each depth, and of the violations.
    pub text: String,
    /// The violated properties.
    pub violations: Vec<Violation>,
    /// The state's contents.
    pub image: Image,
    /// The order of the free micro-operations at each depth.
    pub orders: Vec<Order>,
}

/// Rebuilds the state with the given ID and checks it again.
///
/// # Errors
/// If the ID is not valid for this run and these bounds.
///
/// # Panics
/// If the ID's path is empty.
pub fn replay<S: Subject>(
    subject: &S,
    run: &S::Run,
    bounds: &Bounds,
    id: &Id,
) -> Result<Replayed, ReplayError> {
    assert!(!id.path.is_empty(), "a state id has a crash point");
    let mut trace = subject.trace(run).clone();
    let mut done =
        Replayed { text: String::new(), violations: Vec::new(), image: Image::default(), orders: Vec::new() };
    // The states exposed before the current trace and at its end.
    let (mut exposed, mut end): (Option<S::Exposed>, Option<S::Exposed>) = (None, None);
    let mut crash = None;
    for (depth, (at, choice)) in id.path.iter().enumerate() {
        let past = trace.steps.get(..*at).ok_or(ReplayError::NoSuchCut(depth))?;
        let cut = *crash.get_or_insert_with(|| trace.cut(*at));
        if past.len() == trace.steps.len() {
            exposed = end.or(exposed);
        }
        let tree = Tree::initial(&trace);
        let micro = split(&tree, &trace.steps, bounds.profile, bounds.unit);
        let (mut doubt, mut paths) = (Doubt::new(tree, &trace.steps, &micro), Paths::new(&trace));
        for step in past {
            doubt.advance();
            paths.pass(step);
        }
        let mut view = View::new(&doubt);
        if !is_state(&view, choice) {
            return Err(ReplayError::NotAState(depth));
        }
        let what = if depth == 0 { "run".to_owned() } else { format!("recovery {depth}") };
        done.text += &format!("{what}: {}", describe(&trace.steps, *at, &view, choice, &paths));
        done.orders.push(view.order.clone());
        done.image = view.image(choice);
        let deeper = depth + 1 < id.path.len();
        let checked = judge(subject, run, cut, done.image.clone(), exposed.as_ref(), deeper);
        done.violations = checked.violations;
        if !deeper {
            break;
        }
        trace = checked.trace.ok_or(ReplayError::NoRecovery(depth))?;
        end = checked.exposed;
    }
    for violation in &done.violations {
        let silent = if violation.silent { ", silent" } else { "" };
        let _ = writeln!(done.text, "{}{silent}: {}", violation.property, violation.text);
    }
    if done.violations.is_empty() {
        done.text.push_str("nothing is wrong with this state\n");
    }
    Ok(done)
}

/// Returns whether a crash can produce the state that `choice` selects.
fn is_state(view: &View<'_>, choice: &Choice) -> bool {
    let torn = choice.tear.is_none_or(|tear| {
        let known = tear.bit < view.order.len() && !choice.kept.has(tear.bit);
        let mut with = choice.kept;
        with.insert(tear.bit);
        known && view.order.below[tear.bit].within(&with) && view.places(tear.bit).contains(&tear.at)
    });
    torn && view.order.is_closed(&choice.kept)
}

/// Tracks the most recent path of each inode, for use in messages.
#[derive(Clone, Debug)]
pub struct Paths {
    names: BTreeMap<String, Ino>,
    last: BTreeMap<Ino, String>,
}

impl Paths {
    /// Starts with the paths of the trace's initial tree.
    #[must_use]
    pub fn new(trace: &Trace) -> Self {
        let mut paths = Self { names: BTreeMap::new(), last: BTreeMap::new() };
        trace.inos.iter().for_each(|(path, ino)| paths.put(path, *ino));
        paths
    }

    /// Sets the path by which a file is known until it gets its first name.
    pub fn name_early(&mut self, ino: Ino, path: &str) {
        self.last.insert(ino, path.to_owned());
    }

    /// Applies one step.
    pub fn pass(&mut self, step: &Step) {
        match &step.op {
            Op::Create { path, ino } | Op::Link { path, ino } => self.put(path, *ino),
            Op::Remove { path } => {
                self.names.remove(path);
            }
            Op::Rename { from, to } => {
                let moved = take_out(&mut self.names, from);
                take_out(&mut self.names, to);
                moved.into_iter().for_each(|(rest, ino)| self.put(&format!("{to}{rest}"), ino));
            }
            Op::Exchange { one, other } => {
                let [first, second] = [one, other].map(|path| take_out(&mut self.names, path));
                first.into_iter().for_each(|(rest, ino)| self.put(&format!("{other}{rest}"), ino));
                second.into_iter().for_each(|(rest, ino)| self.put(&format!("{one}{rest}"), ino));
            }
            _ => {}
        }
    }

    /// Returns a file's most recent path.
    #[must_use]
    pub fn of(&self, ino: Ino) -> &str {
        self.last.get(&ino).map_or("a file without a name", String::as_str)
    }

    fn put(&mut self, path: &str, ino: Ino) {
        self.names.insert(path.to_owned(), ino);
        self.last.insert(ino, path.to_owned());
    }
}

/// Removes `path` and everything below it. Returns each value with its key's suffix after `path`.
pub fn take_out<T>(things: &mut BTreeMap<String, T>, path: &str) -> Vec<(String, T)> {
    let is_in = |name: &str| name.strip_prefix(path).is_some_and(|r| r.is_empty() || r.starts_with('/'));
    let names: Vec<String> = things.keys().filter(|name| is_in(name)).cloned().collect();
    names.into_iter().map(|n| (n[path.len()..].to_owned(), things.remove(&n).expect("it is there"))).collect()
}

fn describe(steps: &[Step], at: usize, view: &View<'_>, choice: &Choice, paths: &Paths) -> String {
    let next = steps.get(at).map(|step| format!(", before {}", step_text(step, paths)));
    let next = next.unwrap_or_default();
    let mut text =
        format!("crash after step {at} of {}{next}; what is not listed was durable\n", steps.len());
    for bit in 0..view.order.len() {
        let fate = match choice.tear.filter(|tear| tear.bit == bit) {
            Some(tear) if tear.new_first => format!("torn, new up to byte {} of its block", tear.at),
            Some(tear) => format!("torn, old up to byte {} of its block", tear.at),
            None if choice.kept.has(bit) => "kept".to_owned(),
            None => "lost".to_owned(),
        };
        let op = view.op(bit);
        let step = step_text(&steps[op.step], paths);
        let what = match &op.effect {
            Effect::Data { ino, pages, .. } => {
                let indexes: Vec<usize> = pages.iter().map(|p| p.index).collect();
                format!("{}, data of pages {indexes:?}", paths.of(*ino))
            }
            Effect::Size { ino, from, to } => format!("{}, length {from} to {to}", paths.of(*ino)),
            // Only a cross-directory rename produces two directory changes.
            Effect::Names(_) if bit > 0 && view.op(bit - 1).step == op.step => {
                format!("{step}, the end of the old name")
            }
            Effect::Names(_) => step,
        };
        let _ = writeln!(text, "  {bit:3} {fate}: step {}, {what}", op.step);
    }
    text
}

/// Describes a step for a report.
#[must_use]
pub fn step_text(step: &Step, paths: &Paths) -> String {
    let text = match &step.op {
        Op::CreateDir { path } => format!("the directory {path}"),
        Op::RemoveDir { path } => format!("the removal of the directory {path}"),
        Op::Create { path, .. } => format!("the creation of {path}"),
        Op::CreateUnnamed { .. } => "the creation of a file without a name".to_owned(),
        Op::Link { path, ino } => format!("the name {path} for {}", paths.of(*ino)),
        Op::Symlink { path, target } => format!("the symbolic link {path} to {target}"),
        Op::Write { ino, offset, data } => {
            format!("a write of {} bytes at {offset} of {}", data.len(), paths.of(*ino))
        }
        Op::SetLen { ino, len } => format!("the length {len} of {}", paths.of(*ino)),
        Op::Zero { ino, offset, len } => format!("{len} bytes zeroed at {offset} of {}", paths.of(*ino)),
        Op::Rename { from, to } => format!("the rename of {from} to {to}"),
        Op::Exchange { one, other } => format!("the exchange of {one} and {other}"),
        Op::Remove { path } => format!("the removal of {path}"),
        Op::SyncRange { ino, len: 0, .. } => format!("a sync of the inode of {}", paths.of(*ino)),
        Op::SyncRange { ino, offset, len } => {
            format!("msync of {len} bytes at {offset} of {}", paths.of(*ino))
        }
        Op::SyncData { ino } => format!("fdatasync of {}", paths.of(*ino)),
        Op::SyncAll { ino } => format!("fsync of {}", paths.of(*ino)),
        Op::SyncDir { path } => format!("fsync of the directory \"{path}\""),
        Op::Mark(mark) => format!("mark {mark}"),
    };
    if step.failed { text + ", which failed" } else { text }
}
