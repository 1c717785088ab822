//! Two rules that hold for any program's files, checked without running a command.
//!
//! A file that is created, written and renamed in one sequence, and not changed later, must be complete under its new
//! name. The rename can also be of a link to it, of a new directory that holds it, or from outside. An acknowledged
//! text that is a line of some file must still be one after a crash, unless the program itself removed it.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use crate::explore::expect::Reason;
use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace, State};
use crate::trace::recording::{Recording, is_sync};
use crashcheck_core::body::{Body, Entry};
use crashcheck_core::image::PAGE;
use crashcheck_core::trace::{Ino, Op};

/// Files that are longer are not searched for lines.
const LONGEST: u64 = 16 << 20;
/// How many files' lines are remembered.
const REMEMBERED: usize = 4096;

/// The hash and length of a file's contents.
type Bytes = (u128, u64);

/// Checks the states of one recording.
#[derive(Debug)]
pub struct Files<'r> {
    recording: &'r Recording,
    /// The new path and expected contents of each renamed file.
    whole: HashMap<Ino, (String, Bytes)>,
    /// Each acknowledged text, with the number of its first acknowledgement, from 1.
    texts: HashMap<&'r [u8], usize>,
    /// A cache of the acknowledged lines in each file's contents.
    lines: HashMap<Bytes, Vec<usize>>,
}

impl<'r> Files<'r> {
    /// Derives the rules from a recording and its micro-operations.
    #[must_use]
    pub fn new(recording: &'r Recording, micro: &'r MicroTrace) -> Self {
        let mut texts = HashMap::new();
        for (at, text) in recording.acks().enumerate().filter(|(_, text)| !text.is_empty()) {
            texts.entry(text.as_bytes()).or_insert(at + 1);
        }
        Self { recording, whole: whole(recording, micro), texts, lines: HashMap::new() }
    }

    /// Checks a state.
    ///
    /// # Errors
    /// The rule that it violates.
    pub fn judge(&mut self, point: &mut CrashPoint<'_>, loss: &Loss) -> Result<(), Reason> {
        let state = point.state(loss);
        for (path, ino, body) in files(&state) {
            let Some((_, whole)) = self.whole.get(&ino).filter(|(new, _)| new == path) else { continue };
            match bytes(body) {
                found if found == *whole => {}
                (_, 0) => return Err(format!("{path} is empty")),
                (0, _) => return Err(format!("{path} holds only zeros")),
                _ => return Err(format!("{path} is there in part")),
            }
        }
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

/// The files that were created, written and renamed in one sequence, and not changed later.
fn whole(recording: &Recording, micro: &MicroTrace) -> HashMap<Ino, (String, Bytes)> {
    // The file created last, or the files of the directory `staging`, until an unrelated operation intervenes.
    let (mut made, mut staging): (Vec<(&str, Ino)>, Option<&str>) = Default::default();
    let mut renamed: BTreeMap<Ino, (usize, String)> = BTreeMap::new();
    for (at, step) in micro.steps.iter().enumerate() {
        let is_staged = |path: &str| staging.is_some_and(|dir| Path::new(path).starts_with(dir));
        let is_made = |ino: &Ino| made.iter().rev().any(|(_, of)| of == ino);
        match &step.op {
            Op::Create { path, ino } if is_staged(path) => made.push((path, *ino)),
            Op::CreateDir { path } if is_staged(path) => {}
            Op::Create { path, ino } => (made, staging) = (vec![(path.as_str(), *ino)], None),
            Op::CreateUnnamed { ino } => (made, staging) = (vec![("", *ino)], None),
            Op::CreateDir { path } => (made, staging) = (Vec::new(), Some(path.as_str())),
            Op::Link { path, ino } if is_made(ino) && recording.call(at) == "rename" => {
                renamed.insert(*ino, (at + 1, path.clone()));
                made.clear();
            }
            Op::Link { path, ino } if is_made(ino) => made.push((path, *ino)),
            Op::Rename { from, to } => {
                let moved = made.drain(..).filter(|(path, _)| Path::new(path).starts_with(from));
                renamed
                    .extend(moved.map(|(path, ino)| (ino, (at + 1, format!("{to}{}", &path[from.len()..])))));
                staging = None;
            }
            Op::Write { ino, .. } | Op::SetLen { ino, .. } | Op::Zero { ino, .. } => {
                renamed.remove(ino);
                if !is_made(ino) {
                    (made, staging) = Default::default();
                }
            }
            // A directory can only replace an empty one.
            Op::Remove { .. } | Op::RemoveDir { .. } if staging.is_some() => {}
            op if is_sync(op) => {}
            Op::Mark(note) if recording.notes[*note as usize].ack().is_none() => {}
            _ => (made, staging) = Default::default(),
        }
    }
    let mut renamed: Vec<(usize, String, Ino)> =
        renamed.into_iter().map(|(ino, (cut, path))| (cut, path, ino)).collect();
    renamed.sort_unstable();
    let mut point = CrashPoint::new(micro);
    let mut held = |(cut, path, ino)| {
        point.go(cut);
        (ino, (path, bytes(point.state(&Loss { cut, ..Loss::default() }).body(ino))))
    };
    renamed.into_iter().map(&mut held).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::trace::recording::Note;
    use crashcheck_core::profile::{Profile, Unit};
    use crashcheck_core::trace::{Step, Trace};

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
        let log = vec![create("log", FILE), write(0, "a"), create("other", Ino(1)), rename("log", "log.1")];
        check(log, Ok(()));
        check([published(), vec![write(3, "er")]].concat(), Ok(()));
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
