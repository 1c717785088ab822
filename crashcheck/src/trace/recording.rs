//! A recording: a trace of file operations, with the caller and call site of each step.
//!
//! The trace alone determines the crash states; the rest serves reports and checkers. What could not be recorded is a
//! [`Gap`], which rules out a pass.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::advice;
use crate::sandbox::links::{Link, Links};
use crate::sandbox::multi_dir::{self, Part};
use crate::trace::metadata::Metadata;
use crashcheck_core::replay::{Paths, take_out};
use crashcheck_core::trace::{Ino, Op, Trace};

/// A recorded run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recording {
    /// The operations. [`Op::Mark`] with value `n` refers to `notes[n]`.
    #[serde(with = "super::encoding")]
    pub trace: Trace,
    /// The details of each step.
    pub metas: Vec<Meta>,
    /// The program's announcements and acknowledgements, in order.
    pub notes: Vec<Note>,
    /// Notes from before the recording began, which apply at every crash point.
    pub before: Vec<Note>,
    /// The names of the calls that `metas` refers to.
    pub calls: Vec<String>,
    /// The threads that `metas` refers to.
    pub tasks: Vec<Task>,
    /// The call stacks, innermost frame first and script frames before native ones. Entry 0 is empty and means unknown.
    pub sites: Vec<Vec<Frame>>,
    /// The files that frames are in.
    pub modules: Vec<Module>,
    /// The last permission bits of each file. States use them only if there is no `metadata`.
    pub modes: BTreeMap<Ino, u32>,
    /// What could not be recorded.
    pub gaps: Vec<Gap>,
    /// Where the recording is from.
    pub origin: Origin,
    /// Modes, owners, modification times and extended attributes. The file stores them after the other fields.
    #[serde(skip)]
    pub metadata: Metadata,
}

/// A message from the program about its writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Note {
    /// An announcement: this write is about to start.
    Begin(String),
    /// An acknowledgement: this write is durable.
    Ack(String),
}

impl Note {
    /// The message's text.
    #[must_use]
    pub fn text(&self) -> &str {
        match self {
            Self::Begin(text) | Self::Ack(text) => text,
        }
    }

    /// The text, if this is an acknowledgement.
    #[must_use]
    pub fn ack(&self) -> Option<&str> {
        match self {
            Self::Begin(_) => None,
            Self::Ack(text) => Some(text),
        }
    }
}

/// How a step came about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    /// An index into [`Recording::calls`].
    pub call: u32,
    /// An index into [`Recording::tasks`].
    pub task: u32,
    /// How many steps there were when the call began.
    pub entered: u64,
    /// When it returned, in microseconds from the start of the recording. Informational only.
    pub micros: u64,
    /// An index into [`Recording::sites`].
    pub site: u32,
}

/// A stack frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Frame {
    /// An index into [`Recording::modules`], or [`ANONYMOUS`].
    pub module: u32,
    /// The address within the module, or the absolute address for anonymous code. In a script, the line, or 0 if
    /// unknown.
    pub at: u64,
}

/// The module of code without a file: JIT output and the vDSO.
pub const ANONYMOUS: u32 = u32::MAX;

/// A file with code, or a function of a script.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Module {
    /// Its path.
    pub path: String,
    /// Its build ID, if it has one.
    pub id: Vec<u8>,
    /// Its length in bytes.
    pub len: u64,
    /// The function's name, for a script. `id` and `len` are then unset.
    pub function: Option<String>,
}

/// A thread that did something.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    /// The thread ID.
    pub tid: u32,
    /// The process ID.
    pub pid: u32,
    /// Its name.
    pub name: String,
}

/// Something that could not be recorded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The file, or empty for all of them.
    pub path: String,
    /// Why.
    pub reason: String,
}

/// Where a recording is from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// Which recorder: `fuse`, `ptrace`, `block`.
    pub recorder: String,
    /// The directory's absolute path, over which states are mounted.
    pub dir: String,
    /// The directory as the user wrote it.
    pub given: String,
    /// The directories, if there were several.
    pub parts: Vec<Part>,
    /// The command.
    pub command: Vec<String>,
    /// The command's working directory.
    pub cwd: String,
    /// The kernel's release.
    pub kernel: String,
    /// The file system under the directory.
    pub filesystem: String,
    /// How the command ended: its exit code, or 128 and a signal's number.
    pub exit: i32,
    /// Whether this user recorded it on this machine. For a file, its seal decides.
    #[serde(skip)]
    pub here: bool,
}

impl Recording {
    /// The name of the call that made a step.
    #[must_use]
    pub fn call(&self, step: usize) -> &str {
        let name = self.metas.get(step).and_then(|meta| self.calls.get(meta.call as usize));
        name.map_or("", String::as_str)
    }

    /// The thread of a step, as `name[pid]` or `name[pid/tid]`. Empty if the kernel acted on its own.
    #[must_use]
    pub fn who(&self, step: usize) -> String {
        let task = self.metas.get(step).and_then(|meta| self.tasks.get(meta.task as usize));
        match task {
            None | Some(Task { tid: 0, .. }) => String::new(),
            Some(Task { tid, pid, name }) if tid == pid => format!("{name}[{pid}]"),
            Some(Task { tid, pid, name }) => format!("{name}[{pid}/{tid}]"),
        }
    }

    /// The frames of the call that made a step, the innermost first; none if they are not known.
    #[must_use]
    pub fn frames(&self, step: usize) -> &[Frame] {
        let site = self.metas.get(step).and_then(|meta| self.sites.get(meta.site as usize));
        site.map_or(&[], Vec::as_slice)
    }

    /// The notes recorded before a crash point.
    #[must_use]
    pub fn said_before(&self, cut: usize) -> &[Note] {
        let earlier = self.trace.steps[..cut].iter().filter(|step| matches!(step.op, Op::Mark(_))).count();
        &self.notes[..earlier]
    }

    /// The history for an oracle at a crash point. A program that announces nothing is assumed to write sequentially,
    /// and everything that it acknowledges later counts as announced.
    #[must_use]
    pub fn told_before(&self, cut: usize) -> Vec<Note> {
        let earlier = self.said_before(cut);
        if self.notes.iter().any(|note| note.ack().is_none()) {
            return earlier.to_vec();
        }
        let begin = |note: &Note| Note::Begin(note.text().to_owned());
        let later = self.notes[earlier.len()..].iter().map(begin);
        earlier.iter().flat_map(|note| [begin(note), note.clone()]).chain(later).collect()
    }

    /// The acknowledgements, in order.
    pub fn acks(&self) -> impl Iterator<Item = &str> {
        self.notes.iter().filter_map(Note::ack)
    }

    /// The acknowledgements that a checker gets at a crash point, including those from before the recording.
    pub(crate) fn acks_at(&self, cut: usize) -> impl Iterator<Item = &str> {
        self.before.iter().chain(self.said_before(cut)).filter_map(Note::ack)
    }

    /// The number of acknowledgements before a crash point.
    #[must_use]
    pub fn acks_before(&self, cut: usize) -> usize {
        self.said_before(cut).iter().filter(|note| note.ack().is_some()).count()
    }

    /// Why this recording cannot support a pass, if so: the command failed or changed nothing.
    #[must_use]
    pub fn idle(&self) -> Option<String> {
        if self.origin.exit != 0 {
            let exit = self.origin.exit;
            return Some(format!(
                "the recorded command failed (exit code {exit}), so the rest of its work was not tested: record a run that \
                 succeeds"
            ));
        }
        let idle = || {
            let next = if advice::offers("--dir") { "give --dir" } else { "record" };
            format!(
                "the recorded command changed nothing in {}: {next} the directory that it writes to",
                self.origin.dir
            )
        };
        (!self.changes()).then(idle)
    }

    /// The paths before the first step. A file that will enter from outside is known by its first name here.
    pub(crate) fn paths(&self) -> Paths {
        let (mut paths, mut entering) = (Paths::new(&self.trace), None);
        for (at, step) in self.trace.steps.iter().enumerate() {
            match &step.op {
                Op::CreateUnnamed { ino } => entering = Some((*ino, self.call(at))),
                // One call makes and links such a file. With `O_TMPFILE`, the calls differ.
                Op::Link { path, ino } if entering.take() == Some((*ino, self.call(at))) => {
                    paths.name_early(*ino, path);
                }
                _ => {}
            }
        }
        paths
    }

    /// The symbolic links that any state has, if it is shown at `dir` or at these parts.
    pub(crate) fn links(&self, dir: &Path, parts: &[Part]) -> Links {
        let (root, dirs) = match parts {
            [] => (dir.to_owned(), vec![dir.to_owned()]),
            _ => (multi_dir::top(parts).unwrap_or_else(|| "/".into()), parts.iter().map(Part::dir).collect()),
        };
        let decoded = |text: &str| PathBuf::from(crashcheck_console::names::name(text));
        let link =
            |path: &str, target: &str| Link { path: root.join(decoded(path)), target: decoded(target) };
        let mut current = self.trace.initial.links.clone();
        let mut links: BTreeSet<Link> = current.iter().map(|(path, target)| link(path, target)).collect();
        for step in &self.trace.steps {
            let (to, arrived) = match &step.op {
                Op::Symlink { path, target } => (path, vec![(String::new(), target.clone())]),
                Op::Rename { from, to } => (to, take_out(&mut current, from)),
                _ => continue,
            };
            for (rest, target) in arrived {
                links.insert(link(&format!("{to}{rest}"), &target));
                current.insert(format!("{to}{rest}"), target);
            }
        }
        Links { dirs, links }
    }

    /// Whether anything was changed.
    #[must_use]
    pub fn changes(&self) -> bool {
        self.trace.steps.iter().any(|step| !is_sync(&step.op) && !matches!(step.op, Op::Mark(_)))
    }

    /// How many of the steps are syncs.
    #[must_use]
    pub fn syncs(&self) -> usize {
        self.trace.steps.iter().filter(|step| is_sync(&step.op)).count()
    }

    /// How many syncs succeeded.
    #[must_use]
    pub fn syncs_that_returned(&self) -> usize {
        self.trace.steps.iter().filter(|step| is_sync(&step.op) && !step.failed).count()
    }
}

/// Whether an operation is a sync.
#[must_use]
pub fn is_sync(op: &Op) -> bool {
    matches!(op, Op::SyncData { .. } | Op::SyncRange { .. } | Op::SyncAll { .. } | Op::SyncDir { .. })
}

/// The names that an operation makes, removes or changes; the old one comes first.
#[must_use]
pub fn names(op: &Op) -> Vec<&str> {
    match op {
        Op::CreateDir { path }
        | Op::RemoveDir { path }
        | Op::Create { path, .. }
        | Op::Link { path, .. }
        | Op::Symlink { path, .. }
        | Op::Remove { path } => vec![path],
        Op::Rename { from: one, to: other } | Op::Exchange { one, other } => vec![one, other],
        _ => Vec::new(),
    }
}

/// The directory that a name is in.
#[must_use]
pub fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}
