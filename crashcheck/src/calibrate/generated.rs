//! Generates every short sequence of successful calls on one small tree, with syncs inserted.
//!
//! Each call but the last is followed by no sync, or by an fsync of what it changed. A program ends by syncing one of
//! the paths that it used, or their directories. Shorter programs come first, so a program's number does not depend on
//! the depth.

use std::collections::BTreeSet;

use crate::calibrate::litmus::Act::{self, *};
use crate::calibrate::model::perform;
use crate::trace::recording::parent;
use crashcheck_core::body::{Entry, Tree};

/// The durable initial contents of each program's directory.
pub(super) const SETUP: &[Act] = &[
    Create("a"),
    Write("a", 0, b'A', 8192),
    Create("b"),
    Write("b", 0, b'B', 4096),
    MakeDir("d"),
    Create("d/c"),
    Write("d/c", 0, b'C', 4096),
    MakeDir("e"),
];

/// The calls; those that write use a letter.
fn calls(letter: u8) -> [Act; 22] {
    [
        Create("n"),
        Create("a"),
        Write("a", 0, letter, 4096),
        Write("a", 8192, letter, 100),
        Write("n", 0, letter, 4096),
        SetLen("a", 0),
        SetLen("a", 4096),
        Allocate("a", 16384),
        Punch("a", 0, 4096),
        Rename("a", "n"),
        Rename("a", "b"),
        Rename("n", "a"),
        Rename("d/c", "a"),
        Rename("d", "m"),
        Rename("d", "e/d"),
        Exchange("a", "b"),
        Link("a", "n"),
        Link("a", "d/n"),
        Remove("a"),
        Remove("d/c"),
        MakeDir("d"),
        RemoveDir("d"),
    ]
}

/// All programs of up to `depth` calls, not counting syncs.
pub(super) fn programs(depth: u8) -> Vec<Vec<Act>> {
    let mut tree = Tree::default();
    SETUP.iter().for_each(|act| drop(perform(&mut tree, act)));
    let mut all = Vec::new();
    (1..=depth).for_each(|calls| grow(&tree, &[Vec::new()], &[], calls, &mut all));
    all
}

/// Appends `left` calls to the prefixes in `begun`, which differ only in their syncs and use the paths in `named`.
fn grow(tree: &Tree, begun: &[Vec<Act>], named: &[&'static str], left: u8, all: &mut Vec<Vec<Act>>) {
    for call in calls(b'Z' + 1 - left) {
        let Some([changed, other]) = paths(tree, call) else { continue };
        let mut tree = tree.clone();
        perform(&mut tree, &call);
        let named = [named, &[changed, other, parent(changed), parent(other)]].concat();
        let with = |end: &[Act]| begun.iter().map(|acts| [acts, end].concat()).collect::<Vec<_>>();
        if left > 1 {
            let sync = [changed, parent(changed)].map(|path| syncs(&tree, path)).concat()[0];
            grow(&tree, &[with(&[call]), with(&[call, sync])].concat(), &named, left - 1, all);
        } else {
            let last = BTreeSet::from_iter(named).into_iter().flat_map(|path| syncs(&tree, path));
            all.extend(last.flat_map(|sync| with(&[call, sync])));
        }
    }
}

fn entry<'t>(tree: &'t Tree, path: &str) -> Option<&'t Entry> {
    tree.dir(parent(path)).and_then(|_| tree.names.get(&tree.name(path)))
}

/// The syncs of a path, the strongest first.
fn syncs(tree: &Tree, path: &'static str) -> Vec<Act> {
    match tree.dir(path) {
        Some(_) => vec![SyncDir(path)],
        None => entry(tree, path).map_or(Vec::new(), |_| vec![Sync(path), SyncData(path)]),
    }
}

/// The paths of a call, the new one first; `None` if it fails on this tree, or renames a file to itself.
fn paths(tree: &Tree, call: Act) -> Option<[&'static str; 2]> {
    let at = |path| entry(tree, path);
    let is_free = |path| tree.dir(parent(path)).is_some() && at(path).is_none();
    let is_empty = |path| tree.names.keys().all(|name| Some(name.dir) != tree.dir(path));
    let differ = |one, other| at(one).is_some() && at(one) != at(other);
    match call {
        Create(path) | MakeDir(path) => is_free(path).then_some([path; 2]),
        Write(path, ..) | SetLen(path, _) | Allocate(path, _) | Punch(path, ..) | Remove(path) => {
            at(path).map(|_| [path; 2])
        }
        RemoveDir(path) => (at(path).is_some() && is_empty(path)).then_some([path; 2]),
        Rename(from, to) => (differ(from, to) && is_empty(to)).then_some([to, from]),
        Exchange(one, other) => (differ(one, other) && differ(other, one)).then_some([one, other]),
        Link(from, to) => (at(from).is_some() && is_free(to)).then_some([to, from]),
        _ => unreachable!("unexpected call {call:?}"),
    }
}
