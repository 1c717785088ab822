//! Joins warnings for the operator, which the public API returns as one `&'static str`.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

/// Both warnings, without repeating one. There are few combinations, and each is allocated once per process.
pub(crate) fn join(first: Option<&'static str>, second: Option<&'static str>) -> Option<&'static str> {
    static JOINED: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
    let Some((a, b)) = first.zip(second).filter(|(a, b)| !a.contains(b)) else { return first.or(second) };
    let (text, mut joined) =
        (format!("{a}. Also, {b}"), JOINED.lock().unwrap_or_else(PoisonError::into_inner));
    let text: &'static str = joined.get(text.as_str()).copied().unwrap_or_else(|| text.leak());
    joined.insert(text);
    Some(text)
}
