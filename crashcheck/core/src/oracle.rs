//! What a store holds after a crash, against what it announced and acknowledged.
//!
//! I own three oracles. Each is a pure function of the history and a dump. (X1) What was acknowledged is there. (X2) What
//! is there was announced. (X3) A history that an oracle cannot read is the harness's fault, no finding. I run nothing.

use std::collections::{HashMap, VecDeque};

mod consensus;
mod kv;
mod log;
mod map;

/// What kind of store it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Oracle {
    /// An operation is a line to append. The dump has the lines.
    Log,
    /// Operations are `set KEY VALUE` and `del KEY`. The dump has a line `KEY VALUE` for each pair.
    Kv,
    /// Operations are `vote TERM WHO`, `append INDEX TERM DATA` and `truncate INDEX`. The dump has `vote TERM WHO`, and
    /// `entry INDEX TERM DATA` for each entry.
    Consensus,
}

/// Why a dump is wrong.
type Reason = String;

/// What an oracle says of a dump, or why it cannot read the history.
pub type Verdict = Result<Result<(), String>, String>;

impl Oracle {
    /// Holds a dump against a history: operations, each announced (`false`) or acknowledged (`true`).
    ///
    /// # Errors
    /// If the history is not one of this kind of store.
    pub fn judge<'t>(self, told: impl Iterator<Item = (&'t str, bool)>, dump: &str) -> Verdict {
        let operations = operations(told);
        match self {
            Self::Log => Ok(log::judge(&operations, dump)),
            Self::Kv => kv::judge(&operations, dump),
            Self::Consensus => consensus::judge(&operations, dump),
        }
    }
}

/// Something that the program did, or was about to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Operation<'n> {
    /// What.
    text: &'n str,
    /// When it was announced, as a place in the history.
    begun: usize,
    /// When it was acknowledged, if it was.
    acked: Option<usize>,
}

/// The operations of a history, in the order in which they were announced. An acknowledgement is of the
/// oldest announcement of the same text that has none; of none at all, it announces itself.
fn operations<'t>(told: impl Iterator<Item = (&'t str, bool)>) -> Vec<Operation<'t>> {
    let mut operations: Vec<Operation<'_>> = Vec::new();
    let mut open: HashMap<&str, VecDeque<usize>> = HashMap::new();
    for (at, (text, is_ack)) in told.enumerate() {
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

/// A word and what follows it.
fn word(text: &str) -> (&str, &str) {
    text.split_once(' ').unwrap_or((text, ""))
}

/// A history for tests: `+text` is announced, `=text` acknowledged.
#[cfg(test)]
fn history<'t>(words: &'t [&str]) -> impl Iterator<Item = (&'t str, bool)> {
    words.iter().map(|word| (&word[1..], word.starts_with('=')))
}

/// Holds a dump against a history, and what is said of it against what is expected: nothing if it is right.
#[cfg(test)]
#[track_caller]
fn check(oracle: Oracle, said: &[&str], dump: &str, expected: &str) {
    let verdict = oracle.judge(history(said), dump).unwrap().err().unwrap_or_default();
    assert!(verdict.contains(expected) && verdict.is_empty() == expected.is_empty(), "{verdict:?}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_acknowledgement_is_of_the_oldest_announcement_without_one() {
        let told = history(&["+a", "+a", "=a", "=b", "+c"]);
        let seen: Vec<_> = operations(told).into_iter().map(|op| (op.text, op.begun, op.acked)).collect();
        assert_eq!(
            seen,
            [("a", 0, Some(2)), ("a", 1, None), ("b", 3, Some(3)), ("c", 4, None)],
            "in the order of their announcements"
        );
    }
}
