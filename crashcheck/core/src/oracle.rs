//! Oracles that check a store's contents after a crash against its history.
//!
//! Each is a pure function of the history and a dump. Everything acknowledged must be present, and everything present
//! must have been announced. A malformed history is a harness error, not a finding.

use std::collections::{HashMap, VecDeque};

mod consensus;
mod kv;
mod log;
mod map;

/// The kind of store, which determines the format of its operations and dump.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Oracle {
    /// Each operation is a line to append, and the dump lists the lines.
    Log,
    /// Operations are `set KEY VALUE` and `del KEY`. The dump has a line `KEY VALUE` for each pair.
    Kv,
    /// Operations are `vote TERM WHO`, `append INDEX TERM DATA` and `truncate INDEX`. The dump has `vote TERM WHO`, and
    /// `entry INDEX TERM DATA` for each entry.
    Consensus,
}

/// Why a dump is wrong.
type Reason = String;

/// The outer error reports a malformed history. The inner error reports an incorrect dump.
pub type Verdict = Result<Result<(), String>, String>;

impl Oracle {
    /// Checks a dump against a history. Each event is an operation being announced (`false`) or acknowledged (`true`).
    ///
    /// # Errors
    /// If the history is malformed for this kind of store.
    pub fn judge<'t>(self, notes: impl Iterator<Item = (&'t str, bool)>, dump: &str) -> Verdict {
        let operations = operations(notes);
        match self {
            Self::Log => Ok(log::judge(&operations, dump)),
            Self::Kv => kv::judge(&operations, dump),
            Self::Consensus => consensus::judge(&operations, dump),
        }
    }
}

/// An operation that the program announced, and may have completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Operation<'n> {
    text: &'n str,
    /// The position of its announcement in the history.
    begun: usize,
    /// The position of its acknowledgement, if any.
    acked: Option<usize>,
}

/// Returns a history's operations in announcement order. An acknowledgement matches the oldest unacknowledged
/// announcement with the same text. If there is none, it also counts as the announcement.
fn operations<'t>(notes: impl Iterator<Item = (&'t str, bool)>) -> Vec<Operation<'t>> {
    let mut operations: Vec<Operation<'_>> = Vec::new();
    let mut open: HashMap<&str, VecDeque<usize>> = HashMap::new();
    for (at, (text, is_ack)) in notes.enumerate() {
        let known = open.get_mut(text).filter(|_| is_ack).and_then(VecDeque::pop_front);
        if let Some(known) = known {
            operations[known].acked = Some(at);
            continue;
        }
        let acked = is_ack.then_some(at);
        if acked.is_none() {
            open.entry(text).or_default().push_back(operations.len());
        }
        operations.push(Operation { text, begun: at, acked });
    }
    operations
}

/// Splits off the first word.
fn word(text: &str) -> (&str, &str) {
    text.split_once(' ').unwrap_or((text, ""))
}

/// A history for tests: `+text` is announced, `=text` acknowledged.
#[cfg(test)]
fn history<'t>(words: &'t [&str]) -> impl Iterator<Item = (&'t str, bool)> {
    words.iter().map(|word| (&word[1..], word.starts_with('=')))
}

/// Asserts that the oracle's message contains `expected`, or that the dump passes if `expected` is empty.
#[cfg(test)]
#[track_caller]
fn check(oracle: Oracle, printed: &[&str], dump: &str, expected: &str) {
    let verdict = oracle.judge(history(printed), dump).unwrap().err().unwrap_or_default();
    assert!(verdict.contains(expected) && verdict.is_empty() == expected.is_empty(), "{verdict:?}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_acknowledgement_matches_the_oldest_open_announcement() {
        let notes = history(&["+a", "+a", "=a", "=b", "+c"]);
        let seen: Vec<_> = operations(notes).into_iter().map(|op| (op.text, op.begun, op.acked)).collect();
        assert_eq!(
            seen,
            [("a", 0, Some(2)), ("a", 1, None), ("b", 3, Some(3)), ("c", 4, None)],
            "in the order of their announcements"
        );
    }
}
