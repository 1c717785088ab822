//! Negative controls, which show whether a test of durability could have failed.
//!
//! A control is an early state with later acknowledgements. It is *caught* if the checker rejects it, but accepts the
//! same state with the acknowledgements that belong to it. If none is caught, the checker either tests consistency
//! alone, which is fine, or it is meant to test durability and cannot, which rules out a pass. Further experiments
//! distinguish the two.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use crate::advice;
use crate::console::{count, names};
use crate::explain::coverage::{Controls, Durability, Shown};
use crate::explore::checker::CheckerOptions;
use crate::explore::expect::Expect;
use crate::explore::options::Options;
use crate::explore::worker::control::Control;
use crate::explore::worker::{Purpose, Reply, WorkerPool};
use crate::record::trace_writer::ACK;
use crate::trace::crash_states::{Loss, MicroTrace};
use crate::trace::ignored::Ignored;
use crate::trace::recording::{Note, Recording, is_sync};
use crashcheck_core::body::{Entry, Listed};
use crashcheck_core::trace::{Ino, Op, Step};

mod experiments;

/// How many acknowledgements are tried one by one, if the last ones are not missed together.
const MOST_SINGLE: usize = 3;
const IN_IGNORED: &str = "its data may be in the files given to --ignore";

/// The time budget ended before a control was checked.
#[derive(Debug, thiserror::Error)]
#[error("time ran out before the negative controls were checked")]
struct Late;

/// A control could not run.
#[derive(Debug, thiserror::Error)]
#[error(
    "the checker may depend on {0}, which is outside the directory, and an untrusted recording cannot test that: record and \
     explore in one step, with `crashcheck test`"
)]
struct Untrusted(String);

/// A control could not empty all the files that were written outside the directory.
#[derive(Debug, thiserror::Error)]
#[error(
    "the checker may depend on files outside the directory, and the program wrote too many there to test that: record a \
     directory that contains them"
)]
struct TooManyOutside;

/// Like [`run`], with a worker of its own.
pub(crate) fn of(recording: &Recording, checker: &CheckerOptions) -> anyhow::Result<Controls> {
    let options = Options::new(PathBuf::new(), names::name(&recording.origin.dir).into(), checker.clone());
    run(recording, &options, None, &mut WorkerPool::start_on(recording, &options)?)
}

/// Runs the controls for a recording whose final state has passed. No other job may be pending.
///
/// `search` is given if the recording is the whole test, with the files that its search ignores. Otherwise, the checker may be meant
/// for what another boot changes, or a run with a fault.
pub(crate) fn run(
    recording: &Recording,
    options: &Options,
    search: Option<&Ignored>,
    workers: &mut WorkerPool,
) -> anyhow::Result<Controls> {
    // A later boot that promises nothing new starts from a state that already keeps its promises.
    let earlier: HashSet<&str> = recording.before.iter().filter_map(Note::ack).collect();
    if !earlier.is_empty() && recording.acks().all(|ack| earlier.contains(ack)) {
        return Ok(Controls::default());
    }
    let is_ack = |op: &Op| matches!(op, Op::Mark(note) if recording.notes[*note as usize].ack().is_some());
    let acks = (1..).zip(&recording.trace.steps).filter(|(_, step)| is_ack(&step.op)).map(|(cut, _)| cut);
    let checker = &options.checker;
    let ignored = &search.cloned().unwrap_or_default();
    let micro =
        MicroTrace::new(&recording.trace, options.profile, options.unit).ignoring(ignored, &recording.trace);
    let mut trial = Trial {
        micro: &micro,
        opens_changes: false,
        recording,
        expect: checker.expect.as_ref(),
        has_then: checker.then.is_some(),
        is_persistent: checker.persistent,
        ignored: ignored.texts(),
        workers,
        acks: acks.collect(),
        reads_acks: false,
        result: Controls::default(),
    };
    let objection = if trial.acks.is_empty() { trial.without_acks() } else { trial.with_acks() };
    let near_miss = recording.metadata.context.near_miss.as_deref().filter(|line| !is_echo(recording, line));
    let objection = objection.and_then(|mut objection| {
        if let Some(line) = near_miss.filter(|_| objection.is_none() && trial.accepts_acks())
            && trial.hides_a_loss(line)?
        {
            objection = Some(format!("the check is of durability, but {}", not_recognised(line)));
        }
        if objection.is_none() && search.is_some() { trial.wrong_place(checker) } else { Ok(objection) }
    });
    let mut result = trial.result;
    result.objection = match objection {
        // The search cannot finish either, which is reported.
        Err(e) if e.is::<Late>() => None,
        Err(e) if e.is::<Untrusted>() || e.is::<TooManyOutside>() => Some(e.to_string()),
        objection => objection?,
    };
    result.notes.extend(near_miss.map(not_recognised));
    let outside = recording.metadata.context.outside_text();
    result
        .notes
        .extend(outside.map(|files| format!("no crash affects {files}, written outside the directory")));
    Ok(result)
}

struct Trial<'t> {
    recording: &'t Recording,
    micro: &'t MicroTrace,
    expect: Option<&'t Expect>,
    has_then: bool,
    is_persistent: bool,
    ignored: Vec<String>,
    workers: &'t mut WorkerPool,
    /// The crash point after each acknowledgement.
    acks: Vec<usize>,
    /// Whether the checker has read the file of acknowledgements.
    reads_acks: bool,
    /// Whether it has opened a file that the program has changed.
    opens_changes: bool,
    result: Controls,
}

impl Trial<'_> {
    /// Returns the objection to a pass, if the program acknowledged nothing.
    fn without_acks(&mut self) -> anyhow::Result<Option<String>> {
        let near_miss = self.recording.metadata.context.near_miss.as_deref();
        let needs_acks = self.expect.is_some_and(Expect::needs_history)
            || (self.accepts_acks() && self.rejects_made_up(self.start(), "1")?)
            || self.reads_acks;
        let hint = near_miss.map_or_else(
            || {
                "print `durable-ack TEXT` on a line of its own after each durable write, and flush it"
                    .to_owned()
            },
            not_recognised,
        );
        Ok(needs_acks.then(|| format!("the check is of durability, but nothing was acknowledged; {hint}")))
    }

    /// Returns the objection to a pass, if the program acknowledged something.
    fn with_acks(&mut self) -> anyhow::Result<Option<String>> {
        if !self.accepts_acks() {
            return Ok(None);
        }
        let count = self.acks.len();
        // The state at an acknowledgement is a better control than the initial one, which may fail only because the
        // store does not exist yet.
        let singles = (1..count).rev().take(MOST_SINGLE).filter(|_| count > 2).map(|ack| (ack, ack + 1));
        let mut later: Vec<(usize, usize)> = [(1, count)].into_iter().chain(singles).collect();
        later.retain(|(at, promised)| self.changes_between(self.acks[at - 1], self.acks[promised - 1]));
        let is_caught_later = self.catches_any(&later)?;
        let initial = [(0, count), (0, 1)];
        if is_caught_later || (self.has_store_at_start() && self.catches_any(&initial[..count.min(2)])?) {
            // The initial state may lack no more than a marker. A checker that misses later writes may keep a ledger outside.
            if !is_caught_later
                && (self.finds_acks_outside()? || (!later.is_empty() && self.needs_outside()?))
            {
                return Ok(Some(self.could_not_fail(&self.outside_cause())));
            }
            if self.finds_acks_in_ignored()? {
                return Ok(Some(self.could_not_fail(IN_IGNORED)));
            }
            let missed = self.result.controls.iter().find(|shown| !shown.caught);
            self.result.notes.extend(missed.map(|shown| {
                format!("the checker accepted {}, so it may not check every acknowledgement", shown.control)
            }));
            let follows = |pair: &&[usize]| self.recording.trace.steps[pair[0]..pair[1]].iter().all(is_note);
            let together = self.acks.windows(2).filter(follows).count();
            let is_batch = count > 1 && together == count - 1;
            self.result.durability = if is_batch { Durability::AllAtOnce } else { Durability::Tested };
            self.result.notes.extend((together * 2 >= count).then(|| {
                "acknowledgements arrived in batches; if the program made them earlier, its output is buffered or piped, \
                 and durability was not tested in between: flush each line"
                    .to_owned()
            }));
            return Ok(None);
        }
        Ok(self.cause()?.map(|cause| self.could_not_fail(&cause)))
    }

    /// Why no control was caught, or `None` if the checker does not test durability or nothing is known.
    fn cause(&mut self) -> anyhow::Result<Option<String>> {
        if self.result.controls.is_empty() {
            return Ok(None);
        }
        let (end, last) =
            (self.recording.trace.steps.len(), self.recording.acks().last().unwrap_or_default());
        let needs_acks =
            self.expect.is_some_and(Expect::needs_history) || self.rejects_made_up(end, &unlike(last))?;
        if self.expect == Some(&Expect::Files)
            && self.acknowledges_unsynced_line()
            && !self.finds_acks_in_ignored()?
        {
            return Ok(Some(
                "the acknowledged lines were there before: start from a directory that lacks them".to_owned(),
            ));
        }
        if !needs_acks && !self.reads_acks {
            if self.expect.is_none() && !self.is_persistent {
                let note = "the program made acknowledgements, but the checker never read $CRASHCHECK_ACKS";
                self.result.notes.push(note.to_owned());
            }
            return Ok(None);
        }
        Ok(if self.needs_outside()? {
            Some(self.outside_cause())
        } else if self.finds_acks_in_ignored()? {
            Some(IN_IGNORED.to_owned())
        } else if !self.rewrites_old_data() && self.fails_without_syncs()? {
            None
        } else if needs_acks || self.rewrites_old_data() || self.changes_nothing() {
            Some("it finds the acknowledged data elsewhere: start from a directory that lacks it, and record every directory that the program writes to".to_owned())
        } else if !self.rejects(Control { garbled: true, ..self.at(end) })? {
            Some("it also accepts garbage in every changed file: make it read them, and exit with an error if they are wrong".to_owned())
        } else {
            let note =
                "the checker reads the acknowledgements, but accepts states that lack acknowledged writes";
            self.result.notes.push(note.to_owned());
            None
        })
    }

    /// Returns the objection to a pass, if the checker looks in the wrong place.
    fn wrong_place(&mut self, checker: &CheckerOptions) -> anyhow::Result<Option<String>> {
        let may_be_blind = self.result.durability == Durability::NotTested
            && self.expect != Some(&Expect::Files)
            && checker.has_client()
            && self.changes_a_file();
        let place = if checker.parts.is_empty() {
            "the recorded directory"
        } else {
            "the directories' common parent"
        };
        Ok((may_be_blind && self.is_blind()?).then(|| {
            format!(
                "the test could not have failed, because the checker opens no file that the program changed, and misses no name; \
                 check its paths: it runs in {place}"
            )
        }))
    }

    fn could_not_fail(&self, cause: &str) -> String {
        format!(
            "the test could not have failed, because the checker accepts states that lack acknowledged writes; {cause}"
        )
    }

    fn outside_cause(&self) -> String {
        let files = self.recording.metadata.context.outside_text().unwrap_or_default();
        let how = if advice::offers("--by") { "give each with --dir" } else { "record all of them" };
        format!(
            "it depends on what was written outside the directory, to {files}: if there are several directories, {how}"
        )
    }

    /// Whether acknowledgements can affect the result. SQLite's integrity check does not look at the rows.
    fn accepts_acks(&self) -> bool {
        self.has_then || !matches!(self.expect, Some(Expect::Sqlite(_)))
    }

    /// The built-in check rejects a missing SQLite file after any acknowledgement, which says nothing about its rows.
    fn has_store_at_start(&self) -> bool {
        !matches!(self.expect, Some(Expect::Sqlite(path)) if !self.recording.trace.inos.contains_key(path))
    }

    /// The crash point before the writes that are acknowledged.
    fn start(&self) -> usize {
        self.recording.metadata.context.client.as_ref().map_or(0, |client| *client.start())
    }

    /// Whether the run does more than create and remove directories, so that the checker has a changed file to open.
    fn changes_a_file(&self) -> bool {
        let is_of_directory = |op: &Op| matches!(op, Op::CreateDir { .. } | Op::RemoveDir { .. });
        self.recording
            .trace
            .steps
            .iter()
            .any(|step| !(is_sync(&step.op) || is_note(step) || is_of_directory(&step.op)))
    }

    /// Whether the run leaves the directory as it found it.
    fn changes_nothing(&self) -> bool {
        self.recording.trace.initial.hash() == self.micro.split.last.image().hash()
    }

    /// Whether it leaves a file that it writes as it found it. The second run of a test does.
    fn rewrites_old_data(&self) -> bool {
        let micro = self.micro;
        let (first, last) = (&self.recording.trace.initial, micro.split.last.image());
        let written = micro.steps.iter().filter_map(|step| match step.op {
            Op::Write { ino, .. } => Some(ino),
            _ => None,
        });
        let written: HashSet<Ino> = written.collect();
        let is_repeated = |listed: &Listed| {
            matches!(listed.entry, Entry::File(ino) if written.contains(&ino))
                && first
                    .files
                    .get(&*listed.path)
                    .is_some_and(|old| old.len > 0 && *old == last.files[&*listed.path])
        };
        micro.split.last.list().iter().any(is_repeated)
    }

    fn changes_between(&self, from: usize, to: usize) -> bool {
        self.recording.trace.steps[from..to].iter().any(|step| !is_sync(&step.op) && !is_note(step))
    }

    /// A control with the acknowledgements of a crash point.
    fn at(&self, promised: usize) -> Control {
        Control { promised, ignored: self.ignored.clone(), ..Control::default() }
    }

    /// Tries controls until one is caught. Each is the number of the acknowledgement whose state is shown, or 0 for the
    /// initial state, and the number of acknowledgements that the checker gets.
    fn catches_any(&mut self, controls: &[(usize, usize)]) -> anyhow::Result<bool> {
        for (at, promised) in controls.iter().copied() {
            let cut = at.checked_sub(1).map_or(self.start(), |ack| self.acks[ack]);
            let Some(caught) = self.compare(cut, self.at(self.acks[promised - 1]))? else { continue };
            let state = if at == 0 {
                "the initial state".to_owned()
            } else {
                format!("the state at acknowledgement {at}")
            };
            let control = format!("{state} with {}", count(promised, "acknowledgement"));
            self.result.controls.push(Shown { control, caught });
            if caught {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the checker's result depends on the acknowledgements.
    fn rejects_made_up(&mut self, cut: usize, text: &str) -> anyhow::Result<bool> {
        let control = Control { made_up: Some(text.to_owned()), ..self.at(cut) };
        Ok(self.compare(cut, control)? == Some(true))
    }

    /// Whether the final state fails once the files that were written outside the directory are empty.
    fn needs_outside(&mut self) -> anyhow::Result<bool> {
        let emptied = self.recording.metadata.context.outside.clone();
        self.require_trusted_paths()?;
        let is_rejected = self.recording.origin.here
            && !emptied.is_empty()
            && self.rejects(Control { emptied, ..self.at(self.recording.trace.steps.len()) })?;
        self.if_conclusive(is_rejected)
    }

    /// Returns the result of a control that empties the outside files. If the recorder could not follow all of them, the
    /// checker may have accepted the control only because its log was among the others.
    fn if_conclusive(&self, is_rejected: bool) -> anyhow::Result<bool> {
        anyhow::ensure!(
            is_rejected || !self.recording.metadata.context.is_outside_incomplete,
            TooManyOutside
        );
        Ok(is_rejected)
    }

    /// The paths in a recording from elsewhere are not emptied. If the checker can read one, a pass would rest on a control that
    /// did not run.
    fn require_trusted_paths(&self) -> Result<(), Untrusted> {
        let mut outside = self.recording.metadata.context.outside.iter();
        match outside.find(|file| !self.recording.origin.here && Path::new(&names::name(file)).is_file()) {
            Some(file) => Err(Untrusted(file.clone())),
            None => Ok(()),
        }
    }

    /// Whether the checker rejects a variant of the final state.
    fn rejects(&mut self, control: Control) -> anyhow::Result<bool> {
        let [passes] = self.passes([(control.promised, Purpose::Control(control))])?;
        Ok(!passes)
    }

    /// Whether the checker rejects a control. Returns `None` if it also rejects the real state at that crash point.
    fn compare(&mut self, cut: usize, control: Control) -> anyhow::Result<Option<bool>> {
        let [real, control] = self.passes([(cut, Purpose::Check), (cut, Purpose::Control(control))])?;
        Ok(real.then_some(!control))
    }

    /// Checks the lossless states at some crash points.
    fn passes<const N: usize>(&mut self, jobs: [(usize, Purpose); N]) -> anyhow::Result<[bool; N]> {
        self.passes_with_losses(jobs.map(|(cut, purpose)| (Loss { cut, ..Loss::default() }, purpose)))
    }

    /// Checks some states. A failure counts only if it repeats.
    fn passes_with_losses<const N: usize>(
        &mut self,
        jobs: [(Loss, Purpose); N],
    ) -> anyhow::Result<[bool; N]> {
        let replies: [Reply; N] = self.workers.ask_all(jobs.clone())?.try_into().map_err(|_| Late)?;
        let mut passes = [true; N];
        for ((job, reply), passes) in jobs.into_iter().zip(replies).zip(&mut passes) {
            self.reads_acks |= reply.read_acks;
            self.opens_changes |= reply.opened_changes;
            if let Err(reason) = reply.result {
                *passes = self.workers.ask_all([job])?.pop().ok_or(Late)?.result.is_ok();
                if *passes {
                    self.result.flakes.note(&reason);
                }
            }
        }
        Ok(passes)
    }
}

/// Whether a near miss only repeats a real acknowledgement, as `sh -x` does. The line is quoted, and may be cut short.
fn is_echo(recording: &Recording, line: &str) -> bool {
    let text = line.split_once(ACK).map(|(_, text)| text.trim_end_matches(['"', '\'']));
    text.is_some_and(|text| recording.acks().any(|ack| ack.starts_with(text)))
}

fn not_recognised(line: &str) -> String {
    format!(
        "{line} is no acknowledgement: the recorded command must print a line that starts with `durable-ack `, including \
         the space"
    )
}

fn is_note(step: &Step) -> bool {
    matches!(step.op, Op::Mark(_))
}

/// An acknowledgement of the same form as `text`, so that a checker can parse it, but of another write.
fn unlike(text: &str) -> String {
    if !text.contains(|c: char| c.is_ascii_digit()) {
        return format!("{text}x");
    }
    let runs = text.as_bytes().chunk_by(|one, next| one.is_ascii_digit() == next.is_ascii_digit());
    let longer = runs.flat_map(|run| [run, if run[0].is_ascii_digit() { b"9" } else { b"" }]);
    String::from_utf8_lossy(&longer.collect::<Vec<_>>().concat()).into_owned()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_made_up_acknowledgement_keeps_the_form() {
        assert_eq!(["3", "set key12 é4", "put a"].map(super::unlike), ["39", "set key129 é49", "put ax"]);
    }
}
