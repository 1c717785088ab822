//! Describes how a state that was read differs from the model's.

use std::borrow::Borrow;
use std::collections::BTreeSet;

use seawall::{Entry, GroupId};
use seawall_testkit::model::{Group, Snapshot, State};

/// Describes how a state differs from the closest allowed one.
#[must_use]
pub fn difference(allowed: &[impl Borrow<State>], seen: &State) -> String {
    let mut best = allowed
        .iter()
        .map(|state| differences(state.borrow(), seen))
        .min_by_key(Vec::len)
        .unwrap_or_default();
    let more = best.len().saturating_sub(4);
    best.truncate(4);
    if more > 0 {
        best.push(format!("and {more} more"));
    }
    format!("the state differs from the closest allowed state (of {}); {}", allowed.len(), best.join("; "))
}

fn differences(wanted: &State, seen: &State) -> Vec<String> {
    let ids: BTreeSet<_> = wanted.groups.keys().chain(seen.groups.keys()).collect();
    let one = |id| match (wanted.groups.get(id), seen.groups.get(id)) {
        (Some(wanted), Some(seen)) => group_differences(id, wanted, seen),
        (wanted, _) => {
            vec![format!("group {id} is {}", if wanted.is_some() { "missing" } else { "unexpected" })]
        }
    };
    ids.into_iter().flat_map(one).collect()
}

fn group_differences(id: &GroupId, wanted: &Group, seen: &Group) -> Vec<String> {
    let indexes: BTreeSet<_> = wanted.entries.keys().chain(seen.entries.keys()).collect();
    let entry = |entry: &Entry| {
        let text = String::from_utf8_lossy(&entry.data);
        let serial = text.split(':').next().unwrap_or_default();
        format!("{} ({} bytes, payload {serial})", entry.id, entry.data.len())
    };
    let snapshot = |s: &Snapshot| format!("{} {:?} of {} bytes", s.id, s.owner, s.content.len());
    let record =
        |(key, value): (&Vec<u8>, &Vec<u8>)| format!("{}={}", key.escape_ascii(), value.escape_ascii());
    let facts = |g: &Group| -> Vec<(String, String)> {
        let vote = g.vote.as_ref().map(|vote| (vote.key.term.0, vote.key.rank));
        let incarnation = wanted.incarnation.map(|_| ("incarnation", format!("{:?}", g.incarnation)));
        let rest = [
            ("first index", g.first.to_string()),
            ("purged", g.purged.to_string()),
            ("last entry", g.last.to_string()),
            ("commit index", g.commit.to_string()),
            ("vote", format!("{vote:?}")),
            ("snapshot", g.snapshot.as_ref().map_or("none".into(), snapshot)),
            ("the record map", format!("{{{}}}", crate::list(&g.records, ", ", record))),
        ];
        let entries = indexes
            .iter()
            .map(|index| (format!("entry {index}"), g.entries.get(index).map_or("missing".into(), entry)));
        let group = incarnation.into_iter().chain(rest).map(|(name, fact)| (name.to_owned(), fact));
        group.chain(entries).collect()
    };
    let differing = facts(wanted).into_iter().zip(facts(seen)).filter(|(wanted, seen)| wanted != seen);
    differing
        .map(|((name, wanted), (_, seen))| format!("group {id}: {name} is {seen}, expected {wanted}"))
        .collect()
}
