//! The checks of a finished history. They use only what the nodes answered, and know nothing of faults or bugs.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::history::{Action, History, Key, Outcome, Request};
use crate::machines::name;
use crate::model::{self, Linearizability};

const TIMEOUT_PER_KEY: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    NotLinearizable,
    LostWrite,
    Divergence,
    TermWentBack,
    /// A node exited without a cause, or did not start again.
    NodeFailed,
    NoRecovery,
    FaultWithoutEffect,
    /// A write was acknowledged that could not be durable on a majority.
    EarlyAck,
    /// A node gave up a store that it could have repaired.
    UnjustifiedRefusal,
    UnexplainedRestart,
    /// The nodes were not seen to do something that they must, such as taking a snapshot.
    MissingEvidence,
    /// The test itself could not finish. This is neither a pass nor a failure.
    NotMeasured,
}

#[derive(Debug)]
pub struct Problem {
    pub kind: Kind,
    pub message: String,
    /// The request that shows the problem, and the requests that it conflicts with.
    pub evidence: Option<(Request, Vec<Request>)>,
}

impl Problem {
    pub fn new(kind: Kind, message: String) -> Self {
        Self { kind, message, evidence: None }
    }

    fn between(kind: Kind, message: String, earlier: Request, later: Request) -> Self {
        Self { kind, message, evidence: Some((later, vec![earlier, later])) }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            Kind::NotLinearizable => "not linearizable",
            Kind::LostWrite => "lost write",
            Kind::Divergence => "replicas diverged",
            Kind::TermWentBack => "term went back",
            Kind::NodeFailed => "node failed",
            Kind::NoRecovery => "no recovery",
            Kind::FaultWithoutEffect => "fault without effect",
            Kind::EarlyAck => "acknowledged too early",
            Kind::UnjustifiedRefusal => "unjustified refusal",
            Kind::UnexplainedRestart => "unexplained restart",
            Kind::MissingEvidence => "missing evidence",
            Kind::NotMeasured => "not measured",
        };
        write!(f, "{kind}: {}", self.message)
    }
}

impl std::error::Error for Problem {}

/// Reports the first problem that each check finds. `terms_are_durable` is set if a node reports only a durable term.
pub fn judge(history: &History, terms_are_durable: bool) -> Vec<Problem> {
    let mut keys = BTreeMap::<_, Vec<_>>::new();
    for request in &history.requests {
        keys.entry(request.key).or_default().push(*request);
    }
    let terms = if terms_are_durable { check_terms(history) } else { None };
    let revisions = check_revisions(&history.requests);
    [check_linearizability(&keys), check_durability(&keys), revisions, terms].into_iter().flatten().collect()
}

fn check_linearizability(keys: &BTreeMap<Key, Vec<Request>>) -> Option<Problem> {
    let (mut violations, mut timed_out) = (Vec::new(), None);
    for (key, requests) in keys {
        // A key that is written once needs the search only if a read disagrees with the response to that write.
        if matches!(key, Key::Once(_)) && is_settled(requests) {
            continue;
        }
        match model::check(requests, TIMEOUT_PER_KEY) {
            Linearizability::Holds => {}
            Linearizability::Violated(offender, around) => violations.push((offender, around)),
            Linearizability::TimedOut => timed_out = Some(key),
        }
    }
    let count = violations.len();
    let Some((offender, around)) = violations.into_iter().min_by_key(|(offender, _)| offender.returned)
    else {
        return timed_out
            .map(|key| Problem::new(Kind::NotMeasured, format!("the checker timed out on {key}")));
    };
    let (node, time) = (name(offender.node), offender.returned.as_secs_f64());
    let message = format!("at {time:.3} s, {node} answered \"{offender}\" (keys with a violation: {count})");
    Some(Problem { kind: Kind::NotLinearizable, message, evidence: Some((offender, around)) })
}

/// Whether this is one put to an empty key, followed by reads that all agree with its outcome.
fn is_settled(requests: &[Request]) -> bool {
    let [put @ Request { action: Action::Put(value), .. }, reads @ ..] = requests else { return false };
    let expected = match put.outcome {
        Outcome::Saw(None) => Some(*value),
        Outcome::Saw(Some(_)) => return false,
        Outcome::Refused | Outcome::Unknown => None,
    };
    reads.iter().all(|read| {
        read.action == Action::Get && read.called > put.returned && read.outcome == Outcome::Saw(expected)
    })
}

/// Nothing overwrites or deletes a key that is written once, so every later read must find an acknowledged value.
fn check_durability(keys: &BTreeMap<Key, Vec<Request>>) -> Option<Problem> {
    let lost = |requests: &Vec<Request>| {
        let [put @ Request { key: Key::Once(_), outcome: Outcome::Saw(_), .. }, reads @ ..] = &requests[..]
        else {
            return None;
        };
        let value = put.action.value()?;
        let misses = |read: &&Request| matches!(read.outcome, Outcome::Saw(found) if found != Some(value));
        Some((*put, *reads.iter().filter(|read| read.called > put.returned).find(misses)?))
    };
    let lost: Vec<_> = keys.values().filter_map(lost).collect();
    let &(put, read) = lost.first()?;
    let (node, time) = (name(read.node), put.returned.as_secs_f64());
    let message = format!(
        "{node} lacks {}, which was acknowledged at {time:.3} s (lost keys: {})",
        put.key,
        lost.len()
    );
    Some(Problem::between(Kind::LostWrite, message, put, read))
}

/// A replica that has applied another entry than the rest numbers all later writes differently. That remains visible
/// after the entry's own keys have been overwritten.
fn check_revisions(requests: &[Request]) -> Option<Problem> {
    let mut known = BTreeMap::new();
    requests.iter().find_map(|request| {
        let (value, revision) = request.revision?;
        let (expected, first) = *known.entry(value).or_insert((revision, request));
        (revision != expected).then(|| {
            let (one, other) = (name(first.node), name(request.node));
            let message = format!("value {value} has revision {expected} according to {one}, and {revision} according to {other}");
            Problem::between(Kind::Divergence, message, *first, *request)
        })
    })
}

/// A node that forgets its term has forgotten its vote, and can vote twice. Only an erased disk excuses that.
fn check_terms(history: &History) -> Option<Problem> {
    history.nodes.iter().enumerate().find_map(|(node, history)| {
        let mut pairs = history.statuses.iter().zip(history.statuses.iter().skip(1));
        let (before, after) =
            pairs.find(|(before, after)| after.erasures == before.erasures && after.term < before.term)?;
        let show = |status: &crate::history::Status| {
            format!("term {} at {:.3} s", status.term, status.called.as_secs_f64())
        };
        Some(Problem::new(
            Kind::TermWentBack,
            format!("{} reported {}, and {}", name(node), show(before), show(after)),
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Action::{Get, Put};
    use crate::history::Outcome::{Refused, Saw, Unknown};
    use crate::history::{NodeHistory, Status};

    /// Judges requests that follow one another. The last number of a row is the revision of the value 1, or 0.
    #[track_caller]
    fn check(key: Key, rows: &[(Action, Outcome, i64)], expected: &[Kind]) {
        let request = |(&(action, outcome, revision), second): (&(Action, Outcome, i64), u64)| {
            let (called, returned) = (Duration::from_secs(2 * second), Duration::from_secs(2 * second + 1));
            Request {
                node: 0,
                key,
                action,
                outcome,
                revision: (revision > 0).then_some((1, revision)),
                called,
                returned,
            }
        };
        let history = History { requests: rows.iter().zip(0..).map(request).collect(), nodes: Vec::new() };
        assert_eq!(judge(&history, true).iter().map(|problem| problem.kind).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn keys_that_are_written_once() {
        let (key, present, absent) = (Key::Once(1), (Get, Saw(Some(1)), 0), (Get, Saw(None), 0));
        check(key, &[(Put(1), Saw(None), 0), present, present], &[]);
        check(key, &[(Put(1), Saw(None), 0), present, absent], &[Kind::NotLinearizable, Kind::LostWrite]);
        check(key, &[(Put(1), Saw(Some(1)), 0), present], &[Kind::NotLinearizable]);
        check(key, &[(Put(1), Unknown, 0), absent, present], &[]);
        check(key, &[(Put(1), Unknown, 0), present, absent], &[Kind::NotLinearizable]);
        check(key, &[(Put(1), Refused, 0), present], &[Kind::NotLinearizable]);
    }

    #[test]
    fn shared_keys() {
        let (key, put) = (Key::Shared(0), (Put(1), Saw(None), 7));
        check(key, &[put, (Get, Saw(Some(1)), 7)], &[]);
        check(key, &[put, (Get, Saw(Some(1)), 8)], &[Kind::Divergence]);
        check(key, &[put, (Get, Saw(None), 0)], &[Kind::NotLinearizable]);
    }

    #[test]
    fn a_term_goes_back_only_with_a_new_disk() {
        for (second, problems) in [((5, 0), 0), ((6, 0), 0), ((4, 1), 0), ((4, 0), 1)] {
            let status = |(term, erasures)| Status {
                called: Duration::ZERO,
                id: 1,
                term,
                leader: 1,
                is_voter: true,
                erasures,
            };
            let node =
                NodeHistory { statuses: [(5, 0), second].map(status).into(), ..NodeHistory::default() };
            assert_eq!(
                judge(&History { requests: Vec::new(), nodes: vec![node] }, true).len(),
                problems,
                "{second:?}"
            );
        }
    }
}
