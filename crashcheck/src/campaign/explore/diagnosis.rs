//! Classifies the failures of a search, again each time that the search has gone on and found more.
//!
//! A later round mostly repeats the questions of the earlier ones, so it gets their answers without a run. The nth
//! question about a state gets the nth answer, which keeps reruns independent of each other.

use std::collections::HashMap;
use std::time::Instant;

use crate::explain::classes::{self, Checks, Class};
use crate::explore::checker::Reason;
use crate::explore::options::{Options, Tally};
use crate::explore::rerun::Reruns;
use crate::explore::worker::{Purpose, WorkerPool};
use crate::trace::crash_states::{Loss, MicroTrace};
use crate::trace::recording::Recording;

type Checked = Result<(), Reason>;

/// The result of the last round, and the answers of all rounds.
#[derive(Default)]
pub(super) struct Diagnosis {
    pub(super) classes: Vec<Class>,
    /// The failures of the search that turned out to be flakes.
    pub(super) dismissed: Vec<Loss>,
    /// What is known about the checker after the last round.
    pub(super) reruns: Option<Reruns>,
    /// How many failures the last round had.
    failures: usize,
    answers: HashMap<Loss, Vec<Checked>>,
}

impl Diagnosis {
    /// Classifies all failures, if there are new ones. `reruns` is what the search knows about the checker.
    pub(super) fn update(
        &mut self,
        (recording, micro, options): (&Recording, &MicroTrace, &Options),
        tally: &Tally,
        workers: &mut WorkerPool,
        reruns: &Reruns,
        end: Option<Instant>,
    ) -> anyhow::Result<()> {
        if std::mem::replace(&mut self.failures, tally.failures.len()) == tally.failures.len() {
            return Ok(());
        }
        let (answers, mut asked) = (&mut self.answers, HashMap::<Loss, usize>::new());
        let mut ask_all = |losses: &[Loss]| {
            let turn = |loss: &Loss| *asked.entry(loss.clone()).and_modify(|n| *n += 1).or_default();
            let turns: Vec<(&Loss, usize)> = losses.iter().zip(losses.iter().map(turn)).collect();
            let known = |answers: &HashMap<Loss, Vec<Checked>>, (loss, turn): &(&Loss, usize)| {
                answers.get(*loss)?.get(*turn).cloned()
            };
            let new: Vec<&Loss> =
                turns.iter().filter(|one| known(answers, one).is_none()).map(|one| one.0).collect();
            let replies = workers.ask_all(new.iter().map(|loss| ((*loss).clone(), Purpose::Check)))?;
            for (loss, reply) in new.into_iter().zip(replies) {
                answers.entry(loss.clone()).or_default().push(reply.result);
            }
            Ok(turns.iter().map_while(|one| known(answers, one)).collect())
        };
        let mut reruns = reruns.clone();
        let checks = Checks { ask_all: &mut ask_all, reruns: &mut reruns, end };
        let (mut classes, flakes) = classes::classify_with(recording, micro, options, tally, checks)?;
        // A round that ran out of time must not undo what an earlier one has shown.
        let is_late = end.is_some_and(|end| Instant::now() >= end);
        for shown in self.classes.drain(..).filter(|class| is_late && class.confirmed) {
            match classes.iter_mut().find(|class| class.cause == shown.cause) {
                Some(class) if class.confirmed => {}
                Some(class) => *class = Class { states: class.states, ..shown },
                None => classes.push(shown),
            }
        }
        classes.sort_by_key(|class| class.only_torn);
        (self.classes, self.reruns) = (classes, Some(reruns));
        self.dismissed = flakes.into_iter().map(|flake| flake.loss.clone()).collect();
        Ok(())
    }
}
