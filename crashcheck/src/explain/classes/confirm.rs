//! Confirms each missing sync with a second exploration, of the recording with the proposed syncs inserted.
//!
//! The syncs of all classes are inserted together, wherever the program repeats the call that they follow, because a
//! program may need several. The exploration covers the crash points from just before the class's sync to its last
//! failure. A failure that remains is classified like any other, and may become a new class. The sync is confirmed if
//! every such failure has another cause. A check that timed out has shown neither a failure nor a pass.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::synced::Synced;
use super::{Fix, Sorter, normalised};
use crate::explore::checker::Limit;
use crate::explore::search::{Reach, STAGES, Search, Space, Tears};
use crate::trace::crash_states::Loss;

/// The most states that a second exploration generates, with repetitions.
const MOST_STATES: usize = 400;
/// It checks states that the search did not in batches of this size.
const BATCH: usize = 8;
/// It checks this many batches. Under a time budget, it starts no further batch after `SLOW`.
const BATCHES: usize = 6;
const SLOW: Duration = Duration::from_secs(1);
/// How often it is repeated after the same sync turned out to be needed at another call site.
const MOST_ROUNDS: usize = 8;

/// Why a cause is unconfirmed: the budget ended.
pub(super) const NO_TIME: &str =
    "time ran out before the cause was shown; `crashcheck explore` can give it longer";
/// Why a cause is unconfirmed: the experiments gave no clear result.
pub(super) const UNCLEAR: &str = "no single sync was shown to remove the failure";
/// Why a cause is unconfirmed: the result depends on the acknowledgements alone.
pub(super) const BETWEEN_NOTES: &str = "with nothing lost, the checker fails after one acknowledgement or announcement \
    and passes after a later one: make it accept every prefix of them";
/// Why a cause is unconfirmed: the sync cannot be placed in the recording.
pub const UNORDERED_STORES: &str =
    "the recording does not show when stores to a mapping were made, so this sync cannot be tested";

/// Why a cause that rests on this failure is unconfirmed, if the failure is a timeout.
pub(super) fn timed_out(reason: &str) -> Option<&'static str> {
    Limit::exceeded(reason).map(Limit::hint)
}

impl Sorter<'_, '_, '_> {
    /// Runs the second exploration for each class that has not had one, including those that it finds.
    pub(super) fn confirm(&mut self) -> anyhow::Result<()> {
        let mut at = 0;
        while at < self.found.len() {
            if matches!(self.found[at].cure, Fix::After) && self.found[at].unconfirmed == Some(NO_TIME) {
                self.found[at].unconfirmed = self.objection(at)?;
            }
            at += 1;
        }
        Ok(())
    }

    /// Why the sync of a class is not confirmed, or `None` if it is.
    fn objection(&mut self, at: usize) -> anyhow::Result<Option<&'static str>> {
        for _ in 0..MOST_ROUNDS {
            if self.answers.is_late() {
                return Ok(Some(NO_TIME));
            }
            let places = self.places();
            let found = &self.found[at];
            let losses =
                std::iter::once(&found.state).chain(found.failures.iter().map(|failure| &failure.loss));
            let last = losses.max_by_key(|loss| (loss.cut, loss.lost.len())).unwrap_or(&found.state);
            let synced = Synced::new(self.micro, &places, last.cut);
            let (own, message) = (synced.remainder(&found.state), normalised(&found.symptom));
            if own == found.state {
                return Ok(Some(UNCLEAR));
            }
            let mut states = vec![own, synced.remainder(last)];
            let Some(more) = self.explore_again(&synced, found.after[0] + 1)? else {
                return Ok(Some(NO_TIME));
            };
            states.extend(more);
            let mut remains = false;
            for state in states {
                let Some(result) = self.answers.check(state)? else { return Ok(Some(NO_TIME)) };
                let Err(failure) = result else { continue };
                if let Some(hint) = timed_out(&failure.reason) {
                    return Ok(Some(hint));
                }
                let class = self.class_of(&failure)?;
                // Once time has run out, failures are assigned to classes by resemblance.
                if self.answers.is_late() {
                    return Ok(Some(NO_TIME));
                }
                let Some(class) = class else {
                    if self.answers.is_dismissed(&failure) {
                        continue;
                    }
                    return Ok(Some(UNCLEAR));
                };
                if matches!(self.found[class].cure, Fix::Unknown) && normalised(&failure.reason) == message {
                    return Ok(self.found[class].unconfirmed);
                }
                self.place(class, &failure.loss);
                remains |= class == at;
            }
            if !remains {
                return Ok(None);
            }
            if self.places() == places {
                break;
            }
        }
        Ok(Some(UNCLEAR))
    }

    /// The steps after which any class needs a sync, and all others that make the same change from the same call site.
    fn places(&self) -> BTreeSet<usize> {
        let after = self.found.iter().flat_map(|found| &found.after);
        let kinds: BTreeSet<u32> = after.map(|step| self.kinds[*step]).collect();
        (0..self.kinds.len()).filter(|step| kinds.contains(&self.kinds[*step])).collect()
    }

    /// Searches the crash points starting at the original one `from`. Returns the states that are not known to pass, or
    /// `None` when time has run out.
    fn explore_again(&mut self, synced: &Synced, from: usize) -> anyhow::Result<Option<Vec<Loss>>> {
        // An inserted sync gets the kind of the step before it.
        let kind = |step| self.kinds[synced.original(step + 1) - 1];
        let kinds: Vec<u32> = (0..synced.micro.steps.len()).map(kind).collect();
        let reach = self.options.reach;
        let tears = if reach.tears == Tears::Count { Tears::Count } else { Tears::None };
        let space = Space::new(&synced.micro, &kinds, synced.cut(from), Reach { tears, ..reach });
        let mut search = Search::new(&space);
        search.add(&STAGES);
        let (begun, mut states, mut unchecked) = (Instant::now(), Vec::new(), 0);
        for met in search.take(MOST_STATES) {
            if self.answers.is_late() {
                return Ok(None);
            }
            let Some(met) = met.filter(|met| met.is_new && !self.answers.has_passed(met.state)) else {
                continue;
            };
            states.push((Loss { cut: synced.original(met.loss.cut), ..met.loss }, met.state));
            let is_unchecked = !self.answers.knows(met.state);
            unchecked += usize::from(is_unchecked);
            if is_unchecked && unchecked % BATCH == 0 {
                self.answers.prefetch(&states)?;
                if unchecked == BATCH * BATCHES || (self.answers.end().is_some() && begun.elapsed() >= SLOW) {
                    break;
                }
            }
        }
        self.answers.prefetch(&states)?;
        states.retain(|(_, state)| !self.answers.has_passed(*state));
        // The smallest failures are the cheapest to diagnose, and the others usually join their classes.
        states.sort_by_key(|(loss, _)| (loss.lost.len(), loss.cut));
        Ok(Some(states.into_iter().map(|(loss, _)| loss).collect()))
    }
}
