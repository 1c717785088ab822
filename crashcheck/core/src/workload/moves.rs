//! Moves: the abstract steps from which programs are generated.
//!
//! Any list of moves yields a valid program, so the search can insert and remove moves freely. Indexes and terms are
//! derived from earlier moves, and inapplicable moves are skipped. Keys are numbered by first use, which merges
//! programs that differ only in key names. Values encode their operation and offset, so misplaced data is detectable.

use std::collections::BTreeSet;

use super::{Plan, REOPEN};
use crate::oracle::Oracle;

#[derive(Clone, Copy, Debug)]
pub(super) struct Move {
    kind: Kind,
    /// The value size in bytes, or 0 if the move has no value.
    size: usize,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Line,
    Set(usize),
    Del(usize),
    Vote,
    Append,
    /// Replaces this many trailing entries with one entry of a new term.
    Replace(usize),
    /// Removes this many trailing entries.
    Truncate(usize),
    Reopen,
}

impl Move {
    /// Returns smaller variants: with the shortest value, and affecting one entry fewer.
    pub(super) fn smaller(self, least: usize) -> impl Iterator<Item = Self> {
        let fewer = match self.kind {
            Kind::Replace(count @ 2..) => Some(Kind::Replace(count - 1)),
            Kind::Truncate(count @ 2..) => Some(Kind::Truncate(count - 1)),
            _ => None,
        };
        let shorter = (self.size > least).then_some(Self { size: least, ..self });
        shorter.into_iter().chain(fewer.map(|kind| Self { kind, ..self }))
    }
}

/// Returns all moves over `width` keys, or over the last `width` entries.
pub(super) fn all(plan: &Plan, width: usize) -> Vec<Move> {
    let each = |kind: fn(usize) -> Kind| (1..=width).map(kind).collect::<Vec<_>>();
    let (valued, plain) = match plan.oracle {
        Oracle::Log => (vec![Kind::Line], Vec::new()),
        Oracle::Kv => (each(Kind::Set), each(Kind::Del)),
        // Balance additions and removals, or a random log would never grow.
        Oracle::Consensus => (
            [each(|_| Kind::Append), each(Kind::Replace)].concat(),
            [each(|_| Kind::Vote), each(Kind::Truncate)].concat(),
        ),
    };
    let valued = plan.sizes.iter().flat_map(|&size| valued.iter().map(move |&kind| Move { kind, size }));
    valued.chain(plain.into_iter().chain([Kind::Reopen]).map(|kind| Move { kind, size: 0 })).collect()
}

/// Converts moves to operations in the oracles' text format.
pub(super) fn operations(moves: &[Move]) -> Vec<String> {
    let (mut used, mut there, mut operations) = (Vec::new(), BTreeSet::new(), Vec::new());
    let mut name = |key| {
        used.extend((!used.contains(&key)).then_some(key));
        1 + used.iter().take_while(|other| **other != key).count()
    };
    let (mut term, mut last) = (1, 0);
    for Move { kind, size } in moves {
        let value = value(operations.len() + 1, *size);
        operations.push(match *kind {
            Kind::Line => value,
            Kind::Set(key) => {
                there.insert(key);
                format!("set k{} {value}", name(key))
            }
            Kind::Del(key) if there.remove(&key) => format!("del k{}", name(key)),
            Kind::Vote => {
                term += 1;
                format!("vote {term} {}", term % 3 + 1)
            }
            Kind::Append => {
                last += 1;
                format!("append {last} {term} {value}")
            }
            Kind::Replace(count) if count <= last => {
                (term, last) = (term + 1, last - count + 1);
                format!("append {last} {term} {value}")
            }
            Kind::Truncate(count) if count <= last => {
                (term, last) = (term + 1, last - count);
                format!("truncate {}", last + 1)
            }
            Kind::Reopen => REOPEN.to_owned(),
            Kind::Del(_) | Kind::Replace(_) | Kind::Truncate(_) => continue,
        });
    }
    operations
}

fn value(number: usize, size: usize) -> String {
    (0..)
        .flat_map(|part: usize| format!("v{number}.{part:05}").into_bytes())
        .take(size)
        .map(char::from)
        .collect()
}
