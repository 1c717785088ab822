//! The consensus log oracle.
//!
//! An append replaces the entries from its index on, and a truncation removes them. The recovered vote must be the last
//! acknowledged one or a later one. The entries must result from a prefix of the operations that includes every
//! acknowledged one, so none is missing or invented and there are no gaps.

use std::collections::BTreeMap;

use super::map::Changes;
use super::{Operation, Reason, Verdict, word};

/// A term and the candidate voted for.
type Vote<'t> = (u64, &'t str);
/// An entry's term and data.
type Entry<'t> = (u64, &'t str);

fn vote(text: &str) -> Option<Vote<'_>> {
    let (term, who) = word(text.strip_prefix("vote ")?);
    Some((term.parse().ok()?, who))
}

/// Parses `INDEX TERM DATA`.
fn entry(text: &str) -> Option<(u64, Entry<'_>)> {
    let (index, rest) = word(text);
    let (term, data) = word(rest);
    Some((index.parse().ok()?, (term.parse().ok()?, data)))
}

fn change(text: &str) -> Option<(u64, Option<Entry<'_>>)> {
    if let Some(appended) = text.strip_prefix("append ") {
        return entry(appended).map(|(index, entry)| (index, Some(entry)));
    }
    Some((text.strip_prefix("truncate ")?.parse().ok()?, None))
}

/// Checks a dump.
///
/// # Errors
/// If an operation is malformed.
pub(super) fn judge(operations: &[Operation<'_>], dump: &str) -> Verdict {
    // The last acknowledged vote, and those after it.
    let (mut last, mut later) = (None, Vec::new());
    let mut changes = Changes::new(true);
    for Operation { text, acked, .. } in operations {
        match (vote(text), change(text)) {
            (Some(vote), _) if acked.is_some() => (last, later) = (Some(vote), Vec::new()),
            (Some(vote), _) => later.push(vote),
            (_, Some(change)) => changes.push(change, acked.is_some()),
            _ => {
                return Err(format!(
                    "the workload said {text:?}, which is none of `vote TERM WHO`, `append INDEX TERM DATA` and \
                 `truncate INDEX`"
                ));
            }
        }
    }
    let (mut voted, mut shown) = (None, BTreeMap::new());
    for line in dump.lines() {
        let known = if let Some(vote) = vote(line) {
            voted.replace(vote).is_none()
        } else if let Some((index, entry)) = line.strip_prefix("entry ").and_then(entry) {
            shown.insert(index, entry).is_none()
        } else {
            return Ok(Err(format!("the dump has the line {line:?}")));
        };
        if !known {
            return Ok(Err(format!("the dump has {line:?} and another like it")));
        }
    }
    Ok(judge_vote(last, &later, voted).and_then(|()| judge_entries(&changes, &shown)))
}

/// Checks that the recovered vote is `last`, the last acknowledged one, or one of `later`.
fn judge_vote(last: Option<Vote<'_>>, later: &[Vote<'_>], shown: Option<Vote<'_>>) -> Result<(), Reason> {
    match (shown, last) {
        (None, None) => Ok(()),
        (None, Some((term, _))) => Err(format!("the acknowledged vote of term {term} is missing")),
        (Some(shown), last) if last == Some(shown) || later.contains(&shown) => Ok(()),
        (Some((term, _)), Some((acked, _))) if term < acked => {
            Err(format!("the vote went back from term {acked} to term {term}"))
        }
        (Some((term, who)), _) => Err(format!("the vote of term {term} for {who:?} was never announced")),
    }
}

fn judge_entries<'t>(
    changes: &Changes<u64, Entry<'t>>,
    shown: &BTreeMap<u64, Entry<'t>>,
) -> Result<(), Reason> {
    let Some(least) = changes.missed(shown) else { return Ok(()) };
    for (index, (term, data)) in shown {
        if !changes.puts(*index, (*term, *data)) {
            return Err(format!("entry {index} of term {term} with {data:?} was never announced"));
        }
    }
    let hole = shown.keys().zip(shown.keys().skip(1)).find(|(one, next)| *one + 1 != **next);
    if let Some((one, next)) = hole {
        return Err(format!("there is a hole between the entries {one} and {next}"));
    }
    let is_lost =
        |(index, entry): &(&u64, &Entry<'_>)| shown.get(index) != Some(entry) && !changes.is_pending(**index);
    match least.iter().find(is_lost) {
        Some((index, _)) => Err(format!("the acknowledged entry {index} is missing")),
        None => Err("the entries are not those of any moment of the history".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Oracle, history, operations};
    use super::*;

    const HISTORY: [&str; 6] =
        ["=vote 1 a", "=append 1 1 x", "=append 2 1 y", "+vote 2 b", "+append 3 2 z", "+append 4 2 w"];

    #[track_caller]
    fn check(printed: &[&str], dump: &str, expected: &str) {
        super::super::check(Oracle::Consensus, printed, &dump.replace("; ", "\n"), expected);
    }

    #[test]
    fn correct_dumps_pass() {
        check(&[], "", "");
        check(&HISTORY, "vote 1 a; entry 1 1 x; entry 2 1 y", "");
        check(&HISTORY, "entry 1 1 x; entry 2 1 y; vote 2 b; entry 3 2 z", "");
        check(&["=append 1 1 x", "=append 2 1 y", "+truncate 2", "+append 2 2 z"], "entry 1 1 x", "");
        check(&["=append 1 1 x", "=append 2 1 y", "=append 2 2 z"], "entry 1 1 x; entry 2 2 z", "");
    }

    #[test]
    fn a_wrong_vote_is_reported() {
        let entries = "entry 1 1 x; entry 2 1 y";
        check(&HISTORY, entries, "vote of term 1 is missing");
        check(&HISTORY, &format!("vote 1 b; {entries}"), "never announced");
        check(&["=vote 1 a", "=vote 2 b"], "vote 1 a", "went back from term 2 to term 1");
        check(&["=vote 1 a"], "vote 1 a; vote 1 a", "another like it");
    }

    #[test]
    fn wrong_entries_are_reported() {
        check(&HISTORY, "vote 1 a; entry 1 1 x", "entry 2 is missing");
        check(&HISTORY, "vote 1 a; entry 2 1 y", "entry 1 is missing");
        check(
            &HISTORY,
            "vote 1 a; entry 1 1 x; entry 2 1 y; entry 4 2 w",
            "hole between the entries 2 and 4",
        );
        check(&HISTORY, "vote 1 a; entry 1 1 x; entry 2 1 q", "\"q\" was never announced");
        check(&["=append 1 1 x", "=truncate 1", "=append 1 2 y"], "entry 1 1 x", "entry 1 is missing");
        check(&["=append 1 1 x", "=truncate 1"], "entry 1 1 x", "not those of any moment");
        check(&HISTORY, "hello", "the line \"hello\"");
    }

    #[test]
    fn an_invalid_history_is_not_a_finding() {
        let notes = history(&["=append one 1 x"]);
        assert!(judge(&operations(notes), "").is_err());
    }
}
