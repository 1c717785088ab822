//! Rules that hold for any program's files, checked without running a command.
//!
//! - A file that has moved from a temporary name to a lasting one is complete: see `published`.
//! - An acknowledged text that is a line of some file is still one after a crash, unless the program itself removed it.
//! - If the user has chosen no check, a rewritten or converted file keeps its old or its new data: see `superseded`.
//!   A renamed directory then also has its files: see `staged`.
//!
//! There is no pass if the program replaces durable bytes to which no rule applies: see `overwritten` and `judged`.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::{Deserialize, Serialize};

use crate::explore::expect::Reason;
use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace, State};
use crate::trace::ignored::Ignored;
use crate::trace::recording::Recording;
use crashcheck_core::body::{Body, Entry};
use crashcheck_core::image::PAGE;
use crashcheck_core::trace::Ino;

mod judged;
mod lives;
mod overwritten;
mod published;
mod staged;
mod superseded;

use judged::Unjudged;
use lives::Lives;
use overwritten::Overwritten;
use published::Published;
use staged::Staged;
use superseded::Superseded;

/// Files that are longer are not searched for lines.
const LONGEST: u64 = 16 << 20;
/// How many files' lines are remembered.
const REMEMBERED: usize = 4096;

/// The hash and length of a file's contents.
type Bytes = (u128, u64);

/// Which rules apply.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Rules {
    /// Whether the user has chosen no check.
    pub(crate) is_default_check: bool,
    /// The patterns of `--ignore`.
    pub(crate) ignored: Vec<String>,
    /// The SQLite databases that must pass their integrity check.
    pub(crate) databases: Vec<String>,
}

/// Checks the states of one recording.
#[derive(Debug)]
pub struct Files<'r> {
    recording: &'r Recording,
    lives: Lives,
    overwritten: Overwritten,
    published: Published,
    staged: Staged,
    superseded: Superseded,
    /// Each acknowledged text, with the number of its first acknowledgement, from 1.
    texts: HashMap<&'r [u8], usize>,
    /// A cache of the acknowledged lines in each file's contents.
    lines: HashMap<Bytes, Vec<usize>>,
}

impl<'r> Files<'r> {
    /// Derives the rules from a recording and its micro-operations.
    #[must_use]
    pub fn new(recording: &'r Recording, micro: &'r MicroTrace) -> Self {
        Self::with_rules(recording, micro, &Rules::default())
    }

    pub(crate) fn with_rules(recording: &'r Recording, micro: &'r MicroTrace, rules: &Rules) -> Self {
        let lives = Lives::of(recording);
        let ignored = Ignored::new(&rules.ignored).unwrap_or_default();
        let overwritten = Overwritten::of(recording);
        let superseded = if rules.is_default_check {
            Superseded::new(recording, micro, &lives, &overwritten.in_place, &ignored)
        } else {
            Superseded::default()
        };
        let mut texts = HashMap::new();
        for (at, text) in recording.acks().enumerate().filter(|(_, text)| !text.is_empty()) {
            texts.entry(text.as_bytes()).or_insert(at + 1);
        }
        Self {
            recording,
            published: Published::new(recording, micro, &lives),
            staged: if rules.is_default_check {
                Staged::new(recording, micro, &lives)
            } else {
                Staged::default()
            },
            superseded,
            lives,
            overwritten,
            texts,
            lines: HashMap::new(),
        }
    }

    /// Checks a state.
    ///
    /// # Errors
    /// The rule that it violates.
    pub fn judge(&mut self, point: &mut CrashPoint<'_>, loss: &Loss) -> Result<(), Reason> {
        let state = point.state(loss);
        self.published.judge(&state)?;
        self.staged.judge(&state)?;
        self.superseded.judge(&state)?;
        if self.recording.acks_before(loss.cut) == 0 {
            return Ok(());
        }
        let left = self.standing(&state);
        self.judge_lines(&left, point, loss.cut)
    }

    /// Checks that a state has the acknowledged lines of the lossless state at `point`, which is at `cut`.
    pub(crate) fn judge_as_of(
        &mut self,
        state: &State<'_>,
        point: &mut CrashPoint<'_>,
        cut: usize,
    ) -> Result<(), Reason> {
        let left = self.standing(state);
        self.judge_lines(&left, point, cut)
    }

    fn judge_lines(&mut self, left: &[usize], point: &mut CrashPoint<'_>, cut: usize) -> Result<(), Reason> {
        let acks = self.recording.acks_before(cut);
        let before = self.standing(&point.state(&Loss { cut, ..Loss::default() }));
        let lost = before.into_iter().find(|ack| *ack <= acks && !left.contains(ack));
        match lost.and_then(|ack| self.recording.acks().nth(ack - 1)) {
            Some(text) => Err(format!("acknowledged, but in no file any more: \"{text}\"")),
            None => Ok(()),
        }
    }

    /// The acknowledged texts that are lines of a state's files.
    fn standing(&mut self, state: &State<'_>) -> Vec<usize> {
        let mut all = Vec::new();
        for (_, _, body) in files(state) {
            let Some(body) = body.filter(|body| body.len <= LONGEST) else { continue };
            if self.lines.len() >= REMEMBERED {
                self.lines.clear();
            }
            let texts = &self.texts;
            let lines = self.lines.entry(bytes(Some(body))).or_insert_with(|| lines(body, texts));
            all.extend_from_slice(lines);
        }
        all.sort_unstable();
        all.dedup();
        all
    }
}

fn bytes(body: Option<&Body>) -> Bytes {
    body.map_or((0, 0), |body| (body.sum, body.len))
}

fn files<'s>(state: &'s State<'_>) -> impl Iterator<Item = (&'s str, Ino, Option<&'s Body>)> {
    state.list.iter().filter_map(|listed| match listed.entry {
        Entry::File(ino) => Some((&*listed.path, ino, state.body(ino))),
        _ => None,
    })
}

fn lines(body: &Body, texts: &HashMap<&[u8], usize>) -> Vec<usize> {
    let len = usize::try_from(body.len).expect("it is short");
    let mut all: Vec<u8> = (0..len.div_ceil(PAGE)).flat_map(|page| *body.bytes(page)).collect();
    all.truncate(len);
    all.split(|byte| *byte == b'\n').filter_map(|line| texts.get(line).copied()).collect()
}

fn has_any(body: Option<&Body>, texts: &HashMap<&[u8], usize>) -> bool {
    body.is_some_and(|body| !texts.is_empty() && body.len <= LONGEST && !lines(body, texts).is_empty())
}

/// Whether a text is a line of some file.
pub(crate) fn has_line(state: &State<'_>, text: &str) -> bool {
    let texts = HashMap::from([(text.as_bytes(), 0)]);
    files(state).any(|(.., body)| has_any(body, &texts))
}

/// Whether two files have the same first `len` bytes. Both must be that long.
fn agree_up_to(one: &Body, other: &Body, len: u64) -> bool {
    let pages = (len / PAGE as u64) as usize;
    let rest = (len % PAGE as u64) as usize;
    let sum = |body: &Body| body.terms.from(pages).fold(body.sum, |sum, (_, term)| sum.wrapping_sub(*term));
    sum(one) == sum(other) && one.bytes(pages)[..rest] == other.bytes(pages)[..rest]
}

/// The contents of some files before some steps, with nothing lost.
fn bodies_at(
    micro: &MicroTrace,
    moments: impl Iterator<Item = (usize, Ino)>,
) -> BTreeMap<(usize, Ino), Body> {
    let moments = BTreeSet::from_iter(moments);
    let initial = |ino: Ino| micro.tree.bodies.get(&ino).cloned().unwrap_or_default();
    let mut current: HashMap<Ino, Body> = moments.iter().map(|(_, ino)| (*ino, initial(*ino))).collect();
    let mut ops = micro.split.ops.iter().peekable();
    let mut found = BTreeMap::new();
    for (step, ino) in moments {
        while let Some(op) = ops.next_if(|op| op.step < step) {
            if let Some(body) = op.effect.file().and_then(|ino| current.get_mut(&ino)) {
                op.effect.apply_to(body);
            }
        }
        found.insert((step, ino), current[&ino].clone());
    }
    found
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::trace::recording::Note;
    use crashcheck_core::profile::{Profile, Unit};
    use crashcheck_core::trace::{Op, Step, Trace};

    const FILE: Ino = Ino(0);

    fn create(path: &str, ino: Ino) -> Op {
        Op::Create { path: path.to_owned(), ino }
    }

    fn write(offset: u64, text: &str) -> Op {
        Op::Write { ino: FILE, offset, data: Arc::from(text.as_bytes()) }
    }

    fn rename(from: &str, to: &str) -> Op {
        Op::Rename { from: from.to_owned(), to: to.to_owned() }
    }

    /// The result of a crash after the last step that loses all data.
    fn without_data(ops: Vec<Op>, notes: Vec<Note>) -> Result<(), Reason> {
        let trace = Trace { steps: ops.into_iter().map(Step::from).collect(), ..Trace::default() };
        let recording = Recording { trace, notes, ..Recording::default() };
        let micro = MicroTrace::new(&recording.trace, Profile::PosixStrict, Unit::Sector);
        let mut point = CrashPoint::at(&micro, micro.steps.len());
        let is_data = |op: &u32| micro.op(*op).effect.file().is_some();
        let data: Vec<u32> = point.free().into_iter().filter(is_data).collect();
        let loss = point.losing(data).expect("nothing was synced");
        let mut files = Files::new(&recording, &micro);
        assert_eq!(files.judge(&mut point, &Loss { cut: loss.cut, ..Loss::default() }), Ok(()));
        files.judge(&mut point, &loss)
    }

    #[test]
    fn a_renamed_file_must_be_complete() {
        let check = |ops: Vec<Op>, expected: Result<(), &str>| {
            assert_eq!(without_data(ops, Vec::new()), expected.map_err(str::to_owned));
        };
        let published = || vec![create("tmp", FILE), write(0, "new"), rename("tmp", "conf")];
        check(published(), Err("conf is empty"));
        let link = Op::Link { path: "link".to_owned(), ino: FILE };
        check(vec![create("tmp", FILE), write(0, "new"), link, rename("link", "conf")], Err("conf is empty"));
        let dir = Op::CreateDir { path: "tmp".to_owned() };
        let staged =
            vec![dir, create("tmp/a", FILE), write(0, "new"), create("tmp/b", Ino(1)), rename("tmp", "v")];
        check(staged, Err("v/a is empty"));
        // A rotated log, and a file that is written after its rename.
        let log = vec![create("log", FILE), write(0, "a"), rename("log", "log.1"), create("log", Ino(1))];
        check(log, Ok(()));
        check([published(), vec![write(3, "er")]].concat(), Err("conf is empty"));
        check(vec![create("conf", FILE), write(0, "new")], Ok(()));
    }

    #[test]
    fn an_acknowledged_line_must_survive_a_crash() {
        let check = |line: &str, expected: Result<(), &str>| {
            let ops = vec![create("log", FILE), write(0, line), Op::Mark(0)];
            let notes = vec![Note::Ack("one".to_owned())];
            assert_eq!(without_data(ops, notes), expected.map_err(str::to_owned));
        };
        check("none\none\n", Err("acknowledged, but in no file any more: \"one\""));
        check("none\n", Ok(()));
    }
}
