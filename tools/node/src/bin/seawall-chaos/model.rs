//! The sequential model of one key, and how requests with an unknown outcome enter the linearizability check.
//!
//! Left open until the end of the run, each such request would double the checker's search. Values are unique and every
//! response reports the previous value, so they can be resolved first without changing the verdict:
//!
//! - A write whose value nobody saw is dropped. If it took effect, it was overwritten before any response.
//! - A write whose value somebody saw took effect, and did so before the first such response.
//! - A delete becomes a permit, from its call on, for the key to be found empty once.

use std::collections::BTreeMap;
use std::time::Duration;

use porcupine_rs::{CheckResult, Model, Operation, check_operations_info_timeout};

use crate::history::{Action, Outcome, Request, Value};

/// How many requests are reported on each side of the one that cannot be explained.
const CONTEXT: usize = 5;

#[derive(Clone, Debug)]
struct Register;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    value: Option<Value>,
    /// Deletes with an unknown outcome that may still take effect.
    pending_deletes: u32,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// An action that found this value.
    Known(Action, Option<Value>),
    /// A put that found any value.
    Overwrite(Value),
    PendingDelete,
}

impl Model for Register {
    type State = State;
    type Op = Step;
    type Metadata = Request;

    fn init() -> State {
        State::default()
    }

    fn step(&State { value, pending_deletes }: &State, step: &Step) -> (bool, State) {
        let (value, pending_deletes) = match *step {
            Step::Known(action, found) if found == value => (action.apply(found), pending_deletes),
            Step::Known(action, None) if pending_deletes > 0 => (action.apply(None), pending_deletes - 1),
            Step::Known(..) => return (false, State::default()),
            Step::Overwrite(new) => (Some(new), pending_deletes),
            Step::PendingDelete => (value, pending_deletes + 1),
        };
        (true, State { value, pending_deletes })
    }
}

#[derive(Debug, PartialEq)]
pub enum Linearizability {
    Holds,
    /// The first request that no order explains, and the requests around it.
    Violated(Request, Vec<Request>),
    TimedOut,
}

/// Checks the requests of one key.
pub fn check(requests: &[Request], timeout: Duration) -> Linearizability {
    let (result, info) = check_operations_info_timeout(&operations(requests), timeout);
    match result {
        CheckResult::Ok => Linearizability::Holds,
        CheckResult::Unknown => Linearizability::TimedOut,
        CheckResult::Illegal => {
            let all = &info.partition_ops[0];
            let longest = info.partial_linearizations[0].iter().max_by_key(|order| order.len());
            let longest = longest.map_or(&[][..], Vec::as_slice);
            let mut rest: Vec<_> = (0..all.len()).filter(|index| !longest.contains(index)).collect();
            rest.sort_by_key(|index| all[*index].return_time);
            let around = longest.iter().rev().take(CONTEXT).chain(rest.iter().take(1 + CONTEXT));
            let mut around: Vec<_> = around.filter_map(|index| all[*index].metadata).collect();
            around.sort_by_key(|request| request.called);
            let stuck = rest.first().and_then(|index| all[*index].metadata);
            Linearizability::Violated(
                stuck.expect("an illegal history has a request that is not ordered"),
                around,
            )
        }
    }
}

fn operations(requests: &[Request]) -> Vec<Operation<Register>> {
    let mut first_seen = BTreeMap::new();
    for request in requests {
        if let Outcome::Saw(Some(value)) = request.outcome {
            let time = first_seen.entry(value).or_insert(request.returned);
            *time = request.returned.min(*time);
        }
    }
    let operation = |request: &Request| {
        let (op, returned) = match (request.outcome, request.action) {
            (Outcome::Saw(found), action) => (Step::Known(action, found), request.returned),
            (Outcome::Refused, _) | (Outcome::Unknown, Action::Get) => return None,
            (Outcome::Unknown, Action::Delete) => (Step::PendingDelete, request.called),
            (Outcome::Unknown, Action::Put(new)) => (Step::Overwrite(new), *first_seen.get(&new)?),
            (Outcome::Unknown, swap @ Action::Swap { expected, new }) => {
                (Step::Known(swap, expected), *first_seen.get(&new)?)
            }
        };
        let (call_time, return_time) =
            (request.called.as_nanos() as i64, returned.max(request.called).as_nanos() as i64);
        Some(Operation { client_id: None, call_time, return_time, op, metadata: Some(*request) })
    };
    requests.iter().filter_map(operation).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Action::{Delete, Get, Put};
    use crate::history::Key;
    use crate::history::Outcome::{Refused, Unknown};

    const EMPTY: Outcome = Outcome::Saw(None);

    fn saw(value: Value) -> Outcome {
        Outcome::Saw(Some(value))
    }

    fn swap(expected: Value, new: Value) -> Action {
        Action::Swap { expected: Some(expected), new }
    }

    /// Each row is a call time, a return time, an action and its outcome. They follow an acknowledged put of 1.
    /// `offender` is the row that must be reported.
    #[track_caller]
    fn expect(offender: Option<usize>, rows: &[(u64, u64, Action, Outcome)]) {
        let request = |&(called, returned, action, outcome): &(u64, u64, Action, Outcome)| {
            let (called, returned) = (Duration::from_secs(called), Duration::from_secs(returned));
            Request { node: 0, key: Key::Shared(0), action, outcome, revision: None, called, returned }
        };
        let requests: Vec<_> = [(0, 0, Put(1), EMPTY)].iter().chain(rows).map(request).collect();
        let reported = match check(&requests, Duration::from_secs(3600)) {
            Linearizability::Holds => None,
            Linearizability::Violated(offender, _) => Some(offender),
            Linearizability::TimedOut => panic!("the check timed out"),
        };
        assert_eq!(reported, offender.map(|row| requests[row + 1]));
    }

    #[test]
    fn acknowledged_requests() {
        expect(None, &[(1, 6, Put(2), saw(1)), (2, 3, Get, saw(1)), (4, 5, Get, saw(2))]);
        expect(Some(2), &[(1, 6, Put(2), saw(1)), (2, 3, Get, saw(2)), (4, 5, Get, saw(1))]);
        expect(Some(1), &[(1, 2, Put(2), saw(1)), (3, 4, Get, saw(1))]);
        expect(Some(0), &[(1, 2, Get, EMPTY)]);
        expect(None, &[(1, 2, swap(9, 2), saw(1)), (3, 4, Delete, saw(1)), (5, 6, Get, EMPTY)]);
        expect(Some(1), &[(1, 2, swap(1, 2), saw(1)), (3, 4, swap(1, 3), saw(1))]);
    }

    #[test]
    fn a_refused_write_has_no_effect() {
        expect(None, &[(1, 2, Put(2), Refused), (3, 4, Get, saw(1))]);
        expect(Some(1), &[(1, 2, Put(2), Refused), (3, 4, Get, saw(2))]);
    }

    #[test]
    fn an_unknown_write_takes_effect_at_most_once_after_its_call() {
        expect(None, &[(1, 2, Put(2), Unknown), (3, 4, Get, saw(1))]);
        expect(None, &[(1, 2, Put(2), Unknown), (3, 4, Get, saw(1)), (5, 6, Get, saw(2))]);
        expect(Some(0), &[(1, 2, Get, saw(2)), (3, 4, Put(2), Unknown)]);
        expect(Some(2), &[(1, 2, Put(2), Unknown), (3, 4, Put(3), saw(2)), (5, 6, Get, saw(2))]);
        expect(None, &[(1, 2, swap(1, 2), Unknown), (3, 4, Get, saw(2))]);
        expect(Some(0), &[(1, 2, swap(9, 2), Unknown), (3, 4, Get, saw(2))]);
    }

    #[test]
    fn an_unknown_delete_takes_effect_at_most_once_after_its_call() {
        expect(
            None,
            &[(1, 2, Delete, Unknown), (3, 4, Put(2), saw(1)), (5, 6, Get, EMPTY), (7, 8, Get, EMPTY)],
        );
        expect(Some(0), &[(1, 2, Get, EMPTY), (3, 4, Delete, Unknown)]);
        expect(Some(2), &[(1, 2, Delete, Unknown), (3, 4, Put(2), EMPTY), (5, 6, Get, EMPTY)]);
        expect(Some(2), &[(1, 2, Delete, Unknown), (3, 4, Get, EMPTY), (5, 6, Get, saw(1))]);
    }
}
