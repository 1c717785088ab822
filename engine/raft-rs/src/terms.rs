//! The terms of the entries that a group has submitted recently.
//!
//! A poisoned engine does not return entries that are not durable, or their terms. Raft believes that it has those
//! entries, and panics if it cannot get their terms. This copy answers it until the application stops the node.

use std::sync::{Mutex, MutexGuard, PoisonError};

use seawall::{Index, LogId, Term};

/// The first entry of each run of entries with the same term, in log order. It covers every entry that is not durable.
#[derive(Default)]
pub(crate) struct Terms(Mutex<Vec<LogId>>);

impl Terms {
    /// Records entries that the engine has accepted. Each replaces the entries from its index on.
    pub(crate) fn appended(&self, entries: impl Iterator<Item = LogId>, durable_last: impl Fn() -> Index) {
        let mut runs = self.runs();
        let before = runs.len();
        for id in entries {
            while runs.pop_if(|run| run.index >= id.index).is_some() {}
            if runs.last().is_none_or(|run| run.term != id.term) {
                runs.push(id);
            }
        }
        if runs.len() > before {
            let durable = durable_last();
            let begun = runs.partition_point(|run| run.index <= durable);
            runs.drain(..begun.saturating_sub(1));
        }
    }

    /// The term of an entry that is in the log and not durable.
    pub(crate) fn get(&self, index: Index) -> Option<Term> {
        self.runs().iter().rfind(|run| run.index <= index).map(|run| run.term)
    }

    fn runs(&self) -> MutexGuard<'_, Vec<LogId>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
