//! The experiments that show what a checker's result depends on, where no early state with later acknowledgements does.

use super::Trial;
use crate::explain::coverage::{Durability, Shown};
use crate::explore::expect::Expect;
use crate::explore::expect::files::has_line;
use crate::explore::worker::Purpose;
use crate::explore::worker::control::Control;
use crate::record::trace_writer::notes::meant_text;
use crate::trace::crash_states::{CrashPoint, Loss};
use crate::trace::recording::is_sync;
use crashcheck_core::trace::Op;

/// How many crash points an experiment tries, and how many single directory changes.
const SAMPLES: usize = 12;

/// Up to [`SAMPLES`] evenly spaced items, from the last one back.
fn sample<T>(items: Vec<T>) -> impl Iterator<Item = T> {
    let stride = items.len().div_ceil(SAMPLES).max(1);
    items.into_iter().rev().step_by(stride)
}

impl Trial<'_> {
    fn end(&self) -> usize {
        self.micro.steps.len()
    }

    fn accepts(&mut self, loss: &Loss, control: Control) -> anyhow::Result<bool> {
        let [passes] = self.passes_with_losses([(loss.clone(), Purpose::Control(control))])?;
        Ok(passes)
    }

    /// Whether the checker rejects a state because of the acknowledgements. An oracle rejects any data without them.
    fn rejects_for_acks(&mut self, loss: &Loss, control: Control) -> anyhow::Result<bool> {
        Ok(!self.accepts(loss, control.clone())?
            && (self.expect.is_some_and(Expect::needs_history)
                || self.accepts(loss, Control { promised: 0, ..control })?))
    }

    /// Whether the acknowledged data is missed once the files outside the directory are empty.
    pub(super) fn finds_acks_outside(&mut self) -> anyhow::Result<bool> {
        let emptied = self.recording.metadata.context.outside.clone();
        let last = Loss { cut: self.end(), ..Loss::default() };
        self.require_trusted_paths()?;
        let is_rejected = self.recording.origin.here
            && !emptied.is_empty()
            && self.rejects_for_acks(&last, Control { emptied, ..self.at(last.cut) })?;
        self.if_conclusive(is_rejected)
    }

    /// Whether it is missed once the ignored files are as at the start.
    pub(super) fn finds_acks_in_ignored(&mut self) -> anyhow::Result<bool> {
        let last = Loss { cut: self.end(), ..Loss::default() };
        Ok(!self.ignored.is_empty()
            && self.rejects_for_acks(&last, Control { resets_ignored: true, ..self.at(last.cut) })?)
    }

    /// Whether the last acknowledged text is a line that the directory had at the start, and that was written again but not synced.
    pub(super) fn acknowledges_unsynced_line(&self) -> bool {
        let (Some(cut), Some(text)) = (self.acks.last(), self.recording.acks().last()) else { return false };
        let writes_it = |op: &Op| matches!(op, Op::Write { data, .. } if data.split(|byte| *byte == b'\n').any(|line| line == text.as_bytes()));
        let before = self.micro.steps[..*cut].iter().rev().map(|step| &step.op);
        !text.is_empty()
            && before.take_while(|op| !is_sync(op)).any(writes_it)
            && has_line(&CrashPoint::at(self.micro, 0).state(&Loss::default()), text)
    }

    /// Some of the states that the program could leave without its syncs.
    fn unsynced_states(&self) -> Vec<Loss> {
        let micro = self.micro.without_syncs();
        let mut point = CrashPoint::new(&micro);
        let mut states = Vec::new();
        for cut in sample([&self.acks[..], &[self.end()]].concat()) {
            point.go(cut);
            let (data, names): (Vec<u32>, Vec<u32>) =
                point.free().into_iter().partition(|op| micro.op(*op).effect.file().is_some());
            states.extend(point.losing(data));
            states.extend(point.losing(point.free()));
            if cut == self.end() {
                states.extend(sample(names).filter_map(|op| point.losing([op])));
            }
        }
        states.retain(|state| !state.lost.is_empty());
        states.dedup();
        states
    }

    /// Whether the checker misses acknowledged writes if the program's syncs do nothing. That counts as a caught control.
    pub(super) fn fails_without_syncs(&mut self) -> anyhow::Result<bool> {
        for state in self.unsynced_states() {
            if self.rejects_for_acks(&state, Control { without_syncs: true, ..self.at(state.cut) })? {
                self.result
                    .controls
                    .push(Shown { control: "a crash without the program's syncs".to_owned(), caught: true });
                self.result.durability = Durability::Tested;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the checker opens nothing that the program has changed, and accepts whatever it is shown.
    pub(super) fn is_blind(&mut self) -> anyhow::Result<bool> {
        let lossless = sample((1..=self.end()).collect()).map(|cut| Loss { cut, ..Loss::default() });
        let mut states = lossless.collect::<Vec<_>>();
        if !self.opens_changes {
            states.extend(self.unsynced_states());
        }
        for state in states {
            let control = Control { without_syncs: !state.lost.is_empty(), ..self.at(state.cut) };
            if self.opens_changes || !self.accepts(&state, control)? {
                return Ok(false);
            }
        }
        // A checker may look only at lengths, which the profile may never let a crash get wrong.
        Ok(!(self.opens_changes || self.rejects(Control { truncated: true, ..self.at(self.end()) })?))
    }

    /// Whether the test would fail if a line that resembles an acknowledgement were one: the program has made that write, and
    /// never synced it.
    pub(super) fn hides_a_loss(&mut self, line: &str) -> anyhow::Result<bool> {
        let point = CrashPoint::at(self.micro, self.end());
        let (Some(text), Some(crash)) = (meant_text(line), point.losing(point.free())) else {
            return Ok(false);
        };
        let control = Control { made_up: Some(text), is_line: true, ..self.at(crash.cut) };
        // An oracle cannot parse an arbitrary text.
        let oracle = self.expect.and_then(Expect::oracle);
        if oracle.is_some_and(|oracle| {
            oracle.judge(control.made_up.iter().map(|text| (&**text, true)), "").is_err()
        }) {
            return Ok(false);
        }
        Ok(!self.rejects(control.clone())? && !self.accepts(&crash, control)?)
    }
}
