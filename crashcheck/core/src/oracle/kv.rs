//! The key-value oracle. The dump must equal the result of applying a prefix of the operations to an empty map, and
//! that prefix must include every acknowledged operation. The dump's lines can be in any order.

use std::collections::BTreeMap;

use super::map::Changes;
use super::{Operation, Verdict, word};

/// Parses `set KEY VALUE` or `del KEY`. Keys contain no spaces.
fn change(text: &str) -> Option<(&str, Option<&str>)> {
    let set = text.strip_prefix("set ").map(word).map(|(key, value)| (key, Some(value)));
    set.or_else(|| Some((text.strip_prefix("del ")?, None)))
}

/// Checks a dump.
///
/// # Errors
/// If an operation is malformed.
pub(super) fn judge(operations: &[Operation<'_>], dump: &str) -> Verdict {
    let mut changes = Changes::new(false);
    for Operation { text, acked, .. } in operations {
        let Some(change) = change(text) else {
            return Err(format!(
                "the workload said {text:?}, which is neither `set KEY VALUE` nor `del KEY`"
            ));
        };
        changes.push(change, acked.is_some());
    }
    let mut shown = BTreeMap::new();
    for (key, value) in dump.lines().map(word) {
        if shown.insert(key, value).is_some() {
            return Ok(Err(format!("the key {key:?} is there twice")));
        }
    }
    Ok(changes.missed(&shown).map_or(Ok(()), |least| Err(difference(&changes, &least, &shown))))
}

/// Describes the first discrepancy.
fn difference<'t>(
    changes: &Changes<&'t str, &'t str>,
    least: &BTreeMap<&'t str, &'t str>,
    shown: &BTreeMap<&'t str, &'t str>,
) -> String {
    for (key, value) in shown {
        if !changes.puts(key, value) {
            return format!("the key {key:?} has {value:?}, which was never announced");
        }
        match least.get(key) {
            None if !changes.is_pending(key) => return format!("the deleted key {key:?} is back"),
            Some(last) if last != value && !changes.is_pending(key) => {
                return format!("the key {key:?} has {value:?}, acknowledged is {last:?}");
            }
            _ => {}
        }
    }
    match least.keys().find(|key| !shown.contains_key(*key) && !changes.is_pending(key)) {
        Some(key) => format!("the acknowledged key {key:?} is missing"),
        None => "a later operation is there and an earlier one is not".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Oracle, history, operations};
    use super::*;

    #[track_caller]
    fn check(printed: &[&str], dump: &str, expected: &str) {
        super::super::check(Oracle::Kv, printed, dump, expected);
    }

    #[test]
    fn correct_dumps_pass() {
        check(&[], "", "");
        check(&["+set a 1", "=set a 1", "+set a 2"], "a 1\n", "");
        check(&["+set a 1", "=set a 1", "+set a 2"], "a 2\n", "");
        check(&["=set b x y", "=set a", "+del b"], "b x y\na\n", "");
        check(&["=set b x y", "=set a", "+del b"], "a \n", "");
        check(&["=set a 1", "=del a"], "", "");
    }

    #[test]
    fn wrong_dumps_are_reported() {
        check(&["=set a 1", "=set b 1"], "a 1\n", "\"b\" is missing");
        check(&["=set a 1", "=set a 2"], "a 1\n", "\"a\" has \"1\", acknowledged is \"2\"");
        check(&["=set a 1", "=del a"], "a 1\n", "\"a\" is back");
        check(&["=set a 1"], "a 1\na 1\n", "twice");
        check(&["=set a 1"], "a 1\nb 1\n", "never announced");
        check(&["+set a 1", "+set b 1"], "b 1\n", "a later operation is there");
        check(&["=set a 1", "+set b 1", "+del a"], "", "a later operation is there");
    }

    #[test]
    fn an_invalid_history_is_not_a_finding() {
        let notes = history(&["=put a 1"]);
        let refused = judge(&operations(notes), "").unwrap_err();
        assert!(refused.contains("\"put a 1\""), "{refused}");
    }
}
