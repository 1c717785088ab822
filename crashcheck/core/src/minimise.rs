//! Minimises failing workloads and crash states by delta debugging (Zeller and Hildebrandt, "Simplifying and Isolating
//! Failure-Inducing Input", 2002).

use crate::choices::{Bounds, Order};
use crate::id::{Choice, Id, Mask};
use crate::replay::replay;
use crate::subject::Subject;

/// Returns a subsequence of `items` that still fails, and that passes if any one element is removed. `items` itself is
/// assumed to fail.
pub fn ddmin<T: Clone>(items: &[T], mut fails: impl FnMut(&[T]) -> bool) -> Vec<T> {
    let mut items = items.to_vec();
    let mut parts = 2;
    while !items.is_empty() {
        let size = items.len().div_ceil(parts);
        let shorter = (0..items.len()).step_by(size).find_map(|start| {
            let end = (start + size).min(items.len());
            let rest = [&items[..start], &items[end..]].concat();
            fails(&rest).then_some(rest)
        });
        match shorter {
            Some(rest) => {
                items = rest;
                parts = (parts - 1).max(2);
            }
            None if size == 1 => break,
            None => parts = (parts * 2).min(items.len()),
        }
    }
    items
}

/// Returns a state that still violates `property`, with as few interrupted recoveries and as few lost or torn changes
/// as delta debugging can find. Returns `id` unchanged if it does not violate the property.
pub fn minimise_state<S: Subject>(subject: &S, run: &S::Run, bounds: &Bounds, id: &Id, property: &str) -> Id {
    let violates = |id: &Id| {
        let replayed = replay(subject, run, bounds, id);
        replayed.is_ok_and(|r| r.violations.iter().any(|v| v.property == property))
    };
    if !violates(id) {
        return id.clone();
    }
    let (first, recoveries) = id.path.split_first().expect("a state id has a crash point");
    let through = |recoveries: &[(usize, Choice)]| {
        let path = [&[*first], recoveries].concat();
        Id { path, ..id.clone() }
    };
    let mut best = through(&ddmin(recoveries, |fewer| violates(&through(fewer))));
    for depth in 0..best.path.len() {
        let Ok(replayed) = replay(subject, run, bounds, &best) else { return best };
        let (order, choice) = (&replayed.orders[depth], &best.path[depth].1);
        let with = |lost: &[usize]| {
            let mut id = best.clone();
            id.path[depth].1 = losing(order, choice, lost)?;
            Some(id)
        };
        // Put the torn micro-operation last.
        let torn = choice.tear.map(|tear| tear.bit);
        let whole = (0..order.len()).filter(|bit| !choice.kept.has(*bit) && Some(*bit) != torn);
        let all: Vec<usize> = whole.chain(torn).collect();
        let few = ddmin(&all, |lost| with(lost).is_some_and(|id| violates(&id)));
        best = with(&few).unwrap_or(best);
    }
    best
}

/// Returns a choice that loses only `lost`, keeping the original tear if listed. `None` if the other losses preclude it.
fn losing(order: &Order, choice: &Choice, lost: &[usize]) -> Option<Choice> {
    let tear = choice.tear.filter(|tear| lost.contains(&tear.bit));
    let mut mask = Mask::default();
    lost.iter().filter(|bit| tear.is_none_or(|tear| tear.bit != **bit)).for_each(|bit| mask.insert(*bit));
    if let Some(tear) = tear {
        if !order.without(&mask).has(tear.bit) {
            return None;
        }
        mask.insert(tear.bit);
    }
    Some(Choice { kept: order.without(&mask), tear })
}
